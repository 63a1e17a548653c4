//! UNLINK: removes the data first, then the link file (`dht-common.c` dht_unlink).

use std::sync::Arc;

use mortar_logic::distribute::linkto::{self, Phase};
use mortar_logic::distribute::merge;
use mortar_types::fop::{ChangeReply, Lookup, LookupReply, Unlink};
use mortar_types::{Context, Dict, Errno, Failure, Gfid, Iatt, Outcome, Reply, Value, keys};

use crate::fops::attempts::Attempts;
use crate::fops::old_sources::OldSources;
use crate::namespace::directory::Directories;
use crate::namespace::lookup::Lookups;
use crate::state::members::Members;
use crate::state::memory::{Dir, Hint, Memories, Name};
use crate::state::subvols::{Subvol, failures};
use crate::steps::ask::{ask, look_everywhere, nameless};
use crate::steps::links;
use crate::steps::lock::{LockRequest, Locker};
use crate::steps::own_requests::internal;

/// What an unlink at one subvolume removed.
enum Removed {
    File(Box<RemovedFile>),
    /// Only a link file. The real file has moved to `data`.
    Link {
        gfid: Gfid,
        data: Arc<Subvol>,
    },
}

struct RemovedFile {
    reply: ChangeReply,
    /// The attributes of the removed inode, if the brick returned them.
    victim: Option<Iatt>,
}

/// Removes names of files.
pub(crate) struct Removals {
    pub(crate) members: Arc<Members>,
    pub(crate) memories: Arc<Memories>,
    pub(crate) locker: Arc<Locker>,
    pub(crate) lookups: Arc<Lookups>,
    pub(crate) directories: Arc<Directories>,
    pub(crate) old_sources: Arc<OldSources>,
}

impl Removals {
    pub(crate) fn new(lookups: &Arc<Lookups>, old_sources: &Arc<OldSources>) -> Self {
        Self {
            old_sources: Arc::clone(old_sources),
            members: Arc::clone(&lookups.members),
            memories: Arc::clone(&lookups.memories),
            locker: Arc::clone(&lookups.locker),
            lookups: Arc::clone(lookups),
            directories: Arc::clone(&lookups.directories),
        }
    }

    pub(crate) async fn unlink(&self, ctx: &Context, request: Unlink) -> Outcome<Reply> {
        let name = (request.parent, request.name.clone());
        let mut last = Failure::from(Errno::ENOENT);
        let mut moved_to: Option<Hint> = None;
        let mut attempts = Attempts::default();
        while let Some(attempt) = attempts.next().await {
            let hint = self.memories.names.get(&name).filter(|_| attempt == 0);
            let Hint { gfid, cached } = match moved_to.take().or(hint) {
                Some(hint) => hint,
                None => {
                    let lookup = Lookup { parent: name.0, name: name.1.clone(), ..nameless(Gfid::NULL) };
                    let entry = self.lookups.find(ctx, &lookup).await?;
                    Hint { gfid: entry.reply.stat.gfid, cached: entry.cached }
                }
            };
            let Some(cached) = cached else {
                if attempt == 0 {
                    continue;
                }
                return Err(Errno::EISDIR.into());
            };
            match self.unlink_name(ctx, gfid, &cached, &request).await {
                // The cached location was stale: the file has moved, or the name leads to another file now.
                Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => last = failure,
                Ok(Removed::Link { gfid, data }) => moved_to = Some(Hint { gfid, cached: Some(data) }),
                Ok(Removed::File(gone)) => {
                    self.memories.names.remove(&name);
                    let RemovedFile { mut reply, victim } = *gone;
                    self.remove_other_end(ctx, &name, &cached, victim.as_ref()).await?;
                    victim.inspect(|victim| self.old_sources.note_removed(victim));
                    merge::shown(&mut reply.pre);
                    merge::shown(&mut reply.post);
                    return Ok(reply.into());
                }
                Err(failure) => return Err(failure),
            }
        }
        Err(last)
    }

