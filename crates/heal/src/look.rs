//! Looking at one inode on every child: attributes, xattrs and changelogs in one call each; and changing the changelogs.

use bytes::Bytes;
use mortar_logic::heal::metadata::Attributes;
use mortar_logic::heal::{Correction, Direction, Matrix, Resolve, SLOTS, data, find_direction, undo_among};
use mortar_logic::replicate::changelog::{Changelog, Counters, Slot, TENTATIVE};
use mortar_logic::shard::PIECE_OF;
use mortar_types::fop::{Setattr, Setxattr, Xattrop, XattropOp, setattr_valid};
use mortar_types::{
    ChildSet, Dict, Errno, FileType, Fop, FopKind, Gfid, Iatt, Mdata, SubvolId, SubvolMap, Timespec, Value, keys,
};
use mortar_wire::fop::Sequence;

use crate::Error;
use crate::calls::nameless;
use crate::set::Session;

/// What one child says about an inode.
#[derive(Clone, PartialEq, Debug)]
pub struct CopyState {
    pub stat: Iatt,
    pub counters: Counters,
    /// The reply's whole xdata: the stored xattrs, and the keys that the brick answers itself.
    pub xattrs: Dict,
}

impl CopyState {
    pub fn attributes(&self) -> Attributes {
        let bytes = self.xattrs.iter().filter_map(|(name, value)| value.as_bytes().map(|value| (name, value)));
        Attributes::new(&self.stat, bytes)
    }

    /// The times, if the brick keeps them beside the inode (`trusted.glusterfs.mdata`): then `stat` has them from there.
    pub fn mdata(&self) -> Option<Mdata> {
        let Iatt { atime, mtime, ctime, .. } = self.stat;
        self.xattrs.contains(keys::XATTR_MDATA).then_some(Mdata { atime, mtime, ctime })
    }
}

/// The result of [`Session::set_times`].
struct TimesSet {
    failed: Vec<(SubvolId, Error)>,
    /// Some child had a later change time than the model.
    was_any_newer: bool,
}

/// A client that outruns this many attempts is still at work, and its next change levels the times.
const TIMES_COPIED_AGAIN_MAX: usize = 8;

/// What every child that was asked says about an inode.
pub struct CopyStates {
    pub answers: SubvolMap<Result<CopyState, Errno>>,
    pub asked: ChildSet,
}

impl CopyStates {
    pub fn get(&self, child: SubvolId) -> Option<&CopyState> {
        self.answers[child].as_ref().ok()
    }

    /// The children that say that the inode does not exist.
    pub fn missing(&self) -> ChildSet {
        let is_missing = |answer: &Result<CopyState, Errno>| matches!(answer, Err(Errno::ENOENT | Errno::ESTALE));
        self.answers.iter().filter(|(_, answer)| is_missing(answer)).map(|(child, _)| child).collect()
    }

    /// Succeeds if every child that was asked has the inode. Otherwise returns why a heal cannot continue.
    pub fn complete(&self) -> Result<(), Error> {
        for (child, answer) in self.answers.iter().filter(|(child, _)| self.asked.contains(*child)) {
            match answer {
                Ok(_) | Err(Errno::ENOENT | Errno::ESTALE) => {}
                Err(Errno::ENOTCONN) => return Err(Error::NotAllUp),
                Err(errno) => return Err(Error::fop(child, FopKind::Lookup, *errno)),
            }
        }
        let missing = self.missing();
        if missing.is_empty() { Ok(()) } else { Err(Error::MissingOn(missing)) }
    }

    pub fn matrix(&self, slot: Slot) -> Matrix {
        Matrix::new(slot, &self.answers.map(|_, answer| answer.as_ref().ok().map(|look| look.counters.clone())))
    }

