//! An acknowledged item is in the set once, an item in doubt at most once, and nothing else is.

use std::collections::BTreeMap;

use super::{Breach, Findings};
use crate::ledger::{Answer, Call, Entry};

pub(super) fn judge(entries: &[Entry]) -> Findings {
    let mut findings = Vec::new();
    for audit in entries {
        let Answer::Items(items) = &audit.answer else { continue };
        let mut counts: BTreeMap<&String, usize> = BTreeMap::new();
        for item in items {
            *counts.entry(item).or_default() += 1;
        }
        for add in entries {
            let Call::Add(item) = &add.call else { continue };
            let count = counts.remove(item).unwrap_or(0);
            if count > 1 || (count == 0 && add.answer == Answer::Done) {
                findings.push((Breach::WrongData, format!("{audit}: {add} is there {count} times")));
            }
        }
        findings.extend(counts.keys().map(|item| (Breach::WrongData, format!("{audit}: no host has added {item:?}"))));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{entry, failed};
    use super::*;

    #[test]
    fn lost_doubled_and_torn_items_are_found() {
        for (items, faults) in
            [("sure", 0), ("sure doubt", 0), ("doubt", 1), ("sure sure", 1), ("sure doubt doubt", 1), ("sure dou", 1)]
        {
            let entries = [
                entry("a", 1.0, Call::Add("sure".into()), Answer::Done),
                entry("a", 2.0, Call::Add("doubt".into()), failed()),
                entry("b", 3.0, Call::Audit, Answer::Items(items.split(' ').map(str::to_owned).collect())),
            ];
            assert_eq!(judge(&entries).len(), faults, "{items}");
        }
    }
}
