//! Files that move between subvolumes: how to find one that has moved, and which mode bits a change must preserve. A mode
//! shows clients that the file is moving, so it is restored when a change has overwritten it at a bad moment.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mortar_logic::distribute::linkto::{self, COPYING_MARKS, Phase};
use mortar_types::fop::{LookupReply, Setattr, Setxattr, Stat, setattr_valid};
use mortar_types::{Context, Dict, Errno, Failure, Gfid, Iatt, Outcome, Reply, Request, keys};

use crate::namespace::lookup::Lookups;
use crate::state::fds::OpenFd;
use crate::state::members::Members;
use crate::state::memory::{Location, Memories};
use crate::state::subvols::Subvol;
use crate::steps::ask::look_at;
use crate::steps::former_names::{has_arrived, has_come_to};
use crate::steps::links;
use crate::steps::lock::LockRequest;
use crate::steps::own_requests::{internal, internal_xdata};

const XATTR_REPLACE: u32 = 2;

/// Finds files that move between subvolumes.
pub(crate) struct Moves {
    pub(crate) members: Arc<Members>,
    pub(crate) memories: Arc<Memories>,
    pub(crate) lookups: Arc<Lookups>,
}

impl Moves {
    pub(crate) fn new(lookups: &Arc<Lookups>) -> Self {
        Self {
            members: Arc::clone(&lookups.members),
            memories: Arc::clone(&lookups.memories),
            lookups: Arc::clone(lookups),
        }
    }

    /// Whether the inode that answered has lost its last name on its subvolume, as the source of a move does. The file
    /// may exist on another subvolume, or on this one as another inode.
    pub(crate) fn is_left_behind(&self, stat: &Iatt, open: Option<&OpenFd>) -> bool {
        self.members.set().len() > 1
            && !stat.is_dir()
            && !stat.is_empty()
            && stat.nlink == 0
            && !open.is_some_and(|open| open.is_nameless.load(Ordering::Relaxed))
    }

    /// Where the file has a name now; `None` when it has none.
    pub(crate) async fn lives_at(&self, ctx: &Context, gfid: Gfid) -> Outcome<Option<Arc<Subvol>>> {
        let known = self.memories.inodes.get(&gfid);
        self.memories.inodes.remove(&gfid);
        let now = self.find_file(ctx, gfid).await;
        if let (Some(known), Ok(None) | Err(_)) = (known, &now) {
            self.memories.inodes.insert(gfid, known);
        }
        now
    }

    /// The subvolume that the file's link xattr at `at` names, or the one with the file if `at` no longer has it.
    /// `None` if there is neither: the marks in the mode are then the file's own bits.
    pub(crate) async fn link_target(
        &self,
        ctx: &Context,
        gfid: Gfid,
        at: &Arc<Subvol>,
    ) -> Outcome<Option<Arc<Subvol>>> {
        match look_at(&internal(ctx), at, gfid).await {
            Ok(reply) => {
                let set = self.members.set();
                let named = reply.xdata.as_ref().and_then(linkto::named).and_then(|name| set.by_name(name));
                Ok(named.map(|id| Arc::clone(set.get(id))))
            }
            Err(failure) if is_gone(&failure) => self.moved_away(ctx, gfid, at).await,
            Err(failure) => Err(failure),
        }
    }

    /// The new subvolume of a file that is no longer at `at`. `None` if no other subvolume has the file.
    pub(crate) async fn moved_away(&self, ctx: &Context, gfid: Gfid, at: &Arc<Subvol>) -> Outcome<Option<Arc<Subvol>>> {
        if self.members.set().len() <= 1 {
            return Ok(None);
        }
        self.memories.inodes.remove(&gfid);
        Ok(self.find_file(ctx, gfid).await?.filter(|now| !Arc::ptr_eq(now, at)))
    }

