//! Changes of the size xattr.
//!
//! A new size depends on the old one, so Mortar's clients change it under a lock, which a sole client leaves out. They
//! *set* the xattr. Adding a difference, as GlusterFS's clients do, would keep copies apart that a client's death has
//! left with different sizes. Those clients take no lock; the brick returns the value that was replaced, and what they
//! have added in between is added again.
//!
//! The bricks take the lock from a client that is paused. The rest of its turn is then refused, and it begins another.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mortar_types::fop::{Fxattrop, Xattrop, XattropOp};
use mortar_types::keys::{GROWS_TO, XATTR_SHARD_FILE_SIZE};
use mortar_types::{Belief, Context, Dict, Errno, Exclusivity, Outcome, Value};
use tokio::sync::{OwnedMutexGuard, OwnedRwLockReadGuard};

use super::base::Target;
use super::locks::HeldLock;
use super::{markers, pieces, sweep};
use crate::format::Totals;
use crate::layer::{as_root, is_gone};
use crate::state::file::Base;

/// How many turns one request may take. After a pause, the eviction of each brick can cost one.
const TURNS_MAX: usize = 256;

/// The right to change the size of a file. It is given back when this is dropped.
pub(crate) struct SizeTurn<'a> {
    target: Target<'a>,
    /// The caller, for changes that need the lock.
    holder: Context,
    /// The base as it is during the turn.
    pub(crate) base: Base,
    _locks: SizeLocks,
}

struct SizeLocks {
    here: Option<OwnedMutexGuard<()>>,
    on_bricks: Option<HeldLock>,
    /// In its place: keeps the bricks from serving another client.
    as_sole: Option<OwnedRwLockReadGuard<()>>,
    runtime: tokio::runtime::Handle,
}

impl Drop for SizeLocks {
    /// No caller waits for the unlock. This client's next turn does, or it would find the lock taken.
    fn drop(&mut self) {
        if let Some(lock) = self.on_bricks.take() {
            let here = self.here.take();
            self.runtime.spawn(async move {
                lock.unlock().await;
                drop(here);
            });
        }
    }
}

impl<'a> Target<'a> {
    /// Runs `work`, which takes a turn, and runs it again if it fails because the lock was lost.
    pub(crate) async fn until_turn_holds<T, F: Future<Output = Outcome<T>>>(self, work: impl Fn() -> F) -> Outcome<T> {
        for _ in 1..TURNS_MAX {
            let term = self.layer.lock_term.lock().clone();
            match work().await {
                // The errno of a brick that has died may hide the refusal of another one.
                Err(_) if term.has_ended() => {}
                outcome => return outcome,
            }
        }
        work().await
    }

