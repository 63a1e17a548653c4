//! What the processes of a host use, as `/proc` tells it.

use std::fs;
use std::time::Duration;

use anyhow::{Result, bail};
use mortar_testkit::lab::Host;

/// The unit of the times in `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);

/// The use of one process, or of several together.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Usage {
    /// Memory in use, without the pages of files, which processes share.
    pub(crate) kib: u64,
    /// Processor time since the start.
    pub(crate) busy: Duration,
}

impl Usage {
    /// `None` for a process that has ended.
    fn of(pid: u32) -> Option<Self> {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let memory = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The name may have blanks. User and system time are the 12th and 13th field after it.
        let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
        let ticks: u32 = times.filter_map(|ticks| ticks.parse::<u32>().ok()).sum();
        Some(Self { kib: memory.split_whitespace().next()?.parse().ok()?, busy: TICK * ticks })
    }

    pub(crate) fn sum(all: impl IntoIterator<Item = Self>) -> Self {
        all.into_iter().fold(Self::default(), |sum, one| Self { kib: sum.kib + one.kib, busy: sum.busy + one.busy })
    }
}

/// The processor time that the whole machine has used since its start.
pub(crate) fn of_machine() -> Result<Duration> {
    let stat = fs::read_to_string("/proc/stat")?;
    let ticks: Vec<u32> = stat.split_whitespace().skip(1).map_while(|ticks| ticks.parse().ok()).collect();
    let [user, nice, system, _idle, _waiting, irq, softirq, ..] = ticks[..] else { bail!("/proc/stat has no times") };
    Ok(TICK * (user + nice + system + irq + softirq))
}

/// The use of each process of the host whose command line `is_wanted`.
pub(crate) fn of_processes(host: &Host, is_wanted: impl Fn(&str) -> bool) -> Vec<Usage> {
    host.processes().into_iter().filter(|(_, line)| is_wanted(line)).filter_map(|(pid, _)| Usage::of(pid)).collect()
}
