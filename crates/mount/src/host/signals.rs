//! Whether a caller has been killed while it waits for the mount.

use mortar_types::Pid;

/// SIGKILL in a mask of /proc. The kernel also sets it for any other signal that ends the process without a core dump.
const KILL: u64 = 1 << 8;

/// Whether the thread ends as soon as its call returns. FUSE's INTERRUPT cannot tell: it comes for the first signal alone,
/// of whatever kind, and not at all for direct I/O.
pub(crate) fn is_killed(thread: Pid) -> bool {
    std::fs::read(format!("/proc/{}/status", thread.0))
        .is_ok_and(|status| shows_kill(&String::from_utf8_lossy(&status)))
}

fn shows_kill(status: &str) -> bool {
    let masks = status.lines().filter_map(|line| line.strip_prefix("SigPnd:").or_else(|| line.strip_prefix("ShdPnd:")));
    masks.filter_map(|mask| u64::from_str_radix(mask.trim(), 16).ok()).any(|mask| mask & KILL != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pending_kill_counts() {
        assert!(shows_kill("Name:\tcat\nSigPnd:\t0000000000000100\nShdPnd:\t0000000000004000\n"));
        assert!(!shows_kill("SigPnd:\t0000000000000000\nShdPnd:\t0000000000002000\nSigBlk:\t0000000000000100\n"));
    }
}
