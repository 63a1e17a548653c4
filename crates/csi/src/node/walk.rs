//! Counts what a directory holds, as du(1) does. Pods change it meanwhile, so no link is followed.

use std::collections::HashSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, open, openat, statat};
use rustix::io::{Errno, Result};

use crate::rules::capacity::Contents;

/// Each level keeps a descriptor open. What lies deeper is not counted.
const DEPTH_MAX: usize = 128;

/// The files with several names that are remembered, in some 20 MB. Further ones count once for each name.
const LINKED_MAX: usize = 1 << 20;

const BLOCK_BYTES: u64 = 512;

/// Fails with `ECANCELED` once `stop` is set.
pub(super) fn count(root: &Path, stop: &AtomicBool) -> Result<Contents> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut levels = vec![Dir::new(open(root, flags, Mode::empty())?)?];
    let (mut contents, mut linked) = (Contents::default(), HashSet::new());
    while let Some(directory) = levels.last_mut() {
        if stop.load(Ordering::Relaxed) {
            return Err(Errno::CANCELED);
        }
        let Some(entry) = unless_gone(directory.read().transpose())?.flatten() else {
            levels.pop();
            continue;
        };
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        let Some(stat) = unless_gone(statat(directory.fd()?, name, AtFlags::SYMLINK_NOFOLLOW))? else { continue };
        if FileType::from_raw_mode(stat.st_mode) == FileType::Directory {
            let below = unless_gone(openat(directory.fd()?, name, flags, Mode::empty()))?;
            if let Some(below) = below.filter(|_| levels.len() < DEPTH_MAX) {
                levels.push(Dir::new(below)?);
            }
        } else if stat.st_nlink > 1 {
            if linked.contains(&stat.st_ino) {
                continue;
            }
            linked.extend((linked.len() < LINKED_MAX).then_some(stat.st_ino));
        }
        contents.inodes += 1;
        let bytes = u64::try_from(stat.st_blocks).unwrap_or(0).saturating_mul(BLOCK_BYTES);
        contents.bytes = contents.bytes.saturating_add(bytes);
    }
    Ok(contents)
}

/// `None` for what was removed or replaced since it was listed.
fn unless_gone<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(Errno::NOENT | Errno::STALE | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        outcome => outcome.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_counts_once_a_hole_not_at_all_and_a_link_is_not_followed() {
        let temporary = tempfile::tempdir().unwrap();
        let (root, outside) = (temporary.path().join("root"), temporary.path().join("outside"));
        fs::create_dir_all(root.join("a")).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("other"), vec![1; 1 << 20]).unwrap();
        fs::write(root.join("a/file"), vec![1; 1 << 20]).unwrap();
        fs::hard_link(root.join("a/file"), root.join("again")).unwrap();
        fs::File::create(root.join("hole")).unwrap().set_len(1 << 30).unwrap();
        std::os::unix::fs::symlink(&outside, root.join("link")).unwrap();
        let contents = count(&root, &AtomicBool::new(false)).unwrap();
        assert_eq!((contents.inodes, contents.bytes >> 20), (4, 1));
        assert_eq!(count(&root, &AtomicBool::new(true)), Err(Errno::CANCELED));
    }
}