    /// Whether a third copy of the file with these `parts` still waits for its contents, and has no version of its own.
    pub(crate) fn is_unfilled(parts: &[&Self], child: SubvolId) -> bool {
        let waits = |part: &&Self| {
            let is_empty = part.answers.len() > 2 && part.get(child).is_some_and(|look| look.stat.size == 0);
            is_empty && part.matrix(Slot::Data).accusers(child) > 0
        };
        parts.iter().any(waits) && !parts.iter().any(|part| part.matrix(Slot::Data).accuses_any(child))
    }

    pub fn copies(&self, arbiter: Option<SubvolId>) -> SubvolMap<Option<data::Copy>> {
        self.answers.map(|child, answer| {
            answer.as_ref().ok().map(|look| data::Copy {
                size: look.stat.size,
                mtime: look.stat.mtime,
                ctime: look.stat.ctime,
                lacks_contents: arbiter == Some(child) || Self::is_unfilled(&[self], child),
            })
        })
    }

    pub fn attributes(&self) -> SubvolMap<Option<Attributes>> {
        let (writes, changes) = (self.matrix(Slot::Data), self.matrix(Slot::Metadata));
        self.answers.map(|child, answer| {
            let has_stale_contents = writes.accusers(child) > 0;
            let is_only_behind = changes.accusers(child) > 0 && !changes.accuses_any(child);
            answer.as_ref().ok().map(|look| Attributes { has_stale_contents, is_only_behind, ..look.attributes() })
        })
    }

    /// Any child's answer.
    pub fn first(&self) -> Option<&CopyState> {
        self.answers.iter().find_map(|(_, answer)| answer.as_ref().ok())
    }

    /// The base of the sharded file that this inode is a further piece of.
    pub(super) fn piece_of(&self) -> Option<Gfid> {
        self.answers.iter().find_map(|(_, answer)| answer.as_ref().ok()?.xattrs.get_gfid(PIECE_OF))
    }

    /// The child whose copy changed last.
    pub fn newest(&self, children: ChildSet) -> Option<SubvolId> {
        let with_answer = children.filter(|child| self.get(child).is_some());
        with_answer.with_max(|child| self.get(child).map(|look| look.stat.ctime)).first()
    }
}

/// The corrections of one kind of marks, by child.
pub(super) type Slots = (Slot, SubvolMap<Option<Correction>>);

