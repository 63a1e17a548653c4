//! Repeated reads of mail folders and whole trees, with warm and with cold client caches.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::fs::FlockOperation;

use super::{MAIL_BYTES, timed};

/// Mails in a folder.
const FOLDER_MAILS: usize = 100;
/// Minimum time for which warm work is repeated: a single pass takes only milliseconds.
const WARM_FOR: Duration = Duration::from_secs(1);
/// Names in the folder that is listed.
const LISTED: usize = 1000;

/// A script that maps each file. Python saves this program an `unsafe` block; its overhead is the same for every
/// system.
const MAP_ALL: &str = "import mmap, os, sys
for path in sys.stdin.read().split('\\0')[:-1]:
    fd = os.open(path, os.O_RDONLY)
    with mmap.mmap(fd, 0, prot=mmap.PROT_READ) as file: file[-1]
    os.close(fd)";

/// Folders of mails below `folder`, made once.
fn mails(folder: &Path, count: usize) -> Result<Vec<PathBuf>> {
    let root = folder.join("mails");
    let path = |number: usize| root.join(format!("{}", number / FOLDER_MAILS)).join(format!("{number}."));
    if !root.exists() {
        for number in 0..count {
            let path = path(number);
            fs::create_dir_all(path.parent().context("a mail is in a folder")?)?;
            fs::write(path, vec![b'm'; MAIL_BYTES])?;
        }
    }
    Ok((0..count).map(path).collect())
}

/// The rate of `pass`, which does `count` things, when everything has been read before.
fn warm(count: usize, pass: impl Fn() -> Result<()>) -> Result<f64> {
    pass()?;
    let (start, mut passes) = (Instant::now(), 0);
    while start.elapsed() < WARM_FOR {
        pass()?;
        passes += 1;
    }
    Ok((count * passes) as f64 / start.elapsed().as_secs_f64())
}

fn read_all(mails: &[PathBuf]) -> Result<()> {
    let mut text = Vec::with_capacity(2 * MAIL_BYTES);
    for mail in mails {
        text.clear();
        File::open(mail)?.read_to_end(&mut text)?;
        ensure!(text.len() == MAIL_BYTES);
    }
    Ok(())
}

pub(super) fn fetch(folder: &Path, count: usize) -> Result<f64> {
    let mails = mails(folder, count)?;
    warm(count, || read_all(&mails))
}

pub(super) fn fetch_once(folder: &Path, count: usize) -> Result<f64> {
    let mails = mails(folder, count)?;
    timed(count, || read_all(&mails))
}

/// Each of the `workers` maps every mail.
pub(super) fn map(folder: &Path, count: usize, workers: usize) -> Result<f64> {
    let paths: Vec<u8> =
        mails(folder, count)?.iter().flat_map(|mail| [mail.as_os_str().as_encoded_bytes(), b"\0"].concat()).collect();
    let start = |_| {
        let mut python = Command::new("/usr/bin/python3").args(["-c", MAP_ALL]).stdin(Stdio::piped()).spawn()?;
        std::io::Write::write_all(&mut python.stdin.take().context("it is piped")?, &paths)?;
        Ok(python)
    };
    warm(count * workers, || {
        for mut python in (0..workers).map(start).collect::<Result<Vec<_>>>()? {
            ensure!(python.wait()?.success());
        }
        Ok(())
    })
}

fn grep(root: &Path) -> Result<()> {
    let found = Command::new("grep").args(["-r", "no such word"]).arg(root).status()?;
    ensure!(found.code() == Some(1), "grep -r: {found}");
    Ok(())
}

pub(super) fn grep_warm(folder: &Path, count: usize) -> Result<f64> {
    mails(folder, count)?;
    warm(count, || grep(&folder.join("mails")))
}

pub(super) fn grep_once(folder: &Path, count: usize) -> Result<f64> {
    mails(folder, count)?;
    timed(count, || grep(&folder.join("mails")))
}

pub(super) fn find(folder: &Path, count: usize) -> Result<f64> {
    mails(folder, count)?;
    let root = folder.join("mails");
    let list = || Command::new("find").arg(&root).output().map(|output| output.stdout);
    let lines = list()?.iter().filter(|byte| **byte == b'\n').count();
    warm(lines, || {
        ensure!(list()?.iter().filter(|byte| **byte == b'\n').count() == lines);
        Ok(())
    })
}

pub(super) fn list(folder: &Path) -> Result<f64> {
    let root = folder.join("listed");
    if !root.exists() {
        fs::create_dir_all(&root)?;
        (0..LISTED).try_for_each(|number| File::create(root.join(format!("{number}."))).map(drop))?;
    }
    warm(1, || {
        ensure!(fs::read_dir(&root)?.count() == LISTED);
        Ok(())
    })
}

/// Takes and releases an exclusive fcntl(2) lock.
pub(super) fn lock(folder: &Path, count: usize) -> Result<f64> {
    fs::create_dir_all(folder)?;
    let file = File::create(folder.join("locked"))?;
    warm(count, || {
        for _ in 0..count {
            rustix::fs::fcntl_lock(&file, FlockOperation::LockExclusive)?;
            rustix::fs::fcntl_lock(&file, FlockOperation::Unlock)?;
        }
        Ok(())
    })
}

/// Unpacks an archive of small files that lies on the client's own disk.
pub(super) fn untar(folder: &Path, count: usize) -> Result<f64> {
    let (source, archive) = (Path::new("/tmp/mortar-bench-tree"), Path::new("/tmp/mortar-bench-tree.tar"));
    if !archive.exists() {
        for number in 0..count {
            let path = source.join(format!("{}", number / FOLDER_MAILS)).join(format!("{number}.c"));
            fs::create_dir_all(path.parent().context("a file is in a folder")?)?;
            fs::write(path, vec![b'c'; 500 + number * 37 % 8000])?;
        }
        let packed = Command::new("tar").arg("-C").arg(source).arg("-cf").arg(archive).arg(".").status()?;
        ensure!(packed.success());
        fs::remove_dir_all(source)?;
    }
    let target = folder.join("untarred");
    fs::create_dir_all(&target)?;
    timed(count, || {
        ensure!(Command::new("tar").arg("-C").arg(&target).arg("-xf").arg(archive).status()?.success());
        Ok(())
    })
}

/// Removes what [`untar`] has made.
pub(super) fn remove(folder: &Path, count: usize) -> Result<f64> {
    timed(count, || Ok(fs::remove_dir_all(folder.join("untarred"))?))
}
