//! Bringing a name to a stale child: by linking or moving the inode if the child has it, by making it otherwise.

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_logic::heal::name::NameOnChild;
use mortar_logic::heal::undo::Correction;
use mortar_logic::replicate::changelog::{Slot, TENTATIVE};
use mortar_types::fop::{Link, Lookup, Mkdir, Mknod, Readlink, Rename, Symlink, Unlink};
use mortar_types::{
    ChildSet, Context, Dict, Errno, FileType, FopKind, Gfid, Iatt, SubvolId, SubvolMap, TimeFlags, Value, keys,
};

use crate::Error;
use crate::entry::batch::SiblingInodes;
use crate::entry::delete::{internal, is_parked, parked_name, unpark};
use crate::entry::names::{Inode, seen};
use crate::index::has_changed;
use crate::set::Session;

/// The result of making a name on the sinks.
#[derive(Default)]
pub(super) struct Created {
    /// The name was made, or its inode got its gfid, on at least one child.
    pub(super) any: bool,
    /// The inode is new somewhere: empty there, to be healed next.
    pub(super) new: bool,
    /// Children that already had the inode, and where the name was added as a hard link.
    pub(super) linked: ChildSet,
    pub(super) failures: Vec<(SubvolId, Error)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Made {
    /// The child had the inode under its former name, and it was moved.
    Moved,
    /// The child had the inode, and got the name as a hard link.
    Linked,
    New,
}

/// Makes one name on stale children as it is on the good copy. Before a new inode is made, `witnesses` accuse the sink
/// of lacking its contents and attributes.
pub(super) struct Maker<'a> {
    pub(super) session: &'a Session<'a>,
    pub(super) dir: Gfid,
    pub(super) name: &'a Bytes,
    pub(super) beside: &'a SiblingInodes,
    pub(super) from: SubvolId,
    pub(super) model: &'a Inode,
    pub(super) witnesses: ChildSet,
    /// No copy of the directory has missed a change, so no mark leads to the other name of a half-made rename.
    pub(super) is_among_equals: bool,
    /// The sinks that are accused only [tentatively](TENTATIVE).
    pub(super) tentative: ChildSet,
}

