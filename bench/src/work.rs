//! The work: what mail servers and home directories do, as an application sees it.

mod together;
mod tree;

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

/// The operations in the order in which they are run and shown. Those in the folder `small` use the files of earlier
/// ones.
pub(crate) const OPERATIONS: [&str; 43] = [
    "create",
    "create + fsync",
    "stat",
    "read",
    "append",
    "rename",
    "ls -l",
    "delete",
    "mkdir",
    "mail",
    "stream write",
    "stream read",
    "fetch",
    "fetch mmap",
    "fetch mmap 4",
    "grep -r",
    "find",
    "list 1000",
    "fcntl lock",
    "deliver 1",
    "deliver 4",
    "flag 1",
    "flag 4",
    "expunge",
    "new mailbox",
    "rmdir",
    "append sync",
    "append sync 4",
    "create 2",
    "untar",
    "rm -rf",
    "grep -r cold",
    "random write",
    "write + sync",
    "write + sync 4",
    "write + fsync 1",
    "write + fsync 4",
    "random read 1",
    "random read 4",
    "deliver 16",
    "flag 16",
    "fetch cold",
    "create 16",
];

const SMALL_BYTES: usize = 4096;
const MAIL_BYTES: usize = 8192;
const STREAM_BYTES: usize = 256 << 20;

/// Longer than the entry and attribute timeouts of both systems (1 s): a later pass asks the bricks again.
pub(crate) const CACHE_EXPIRY: Duration = Duration::from_millis(1500);

/// Whether the client's caches must expire first, because the operation is meant to measure the bricks.
pub(crate) fn wants_expired_caches(operation: &str) -> bool {
    matches!(operation, "stat" | "read" | "ls -l")
}

/// Whether the volume must be remounted first, to empty the client's own caches as well as the kernel's.
pub(crate) fn wants_new_mount(operation: &str) -> bool {
    operation.ends_with(" cold") || operation.starts_with("random read")
}

/// Whether one of the `wanted` operations needs `operation` to run as well.
pub(crate) fn is_needed(operation: &str, wanted: &[String]) -> bool {
    let is_stream = |name: &str| name.starts_with("stream");
    match operation {
        "create" | "rename" | "delete" => wanted
            .iter()
            .any(|name| matches!(&name[..], "stat" | "read" | "append" | "rename" | "ls -l" | "delete" | "mkdir")),
        "stream write" => wanted.iter().any(|name| is_stream(name)),
        "untar" => wanted.iter().any(|name| name == "rm -rf"),
        "fetch" => wanted.iter().any(|name| name.ends_with(" cold")),
        "random write" => wanted.iter().any(|name| name.starts_with("random read")),
        _ => false,
    }
}

