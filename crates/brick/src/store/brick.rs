//! The brick's state, and the one table from requests to the functions that perform them. Everything here is
//! synchronous; the shell in [`super`] decides what runs on a thread that may block.

use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mortar_logic::distribute::linkto;
use mortar_sys::{Loc, at};
use mortar_types::fop::{self, Fstat, Open};
use mortar_types::keys::{IATT_IN_XATTR, USED_SPARE_ROOM};
use mortar_types::open_flags::{O_CREAT, O_EXCL, O_TRUNC};
use mortar_types::{Context, Effect, Errno, Gfid, Iatt, Outcome, Reply, Request, Value};
use rustix::fs::Stat;

use crate::done::{Done, once};
use crate::index::Index;
use crate::index::change_list::ChangeList;
use crate::intents::Intents;
use crate::store::changes::Changes;
use crate::store::fops::attrs::Stats;
use crate::store::fops::create::NewFiles;
use crate::store::fops::data::Data;
use crate::store::fops::extents::Extents;
use crate::store::fops::former_contents::{Aside, OldFiles};
use crate::store::fops::lookup::Lookups;
use crate::store::fops::new_entry::Creations;
use crate::store::fops::readdir::Listings;
use crate::store::fops::remove::Removals;
use crate::store::fops::rename::Renames;
use crate::store::fops::virtual_xattrs::VirtualXattrs;
use crate::store::fops::xattrop::Changelogs;
use crate::store::fops::xattrs::Xattrs;
use crate::store::fops::xdata_answers::XdataAnswers;
use crate::store::quota::Quota;
use crate::store::repair::Repairs;
use crate::store::upkeep::fsync::Syncing;
use crate::store::upkeep::landfill::Landfill;
use crate::store::upkeep::shared_sync::SharedSync;
use crate::store::upkeep::space::Room;
use crate::store::upkeep::spare_room::is_answered;
use crate::tree::options::StoreOptions;
use crate::tree::{Tree, past};

/// All state of a store. The parts that perform requests borrow from it, each only what it uses.
pub(crate) struct StoreParts {
    pub(crate) tree: Arc<Tree>,
    pub(crate) index: Index,
    pub(crate) change_list: Arc<ChangeList>,
    pub(crate) intents: Arc<Intents>,
    pub(crate) landfill: Arc<Landfill>,
    /// Whether anything may have changed since [`super::Store::commit_in_time`] last began a sync.
    pub(crate) is_uncommitted: AtomicBool,
    pub(super) quota: Quota,
    pub(super) repairs: Repairs,
    room: Room,
    pub(super) aside: Aside,
    shared_sync: SharedSync,
    done: Done,
    /// Device and inode number of `.glusterfs`.
    hidden: (u64, u64),
}

/// What a brick's directory holds, opened.
pub(crate) struct OpenedBrick {
    pub(crate) tree: Tree,
    /// Device and inode number of `.glusterfs`.
    pub(crate) hidden: (u64, u64),
    pub(crate) index: Index,
    pub(crate) change_list: ChangeList,
    pub(crate) intents: Intents,
    pub(crate) aside: Aside,
}

impl StoreParts {
    pub(crate) fn new(opened: OpenedBrick) -> Self {
        let OpenedBrick { tree, hidden, index, change_list, intents, aside } = opened;
        let (tree, change_list, intents) = (Arc::new(tree), Arc::new(change_list), Arc::new(intents));
        let room = Room::new(Arc::clone(&tree), Arc::clone(&intents));
        let landfill = Arc::new(Landfill { tree: Arc::clone(&tree), intents: Arc::clone(&intents) });
        let (shared_sync, done) = (SharedSync::default(), Done::default());
        let is_uncommitted = AtomicBool::new(true);
        let quota = Quota::new(Arc::clone(&tree));
        let repairs = Repairs::new(&tree.settings.get().root);
        Self {
            tree,
            index,
            change_list,
            intents,
            landfill,
            is_uncommitted,
            quota,
            repairs,
            room,
            aside,
            shared_sync,
            done,
            hidden,
        }
    }

    pub(super) fn reconfigure(&self, options: StoreOptions) {
        self.quota.follow(options.quota.clone());
        self.tree.settings.replace(options);
        self.follow_snapshots();
        self.follow_sums();
        self.room.forget();
        self.own_root();
    }

