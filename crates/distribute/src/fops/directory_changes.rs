//! MKDIR, RMDIR and RENAME of directories. The hashed subvolume decides whether a name exists, and the others follow
//! (`dht-common.c` dht_mkdir, dht_rmdir).

use std::sync::Arc;

use bytes::Bytes;
use mortar_logic::distribute::assign::{self, new_directory};
use mortar_logic::distribute::crashed::Crashed;
use mortar_logic::distribute::layout::{COMMIT_INVALID, Part};
use mortar_logic::distribute::merge;
use mortar_logic::quota::Moved;
use mortar_types::fop::{EntryReply, Lookup, LookupReply, Mkdir, Rename, RenameReply, Rmdir, Statfs};
use mortar_types::{Context, Dict, Errno, Failure, Gfid, Iatt, Outcome, Reply, SubvolId, SubvolMap, Value, keys};
use tokio::time::Instant;

use crate::fops::attempts::Attempts;
use crate::fops::empty::Empties;
use crate::namespace::directory::Directories;
use crate::namespace::heal;
use crate::namespace::lookup::{Lookups, is_absence};
use crate::state::members::Members;
use crate::state::memory::{Dir, Hint, Location, Memories};
use crate::state::subvols::{Replies, Subvol, Subvols};
use crate::steps::ask::{is_any_unconfirmed, look_at, nameless};
use crate::steps::lock::{LockRequest, Locker};
use crate::steps::own_requests::{guard, internal, internal_xdata, outdated, require_gfid};
use crate::steps::sync::sync_everywhere;

/// RMDIR's flag to throw away a whole tree.
const FLAG_TREE: i32 = 1;

/// Makes, removes and renames directories.
pub(crate) struct DirectoryChanges {
    pub(crate) members: Arc<Members>,
    pub(crate) memories: Arc<Memories>,
    pub(crate) locker: Arc<Locker>,
    pub(crate) lookups: Arc<Lookups>,
    pub(crate) directories: Arc<Directories>,
    pub(crate) empties: Empties,
    pub(crate) runtime: tokio::runtime::Handle,
}

impl DirectoryChanges {
    pub(crate) fn new(lookups: &Arc<Lookups>, runtime: &tokio::runtime::Handle) -> Self {
        Self {
            members: Arc::clone(&lookups.members),
            memories: Arc::clone(&lookups.memories),
            locker: Arc::clone(&lookups.locker),
            lookups: Arc::clone(lookups),
            directories: Arc::clone(&lookups.directories),
            empties: Empties { lookups: Arc::clone(lookups), directories: Arc::clone(&lookups.directories) },
            runtime: runtime.clone(),
        }
    }

