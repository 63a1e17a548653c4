//! Reads from the other bricks of the replica set. A connection is made when it is needed, and ends when it is idle.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mortar_types::fop::Read;
use mortar_types::{Context, Dict, Errno, Fd, Fops, Gfid, Pid, Value, keys};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::tree::sums::OtherCopy;

/// A reader may be waiting, whose mount can ask another copy itself.
const ANSWERED_WITHIN: Duration = Duration::from_secs(4);
/// So long a connection is kept, and a brick that could not be reached is not tried again.
const KEPT_FOR: Duration = Duration::from_secs(8);

/// Connects to another brick of the volume.
#[async_trait::async_trait]
pub trait BrickDialer: Send + Sync + std::fmt::Debug {
    /// With `snapshot`, to its view of that.
    async fn connect(&self, brick_id: &str, snapshot: Option<u64>) -> Result<Arc<dyn Fops>, Errno>;
}

type Dialing = Arc<OnceCell<Result<Arc<dyn Fops>, Errno>>>;

/// A brick's id, and the number of a snapshot of it.
type Source = (String, Option<u64>);

#[derive(Default)]
pub(super) struct OtherCopies {
    pub(super) dialer: OnceLock<Arc<dyn BrickDialer>>,
    /// With the time at which each was begun.
    connections: Mutex<HashMap<Source, (Dialing, Instant)>>,
}

impl OtherCopies {
    /// A snapshot gives only bytes that fit its sums, or have none.
    pub(super) async fn read(
        &self,
        (brick_id, snapshot): (&str, Option<u64>),
        gfid: Gfid,
        range: &Range<u64>,
    ) -> Result<OtherCopy, Errno> {
        let dialer = self.dialer.get().ok_or(Errno::ENOTCONN)?;
        self.hang_up_old();
        let dialing = {
            let mut connections = self.connections.lock();
            Arc::clone(
                &connections
                    .entry((brick_id.to_owned(), snapshot))
                    .or_insert_with(|| (Arc::default(), Instant::now()))
                    .0,
            )
        };
        let (offset, size) = (range.start, (range.end - range.start) as u32);
        let xdata =
            Some(Dict::new().with(if snapshot.is_some() { keys::DAMAGED } else { keys::UNCHECKED }, Value::Int(1)));
        let asking = async {
            let brick = dialing.get_or_init(|| dialer.connect(brick_id, snapshot)).await.clone()?;
            let request = Read { gfid, fd: Fd::ANONYMOUS, offset, size, flags: 0, xdata };
            brick.fop(&Context::internal(Pid::SELF_HEAL_DAEMON), request).await.map_err(|failure| failure.errno)
        };
        let reply = tokio::time::timeout(ANSWERED_WITHIN, asking).await.map_err(|_| Errno::ETIMEDOUT)??;
        let is_vouched = reply.xdata.is_some_and(|xdata| xdata.get_i64(keys::UNCHECKED) == Some(1));
        Ok(OtherCopy { offset, bytes: reply.data, size: Some(reply.stat.size), is_vouched })
    }

    pub(super) fn hang_up_old(&self) {
        self.connections.lock().retain(|_, (_, begun)| begun.elapsed() < KEPT_FOR);
    }
}