    /// Deletes the snapshots that the options no longer name.
    pub(super) fn follow_snapshots(&self) {
        self.tree.past.follow(&self.tree.settings.get().snapshots);
        past::merge_deleted(&self.tree);
    }

    /// Gives the volume's root the owner that the options name. Best effort: the volume is served without it, too.
    pub(super) fn own_root(&self) {
        let (uid, gid) = (self.tree.settings.get().owner_uid, self.tree.settings.get().owner_gid);
        let root = Loc::Fd(self.tree.root.as_fd());
        let is_owned =
            |stat: &Stat| uid.is_none_or(|uid| uid == stat.st_uid) && gid.is_none_or(|gid| gid == stat.st_gid);
        let own =
            || self.tree.saver().inode(&self.tree.inodes.get(Gfid::ROOT)).and_then(|()| at::chown(root, uid, gid));
        let owned = root.stat().and_then(|stat| if is_owned(&stat) { Ok(()) } else { own() });
        if let Err(errno) = owned {
            tracing::error!(%errno, "cannot give the brick's root the owner of storage.owner-uid and storage.owner-gid");
        }
    }

    /// Performs a fop to its end, unless it is a repetition of a change that was done.
    pub(crate) fn perform(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let is_change = request.effect().is_change();
        let outcome = self.done.with_receipt(request, |request| self.perform_unless_done(ctx, request));
        if is_change {
            self.is_uncommitted.store(true, Ordering::Release);
        }
        outcome
    }

    fn perform_unless_done(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let is_of_attributes = matches!(request.effect(), Effect::Attributes | Effect::Xattrs | Effect::Marks);
        let _changing = request
            .gfid()
            .filter(|_| is_of_attributes)
            .map(|gfid| self.changes().attributes(ctx, &request, gfid))
            .transpose()?;
        let Some(answer) = self.done.of(ctx, &mut request) else { return self.perform_and_tell(ctx, request) };
        let created = if let Request::Create(create) = &request { Some(create.flags) } else { None };
        let mut is_first = false;
        let outcome = once(&answer, || {
            is_first = true;
            self.perform_and_tell(ctx, request)
        });
        match (outcome?, created) {
            (Reply::CreateReply(mut reply), Some(flags)) if !is_first => {
                // The fd in the stored reply belongs to the client that sent the CREATE first.
                let open = Open { gfid: reply.stat.gfid, flags: flags & !(O_CREAT | O_EXCL | O_TRUNC), xdata: None };
                reply.fd = self.data().open(&Context::internal(ctx.pid), &open)?.fd;
                Ok(Reply::CreateReply(reply))
            }
            (reply, _) => Ok(reply),
        }
    }

    /// Performs a fop. If it asks for them, even a failure carries the attributes of an inode that a move may have left
    /// behind, so that the client follows the file.
    fn perform_and_tell(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let is_asked = request.xdata().is_some_and(|xdata| xdata.contains(IATT_IN_XATTR));
        let (Some(gfid), fd) = (request.gfid().filter(|_| is_asked), request.fd()) else {
            return self.perform_with_room(ctx, request);
        };
        let mut outcome = self.perform_with_room(ctx, request);
        let xdata = match &mut outcome {
            Ok(reply) => reply.xdata_mut(),
            Err(failure) => &mut failure.xdata,
        };
        if !xdata.as_ref().is_some_and(|xdata| xdata.contains(IATT_IN_XATTR)) {
            let found = match fd {
                Some(fd) => self.stats().fstat(&Fstat { gfid, fd, xdata: None }),
                None => self.stats().stat(&fop::Stat { gfid, xdata: None }),
            };
            let is_left = |stat: &Iatt| linkto::may_be_link(stat) || !stat.is_regular() && stat.nlink == 0;
            if let Some(stat) = found.ok().map(|found| found.stat).filter(is_left) {
                xdata.get_or_insert_default().set(IATT_IN_XATTR, Value::Iatt(Box::new(stat)));
            }
        }
        outcome
    }

    /// Performs a fop. A change that the client has answered early may use the spare room when the disk is full.
    fn perform_with_room(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        if !request.kind().is_change() || !is_answered(request.xdata_mut().as_ref()) {
            return self.perform_where_it_is(ctx, request);
        }
        loop {
            match self.perform_once(ctx, request.clone()) {
                Err(failure) if failure.errno == Errno::ENOSPC && self.room.set_aside.give() => {}
                Ok(mut reply) if self.room.set_aside.has_given() => {
                    reply.xdata_mut().get_or_insert_default().set(USED_SPARE_ROOM, Value::Int(1));
                    return Ok(reply);
                }
                outcome => return outcome,
            }
        }
    }

