//! The costs of real programs, as tables and as JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use anyhow::Result;
use serde::Serialize;

use crate::report::median;
use crate::system::System;

#[derive(Clone, Copy, Serialize)]
pub(super) struct RunCost {
    pub(super) seconds: f64,
    /// From the client to the first server.
    pub(super) messages: f64,
    /// Known only on a link with a delay.
    pub(super) round_trips: Option<f64>,
    /// Of the whole machine.
    pub(super) processor_seconds: f64,
}

/// One of the figures of a cost.
type Figure = fn(&RunCost) -> Option<f64>;

/// The costs of one program, by system and round. A run that has failed is missing.
#[derive(Default)]
struct Runs(BTreeMap<System, BTreeMap<usize, RunCost>>);

impl Runs {
    fn median(&self, system: System, figure: Figure) -> Option<f64> {
        median(self.0.get(&system)?.values().filter_map(figure).collect())
    }

    /// How many times as fast as `other` Mortar is: the median of the rounds' ratios.
    fn gain(&self, other: System) -> Option<f64> {
        let (ours, theirs) = (self.0.get(&System::Mortar)?, self.0.get(&other)?);
        median(ours.iter().filter_map(|(round, ours)| Some(theirs.get(round)?.seconds / ours.seconds)).collect())
    }
}

/// The rows in the order in which they were first run.
#[derive(Default)]
pub(super) struct Costs(Vec<(&'static str, Runs)>);

impl Costs {
    pub(super) fn add(&mut self, row: &'static str, system: System, round: usize, cost: RunCost) {
        let at = self.0.iter().position(|(name, _)| *name == row).unwrap_or_else(|| {
            self.0.push((row, Runs::default()));
            self.0.len() - 1
        });
        self.0[at].1.0.entry(system).or_default().insert(round, cost);
    }

    pub(super) fn tables(&self) -> String {
        let figures: [(&str, usize, Figure); 4] = [
            ("seconds", 2, |cost| Some(cost.seconds)),
            ("messages to the first server", 0, |cost| Some(cost.messages)),
            ("round trips in a row", 0, |cost| cost.round_trips),
            ("processor seconds", 2, |cost| Some(cost.processor_seconds)),
        ];
        let systems: BTreeSet<System> = self.0.iter().flat_map(|(_, runs)| runs.0.keys().copied()).collect();
        let mut text = String::new();
        for (title, digits, figure) in figures {
            let cells = |runs: &Runs| systems.iter().map(|system| runs.median(*system, figure)).collect();
            text += &table(title, &systems, digits, self.0.iter().map(|(row, runs)| (*row, cells(runs))).collect());
        }
        let others: BTreeSet<System> = systems.into_iter().filter(|system| *system != System::Mortar).collect();
        let gains = |runs: &Runs| others.iter().map(|other| runs.gain(*other)).collect();
        let mut rows: Vec<_> = self.0.iter().map(|(row, runs)| (*row, gains(runs))).collect();
        rows.push(("geometric mean", others.iter().map(|other| self.mean_gain(*other)).collect()));
        text + &table("mortar's rate ÷ that of", &others, 2, rows)
    }

    /// `None` if a row is missing: the mean of the others would mislead.
    fn mean_gain(&self, other: System) -> Option<f64> {
        let sum: f64 = self.0.iter().map(|(_, runs)| runs.gain(other).map(f64::ln)).sum::<Option<f64>>()?;
        Some((sum / self.0.len() as f64).exp())
    }

    /// The cost of every run, by program, system and round.
    pub(super) fn json(&self) -> Result<String> {
        let rows: BTreeMap<_, BTreeMap<_, _>> = (self.0.iter())
            .map(|(row, runs)| (row, runs.0.iter().map(|(system, rounds)| (system.name(), rounds)).collect()))
            .collect();
        Ok(serde_json::to_string_pretty(&rows)?)
    }
}

/// Empty if no cell has a number.
fn table(title: &str, systems: &BTreeSet<System>, digits: usize, rows: Vec<(&str, Vec<Option<f64>>)>) -> String {
    if rows.iter().flat_map(|(_, cells)| cells).all(Option::is_none) {
        return String::new();
    }
    let mut text = format!("{title:<30}");
    text.extend(systems.iter().map(|system| format!("{:>12}", system.name())));
    for (row, cells) in rows {
        let _ = write!(text, "\n{row:<30}");
        let shown = |cell: Option<f64>| cell.map_or_else(|| "-".to_owned(), |number| format!("{number:.digits$}"));
        text.extend(cells.into_iter().map(|cell| format!("{:>12}", shown(cell))));
    }
    text + "\n\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_is_geometric_and_needs_every_program() {
        let mut costs = Costs::default();
        let mut add = |row, system, seconds| {
            costs.add(row, system, 0, RunCost { seconds, messages: 0.0, round_trips: None, processor_seconds: 0.0 });
        };
        for (row, theirs) in [("one", 2.0), ("two", 8.0)] {
            add(row, System::Mortar, 1.0);
            add(row, System::Glusterfs, theirs);
        }
        add("one", System::Moosefs, 3.0);
        assert!((costs.mean_gain(System::Glusterfs).unwrap() - 4.0).abs() < 1e-9);
        assert_eq!(costs.mean_gain(System::Moosefs), None);
        assert!(!costs.tables().contains("round trips"));
    }
}
