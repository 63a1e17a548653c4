//! The intervals of `volume profile`: what each brick has counted since this node was last asked.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use mortar_api::metrics::{Counted, FileCount};
use mortar_api::profile::{ProfileAction, Stats};
use mortar_api::volume::BrickRef;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// What a brick process has counted since its start.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct CountedBrick {
    pub age_s: u64,
    pub counted: Counted,
    pub files: Vec<FileCount>,
}

/// Where the intervals of each brick began, by its volume and name.
#[derive(Default)]
pub(crate) struct Intervals(Mutex<HashMap<(String, BrickRef), Begin>>);

struct Begin {
    /// The counters at the last `clear`, which are subtracted from the cumulative figures.
    zero: Counted,
    zero_at: Option<Instant>,
    number: u64,
    at: Instant,
    counted: Counted,
}

impl Intervals {
    pub(crate) fn take(&self, volume: &str, brick: &BrickRef, now: &CountedBrick, action: ProfileAction) -> Stats {
        let mut begins = self.0.lock();
        let began = Instant::now().checked_sub(Duration::from_secs(now.age_s)).unwrap_or_else(Instant::now);
        let fresh =
            || Begin { zero: Counted::default(), zero_at: None, number: 0, at: began, counted: Counted::default() };
        let begin = begins.entry((volume.to_owned(), brick.clone())).or_insert_with(fresh);
        if now.counted.calls() < begin.counted.calls() {
            // The brick has restarted, and its counters began at zero again.
            *begin = Begin { number: begin.number, ..fresh() };
        }
        let stats = Stats {
            cumulative: now.counted.since(&begin.zero),
            cumulative_s: begin.zero_at.unwrap_or(began).elapsed().as_secs(),
            interval_number: begin.number,
            interval: now.counted.since(&begin.counted),
            interval_s: begin.at.elapsed().as_secs(),
        };
        match action {
            ProfileAction::Clear => {
                (begin.zero, begin.zero_at) = (now.counted.clone(), Some(Instant::now()));
                (begin.number, begin.at, begin.counted) = (0, Instant::now(), now.counted.clone());
            }
            ProfileAction::Info { peek: false } => {
                (begin.number, begin.at, begin.counted) = (begin.number + 1, Instant::now(), now.counted.clone());
            }
            _ => {}
        }
        stats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(reads: u64) -> CountedBrick {
        let counted = Counted { bytes_read: reads, ..Counted::default() };
        CountedBrick { age_s: 60, counted, files: Vec::new() }
    }

    #[test]
    fn bricks_with_the_same_path_are_counted_apart() {
        let intervals = Intervals::default();
        let bricks = ["gfs1", "gfs2"].map(|host| BrickRef { host: host.to_owned(), path: "/srv/gfs/imap0".to_owned() });
        for (brick, reads) in bricks.iter().zip([7, 9]) {
            intervals.take("imap0", brick, &counted(reads), ProfileAction::Clear);
        }
        let read = |brick| {
            intervals.take("imap0", brick, &counted(10), ProfileAction::Info { peek: true }).cumulative.bytes_read
        };
        assert_eq!(bricks.each_ref().map(read), [3, 1]);
    }
}
