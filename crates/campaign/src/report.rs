//! What a campaign has run and found, as text and as JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

use anyhow::{Result, bail};
use serde::Serialize;

use crate::plan::Timing;
use crate::round::Outcome;
use crate::setup::{Setup, word};

#[derive(Debug, Serialize)]
pub struct Report {
    pub(crate) seed: u64,
    pub(crate) rounds: Vec<Row>,
    /// Why the campaign could not go on.
    pub(crate) broken_off: Option<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Row {
    pub(crate) round: u32,
    pub(crate) setup: Setup,
    pub(crate) pair: [&'static str; 2],
    pub(crate) timing: Timing,
    pub(crate) works: Vec<&'static str>,
    /// From the campaign's start to the round's end.
    pub(crate) seconds: u64,
    /// The command that replays the round.
    pub(crate) again: String,
    pub(crate) logs: Option<PathBuf>,
    #[serde(flatten)]
    pub(crate) outcome: Outcome,
}

impl Report {
    /// Whether all promises have held.
    ///
    /// # Errors
    /// When the campaign was broken off before it found a fault.
    pub fn verdict(&self) -> Result<bool> {
        let all_hold = self.failures().next().is_none();
        if all_hold && self.broken_off.is_some() {
            bail!("the campaign was broken off");
        }
        Ok(all_hold)
    }

    pub(crate) fn failures(&self) -> impl Iterator<Item = &Row> {
        self.rounds.iter().filter(|row| !row.outcome.faults.is_empty())
    }
}

impl Row {
    fn result(&self) -> &'static str {
        match (self.outcome.faults.is_empty(), self.outcome.declined.is_empty()) {
            (false, _) => "FAILED",
            (true, false) => "holds, declined",
            (true, true) => "holds",
        }
    }
}

/// The start of a text, on one line.
fn excerpt(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(300).collect()
}

/// The result, with the first fault of each kind.
impl fmt::Display for Row {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Outcome { operations, in_doubt, declined, faults } = &self.outcome;
        write!(out, "round {}: {} ({operations} operations, {in_doubt} in doubt)", self.round, self.result())?;
        for reason in declined {
            write!(out, "\n  {}", excerpt(reason))?;
        }
        let mut kinds = BTreeMap::new();
        for fault in faults {
            kinds.entry((fault.breach, &fault.subject)).or_insert((0, &fault.seen)).0 += 1;
        }
        for ((breach, subject), (count, first)) in kinds {
            write!(out, "\n  {breach:?} in {subject} ({count}): {}", excerpt(first))?;
        }
        match &self.logs {
            Some(logs) => write!(out, "\n  logs:  {}\n  again: {}", logs.display(), self.again),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "round  {:33}  {:15}  {:15}  timing  result", "cluster", "first", "second")?;
        for row @ Row { round, setup, pair: [first, second], timing, .. } in &self.rounds {
            writeln!(out, "{round:5}  {setup:33}  {first:15}  {second:15}  {:6}  {}", word(timing), row.result())?;
        }
        for row in self.failures() {
            writeln!(out, "\n{row}")?;
        }
        let pairs: BTreeSet<_> = self.rounds.iter().map(|row| BTreeSet::from(row.pair)).collect();
        write!(out, "\nseed {}, {} rounds, {} different pairs: ", self.seed, self.rounds.len(), pairs.len())?;
        match (&self.broken_off, self.failures().count()) {
            (Some(reason), failed) => write!(out, "{failed} failed, and broken off: {reason}"),
            (None, 0) => write!(out, "all hold"),
            (None, failed) => write!(out, "{failed} failed"),
        }
    }
}
