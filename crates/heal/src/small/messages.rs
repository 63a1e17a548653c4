//! Carries out the plans of one or many files in a few messages to each of Mortar's own bricks, with one sync of each disk for all.
//!
//! ```text
//!  all:                lock, look at attributes, xattrs, marks and content: a message for each file
//!  sinks:              contents, attributes and times of all, synced; unlock where no marks are
//!  others:             marks of all, synced where they accused; unlock
//! ```
//! To sync a small file costs more than to copy it. If a brick dies in the middle of a message, the marks
//! still stand, and the next heal starts over.

use bytes::Bytes;
use futures::future::join_all;
use mortar_logic::heal::Resolve;
use mortar_types::fop::{Fsync, Setattr, Setxattr, Truncate, Write, setattr_valid};
use mortar_types::{ChildSet, Dict, Fd, Gfid, Request, SubvolId, Value, keys};
use mortar_wire::fop::Sequence;

use super::BYTES_MAX;
use super::plan::{Marks, Plan, Transfer, differing_bits};
use crate::lock::Lock;
use crate::look::{CopyState, CopyStates};
use crate::metadata::copy_to;
use crate::set::{ReplicaSet, Session};
use crate::{Error, Healed};

/// The most files healed together: enough to pay for a sync, and few enough that a client hardly notices the locks.
pub(super) const FILES_MAX: usize = 64;
/// The most files healed together while applications work. A brick then syncs each file separately, since the file
/// system may have much else to write.
const FILES_MAX_BESIDE: usize = 16;

pub(crate) fn files_max(set: &ReplicaSet) -> usize {
    if set.slots.is_alone() { FILES_MAX } else { FILES_MAX_BESIDE }
}

impl Session<'_> {
    /// Whether many files can be healed at a time: all bricks are our own, and no rule has to settle a split-brain.
    pub(crate) fn may_heal_together(&self) -> bool {
        self.set.policy == Resolve::Leave && self.all_compound()
    }

    pub(crate) fn all_compound(&self) -> bool {
        self.there.iter().all(|child| self.set.children[child].abilities().compounds)
    }
}

/// Heals these files, at most [`FILES_MAX`]. The result is `None` for a file that needs the general heal, which may
/// repeat whatever was done.
pub(crate) async fn heal(session: &Session<'_>, gfids: &[Gfid]) -> Vec<Option<Healed>> {
    let locks: Vec<_> = gfids.iter().map(|gfid| session.file_locks(*gfid)).collect();
    let files = gfids.iter().zip(&locks).map(|(gfid, locks)| File { session, gfid: *gfid, locks });
    let planned = join_all(files.map(Planned::new)).await;
    let plain: Vec<&Planned<'_>> = planned.iter().flatten().collect();
    let copied: Vec<_> = plain.iter().map(|file| file.copied()).collect();
    if !copy(session, &plain).await || !take_back(session, &copied).await {
        join_all(plain.iter().map(|planned| planned.file.unlock())).await;
        return vec![None; gfids.len()];
    }
    planned.iter().map(|file| file.as_ref().map(Planned::healed)).collect()
}

/// A file to heal, and the requests that its heal consists of.
pub(super) struct File<'a> {
    pub(super) session: &'a Session<'a>,
    pub(super) gfid: Gfid,
    pub(super) locks: &'a [Lock; 3],
}

impl File<'_> {
    /// Takes all locks and looks at the file, in one message to each child. A child that does not answer may have some of the locks.
    pub(super) async fn lock_and_look(&self, children: ChildSet) -> CopyStates {
        let before = self.locks.iter().map(Lock::try_range).collect();
        let xdata = Dict::new()
            .with(keys::CONTENT, Value::Uint(BYTES_MAX))
            .with(keys::SEQUENCE, Sequence::before(before).encode());
        self.session.look_asking(self.gfid, children, xdata).await
    }

    /// The requests that give a stale file this content.
    fn contents(&self, stale: &CopyState, content: &Bytes) -> Vec<Request> {
        let (gfid, size) = (self.gfid, content.len() as u64);
        let mut requests = Vec::with_capacity(2);
        if stale.stat.size > size {
            requests.push(Truncate { gfid, offset: size, xdata: None }.into());
        }
        if size > 0 {
            let data = content.clone();
            requests.push(Write::new(gfid, Fd::ANONYMOUS, 0, data).into());
        }
        requests
    }

    /// The request that gives a file the model's times, and the attributes that `others` selects.
    pub(super) fn times_and(&self, model: &CopyState, others: i32) -> Setattr {
        let valid = setattr_valid::ATIME | setattr_valid::MTIME | setattr_valid::CTIME | others;
        Setattr { gfid: self.gfid, stat: model.stat, valid, xdata: None }
    }

    /// The request that sets the times which a brick stores in an xattr. `None` if the model has no such xattr.
    pub(super) fn kept_times(&self, model: &CopyState) -> Option<Setxattr> {
        let dict = Dict::new().with(keys::SET_CTIME_MDATA, Value::Mdata(model.mdata()?));
        Some(Setxattr { gfid: self.gfid, flags: 0, dict: Some(dict), xdata: None })
    }

    fn unlocks(&self) -> Vec<Request> {
        self.locks.iter().map(Lock::unlock_range).collect()
    }

    /// Gives up the locks, wherever they are held.
    pub(super) async fn unlock(&self) {
        let unlocks = self.session.there.iter().map(|child| {
            let [first, others @ ..] = self.locks;
            let sequence = Sequence::after(others.iter().map(Lock::unlock_range).collect());
            self.session.send(child, sequence, first.unlock_range())
        });
        // A failure does not matter: a brick drops the locks of a connection that ends.
        let _ = join_all(unlocks).await;
    }
}

