//! Reads a directory on all subvolumes concurrently, checks the replies, and caches the result.

mod complete;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mortar_client::path;
use mortar_logic::distribute::crashed::Crashed;
use mortar_logic::distribute::layout::Part;
use mortar_logic::distribute::lookup::{Trust, asks_everywhere};
use mortar_logic::heal::name::own_name;
use mortar_types::fop::{LookupReply, Rename};
use mortar_types::{Context, Dict, Errno, Failure, Gfid, Outcome, SubvolMap, Value, keys};
use tokio::time::Instant;

use crate::namespace::heal::Layouts;
use crate::namespace::view::View;
use crate::state::members::Members;
use crate::state::memory::{Absence, Dir, Location, Memories, VolumeCommit};
use crate::state::subvols::{Replies, Subvol, Subvols, failures, worst};
use crate::steps::ask::{look_at, look_everywhere, nameless};
use crate::steps::lock::Locker;
use crate::steps::own_requests::{internal, internal_xdata};

/// On the root: the volume's commit hash as decimal text (`dht-common.h` conf->commithash_xattr_name).
pub(crate) const XATTR_COMMIT_HASH: &str = "trusted.glusterfs.dht.commithash";
/// A layout read longer ago does not prove that a name is missing: another client or a rebalance may have changed it.
const PROOF_AGE_MAX: Duration = Duration::from_secs(1);

/// Renames an inode that shares its name with another one to its [`own_name`], so that people find it. Returns the new
/// name, or `None` if the rename failed.
pub(crate) async fn name_apart(
    root: &Context,
    at: &Arc<Subvol>,
    (parent, name): (Gfid, &Bytes),
    gfid: Gfid,
) -> Option<Bytes> {
    let new_name = own_name(name, gfid);
    let (old_name, xdata) = (name.clone(), internal_xdata());
    let rename = Rename { old_parent: parent, new_parent: parent, old_name, new_name: new_name.clone(), xdata };
    at.fop(root, rename).await.ok()?;
    let (old, new) = (name.escape_ascii(), new_name.escape_ascii());
    tracing::warn!(%parent, %old, %new, "two inodes had one name, and one of them got another");
    Some(new_name)
}

/// The parent and name of a directory on one subvolume. `None` if the subvolume lacks it or cannot tell.
async fn place_on(root: &Context, subvol: &Arc<Subvol>, gfid: Gfid) -> Option<(Gfid, Bytes)> {
    look_at(root, subvol, gfid).await.ok()?;
    let path = path::path(root, &*subvol.fops, gfid).await?;
    path::steps(root, &*subvol.fops, gfid, &path).await.ok()??.pop()
}

/// The parent and name under which missing copies of a directory are made: `known`, or else those on a subvolume. After a
/// change of the graph, a client has only the gfid of a directory that its kernel still knows.
pub(crate) async fn place_for_heal(
    ctx: &Context,
    set: &Subvols,
    view: &View,
    known: Option<(Gfid, Bytes)>,
) -> Option<(Gfid, Bytes)> {
    let found = view.layout.anomalies();
    if known.is_some() || found.missing == 0 || !found.is_certain() {
        return known;
    }
    let (at, _) = view.has().next()?;
    Box::pin(place_on(&internal(ctx), set.get(at), view.gfid)).await
}

/// What is healed when a directory is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Heals {
    Nothing,
    /// The directory, on subvolumes that have its parent.
    Itself,
    /// The directory and its missing parents.
    WithParents,
}

/// Reads, remembers and heals directories.
pub(crate) struct Directories {
    pub(crate) members: Arc<Members>,
    pub(crate) memories: Arc<Memories>,
    pub(crate) locker: Arc<Locker>,
    pub(crate) layouts: Layouts,
}

impl Directories {
    /// The directory from the cache. Reads it again if the subvolumes have changed or the cached layout is incomplete.
    pub(crate) async fn get(&self, ctx: &Context, gfid: Gfid) -> Outcome<Arc<Dir>> {
        let is_current = |dir: &Dir| dir.generation == self.members.generation() && !dir.is_overdue();
        match self.memories.inodes.get(&gfid) {
            Some(Location::Dir(dir)) if is_current(&dir) && (!dir.is_spared || ctx.only_reads) => Ok(dir),
            _ => self.read(ctx, gfid).await,
        }
    }

    /// Reads the directory from all subvolumes, and heals it if necessary.
    pub(crate) async fn read(&self, ctx: &Context, gfid: Gfid) -> Outcome<Arc<Dir>> {
        self.read_and(ctx, gfid, Heals::WithParents).await
    }