    /// A file on its hashed subvolume needs one unlink. Any other file also has a link file, and between the two unlinks
    /// no client may give the name to another file, whose link file would be taken for this one's.
    async fn unlink_name(&self, ctx: &Context, gfid: Gfid, cached: &Arc<Subvol>, request: &Unlink) -> Outcome<Removed> {
        let (parent, name) = (request.parent, &request.name);
        let dir = self.directories.get(ctx, parent).await?;
        let hashed = dir.hashed(name).map(|id| dir.set.get(id)).filter(|hashed| !Arc::ptr_eq(hashed, cached));
        let Some(hashed) = hashed else { return self.unlink_at(ctx, cached, request).await };
        let asks = [LockRequest::migrate(Arc::clone(cached), gfid)]
            .into_iter()
            .chain(LockRequest::namespace(hashed, parent, name));
        let held = self.locker.lock(asks).await?;
        let ctx = &held.context(ctx);
        let root = internal(ctx);
        let lookup = Lookup { parent, name: name.clone(), xdata: ask(None), ..nameless(Gfid::NULL) };
        let looks = futures::future::join(cached.fop(&root, lookup.clone()), hashed.fop(&root, lookup));
        let (data, pointer) = looks.await;
        let data = data?.stat;
        if data.gfid != gfid {
            return Err(Errno::ENOENT.into());
        }
        let is_old_source = |stat: &Iatt| {
            stat.gfid == gfid && linkto::phase(stat) == Phase::Copying && linkto::phase(&data) == Phase::Resting
        };
        let pointed = match pointer {
            // A power cut has undone the last steps of the move, and the name has come to hash to its source again.
            Ok(source) if is_old_source(&source.stat) => {
                let removed = self.unlink_at(ctx, cached, request).await?;
                remove_copies(&root, &dir, &(parent, name.clone()), &source.stat, &self.old_sources).await?;
                return Ok(removed);
            }
            Ok(reply) if reply.stat.gfid == gfid && linkto::target(&reply.stat, reply.xdata.as_ref()).is_some() => true,
            // The name leads to another file now.
            Ok(_) => return Err(Errno::ENOENT.into()),
            Err(failure) if failure.errno == Errno::ENOENT => false,
            Err(failure) => return Err(failure),
        };
        let removed = self.unlink_at(ctx, cached, request).await?;
        if pointed
            && matches!(removed, Removed::File(_))
            && let Err(failure) = links::unlink_link(&root, hashed, parent, name, false).await
        {
            // The next lookup sees that the link file leads nowhere, and removes it.
            tracing::debug!(%parent, errno = %failure.errno, "a link file stays behind");
        }
        Ok(removed)
    }

    async fn unlink_at(&self, ctx: &Context, at: &Arc<Subvol>, request: &Unlink) -> Outcome<Removed> {
        let name = (request.parent, request.name.clone());
        let mut request = request.clone();
        request.xdata.get_or_insert_with(Dict::new).set(keys::IATT_IN_XATTR, Value::Int(1));
        let reply = at.fop(ctx, request).await?;
        let victim =
            reply.xdata.as_ref().and_then(|xdata| xdata.get(keys::IATT_IN_XATTR)).and_then(Value::as_iatt).copied();
        let link = victim.filter(linkto::may_be_link).map(|stat| stat.gfid);
        if let Some(gfid) = link
            && let Some(data) =
                self.elsewhere(ctx, gfid).await.inspect_err(|_| self.old_sources.remove_later(&name, gfid))?
        {
            return Ok(Removed::Link { gfid, data });
        }
        Ok(Removed::File(Box::new(RemovedFile { reply, victim })))
    }