/// A file that is locked everywhere, with the plan for it.
struct Planned<'a> {
    file: File<'a>,
    looks: CopyStates,
    plan: Plan,
    content: Bytes,
    /// The attributes that the sinks get together with the times, as [`setattr_valid`] bits.
    others: i32,
}

impl<'a> Planned<'a> {
    /// Locks a file and plans its heal. `None`: the file needs the general heal, and is not locked.
    async fn new(file: File<'a>) -> Option<Self> {
        let looks = file.lock_and_look(file.session.there).await;
        let Some((plan, content, others)) = Self::plan(&file, &looks).await else {
            file.unlock().await;
            return None;
        };
        Some(Self { file, looks, plan, content, others })
    }

    /// The plan, the content to copy, and the attributes to set with the times. Already copies xattrs that differ,
    /// because they need their own order of requests ([`crate::metadata`]).
    async fn plan(file: &File<'_>, looks: &CopyStates) -> Option<(Plan, Bytes, i32)> {
        looks.complete().ok()?;
        let plan = Plan::new(file.session, looks)?;
        let Some(copy) = &plan.copy else { return Some((plan, Bytes::new(), 0)) };
        let content = copy.content(looks.get(copy.source)?)?;
        let others = copy_attributes(file.session, file.gfid, copy, looks).await.ok()?;
        Some((plan, content, others))
    }

    fn copy_to(&self, sink: SubvolId) -> Option<&Transfer> {
        self.plan.copy.as_ref().filter(|copy| copy.sinks.contains(sink))
    }

    /// The requests that make a sink's copy equal to the source's.
    fn requests(&self, sink: SubvolId) -> Vec<Request> {
        let Some(copy) = self.copy_to(sink) else { return Vec::new() };
        let (Some(model), Some(stale)) = (self.looks.get(copy.source), self.looks.get(sink)) else { return Vec::new() };
        let is_wanted = copy.content_to.contains(sink);
        let mut requests = if is_wanted { self.file.contents(stale, &self.content) } else { Vec::new() };
        // A brick that keeps no times of the inode yet begins with these.
        let first_times = if stale.mdata().is_none() { self.file.kept_times(model) } else { None };
        requests.extend(first_times.map(Request::from));
        requests.push(self.file.times_and(model, self.others).into());
        requests
    }

    /// The sinks without marks. The message that copies the file also unlocks them: a client needs the locks of all
    /// children, so it still waits for the others.
    fn unlocked_early(&self) -> ChildSet {
        let sinks = self.plan.copy.map_or(ChildSet::NONE, |copy| copy.sinks);
        sinks.filter(|sink| !self.plan.marks.has(sink))
    }

    fn copied(&self) -> Copied<'_> {
        let locked = self.file.session.there.minus(self.unlocked_early());
        Copied { file: &self.file, marks: &self.plan.marks, locked }
    }

    fn healed(&self) -> Healed {
        let bytes = self.plan.copy.map_or(0, |copy| self.content.len() as u64 * copy.content_to.len() as u64);
        Healed { changed: self.plan.copy.is_some() || !self.plan.marks.are_none, bytes, ..Healed::default() }
    }
}