    /// Performs a fop, and retries it once after ENOENT if the file is parked: its handle may have been moved to
    /// `.glusterfs/unlink` after the fop found it and before the fop used it.
    fn perform_where_it_is(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        use Request as R;
        let gfid = match &request {
            R::Lookup(lookup) if lookup.name.is_empty() => Some(lookup.gfid),
            R::Stat(_) | R::Open(_) | R::Setattr(_) | R::Truncate(_) | R::Getxattr(_) | R::Xattrop(_) => request.gfid(),
            _ => None,
        };
        let Some(gfid) = gfid else { return self.perform_once(ctx, request) };
        match self.perform_once(ctx, request.clone()) {
            Err(failure) if failure.errno == Errno::ENOENT && self.tree.inodes.get(gfid).memory().parked => {
                self.perform_once(ctx, request)
            }
            outcome => outcome,
        }
    }

    fn perform_once(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        Ok(match request {
            Request::Lookup(r) => self.lookups().lookup(ctx, r)?.into(),
            Request::Stat(r) => self.stats().stat(&r)?.into(),
            Request::Fstat(r) => self.stats().fstat(&r)?.into(),
            Request::Readlink(r) => self.stats().readlink(&r)?.into(),
            Request::Access(r) => self.stats().access(ctx, &r)?.into(),
            Request::Statfs(r) => self.quota.with_limits(&r, self.room.statfs(ctx, &r)?).into(),
            Request::Setattr(r) => self.stats().setattr(ctx, &r)?.into(),
            Request::Fsetattr(r) => self.stats().fsetattr(ctx, &r)?.into(),

            Request::Create(r) => self.new_files().create(ctx, r)?.into(),
            Request::Mknod(r) => self.new_files().mknod(ctx, r)?.into(),
            Request::Mkdir(r) => self.new_files().mkdir(ctx, r)?.into(),
            Request::Symlink(r) => self.new_files().symlink(ctx, r)?.into(),
            Request::Link(r) => self.new_files().link(ctx, r)?.into(),
            Request::Put(r) => self.new_files().put(ctx, r)?.into(),
            Request::Unlink(r) => self.removals().unlink(ctx, r)?.into(),
            Request::Rmdir(r) => self.removals().rmdir(ctx, r)?.into(),
            Request::Rename(r) => self.renames().rename(ctx, r)?.into(),

            Request::Open(r) => self.data().open(ctx, &r)?.into(),
            Request::Read(r) => {
                let reply = self.data().read(&r)?;
                self.data().touch_read(ctx, &r, &reply.stat);
                reply.into()
            }
            Request::Write(r) => self.data().write(ctx, &r)?.into(),
            Request::Flush(r) => self.data().flush(&r)?.into(),
            Request::Fsync(r) => self.data().fsync(ctx, &r)?.into(),
            Request::Truncate(r) => self.extents().truncate(ctx, r)?.into(),
            Request::Ftruncate(r) => self.extents().ftruncate(ctx, r)?.into(),
            Request::Fallocate(r) => self.extents().fallocate(ctx, r)?.into(),
            Request::Discard(r) => self.extents().discard(ctx, r)?.into(),
            Request::Zerofill(r) => self.extents().zerofill(ctx, r)?.into(),
            Request::Seek(r) => self.extents().seek(&r)?.into(),
            Request::CopyFileRange(r) => self.extents().copy_file_range(ctx, &r)?.into(),
            Request::Rchecksum(r) => self.extents().rchecksum(&r)?.into(),
            Request::Release(r) => self.data().release(r.fd)?.into(),

            Request::Opendir(r) => self.listings().opendir(ctx, &r)?.into(),
            Request::Readdir(r) => self.listings().readdir(&r)?.into(),
            Request::Readdirp(r) => self.listings().readdirp(&r)?.into(),
            Request::Fsyncdir(r) => self.listings().fsyncdir(&r)?.into(),
            Request::Releasedir(r) => self.data().release(r.fd)?.into(),

            Request::Setxattr(r) => self.xattrs().setxattr(ctx, &r)?.into(),
            Request::Fsetxattr(r) => self.xattrs().fsetxattr(ctx, &r)?.into(),
            Request::Getxattr(r) => self.xattrs().getxattr(ctx, &r)?.into(),
            Request::Fgetxattr(r) => self.xattrs().fgetxattr(ctx, &r)?.into(),
            Request::Removexattr(r) => self.xattrs().removexattr(ctx, &r)?.into(),
            Request::Fremovexattr(r) => self.xattrs().fremovexattr(ctx, &r)?.into(),
            Request::Xattrop(r) => self.changelogs().xattrop(&r)?.into(),
            Request::Fxattrop(r) => self.changelogs().fxattrop(&r)?.into(),

            // Questions to translators that a Mortar brick does not have (change log, EC): `posix_ipc`.
            Request::Ipc(_) => return Err(Errno::EOPNOTSUPP.into()),
            // Locks and leases are layers above; no client sends the last four (`ICREATE` and `NAMELINK` have no
            // implementation in 10.3 either).
            Request::Lk(_)
            | Request::Inodelk(_)
            | Request::Finodelk(_)
            | Request::Entrylk(_)
            | Request::Fentrylk(_)
            | Request::Lease(_)
            | Request::GetActiveLk(_)
            | Request::SetActiveLk(_)
            | Request::Icreate(_)
            | Request::Namelink(_) => return Err(Errno::ENOSYS.into()),
        })
    }
}

