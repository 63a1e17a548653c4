//! Which files clients are working on.
//!
//! A client marks a file as dirty before it writes, keeps its lock, and takes the mark back when it has not written for a
//! second. If a healer asked for the lock, the client would give it up at once and wait for it before its next write.
//! Only a mark that stays was left by a client that died.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use mortar_types::Gfid;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a mark may stay before it counts as left behind.
const CHANGE_LASTS: Duration = Duration::from_secs(2);

/// When the dirty mark of each file was first seen.
#[derive(Default)]
pub struct UnderWay(Mutex<HashMap<Gfid, Instant>>);

impl UnderWay {
    /// Notes all files that are dirty now and whose copies accuse no other. Returns those that became dirty only a moment
    /// ago.
    pub(super) fn note(&self, mut dirty: BTreeSet<Gfid>) -> BTreeSet<Gfid> {
        let mut seen = self.0.lock();
        seen.retain(|gfid, _| dirty.contains(gfid));
        dirty.retain(|gfid| seen.entry(*gfid).or_insert_with(Instant::now).elapsed() < CHANGE_LASTS);
        dirty
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_mark_that_stays_was_left_behind_and_one_that_comes_again_is_new() {
        let (stays, comes) = (Gfid([1; 16]), Gfid([2; 16]));
        let under_way = UnderWay::default();
        let check = |dirty: &[Gfid], fresh: &[Gfid]| {
            assert_eq!(under_way.note(dirty.iter().copied().collect()).into_iter().collect::<Vec<_>>(), fresh);
        };
        check(&[stays, comes], &[stays, comes]);
        tokio::time::advance(Duration::from_secs(1)).await;
        check(&[stays], &[stays]);
        tokio::time::advance(Duration::from_secs(1)).await;
        check(&[stays, comes], &[comes]);
    }
}
