//! Changes that were answered and are still to be done, in their order, and the requests that wait for some of them.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mortar_logic::changes::Change;
use mortar_logic::turns::{Turns, Use};
use mortar_types::fop::{Write, setattr_valid};
use mortar_types::{Context, Gfid, Iatt, Request, Value, keys};
use mortar_wire::fop::encode_time;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::dependencies::Thing;
use super::forecast::set_fields;
use super::job::{Job, JobKind};
use super::new_files::{NewFiles, Sent};
use super::numbers::ChangeNumber;

/// With more than that to do, or an older change, the next one is waited for. Another client waits until all is done, and bricks
/// give it a second.
const CHANGES_MAX: usize = 1024;
const BYTES_MAX: usize = 16 << 20;
const AGE_MAX: Duration = Duration::from_millis(400);
/// Something holds up a change that is so old: a disk, or a lock. What others do is not to wait for it.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// Who waits for a change that cannot reach the bricks for so long is told so. A brick may just be starting again.
const CUT_OFF_AFTER: Duration = Duration::from_secs(1);
/// The first changes are done at once: an fsync may follow, or a look at the bricks.
const FIRST: usize = 16;
/// While an application goes on making changes, they are collected for so long: it gets its answers sooner, and the bricks get many
/// changes with one message.
const COLLECTED_FOR: Duration = Duration::from_millis(50);
/// An application that has changed nothing for so long has paused.
const PAUSE: Duration = Duration::from_millis(1);
/// Writes that follow each other in a file become one up to this length.
const WRITE_BYTES_MAX: usize = 128 << 10;

/// What is to be done next.
pub(super) enum Next {
    Job(ChangeNumber, Box<Job>),
    /// Something, in a moment.
    Later,
    Nothing,
}

/// Tells a request that its turn has come.
pub(super) struct Turn {
    /// Told, or dropped when it is so.
    pub(super) come: oneshot::Receiver<()>,
    /// By which it is known here.
    number: ChangeNumber,
}

/// What a request waits for that stands in nobody's way.
enum Before {
    /// All changes up to this one.
    All(ChangeNumber),
    These(HashSet<ChangeNumber>),
}

enum Waiting {
    Job(Box<Job>),
    Request(oneshot::Sender<()>),
}

