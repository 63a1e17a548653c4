//! Keeps mappings current.
//!
//! Before a read, the kernel asks for attributes that have expired, which renews the bricks' promise to recall the file. It
//! asks nothing before an access to a mapped page, and does not tell which files are mapped. So the mount renews the
//! promise for the pages of every open file, until that has cost as much as reading them again. Then it drops them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use mortar_types::{Context, Errno, PROMISED_FOR};

use super::Bridge;
use crate::nodes::{FileHandle, NodeId};

/// Reading so many bytes costs about as much as one renewal.
const BYTES_PER_RENEWAL: u64 = 256 << 10;
const FILES_AT_A_TIME: usize = 32;

impl Bridge {
    /// Runs for as long as the mount.
    pub(crate) async fn keep_mappings_current(&self) {
        // Two periods end well within a promise.
        let period = self.config.attribute_timeout.max(PROMISED_FOR) / 5 * 2;
        let mut renewed = HashMap::<NodeId, Instant>::new();
        loop {
            let next_period = tokio::time::sleep(period);
            // One deadline for all, so that files on a stalled brick do not hold up the others.
            let deadline = Instant::now() + period / 2;
            let files = self.inodes.handles.one_of_each_file();
            let renewals = futures::stream::iter(files).map(|file| {
                let last = renewed.get(&file.node).copied();
                async move { Some((file.node, self.renew_or_drop(&file, period, deadline, last).await?)) }
            });
            let renewals: Vec<_> = renewals.buffer_unordered(FILES_AT_A_TIME).collect().await;
            renewed = renewals.into_iter().flatten().collect();
            next_period.await;
        }
    }

    /// Returns when the promise was renewed, if it was. `last`: the same for the period before.
    async fn renew_or_drop(
        &self,
        file: &FileHandle,
        period: Duration,
        deadline: Instant,
        last: Option<Instant>,
    ) -> Option<Instant> {
        let nodes = &self.inodes.nodes;
        let age = nodes.age_of_pages(file.node).filter(|age| *age >= period)?;
        let bytes = nodes.with_size(file.node, |size| size.bytes()).unwrap_or(0);
        let (ctx, asked) = (Context::default(), Instant::now());
        if asked < deadline && age.as_secs() / period.as_secs() <= bytes / BYTES_PER_RENEWAL {
            let stat =
                tokio::time::timeout(deadline - asked, self.volume.asked_by(&ctx).fstat(file.gfid, file.fd)).await;
            let is_unbroken = last.is_some_and(|last| last.elapsed() < self.inodes.trust.now().promised);
            match stat {
                Ok(Ok(stat)) if is_unbroken || nodes.has_told_times(file.node, &stat) => return Some(asked),
                // The handle has been closed meanwhile.
                Ok(Err(Errno::EBADF)) => return None,
                _ => {}
            }
        }
        self.pages.drop_all_later(nodes, file.node);
        None
    }
}