    pub(crate) async fn mkdir(&self, ctx: &Context, mut request: Mkdir) -> Outcome<Reply> {
        let gfid = require_gfid(&mut request.xdata);
        let (parent, name) = (request.parent, request.name.clone());
        let root = internal(ctx);
        let mut last = Failure::from(Errno::EIO);
        let mut attempts = Attempts::default();
        while let Some(attempt) = attempts.next_for_name(&last).await {
            // An attempt that failed may have made the directory on some copies.
            let own = (attempt > 0).then_some(gfid);
            let dir = self.directories.get_fresh(ctx, parent, attempt).await?;
            let set = Arc::clone(&dir.set);
            let hashed = dir.home_of(&name)?;
            if self.lookups.is_elsewhere(ctx, &dir, &name).await? {
                return self.made_before(ctx, parent, &name, own).await;
            }
            let members = heal::members(&set).await;
            let commit_hash = self.new_commit(&root, &set).await;
            let held = match self.locker.lock(LockRequest::namespace(set.get(hashed), parent, &name)).await {
                Err(failure) if outdated(&failure) => {
                    last = failure;
                    continue;
                }
                held => held?,
            };
            let locked = &held.context(ctx);
            let mut asked = request.clone();
            guard(&mut asked.xdata, &dir, hashed);
            asked.xdata.get_or_insert_default().set(keys::XATTR_DHT_MDS, Value::ptr(vec![0; 4]));
            let generation = self.members.generation();
            match set.get(hashed).fop(locked, asked).await {
                Err(failure) if outdated(&failure) => {
                    last = failure;
                    drop(held);
                }
                Err(failure) if failure.errno == Errno::EEXIST => {
                    // Release the name's lock first: the lookup in `made_before` may take it.
                    drop(held);
                    return self.made_before(ctx, parent, &name, own).await;
                }
                Err(failure) => return Err(failure),
                Ok(reply) => {
                    let mut terms = self.directories.layouts.terms(&set, gfid, commit_hash);
                    terms.seed = self.directories.layouts.seed(&set, gfid, Some((parent, &name)));
                    let parts = new_directory(&members, &terms);
                    let made = mkdir_rest(locked, &set, hashed, &request, gfid, &parts).await;
                    self.memories.names.insert((parent, name.clone()), Hint { gfid, cached: None });
                    drop(held);
                    if made.iter().any(|(_, made)| *made == Err(Errno::EEXIST)) {
                        // A lookup moves the rival away, which would stand for the name while the hashed subvolume is down.
                        let lookup = Lookup { parent, name, ..nameless(Gfid::NULL) };
                        drop(Box::pin(self.lookups.find(&root, &lookup)).await);
                    } else if made.iter().all(|(_, made)| made.is_ok()) {
                        let dir = Dir {
                            gfid,
                            layout: assign::layout(&parts),
                            set,
                            generation,
                            read_at: Instant::now(),
                            mds: Some(hashed),
                            crashed: Crashed::No,
                            is_spared: false,
                            place: Some((parent, name)),
                        };
                        self.memories.inodes.insert(gfid, Location::Dir(Arc::new(dir)));
                    }
                    return Ok(shown_entry(reply).into());
                }
            }
        }
        Err(if last.errno == Errno::ENODATA { Errno::EIO.into() } else { last })
    }

    /// MKDIR of an existing name: fails with EEXIST, unless the directory has the gfid `own`, which means that an
    /// earlier attempt of this request made it.
    async fn made_before(&self, ctx: &Context, parent: Gfid, name: &Bytes, own: Option<Gfid>) -> Outcome<Reply> {
        let Some(own) = own else { return Err(Errno::EEXIST.into()) };
        let LookupReply { stat, postparent, .. } = self.lookups.find_own(ctx, parent, name).await?.reply;
        if stat.gfid != own {
            return Err(Errno::EEXIST.into());
        }
        cov_mark::hit!(mkdir_finds_the_directory_of_its_earlier_attempt);
        Ok(shown_entry(EntryReply { stat, preparent: postparent, postparent, xdata: None }).into())
    }

    /// The commit hash for a new directory (`dht_mkdir_hashed_cbk`). It is the volume's, so that lookups of missing
    /// names ask only the hashed subvolume.
    async fn new_commit(&self, root: &Context, set: &Subvols) -> u32 {
        if !set.options.lookup_optimize {
            return COMMIT_INVALID;
        }
        self.directories.current_commit(root).await.unwrap_or(COMMIT_INVALID)
    }

    pub(crate) async fn rmdir(&self, ctx: &Context, request: Rmdir) -> Outcome<Reply> {
        let mut attempts = Attempts::default();
        while attempts.next().await.is_some() {
            match self.rmdir_once(ctx, request.clone()).await {
                // The next attempt begins with a lookup, which heals the directory and rereads the layout.
                Err(failure) if failure.errno == Errno::EAGAIN => {}
                outcome => return outcome,
            }
        }
        Err(Errno::EBUSY.into())
    }