    /// Finds out whether a move has taken the file from `at`, and remembers and returns where it is then. A file has
    /// moved as soon as the target is complete, even if the source still exists.
    pub(crate) async fn new_home(&self, ctx: &Context, gfid: Gfid, at: &Arc<Subvol>) -> Outcome<Option<Arc<Subvol>>> {
        let (root, set) = (internal(ctx), self.members.set());
        if set.len() <= 1 {
            return Ok(None);
        }
        let is_at_rest = |stat: &Iatt| stat.nlink > 0 && linkto::phase(stat) == Phase::Resting;
        // A STAT asks one brick, a LOOKUP all of the set.
        if at.fop(&root, Stat { gfid, xdata: None }).await.is_ok_and(|reply| is_at_rest(&reply.stat)) {
            return Ok(None);
        }
        let home = match look_at(&root, at, gfid).await {
            Ok(LookupReply { stat, xdata, .. }) if stat.nlink > 0 => {
                let target = match linkto::target(&stat, xdata.as_ref()) {
                    Some(name) => set.by_name(name),
                    None => has_come_to(&root, &set, &stat, xdata.as_ref()).await,
                };
                target.map(|target| Arc::clone(set.get(target)))
            }
            Err(failure) if !is_gone(&failure) => return Err(failure),
            _ => self.lives_at(ctx, gfid).await?,
        };
        let home = home.filter(|home| !Arc::ptr_eq(home, at));
        if let Some(home) = &home {
            self.memories.inodes.insert(gfid, Location::File(Arc::clone(home)));
        }
        Ok(home)
    }

