//! The queue of changes that were answered but are not done yet, and the requests that wait for some of them.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::BytesMut;
use mortar_logic::changes::Change;
use mortar_logic::turns::{Turns, Use};
use mortar_types::fop::{Create, Fsync, Write, setattr_valid};
use mortar_types::{Along, Context, FirstContents, Gfid, Iatt, Request, ThenSync};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::dependencies::InodeOrName;
use super::forecast::set_fields;
use super::job::{Job, JobKind};
use super::new_files::{CreatePayload, NewFiles};
use super::numbers::ChangeNumber;
use super::synced_files::SyncedFiles;

/// Limits on the number, the bytes and the age of queued changes. Beyond any of them, the next change waits. Another
/// client must wait until the queue is empty, and bricks allow one second for that.
const CHANGES_MAX: usize = 1024;
const BYTES_MAX: usize = 16 << 20;
const AGE_MAX: Duration = Duration::from_millis(400);
const _: () = assert!(AGE_MAX.as_millis() < mortar_logic::overtaken::OWN_WITHIN.as_millis());
/// A change of this age is blocked by a disk or a lock. Unrelated requests then stop waiting for it.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// A request fails if a change that it waits for cannot reach the bricks for this long. It does not fail sooner because
/// a brick may just be restarting.
const CUT_OFF_AFTER: Duration = Duration::from_secs(1);
/// How many changes at the start of a burst are sent without delay: an fsync may follow, or a request for the bricks.
const FIRST: usize = 16;
/// How long changes are collected while an application keeps making more. The application gets its answers sooner, and
/// the bricks get many changes in one message.
const COLLECTED_FOR: Duration = Duration::from_millis(50);
/// After this long without a change, the application counts as paused.
const PAUSE: Duration = Duration::from_millis(1);
/// Adjacent writes to a file are merged up to this length.
const WRITE_BYTES_MAX: usize = 128 << 10;

/// What the sending task should do next.
pub(super) enum Next {
    Job(ChangeNumber, Box<Job>),
    /// A change is ready but is held back for a moment.
    Later,
    Nothing,
}

/// Tells a request that its turn has come.
pub(super) struct Turn {
    /// Completes when the changes are done. A value and a dropped channel mean the same.
    pub(super) come: oneshot::Receiver<()>,
    /// The request's position in the queue.
    number: ChangeNumber,
}