    pub(crate) async fn size_turn(self) -> Outcome<SizeTurn<'a>> {
        self.size_turn_after(Arc::clone(&self.file.turn).lock_owned().await).await
    }

    /// Makes the file at least `end` bytes long, after its pieces have been written up to there. Writes that wait for
    /// the same turn share one change. `has_new_piece`: the xattr is stored in any case, which recalls the hole from the
    /// caches of other clients.
    pub(crate) async fn grow(self, end: u64, has_new_piece: bool) -> Outcome<Base> {
        self.until_turn_holds(|| self.grow_once(end, has_new_piece)).await
    }

    async fn grow_once(self, end: u64, has_new_piece: bool) -> Outcome<Base> {
        let must_store = || has_new_piece || self.file.memory.lock().is_size_in_doubt;
        let is_enough = || self.remembered_base().filter(|base| base.size() >= end && !must_store());
        if let Some(base) = is_enough() {
            return Ok(base);
        }
        self.file.memory.lock().wanted_ends.push(end);
        let here = Arc::clone(&self.file.turn).lock_owned().await;
        let turn = match is_enough() {
            Some(base) => Err(base),
            None => Ok(self.size_turn_after(here).await),
        };
        let wanted = {
            let ends = &mut self.file.memory.lock().wanted_ends;
            let wanted = ends.iter().copied().max().unwrap_or(end);
            ends.iter().position(|other| *other == end).map(|at| ends.swap_remove(at));
            wanted
        };
        let mut turn = match turn {
            Ok(turn) => turn?,
            Err(base) => return Ok(base),
        };
        if wanted > turn.base.size() || must_store() {
            turn.grow_to(wanted).await?;
        }
        Ok(turn.base)
    }

    /// Replaces the count of blocks by the sum of the pieces' blocks, unless the count changes meanwhile.
    pub(crate) async fn recount(self) -> Outcome<()> {
        let base = self.fresh_base().await?;
        let indexes = 1..self.file.geometry.count(base.size());
        let pieces = pieces::existing(self.layer, &as_root(self.ctx), self.file.gfid, indexes).await?;
        let blocks = pieces.iter().fold(base.stat.blocks, |sum, (_, stat)| sum.saturating_add(stat.blocks));
        let turn = self.size_turn().await?;
        if turn.base.totals == base.totals {
            let blocks = blocks.cast_signed().wrapping_sub(base.totals.blocks);
            turn.target().add_totals(Totals { size: 0, blocks }).await?;
        }
        Ok(())
    }

    /// Fails with EDQUOT if a limit keeps the file from growing to `end`. Otherwise the pieces would take bytes that no
    /// size counts.
    pub(crate) async fn check_room(self, end: u64) -> Outcome<()> {
        let xdata = Some(Dict::new().with(GROWS_TO, Value::Uint(end)));
        self.xattrop(XattropOp::AddArray64, Totals::default(), xdata).await.map(drop)
    }

    /// Adds to the xattr, and returns its new value.
    pub(crate) async fn add_totals(self, more: Totals) -> Outcome<Totals> {
        let totals = self.xattrop(XattropOp::AddArray64, more, None).await?;
        self.layer.files.stored(self.file, totals);
        Ok(totals)
    }

    async fn size_turn_after(self, here: OwnedMutexGuard<()>) -> Outcome<SizeTurn<'a>> {
        let mut locks =
            SizeLocks { here: Some(here), on_bricks: None, as_sole: None, runtime: self.layer.runtime.clone() };
        let mut term = self.layer.lock_term.lock().clone();
        let holder = |term| Context { lock_term: Some(term), ..self.ctx.clone() };
        // In this order, so that a recall either is seen here or waits for the turn.
        let unlocked = Arc::clone(&self.layer.unlocked_turns).try_read_owned().ok();
        locks.as_sole = unlocked.filter(|_| self.layer.child.sole() == Exclusivity::Everywhere);
        if locks.as_sole.is_some() {
            return Ok(SizeTurn { target: self, holder: holder(term), base: self.base().await?, _locks: locks });
        }
        for left in (0..TURNS_MAX).rev() {
            match HeldLock::of_size(self.layer, self.ctx, self.file.gfid).await {
                // The turn would fail, and take so long for it that the terms of all who wait may end as well.
                Ok(lock) if term.has_ended() && left > 0 => {
                    cov_mark::hit!(term_ends_while_a_turn_waits);
                    lock.unlock().await;
                    term = self.layer.lock_term.lock().clone();
                    continue;
                }
                Ok(lock) => locks.on_bricks = Some(lock),
                // GlusterFS's bricks do not lock a file that is only open.
                Err(failure) if is_gone(&failure) => {}
                Err(failure) => return Err(failure),
            }
            break;
        }
        Ok(SizeTurn { target: self, holder: holder(term), base: self.fresh_base().await?, _locks: locks })
    }

    async fn xattrop(self, op: XattropOp, totals: Totals, xdata: Option<Dict>) -> Outcome<Totals> {
        let (child, root) = (&self.layer.child, as_root(self.ctx));
        let (gfid, fd, dict) = (self.file.gfid, self.fd, Some(totals.to_dict()));
        let outcome = if fd.is_anonymous() {
            child.fop(&root, Xattrop { gfid, op, dict, xdata }).await
        } else {
            child.fop(&root, Fxattrop { gfid, fd, op, dict, xdata }).await
        };
        if outcome.as_ref().is_err_and(|failure| failure.errno == Errno::EDQUOT) {
            self.layer.has_limits.store(true, Ordering::Relaxed);
        }
        let decoded = outcome.and_then(|reply| {
            let value = reply.dict.as_ref().and_then(|dict| dict.get_bytes(XATTR_SHARD_FILE_SIZE));
            value.and_then(|value| Totals::decode(value)).ok_or_else(|| Errno::EIO.into())
        });
        // The change may have been made all the same.
        decoded.inspect_err(|_| self.layer.files.forget(gfid))
    }
}

