//! New files: CREATE, MKNOD, SYMLINK, LINK (`dht-common.c` dht_create, dht_mknod, dht_symlink, dht_link).

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use mortar_logic::distribute::layout::LayoutSlot;
use mortar_logic::distribute::{linkto, merge, space};
use mortar_types::fop::{Create, CreateReply, EntryReply, Link, Lookup, LookupReply, Open};
use mortar_types::keys::OVERRIDES_MODE;
use mortar_types::{Context, Dict, DoneAlong, Errno, Failure, Gfid, Iatt, Outcome, Reply, Request, SubvolId, Value};

use crate::fops::attempts::Attempts;
use crate::fops::file::Files;
use crate::namespace::directory::Directories;
use crate::namespace::lookup::Lookups;
use crate::state::fds::{Fds, Opened};
use crate::state::memory::{Dir, Location, Memories};
use crate::state::subvols::{Subvol, Subvols};
use crate::steps::ask::{gfid_of, look_at, nameless};
use crate::steps::lock::{HeldLocks, LockRequest, Locker};
use crate::steps::own_requests::{guard, internal, outdated, require_gfid};
use crate::steps::{former_names, links};

const O_CREAT: u32 = 0o100;
const O_EXCL: u32 = 0o200;

/// Where a new file goes.
struct NewFileSite {
    dir: Arc<Dir>,
    hashed: SubvolId,
    /// The subvolume that gets the data. Differs from `hashed` when that one is full or is being removed.
    at: SubvolId,
    held: Option<HeldLocks>,
}

impl NewFileSite {
    /// `ctx` for the steps that make the file.
    fn context<'c>(&self, ctx: &'c Context) -> Cow<'c, Context> {
        self.held.as_ref().map_or(Cow::Borrowed(ctx), |held| Cow::Owned(held.context(ctx)))
    }
}

/// The result of a CREATE on one subvolume.
enum Created {
    New(CreateReply),
    /// The name exists already, perhaps with its data on another subvolume.
    Exists,
    /// The file was made, but its first contents did not fit.
    WithoutContents,
    /// A link file of the name was opened instead of a file.
    Pointer(CreateReply, Arc<Subvol>),
}

/// Makes files.
pub(crate) struct NewFiles {
    pub(crate) memories: Arc<Memories>,
    pub(crate) fds: Arc<Fds>,
    pub(crate) locker: Arc<Locker>,
    pub(crate) lookups: Arc<Lookups>,
    pub(crate) directories: Arc<Directories>,
    pub(crate) files: Arc<Files>,
}

impl NewFiles {
    pub(crate) fn new(lookups: &Arc<Lookups>, files: &Arc<Files>) -> Self {
        Self {
            memories: Arc::clone(&lookups.memories),
            fds: Arc::clone(&files.fds),
            locker: Arc::clone(&lookups.locker),
            lookups: Arc::clone(lookups),
            directories: Arc::clone(&lookups.directories),
            files: Arc::clone(files),
        }
    }

    pub(crate) async fn create(&self, ctx: &Context, mut request: Create) -> Outcome<Reply> {
        let gfid = require_gfid(&mut request.xdata);
        let (parent, name) = (request.parent, request.name.clone());
        let mut last = Failure::from(Errno::EIO);
        let mut attempts = Attempts::default();
        while let Some(attempt) = attempts.next_for_name(&last).await {
            // An attempt that failed may have made the file on some copies.
            let own = (attempt > 0).then_some(gfid);
            let dir = self.directories.get_fresh(ctx, parent, attempt).await?;
            if self.lookups.is_elsewhere(ctx, &dir, &name).await? {
                return self.open_existing(ctx, &request, own).await;
            }
            let Some(spot) = self.spot(ctx, dir, &name).await? else { continue };
            let created = self.create_at(ctx, &spot, request.clone(), gfid).await;
            let at = Arc::clone(spot.dir.set.get(spot.at));
            // Release the locks: the steps below may take other locks.
            drop(spot);
            match created {
                // The next attempt may find another subvolume with free space.
                Err(failure) if failure.errno == Errno::ENOSPC => {
                    at.note_full();
                    last = failure;
                }
                Ok(Created::New(reply)) => return Ok(reply.into()),
                Ok(Created::WithoutContents) => {
                    at.note_full();
                    return self.open_existing(ctx, &request, Some(gfid)).await;
                }
                Ok(Created::Exists) => return self.open_existing(ctx, &request, own).await,
                Err(failure) if failure.errno == Errno::EEXIST => {
                    return self.open_existing(ctx, &request, own).await;
                }
                Ok(Created::Pointer(reply, at)) => return self.open_pointed(ctx, &request, reply, &at).await,
                Err(failure) if outdated(&failure) => last = failure,
                Err(failure) => return Err(failure),
            }
        }
        Err(final_failure(last))
    }

