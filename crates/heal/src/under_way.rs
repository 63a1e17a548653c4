//! Which files clients are working on.
//!
//! A client marks a file as dirty before it writes, keeps its lock, and takes the mark back when it has not written for a
//! second. If a healer asked for the lock, the client would have to sync the file and give the lock up. So a mark counts
//! as left behind only if it stays, and no client that holds the lock accounts for it and goes on writing.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_types::{Dict, Gfid, Timespec, Value, keys};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::look::CopyState;
use crate::set::Session;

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
    pub async fn among(&self, session: &Session<'_>, dirty: BTreeSet<Gfid>) -> BTreeSet<Gfid> {
        let mut under_way = self.note(dirty.clone());
        let older: Vec<Gfid> = dirty.difference(&under_way).copied().collect();
        let look = |gfid| async move { (gfid, self.is_written(session, gfid).await) };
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

    /// Whether every copy has one mark and one lock, and the file has changed since the last look. A client that is
    /// stopped keeps its lock too.
    async fn is_written(&self, session: &Session<'_>, gfid: Gfid) -> bool {
        let count_locks = Dict::new().with(keys::INODELK_DOM_COUNT, Value::str(session.set.name.clone()));
        let looks = session.look_asking(gfid, session.there, count_locks).await;
        let is_in_use = |copy: &CopyState| {
            copy.counters.dirty == Changelog::in_slot(Slot::Data, 1)
                && copy.xattrs.get_i64(keys::INODELK_COUNT).is_some_and(|locks| locks > 0)
        };
        if !session.there.iter().all(|child| looks.get(child).is_some_and(is_in_use)) {
            return false;
        }
        let mtime = looks.first().map(|copy| copy.stat.mtime);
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
