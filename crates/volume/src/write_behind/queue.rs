//! The queue of changes that were answered but are not done yet, and the requests that wait for some of them.
//!
//! A change is *held* at first, so that the next changes of its file can join it ([`super::batch`]). It is *due* when a
//! request waits for it, or when it is too old or has too many behind it. It is sent when it is due and has its turn.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Range;
use std::time::Duration;

use mortar_logic::changes::Change;
use mortar_logic::turns::{Turns, Use};
use mortar_types::fop::{Fsync, Write};
use mortar_types::{Errno, Fd, Gfid, Request, ThenSync};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::batch::{self, Batch, Means, WRITE_BYTES_MAX};
use super::dependencies::InodeOrName;
use super::job::{Fate, Job, JobKind};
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
/// The longest that a change is held, and the most changes that are. At either limit all become due together, so that
/// they share messages.
const HELD_FOR: Duration = Duration::from_millis(25);
const HELD_MAX: usize = CHANGES_MAX / 4;
/// Except for this many, if they are younger than [`YOUNG_FOR`]: the application is probably still at their files.
const YOUNGEST: usize = 16;
const YOUNG_FOR: Duration = Duration::from_millis(5);

/// The most writes that take one fsync along. A brick syncs for each, and only syncs that meet share a flush.
const CARRIERS_MAX: usize = 4;

/// What the sending task should do next.
pub(super) enum Next {
    Job(ChangeNumber, Box<Job>, Batch),
    /// Nothing is ready, but a change becomes due at this time.
    Later(Instant),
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

#[derive(Default)]
pub(super) struct Queue {
    turns: Turns<InodeOrName>,
    last: ChangeNumber,
    /// Changes that the application believes done and the bricks have not done, with the time of the answer.
    answered: BTreeMap<ChangeNumber, Instant>,
    bytes: usize,
    /// The queued bytes of contents per file. Their sum is `bytes`.
    bytes_of: HashMap<Gfid, usize>,
    /// For each file: the byte ranges of its queued writes.
    ranges: HashMap<Gfid, Vec<(ChangeNumber, Range<u64>)>>,
    /// The changes that no brick has been sent yet.
    unsent: HashMap<ChangeNumber, Box<Job>>,
    /// Those of them that are not due. No change that is due waits for one of these.
    held: BTreeSet<ChangeNumber>,
    /// Those of them that are due and have their turn.
    ready: BTreeSet<ChangeNumber>,
    /// Requests that wait for their turn.
    requests: HashMap<ChangeNumber, oneshot::Sender<()>>,
    pub(super) synced_files: SyncedFiles,
    /// Requests that wait for changes without blocking later changes.
    behind: Vec<(ChangeNumber, AwaitedChanges, oneshot::Sender<()>)>,
    /// Changes that could not reach the bricks, and since when.
    cut_off: HashMap<ChangeNumber, Instant>,
    is_served: bool,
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
        ranges.is_some_and(|ranges| ranges.iter().any(|(_, other)| overlap(&place, other)))
    }

    /// Queues a change, or joins it with the last one of its inode.
    pub(super) fn push(&mut self, job: Job, uses: &[(InodeOrName, Use)], now: Instant) {
        debug_assert!(
            job.kind.bytes() == 0 || job.request.gfid() == job.change.inodes[0],
            "bytes are added and subtracted under the same inode"
        );
        if let Request::Write(write) = &job.request {
            self.synced_files.written(write);
        }
        if self.join(&job) {
            return;
        }
        let (number, mut uses) = (self.last.next(), uses.to_vec());
        self.last = number;
        // What a file has beyond one full write is sent, so that the bricks work while the application writes on.
        let mut due = Vec::new();
        if let Request::Write(write) = &job.request {
            let overlaps = self.overlaps(write);
            let ranges = self.ranges.entry(write.gfid).or_default();
            if self.bytes_of.get(&write.gfid).is_some_and(|bytes| bytes + write.data.len() > WRITE_BYTES_MAX) {
                due.extend(ranges.iter().map(|(of, _)| *of));
            }
            due.extend((write.data.len() >= WRITE_BYTES_MAX).then_some(number));
            if overlaps {
                // Every later write waits for this one, and so for the earlier ones.
                uses.iter_mut().for_each(|(_, usage)| *usage = Use::Alone);
                ranges.clear();
            }
            ranges.push((number, range_of(write)));
        }
        self.answered.insert(number, now);
        self.add_bytes(&job.request, job.kind.bytes());
        self.turns.begin(number.0, &uses);
        self.unsent.insert(number, Box::new(job));
        self.held.insert(number);
        self.hurry(due);
        if self.held.len() >= HELD_MAX {
            self.hurry_old(now);
        }
    }

