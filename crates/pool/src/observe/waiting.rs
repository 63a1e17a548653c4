//! Reads a brick's index of the inodes for which it accuses another brick. They are counted only while no heal daemon
//! runs, which would report them itself.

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
        let (names, now) = (indexed(brick).take(ENTRIES_MAX), Instant::now());
        self.0 = names.map(|name| (name.clone(), self.0.get(&name).copied().unwrap_or(now))).collect();
        self.0.values().filter(|since| now.duration_since(**since) >= SETTLES).count() as u64
    }
}

pub(super) fn is_any(brick: &Path) -> bool {
    indexed(brick).next().is_some()
}

fn indexed(brick: &Path) -> impl Iterator<Item = String> {
    let entries = std::fs::read_dir(brick.join(".glusterfs/indices/xattrop")).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    // The file to which the others are links is always there.
    names.filter(|name| !name.starts_with("xattrop-"))
}