    async fn create_at(&self, ctx: &Context, spot: &NewFileSite, request: Create, gfid: Gfid) -> Outcome<Created> {
        let set = &spot.dir.set;
        let (parent, name, flags) = (request.parent, request.name.clone(), request.flags);
        let (at, locked) = (set.get(spot.at), &*spot.context(ctx));
        if spot.at != spot.hashed {
            match point(locked, spot, parent, &name, gfid).await {
                Err(failure) if failure.errno == Errno::EEXIST => return Ok(Created::Exists),
                other => other?,
            }
        }
        let mut asked = request;
        if spot.at == spot.hashed {
            guard(&mut asked.xdata, &spot.dir, spot.at);
        }
        let has_contents = asked.along.contents.is_some();
        let outcome = at.fop(locked, asked).await;
        // Another attempt would make the file on a second subvolume.
        if has_contents
            && outcome.as_ref().is_err_and(|failure| failure.errno == Errno::ENOSPC)
            && gfid_of(&internal(ctx), at, &(parent, name.clone())).await? == Some(gfid)
        {
            return Ok(Created::WithoutContents);
        }
        if let Err(failure) = &outcome
            && spot.at != spot.hashed
        {
            links::take_back(&internal(locked), set.get(spot.hashed), parent, &name, failure).await;
        }
        let mut reply = outcome?;
        let opened = vec![(Arc::clone(at), reply.fd)];
        reply.fd = self.fds.register(Opened { ctx, gfid: reply.stat.gfid, flags, is_dir: false, at: opened });
        if linkto::may_be_link(&reply.stat) {
            return Ok(Created::Pointer(reply, Arc::clone(at)));
        }
        linkto::strip(&mut reply.stat);
        self.memories.note_file(parent, &name, reply.stat.gfid, at);
        merge::shown(&mut reply.preparent);
        merge::shown(&mut reply.postparent);
        Ok(Created::New(reply))
    }

    /// CREATE has opened an inode at `at` that looks like a link file. Keeps the fd if that inode is the real file;
    /// otherwise closes it and opens the real file.
    async fn open_pointed(
        &self,
        ctx: &Context,
        request: &Create,
        reply: CreateReply,
        at: &Arc<Subvol>,
    ) -> Outcome<Reply> {
        let (parent, name) = (request.parent, &request.name);
        let entry = self.lookups.find(ctx, &Lookup { parent, name: name.clone(), ..nameless(Gfid::NULL) }).await;
        if entry.is_ok_and(|entry| entry.cached.is_some_and(|cached| Arc::ptr_eq(&cached, at))) {
            return Ok(reply.into());
        }
        self.fds.release(reply.fd);
        self.open_existing(ctx, request, None).await
    }

    /// CREATE of an existing name: opens the file, or fails with EEXIST under O_EXCL. `own`: the gfid with which an
    /// earlier attempt of this request may have made the file; such a file counts as new.
    async fn open_existing(&self, ctx: &Context, request: &Create, own: Option<Gfid>) -> Outcome<Reply> {
        let (parent, name, flags) = (request.parent, &request.name, request.flags);
        let must_be_new = flags & O_EXCL != 0;
        if must_be_new && own.is_none() {
            return Err(Errno::EEXIST.into());
        }
        let entry = if own.is_some() {
            self.lookups.find_own(ctx, parent, name).await?
        } else {
            self.lookups.find(ctx, &Lookup { parent, name: name.clone(), ..nameless(Gfid::NULL) }).await?
        };
        if must_be_new && own != Some(entry.reply.stat.gfid) {
            return Err(Errno::EEXIST.into());
        }
        if entry.cached.is_none() {
            return Err(Errno::EISDIR.into());
        }
        let (mut stat, postparent) = (entry.reply.stat, entry.reply.postparent);
        // The maker of a read-only file may write to it.
        let is_own =
            own == Some(stat.gfid) || request.xdata.as_ref().is_some_and(|xdata| xdata.contains(OVERRIDES_MODE));
        let xdata = is_own.then(|| Dict::new().with(OVERRIDES_MODE, Value::Uint(1)));
        let open = Open { gfid: stat.gfid, flags: flags & !(O_CREAT | O_EXCL), xdata };
        let Reply::OpenReply(opened) = self.files.call(ctx, open.into()).await? else {
            return Err(Errno::EPROTO.into());
        };
        linkto::strip(&mut stat);
        let shown = |mut stat: Iatt| {
            merge::shown(&mut stat);
            stat
        };
        let parent = shown(postparent);
        Ok(CreateReply {
            fd: opened.fd,
            stat,
            preparent: parent,
            postparent: parent,
            done: DoneAlong::NOTHING,
            xdata: None,
        }
        .into())
    }

