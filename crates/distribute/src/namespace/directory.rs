//! Directories as all subvolumes see them: asked together, judged, remembered.

mod complete;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mortar_client::path;
use mortar_logic::distribute::layout::Part;
use mortar_logic::distribute::lookup::{Trust, asks_everywhere};
use mortar_types::fop::{LookupReply, Rename};
use mortar_types::{Context, Dict, Errno, Gfid, Outcome, SubvolMap, Value, keys};
use tokio::time::Instant;

use crate::namespace::heal::Layouts;
use crate::namespace::view::View;
use crate::state::members::Members;
use crate::state::memory::{Absence, Dir, Known, Memories, VolumeCommit};
use crate::state::subvols::{Replies, Subvol, Subvols, errnos, worst};
use crate::steps::ask::{look_at, look_everywhere, nameless};
use crate::steps::lock::Locker;
use crate::steps::own_requests::{internal, internal_xdata};

/// On the root: the volume's commit hash as decimal text (`dht-common.h` conf->commithash_xattr_name).
pub(crate) const XATTR_COMMIT_HASH: &str = "trusted.glusterfs.dht.commithash";
/// A layout read longer ago does not prove that a name is missing: another client or a rebalance may have changed it.
const PROOF_AGE_MAX: Duration = Duration::from_secs(1);

/// The name beside `name` of what shares it with something else.
pub(crate) fn own_name(name: &Bytes, gfid: Gfid) -> Bytes {
    Bytes::from([&name[..], b".", gfid.to_string().as_bytes()].concat())
}

/// Gives what has another one's name on a subvolume its [`own_name`], so that people find it. `None`: it still has the old one.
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

/// Where a subvolume has a directory, if it has it.
async fn place_on(root: &Context, subvol: &Arc<Subvol>, gfid: Gfid) -> Option<(Gfid, Bytes)> {
    look_at(root, subvol, gfid).await.ok()?;
    let path = path::path(root, &*subvol.fops, gfid).await?;
    path::steps(root, &*subvol.fops, gfid, &path).await.ok()??.pop()
}