    /// Reads the directory without healing it, for callers that hold a lock on which a heal would wait.
    pub(crate) async fn read_locked(&self, ctx: &Context, gfid: Gfid) -> Outcome<Arc<Dir>> {
        self.read_and(ctx, gfid, Heals::Nothing).await
    }

    async fn read_and(&self, ctx: &Context, gfid: Gfid, heals: Heals) -> Outcome<Arc<Dir>> {
        let place = match self.memories.inodes.get(&gfid) {
            Some(Location::Dir(dir)) => dir.place.clone(),
            _ => None,
        };
        let (set, generation) = (self.members.set(), self.members.generation());
        let begun = Instant::now();
        let mut lookup = nameless(gfid);
        if gfid.is_root() {
            lookup.xdata = Some(Dict::new().with(XATTR_COMMIT_HASH, Value::Uint(32)));
        }
        let replies = look_everywhere(&internal(ctx), &set, &lookup, None).await;
        if gfid.is_root() {
            *self.memories.volume_commit.lock() = Some(VolumeCommit { hash: volume_commit(&replies), read_at: begun });
        }
        if let Some(error) = not_a_directory(&replies) {
            self.memories.inodes.remove(&gfid);
            return Err(error);
        }
        let Some(view) = View::new(replies, None) else { return Err(Errno::ESTALE.into()) };
        let place = place_for_heal(ctx, &set, &view, place).await;
        let view = match heals {
            Heals::Nothing => view,
            _ => self.heal(ctx, &set, place.as_ref(), view, heals).await?,
        };
        Ok(self.remember(set, generation, begun, place, &view))
    }

    pub(crate) fn remember(
        &self,
        set: Arc<Subvols>,
        generation: u64,
        read_at: Instant,
        place: Option<(Gfid, Bytes)>,
        view: &View,
    ) -> Arc<Dir> {
        let (gfid, layout, mds, is_spared) = (view.gfid, view.layout.clone(), view.mds, view.is_spared);
        let crashed = view.has().map(|(_, reply)| Crashed::of(reply.xdata.as_ref())).max().unwrap_or_default();
        let dir = Arc::new(Dir { gfid, layout, set, generation, read_at, mds, crashed, is_spared, place });
        self.memories.inodes.insert(gfid, Location::Dir(Arc::clone(&dir)));
        dir
    }

    /// Whether a name that is missing on its hashed subvolume may be on another one. May read `dir` again; the caller
    /// must use the directory that is returned.
    pub(crate) async fn may_be_elsewhere(&self, ctx: &Context, dir: Arc<Dir>) -> Outcome<(bool, Arc<Dir>)> {
        if dir.set.len() <= 1 || !dir.set.options.lookup_optimize {
            let trust = trust(&dir, None);
            return Ok((asks_everywhere(&trust), dir));
        }
        // This layout cannot prove that a name is missing, so there is no need to read it again.
        if !trust(&dir, None).spans {
            return Ok((true, dir));
        }
        let dir = if dir.read_at.elapsed() > PROOF_AGE_MAX { self.read(ctx, dir.gfid).await? } else { dir };
        let known = *self.memories.volume_commit.lock();
        // A rebalance changes the volume's hash first and layouts afterwards.
        let commit = match known.filter(|known| known.read_at >= dir.read_at) {
            Some(commit) => commit,
            None => {
                Box::pin(self.read(ctx, Gfid::ROOT)).await?;
                let Some(commit) = *self.memories.volume_commit.lock() else { return Ok((true, dir)) };
                commit
            }
        };
        Ok((asks_everywhere(&trust(&dir, Some(commit))), dir))
    }

    /// Whether the hashed subvolume of `name` still has the part of the layout that `dir` says. If not, `dir` is
    /// dropped from the cache. Call this after taking the layout lock, when `dir` was read before the lock.
    pub(crate) async fn stays_in_place(&self, root: &Context, dir: &Dir, name: &Bytes) -> Outcome<bool> {
        let hashed = dir.home_of(name)?;
        let reply = look_at(root, dir.set.get(hashed), dir.gfid).await?;
        let part = reply.xdata.as_ref().and_then(|xdata| xdata.get_bytes(keys::XATTR_DHT));
        let stays = part.and_then(|bytes| Part::decode(bytes)) == dir.part_of(name);
        if !stays {
            self.memories.inodes.remove(&dir.gfid);
        }
        Ok(stays)
    }