    /// Merges a change into the last one of its inode, if that is unsent and they fit together.
    fn join(&mut self, job: &Job) -> bool {
        let Some(gfid) = job.request.gfid() else { return false };
        let Some(last) = self.changes(gfid).next_back() else { return false };
        let mut ranges = self.ranges.get_mut(&gfid);
        if let Request::Write(write) = &job.request
            && ranges
                .iter()
                .flat_map(|all| all.iter())
                .any(|(of, other)| *of != last && overlap(&range_of(write), other))
        {
            return false;
        }
        let Some(before) = self.unsent.get_mut(&last).filter(|before| before.fate == Fate::Sent) else { return false };
        let bytes = before.kind.bytes();
        if !batch::join(before, job) {
            return false;
        }
        if let Request::Write(write) = &before.request {
            let own = ranges.iter_mut().flat_map(|all| all.iter_mut()).filter(|(of, _)| *of == last);
            own.for_each(|(_, range)| *range = range_of(write));
        }
        let grown = before.kind.bytes() - bytes;
        self.add_bytes(&job.request, grown);
        true
    }

    /// The queued changes of an inode and of its names, in order.
    fn changes(&self, gfid: Gfid) -> impl DoubleEndedIterator<Item = ChangeNumber> {
        self.turns.users(&InodeOrName::Inode(gfid)).map(ChangeNumber).filter(|it| self.answered.contains_key(it))
    }

    /// Drops the unsent OPEN of an fd that is closed again, unless a change needs the fd.
    pub(super) fn cancel_open(&mut self, gfid: Gfid, fd: Fd) -> bool {
        let is_of_fd =
            |job: &Job| matches!(job.kind, JobKind::Open { fd: own } if own == fd) || job.request.fd() == Some(fd);
        let last = self.changes(gfid).rfind(|number| self.unsent.get(number).is_some_and(|job| is_of_fd(job)));
        let open =
            last.and_then(|last| self.unsent.get_mut(&last)).filter(|job| matches!(job.kind, JobKind::Open { .. }));
        open.map(|open| open.fate = Fate::Needless).is_some()
    }

    /// Makes changes due, and all that they wait for.
    fn hurry(&mut self, mut numbers: Vec<ChangeNumber>) {
        while let Some(number) = numbers.pop() {
            if self.held.remove(&number) {
                let before = numbers.len();
                numbers.extend(self.turns.blockers(number.0).map(ChangeNumber));
                self.ready.extend((numbers.len() == before).then_some(number));
            }
        }
    }

    pub(super) fn hurry_all(&mut self) {
        self.hurry(self.held.iter().rev().copied().collect());
    }

    fn hurry_old(&mut self, now: Instant) {
        let is_young = |number: &&ChangeNumber| self.answered.get(number).is_some_and(|at| now < *at + YOUNG_FOR);
        let young = self.held.iter().rev().take(YOUNGEST).take_while(is_young).count();
        self.hurry(self.held.iter().rev().skip(young).copied().collect());
    }

    fn held_until(&self) -> Option<Instant> {
        Some(*self.answered.get(self.held.first()?)? + HELD_FOR)
    }

    /// Whether the sending task must be woken after a [`Self::push`]: to send, or to learn when the first change is due.
    pub(super) fn has_news(&self) -> bool {
        !self.ready.is_empty() || self.held.len() == 1
    }

    /// Takes the next change to send, with those that travel in its message.
    pub(super) fn next(&mut self, now: Instant, means: impl FnOnce() -> Means) -> Next {
        if self.held_until().is_some_and(|until| until <= now) {
            self.hurry_old(now);
        }
        let Some((number, mut job)) = self.ready.pop_first().and_then(|it| self.unsent.remove_entry(&it)) else {
            return self.held_until().map_or(Next::Nothing, Next::Later);
        };
        debug_assert!(self.is_served, "only the task that serves the queue takes changes from it");
        let batch = if job.new_file().is_some() { self.gather(number, &mut job, means()) } else { Batch::default() };
        Next::Job(number, job, batch)
    }