/// What reading a directory mends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Heals {
    Nothing,
    /// The directory, if its parent is wherever it is missing.
    Itself,
    /// Also the parents without which it could not be made.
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
    /// The directory, from memory while nothing makes that worthless.
    pub(crate) async fn get(&self, ctx: &Context, gfid: Gfid) -> Outcome<Arc<Dir>> {
        match self.memories.inodes.get(&gfid) {
            Some(Known::Dir(dir)) if dir.generation == self.members.generation() && !dir.is_overdue() => Ok(dir),
            _ => self.read(ctx, gfid).await,
        }
    }

    /// The directory as it is now, healed if it needs that.
    pub(crate) async fn read(&self, ctx: &Context, gfid: Gfid) -> Outcome<Arc<Dir>> {
        self.read_and(ctx, gfid, Heals::WithParents).await
    }

    /// Reads the directory without healing it, for callers that hold a lock on which a heal would wait.
    pub(crate) async fn read_locked(&self, ctx: &Context, gfid: Gfid) -> Outcome<Arc<Dir>> {
        self.read_and(ctx, gfid, Heals::Nothing).await
    }

    async fn read_and(&self, ctx: &Context, gfid: Gfid, heals: Heals) -> Outcome<Arc<Dir>> {
        let place = match self.memories.inodes.get(&gfid) {
            Some(Known::Dir(dir)) => dir.place.clone(),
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
            return Err(error.into());
        }
        let Some(view) = View::new(replies, None) else { return Err(Errno::ESTALE.into()) };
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
        let (gfid, layout, mds) = (view.gfid, view.layout.clone(), view.mds);
        let dir = Arc::new(Dir { gfid, layout, set, generation, read_at, mds, place });
        self.memories.inodes.insert(gfid, Known::Dir(Arc::clone(&dir)));
        dir
    }

    /// Whether a name that is not at its hashed subvolume may be elsewhere. This may read `dir` again, and returns the
    /// directory that counts from then on.
    pub(crate) async fn may_be_elsewhere(&self, ctx: &Context, dir: Arc<Dir>) -> Outcome<(bool, Arc<Dir>)> {
        if dir.set.len() <= 1 || !dir.set.options.lookup_optimize {
            let trust = trust(&dir, None);
            return Ok((asks_everywhere(&trust), dir));
        }
        // Without reading anything: this one would not be trusted anyway.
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

    /// Whether the name still belongs where the remembered layout says. To be called with the lock held that keeps
    /// layouts as they are, when this one was read before. If it has changed, it is forgotten.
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

    /// Whether a file may be elsewhere than its name says, when the caller ensures by other means that the layout is
    /// still this one.
    pub(crate) fn may_be_misplaced(&self, dir: &Dir) -> bool {
        asks_everywhere(&trust(dir, *self.memories.volume_commit.lock()))
    }

    pub(crate) fn remember_absence(&self, dir: &Dir, name: &Bytes, seen_at: Instant) {
        if let Some(part) = dir.part_of(name) {
            self.memories.absent.insert((dir.gfid, name.clone()), Absence { part, seen_at });
        }
    }

    /// Whether the name was nowhere a moment ago, with the same layout.
    pub(crate) fn was_absent(&self, dir: &Dir, name: &Bytes) -> bool {
        let absence = self.memories.absent.get(&(dir.gfid, name.clone()));
        absence.is_some_and(|seen| Some(seen.part) == dir.part_of(name) && seen.seen_at.elapsed() <= PROOF_AGE_MAX)
    }

    /// The volume's commit hash, read when it is not known or old; 0 while there is none.
    pub(crate) async fn current_commit(&self, root: &Context) -> Outcome<u32> {
        let known = *self.memories.volume_commit.lock();
        if known.is_none_or(|known| known.read_at.elapsed() > PROOF_AGE_MAX) {
            self.read(root, Gfid::ROOT).await?;
        }
        let known = *self.memories.volume_commit.lock();
        Ok(known.and_then(|known| known.hash).unwrap_or(0))
    }

    /// Whether files of the directory may be on their way: a rebalance has run since it was settled.
    pub(crate) fn may_be_moving(&self, dir: &Dir) -> bool {
        let commit = *self.memories.volume_commit.lock();
        let rebalanced = commit.is_none_or(|commit| commit.hash.is_some());
        let trust = Trust { optimize: true, ..trust(dir, commit) };
        !trust.spans || (rebalanced && asks_everywhere(&trust))
    }

    /// The directory of a change: read again after an attempt that failed because what is remembered of it was wrong.
    pub(crate) async fn get_fresh(&self, ctx: &Context, parent: Gfid, attempt: usize) -> Outcome<Arc<Dir>> {
        if attempt > 0 { self.read(ctx, parent).await } else { self.get(ctx, parent).await }
    }
}

fn trust(dir: &Dir, commit: Option<VolumeCommit>) -> Trust {
    let set = &dir.set;
    Trust {
        subvolumes: set.len(),
        optimize: set.options.lookup_optimize,
        unhashed: set.options.lookup_unhashed,
        layout_commit: dir.layout.commit_hash(),
        // A volume that was never rebalanced has none: 0, as directories made in it have.
        volume_commit: commit.and_then(|commit| commit.hash).unwrap_or(0),
        spans: set.options.spread.is_some() || dir.layout.spans_exactly(|id| !set.is_decommissioned(id)),
    }
}

/// The hash that the roots of all subvolumes agree on. Roots without one do not count.
fn volume_commit(replies: &Replies<LookupReply>) -> Option<u32> {
    let of = |reply: &Option<Outcome<LookupReply>>| match reply {
        Some(Ok(reply)) => reply.xdata.as_ref()?.get_str(XATTR_COMMIT_HASH)?.trim().parse::<u32>().ok(),
        _ => None,
    };
    let mut hashes = replies.iter().filter_map(|(_, reply)| of(reply));
    let first = hashes.next()?;
    Some(if hashes.all(|hash| hash == first) { first } else { mortar_logic::distribute::layout::COMMIT_INVALID })
}

/// Why a nameless lookup found no directory.
fn not_a_directory(replies: &SubvolMap<Option<Outcome<LookupReply>>>) -> Option<Errno> {
    let mut other = None;
    for (_, reply) in replies.iter() {
        match reply {
            Some(Ok(reply)) if reply.stat.is_dir() => return None,
            Some(Ok(_)) => other = Some(Errno::ENOTDIR),
            _ => {}
        }
    }
    Some(other.unwrap_or_else(|| match worst(&errnos(replies)) {
        Errno::ENOENT => Errno::ESTALE,
        errno => errno,
    }))
}
