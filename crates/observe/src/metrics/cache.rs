//! Hits and misses of a process's cache of small files.

use std::sync::atomic::{AtomicU64, Ordering};

/// The counters of this process. A mount keeps them across graph switches.
pub static CACHE: Cache = Cache { hits: AtomicU64::new(0), misses: AtomicU64::new(0) };

#[derive(Debug)]
pub struct Cache {
    hits: AtomicU64,
    misses: AtomicU64,
}

impl Cache {
    pub fn hit(&self) {
        self.hits.fetch_add(1, Ordering::Relaxed);
    }

    pub fn miss(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    pub fn hits(&self) -> u64 {
        self.hits.load(Ordering::Relaxed)
    }

    pub fn misses(&self) -> u64 {
        self.misses.load(Ordering::Relaxed)
    }
}
