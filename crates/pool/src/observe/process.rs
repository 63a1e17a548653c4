//! What the kernel knows of a process.

use std::path::PathBuf;

/// Clock ticks a second in `/proc/PID/stat`, the same on every Linux that runs Rust's standard library.
const TICKS_PER_S: f64 = 100.0;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Figures {
    pub(super) cpu_s: f64,
    /// Seconds since 1970.
    pub(super) began_s: f64,
    pub(super) memory_bytes: u64,
    pub(super) open_files: u64,
}

/// Reads a process's figures from `/proc`; `None` if the process no longer exists.
pub(super) fn figures(pid: u32) -> Option<Figures> {
    let proc = PathBuf::from(format!("/proc/{pid}"));
    let stat = std::fs::read_to_string(proc.join("stat")).ok()?;
    let (cpu, began) = times(&stat)?;
    let status = std::fs::read_to_string(proc.join("status")).unwrap_or_default();
    let kibibytes =
        status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB")?.parse().ok());
    let open_files = std::fs::read_dir(proc.join("fd")).map_or(0, |files| files.count() as u64);
    Some(Figures {
        cpu_s: cpu / TICKS_PER_S,
        began_s: booted_s()? + began / TICKS_PER_S,
        memory_bytes: kibibytes.unwrap_or(0u64) * 1024,
        open_files,
    })
}

/// The CPU time and the start time, in ticks. The name in the second field may hold anything, even brackets and blanks.
fn times(stat: &str) -> Option<(f64, f64)> {
    let (_, fields) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = fields.split_whitespace().collect();
    let number = |at: usize| fields.get(at)?.parse::<f64>().ok();
    // utime, stime and starttime are fields 14, 15 and 22 of proc_pid_stat(5); the first one here is the third.
    Some((number(11)? + number(12)?, number(19)?))
}

fn booted_s() -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime ")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_figures_and_names_do_not_confuse() {
        let own = figures(std::process::id()).expect("runs");
        assert!(own.memory_bytes > 0 && own.open_files > 0 && own.began_s > 1e9, "{own:?}");
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 1 0 0 0 30 12 0 0 20 0 4 0 900 1 1";
        assert_eq!(times(stat), Some((42.0, 900.0)));
        assert_eq!(times("7 (a"), None);
    }
}
