//! Counts the entries that stay in a brick's index while no heal daemon runs. A running heal daemon reports them
//! itself.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// Younger entries are not counted: entries of clients' writes disappear within this time, and a heal begins within it.
const SETTLES: Duration = Duration::from_secs(8);
/// The largest number of entries that are read from the index.
const ENTRIES_MAX: usize = 10_000;

/// When each entry of the index was first seen.
#[derive(Default)]
pub(super) struct Waiting(HashMap<String, Instant>);

impl Waiting {
    pub(super) fn look(&mut self, brick: &Path) -> u64 {
        let index = brick.join(".glusterfs/indices/xattrop");
        let entries = std::fs::read_dir(index).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        // The file to which the others are links is always there.
        let names = names.filter(|name| !name.starts_with("xattrop-")).take(ENTRIES_MAX);
        let now = Instant::now();
        self.0 = names.map(|name| (name.clone(), self.0.get(&name).copied().unwrap_or(now))).collect();
        self.0.values().filter(|since| now.duration_since(**since) >= SETTLES).count() as u64
    }
}
