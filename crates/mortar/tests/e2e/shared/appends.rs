//! Descriptors that get `O_APPEND` from fcntl(2), as fdopen(3) and make(1) set it.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use rustix::fs::{OFlags, fcntl_setfl};

fn open(path: &Path) -> Result<File> {
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
    fcntl_setfl(&file, OFlags::APPEND)?;
    Ok(file)
}

/// Checks that the hosts' appends lie in their order, also in each host's cached pages, and also in a removed file.
pub(super) fn follow_each_other([here, there]: &[PathBuf; 2]) -> Result<()> {
    for name in ["kept", "removed"] {
        let (files, mut wanted) = ([open(&here.join(name))?, open(&there.join(name))?], Vec::new());
        if name == "removed" {
            fs::remove_file(here.join(name))?;
        }
        for (turn, length) in [4096, 4096, 7, 9000, 1, 300].into_iter().enumerate() {
            let part = vec![b'a' + u8::try_from(turn)?; length];
            (&files[turn % 2]).write_all(&part)?;
            wanted.extend(part);
            let mut found = vec![0; wanted.len() + 1];
            let length = files[turn % 2].read_at(&mut found, 0)?;
            ensure!(found[..length] == wanted, "{name} is wrong after append {turn}, with {length} bytes");
        }
    }
    Ok(())
}

/// Checks that no append is lost while both hosts write. No line crosses a page, where Linux would split it.
pub(super) fn meet(mounts: &[PathBuf; 2]) -> Result<()> {
    const LINES: usize = 300;
    let line = |host: usize, number: usize| format!("{host} {number:05}\n");
    let append = |host: usize| {
        let mut file = open(&mounts[host].join("log"))?;
        (0..LINES).try_for_each(|number| anyhow::Ok(file.write_all(line(host, number).as_bytes())?))
    };
    std::thread::scope(|scope| {
        let other = scope.spawn(|| append(1));
        append(0)?;
        other.join().expect("appending does not panic")
    })?;
    let text = fs::read_to_string(mounts[0].join("log"))?;
    let mut found: Vec<_> = text.split_inclusive('\n').collect();
    found.sort_unstable();
    let wanted: Vec<_> = (0..2).flat_map(|host| (0..LINES).map(move |number| line(host, number))).collect();
    ensure!(found == wanted, "the log has {} lines, or wrong ones", found.len());
    Ok(())
}