impl Session<'_> {
    /// Asks every child by gfid.
    pub async fn look(&self, gfid: Gfid) -> CopyStates {
        self.look_asking(gfid, self.there, Dict::new()).await
    }

    /// The first look of a heal. A removed file is healed too if it is open on every child and some copy is accused: its
    /// readers need every copy, and a fence stays while the accusation does. Otherwise removed copies count as missing.
    pub(super) async fn first_look(&mut self, gfid: Gfid) -> CopyStates {
        self.sees_removed = true;
        let mut looks = self.look(gfid).await;
        let removed = looks.answers.select(|_, answer| answer.as_ref().is_ok_and(|look| look.stat.nlink == 0));
        self.sees_removed = removed == self.all() && SLOTS.into_iter().any(|slot| looks.matrix(slot).is_pending());
        if !self.sees_removed {
            removed.iter().for_each(|child| looks.answers[child] = Err(Errno::ENOENT));
        }
        looks
    }

    /// Asks only `children`, with extra keys in `xdata` whose answers appear among the xattrs. Other children count as
    /// disconnected.
    pub(super) async fn look_asking(&self, gfid: Gfid, children: ChildSet, mut xdata: Dict) -> CopyStates {
        self.add_questions(&mut xdata);
        xdata.set(PIECE_OF, Value::Int(1));
        if self.sees_removed {
            xdata.set(keys::UNLINKED_LOOKUP, Value::Uint(1));
        }
        let request = |_| nameless(gfid, Some(xdata.clone()));
        let answers = self.each(children, request).await;
        let answers = answers.map(|_, answer| match answer {
            Some(Ok(reply)) => {
                let xattrs = reply.xdata.clone().unwrap_or_default();
                Ok(CopyState { stat: reply.stat, counters: self.set.keys.parse(Some(&xattrs)), xattrs })
            }
            Some(Err(failure)) => Err(failure.errno),
            None => Err(Errno::ENOTCONN),
        });
        CopyStates { answers, asked: children }
    }

    /// Asks for what a heal compares: the marks, the kept times and all other xattrs.
    pub(super) fn add_questions(&self, xdata: &mut Dict) {
        self.set.keys.request(xdata);
        xdata.set(keys::LIST_XATTR, Value::Int(1));
        xdata.set(keys::XATTR_MDATA, Value::Uint(64));
    }

    /// Which copies are right, according to this slot's counters. Fails if only absent bricks know that.
    pub(super) fn direction(&self, slot: Slot, read: &Matrix) -> Result<Direction, Error> {
        let direction = find_direction(slot, read, self.there, self.set.quorum);
        let is_known = !direction.sources.and(self.there).is_empty();
        if is_known || self.is_complete() { Ok(direction) } else { Err(Error::NotAllUp) }
    }

    /// Whether only a rule or a person can choose between the contents of these copies.
    pub(super) fn is_content_split(&self, looks: &CopyStates) -> bool {
        let copies = looks.copies(self.set.arbiter);
        looks.first().is_some_and(|look| look.stat.is_regular())
            && self.direction(Slot::Data, &looks.matrix(Slot::Data)).is_ok_and(|direction| {
                data::decide(&direction, self.there, &copies, Resolve::Leave) == data::DataDecision::SplitBrain
            })
    }

    /// The corrections that take back the marks in `read`, after a heal that left `good` children good and `failed`
    /// ones stale.
    pub(super) fn undo(&self, read: &Matrix, good: ChildSet, failed: ChildSet) -> SubvolMap<Option<Correction>> {
        undo_among(read, self.there, good, failed)
    }

    /// Adds the corrections of each slot to the changelogs, one xattrop per child. Does not stop when a child fails: it
    /// keeps its marks, and the next heal sees them. Returns the first failure.
    ///
    /// Withdrawn accusations are on disk when this returns. If a power cut brought them back, they could form a
    /// split-brain with accusations that other copies make while their brick is away. Arbiters withdraw theirs last. If
    /// one were first, and the good copy were lost before it withdrew its own, the healed copy would take writes and
    /// accuse the good one, too: then no copy with contents would be right any more.
    pub async fn correct(
        &self,
        gfid: Gfid,
        kind: FileType,
        slots: &[Slots],
        xdata: Option<&Dict>,
    ) -> Result<(), Error> {
        let children = self.there.filter(|child| slots.iter().any(|(_, corrections)| corrections[child].is_some()));
        let request = |child| self.correction(gfid, child, slots, xdata.cloned());
        for together in self.in_forgiving_order(children, slots) {
            let mut failed = self.failures(together, request).await;
            failed.extend(self.sync(gfid, kind, together.filter(|child| takes_back(child, slots))).await);
            if let Some((_, error)) = failed.into_iter().next() {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Splits `children` into those that take back accusations first, and the arbiters that do it last.
    pub(super) fn in_forgiving_order(&self, children: ChildSet, slots: &[Slots]) -> [ChildSet; 2] {
        let last = children.filter(|child| self.set.is_arbiter(child) && takes_back(child, slots));
        [children.minus(last), last]
    }

    /// The XATTROP that applies the corrections to one child's changelog.
    pub(super) fn correction(&self, gfid: Gfid, child: SubvolId, slots: &[Slots], xdata: Option<Dict>) -> Xattrop {
        let mut pending = SubvolMap::filled(self.set.children.len(), Changelog::CLEAN);
        let mut dirty = Changelog::CLEAN;
        for (slot, corrections) in slots {
            let Some(correction) = &corrections[child] else { continue };
            for (against, delta) in correction.pending.iter() {
                pending[against] = pending[against].plus(Changelog::in_slot(*slot, delta.cast_unsigned()));
            }
            dirty = dirty.plus(Changelog::in_slot(*slot, correction.dirty.cast_unsigned()));
        }
        Xattrop { gfid, op: XattropOp::AddArray, dict: Some(self.set.keys.xattrop(&pending, dirty)), xdata }
    }

    /// Adds zero to the changelogs, which makes each brick drop the inode from its index if all counters are zero.
    pub async fn touch_index(&self, gfid: Gfid, xdata: Option<&Dict>) {
        let zeros =
            self.set.keys.xattrop(&SubvolMap::filled(self.set.children.len(), Changelog::CLEAN), Changelog::CLEAN);
        let request = |_| Xattrop { gfid, op: XattropOp::AddArray, dict: Some(zeros.clone()), xdata: xdata.cloned() };
        self.failures(self.there, request).await;
    }

    /// Accuses `accused` in the given slots on `witnesses`; all of them must take it before anything is changed.
    pub async fn accuse(
        &self,
        gfid: Gfid,
        witnesses: ChildSet,
        accused: ChildSet,
        slots: &[Slot],
    ) -> Result<(), Error> {
        self.accuse_by(1, gfid, witnesses, accused, slots).await
    }

    /// The count with which a heal accuses a copy that only looks older than the others. The witness has not fenced it.
    pub(crate) const fn count_for_unmarked(&self) -> u32 {
        if self.set.is_witnessed { TENTATIVE } else { 1 }
    }

    /// As [`Self::accuse`], with this count.
    pub(crate) async fn accuse_by(
        &self,
        count: u32,
        gfid: Gfid,
        witnesses: ChildSet,
        accused: ChildSet,
        slots: &[Slot],
    ) -> Result<(), Error> {
        let mark = slots.iter().fold(Changelog::CLEAN, |mark, slot| mark.plus(Changelog::in_slot(*slot, count)));
        self.accuse_with(mark, gfid, witnesses, accused, None).await
    }

    /// Accuses a child of having missed a change of one name.
    pub(crate) async fn accuse_of_name(
        &self,
        (dir, name): (Gfid, Bytes),
        witnesses: ChildSet,
        accused: SubvolId,
    ) -> Result<(), Error> {
        let index = self.set.granular.then(|| Dict::new().with(keys::XATTROP_ENTRY_CREATE, Value::Str(name)));
        self.accuse_with(Changelog::in_slot(Slot::Entry, 1), dir, witnesses, ChildSet::only(accused), index).await
    }

    async fn accuse_with(
        &self,
        mark: Changelog,
        gfid: Gfid,
        witnesses: ChildSet,
        accused: ChildSet,
        xdata: Option<Dict>,
    ) -> Result<(), Error> {
        let pending =
            SubvolMap::from_fn(
                self.set.children.len(),
                |child| {
                    if accused.contains(child) { mark } else { Changelog::CLEAN }
                },
            );
        let dict = self.set.keys.xattrop(&pending, Changelog::CLEAN);
        let request = |_| Xattrop { gfid, op: XattropOp::AddArray, dict: Some(dict.clone()), xdata: xdata.clone() };
        let failed = self.failures(witnesses, request).await;
        failed.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Gives the children the times of `source`, which `model` shows. Returns the children that failed.
    ///
    /// No single lock keeps all clients from the times: changes of attributes move them, and so do those of contents or
    /// names. A child with a later change time than the model's may have got such a change, which is now undone there.
    /// So the source is asked again.
    pub async fn copy_times(&self, source: SubvolId, model: &CopyState, children: ChildSet) -> Vec<(SubvolId, Error)> {
        let (gfid, mut ctime) = (model.stat.gfid, model.stat.ctime);
        let mut set = self.set_times(model, children).await;
        for _ in 0..TIMES_COPIED_AGAIN_MAX {
            if !set.was_any_newer || !set.failed.is_empty() {
                break;
            }
            let looks = self.look_asking(gfid, ChildSet::only(source), Dict::new()).await;
            let Some(newer) = looks.get(source).filter(|look| look.stat.ctime > ctime) else { break };
            cov_mark::hit!(times_change_while_they_are_copied);
            (set, ctime) = (self.set_times(newer, children).await, newer.stat.ctime);
        }
        set.failed
    }

    /// Gives the children the model's times by SETATTR, which sets access and modification time as given. A brick
    /// whose reply shows other times stores none for the inode yet, and gets them as initial values (it keeps the later
    /// of each).
    async fn set_times(&self, model: &CopyState, children: ChildSet) -> TimesSet {
        let gfid = model.stat.gfid;
        let valid = setattr_valid::ATIME | setattr_valid::MTIME | setattr_valid::CTIME;
        let answers = self.each(children, |_| Setattr { gfid, stat: model.stat, valid, xdata: None }).await;
        let (mut failed, mut unlike) = (Vec::new(), ChildSet::NONE);
        let times = |stat: &Iatt| (stat.atime, stat.mtime, stat.ctime);
        for (child, answer) in answers.iter() {
            match answer {
                Some(Ok(reply)) if times(&reply.post) != times(&model.stat) => unlike.insert(child),
                Some(Err(failure)) => failed.push((child, Error::fop(child, FopKind::Setattr, failure.errno))),
                _ => {}
            }
        }
        if let Some(times) = model.mdata() {
            let dict = Dict::new().with(keys::SET_CTIME_MDATA, Value::Mdata(times));
            let request = |_| Setxattr { gfid, flags: 0, dict: Some(dict.clone()), xdata: None };
            failed.extend(self.failures(unlike, request).await);
        }
        let was_any_newer =
            answers.iter().any(|(_, answer)| matches!(answer, Some(Ok(reply)) if reply.pre.ctime > model.stat.ctime));
        TimesSet { failed, was_any_newer }
    }

    /// Moves one child's change time of an inode forward to the good copy's. Linking or moving an inode changes it, and
    /// no mark records that. The other times are left out: another heal may just be setting them back.
    pub async fn raise_ctime(&self, child: SubvolId, theirs: &Iatt, ctime: Timespec) -> Result<(), Error> {
        let Some(raise) = raising(theirs, ctime) else { return Ok(()) };
        self.must(child, raise).await.map(|_| ())
    }

    /// [`Self::raise_ctime`] followed by `request`, in one message if the child supports compounds.
    pub(super) async fn raise_ctime_and<F: Fop>(
        &self,
        child: SubvolId,
        theirs: &Iatt,
        ctime: Timespec,
        request: F,
    ) -> Result<F::Reply, Error> {
        let Some(raise) = raising(theirs, ctime) else { return self.must(child, request).await };
        if !self.set.children[child].abilities().compounds {
            self.must(child, raise).await?;
            return self.must(child, request).await;
        }
        let reply = self.send(child, Sequence::before(vec![raise.into()]), request.into()).await;
        let reply = reply.and_then(|reply| Ok(F::Reply::try_from(reply)?));
        reply.map_err(|failure| Error::fop(child, F::KIND, failure.errno))
    }
}

/// The request that moves a change time forward to `ctime`. `None` if the time is not earlier.
pub(super) fn raising(theirs: &Iatt, ctime: Timespec) -> Option<Setattr> {
    let (stat, valid) = (Iatt { ctime, ..*theirs }, setattr_valid::CTIME);
    (theirs.ctime < ctime).then_some(Setattr { gfid: theirs.gfid, stat, valid, xdata: None })
}

/// Whether a child's corrections change what it accuses others of.
pub(super) fn takes_back(child: SubvolId, slots: &[Slots]) -> bool {
    let corrections = slots.iter().filter_map(|(_, corrections)| corrections[child].as_ref());
    corrections.flat_map(|correction| correction.pending.iter()).any(|(_, delta)| *delta != 0)
}