    /// Lets the CREATE `first` take its file's next changes along.
    fn gather(&mut self, first: ChangeNumber, create: &mut Job, mut means: Means) -> Batch {
        let (Some((gfid, _)), Some(parent)) = (create.new_file(), create.change.inodes[1]) else {
            return Batch::default();
        };
        let mut followers: Vec<(ChangeNumber, &Job)> = Vec::new();
        for number in self.turns.users(&InodeOrName::Inode(gfid)).skip(1).map(ChangeNumber) {
            let is_own = |other| other == first.0 || followers.binary_search_by_key(&other, |(it, _)| it.0).is_ok();
            match self.unsent.get(&number).filter(|_| self.turns.blockers(number.0).all(is_own)) {
                Some(job) => followers.push((number, job)),
                None => break,
            }
        }
        let is_later = |number: &ChangeNumber| followers.last().is_some_and(|(last, _)| number > last);
        means.is_followed = (self.turns.beside(first.0, &InodeOrName::Inode(parent)).rev().map(ChangeNumber))
            .take_while(is_later)
            .any(|number| self.unsent.get(&number).is_some_and(|job| job.fate == Fate::Sent));
        let batch = batch::gather(first, create, &followers, means);
        self.decide(&batch.followers, Fate::Carried);
        self.hurry(batch.followers.clone());
        batch
    }

    /// Says what becomes of changes that a CREATE has taken along. Must be called before [`Self::end`] of the CREATE.
    pub(super) fn decide(&mut self, followers: &[ChangeNumber], fate: Fate) {
        for number in followers {
            if let Some(job) = self.unsent.get_mut(number).filter(|job| job.fate != Fate::Needless) {
                job.fate = fate;
            }
        }
    }

    /// Fails the queued changes that would take a name from the file: it has not got the one that they rely on.
    pub(super) fn keep_names(&mut self, gfid: Gfid, errno: Errno) {
        for number in self.changes(gfid).collect::<Vec<_>>() {
            if let Some(job) = self.unsent.get_mut(&number).filter(|job| job.request.made_and_removed().1.is_some()) {
                job.fate = Fate::Fails(errno);
            }
        }
    }

    /// Returns true if the caller must start the sending task.
    pub(super) const fn begin_serving(&mut self) -> bool {
        !std::mem::replace(&mut self.is_served, true)
    }

    /// Returns true if nothing is left to send. The sending task then ends.
    pub(super) fn rest(&mut self) -> bool {
        self.is_served = !self.unsent.is_empty();
        !self.is_served
    }

    /// Whether a change that is not done yet uses the inode or name.
    pub(super) fn is_used(&self, thing: &InodeOrName) -> bool {
        self.turns.is_used(thing)
    }

    /// Like [`Self::is_used`], but opens and closes do not count.
    pub(super) fn is_changed(&self, thing: &InodeOrName) -> bool {
        !self.turns.are_free(&[(thing.clone(), Use::Reads)])
    }

    /// Registers a request that must wait for the queued changes that conflict with `uses`; `None` if there are none.
    pub(super) fn turn(&mut self, uses: &[(InodeOrName, Use)]) -> Option<Turn> {
        if self.answered.is_empty() || self.turns.are_free(uses) {
            return None;
        }
        self.last = self.last.next();
        self.turns.begin(self.last.0, uses);
        self.hurry(self.turns.blockers(self.last.0).map(ChangeNumber).collect());
        let (tell, come) = oneshot::channel();
        self.requests.insert(self.last, tell);
        Some(Turn { come, number: self.last })
    }

    /// Registers a request that must wait for all changes answered so far; `None` if the queue is empty.
    pub(super) fn all(&mut self) -> Option<Turn> {
        let last = *self.answered.last_key_value()?.0;
        self.hurry_all();
        Some(self.stand_behind(AwaitedChanges::All(last)))
    }

