//! What a host has asked of the volume, and what it was told: a file of JSON lines outside the volume.
//!
//! An operation is written when it begins and again when it ends, so the ledger also has those that never end.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::clock::{Clock, Seconds};

/// An operation in the judges' terms. A change includes the syncs that make it durable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Gives a register a value. Registers begin with 0.
    Write(String, u64),
    Read(String),
    /// Adds an item to the work's set.
    Add(String),
    /// Adds one to a counter under its lock.
    Count(String),
    /// A change that competes with those of other hosts, and whose effect is not judged.
    Attempt(String),
    /// Reads all that the work has left, when the volume is whole again.
    Audit,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Answer {
    Done,
    Value(u64),
    /// All registers; one that is left out is 0.
    Registers(BTreeMap<String, u64>),
    Items(Vec<String>),
    Counters(BTreeMap<String, u64>),
    /// The new number, and a span in which the host held the lock.
    Counted {
        number: u64,
        from: Seconds,
        to: Seconds,
    },
    /// Another host has the lock, or an attempt is refused.
    Busy,
    /// Contents that no host has written.
    Damaged(String),
    /// The operation is in doubt: it may take effect now, later or never.
    Failed(String),
    /// The operation has not ended.
    Pending,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) host: String,
    pub(crate) began: Seconds,
    pub(crate) ended: Seconds,
    pub(crate) call: Call,
    pub(crate) answer: Answer,
}

impl fmt::Display for Entry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {:?} at {:.3}..{:.3} s", self.host, self.call, self.began, self.ended)
    }
}

pub(crate) struct Ledger {
    file: File,
    host: String,
    clock: Clock,
    next: AtomicU64,
}

impl Ledger {
    pub(crate) fn create(path: &Path, host: &str, clock: Clock) -> Result<Self> {
        let file = File::options().append(true).create_new(true).open(path)?;
        Ok(Self { file, host: host.to_owned(), clock, next: AtomicU64::new(0) })
    }

    /// Performs and records an operation. Returns false if it has failed.
    pub(crate) fn record(&self, call: Call, perform: impl FnOnce() -> Result<Answer>) -> bool {
        let (id, began) = (self.next.fetch_add(1, Ordering::Relaxed), self.clock.now());
        let mut entry = Entry { host: self.host.clone(), began, ended: began, call, answer: Answer::Pending };
        self.append(id, &entry);
        entry.answer = perform().unwrap_or_else(|error| Answer::Failed(format!("{error:#}")));
        entry.ended = self.clock.now();
        self.append(id, &entry);
        !matches!(entry.answer, Answer::Failed(_))
    }

    fn append(&self, id: u64, entry: &Entry) {
        let line = serde_json::to_string(&(id, entry)).expect("an entry is plain data") + "\n";
        (&self.file).write_all(line.as_bytes()).expect("the ledger's disk takes a line");
    }
}

/// The last state of each operation.
pub(crate) fn read(path: &Path) -> Result<Vec<Entry>> {
    let text = fs::read_to_string(path)?;
    let whole_lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let mut entries = BTreeMap::new();
    for line in whole_lines {
        let (id, entry): (u64, Entry) = serde_json::from_str(line)?;
        entries.insert(id, entry);
    }
    Ok(entries.into_values().collect())
}
