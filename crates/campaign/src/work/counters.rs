//! Counters that hosts raise under a lock, as Cyrus does with the numbers of mails.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context, Result};
use rand::RngExt as _;
use rustix::fs::FlockOperation::{self, LockExclusive, LockShared, NonBlockingLockExclusive, Unlock};
use rustix::io::Errno;

use super::files::{KeptOpen, create_synced, open, write_synced};
use super::{Trait, Work};
use crate::clock::sleep;
use crate::ledger::{Answer, Call};
use crate::setup::GLUSTERFS_CLIENT;
use crate::worker::Worker;

pub(super) const SHORT: Work = Work {
    name: "counters",
    about: "Counters under fcntl and flock locks, for which hosts wait",
    share: 0.7,
    traits: &[Trait::Locks, Trait::GlusterfsIfCalm],
    prepare,
    run: run_short,
    audit,
};

pub(super) const UPGRADES: Work = Work {
    name: "lock-upgrades",
    about: "A counter whose hosts turn a read lock into a write lock",
    share: 0.2,
    traits: &[Trait::Locks, Trait::Deadlocks],
    run: run_upgrades,
    ..SHORT
};

pub(super) const LONG: Work = Work {
    name: "long-locks",
    about: "Locks that are held through both events, while another host asks for them",
    share: 0.4,
    traits: &[Trait::Locks, Trait::Lingers, Trait::GlusterfsIfCalm],
    run: run_long,
    ..SHORT
};

pub(super) const LONE: Work = Work {
    name: "lone-locks",
    about: "Counters that one host locks without pause, under a delegation, and another one seldom",
    share: 0.4,
    traits: &[Trait::Locks],
    run: run_lone,
    ..SHORT
};

pub(super) const CROSSED: Work = Work {
    name: "crossed-locks",
    about: "Two files that hosts lock in any order, so that they deadlock",
    share: 0.2,
    run: run_crossed,
    ..UPGRADES
};

const COUNTERS: u64 = 6;
/// GlusterFS's client caches files of up to 64 KiB whatever locks are taken, so it uses only the counters from this one on.
const FIRST_LARGE: u64 = 4;

fn name(index: u64) -> String {
    format!("counter{index}")
}

fn prepare(_: &Worker) -> Result<()> {
    (0..COUNTERS)
        .try_for_each(|index| create_synced(&name(index), &vec![0; if index < FIRST_LARGE { 8 } else { 65 << 10 }]))
}

fn run_short(worker: &Worker) {
    worker.lanes(COUNTERS, |index| {
        let mut counter = Counter::new(worker, index);
        worker
            .repeat(index, 0.4, |_, chance| counter.count(&[LockExclusive], || sleep(chance.random_range(0.0..0.15))));
    });
}

fn run_upgrades(worker: &Worker) {
    let mut counter = Counter::new(worker, 0);
    worker.repeat(0, 0.2, |_, _| counter.count(&[LockShared, LockExclusive], || ()));
}

fn run_lone(worker: &Worker) {
    worker.lanes(2, |index| {
        let mut counter = Counter::new(worker, index);
        let is_own = worker.job.hosts[index as usize % worker.job.hosts.len()] == worker.job.host;
        worker.repeat(index, if is_own { 0.05 } else { 5.0 }, |_, _| counter.count(&[LockExclusive], || ()));
    });
}

fn run_crossed(worker: &Worker) {
    worker.repeat(0, 0.2, |_, chance| {
        let index = chance.random_range(0..2);
        let mut other = Counter::new(worker, 1 - index);
        Counter::new(worker, index).count(&[LockExclusive], || {
            sleep(0.1);
            other.count(&[LockExclusive], || ());
        });
    });
}

fn run_long(worker: &Worker) {
    let hold = || {
        while !worker.must_stop() {
            sleep(0.1);
        }
    };
    worker.lanes(COUNTERS, |index| {
        let mut counter = Counter::new(worker, index);
        if worker.job.hosts[index as usize % worker.job.hosts.len()] == worker.job.host {
            worker.repeat(index, 0.5, |_, _| counter.count(&[LockExclusive], hold));
        } else {
            worker.repeat(index, 0.5, |_, _| counter.count(&[NonBlockingLockExclusive], || ()));
        }
    });
}

struct Counter<'a> {
    worker: &'a Worker,
    index: u64,
    file: KeptOpen,
}

impl<'a> Counter<'a> {
    fn new(worker: &'a Worker, index: u64) -> Self {
        Self { worker, index, file: KeptOpen::default() }
    }

    /// Takes `locks` in turn, reads the number, calls `hold`, writes the next number and unlocks.
    fn count(&mut self, locks: &[FlockOperation], hold: impl FnOnce()) {
        let (index, clock) = (self.index, self.worker.job.clock);
        let is_glusterfs = self.worker.job.host == GLUSTERFS_CLIENT;
        if is_glusterfs && index < FIRST_LARGE {
            return;
        }
        let count = |file: &File| {
            let mut answer = Answer::Busy;
            if acquire(file, index, locks)? {
                if is_glusterfs {
                    rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).context("drop the pages")?;
                }
                let (from, number) = (clock.now(), read(file)? + 1);
                hold();
                // The write's success proves that the lock was held until the write began, and no longer.
                answer = Answer::Counted { number, from, to: clock.now() };
                write_synced(file, &number.to_be_bytes(), 0)?;
            }
            lock(file, index, Unlock).context("unlock")?;
            Ok(answer)
        };
        self.worker.ledger.record(Call::Count(name(index)), || self.file.with(|| open(&name(index)), count));
    }
}

/// Returns false if a lock is refused because of another owner.
fn acquire(file: &File, index: u64, locks: &[FlockOperation]) -> Result<bool> {
    for &operation in locks {
        match lock(file, index, operation) {
            Err(Errno::DEADLK) => return Ok(false),
            Err(Errno::AGAIN) if operation == NonBlockingLockExclusive => return Ok(false),
            outcome => outcome.context("lock")?,
        }
        if operation == LockShared {
            // Time for another host to become a reader too.
            sleep(0.05);
        }
    }
    Ok(true)
}

/// Every third counter is locked with flock(2).
fn lock(file: &File, index: u64, operation: FlockOperation) -> Result<(), Errno> {
    if index % 3 == 2 { rustix::fs::flock(file, operation) } else { rustix::fs::fcntl_lock(file, operation) }
}

fn read(file: &File) -> Result<u64> {
    let mut bytes = [0; 8];
    file.read_exact_at(&mut bytes, 0).context("read")?;
    Ok(u64::from_be_bytes(bytes))
}

/// Reads under the lock, so that a lock which was left behind shows as a hang.
fn audit(_: &Worker) -> Result<Answer> {
    let read_locked = |index| {
        let file = open(&name(index))?;
        lock(&file, index, LockExclusive).context("lock")?;
        Ok((name(index), read(&file)?))
    };
    (0..COUNTERS).map(read_locked).collect::<Result<_>>().map(Answer::Counters)
}
