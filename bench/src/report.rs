//! The table of medians and ratios.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use anyhow::Result;

use crate::system::System;
use crate::work::OPERATIONS;

/// Rates by system and operation, one for each round; NaN where it failed.
pub(crate) type Rates = BTreeMap<(System, &'static str), Vec<f64>>;

pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.retain(|value| !value.is_nan());
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

/// Median of a system's rates for one operation; `None` when it was not measured.
fn rate(rates: &Rates, system: System, operation: &'static str) -> Option<f64> {
    median(rates.get(&(system, operation))?.clone())
}

/// Median of the per-round ratios, so that only measurements taken right after each other are compared.
fn ratio(rates: &Rates, over: System, under: System, operation: &'static str) -> Option<f64> {
    let (over, under) = (rates.get(&(over, operation))?, rates.get(&(under, operation))?);
    median(over.iter().zip(under).map(|(over, under)| over / under).collect())
}

/// Operations as rows; the rate of each system that was measured, and Mortar's ratios to the others.
pub(crate) fn table(rates: &Rates) -> String {
    let systems: BTreeSet<System> = rates.keys().map(|(system, _)| *system).collect();
    let others: Vec<System> = systems.iter().copied().filter(|system| *system != System::Mortar).collect();
    let shown =
        |number: Option<f64>, digits| number.map_or_else(|| "-".to_owned(), |number| format!("{number:.digits$}"));
    let mut text = format!("{:<16}", "operation/s");
    text.extend(systems.iter().map(|system| format!("{:>12}", system.name())));
    text.extend(others.iter().map(|system| format!("{:>18}", format!("mortar:{}", system.name()))));
    text.push('\n');
    for operation in OPERATIONS {
        if systems.iter().all(|system| !rates.contains_key(&(*system, operation))) {
            continue;
        }
        let _ = write!(text, "{operation:<16}");
        text.extend(systems.iter().map(|system| format!("{:>12}", shown(rate(rates, *system, operation), 0))));
        for other in &others {
            let _ = write!(text, "{:>18}", shown(ratio(rates, System::Mortar, *other, operation), 2));
        }
        text.push('\n');
    }
    text.push_str("streams in MiB/s; medians over the rounds, of the ratios too\n");
    text
}

/// The medians by system and operation.
pub(crate) fn json(rates: &Rates) -> Result<String> {
    let mut medians: BTreeMap<&str, BTreeMap<&str, f64>> = BTreeMap::new();
    for (system, operation) in rates.keys() {
        if let Some(rate) = rate(rates, *system, operation) {
            medians.entry(system.name()).or_default().insert(operation, rate);
        }
    }
    Ok(serde_json::to_string_pretty(&medians)?)
}