    /// The subvolume that has the file under some name; `None` if none has. Fails while the file may be on a subvolume
    /// that does not answer.
    async fn find_file(&self, ctx: &Context, gfid: Gfid) -> Outcome<Option<Arc<Subvol>>> {
        match self.lookups.whereabouts_of_named(ctx, gfid).await {
            Ok(Location::File(now)) => Ok(Some(now)),
            Ok(Location::Dir(_)) => Ok(None),
            Err(failure) if is_gone(&failure) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Restores the marks of a move in a file's mode. A chmod that was sent before the move began has removed them, or a
    /// change of owner, which takes the set-group-ID bit from a program. Only GlusterFS's bricks and older ones of Mortar
    /// let that happen.
    pub(crate) async fn keep_marks(
        &self,
        ctx: &Context,
        gfid: Gfid,
        at: &Arc<Subvol>,
        reply: &Reply,
        request: &Request,
    ) {
        let Reply::ChangeReply(change) = reply else { return };
        if linkto::phase(&change.pre) != Phase::Copying || linkto::phase(&change.post) == Phase::Copying {
            return;
        }
        let mode = mode_set_by(request).unwrap_or(change.post.mode & !COPYING_MARKS);
        let root = internal(ctx);
        if !look_at(&root, at, gfid).await.is_ok_and(|reply| is_marked(&reply)) {
            // No move is running: the bits were part of the file's own mode.
            return;
        }
        // In this order: a mover that sees the marks takes the saved mode for the current one.
        let saved = save_mode(&root, at, gfid, mode).await;
        if let Err(failure) = links::set_mode(&root, at, gfid, mode | COPYING_MARKS).await.and(saved) {
            tracing::warn!(%gfid, errno = %failure.errno, "a file being moved lost its mark");
        }
        // The mover may have given up meanwhile. Then the marks must be removed again.
        if look_at(&root, at, gfid).await.is_ok_and(|reply| !is_marked(&reply))
            && let Err(failure) = links::set_mode(&root, at, gfid, mode).await
        {
            tracing::warn!(%gfid, errno = %failure.errno, "a file that stays has the marks of a move");
        }
    }

    /// Repeats a SETATTR at the target of a move if the target has become the file. The mover has read the attributes before
    /// that, and one that resumes an interrupted move takes the target's.
    pub(crate) async fn set_at_copy(&self, root: &Context, at: &Arc<Subvol>, change: Setattr) -> Outcome<()> {
        let gfid = change.gfid;
        let repeated = async {
            match self.lookups.locker.lock([LockRequest::handover(Arc::clone(at), gfid)]).await {
                Err(failure) if !is_gone(&failure) => return Err(failure),
                waited => drop(waited),
            }
            let Some(target) = self.link_target(root, gfid, at).await? else { return Ok(()) };
            let copy = look_at(root, &target, gfid).await?;
            if has_arrived(&copy) {
                cov_mark::hit!(attributes_are_set_at_the_target_too);
                target.fop(root, change).await?;
            }
            Ok(())
        };
        repeated.await.or_else(|failure| if is_gone(&failure) { Ok(()) } else { Err(failure) })
    }

    /// Calls [`Self::set_at_copy`] for all attributes that `request` has set except the mode, which contains the marks.
    pub(crate) async fn set_owner_at_copy(
        &self,
        ctx: &Context,
        at: &Arc<Subvol>,
        pre: &Iatt,
        request: &Request,
    ) -> Outcome<()> {
        let (gfid, stat, valid) = match request {
            Request::Setattr(r) => (r.gfid, r.stat, r.valid),
            Request::Fsetattr(r) => (r.gfid, r.stat, r.valid),
            _ => return Ok(()),
        };
        let valid = valid & !setattr_valid::MODE;
        if valid == 0 || linkto::phase(pre) != Phase::Copying {
            return Ok(());
        }
        self.set_at_copy(&internal(ctx), at, Setattr { gfid, stat, valid, xdata: None }).await
    }

    /// Restores the mode of a link file after a chmod that was meant for the file has reached it just after a move.
    /// With another mode, clients would take the link file for the real one.
    pub(crate) async fn keep_link(&self, ctx: &Context, gfid: Gfid, at: &Arc<Subvol>, pre: &Iatt, request: &Request) {
        if mode_set_by(request).is_none() || !linkto::may_be_link(pre) {
            return;
        }
        if let Err(failure) = links::make_mode_of_link(&internal(ctx), at, gfid).await {
            tracing::warn!(%gfid, errno = %failure.errno, "cannot restore the mode of a link file");
        }
    }
}

const fn is_gone(failure: &Failure) -> bool {
    matches!(failure.errno, Errno::ENOENT | Errno::ESTALE)
}

/// Tells the mover the mode that a client has given the file at `at`. A mover of GlusterFS has saved none.
pub(crate) async fn save_mode(root: &Context, at: &Subvol, gfid: Gfid, mode: u32) -> Outcome<()> {
    let dict = Some(Dict::new().with(keys::XATTR_MIGRATE_MODE, linkto::saved_mode_value(mode)));
    match at.fop(root, Setxattr { gfid, flags: XATTR_REPLACE, dict, xdata: internal_xdata() }).await {
        Err(failure) if matches!(failure.errno, Errno::ENODATA | Errno::ENOENT | Errno::ESTALE) => Ok(()),
        outcome => outcome.map(drop),
    }
}

/// Whether the inode has a link xattr, which a move sets. The mode alone does not show a move: it may be the file's
/// own.
pub(crate) fn is_marked(reply: &LookupReply) -> bool {
    reply.xdata.as_ref().is_some_and(|xdata| linkto::named(xdata).is_some())
}

/// The attributes that show a file's phase at the time of the request, which may have changed the mode.
pub(crate) fn stat_of(outcome: &Outcome<Reply>) -> Option<&Iatt> {
    let xdata = match outcome {
        Ok(Reply::StatReply(r)) => return Some(&r.stat),
        Ok(Reply::ReadReply(r)) => return Some(&r.stat),
        Ok(Reply::WriteReply(r)) => return Some(&r.post),
        Ok(Reply::ChangeReply(r)) => return Some(&r.pre),
        Ok(reply) => reply.xdata(),
        Err(failure) => failure.xdata.as_ref(),
    };
    xdata?.get(keys::IATT_IN_XATTR)?.as_iatt()
}

pub(crate) const fn mode_set_by(request: &Request) -> Option<u32> {
    match request {
        Request::Setattr(r) if r.valid & setattr_valid::MODE != 0 => Some(r.stat.mode),
        Request::Fsetattr(r) if r.valid & setattr_valid::MODE != 0 => Some(r.stat.mode),
        _ => None,
    }
}