impl Maker<'_> {
    /// Makes the name on `sinks`, and gives the inode its gfid on `nameless` children.
    pub(super) async fn create(&self, sinks: ChildSet, nameless: ChildSet) -> Created {
        let mut created = Created::default();
        for child in nameless.iter() {
            created.note(child, self.assign(child).await.map(|()| Made::New));
        }
        for sink in sinks.iter() {
            created.note(sink, self.make(sink, sinks).await);
        }
        created
    }

    async fn make(&self, sink: SubvolId, sinks: ChildSet) -> Result<Made, Error> {
        let gfid = self.model.stat.gfid;
        let Some(kind) = self.model.stat.file_type() else {
            return Err(Error::fop(self.from, FopKind::Lookup, Errno::EIO));
        };
        let beside = self.beside.inode(sink, gfid);
        let mut theirs = match beside {
            Some(inode) => Some(inode.stat),
            None => self.session.exists(sink, gfid).await?,
        };
        if !matches!(kind, FileType::Regular | FileType::Directory)
            && theirs.take_if(|it| linkto::may_be_link(it)).is_some()
        {
            // The brick gives the link file's gfid to the new inode. Its other names go with the heals of their directories.
            unpark(self.session, gfid, sink).await?;
        }
        match theirs {
            Some(theirs) if theirs.file_type() != Some(kind) => Err(Error::SplitBrain(crate::error::SplitBrain::Type)),
            Some(theirs) => {
                // Set the times first: once the name exists, no mark would show that they are still wrong.
                if kind == FileType::Directory {
                    self.session.raise_ctime(sink, &theirs, self.model.stat.ctime).await?;
                    self.undo_if_crossed(sink, self.move_here(sink).await?).await?;
                    return Ok(Made::Moved);
                }
                if self.is_renamed(&theirs)
                    && let Ok(moved) = self.move_here(sink).await
                {
                    self.undo_if_crossed(sink, moved).await?;
                    if !self.session.is_complete() {
                        cov_mark::hit!(rename_is_completed_without_a_copy);
                    }
                    // Not earlier: the heal of the former name knows it by the older time.
                    self.session.raise_ctime(sink, &theirs, self.model.stat.ctime).await?;
                    return Ok(Made::Moved);
                }
                if beside.is_none() {
                    self.accuse_of_former_name(sink, &theirs).await?;
                }
                self.link(sink, &theirs).await?;
                // Only an inode's last name is ever parked, so an inode with another name in this batch is not parked.
                if beside.is_none() {
                    self.unlink_if_crossed(sink, &theirs).await?;
                    unpark(self.session, gfid, sink).await?;
                }
                Ok(Made::Linked)
            }
            None => {
                // Accuse the sink before the inode exists, so that the index lists the empty inode after a crash.
                let slots: &[Slot] = match kind {
                    FileType::Regular => &[Slot::Metadata, Slot::Data],
                    FileType::Directory => &[Slot::Metadata, Slot::Entry, Slot::Data],
                    _ => &[Slot::Metadata],
                };
                self.session.accuse_by(self.count(sink), gfid, self.witnesses, ChildSet::only(sink), slots).await?;
                self.make_new(sink, kind).await?;
                self.warn_of_empty(sink, sinks, slots).await?;
                if kind == FileType::Regular {
                    self.excuse_revived(sink).await?;
                }
                Ok(Made::New)
            }
        }
    }

    /// The count with which the sink is accused of being empty.
    fn count(&self, sink: SubvolId) -> u32 {
        if !self.tentative[sink] {
            return 1;
        }
        cov_mark::hit!(lost_inode_is_accused_tentatively);
        TENTATIVE
    }

    /// Lets the new inodes of several sinks accuse each other. Together they may be a quorum, and a client that lacks the
    /// witnesses would take them for right.
    async fn warn_of_empty(&self, sink: SubvolId, sinks: ChildSet, slots: &[Slot]) -> Result<(), Error> {
        let (gfid, new) = (self.model.stat.gfid, ChildSet::only(sink));
        if sinks == new {
            return Ok(());
        }
        let looks = self.session.look_asking(gfid, ChildSet::only(self.from), Dict::new()).await;
        let Some(model) = looks.get(self.from) else { return Ok(()) };
        let is_empty = |other: SubvolId| other < sink && slots.iter().all(|slot| model.counters.accuses(other, *slot));
        let others = sinks.filter(is_empty);
        if !others.is_empty() {
            cov_mark::hit!(empty_copies_accuse_each_other);
            self.session.accuse(gfid, new, others, slots).await?;
            self.session.accuse(gfid, others, new, slots).await?;
        }
        Ok(())
    }

    /// Whether the one name that a sink has for the file is the former one.
    fn is_renamed(&self, theirs: &Iatt) -> bool {
        self.is_among_equals && [theirs.nlink, self.model.stat.nlink] == [1, 1] && theirs.ctime <= self.model.stat.ctime
    }

    /// Accuses a sink of a former name of the file that no mark leads to, because its rename was never acknowledged. Once
    /// the file has two names on the sink, a merge would give both to all copies.
    async fn accuse_of_former_name(&self, sink: SubvolId, theirs: &Iatt) -> Result<(), Error> {
        let session = self.session;
        let is_outvoted = session.is_complete() && self.witnesses.is_majority_of(session.there.len());
        if !is_outvoted || [theirs.nlink, self.model.stat.nlink] != [1, 1] {
            return Ok(());
        }
        let place = session.place(sink, theirs.gfid).await?;
        let Some((dir, name)) = place.filter(|(dir, _)| ![self.dir, session.set.parking_gfid()].contains(dir)) else {
            return Ok(());
        };
        let looks = session.look(dir).await;
        let marks = looks.matrix(Slot::Entry);
        let right = self.witnesses.filter(|witness| marks.all_accusers(witness) == 0).first();
        let Some(right) = right.filter(|_| looks.complete().is_ok()) else { return Ok(()) };
        if marks.all_accusers(sink) != 0 && (!session.set.granular || has_changed(session, right, dir, &name).await?) {
            return Ok(());
        }
        let seen = seen(session, dir, &name).await;
        if self.witnesses.iter().any(|witness| seen[witness] != NameOnChild::Absent) {
            return Ok(());
        }
        cov_mark::hit!(former_name_is_accused_before_the_new_one_is_linked);
        session.accuse_of_name((dir, name), self.witnesses, sink).await
    }

    /// Withdraws the accusation of being empty if the sink's file is not new and is ahead of a witness; otherwise the two
    /// would accuse each other. A brick keeps a file without a name while a client has it open, and gives the name to that
    /// file, which may have taken changes that other copies missed.
    async fn excuse_revived(&self, sink: SubvolId) -> Result<(), Error> {
        let (gfid, children) = (self.model.stat.gfid, self.session.set.children.len());
        let copies = self.session.look_asking(gfid, ChildSet::only(sink), Dict::new()).await;
        let Some(copy) = copies.get(sink) else { return Ok(()) };
        if copy.stat.size > 0 {
            cov_mark::hit!(heal_names_a_file_that_was_only_open);
        }
        let taken_back = |child| if child == sink { -self.count(sink).cast_signed() } else { 0 };
        let withdrawal = Correction { pending: SubvolMap::from_fn(children, taken_back), dirty: 0 };
        let corrections = |slot| {
            let behind = self.witnesses.filter(|witness| copy.counters.accuses(witness, slot));
            (slot, SubvolMap::from_fn(children, |child| behind[child].then(|| withdrawal.clone())))
        };
        self.session.correct(gfid, FileType::Regular, &[Slot::Data, Slot::Metadata].map(corrections), None).await
    }

    /// Adds the name as a hard link on a sink that has the inode under another name, or parked.
    async fn link(&self, sink: SubvolId, theirs: &Iatt) -> Result<(), Error> {
        let (new_parent, new_name, gfid) = (self.dir, self.name.clone(), self.model.stat.gfid);
        let request = Link { gfid, new_parent, new_name, xdata: Some(internal()) };
        self.session.raise_ctime_and(sink, theirs, self.model.stat.ctime, request).await.map(drop)
    }

    /// Moves the inode to this name on a sink that has it parked, or still under its old name. Returns that move.
    async fn move_here(&self, sink: SubvolId) -> Result<Rename, Error> {
        let gfid = self.model.stat.gfid;
        let (old_parent, old_name) = if is_parked(self.session, sink, gfid).await? {
            (self.session.set.parking_gfid(), parked_name(gfid))
        } else {
            match self.session.place(sink, gfid).await? {
                Some(place) => place,
                None => return Err(Error::WaitsForMove(sink)),
            }
        };
        let request =
            Rename { old_parent, new_parent: self.dir, old_name, new_name: self.name.clone(), xdata: Some(internal()) };
        match self.session.call(sink, request.clone()).await {
            Ok(_) => Ok(request),
            // The new parent is still inside this directory on the sink. The directories in between must move first.
            Err(failure) if failure.errno == Errno::EINVAL => Err(Error::WaitsForMove(sink)),
            Err(failure) => Err(Error::fop(sink, FopKind::Rename, failure.errno)),
        }
    }

    /// Takes a move back if the heal of the former parent has meanwhile given that name to the model. The copies would
    /// differ, and both heals would clear their marks. Both look after their change, so the later one sees it.
    async fn undo_if_crossed(&self, sink: SubvolId, moved: Rename) -> Result<(), Error> {
        if [self.dir, self.session.set.parking_gfid()].contains(&moved.old_parent) {
            return Ok(());
        }
        // A directory loses its other name then, and a file may keep it.
        let is_crossed = match self.model.stat.is_dir() {
            true => !self.has_model(self.dir, self.name).await?,
            false => self.has_model(moved.old_parent, &moved.old_name).await?,
        };
        if !is_crossed {
            return Ok(());
        }
        let Rename { old_parent: new_parent, old_name: new_name, new_parent: old_parent, new_name: old_name, xdata } =
            moved;
        self.session.must(sink, Rename { old_parent, new_parent, old_name, new_name, xdata }).await?;
        Err(Error::WaitsForMove(sink))
    }

    /// As [`Self::undo_if_crossed`], for a link. A heal moves only files that have one name.
    async fn unlink_if_crossed(&self, sink: SubvolId, theirs: &Iatt) -> Result<(), Error> {
        if [theirs.nlink, self.model.stat.nlink] != [1, 1] || self.has_model(self.dir, self.name).await? {
            return Ok(());
        }
        let xdata = Some(internal().with(keys::KEEP_LAST_NAME, Value::Int(1)));
        self.session.must(sink, Unlink { parent: self.dir, name: self.name.clone(), flags: 0, xdata }).await?;
        Err(Error::WaitsForMove(sink))
    }

    /// Whether a name leads to the model on its own copy.
    async fn has_model(&self, parent: Gfid, name: &Bytes) -> Result<bool, Error> {
        let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
        match self.session.must(self.from, lookup).await {
            Err(Error::Fop { errno: Errno::ENOENT | Errno::ESTALE, .. }) => Ok(false),
            found => Ok(found?.stat.gfid == self.model.stat.gfid),
        }
    }

    /// Makes the inode with the good copy's mode and change time, which then need no heal. The owner is set later,
    /// because that user may have no right to make names in this directory.
    async fn make_new(&self, sink: SubvolId, kind: FileType) -> Result<(), Error> {
        let (parent, name, mode) = (self.dir, self.name.clone(), self.model.stat.mode);
        let mut xdata = self.with_gfid();
        if let Some(target) = &self.model.link_target {
            // Without its target, a link file passes for an empty file of that name.
            cov_mark::hit!(link_file_is_healed_with_its_target);
            xdata.set(keys::XATTR_DHT_LINKTO, Value::Ptr(target.clone()));
        }
        let xdata = Some(xdata);
        let ctx = &self.at_its_time();
        match kind {
            FileType::Directory => {
                let mode = mode & 0o7777;
                self.session.must_as(ctx, sink, Mkdir { parent, mode, umask: 0, name, xdata }).await?;
            }
            FileType::Symlink => {
                let request = Readlink { gfid: self.model.stat.gfid, size: 4096, xdata: None };
                let target = self.session.must(self.from, request).await?.target;
                self.session.must_as(ctx, sink, Symlink { parent, name, umask: 0, target, xdata }).await?;
            }
            _ => {
                let dev = self.model.stat.encoded_rdev().into();
                self.session.must_as(ctx, sink, Mknod { parent, dev, mode, umask: 0, name, xdata }).await?;
            }
        }
        Ok(())
    }

    /// A lookup that carries a gfid gives it to an inode that has none (`posix_gfid_heal`).
    async fn assign(&self, child: SubvolId) -> Result<(), Error> {
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(self.model.stat.gfid)));
        let request = Lookup { gfid: Gfid::NULL, parent: self.dir, flags: 0, name: self.name.clone(), xdata };
        let stat = self.session.must(child, request).await?.stat;
        if stat.gfid == self.model.stat.gfid { Ok(()) } else { Err(Error::fop(child, FopKind::Lookup, Errno::EIO)) }
    }

    fn at_its_time(&self) -> Context {
        let ctx = self.session.ctx.clone();
        if !self.model.keeps_times {
            return ctx;
        }
        let own = TimeFlags::CTIME.or(TimeFlags::MTIME).or(TimeFlags::ATIME);
        Context { time: Some(self.model.stat.ctime), time_flags: own, ..ctx }
    }

    fn with_gfid(&self) -> Dict {
        internal().with(keys::GFID_REQ, Value::Gfid(self.model.stat.gfid))
    }
}

impl Created {
    fn note(&mut self, child: SubvolId, result: Result<Made, Error>) {
        match result {
            Ok(made) => {
                self.any = true;
                self.new |= made == Made::New;
                if made == Made::Linked {
                    self.linked.insert(child);
                }
            }
            Err(error) => self.failures.push((child, error)),
        }
    }
}