    /// One attempt of RMDIR. EAGAIN: a subvolume has the directory under another name, or the parent's layout has
    /// changed.
    async fn rmdir_once(&self, ctx: &Context, request: Rmdir) -> Outcome<Reply> {
        let (parent, name) = (request.parent, request.name.clone());
        let lookup = Lookup { parent, name: name.clone(), ..nameless(Gfid::NULL) };
        let entry = self.lookups.find(ctx, &lookup).await.map_err(|failure| match failure.errno {
            // The directory was removed during the lookup.
            Errno::ESTALE if !failure.is_outdated() => Errno::ENOENT.into(),
            _ => failure,
        })?;
        if entry.cached.is_some() {
            return Err(Errno::ENOTDIR.into());
        }
        let gfid = entry.reply.stat.gfid;
        let dir = self.directories.get(ctx, parent).await?;
        let set = Arc::clone(&dir.set);
        let hashed = dir.home_of(&name)?;
        if !set.all_up() {
            // The subvolume that is away would keep its part of the directory.
            return Err(Errno::ENOTCONN.into());
        }
        if request.flags & FLAG_TREE == 0 {
            let mut attempts = Attempts::default();
            while let Err(failure) = self.empties.check(ctx, &set, gfid).await {
                let is_full = failure.errno == Errno::ENOTEMPTY && attempts.next().await.is_some();
                if !is_full || !self.empties.remove_unlisted(ctx, gfid).await? {
                    return Err(failure);
                }
            }
        }
        let held = self.locker.lock(LockRequest::namespace(set.get(hashed), parent, &name)).await?;
        if self.has_left_home(ctx, &dir, &name).await? {
            return Err(Errno::EAGAIN.into());
        }
        let locked = &held.context(ctx);
        let last = set.get(hashed).fop(locked, request.clone());
        let outcome = self.remove_ending_with(locked, &set, hashed, &request, gfid, last).await;
        drop(held);
        self.memories.names.remove(&(parent, name));
        if outcome.is_ok() {
            self.memories.inodes.remove(&gfid);
        }
        outcome.map(|mut reply| {
            merge::shown(&mut reply.pre);
            merge::shown(&mut reply.post);
            reply.into()
        })
    }

    /// Whether the layout in `dir` is stale for this name, so that other clients may lock the name on another
    /// subvolume. The caller holds the name's lock.
    async fn has_left_home(&self, ctx: &Context, dir: &Dir, name: &Bytes) -> Outcome<bool> {
        match self.directories.stays_in_place(&internal(ctx), dir, name).await {
            Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => {
                self.memories.inodes.remove(&dir.gfid);
                Ok(true)
            }
            stays => Ok(!stays?),
        }
    }

    /// Removes the directory `gfid` from all subvolumes but the hashed one, where `last` then removes or replaces it. If a
    /// file is made in it meanwhile, the hashed subvolume still has it. The caller holds the name's lock.
    async fn remove_ending_with<T>(
        &self,
        ctx: &Context,
        set: &Arc<Subvols>,
        hashed: SubvolId,
        request: &Rmdir,
        gfid: Gfid,
        last: impl Future<Output = Outcome<T>>,
    ) -> Outcome<T> {
        let replies = set.broadcast(ctx, |id| id != hashed, request).await;
        let gone = |errno| matches!(errno, Errno::ENOENT | Errno::ESTALE);
        let failed = replies.iter().find_map(|(_, reply)| match reply {
            Some(Err(failure)) if !gone(failure.errno) => Some(failure.clone()),
            _ => None,
        });
        let lacks = |id| matches!(&replies[id], Some(Err(failure)) if gone(failure.errno));
        let last = match failed {
            Some(failure) => Err(failure),
            None => match check_absence(set, lacks, gfid, Errno::EAGAIN).await {
                Ok(()) => last.await,
                Err(failure) => Err(failure),
            },
        };
        if last.is_err() && replies.iter().any(|(_, reply)| matches!(reply, Some(Ok(_)))) {
            self.restore_later(ctx, request.parent, request.name.clone(), gfid);
        }
        last
    }

