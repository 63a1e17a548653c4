//! What the last sweep of a replica set has left, for the pool's status: how much, for how long, and why.

use std::time::{Duration, Instant};

use mortar_api::status::{HealReport, HealSummary};
use mortar_types::Gfid;
use parking_lot::Mutex;

use crate::error::{Error, SplitBrain};
use crate::progress::Progress;
use crate::sweep::Summary;
use crate::{Calls, Healable};

/// The most files in split-brain that the status lists by name.
const NAMED_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Outcome(Mutex<Left>);

#[derive(Clone, Default)]
struct Left {
    healed: u64,
    bytes: u64,
    pending: u64,
    split_brain: u64,
    split: Vec<String>,
    stuck: u64,
    why: Option<String>,
    /// Since when some inodes are stuck and no sweep has healed anything.
    stuck_since: Option<Instant>,
}

impl Outcome {
    /// Records the result of a sweep.
    pub(super) async fn note(&self, set: &dyn Healable, summary: &Summary, progress: &Progress) {
        let is_split = |error: &Error| matches!(error, Error::SplitBrain(_));
        let split = summary.left.iter().filter(|(_, error)| is_split(error));
        let mut named = Vec::new();
        for (gfid, error) in split.clone().take(NAMED_MAX) {
            named.extend(names(set, *gfid, error).await);
        }
        named.truncate(NAMED_MAX);
        let stuck: Vec<&Error> = summary
            .left
            .iter()
            .map(|(_, error)| error)
            .filter(|error| !error.is_passing() && !is_split(error))
            .collect();
        let mut left = self.0.lock();
        left.healed += summary.healed as u64;
        left.bytes += progress.tally().bytes_copied;
        left.pending = summary.left.len() as u64;
        left.split_brain = split.count() as u64;
        left.split = named;
        left.stuck = stuck.len() as u64;
        left.why = stuck.first().map(ToString::to_string);
        left.stuck_since = match left.stuck_since {
            _ if stuck.is_empty() => None,
            Some(since) if summary.healed == 0 => Some(since),
            _ => Some(Instant::now()),
        };
    }

    pub(super) fn report(&self, progress: &Progress) -> HealReport {
        let (left, now) = (self.0.lock().clone(), progress.tally());
        let pending = if now.running { now.pending_entries } else { left.pending };
        let eta_s = (now.running && now.entries_per_s > 0).then(|| pending / now.entries_per_s.max(1));
        let stuck_for = left.stuck_since.map_or(Duration::ZERO, |since| since.elapsed());
        HealReport {
            volume: String::new(),
            runs: true,
            heal: HealSummary {
                pending,
                split_brain: left.split_brain,
                entries_per_s: if now.running { now.entries_per_s } else { 0 },
                bytes_per_s: if now.running { now.bytes_per_s } else { 0 },
                eta_s,
            },
            healed: left.healed,
            healed_bytes: left.bytes,
            stuck: left.stuck,
            stuck_ms: u64::try_from(stuck_for.as_millis()).unwrap_or(u64::MAX),
            why: left.why,
            split: left.split,
        }
    }
}

/// The paths of an inode in split-brain, in the form that commands accept. For a directory with names that lead to
/// different files, the paths of those names.
async fn names(set: &dyn Healable, gfid: Gfid, error: &Error) -> Vec<String> {
    let session = Calls::new(set);
    let mut found = None;
    for child in session.there.iter() {
        found = session.path(child, gfid).await;
        if found.is_some() {
            break;
        }
    }
    let path = found.map_or_else(|| format!("gfid:{gfid}"), |path| String::from_utf8_lossy(&path).into_owned());
    match error {
        Error::SplitBrain(SplitBrain::Names(names)) if path.starts_with('/') => {
            let directory = path.trim_end_matches('/');
            names.iter().map(|(name, _)| format!("{directory}/{}", String::from_utf8_lossy(name))).collect()
        }
        _ => vec![path],
    }
}

/// Merges the reports of a volume's replica sets.
pub(super) fn together(volume: &str, reports: impl Iterator<Item = HealReport>) -> HealReport {
    let none = HealReport { volume: volume.to_owned(), runs: true, ..HealReport::default() };
    reports.fold(none, |mut total, one| {
        total.heal.pending += one.heal.pending;
        total.heal.split_brain += one.heal.split_brain;
        total.heal.entries_per_s += one.heal.entries_per_s;
        total.heal.bytes_per_s += one.heal.bytes_per_s;
        total.heal.eta_s = total.heal.eta_s.max(one.heal.eta_s);
        total.healed += one.healed;
        total.healed_bytes += one.healed_bytes;
        total.stuck += one.stuck;
        total.stuck_ms = total.stuck_ms.max(one.stuck_ms);
        total.why = total.why.or(one.why);
        total.split.extend(one.split);
        total
    })
}