    /// MKNOD and SYMLINK.
    pub(crate) async fn make(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let gfid = require_gfid(request.xdata_mut());
        let (parent, name) = match &request {
            Request::Mknod(r) => (r.parent, r.name.clone()),
            Request::Symlink(r) => (r.parent, r.name.clone()),
            _ => return Err(Errno::EINVAL.into()),
        };
        let mut last = Failure::from(Errno::EIO);
        let mut attempts = Attempts::default();
        while let Some(attempt) = attempts.next_for_name(&last).await {
            let dir = self.directories.get_fresh(ctx, parent, attempt).await?;
            if self.lookups.is_elsewhere(ctx, &dir, &name).await? {
                return Err(Errno::EEXIST.into());
            }
            let Some(spot) = self.spot(ctx, dir, &name).await? else { continue };
            let (set, ctx) = (&spot.dir.set, &*spot.context(ctx));
            let mut asked = request.clone();
            if spot.at == spot.hashed {
                guard(asked.xdata_mut(), &spot.dir, spot.at);
            } else {
                point(ctx, &spot, parent, &name, gfid).await?;
            }
            match set.get(spot.at).call(ctx, asked).await {
                Ok(mut reply) => {
                    if let Reply::EntryReply(reply) = &mut reply {
                        self.memories.note_file(parent, &name, reply.stat.gfid, set.get(spot.at));
                        show_parents(reply);
                    }
                    return Ok(reply);
                }
                Err(failure) => {
                    if spot.at != spot.hashed {
                        let root = internal(ctx);
                        links::take_back(&root, set.get(spot.hashed), parent, &name, &failure).await;
                    }
                    match failure.errno {
                        Errno::ENOSPC => set.get(spot.at).note_full(),
                        _ if !outdated(&failure) => return Err(failure),
                        _ => {}
                    }
                    last = failure;
                }
            }
        }
        Err(final_failure(last))
    }

    /// LINK: first makes a link file where the new name belongs, then the hard link on the subvolume with the data.
    pub(crate) async fn link(&self, ctx: &Context, request: Link) -> Outcome<Reply> {
        let (gfid, parent, name) = (request.gfid, request.new_parent, request.new_name.clone());
        let root = internal(ctx);
        let mut last = Failure::from(Errno::EIO);
        // Each move of the file and each new layout costs an attempt.
        let mut attempts = Attempts::default();
        while let Some(attempt) = attempts.next().await {
            let Location::File(cached) = self.lookups.whereabouts_of_named(ctx, gfid).await? else {
                return Err(Errno::EPERM.into());
            };
            let dir = self.directories.get_fresh(ctx, parent, attempt as usize).await?;
            let set = &dir.set;
            let hashed = set.get(dir.home_of(&name)?);
            if self.lookups.is_elsewhere(ctx, &dir, &name).await? {
                return Err(Errno::EEXIST.into());
            }
            let pointed = !Arc::ptr_eq(hashed, &cached);
            // The file must not move between the making of the link file and of the hard link.
            let mut asks = vec![LockRequest::migrate(Arc::clone(&cached), gfid)];
            asks.extend(LockRequest::namespace(hashed, parent, &name));
            let held = match self.locker.lock(asks).await {
                Err(failure) if outdated(&failure) || failure.errno == Errno::ESTALE => {
                    self.memories.inodes.remove(&gfid);
                    last = failure;
                    continue;
                }
                held => held?,
            };
            let (ctx, root) = (&held.context(ctx), held.context(&root));
            let (now, stays) =
                tokio::join!(look_at(&root, &cached, gfid), self.directories.stays_in_place(&root, &dir, &name));
            if !stays? {
                continue;
            }
            let Some(stat) = self.if_not_moved(&root, set, gfid, now).await? else { continue };
            if pointed {
                links::make_link(&root, hashed, (parent, &name), &stat, &cached).await?;
            }
            let outcome = cached.fop(ctx, request.clone()).await;
            if let Err(failure) = &outcome
                && pointed
            {
                links::take_back(&root, hashed, parent, &name, failure).await;
            }
            drop(held);
            let mut reply = outcome?;
            self.memories.note_file(parent, &name, gfid, &cached);
            linkto::strip(&mut reply.stat);
            show_parents(&mut reply);
            return Ok(reply.into());
        }
        Err(final_failure(last))
    }