impl SizeTurn<'_> {
    /// The file, for changes that must not be made after the lock is lost.
    pub(crate) const fn target(&self) -> Target<'_> {
        Target { ctx: &self.holder, ..self.target }
    }

    /// Makes the file at least `end` bytes long.
    pub(crate) async fn grow_to(&mut self, end: u64) -> Outcome<()> {
        self.store(end.max(self.base.size()), Sizing::AtLeast).await
    }

    pub(crate) async fn truncate_to(&mut self, size: u64) -> Outcome<()> {
        self.store(size, Sizing::Exactly).await
    }

    /// Stores the size, together with the blocks that this client owes.
    async fn store(&mut self, size: u64, sizing: Sizing) -> Outcome<()> {
        let (target, before) = (self.target, self.base.totals);
        let owed = target.file.memory.lock().owed.blocks;
        // An empty file has no blocks, whatever error the count has gathered.
        let blocks = if size == 0 { 0 } else { before.blocks.saturating_add(owed) };
        let mut totals = Totals { size: i64::try_from(size).map_err(|_| Errno::EFBIG)?, blocks };
        let replaced = self.target().xattrop(XattropOp::GetAndSet, totals, None).await;
        {
            let mut memory = target.file.memory.lock();
            // After any failure but a refusal, the blocks may have been stored.
            if !replaced.as_ref().is_err_and(|failure| failure.errno == Belief::EVICTED) {
                memory.owed.blocks -= owed;
            }
            memory.is_size_in_doubt = replaced.is_err();
            memory.size_changed();
        }
        let missed = sizing.missed(before, replaced?, totals);
        if missed == Totals::default() {
            target.layer.files.stored(target.file, totals);
        } else {
            totals = target.add_totals(missed).await?;
        }
        self.base.totals = totals;
        let geometry = target.file.geometry;
        if self.base.stat.nlink == 0 && geometry.count(size) > geometry.count(before.bytes()) {
            // The file is only open. If this client dies, the marker must cover the new pieces.
            markers::leave(target.layer, &as_root(target.ctx), target.file, size).await;
            // The close will not sweep if the file has shrunk again by then.
            sweep::wake(target.layer);
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Sizing {
    AtLeast,
    Exactly,
}

impl Sizing {
    /// What has to be added after `stored` has replaced `replaced`, where `expected` was read before.
    fn missed(self, expected: Totals, replaced: Totals, stored: Totals) -> Totals {
        let size = match self {
            Self::AtLeast => replaced.size.saturating_sub(stored.size).max(0),
            Self::Exactly => 0,
        };
        Totals { size, blocks: replaced.blocks.wrapping_sub(expected.blocks) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_another_client_has_added_meanwhile_is_added_again() {
        let totals = |size, blocks| Totals { size, blocks };
        let missed = |sizing: Sizing, replaced| sizing.missed(totals(10, 1), replaced, totals(20, 2));
        assert_eq!(missed(Sizing::AtLeast, totals(10, 1)), totals(0, 0));
        assert_eq!(missed(Sizing::AtLeast, totals(15, 4)), totals(0, 3));
        assert_eq!(missed(Sizing::AtLeast, totals(50, 4)), totals(30, 3));
        assert_eq!(missed(Sizing::Exactly, totals(50, 4)), totals(0, 3));
    }
}