    /// Restores a directory that was removed on some subvolumes only, by a background lookup that waits for the name's
    /// lock.
    fn restore_later(&self, ctx: &Context, parent: Gfid, name: Bytes, gfid: Gfid) {
        self.memories.inodes.remove(&gfid);
        let (lookups, root) = (Arc::clone(&self.lookups), Context { internal_locks_at: None, ..internal(ctx) });
        self.runtime.spawn(async move {
            let lookup = Lookup { parent, name, ..nameless(Gfid::NULL) };
            drop(lookups.find(&root, &lookup).await);
        });
    }

    /// Renames the directory `gfid`.
    ///
    /// # Errors
    /// ESTALE: some subvolume has the directory under another name, or lacks it. The caller can retry after a lookup,
    /// which heals that.
    pub(crate) async fn rename(
        &self,
        ctx: &Context,
        request: Rename,
        gfid: Gfid,
        target: Option<(Gfid, Option<Arc<Subvol>>)>,
    ) -> Outcome<Reply> {
        let old = (request.old_parent, request.old_name.clone());
        let new = (request.new_parent, request.new_name.clone());
        let (old_dir, new_dir) = (self.directories.get(ctx, old.0).await?, self.directories.get(ctx, new.0).await?);
        let set = Arc::clone(&new_dir.set);
        if !set.all_up() || !Arc::ptr_eq(&set, &old_dir.set) {
            return Err(Errno::ENOTCONN.into());
        }
        match &target {
            Some((_, Some(_))) => return Err(Errno::ENOTDIR.into()),
            Some((other, None)) if *other != gfid => self.empties.check(ctx, &set, *other).await?,
            _ => {}
        }
        let old_hashed = old_dir.home_of(&old.1)?;
        let new_hashed = new_dir.home_of(&new.1)?;
        let names = [(set.get(old_hashed), &old), (set.get(new_hashed), &new)];
        let names = names.iter().flat_map(|(at, name)| LockRequest::namespace(at, name.0, &name.1));
        let moves = (old.0 != new.0).then(|| LockRequest::directory_move(Arc::clone(set.get(SubvolId(0)))));
        let held = self.locker.lock(names.chain(moves)).await?;
        let ctx = &held.context(ctx);
        let target = target.map(|(other, _)| other);
        let (old_left, new_left, at_old, at_next, at_new) = tokio::join!(
            self.has_left_home(ctx, &old_dir, &old.1),
            self.has_left_home(ctx, &new_dir, &new.1),
            holder_of(ctx, &set, old_hashed, &old),
            // A rival there would get the new name, and displace the directory.
            holder_of(ctx, &set, new_hashed, &old),
            holder_of(ctx, &set, new_hashed, &new)
        );
        let has_changed = at_old?.into_iter().chain(at_next?.filter(Iatt::is_dir)).any(|stat| stat.gfid != gfid)
            || at_new?.is_some_and(|stat| stat.is_dir() && Some(stat.gfid) != target);
        if old_left? || new_left? || has_changed {
            return Err(Errno::ESTALE.into());
        }
        let replaced = target.filter(|other| *other != gfid);
        // Taking a rename back does not restore the directory that it has replaced.
        let is_revocable =
            replaced.is_none() || request.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::OVER_PLACEHOLDER));
        let renaming = async {
            match rename_everywhere(ctx, &set, new_hashed, [&request; 2], gfid).await {
                Err(failure) if failure.errno == Errno::EXDEV && is_revocable => {
                    Box::pin(move_into_limit(ctx, &set, new_hashed, &request, gfid)).await
                }
                renamed => renamed,
            }
        };
        let answer = match replaced {
            None => renaming.await?,
            Some(other) => {
                let rmdir = Rmdir { parent: new.0, flags: 0, name: new.1.clone(), xdata: None };
                let outcome = Box::pin(self.remove_ending_with(ctx, &set, new_hashed, &rmdir, other, renaming)).await;
                outcome
                    .map_err(|failure| if failure.errno == Errno::EAGAIN { Errno::ESTALE.into() } else { failure })?
            }
        };
        // A power cut that undid the rename on some subvolumes only would mix this tree with the next one of either name.
        // The rename is done, so a failure is left to the application's own fsync.
        drop(sync_everywhere(&internal(ctx), &set, new.0).await);
        drop(held);
        self.memories.names.remove(&old);
        self.memories.names.insert(new, Hint { gfid, cached: None });
        // The cached directory still has its old parent and name.
        self.memories.inodes.remove(&gfid);
        if let Some(other) = replaced {
            self.memories.inodes.remove(&other);
        }
        Ok(answer.into())
    }
}