    /// The file's attributes from `looked`, a lookup under the lock that keeps movers away. `None`: the file has moved, and what is
    /// remembered of it is corrected.
    async fn if_not_moved(
        &self,
        root: &Context,
        set: &Subvols,
        gfid: Gfid,
        looked: Outcome<LookupReply>,
    ) -> Outcome<Option<Iatt>> {
        match looked {
            Ok(reply) if linkto::target(&reply.stat, reply.xdata.as_ref()).is_none() => {
                // A mover that died may have left an old copy here. A new name must lead to the real file instead.
                if let Some(now) = former_names::has_come_to(root, set, &reply.stat, reply.xdata.as_ref()).await {
                    self.memories.inodes.insert(gfid, Location::File(Arc::clone(set.get(now))));
                    return Ok(None);
                }
                Ok(Some(reply.stat))
            }
            Err(failure) if failure.errno == Errno::ENOTCONN => Err(failure),
            _ => {
                self.memories.inodes.remove(&gfid);
                Ok(None)
            }
        }
    }

    /// Chooses the subvolume for a new name. `None`: the layout in `dir` is stale.
    async fn spot(&self, ctx: &Context, dir: Arc<Dir>, name: &Bytes) -> Outcome<Option<NewFileSite>> {
        let hashed = dir.home_of(name)?;
        let set = Arc::clone(&dir.set);
        let is_full = async || set.get(hashed).usage().await.is_some_and(|usage| usage.is_full(&set.options.limits));
        if !set.is_decommissioned(hashed) && (!is_full().await || roomiest(&dir, hashed).await == hashed) {
            return Ok(Some(NewFileSite { dir, hashed, at: hashed, held: None }));
        }
        // Until the file is made, its link file leads nowhere, and a lookup that got the name's lock would remove it.
        let held = match self.locker.lock(LockRequest::namespace(set.get(hashed), dir.gfid, name)).await {
            Err(failure) if outdated(&failure) => return Ok(None),
            held => held?,
        };
        // A rebalance may be changing the layout right now, so read it under its lock.
        let now = self.directories.read_locked(ctx, dir.gfid).await?;
        if now.part_of(name) != dir.part_of(name) {
            return Ok(None);
        }
        let at = roomiest(&now, hashed).await;
        Ok(Some(NewFileSite { dir: now, hashed, at, held: Some(held) }))
    }
}

async fn roomiest(dir: &Dir, hashed: SubvolId) -> SubvolId {
    let set = &dir.set;
    // A subvolume may have been too new to get the directory a moment ago.
    let candidate = |id: SubvolId| set.takes_files(id) && dir.layout.slots()[id] != LayoutSlot::Missing;
    let usages = set.each(candidate, |_, subvol| async move { subvol.usage().await }).await;
    space::choose(hashed, &usages.map(|_, usage| usage.flatten()), &set.options.limits)
}

/// Makes the link file for a file that is about to be made on another subvolume than its hashed one.
async fn point(ctx: &Context, spot: &NewFileSite, parent: Gfid, name: &Bytes, gfid: Gfid) -> Outcome<()> {
    let set = &spot.dir.set;
    let stat = Iatt { gfid, uid: ctx.uid, gid: ctx.gid, ..Iatt::default() };
    links::make_link(&internal(ctx), set.get(spot.hashed), (parent, name), &stat, set.get(spot.at)).await
}

fn final_failure(failure: Failure) -> Failure {
    match failure.errno {
        Errno::ENODATA => Errno::EIO.into(),
        _ => failure,
    }
}

fn show_parents(reply: &mut EntryReply) {
    merge::shown(&mut reply.preparent);
    merge::shown(&mut reply.postparent);
}