#[derive(Default)]
pub(super) struct Queue {
    turns: Turns<Thing>,
    last: ChangeNumber,
    /// What was answered and is not done, and since when.
    answered: BTreeMap<ChangeNumber, Instant>,
    /// When the last change came.
    latest: Option<Instant>,
    /// How many have come since the application paused, or somebody waited for one.
    in_a_row: usize,
    bytes: usize,
    /// Of these, those of each file.
    bytes_of: HashMap<Gfid, usize>,
    /// Where changes write in each file.
    ranges: HashMap<Gfid, Vec<(ChangeNumber, Range<u64>)>>,
    waiting: HashMap<ChangeNumber, Waiting>,
    /// The last change of each inode.
    latest_of: HashMap<Gfid, ChangeNumber>,
    new_files: NewFiles,
    /// Whose turn has come.
    ready: VecDeque<(ChangeNumber, Box<Job>)>,
    /// Requests that wait for changes, and hold up none that comes later.
    behind: Vec<(ChangeNumber, Before, oneshot::Sender<()>)>,
    /// Changes that could not reach the bricks, and since when.
    cut_off: HashMap<ChangeNumber, Instant>,
    is_served: bool,
    /// Those that have not been sent.
    unsent: BTreeSet<ChangeNumber>,
    /// A request waits for the changes up to this one.
    awaited: ChangeNumber,
    /// And for none of the contents that may follow up to this one.
    hurried: ChangeNumber,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.answered.is_empty()
    }

    pub(super) fn has_room(&self, now: Instant) -> bool {
        let oldest = self.answered.values().next();
        self.answered.len() < CHANGES_MAX
            && self.bytes < BYTES_MAX
            && oldest.is_none_or(|since| now.saturating_duration_since(*since) < AGE_MAX)
    }

    /// Whether something is held up that others need not wait for.
    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        let oldest = self.answered.values().next();
        oldest.is_some_and(|since| now.saturating_duration_since(*since) >= STALLED_AFTER)
    }

    /// A change did not reach the bricks, and stays here until it can.
    pub(super) fn note_cut_off(&mut self, number: ChangeNumber, now: Instant) {
        debug_assert!(self.answered.contains_key(&number), "a change stays in the queue while it is repeated");
        self.cut_off.entry(number).or_insert(now);
    }

    pub(super) fn has_cut_off(&self) -> bool {
        !self.cut_off.is_empty()
    }

    /// Whether a request waits for a change that has not been able to reach the bricks for some time.
    pub(super) fn waits_in_vain(&self, turn: &Turn, now: Instant) -> bool {
        let is_old = |since: &Instant| now.saturating_duration_since(*since) >= CUT_OFF_AFTER;
        if !self.cut_off.values().any(is_old) {
            return false;
        }
        let held_up = self.turns.held_up_by(|number| self.cut_off.get(&ChangeNumber(number)).is_some_and(is_old));
        match self.behind.iter().find(|(number, ..)| *number == turn.number) {
            Some((_, Before::All(last), _)) => held_up.iter().any(|number| ChangeNumber(*number) <= *last),
            Some((_, Before::These(left), _)) => left.iter().any(|number| held_up.contains(&number.0)),
            None => held_up.contains(&turn.number.0),
        }
    }

    /// The first change that is not done.
    pub(super) fn first(&self) -> ChangeNumber {
        self.answered.first_key_value().map_or(ChangeNumber::END, |(first, _)| *first)
    }

    /// The last change that was answered.
    pub(super) const fn last(&self) -> ChangeNumber {
        self.last
    }

    /// Bytes of a file that the bricks do not have yet.
    pub(super) fn bytes_of(&self, gfid: Gfid) -> usize {
        self.bytes_of.get(&gfid).copied().unwrap_or(0)
    }

    fn add_bytes(&mut self, request: &Request, bytes: usize) {
        if let Some(gfid) = request.gfid().filter(|_| bytes > 0) {
            self.bytes += bytes;
            *self.bytes_of.entry(gfid).or_default() += bytes;
        }
    }

    /// Whether something that is not done yet writes in the same place. Bricks do writes of one file in any order.
    pub(super) fn overlaps(&self, write: &Write) -> bool {
        let (place, ranges) = (range_of(write), self.ranges.get(&write.gfid));
        ranges.is_some_and(|ranges| ranges.iter().any(|(_, other)| place.start < other.end && other.start < place.end))
    }

    /// Takes a change. `true`: somebody must begin to serve the queue.
    pub(super) fn push(&mut self, job: Job, uses: &[(Thing, Use)], now: Instant) -> bool {
        debug_assert!(
            job.kind.bytes() == 0 || job.request.gfid() == job.change.inodes[0],
            "bytes are added and subtracted under the same inode"
        );
        match &job.request {
            Request::Write(write) => self.new_files.written(write.gfid, now),
            Request::Release(release) => self.new_files.closed(release.gfid, release.fd),
            _ => {}
        }
        let overlaps = matches!(&job.request, Request::Write(write) if self.overlaps(write));
        let Some(job) = (if overlaps { Some(job) } else { self.join(job) }) else { return false };
        self.last = self.last.next();
        if let Request::Write(write) = &job.request {
            self.ranges.entry(write.gfid).or_default().push((self.last, range_of(write)));
        }
        match (&job.request, job.new_file()) {
            (Request::Write(write), _) if write.offset == 0 => {
                let before = self.latest_of.get(&write.gfid).copied();
                self.new_files.begins(write.gfid, before, self.last);
            }
            (_, Some((gfid, fd))) => self.new_files.made(gfid, fd, self.last, now),
            _ => {}
        }
        for gfid in job.change.inodes.iter().flatten() {
            self.latest_of.insert(*gfid, self.last);
        }
        self.answered.insert(self.last, now);
        self.unsent.insert(self.last);
        let has_paused = self.latest.is_none_or(|latest| now.saturating_duration_since(latest) >= PAUSE);
        self.in_a_row = if has_paused { 1 } else { self.in_a_row + 1 };
        self.latest = Some(now);
        self.add_bytes(&job.request, job.kind.bytes());
        let alone: Vec<_>;
        let uses = if overlaps {
            alone = uses.iter().map(|(thing, _)| (thing.clone(), Use::Alone)).collect();
            &alone
        } else {
            uses
        };
        if self.turns.begin(self.last.0, uses) {
            self.ready.push_back((self.last, Box::new(job)));
        } else {
            self.waiting.insert(self.last, Waiting::Job(Box::new(job)));
        }
        !std::mem::replace(&mut self.is_served, true)
    }

    /// Makes the change part of the one before it in the same file, if that still waits; or gives it back.
    fn join(&mut self, job: Job) -> Option<Job> {
        let number = job.request.gfid().and_then(|gfid| self.latest_of.get(&gfid)).copied();
        let Some(Waiting::Job(before)) = number.and_then(|before| self.waiting.get_mut(&before)) else {
            return Some(job);
        };
        let caller = |ctx: &Context| (ctx.uid, ctx.gid, ctx.pid);
        if caller(&before.ctx) != caller(&job.ctx) {
            return Some(job);
        }
        let is_joined = match (&mut before.request, &job.request) {
            (Request::Write(first), Request::Write(next)) => {
                let is_next = first.fd == next.fd && first.offset + first.data.len() as u64 == next.offset;
                let fits = first.data.len() + next.data.len() <= WRITE_BYTES_MAX;
                if is_next && fits {
                    let data = std::mem::take(&mut first.data).try_into_mut();
                    let mut data = data.unwrap_or_else(|data| BytesMut::from(&data[..]));
                    data.extend_from_slice(&next.data);
                    first.data = data.freeze();
                    let ranges = self.ranges.get_mut(&next.gfid).into_iter().flatten();
                    for (_, range) in ranges.filter(|(of, _)| Some(*of) == number) {
                        range.end += next.data.len() as u64;
                    }
                }
                is_next && fits
            }
            (Request::Fsetattr(first), Request::Fsetattr(next)) if first.fd == next.fd => {
                join_attributes((&mut first.stat, &mut first.valid), (&next.stat, next.valid));
                true
            }
            (Request::Setattr(first), Request::Setattr(next)) => {
                join_attributes((&mut first.stat, &mut first.valid), (&next.stat, next.valid));
                true
            }
            _ => false,
        };
        if !is_joined {
            return Some(job);
        }
        before.ctx.time = job.ctx.time;
        if let JobKind::Contents { bytes, .. } = &mut before.kind {
            *bytes += job.kind.bytes();
        }
        self.add_bytes(&job.request, job.kind.bytes());
        None
    }

    /// Whether the application has only just begun to make changes.
    pub(super) const fn is_first(&self) -> bool {
        self.in_a_row <= FIRST
    }

    /// Whether changes are to be done now: somebody waits for them, or no more come for the moment.
    fn is_due(&self, now: Instant) -> bool {
        let since = |at: Option<&Instant>| at.map_or(Duration::MAX, |at| now.saturating_duration_since(*at));
        self.unsent.first().is_some_and(|first| *first <= self.awaited)
            || self.is_first()
            || since(self.latest.as_ref()) >= PAUSE
            || since(self.answered.values().next()) >= COLLECTED_FOR
            || self.bytes >= BYTES_MAX / 4
    }

    /// The next change to be done; `is_idle`: none is under way. A new file waits for its first contents, and all behind it with it:
    /// bricks hear of changes in their order.
    pub(super) fn next(&mut self, now: Instant, is_idle: bool) -> Next {
        let Some((number, job)) = self.ready.front() else { return Next::Nothing };
        let (makes, is_hurried) = (job.new_file(), *number <= self.hurried);
        let is_growing = || makes.is_some_and(|(gfid, _)| self.new_files.is_growing(gfid, now));
        if is_idle && !self.is_due(now) || !is_hurried && is_growing() {
            return Next::Later;
        }
        let Some((number, mut job)) = self.ready.pop_front() else { return Next::Nothing };
        let was_unsent = self.unsent.remove(&number);
        debug_assert!(was_unsent, "a change leaves the queue once");
        debug_assert!(self.is_served, "only the task that serves the queue takes changes from it");
        if let Some((gfid, _)) = makes
            && let Some(sent) = self.new_files.sent(gfid, self.latest_of.get(&gfid).copied())
        {
            self.take_along(&mut job, sent);
        }
        Next::Job(number, job)
    }

    /// Gives the CREATE of a file its first contents, none for an empty one.
    fn take_along(&mut self, create: &mut Job, sent: Sent) {
        let Sent { write, is_closed, syncs } = sent;
        let Some(xdata) = create.request.xdata_mut() else { return };
        let Some(write) = write else {
            if is_closed {
                xdata.set(keys::FIRST_CONTENTS, Value::Ptr(Bytes::new()));
                xdata.set(keys::CLOSED, Value::Int(1));
            }
            return;
        };
        if let Some(Waiting::Job(job)) = self.waiting.get_mut(&write)
            && let Request::Write(Write { data, .. }) = &job.request
            && let JobKind::Contents { sent_early, .. } = &mut job.kind
            && let JobKind::NewFile { first_write, fsyncs, .. } = &mut create.kind
            && data.len() <= WRITE_BYTES_MAX
            && let Some(time) = job.ctx.time
        {
            xdata.set(keys::FIRST_CONTENTS, Value::Ptr(data.clone()));
            xdata.set(keys::WRITTEN_AT, encode_time(time));
            *sent_early = data.len();
            if !syncs.is_empty() {
                xdata.set(keys::FIRST_SYNC, Value::Int(1));
            }
            if is_closed {
                xdata.set(keys::CLOSED, Value::Int(1));
            }
            (*first_write, *fsyncs) = (Some(write), syncs);
        }
    }

    /// A CREATE is done that was to take contents of `write` along; whether it did. To be called before [`Self::end`], which gives `write`
    /// its turn.
    pub(super) fn took_along(&mut self, write: ChangeNumber, did: bool) {
        if let Some(Waiting::Job(job)) = self.waiting.get_mut(&write)
            && let Request::Write(write) = &mut job.request
            && let JobKind::Contents { sent_early, .. } = job.kind
        {
            let written = if did { sent_early } else { 0 };
            write.data = write.data.slice(written..);
            write.offset += written as u64;
        }
    }

    /// Whether nothing is left for who serves the queue; then the next change needs somebody else.
    pub(super) fn rest(&mut self) -> bool {
        self.is_served = !self.ready.is_empty();
        !self.is_served
    }

    /// Whether a change that is not done yet uses the thing.
    pub(super) fn is_used(&self, thing: &Thing) -> bool {
        self.turns.is_used(thing)
    }

    /// What to wait for before a request may be sent; `None`: nothing.
    pub(super) fn turn(&mut self, uses: &[(Thing, Use)]) -> Option<Turn> {
        if self.answered.is_empty() || self.turns.are_free(uses) {
            return None;
        }
        (self.awaited, self.hurried) = (self.last, self.last);
        self.last = self.last.next();
        self.turns.begin(self.last.0, uses);
        let (tell, come) = oneshot::channel();
        self.waiting.insert(self.last, Waiting::Request(tell));
        self.in_a_row = 0;
        Some(Turn { come, number: self.last })
    }

    /// The same for everything that was answered so far.
    pub(super) fn all(&mut self) -> Option<Turn> {
        let last = *self.answered.last_key_value()?.0;
        let turn = self.stand_behind(Before::All(last));
        self.hurried = self.last;
        Some(turn)
    }

    /// The same for the changes of an inode, or of the names in it, and what these wait for. Without a hurry: other new files still wait for
    /// their first contents.
    pub(super) fn changes_of(&mut self, gfid: Gfid) -> Option<Turn> {
        let inode = Thing::Inode(gfid);
        let changes = self.turns.users(&inode).map(ChangeNumber).filter(|number| self.answered.contains_key(number));
        let changes: HashSet<ChangeNumber> = changes.collect();
        if changes.is_empty() { None } else { Some(self.stand_behind(Before::These(changes))) }
    }

    fn stand_behind(&mut self, before: Before) -> Turn {
        let (tell, come) = oneshot::channel();
        self.awaited = self.last;
        self.last = self.last.next();
        self.behind.push((self.last, before, tell));
        self.in_a_row = 0;
        Turn { come, number: self.last }
    }

    /// Has a new file synced with the message that makes it, if that takes along all of its contents. Tells whether it was, when that is done.
    pub(super) fn sync_along(&mut self, gfid: Gfid) -> Option<oneshot::Receiver<bool>> {
        self.new_files.sync(gfid, self.latest_of.get(&gfid).copied())
    }

    /// A change is done.
    pub(super) fn end(&mut self, number: ChangeNumber, change: &Change, bytes: usize) {
        let answered = self.answered.remove(&number);
        debug_assert!(answered.is_some(), "a change ends once");
        debug_assert!(!self.unsent.contains(&number), "a change ends only after it was sent");
        self.forget(number, change, bytes);
        self.pass_turn_on(number);
        debug_assert!(!self.is_empty() || self.holds_nothing(), "an empty queue counts no bytes, ranges or changes");
    }

    /// Whether the tables about queued changes are all empty.
    fn holds_nothing(&self) -> bool {
        self.bytes == 0
            && self.bytes_of.is_empty()
            && self.ranges.is_empty()
            && self.latest_of.is_empty()
            && self.cut_off.is_empty()
    }

    /// Takes a change that is done out of the tables of inodes, ranges and bytes.
    fn forget(&mut self, number: ChangeNumber, change: &Change, bytes: usize) {
        self.cut_off.remove(&number);
        for gfid in change.inodes.iter().flatten() {
            if self.latest_of.get(gfid) == Some(&number) {
                self.latest_of.remove(gfid);
            }
        }
        if let Some(gfid) = change.inodes[0]
            && let Entry::Occupied(mut ranges) = self.ranges.entry(gfid)
        {
            ranges.get_mut().retain(|(of, _)| *of != number);
            if ranges.get().is_empty() {
                ranges.remove();
            }
        }
        if let Some(gfid) = change.inodes[0].filter(|_| bytes > 0)
            && let Entry::Occupied(mut of) = self.bytes_of.entry(gfid)
        {
            debug_assert!(bytes <= *of.get() && *of.get() <= self.bytes, "only bytes that were counted are subtracted");
            self.bytes -= bytes;
            *of.get_mut() -= bytes;
            if *of.get() == 0 {
                of.remove();
            }
        }
    }

    /// Lets the changes and requests go on that waited for a change that is done.
    fn pass_turn_on(&mut self, number: ChangeNumber) {
        let mut ended = vec![number];
        while let Some(number) = ended.pop() {
            for next in self.turns.end(number.0).into_iter().map(ChangeNumber) {
                debug_assert!(self.waiting.contains_key(&next), "only a waiting change or request gets a turn");
                match self.waiting.remove(&next) {
                    Some(Waiting::Job(job)) => self.ready.push_back((next, job)),
                    // What is not answered yet has no promised order: it holds up nobody.
                    Some(Waiting::Request(tell)) => {
                        let _ = tell.send(());
                        ended.push(next);
                    }
                    None => {}
                }
            }
        }
        let first = self.first();
        // Dropped, they tell as well.
        self.behind.retain_mut(|(_, before, _)| match before {
            Before::All(last) => *last >= first,
            Before::These(left) => {
                left.remove(&number);
                !left.is_empty()
            }
        });
    }
}

