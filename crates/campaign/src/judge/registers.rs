//! A read returns the last acknowledged write, a later one, or one that is in doubt. A register has one writer.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{Breach, Findings};
use crate::clock::Seconds;
use crate::ledger::{Answer, Call, Entry};
use crate::setup::GLUSTERFS_CLIENT;

/// `lag` is how old the data may be that a host reads of another host's register during the events.
pub(super) fn judge(entries: &[Entry], lag: Seconds) -> Findings {
    let mut writes: BTreeMap<&String, Vec<(u64, &Entry)>> = BTreeMap::new();
    for entry in entries {
        if let Call::Write(key, value) = &entry.call {
            writes.entry(key).or_default().push((*value, entry));
        }
    }
    let mut findings = Vec::new();
    for read in entries {
        let mut check = |key: &String, value, lag| {
            if let Some(reason) = objection(writes.get(key).map_or(&[], Vec::as_slice), read, value, lag) {
                findings.push((Breach::WrongData, format!("{read}: {key} is {value}, {reason}")));
            }
        };
        match (&read.call, &read.answer) {
            // GlusterFS's client keeps the pages of an open file for any time.
            (Call::Read(key), Answer::Value(value)) if read.host == GLUSTERFS_CLIENT => {
                check(key, *value, Seconds::INFINITY);
            }
            (Call::Read(key), Answer::Value(value)) => check(key, *value, lag),
            (_, Answer::Registers(values)) => {
                for key in writes.keys().copied().chain(values.keys()).collect::<BTreeSet<_>>() {
                    check(key, values.get(key).copied().unwrap_or(0), 0.0);
                }
            }
            _ => {}
        }
    }
    findings
}

/// The writes in doubt that stand for what GlusterFS's client may have lost in a blackout. Its fsync does not notice a
/// loss, and succeeds for a directory if any subvolume answers. A rename may be left with both names, which are bits.
pub(crate) fn unreported_losses(entries: &[Entry], blackouts: &[Range<Seconds>]) -> Vec<Entry> {
    let (mut values, mut losses) = (BTreeMap::new(), Vec::new());
    for entry in entries.iter().filter(|entry| entry.host == GLUSTERFS_CLIENT && entry.answer == Answer::Done) {
        let Call::Write(key, value) = &entry.call else { continue };
        let before = values.insert(key, *value).unwrap_or(0);
        if blackouts.iter().any(|blackout| entry.began < blackout.end && blackout.start < entry.ended) {
            losses.extend([before, before | value].map(|left| Entry {
                call: Call::Write(key.clone(), left),
                answer: Answer::Failed("a loss that is not reported".to_owned()),
                ..entry.clone()
            }));
        }
    }
    losses
}

/// Why `read` may not return `value`. `writes` are in their order.
fn objection(writes: &[(u64, &Entry)], read: &Entry, value: u64, lag: Seconds) -> Option<String> {
    let must_show = |write: &Entry| {
        write.answer == Answer::Done && write.ended + if write.host == read.host { 0.0 } else { lag } < read.began
    };
    let last = writes.iter().rposition(|(_, write)| must_show(write));
    let is_possible = writes.iter().enumerate().any(|(at, (written, write))| {
        *written == value && write.began < read.ended && (Some(at) >= last || write.answer != Answer::Done)
    });
    match last {
        _ if is_possible => None,
        Some(last) => Some(format!("after {}", writes[last].1)),
        None => (value != 0).then(|| "which no host has written".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{entry, failed};
    use super::*;

    fn write(at: Seconds, value: u64, answer: Answer) -> Entry {
        entry("a", at, Call::Write("key".into(), value), answer)
    }

    fn audit(value: Option<u64>) -> Entry {
        entry("b", 9.0, Call::Audit, Answer::Registers(value.map(|value| ("key".into(), value)).into_iter().collect()))
    }

    #[test]
    fn what_is_lost_back_again_or_invented_is_found() {
        let (made, removed) = (write(1.0, 1, Answer::Done), write(2.0, 0, Answer::Done));
        assert_eq!(judge(&[made.clone(), audit(None)], 99.0).len(), 1);
        assert_eq!(judge(&[made.clone(), removed.clone(), audit(Some(1))], 99.0).len(), 1);
        assert_eq!(judge(&[audit(Some(1))], 99.0).len(), 1);
        assert_eq!(judge(&[made, removed, audit(None)], 0.0), []);
    }

    #[test]
    fn a_failed_write_takes_effect_late_or_never() {
        for (value, faults) in [(0, 1), (1, 0), (2, 0), (3, 0)] {
            let entries =
                [write(1.0, 1, failed()), write(2.0, 2, Answer::Done), write(3.0, 3, failed()), audit(Some(value))];
            assert_eq!(judge(&entries, 0.0).len(), faults, "{value}");
        }
    }

    #[test]
    fn only_a_write_of_glusterfs_during_a_blackout_may_be_lost_without_an_error() {
        for (host, blackout, faults) in
            [(GLUSTERFS_CLIENT, 2.2..4.0, 0), (GLUSTERFS_CLIENT, 3.0..4.0, 1), ("a", 2.2..4.0, 1)]
        {
            let write = |at, value| Entry { host: host.to_owned(), ..write(at, value, Answer::Done) };
            let mut entries = vec![write(1.0, 1), write(2.0, 2), audit(Some(1))];
            entries.extend(unreported_losses(&entries, &[blackout]));
            assert_eq!(judge(&entries, 0.0).len(), faults, "{host}");
        }
    }

    #[test]
    fn only_another_host_may_read_old_data_and_only_for_a_while() {
        for (host, at, faults) in [("a", 2.0, 1), ("b", 2.0, 0), ("b", 4.0, 1)] {
            let read = entry(host, at, Call::Read("key".into()), Answer::Value(0));
            assert_eq!(judge(&[write(1.0, 1, Answer::Done), read], 2.0).len(), faults, "{host} at {at}");
        }
    }
}
