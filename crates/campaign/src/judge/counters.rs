//! A lock has one owner, and the next owner sees what the last one wrote.

use std::collections::BTreeMap;

use super::{Breach, Findings};
use crate::clock::Seconds;
use crate::ledger::{Answer, Call, Entry};

/// An acknowledged step of a counter.
struct Step<'a> {
    host: &'a str,
    number: u64,
    from: Seconds,
    to: Seconds,
}

impl Step<'_> {
    fn describe(&self) -> String {
        format!("{} counted to {} under the lock at {:.3}..{:.3} s", self.host, self.number, self.from, self.to)
    }
}

#[derive(Default)]
struct Tally<'a> {
    steps: Vec<Step<'a>>,
    in_doubt: u64,
}

pub(super) fn judge(entries: &[Entry]) -> Findings {
    let mut tallies: BTreeMap<&String, Tally> = BTreeMap::new();
    for entry in entries {
        let Call::Count(name) = &entry.call else { continue };
        let tally = tallies.entry(name).or_default();
        match entry.answer {
            Answer::Counted { number, from, to } => tally.steps.push(Step { host: &entry.host, number, from, to }),
            Answer::Busy => {}
            _ => tally.in_doubt += 1,
        }
    }
    let mut findings = Vec::new();
    for (name, Tally { mut steps, in_doubt }) in tallies {
        steps.sort_by(|left, right| left.from.total_cmp(&right.from));
        for (earlier, later) in steps.iter().zip(steps.iter().skip(1)) {
            let overlap = later.from < earlier.to;
            if overlap || later.number <= earlier.number {
                let breach = if overlap { Breach::TwoOwners } else { Breach::WrongData };
                findings.push((breach, format!("{name}: {}, and {}", earlier.describe(), later.describe())));
            }
        }
        let possible = steps.iter().map(|step| step.number).max().unwrap_or(0)..=steps.len() as u64 + in_doubt;
        for audit in entries {
            let Answer::Counters(numbers) = &audit.answer else { continue };
            let number = numbers.get(name).copied().unwrap_or(0);
            if !possible.contains(&number) {
                findings.push((Breach::WrongData, format!("{audit}: {name} is {number}, not in {possible:?}")));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{breaches, entry, failed};
    use super::*;

    fn step(host: &str, number: u64, from: Seconds, to: Seconds) -> Entry {
        entry(host, from, Call::Count("c".into()), Answer::Counted { number, from, to })
    }

    #[test]
    fn two_owners_and_a_number_given_twice_are_found() {
        let beside_first = |second| breaches(judge(&[step("a", 1, 1.0, 4.0), second]));
        assert_eq!(beside_first(step("b", 2, 5.0, 6.0)), []);
        assert_eq!(beside_first(step("b", 1, 2.0, 3.0)), [Breach::TwoOwners]);
        assert_eq!(beside_first(step("b", 1, 5.0, 6.0)), [Breach::WrongData]);
    }

    #[test]
    fn the_last_number_has_all_acknowledged_steps_and_perhaps_the_failed_ones() {
        for (number, faults) in [(0, 1), (1, 0), (2, 0), (3, 1)] {
            let audit = entry("b", 9.0, Call::Audit, Answer::Counters([("c".into(), number)].into()));
            let entries = [step("a", 1, 1.0, 2.0), entry("a", 3.0, Call::Count("c".into()), failed()), audit];
            assert_eq!(judge(&entries).len(), faults, "{number}");
        }
    }
}