/// Does an operation with every file below `folder`. Returns operations per second, MiB per second for the streams.
pub(crate) fn run(operation: &str, folder: &Path, files: usize) -> Result<f64> {
    fs::create_dir_all(folder)?;
    // Flush what earlier operations left pending, so that it is not counted here.
    File::open(folder)?.sync_all()?;
    let small = folder.join("small");
    let path = |number: usize| small.join(format!("file{number}"));
    let renamed = |number: usize| small.join(format!("renamed{number}"));
    let stream = folder.join("stream");
    let each = |work: &dyn Fn(usize) -> Result<()>| timed(files, || (0..files).try_for_each(work));
    match operation {
        "create" => {
            fs::create_dir_all(&small)?;
            each(&|number| write_new(&path(number), SMALL_BYTES))
        }
        "create + fsync" => {
            let folder = folder.join("synced");
            fs::create_dir_all(&folder)?;
            timed(files, || {
                (0..files).try_for_each(|number| write_new(&folder.join(number.to_string()), SMALL_BYTES))?;
                Ok(File::open(&folder)?.sync_all()?)
            })
        }
        "stat" => each(&|number| {
            ensure!(fs::symlink_metadata(path(number))?.size() == SMALL_BYTES as u64);
            Ok(())
        }),
        "read" => each(&|number| read_all(&path(number), SMALL_BYTES)),
        "append" => each(&|number| Ok(OpenOptions::new().append(true).open(path(number))?.write_all(&[b'a'; 128])?)),
        "rename" => each(&|number| Ok(fs::rename(path(number), renamed(number))?)),
        "ls -l" => timed(files, || {
            let mut seen = 0;
            for entry in fs::read_dir(&small)? {
                seen += usize::from(entry?.metadata()?.is_file());
            }
            ensure!(seen == files, "{seen} of {files} listed");
            Ok(())
        }),
        "delete" => each(&|number| Ok(fs::remove_file(renamed(number))?)),
        "mkdir" => each(&|number| Ok(fs::create_dir(small.join(format!("dir{number}")))?)),
        "mail" => {
            fs::create_dir(folder.join("tmp"))?;
            fs::create_dir(folder.join("new"))?;
            each(&|number| {
                let name = format!("m{number}");
                deliver(&folder.join("tmp").join(&name), &folder.join("new").join(&name))
            })
        }
        "stream write" => timed(STREAM_BYTES >> 20, || stream_write(&stream)),
        "stream read" => {
            drop_caches()?;
            let rate = timed(STREAM_BYTES >> 20, || read_all(&stream, STREAM_BYTES));
            fs::remove_file(&stream)?;
            rate
        }
        "fetch" => tree::fetch(folder, files),
        "fetch mmap" => tree::map(folder, files, 1),
        "fetch cold" => tree::fetch_once(folder, files),
        "grep -r" => tree::grep_warm(folder, files),
        "grep -r cold" => tree::grep_once(folder, files),
        "find" => tree::find(folder, files),
        "list 1000" => tree::list(folder),
        "fcntl lock" => tree::lock(folder, files),
        "untar" => tree::untar(folder, files),
        "rm -rf" => tree::remove(folder, files),
        "expunge" => together::expunge(folder, files, 1),
        "new mailbox" => together::make_mailboxes(folder, files, 1),
        "rmdir" => together::remove_folders(folder, files),
        "append sync" => together::append_synced(folder, files, 1),
        "random write" => together::write_randomly(folder, files),
        "write + sync" => together::write_randomly_synced(folder, files, 1, File::sync_data),
        _ => run_shared(operation, folder, files),
    }
}

/// Operations whose last word is the number of workers.
fn run_shared(operation: &str, folder: &Path, files: usize) -> Result<f64> {
    let (what, workers) = operation.rsplit_once(' ').unwrap_or((operation, ""));
    let workers = workers.parse().unwrap_or(1);
    match what {
        "deliver" => together::deliver_mails(folder, files, workers),
        "flag" => together::flag(folder, files, workers),
        "create" => together::create(folder, files, workers),
        "append sync" => together::append_synced(folder, files, workers),
        "write + sync" => together::write_randomly_synced(folder, files, workers, File::sync_data),
        "fetch mmap" => tree::map(folder, files, workers),
        "write + fsync" => together::write_randomly_synced(folder, files, workers, File::sync_all),
        "random read" => together::read_randomly(folder, files, workers),
        _ => bail!("no operation {operation}; there are {OPERATIONS:?}"),
    }
}

fn timed(count: usize, work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let start = Instant::now();
    work()?;
    Ok(count as f64 / start.elapsed().as_secs_f64())
}

fn drop_caches() -> Result<()> {
    rustix::fs::sync();
    Ok(fs::write("/proc/sys/vm/drop_caches", "3")?)
}

fn write_new(path: &PathBuf, bytes: usize) -> Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
    file.write_all(&vec![b'x'; bytes])?;
    Ok(())
}

fn read_all(path: &PathBuf, bytes: usize) -> Result<()> {
    let mut file = File::open(path)?;
    let mut buffer = vec![0; bytes.min(1 << 20)];
    let mut total = 0;
    loop {
        let read = file.read(&mut buffer)?;
        if read == 0 {
            break;
        }
        total += read;
    }
    ensure!(total >= bytes, "{}: {total} of {bytes} bytes", path.display());
    Ok(())
}

/// A delivery as an MTA does it: a new file, 8 KiB, fsync, rename into place.
pub(crate) fn deliver(temporary: &Path, place: &Path) -> Result<()> {
    let mut file = File::create_new(temporary)?;
    file.write_all(&[b'm'; MAIL_BYTES])?;
    file.sync_all()?;
    drop(file);
    Ok(fs::rename(temporary, place)?)
}

fn stream_write(path: &PathBuf) -> Result<()> {
    let mut file = File::create(path)?;
    let block = vec![b's'; 1 << 20];
    for _ in 0..(STREAM_BYTES >> 20) {
        file.write_all(&block)?;
    }
    file.sync_all()?;
    Ok(())
}