    /// A file that moves has its name at both ends of the move, and keeps both when the mover dies. A client that removes
    /// one of them by an old layout must remove the other one, too, or it would bring the name back.
    async fn remove_other_end(
        &self,
        ctx: &Context,
        name: &Name,
        from: &Arc<Subvol>,
        victim: Option<&Iatt>,
    ) -> Outcome<()> {
        let (Some(victim), Ok(dir)) = (victim, self.directories.get(ctx, name.0).await) else { return Ok(()) };
        if !victim.is_regular() {
            return Box::pin(self.remove_unmarked_copy(&internal(ctx), from, name, victim)).await;
        }
        if linkto::phase(victim) != Phase::Copying && !self.directories.may_be_moving(&dir) {
            return Ok(());
        }
        remove_copies(&internal(ctx), &dir, name, victim, &self.old_sources).await
    }

    /// Symlinks and other special files move without a mark. If the name has a new place, this waits for a mover there.
    async fn remove_unmarked_copy(
        &self,
        root: &Context,
        from: &Arc<Subvol>,
        name: &Name,
        victim: &Iatt,
    ) -> Outcome<()> {
        let Ok(dir) = self.directories.read(root, name.0).await else { return Ok(()) };
        let held = match dir.hashed(&name.1) {
            Some(home) if !Arc::ptr_eq(dir.set.get(home), from) => {
                self.locker.lock(LockRequest::namespace(dir.set.get(home), name.0, &name.1)).await.ok()
            }
            _ if self.directories.may_be_moving(&dir) => None,
            _ => return Ok(()),
        };
        let root = held.as_ref().map_or_else(|| root.clone(), |held| held.context(root));
        remove_copies(&root, &dir, name, victim, &self.old_sources).await
    }

    /// The subvolume that has the data of `gfid`, asked after an unlink has removed what may have been only a link
    /// file. Fails if a subvolume that may have the data does not answer.
    async fn elsewhere(&self, ctx: &Context, gfid: Gfid) -> Outcome<Option<Arc<Subvol>>> {
        let set = self.members.set();
        let replies = look_everywhere(&internal(ctx), &set, &nameless(gfid), None).await;
        let is_data = |reply: &LookupReply| linkto::target(&reply.stat, reply.xdata.as_ref()).is_none();
        let found = replies.iter().find(|(_, reply)| matches!(reply, Some(Ok(reply)) if is_data(reply)));
        if found.is_none() && failures(&replies).any(Failure::lacks_a_brick) {
            cov_mark::hit!(file_of_a_removed_link_file_may_be_away);
            return Err(Errno::ENOTCONN.into());
        }
        Ok(found.map(|(id, _)| Arc::clone(set.get(id))))
    }
}

/// Removes `name` on every subvolume where it still leads to the file `was`, which the caller has just removed or
/// renamed on one subvolume.
///
/// # Errors
/// The file was being moved, and a subvolume that may have the other copy does not answer: the name may come back.
pub(crate) async fn remove_copies(
    root: &Context,
    dir: &Dir,
    name: &Name,
    was: &Iatt,
    later: &Arc<OldSources>,
) -> Outcome<()> {
    let lookup = Lookup { parent: name.0, name: name.1.clone(), ..nameless(Gfid::NULL) };
    let replies = look_everywhere(root, &dir.set, &lookup, None).await;
    let mut all = Ok(());
    for (at, reply) in replies.iter() {
        let removed = match reply {
            Some(Ok(reply)) if reply.stat.gfid == was.gfid => {
                links::unlink_part(root, dir.set.get(at), (name.0, &name.1), was.gfid).await.map(drop)
            }
            Some(Err(failure)) => Err(failure.clone()),
            None => Err(Errno::ENOTCONN.into()),
            Some(Ok(_)) => Ok(()),
        };
        if let Err(failure) = removed
            && !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE)
        {
            tracing::debug!(gfid = %was.gfid, errno = %failure.errno, "a copy of a removed file may stay behind");
            later.remove_later(name, was.gfid);
            all = Err(failure);
        }
    }
    if linkto::phase(was) == Phase::Copying { all } else { Ok(()) }
}