    /// Registers a request that must wait for the changes of an inode or of its names; `None` if there are none.
    pub(super) fn changes_of(&mut self, gfid: Gfid) -> Option<Turn> {
        let is_open = |number: &_| self.unsent.get(number).is_some_and(|job| matches!(job.kind, JobKind::Open { .. }));
        let changes: HashSet<ChangeNumber> = self.changes(gfid).filter(|number| !is_open(number)).collect();
        self.hurry(changes.iter().copied().collect());
        if changes.is_empty() { None } else { Some(self.stand_behind(AwaitedChanges::These(changes))) }
    }

    fn stand_behind(&mut self, before: AwaitedChanges) -> Turn {
        let (tell, come) = oneshot::channel();
        self.last = self.last.next();
        self.behind.push((self.last, before, tell));
        Turn { come, number: self.last }
    }

    /// Attaches an fsync to the file's unsent CREATE, or to each of the WRITEs that come after all its other changes.
    /// `size`: that of the file, if it is known. Each channel tells whether the bricks have synced its change and the earlier
    /// ones. Without a channel, the fsync must be sent separately.
    pub(super) fn sync_along(
        &mut self,
        fsync: &Fsync,
        size: Option<u64>,
        now: Instant,
    ) -> Vec<oneshot::Receiver<bool>> {
        let is_quick = self.synced_files.synced(fsync, size, now);
        let (Some(first), Some(last)) = (self.changes(fsync.gfid).next(), self.changes(fsync.gfid).next_back()) else {
            return Vec::new();
        };
        // Bricks report the failure of a sync through the fd.
        let takes_sync = |job: &Job| {
            matches!(&job.request, Request::Write(write) if write.fd == fsync.fd)
                && job.fate == Fate::Sent
                && job.fsyncs.is_empty()
        };
        let mut carriers = vec![first];
        if self.unsent.get(&first).is_none_or(|job| job.new_file().is_none()) {
            let inode = InodeOrName::Inode(fsync.gfid);
            carriers = self.turns.beside(last.0, &inode).take(CARRIERS_MAX + 1).map(ChangeNumber).collect();
            let all_take_it = carriers.iter().all(|number| self.unsent.get(number).is_some_and(|job| takes_sync(job)));
            if !is_quick || !all_take_it || carriers.len() > CARRIERS_MAX {
                return Vec::new();
            }
        }
        let attach = |number| {
            let (job, (tell, told)) = (self.unsent.get_mut(&number)?, oneshot::channel());
            if let Request::Write(write) = &mut job.request {
                write.then_sync = Some(ThenSync::of(fsync.datasync.into()));
            }
            job.fsyncs.push((last, tell));
            Some(told)
        };
        carriers.into_iter().filter_map(attach).collect()
    }

    /// Removes a change that is done, and wakes what waited for it.
    pub(super) fn end(&mut self, number: ChangeNumber, change: &Change, bytes: usize) {
        let answered = self.answered.remove(&number);
        debug_assert!(answered.is_some(), "a change ends once");
        debug_assert!(!self.unsent.contains_key(&number), "a change ends only after it was sent");
        self.forget(number, change, bytes);
        self.pass_turn_on(number);
        debug_assert!(!self.is_empty() || self.holds_nothing(), "an empty queue counts no bytes, ranges or changes");
    }

    /// Whether the tables about queued changes are all empty.
    fn holds_nothing(&self) -> bool {
        self.bytes == 0
            && self.bytes_of.is_empty()
            && self.ranges.is_empty()
            && self.held.is_empty()
            && self.cut_off.is_empty()
    }

    /// Takes a change that is done out of the tables of inodes, ranges and bytes.
    fn forget(&mut self, number: ChangeNumber, change: &Change, bytes: usize) {
        self.cut_off.remove(&number);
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
                if let Some(tell) = self.requests.remove(&next) {
                    // A request that only waited ends its turn immediately: nothing was promised about its order, so
                    // later ones need not wait for it.
                    let _ = tell.send(());
                    ended.push(next);
                } else if !self.held.contains(&next) {
                    debug_assert!(self.unsent.contains_key(&next), "only a waiting change or request gets a turn");
                    self.ready.insert(next);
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

const fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start < other.end && other.start < one.end
}
