//! Asks one brick of each replica set what has changed between two snapshots.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::{BoxFuture, try_join_all};
use mortar_logic::snapshot::diff::VolumeDiff;
use mortar_logic::snapshot::past::{self, InodeDiff, PastQuestion};
use mortar_types::{Errno, Fops, Gfid};
use serde::de::DeserializeOwned;

/// The most inodes in one question.
const INODES_ASKED: usize = 2048;

/// A brick that holds both snapshots.
pub struct SetView {
    /// Its view of the older snapshot, or of the newer one if the set `is_new`.
    pub view: Arc<dyn Fops>,
    /// The older snapshot has nothing on this set.
    pub is_new: bool,
}

/// `until`: the number of the newer snapshot. EIO: a brick no longer holds one of the two.
pub fn between(sets: Vec<SetView>, until: u64) -> BoxFuture<'static, Result<VolumeDiff, Errno>> {
    Box::pin(async move {
        let changed = try_join_all(sets.iter().map(|set| set.changed(until)).collect::<Vec<_>>()).await?;
        let mut asked: Vec<Gfid> = changed.into_iter().flatten().collect::<BTreeSet<_>>().into_iter().collect();
        let mut diff = VolumeDiff::default();
        while !asked.is_empty() {
            // Every set is asked about every inode: a file may have moved, and a set may lack a directory.
            for gfids in asked.chunks(INODES_ASKED) {
                let told = try_join_all(sets.iter().map(|set| set.describe(gfids, until)).collect::<Vec<_>>()).await?;
                for (gfid, inode) in told.into_iter().flat_map(|inodes| gfids.iter().zip(inodes)) {
                    let known = diff.inodes.entry(*gfid).or_default();
                    *known = std::mem::take(known).joined(inode);
                }
            }
            asked = diff.missing(&asked);
        }
        diff.fold_pieces();
        Ok(diff)
    })
}

impl SetView {
    async fn ask<A: DeserializeOwned>(&self, question: PastQuestion) -> Result<Vec<A>, Errno> {
        past::decode(&past::ask(&*self.view, &question).await?)
    }

    async fn changed(&self, until: u64) -> Result<Vec<Gfid>, Errno> {
        let (mut gfids, until) = (Vec::new(), Some(until).filter(|_| !self.is_new));
        loop {
            match self.ask(PastQuestion::Inodes { until, after: gfids.last().copied() }).await? {
                page if page.is_empty() => return Ok(gfids),
                page => gfids.extend::<Vec<Gfid>>(page),
            }
        }
    }

    async fn describe(&self, gfids: &[Gfid], until: u64) -> Result<Vec<InodeDiff>, Errno> {
        let mut inodes = Vec::new();
        while let Some(rest) = gfids.get(inodes.len()..).filter(|rest| !rest.is_empty()) {
            let page: Vec<InodeDiff> = self.ask(PastQuestion::Diff { gfids: rest.to_vec(), until }).await?;
            if page.is_empty() {
                return Err(Errno::EPROTO);
            }
            let with_before = |it: InodeDiff| InodeDiff { before: it.before.filter(|_| !self.is_new), ..it };
            inodes.extend(page.into_iter().map(with_before));
        }
        Ok(inodes)
    }
}