    /// Whether a file may be on another subvolume than its hashed one. The caller must make sure that `dir` is not
    /// stale.
    pub(crate) fn may_be_misplaced(&self, dir: &Dir) -> bool {
        asks_everywhere(&trust(dir, *self.memories.volume_commit.lock()))
    }

    pub(crate) fn remember_absence(&self, dir: &Dir, name: &Bytes, seen_at: Instant) {
        if let Some(part) = dir.part_of(name) {
            self.memories.absent.insert((dir.gfid, name.clone()), Absence { part, seen_at });
        }
    }

    /// Whether a lookup found the name on no subvolume within [`PROOF_AGE_MAX`], with the same layout.
    pub(crate) fn was_absent(&self, dir: &Dir, name: &Bytes) -> bool {
        let absence = self.memories.absent.get(&(dir.gfid, name.clone()));
        absence.is_some_and(|seen| Some(seen.part) == dir.part_of(name) && seen.seen_at.elapsed() <= PROOF_AGE_MAX)
    }

    /// The volume's commit hash, or 0 if it has none. Reads it again if the cached value is missing or old.
    pub(crate) async fn current_commit(&self, root: &Context) -> Outcome<u32> {
        let known = *self.memories.volume_commit.lock();
        if known.is_none_or(|known| known.read_at.elapsed() > PROOF_AGE_MAX) {
            self.read(root, Gfid::ROOT).await?;
        }
        let known = *self.memories.volume_commit.lock();
        Ok(known.and_then(|known| known.hash).unwrap_or(0))
    }

    /// Whether files of the directory may be moving: a rebalance has begun since the directory was settled.
    pub(crate) fn may_be_moving(&self, dir: &Dir) -> bool {
        let commit = *self.memories.volume_commit.lock();
        let rebalanced = commit.is_none_or(|commit| commit.hash.is_some());
        let trust = Trust { optimize: true, ..trust(dir, commit) };
        !trust.spans || (rebalanced && asks_everywhere(&trust))
    }

    /// The parent directory for a change: from the cache on the first attempt, and read again on each retry.
    pub(crate) async fn get_fresh(&self, ctx: &Context, parent: Gfid, attempt: usize) -> Outcome<Arc<Dir>> {
        if attempt > 0 { self.read(ctx, parent).await } else { self.get(ctx, parent).await }
    }
}

fn trust(dir: &Dir, commit: Option<VolumeCommit>) -> Trust {
    let set = &dir.set;
    // A piece that is not found reads as zeros and is made a second time, so it must not depend on a link file.
    let has_pieces = dir.gfid == mortar_logic::shard::PIECES;
    let is_doubted = has_pieces || dir.crashed != Crashed::No;
    Trust {
        subvolumes: set.len(),
        optimize: set.options.lookup_optimize && !is_doubted,
        unhashed: set.options.lookup_unhashed || is_doubted,
        layout_commit: dir.layout.commit_hash(),
        // A volume that was never rebalanced has no commit hash. That counts as 0, which its directories have, too.
        volume_commit: commit.and_then(|commit| commit.hash).unwrap_or(0),
        spans: set.options.spread.is_some() || dir.layout.spans_exactly(|id| !set.is_decommissioned(id)),
    }
}

/// The commit hash on the roots of all subvolumes, or `COMMIT_INVALID` if they differ. Roots without a hash do not
/// count; `None` if no root has one.
fn volume_commit(replies: &Replies<LookupReply>) -> Option<u32> {
    let of = |reply: &Option<Outcome<LookupReply>>| match reply {
        Some(Ok(reply)) => reply.xdata.as_ref()?.get_str(XATTR_COMMIT_HASH)?.trim().parse::<u32>().ok(),
        _ => None,
    };
    let mut hashes = replies.iter().filter_map(|(_, reply)| of(reply));
    let first = hashes.next()?;
    Some(if hashes.all(|hash| hash == first) { first } else { mortar_logic::distribute::layout::COMMIT_INVALID })
}

/// The failure of a lookup by gfid that found no directory. `None` if some subvolume has the directory.
fn not_a_directory(replies: &SubvolMap<Option<Outcome<LookupReply>>>) -> Option<Failure> {
    let mut other = None;
    for (_, reply) in replies.iter() {
        match reply {
            Some(Ok(reply)) if reply.stat.is_dir() => return None,
            Some(Ok(_)) => other = Some(Errno::ENOTDIR.into()),
            _ => {}
        }
    }
    Some(other.unwrap_or_else(|| match worst(failures(replies)) {
        failure if failure.errno == Errno::ENOENT => Errno::ESTALE.into(),
        failure => failure,
    }))
}