/// The inode that has a name now, which may be another than the remembered one. A single subvolume is not asked, because
/// its rename is one step. Fails if the subvolume cannot tell, as when its copies have two inodes of that name.
async fn holder_of(
    ctx: &Context,
    set: &Subvols,
    hashed: SubvolId,
    (parent, name): &(Gfid, Bytes),
) -> Outcome<Option<Iatt>> {
    if set.len() == 1 {
        return Ok(None);
    }
    let lookup = Lookup { parent: *parent, name: name.clone(), ..nameless(Gfid::NULL) };
    match set.get(hashed).fop(&internal(ctx), lookup).await {
        Ok(found) => Ok(Some(found.stat)),
        Err(failure) if is_absence(failure.errno) => Ok(None),
        Err(failure) => {
            cov_mark::hit!(directory_is_not_renamed_while_its_name_is_in_doubt);
            Err(failure)
        }
    }
}

/// Renames a directory that comes under a limit. Each subvolume takes its part from its own share. The first one must also
/// have room for the whole, so that a directory that is too large does not move and come back.
async fn move_into_limit(
    ctx: &Context,
    set: &Subvols,
    new_hashed: SubvolId,
    request: &Rename,
    gfid: Gfid,
) -> Outcome<RenameReply> {
    let question = Statfs { gfid: Gfid::ROOT, xdata: Some(Dict::new().with(keys::MOVES, Value::Gfid(gfid))) };
    let parts = set.broadcast(ctx, |_| true, &question).await;
    let parts = parts.iter().filter_map(|(_, reply)| Moved::of(reply.as_ref()?.as_ref().ok()?.xdata.as_ref()));
    let (mut first, mut others) = (request.clone(), request.clone());
    parts.fold(Moved::default(), Moved::beside).tell(&mut first.xdata);
    Moved::default().tell(&mut others.xdata);
    rename_everywhere(ctx, set, new_hashed, [&first, &others], gfid).await
}

/// Renames the directory `gfid` on all subvolumes, `first` where the new name belongs. When a subvolume fails, the others get the old
/// name back. The caller holds the locks of both names.
async fn rename_everywhere(
    ctx: &Context,
    set: &Subvols,
    new_hashed: SubvolId,
    [first, request]: [&Rename; 2],
    gfid: Gfid,
) -> Outcome<RenameReply> {
    let root = &internal(ctx);
    let gone = |errno| matches!(errno, Errno::ENOENT | Errno::ESTALE);
    let first = set.get(new_hashed).fop(ctx, first.clone()).await.map_err(|failure| match failure.errno {
        errno if gone(errno) => Errno::ESTALE.into(),
        _ => failure,
    })?;
    let replies = set.broadcast(ctx, |id| id != new_hashed, request).await;
    let failed = replies.iter().find_map(|(_, reply)| match reply {
        Some(Err(failure)) if !gone(failure.errno) => Some(failure.clone()),
        _ => None,
    });
    // A subvolume that lacks the directory gets it from the next lookup, under the new name. A subvolume that has the
    // directory but lacks a parent must get that parent first, or its files would stay under the old name.
    let lacks = |id| matches!(&replies[id], Some(Err(failure)) if gone(failure.errno));
    let stays_behind = check_absence(set, lacks, gfid, Errno::ESTALE).await.err();
    if let Some(failure) = failed.or(stays_behind) {
        let back = Rename {
            old_parent: request.new_parent,
            old_name: request.new_name.clone(),
            new_parent: request.old_parent,
            new_name: request.old_name.clone(),
            xdata: Some(Dict::new().with(keys::RENAMES, Value::Int(1))),
        };
        let done = |id| id == new_hashed || matches!(replies[id], Some(Ok(_)));
        set.broadcast(root, done, &back).await;
        return Err(failure);
    }
    Ok(merged_rename(first, &replies))
}

