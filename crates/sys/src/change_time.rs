//! Whether an inode's change time tells any two changes apart.

use std::os::fd::{AsFd, BorrowedFd};

use crate::at::{self, OpenFlags};
use crate::{Loc, Result};

/// How many changes the test makes in a row. With coarse timestamps they all fall into one or two clock ticks.
const CHANGES: u32 = 8;

/// True if a change gets a new change time whenever the previous one has been read: ext4, XFS, btrfs and tmpfs since
/// Linux 6.13 ("multigrain timestamps"). Tested on an unnamed file in the directory.
pub fn is_exact(dir: BorrowedFd<'_>) -> Result<bool> {
    let file = at::open_unnamed(dir, OpenFlags::RDWR, 0o600)?;
    let loc = Loc::Fd(file.as_fd());
    let mut last = None;
    for change in 0..CHANGES {
        at::chmod(loc, 0o600 | (change % 2))?;
        let stat = loc.stat()?;
        let time = Some((stat.st_ctime, stat.st_ctime_nsec));
        if time == last {
            return Ok(false);
        }
        last = time;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_it_is_exact_no_two_changes_have_one_time() {
        let dir = std::fs::File::open(std::env::temp_dir()).expect("there is one");
        if !is_exact(dir.as_fd()).expect("it has unnamed files") {
            return;
        }
        let file = at::open_unnamed(dir.as_fd(), OpenFlags::RDWR, 0o600).expect("it was just done");
        let mut times = std::collections::HashSet::new();
        for change in 0..10_000 {
            at::chmod(Loc::Fd(file.as_fd()), 0o600 | (change % 2)).expect("it is ours");
            let stat = Loc::Fd(file.as_fd()).stat().expect("it is open");
            assert!(times.insert((stat.st_ctime, stat.st_ctime_nsec)), "change {change}");
        }
    }

    #[test]
    fn it_can_be_asked_of_a_directory_only() {
        let file = std::fs::File::open("/proc/version").expect("Linux has it");
        assert!(is_exact(file.as_fd()).is_err());
    }
}