/// Copies xattrs to the sinks where they differ. Returns which other attributes are to be set with the times.
async fn copy_attributes(session: &Session<'_>, gfid: Gfid, copy: &Transfer, looks: &CopyStates) -> Result<i32, Error> {
    let Some(model) = looks.get(copy.source) else { return Ok(0) };
    let (wanted, mut others) = (model.attributes(), 0);
    for (sink, stale) in copy.attributes_to.iter().filter_map(|sink| Some((sink, looks.get(sink)?))) {
        match differing_bits(&wanted, &stale.attributes()) {
            Some(bits) => others |= bits,
            None => copy_to(session, gfid, model, sink, stale).await?,
        }
    }
    Ok(others)
}

/// Makes all sinks like their sources, on their disks, and syncs dirty sources. Returns whether that was done.
async fn copy(session: &Session<'_>, files: &[&Planned<'_>]) -> bool {
    let copies = session.there.iter().map(async |sink| {
        let files =
            files.iter().filter(|planned| planned.copy_to(sink).is_some() || planned.plan.marks.is_dirty_on(sink));
        if files.clone().any(|planned| planned.copy_to(sink).is_none()) {
            cov_mark::hit!(dirty_source_is_synced);
        }
        let gfids: Vec<Gfid> = files.clone().map(|planned| planned.file.gfid).collect();
        let before = files.clone().flat_map(|planned| planned.requests(sink)).collect();
        let unlocked = files.filter(|planned| planned.unlocked_early().contains(sink));
        let after = unlocked.flat_map(|planned| planned.file.unlocks()).collect();
        sync(session, sink, &gfids, Sequence { before, after }).await
    });
    join_all(copies).await.into_iter().all(|copied| copied)
}

/// A file whose copies are right on every disk, and whose marks are to be taken back.
pub(super) struct Copied<'a> {
    pub(super) file: &'a File<'a>,
    pub(super) marks: &'a Marks,
    /// The children on which the heal still holds its locks.
    pub(super) locked: ChildSet,
}

/// Takes back the marks of all files and gives up the locks. Returns whether that was done. Arbiters take back their accusations last
/// ([`Session::correct`]).
pub(super) async fn take_back(session: &Session<'_>, files: &[Copied<'_>]) -> bool {
    let all = session.there;
    let accuses = |child| files.iter().any(|file| file.marks.accuse_on(child));
    let last = all.filter(|child| session.set.is_arbiter(child) && accuses(child));
    for children in [all.minus(last), last] {
        let done = join_all(children.iter().map(|child| take_back_on(session, child, files))).await;
        if !done.into_iter().all(|done| done) {
            return false;
        }
    }
    true
}

async fn take_back_on(session: &Session<'_>, child: SubvolId, files: &[Copied<'_>]) -> bool {
    let files = files.iter().filter(|copied| copied.locked.contains(child));
    let marked = files.clone().filter(|copied| copied.marks.has(child));
    let accuses = marked.clone().any(|copied| copied.marks.accuse_on(child));
    let correct =
        |copied: &Copied<'_>| session.correction(copied.file.gfid, child, &copied.marks.corrections, None).into();
    let mut before: Vec<Request> = marked.map(correct).collect();
    let mut after: Vec<Request> = files.clone().flat_map(|copied| copied.file.unlocks()).collect();
    if accuses {
        let gfids: Vec<Gfid> = files.map(|copied| copied.file.gfid).collect();
        return sync(session, child, &gfids, Sequence { before, after }).await;
    }
    if before.is_empty() && after.is_empty() {
        return true;
    }
    let own = before.pop().unwrap_or_else(|| after.remove(0));
    session.send(child, Sequence { before, after }, own).await.is_ok()
}

/// In one message: performs `around.before`, syncs `files`, and performs `around.after`. Returns true on success.
pub(super) async fn sync(session: &Session<'_>, child: SubvolId, files: &[Gfid], mut around: Sequence) -> bool {
    let Some((gfid, others)) = files.split_first() else { return true };
    let fsync = |xdata| Fsync { gfid: *gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata };
    if others.is_empty()
        && let Some(last) = around.before.pop()
    {
        // A single file can go to the brick's intent log.
        around.after.insert(0, fsync(None).into());
        return session.send(child, around, last).await.is_ok();
    }
    let others: Vec<u8> = others.iter().flat_map(|gfid| gfid.0).collect();
    let mut xdata = Dict::new();
    if !others.is_empty() {
        xdata.set(keys::SYNC_ALSO, Value::ptr(others));
    }
    if !around.before.is_empty() || !around.after.is_empty() {
        xdata.set(keys::SEQUENCE, around.encode());
    }
    session.call(child, fsync(Some(xdata))).await.is_ok()
}
