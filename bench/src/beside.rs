//! Measures reads by an application on a brick's own machine: with a mount that reads the brick's files directly, and
//! with a mount that sends its reads to the brick process.

use std::fs::{File, OpenOptions};
use std::io::Read as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use mortar_testkit::lab::Host;
use rustix::fs::{Advice, OFlags, fadvise};

use crate::report::median;
use crate::system::System;

const BLOCK_BYTES: usize = 4096;
const IMAGE_BYTES: usize = 256 << 20;
const IMAGE_ON_BRICK: &str = "/srv/gfs/brick/image";
/// The two mount points on the brick's host, each with its mount options.
const MOUNTS: [(&str, &str); 2] = [("/run/itself", "rw"), ("/run/asks", "xlator-option=*-client-*.own-brick=off")];

/// What to measure.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct BesideOptions {
    /// Rounds; the table shows medians
    #[arg(long, default_value_t = 9)]
    rounds: u32,
}

/// How the file is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Kind {
    RandomWarm,
    RandomCold,
    StreamWarm,
    StreamCold,
}

impl Kind {
    const ALL: [(Self, &str, &str); 4] = [
        (Self::RandomWarm, "random-warm", "random read, 4 KiB, in the server's memory"),
        (Self::RandomCold, "random-cold", "on its disk"),
        (Self::StreamWarm, "stream-warm", "stream, MiB/s, in the server's memory"),
        (Self::StreamCold, "stream-cold", "on its disk"),
    ];
}

/// Measures and prints.
pub(crate) fn run(options: &BesideOptions, mortar: &Path, own: &Path) -> Result<()> {
    let lab = System::Mortar.start(mortar)?;
    let host = lab.host("gfs1");
    // With checksums every read goes through the brick. An older program has none to disable.
    host.ok("! gluster volume bitrot imap0 scrub status || gluster volume bitrot imap0 disable")?;
    for (place, options) in MOUNTS {
        host.ok(&format!("mkdir -p {place} && mount -t glusterfs -o '{options}' gfs1:/imap0 {place}"))?;
    }
    let [(itself, _), (asks, _)] = MOUNTS;
    host.ok(&format!("head -c {IMAGE_BYTES} /dev/urandom > {itself}/image && sync {itself}/image"))?;
    println!("| | itself | asks the brick | ratio |\n|---|---:|---:|---:|");
    for (_, kind, name) in Kind::ALL {
        let mut rates = Vec::new();
        for round in 0..options.rounds {
            // Alternate the order: the first measurement changes the state of the machine for the second.
            let (first, second) = if round % 2 == 0 { (itself, asks) } else { (asks, itself) };
            let one = rate(host, own, kind, first, round)?;
            let two = rate(host, own, kind, second, round)?;
            rates.push(if round % 2 == 0 { (one, two) } else { (two, one) });
        }
        let middle = |of: fn(&(f64, f64)) -> f64| median(rates.iter().map(of).collect()).unwrap_or(f64::NAN);
        println!("| {name} | {:.0} | {:.0} | {:.2} |", middle(|r| r.0), middle(|r| r.1), middle(|r| r.0 / r.1));
    }
    for (place, _) in MOUNTS {
        host.ok(&format!("umount {place}"))?;
    }
    Ok(())
}

fn rate(host: &Host, own: &Path, kind: &str, place: &str, seed: u32) -> Result<f64> {
    let said = host.ok(&format!("{} read-image {kind} {place}/image {seed}", own.display()))?;
    said.trim().parse().with_context(|| format!("{said:?} is no rate"))
}

/// Reads random blocks for a second and returns reads per second, or streams the file and returns MiB per second. The
/// mount's page cache is emptied first.
pub(crate) fn read(kind: Kind, image: &PathBuf, seed: usize) -> Result<f64> {
    for path in [image, &PathBuf::from(IMAGE_ON_BRICK)] {
        fadvise(File::open(path)?, 0, None, Advice::DontNeed)?;
    }
    if matches!(kind, Kind::RandomWarm | Kind::StreamWarm) {
        std::io::copy(&mut File::open(IMAGE_ON_BRICK)?, &mut std::io::sink())?;
    }
    let begun = Instant::now();
    let mut done = 0_usize;
    if matches!(kind, Kind::RandomWarm | Kind::RandomCold) {
        let direct = i32::try_from(OFlags::DIRECT.bits())?;
        let (image, mut block) = (OpenOptions::new().read(true).custom_flags(direct).open(image)?, [0; BLOCK_BYTES]);
        while begun.elapsed() < Duration::from_secs(1) {
            image.read_exact_at(&mut block, offset(seed, done))?;
            done += 1;
        }
        return Ok(done as f64 / begun.elapsed().as_secs_f64());
    }
    let (mut image, mut buffer) = (File::open(image)?, vec![0; 1 << 20]);
    loop {
        match image.read(&mut buffer)? {
            0 => return Ok(done as f64 / f64::from(1 << 20) / begun.elapsed().as_secs_f64()),
            count => done += count,
        }
    }
}

/// Maps `number` to the offset of a block, in scattered order. No block repeats until all have been used.
const fn offset(seed: usize, number: usize) -> u64 {
    const BLOCKS: usize = IMAGE_BYTES / BLOCK_BYTES;
    // The factor is odd and the block count is a power of two, so every block is reached.
    ((number + seed * 7919).wrapping_mul(0x9e37_79b1) % BLOCKS * BLOCK_BYTES) as u64
}
