//! The judges: pure functions from what was recorded to the promises that it breaks.

pub(crate) mod bricks;
mod counters;
pub(crate) mod registers;
mod service;
mod sets;
pub(crate) mod terms;

use serde::Serialize;

use crate::ledger::Entry;
use crate::work::Work;
use terms::Terms;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) enum Breach {
    /// A value or a name that is lost, outdated or back again.
    WrongData,
    TwoOwners,
    CopiesDiffer,
    /// An error that the promises exclude.
    Error,
    LongWait,
    Hang,
    /// A heal, a job, a mount or a worker has failed or has not ended.
    Stuck,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Fault {
    pub(crate) breach: Breach,
    /// The work, or the step of the round.
    pub(crate) subject: String,
    pub(crate) seen: String,
}

/// What one judge has found.
type Findings = Vec<(Breach, String)>;

/// Judges the operations of all hosts in one work.
pub(crate) fn history(work: &Work, entries: &[Entry], terms: &Terms) -> Vec<Fault> {
    [
        registers::judge(entries, terms.read_lag),
        sets::judge(entries),
        counters::judge(entries),
        service::judge(work.traits, entries, terms),
    ]
    .into_iter()
    .flatten()
    .map(|(breach, seen)| Fault { breach, subject: work.name.to_owned(), seen })
    .collect()
}

#[cfg(test)]
mod fixture {
    use super::{Breach, Findings};
    use crate::ledger::{Answer, Call, Entry};

    /// An operation that takes half a second.
    pub(super) fn entry(host: &str, began: f64, call: Call, answer: Answer) -> Entry {
        Entry { host: host.to_owned(), began, ended: began + 0.5, call, answer }
    }

    pub(super) fn failed() -> Answer {
        Answer::Failed("EIO".to_owned())
    }

    pub(super) fn breaches(findings: Findings) -> Vec<Breach> {
        findings.into_iter().map(|(breach, _)| breach).collect()
    }
}