/// The changes that a request in `Queue::behind` waits for.
enum AwaitedChanges {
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
    turns: Turns<InodeOrName>,
    last: ChangeNumber,
    /// Changes that the application believes done and the bricks have not done, with the time of the answer.
    answered: BTreeMap<ChangeNumber, Instant>,
    /// When the last change was queued.
    latest: Option<Instant>,
    /// How many changes were queued since the application last paused or a request last waited.
    in_a_row: usize,
    bytes: usize,
    /// The queued bytes of contents per file. Their sum is `bytes`.
    bytes_of: HashMap<Gfid, usize>,
    /// For each file: the byte ranges of its queued writes.
    ranges: HashMap<Gfid, Vec<(ChangeNumber, Range<u64>)>>,
    waiting: HashMap<ChangeNumber, Waiting>,
    /// The last change of each inode.
    latest_of: HashMap<Gfid, ChangeNumber>,
    new_files: NewFiles,
    pub(super) synced_files: SyncedFiles,
    /// Changes whose dependencies are done, in the order in which they are sent.
    ready: VecDeque<(ChangeNumber, Box<Job>)>,
    /// Requests that wait for changes without blocking later changes.
    behind: Vec<(ChangeNumber, AwaitedChanges, oneshot::Sender<()>)>,
    /// Changes that could not reach the bricks, and since when.
    cut_off: HashMap<ChangeNumber, Instant>,
    is_served: bool,
    /// Changes that no brick has been sent yet.
    unsent: BTreeSet<ChangeNumber>,
    /// A request waits for the changes up to this one.
    awaited: ChangeNumber,
    /// Up to this number, a CREATE is sent without waiting for the file's first contents, and a WRITE without waiting
    /// for its fsync.
    hurried: ChangeNumber,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.answered.is_empty()
    }

    pub(super) fn has_room(&self, now: Instant) -> bool {
        self.answered.len() < CHANGES_MAX && self.bytes < BYTES_MAX && !self.is_late(now)
    }

    /// Whether the oldest change has been queued for `AGE_MAX` or longer.
    pub(super) fn is_late(&self, now: Instant) -> bool {
        self.answered.values().next().is_some_and(|since| now.saturating_duration_since(*since) >= AGE_MAX)
    }

    /// Whether the oldest change has been queued for `STALLED_AFTER` or longer.
    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        let oldest = self.answered.values().next();
        oldest.is_some_and(|since| now.saturating_duration_since(*since) >= STALLED_AFTER)
    }

    /// Records that a change did not reach the bricks. It stays queued while it is retried.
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
            Some((_, AwaitedChanges::All(last), _)) => held_up.iter().any(|number| ChangeNumber(*number) <= *last),
            Some((_, AwaitedChanges::These(left), _)) => left.iter().any(|number| held_up.contains(&number.0)),
            None => held_up.contains(&turn.number.0),
        }
    }

    /// The first change that is not done; [`ChangeNumber::END`] if the queue is empty.
    pub(super) fn first(&self) -> ChangeNumber {
        self.answered.first_key_value().map_or(ChangeNumber::END, |(first, _)| *first)
    }

    /// The last number that was given to a change or to a waiting request.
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

    /// Whether a queued write overlaps this one. Bricks may do the writes to one file in any order.
    pub(super) fn overlaps(&self, write: &Write) -> bool {
        let (place, ranges) = (range_of(write), self.ranges.get(&write.gfid));
        ranges.is_some_and(|ranges| ranges.iter().any(|(_, other)| place.start < other.end && other.start < place.end))
    }

    /// Queues a change. Returns true if the caller must start the sending task.
    pub(super) fn push(&mut self, job: Job, uses: &[(InodeOrName, Use)], now: Instant) -> bool {
        debug_assert!(
            job.kind.bytes() == 0 || job.request.gfid() == job.change.inodes[0],
            "bytes are added and subtracted under the same inode"
        );
        match &job.request {
            Request::Write(write) => {
                self.new_files.written(write.gfid, now);
                self.synced_files.written(write, now);
            }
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

    /// Merges the change into the file's previous change, if that still waits and they fit together. Returns the job if
    /// it was not merged.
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

    /// Whether the application has only just begun a burst of changes.
    pub(super) const fn is_first(&self) -> bool {
        self.in_a_row <= FIRST
    }

    /// Whether to send now instead of collecting more changes: a request waits, the burst has just begun or has paused,
    /// or enough is collected.
    fn is_due(&self, now: Instant) -> bool {
        let since = |at: Option<&Instant>| at.map_or(Duration::MAX, |at| now.saturating_duration_since(*at));
        self.unsent.first().is_some_and(|first| *first <= self.awaited)
            || self.is_first()
            || since(self.latest.as_ref()) >= PAUSE
            || since(self.answered.values().next()) >= COLLECTED_FOR
            || self.bytes >= BYTES_MAX / 4
    }

    /// Takes the next change to send. `is_idle` means that no change is in flight. While a CREATE waits for the file's
    /// first contents, all changes behind it wait too, so that the bricks receive changes in order. A WRITE that waits
    /// for its fsync delays no other change, because the fsync of another file may be waiting for that one.
    pub(super) fn next(&mut self, now: Instant, is_idle: bool) -> Next {
        let Some(at) = self.ready.iter().position(|(number, job)| !self.waits_for_fsync(*number, job, now)) else {
            return if self.ready.is_empty() { Next::Nothing } else { Next::Later };
        };
        let (number, job) = &self.ready[at];
        let (makes, is_hurried) = (job.new_file(), *number <= self.hurried);
        let is_growing = || makes.is_some_and(|(gfid, _)| self.new_files.is_growing(gfid, now));
        if is_idle && !self.is_due(now) || !is_hurried && is_growing() {
            return Next::Later;
        }
        let Some((number, mut job)) = self.ready.remove(at) else { return Next::Nothing };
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

    /// Whether the change is a WRITE that is held back, so that the expected fsync can go along.
    fn waits_for_fsync(&self, number: ChangeNumber, job: &Job, now: Instant) -> bool {
        let (Request::Write(write), JobKind::Contents { fsync: None, .. }) = (&job.request, &job.kind) else {
            return false;
        };
        number > self.hurried
            && self.synced_files.expects_fsync(write.gfid, now)
            && self.latest_of.get(&write.gfid) == Some(&number)
    }

    /// Attaches the file's first contents, fsync and close to its CREATE. A file that was closed unwritten gets empty
    /// contents.
    fn take_along(&mut self, create: &mut Job, sent: CreatePayload) {
        let CreatePayload { write, is_closed, syncs } = sent;
        let Request::Create(Create { along, .. }) = &mut create.request else { return };
        let Some(write) = write else {
            if is_closed {
                *along = Along { contents: Some(FirstContents::default()), closes: true };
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
            let contents = FirstContents { data: data.clone(), written_at: Some(time), syncs: !syncs.is_empty() };
            *along = Along { contents: Some(contents), closes: is_closed };
            *sent_early = data.len();
            (*first_write, *fsyncs) = (Some(write), syncs);
        }
    }

    /// Removes from `write` the bytes that its CREATE carried, if the bricks wrote them (`did`). Must be called before
    /// [`Self::end`] of the CREATE, which makes `write` ready.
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

    /// Returns true if nothing is ready. The sending task then ends, and the next [`Self::push`] asks for a new one.
    pub(super) fn rest(&mut self) -> bool {
        self.is_served = !self.ready.is_empty();
        !self.is_served
    }

    /// Whether a change that is not done yet uses the inode or name.
    pub(super) fn is_used(&self, thing: &InodeOrName) -> bool {
        self.turns.is_used(thing)
    }

    /// Registers a request that must wait for the queued changes that conflict with `uses`; `None` if there are none.
    pub(super) fn turn(&mut self, uses: &[(InodeOrName, Use)]) -> Option<Turn> {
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

    /// Registers a request that must wait for all changes answered so far; `None` if the queue is empty.
    pub(super) fn all(&mut self) -> Option<Turn> {
        let last = *self.answered.last_key_value()?.0;
        let turn = self.stand_behind(AwaitedChanges::All(last));
        self.hurried = self.last;
        Some(turn)
    }

    /// Registers a request that must wait for the changes of an inode or of its names; `None` if there are none. Unlike
    /// [`Self::all`], it lets new files keep waiting for their first contents.
    pub(super) fn changes_of(&mut self, gfid: Gfid) -> Option<Turn> {
        let inode = InodeOrName::Inode(gfid);
        let changes = self.turns.users(&inode).map(ChangeNumber).filter(|number| self.answered.contains_key(number));
        let changes: HashSet<ChangeNumber> = changes.collect();
        if changes.is_empty() { None } else { Some(self.stand_behind(AwaitedChanges::These(changes))) }
    }

    fn stand_behind(&mut self, before: AwaitedChanges) -> Turn {
        let (tell, come) = oneshot::channel();
        self.awaited = self.last;
        self.last = self.last.next();
        self.behind.push((self.last, before, tell));
        self.in_a_row = 0;
        Turn { come, number: self.last }
    }

    /// Attaches an fsync to the file's CREATE if that carries all contents, or to its only WRITE. The channel tells
    /// whether the bricks synced the file. `None`: the fsync must be sent separately.
    pub(super) fn sync_along(&mut self, fsync: &Fsync, now: Instant) -> Option<oneshot::Receiver<bool>> {
        let may_carry = self.synced_files.synced(fsync, now);
        let last = self.latest_of.get(&fsync.gfid).copied();
        let with_create = self.new_files.sync(fsync.gfid, last);
        with_create.or_else(|| self.sync_with_write(fsync, last.filter(|_| may_carry)?))
    }

    /// Attaches an fsync to the change `last`, if that is an unsent WRITE and all that the fsync must wait for.
    fn sync_with_write(&mut self, request: &Fsync, last: ChangeNumber) -> Option<oneshot::Receiver<bool>> {
        let inode = InodeOrName::Inode(request.gfid);
        if self.turns.users(&inode).any(|number| number != last.0) {
            return None;
        }
        let (_, job) = self.ready.iter_mut().rfind(|(number, _)| *number == last)?;
        let (Request::Write(write), JobKind::Contents { fsync: fsync @ None, .. }) = (&mut job.request, &mut job.kind)
        else {
            return None;
        };
        if write.fd != request.fd {
            return None;
        }
        write.then_sync = Some(ThenSync::of(request.datasync.into()));
        let (tell, told) = oneshot::channel();
        *fsync = Some(tell);
        Some(told)
    }

    /// Removes a change that is done, and wakes what waited for it.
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

    /// Releases the changes and requests that waited for change `number`.
    fn pass_turn_on(&mut self, number: ChangeNumber) {
        let mut ended = vec![number];
        while let Some(number) = ended.pop() {
            for next in self.turns.end(number.0).into_iter().map(ChangeNumber) {
                debug_assert!(self.waiting.contains_key(&next), "only a waiting change or request gets a turn");
                match self.waiting.remove(&next) {
                    Some(Waiting::Job(job)) => self.ready.push_back((next, job)),
                    // A request that only waited ends its turn immediately: nothing was promised about its order, so
                    // later ones need not wait for it.
                    Some(Waiting::Request(tell)) => {
                        let _ = tell.send(());
                        ended.push(next);
                    }
                    None => {}
                }
            }
        }
        let first = self.first();
        // Removing an entry drops its channel, which wakes the request.
        self.behind.retain_mut(|(_, before, _)| match before {
            AwaitedChanges::All(last) => *last >= first,
            AwaitedChanges::These(left) => {
                left.remove(&number);
                !left.is_empty()
            }
        });
    }
}

fn range_of(write: &Write) -> Range<u64> {
    write.offset..write.offset.saturating_add(write.data.len() as u64)
}

/// Merges a later change of attributes into an earlier one.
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
        let request = Write::new(FILE, fd, offset, data);
        let change = Change { inodes: [Some(FILE), None, None], ..Change::default() };
        let kind = JobKind::Contents { bytes: length, sent_early: 0, appends: false, fsync: None };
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
            queue.push(write(offset, length), &[(InodeOrName::Inode(FILE), Use::Writes)], Instant::now());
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