/// The parts. Each is a few references, so making one for a request allocates nothing and counts no `Arc`.
impl StoreParts {
    fn lookups(&self) -> Lookups<'_> {
        Lookups { tree: &self.tree, index: &self.index, answers: self.answers(), hidden: self.hidden }
    }

    fn stats(&self) -> Stats<'_> {
        Stats { tree: &self.tree, answers: self.answers() }
    }

    fn listings(&self) -> Listings<'_> {
        Listings { tree: &self.tree, syncing: self.syncing(), index: &self.index, answers: self.answers() }
    }

    pub(super) fn data(&self) -> Data<'_> {
        Data { tree: &self.tree, syncing: self.syncing(), changes: self.changes() }
    }

    fn extents(&self) -> Extents<'_> {
        Extents { tree: &self.tree, changes: self.changes() }
    }

    pub(super) fn new_files(&self) -> NewFiles<'_> {
        NewFiles {
            tree: &self.tree,
            intents: &self.intents,
            changes: self.changes(),
            creations: self.creations(),
            old_files: self.old_files(),
            removals: self.removals(),
            xattrs: self.xattrs(),
        }
    }

    fn removals(&self) -> Removals<'_> {
        Removals { tree: &self.tree, index: &self.index, intents: &self.intents, changes: self.changes() }
    }

    fn renames(&self) -> Renames<'_> {
        Renames { tree: &self.tree, intents: &self.intents, changes: self.changes() }
    }

    fn xattrs(&self) -> Xattrs<'_> {
        Xattrs {
            tree: &self.tree,
            room: &self.room,
            virtual_xattrs: self.virtual_xattrs(),
            old_files: self.old_files(),
        }
    }

    pub(super) fn changelogs(&self) -> Changelogs<'_> {
        Changelogs { tree: &self.tree, index: &self.index, room: &self.room, answers: self.answers() }
    }

    pub(super) fn syncing(&self) -> Syncing<'_> {
        Syncing {
            tree: &self.tree,
            index: &self.index,
            change_list: &self.change_list,
            intents: &self.intents,
            shared_sync: &self.shared_sync,
        }
    }

    pub(super) fn changes(&self) -> Changes<'_> {
        Changes { tree: &self.tree, room: &self.room, syncing: self.syncing(), quota: &self.quota }
    }

    fn answers(&self) -> XdataAnswers<'_> {
        XdataAnswers { tree: &self.tree, index: &self.index }
    }

    fn creations(&self) -> Creations<'_> {
        Creations { tree: &self.tree, changes: self.changes(), intents: &self.intents }
    }

    fn old_files(&self) -> OldFiles<'_> {
        OldFiles { tree: &self.tree, aside: &self.aside, creations: self.creations() }
    }

    fn virtual_xattrs(&self) -> VirtualXattrs<'_> {
        VirtualXattrs { tree: &self.tree, index: &self.index, aside: &self.aside }
    }
}