fn range_of(write: &Write) -> Range<u64> {
    write.offset..write.offset.saturating_add(write.data.len() as u64)
}

/// What two changes of attributes come to, one after the other.
fn join_attributes((stat, valid): (&mut Iatt, &mut i32), (next, next_valid): (&Iatt, i32)) {
    use setattr_valid::{ATIME, ATIME_NOW, MTIME, MTIME_NOW};
    set_fields(stat, next, next_valid);
    for (time, now) in [(ATIME, ATIME_NOW), (MTIME, MTIME_NOW)] {
        if next_valid & time != 0 {
            *valid &= !now;
        }
    }
    *valid |= next_valid;
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mortar_types::Fd;

    use super::*;

    const FILE: Gfid = Gfid([7; 16]);

    fn write(offset: u64, length: usize) -> Job {
        let (fd, data) = (Fd(1), Bytes::from(vec![0; length]));
        let request = Write { gfid: FILE, fd, offset, flags: 0, data, xdata: None };
        let change = Change { inodes: [Some(FILE), None, None], ..Change::default() };
        let kind = JobKind::Contents { bytes: length, sent_early: 0, appends: false };
        Job { ctx: Context::default(), request: request.into(), change, kind }
    }

    /// The numbers of the changes that may be sent now.
    fn sent(queue: &mut Queue) -> Vec<u64> {
        let mut next =
            || if let Next::Job(number, _) = queue.next(Instant::now(), false) { Some(number.0) } else { None };
        std::iter::from_fn(&mut next).collect()
    }

    #[test]
    fn writes_in_one_place_follow_each_other_and_others_go_together() {
        let mut queue = Queue::default();
        for (offset, length) in [(100, 10), (0, 10), (50, 51), (200, 10)] {
            queue.push(write(offset, length), &[(Thing::Inode(FILE), Use::Writes)], Instant::now());
        }
        assert_eq!(sent(&mut queue), [1, 2]);
        let change = write(0, 0).change;
        queue.end(ChangeNumber(1), &change, 10);
        assert!(sent(&mut queue).is_empty());
        queue.end(ChangeNumber(2), &change, 10);
        assert_eq!(sent(&mut queue), [3]);
        queue.end(ChangeNumber(3), &change, 51);
        assert_eq!(sent(&mut queue), [4]);
        queue.end(ChangeNumber(4), &change, 10);
        assert!(queue.ranges.is_empty() && queue.is_empty());
    }
}
