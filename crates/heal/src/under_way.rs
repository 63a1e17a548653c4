//! Which files clients are working on.
//!
//! A client marks a file as dirty before it writes, keeps its lock, and takes the mark back when it has not written for a
//! second. If a healer asked for the lock, the client would have to sync the file and give the lock up. So a mark counts
//! as left behind only if it stays, and no client that holds the lock accounts for it and goes on writing.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use mortar_types::{Gfid, Timespec};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Healable;

/// How long a mark may stay before its file is looked at.
const CHANGE_LASTS: Duration = Duration::from_secs(2);
const LOOKS_AT_ONCE: usize = 16;

/// The files that are dirty.
#[derive(Default)]
pub struct UnderWay(Mutex<HashMap<Gfid, DirtyFile>>);

struct DirtyFile {
    /// When the mark was first seen.
    since: Instant,
    /// The time of the last write, when the file was last looked at.
    mtime: Option<Timespec>,
}

impl UnderWay {
    /// Takes all files that are dirty now and whose copies accuse no other. Returns those that clients are working on.
    pub async fn among(&self, set: &dyn Healable, dirty: BTreeSet<Gfid>) -> BTreeSet<Gfid> {
        let mut under_way = self.note(dirty.clone());
        let older: Vec<Gfid> = dirty.difference(&under_way).copied().collect();
        let look = |gfid| async move { (gfid, self.is_written(set, gfid).await) };
        let looks: Vec<_> = stream::iter(older).map(look).buffer_unordered(LOOKS_AT_ONCE).collect().await;
        under_way.extend(looks.into_iter().filter_map(|(gfid, is_written)| is_written.then_some(gfid)));
        under_way
    }

    /// Notes all dirty files. Returns those that became dirty only a moment ago.
    fn note(&self, mut dirty: BTreeSet<Gfid>) -> BTreeSet<Gfid> {
        let mut seen = self.0.lock();
        seen.retain(|gfid, _| dirty.contains(gfid));
        let new = || DirtyFile { since: Instant::now(), mtime: None };
        dirty.retain(|gfid| seen.entry(*gfid).or_insert_with(new).since.elapsed() < CHANGE_LASTS);
        dirty
    }

    /// Whether a client that holds the lock has changed the file since the last look. One that is stopped keeps its lock
    /// too.
    async fn is_written(&self, set: &dyn Healable, gfid: Gfid) -> bool {
        let mtime @ Some(_) = set.written_at(gfid).await else { return false };
        self.0.lock().get_mut(&gfid).is_some_and(|file| std::mem::replace(&mut file.mtime, mtime) != mtime)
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
