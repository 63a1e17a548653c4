//! The report on a replica set's sweep, in the API's types.

use futures::future::join_all;
use mortar_api::heal::{BrickProgress, FileProgress, NodeProgress};
use mortar_types::{ChildSet, FileType, Gfid};

use crate::calls::nameless;
use crate::progress::{Copying, Progress};
use crate::{Calls, Healable};

/// The number of waiting inodes whose size is looked up.
const SAMPLE: usize = 64;

pub(super) async fn report(set: &dyn Healable, progress: &Progress) -> NodeProgress {
    let now = progress.tally();
    let session = Calls::new(set);
    let under_way: u64 = now.copying.iter().map(|file| file.size.saturating_sub(file.done)).sum();
    let waiting = now.pending_entries.saturating_sub(now.copying.len() as u64);
    let bytes_left = under_way + average_bytes(&session, &progress.sample(SAMPLE)).await * waiting;
    let files = join_all(now.copying.iter().map(|file| describe(&session, *file))).await;
    let bricks = now.pending_by_child.iter().map(|(child, pending)| BrickProgress {
        brick: set.children()[*child].name().to_owned(),
        pending_entries: *pending,
    });
    let eta_s = eta_s([(now.pending_entries, now.entries_per_s), (bytes_left, now.bytes_per_s)]);
    NodeProgress {
        host: String::new(),
        running: now.running,
        healed_entries: now.healed_entries,
        failed_entries: now.failed_entries,
        pending_entries: now.pending_entries,
        bytes_copied: now.bytes_copied,
        elapsed_ms: now.elapsed_ms,
        entries_per_s: now.entries_per_s,
        bytes_per_s: now.bytes_per_s,
        bytes_left,
        eta_s: eta_s.filter(|_| now.running),
        bricks: bricks.collect(),
        files,
    }
}

/// Merges the reports of a node's replica sets, which are healed concurrently.
pub(super) fn together(reports: Vec<NodeProgress>) -> NodeProgress {
    reports.into_iter().fold(NodeProgress::default(), |mut total, one| {
        total.running |= one.running;
        total.healed_entries += one.healed_entries;
        total.failed_entries += one.failed_entries;
        total.pending_entries += one.pending_entries;
        total.bytes_copied += one.bytes_copied;
        total.elapsed_ms = total.elapsed_ms.max(one.elapsed_ms);
        total.entries_per_s += one.entries_per_s;
        total.bytes_per_s += one.bytes_per_s;
        total.bytes_left += one.bytes_left;
        total.eta_s = total.eta_s.max(one.eta_s);
        total.bricks.extend(one.bricks);
        total.files.extend(one.files);
        total
    })
}

/// The average file size of the sampled inodes, each asked of a child whose index lists it.
async fn average_bytes(session: &Calls<'_>, sample: &[(Gfid, ChildSet)]) -> u64 {
    let size = |(gfid, children): &(Gfid, ChildSet)| {
        let (gfid, child) = (*gfid, children.first());
        async move {
            let stat = session.call(child?, nameless(gfid, None)).await.ok()?.stat;
            Some(if stat.file_type() == Some(FileType::Regular) { stat.size } else { 0 })
        }
    };
    let sizes: Vec<u64> = join_all(sample.iter().map(size)).await.into_iter().flatten().collect();
    sizes.iter().sum::<u64>() / sizes.len().max(1) as u64
}

async fn describe(session: &Calls<'_>, file: Copying) -> FileProgress {
    let mut found = None;
    for child in session.all().iter() {
        found = session.path(child, file.gfid).await;
        if found.is_some() {
            break;
        }
    }
    let path = found.map(|path| String::from_utf8_lossy(&path).into_owned());
    FileProgress { gfid: file.gfid.to_string(), path, bytes_done: file.done, bytes: file.size }
}

/// The seconds until all is healed: the longest of the pairs (amount left, rate per second). `None` if some amount is
/// left and its rate is still 0.
fn eta_s(left: [(u64, u64); 2]) -> Option<u64> {
    left.into_iter()
        .filter(|(left, _)| *left > 0)
        .map(|(left, per_s)| left.checked_div(per_s))
        .try_fold(0, |eta, one| one.map(|one| u64::max(eta, one)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slower_of_entries_and_bytes_says_when_all_is_healed() {
        assert_eq!(eta_s([(100, 10), (1000, 10)]), Some(100));
        assert_eq!(eta_s([(100, 10), (0, 0)]), Some(10));
        assert_eq!(eta_s([(100, 10), (1000, 0)]), None);
    }
}
