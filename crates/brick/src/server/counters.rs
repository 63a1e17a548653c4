//! What clients asked of the brick: calls by kind, their times and sizes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mortar_api::metrics::Counted;
use mortar_observe::metrics::{Traffic, names};
use mortar_types::{FopKind, Outcome, Reply};

use crate::store::may_be_of_the_disk;

#[derive(Default)]
pub(super) struct Counters {
    traffic: Traffic,
    /// Calls that failed because the disk did.
    io_errors: AtomicU64,
}

impl Counters {
    /// Counts a call that has been answered. Returns how long it took. `is_led`: its failure may be another brick's.
    pub(super) fn count(
        &self,
        kind: FopKind,
        tells_of_disk: bool,
        began: Option<Instant>,
        outcome: &Outcome<Reply>,
    ) -> Duration {
        match outcome {
            Ok(Reply::ReadReply(read)) => self.traffic.reads.count(read.data.len()),
            Err(failure) if tells_of_disk && may_be_of_the_disk(failure) => {
                self.io_errors.fetch_add(1, Ordering::Relaxed);
            }
            _ => {}
        }
        self.traffic.operations.end(kind.number(), began, outcome.is_err())
    }

    pub(super) fn written(&self, bytes: u64) {
        self.traffic.writes.count(usize::try_from(bytes).unwrap_or(usize::MAX));
    }

    pub(super) fn read(&self) -> Counted {
        let label = |number| FopKind::from_number(number).map_or("UNKNOWN", FopKind::label);
        self.traffic.read(label, vec![names::BRICK_IO_ERRORS.value(self.io_errors.load(Ordering::Relaxed))])
    }
}