/// Merges the replies of all subvolumes that have renamed a directory.
fn merged_rename(first: RenameReply, replies: &Replies<RenameReply>) -> RenameReply {
    let mut answer = first;
    for (_, reply) in replies.iter() {
        if let Some(Ok(reply)) = reply {
            fold(&mut answer, reply);
        }
    }
    for parent in [
        &mut answer.stat,
        &mut answer.preoldparent,
        &mut answer.postoldparent,
        &mut answer.prenewparent,
        &mut answer.postnewparent,
    ] {
        merge::shown(parent);
    }
    answer
}

/// Checks that the subvolumes that `lack` the directory's name lack the directory too.
///
/// # Errors
/// `again`: one has it under another name, or does not answer. [`Failure::lacks_a_copy`]: an absent copy may have it, and
/// its heal would bring the name back.
async fn check_absence(set: &Subvols, lack: impl Fn(SubvolId) -> bool, gfid: Gfid, again: Errno) -> Outcome<()> {
    let root = &Context::internal(Context::default().pid);
    let replies = set.each(lack, |_, subvol| async move { look_at(root, &subvol, gfid).await }).await;
    let may_have = |reply: &Outcome<_>| reply.as_ref().err().is_none_or(|failure| failure.errno == Errno::ENOTCONN);
    if replies.iter().any(|(_, reply)| reply.as_ref().is_some_and(may_have)) {
        return Err(again.into());
    }
    if is_any_unconfirmed(&replies) {
        cov_mark::hit!(change_of_a_directory_waits_for_an_absent_copy);
        return Err(Failure::without_good_copy());
    }
    Ok(())
}

/// Makes the directory with its layout on the other subvolumes, and stores the layout on the hashed one. Returns which
/// subvolumes have both; a heal completes the rest.
async fn mkdir_rest(
    ctx: &Context,
    set: &Arc<Subvols>,
    hashed: SubvolId,
    request: &Mkdir,
    gfid: Gfid,
    parts: &SubvolMap<Part>,
) -> SubvolMap<Result<(), Errno>> {
    let root = internal(ctx);
    let made = set
        .each(
            |_| true,
            |id, subvol| {
                let (request, root) = (request.clone(), root.clone());
                let part = Value::ptr(parts[id].encode().to_vec());
                async move {
                    if id == hashed {
                        let dict = Some(Dict::new().with(keys::XATTR_DHT, part));
                        let setxattr = mortar_types::fop::Setxattr { gfid, flags: 0, dict, xdata: internal_xdata() };
                        return subvol.fop(&root, setxattr).await.map(drop).map_err(|failure| failure.errno);
                    }
                    let mut request = request;
                    request.xdata.get_or_insert_default().set(keys::XATTR_DHT, part);
                    let made = subvol.fop(ctx, request).await.map_err(|failure| failure.errno)?;
                    if made.stat.gfid == gfid { Ok(()) } else { Err(Errno::EEXIST) }
                }
            },
        )
        .await;
    made.map(|_, made| made.unwrap_or(Err(Errno::ENOTCONN)))
}

fn shown_entry(mut reply: EntryReply) -> EntryReply {
    let show = |stat: &mut Iatt| merge::shown(stat);
    show(&mut reply.stat);
    show(&mut reply.preparent);
    show(&mut reply.postparent);
    reply
}

fn fold(into: &mut RenameReply, other: &RenameReply) {
    merge::directory(&mut into.stat, &other.stat);
    merge::directory(&mut into.preoldparent, &other.preoldparent);
    merge::directory(&mut into.postoldparent, &other.postoldparent);
    merge::directory(&mut into.prenewparent, &other.prenewparent);
    merge::directory(&mut into.postnewparent, &other.postnewparent);
}
