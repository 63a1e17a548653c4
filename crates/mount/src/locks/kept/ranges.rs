//! The ranges of one inode that may be kept: what the bricks hold there, and what the owner has.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mortar_types::PROMISED_FOR;
use mortar_types::fop::LockType;

use crate::kernel::request::Lock;
use crate::nodes::FileHandle;

/// Surplus that is unused for this long is released: if this mount's process were stopped, other clients would wait
/// for it.
pub(super) const UNUSED_FOR: Duration = Duration::from_millis(100);
/// A recall costs a message for each range.
const RANGES_MAX: usize = 32;

const WRITE: u32 = LockType::Write.raw();
const UNLOCK: u32 = LockType::Unlock.raw();

#[derive(Clone, Debug)]
pub(super) struct KeptRange {
    /// What the owner has, which may be an unlock.
    pub(super) lock: Lock,
    pub(super) file: Arc<FileHandle>,
    kind_on_bricks: u32,
    /// When the bricks' permission ends.
    until: Instant,
    /// When the owner has last had all that the bricks hold.
    used: Instant,
}

impl KeptRange {
    pub(super) const fn has_surplus(&self) -> bool {
        self.lock.kind != self.kind_on_bricks
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.until <= now || self.has_surplus() && self.used + UNUSED_FOR <= now
    }

    /// Whether the owner of `lock` can have that kind of lock here without asking.
    fn allows(&self, lock: &Lock, now: Instant) -> bool {
        let is_enough = lock.kind == UNLOCK || lock.kind == self.kind_on_bricks || self.kind_on_bricks == WRITE;
        is_enough && (self.lock.owner, self.lock.fh) == (lock.owner, lock.fh) && now < self.until
    }

    /// How many bytes of `lock` lie in this range.
    fn shares(&self, lock: &Lock) -> u64 {
        (self.lock.end.min(lock.end) + 1).saturating_sub(self.lock.start.max(lock.start))
    }
}

/// The ranges of one owner do not overlap.
#[derive(Debug, Default)]
pub(super) struct KeptRanges(Vec<KeptRange>);

impl KeptRanges {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a lock for which [`Self::make_way`] was called at `asked`.
    pub(super) fn keep(&mut self, lock: &Lock, file: &Arc<FileHandle>, asked: Instant) {
        debug_assert!(
            self.0.iter().all(|range| range.lock.owner != lock.owner || range.shares(lock) == 0),
            "the ranges of one owner do not overlap"
        );
        if lock.kind != UNLOCK && self.0.len() < RANGES_MAX {
            let (file, until) = (Arc::clone(file), asked + PROMISED_FOR);
            self.0.push(KeptRange { lock: *lock, file, kind_on_bricks: lock.kind, until, used: asked });
        }
    }

    /// See [`super::KeptLocks::set_alone`].
    pub(super) fn set(&mut self, lock: &Lock, held: &[Lock], now: Instant) -> bool {
        let allowed =
            |part: &Lock| self.0.iter().filter(|it| it.allows(lock, now)).map(|it| it.shares(part)).sum::<u64>();
        let covers = |part: &Lock| part.start + allowed(part) > part.end;
        let is_possible = match lock.kind {
            UNLOCK => allowed(lock) > 0 && held.iter().filter(|part| part.kind != UNLOCK).all(covers),
            _ => covers(lock),
        };
        if !is_possible || self.0.len() > RANGES_MAX {
            return false;
        }
        for mut range in self.cut(lock) {
            if !range.has_surplus() {
                range.used = now;
            }
            range.lock.kind = lock.kind;
            self.0.push(range);
        }
        true
    }

    /// Removes what a request to the bricks replaces or may meet. Returns those parts that it does not release itself.
    pub(super) fn make_way(&mut self, lock: &Lock) -> Vec<KeptRange> {
        let mut parts = self.cut(lock);
        if lock.kind == UNLOCK {
            return Vec::new();
        }
        parts.extend(self.take(|range| range.shares(lock) > 0 && [lock.kind, range.kind_on_bricks].contains(&WRITE)));
        parts
    }

    pub(super) fn take(&mut self, which: impl Fn(&KeptRange) -> bool) -> Vec<KeptRange> {
        self.0.extract_if(.., |range| which(range)).collect()
    }

    /// Removes and returns what the owner of `lock` keeps within it.
    fn cut(&mut self, lock: &Lock) -> Vec<KeptRange> {
        let mut parts = self.take(|range| range.lock.owner == lock.owner && range.shares(lock) > 0);
        for part in &mut parts {
            if part.lock.start < lock.start {
                self.0.push(KeptRange { lock: Lock { end: lock.start - 1, ..part.lock }, ..part.clone() });
                part.lock.start = lock.start;
            }
            if part.lock.end > lock.end {
                self.0.push(KeptRange { lock: Lock { start: lock.end + 1, ..part.lock }, ..part.clone() });
                part.lock.end = lock.end;
            }
        }
        parts
    }
}
