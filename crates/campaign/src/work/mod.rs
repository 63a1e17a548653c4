//! The kinds of work. Each runs in a directory of its own, and records its operations as [`crate::ledger::Call`]s.

mod copies;
mod counters;
mod files;
pub(crate) mod fill;
mod idle_dirs;
mod idle_image;
mod listings;
mod log;
mod mail;
mod pages;
mod publish;
pub(crate) mod regrow;
mod replace;
mod scramble;
mod sqlite;
mod thin;
mod xattrs;

use anyhow::Result;

use crate::ledger::Answer;
use crate::worker::Worker;

pub(crate) static WORKS: &[Work] = &[
    mail::WORK,
    replace::WORK,
    pages::WORK,
    thin::WORK,
    log::WORK,
    counters::SHORT,
    counters::UPGRADES,
    counters::LONG,
    sqlite::WORK,
    counters::LONE,
    counters::CROSSED,
    regrow::WORK,
    log::EQUAL_LINES,
    listings::WORK,
    xattrs::WORK,
    idle_dirs::WORK,
    scramble::WORK,
    copies::WORK,
    log::NEW_LOGS,
    idle_image::WORK,
    publish::WORK,
    fill::WORK,
];

#[derive(Debug)]
pub(crate) struct Work {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    /// The share of rounds that have this work. One work can hide the faults of another, as when a lock keeps a
    /// shrink from ending.
    pub(crate) share: f64,
    pub(crate) traits: &'static [Trait],
    /// Makes the files, on one host.
    pub(crate) prepare: fn(&Worker) -> Result<()>,
    /// Works until it must stop, on each host.
    pub(crate) run: fn(&Worker),
    /// Reads all that the work has left.
    pub(crate) audit: fn(&Worker) -> Result<Answer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trait {
    /// It takes locks, which a host may lose when it is cut off.
    Locks,
    /// Its hosts wait for each other until one gets EDEADLK, which older bricks do not give.
    Deadlocks,
    /// Its operations take long on purpose.
    Lingers,
    /// It runs only on sharded volumes.
    Sharded,
    /// It runs only on volumes with quota.
    Quota,
    /// It runs only on mounts with the option `acl`.
    Acl,
    /// GlusterFS's client takes part, because the work needs no promise that only Mortar's mount gives.
    Glusterfs,
    /// It does so only if no server or link fails: it reclaims no lock, and its failed unlink can leave a hidden file.
    GlusterfsIfCalm,
}

impl Work {
    pub(crate) fn has(&self, wanted: Trait) -> bool {
        self.traits.contains(&wanted)
    }
}
