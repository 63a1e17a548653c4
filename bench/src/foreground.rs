//! An application at work at a steady pace, and how long each of its operations takes.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::work::deliver;

/// Time between the starts of two rounds. It is far from saturation, so latencies measure the volume and not a queue.
const PACE: Duration = Duration::from_millis(10);
/// Number of messages that are created in advance for reading.
const MESSAGES: usize = 500;
const MESSAGE_BYTES: usize = 8192;

/// Latencies by operation.
#[derive(Serialize, Deserialize)]
pub(crate) struct Latencies(pub(crate) BTreeMap<String, Latency>);

#[derive(Serialize, Deserialize)]
pub(crate) struct Latency {
    pub(crate) count: usize,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
}

/// Delivers, reads and looks at messages below `folder` until the file `stop` exists.
pub(crate) fn run(folder: &Path, stop: &Path) -> Result<Latencies> {
    fs::create_dir_all(folder)?;
    let message = |number: usize| folder.join(format!("message{}", number % MESSAGES));
    let content = vec![b'm'; MESSAGE_BYTES];
    for number in 0..MESSAGES {
        fs::write(message(number), &content)?;
    }
    let mut samples: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let mut timed = |name, work: &mut dyn FnMut() -> Result<()>| -> Result<()> {
        let start = Instant::now();
        work()?;
        samples.entry(name).or_default().push(u64::try_from(start.elapsed().as_micros())?);
        Ok(())
    };
    let mut next = Instant::now();
    for round in 0_usize.. {
        if stop.exists() {
            break;
        }
        // Use a scattered order: reading a folder in order would benefit from read-ahead.
        let (one, other) = (message(round * 7919), message(round * 104_729 + 1));
        timed("stat", &mut || Ok(fs::symlink_metadata(&one).map(drop)?))?;
        timed("read", &mut || Ok(fs::read(&other).map(drop)?))?;
        timed("append", &mut || Ok(OpenOptions::new().append(true).open(&one)?.write_all(b"x")?))?;
        if round % 4 == 0 {
            timed("deliver", &mut || deliver_and_remove(folder))?;
        }
        next = (next + PACE).max(Instant::now());
        std::thread::sleep(next - Instant::now());
    }
    Ok(Latencies(samples.into_iter().map(|(name, latencies)| (name.to_owned(), Latency::of(latencies))).collect()))
}

/// Delivers a message and removes it, so that the next delivery can use the same name.
fn deliver_and_remove(folder: &Path) -> Result<()> {
    let place = folder.join("new");
    deliver(&folder.join("tmp"), &place)?;
    Ok(fs::remove_file(&place)?)
}

impl Latency {
    fn of(mut samples: Vec<u64>) -> Self {
        samples.sort_unstable();
        let at = |percent: usize| samples.get(samples.len() * percent / 100).copied().unwrap_or(0);
        Self { count: samples.len(), p50_us: at(50), p99_us: at(99) }
    }
}
