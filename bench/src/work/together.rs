//! Changes by one or several concurrent workers, and the random I/O of databases and virtual machines.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, Result};

use super::{MAIL_BYTES, SMALL_BYTES, deliver, timed, write_new};

const BLOCK_BYTES: usize = 4096;
/// Size of the file that is read and written at random offsets.
const IMAGE_BYTES: usize = 256 << 20;

/// Calls `work` for each number below `count`, spread over `workers` threads. Returns calls per second.
fn shared(count: usize, workers: usize, work: impl Fn(usize) -> Result<()> + Sync) -> Result<f64> {
    timed(count, || {
        thread::scope(|scope| {
            let worker = |first: usize| (first..count).step_by(workers).try_for_each(&work);
            let workers: Vec<_> = (0..workers).map(|first| scope.spawn(move || worker(first))).collect();
            workers.into_iter().try_for_each(|worker| worker.join().ok().context("a worker panicked")?)
        })
    })
}

/// Creates the folder for an operation. Each number of workers gets its own.
fn place(folder: &Path, name: &str, workers: usize) -> Result<PathBuf> {
    let place = folder.join(format!("{name}{workers}"));
    fs::create_dir_all(&place)?;
    Ok(place)
}

pub(super) fn deliver_mails(folder: &Path, count: usize, workers: usize) -> Result<f64> {
    let (tmp, new) = (place(folder, "tmp", workers)?, place(folder, "new", workers)?);
    shared(count, workers, |number| deliver(&tmp.join(format!("{number}")), &new.join(format!("{number}"))))
}

/// Renames delivered mails, as a Maildir notes flags.
pub(super) fn flag(folder: &Path, count: usize, workers: usize) -> Result<f64> {
    let new = filled(folder, "flag", count, workers)?;
    shared(count, workers, |number| Ok(fs::rename(new.join(format!("{number}")), new.join(format!("{number}:2,S")))?))
}

pub(super) fn expunge(folder: &Path, count: usize, workers: usize) -> Result<f64> {
    let new = filled(folder, "expunge", count, workers)?;
    shared(count, workers, |number| Ok(fs::remove_file(new.join(format!("{number}")))?))
}

fn filled(folder: &Path, name: &str, count: usize, workers: usize) -> Result<PathBuf> {
    let place = place(folder, name, workers)?;
    (0..count).try_for_each(|number| fs::write(place.join(format!("{number}")), [b'm'; MAIL_BYTES]))?;
    Ok(place)
}

/// Creates `count` mailboxes, each a folder with `cur`, `new` and `tmp`.
pub(super) fn make_mailboxes(folder: &Path, count: usize, workers: usize) -> Result<f64> {
    let place = place(folder, "mailboxes", workers)?;
    shared(count, workers, |number| {
        let mailbox = place.join(format!("{number}"));
        fs::create_dir(&mailbox)?;
        ["cur", "new", "tmp"].iter().try_for_each(|part| Ok(fs::create_dir(mailbox.join(part))?))
    })
}

pub(super) fn remove_folders(folder: &Path, count: usize) -> Result<f64> {
    let place = place(folder, "folders", 1)?;
    (0..count).try_for_each(|number| fs::create_dir(place.join(format!("{number}"))))?;
    File::open(&place)?.sync_all()?;
    shared(count, 1, |number| Ok(fs::remove_dir(place.join(format!("{number}")))?))
}

pub(super) fn append_synced(folder: &Path, count: usize, workers: usize) -> Result<f64> {
    let place = place(folder, "logs", workers)?;
    let open = |number: usize| OpenOptions::new().append(true).create(true).open(place.join(format!("{number}")));
    let logs = (0..workers).map(open).collect::<Result<Vec<File>, _>>()?;
    shared(count, workers, |number| {
        let mut log = &logs[number % workers];
        log.write_all(&[b'l'; 128])?;
        Ok(log.sync_data()?)
    })
}

pub(super) fn create(folder: &Path, count: usize, workers: usize) -> Result<f64> {
    let place = place(folder, "made", workers)?;
    shared(count, workers, |number| write_new(&place.join(format!("{number}")), SMALL_BYTES))
}

fn image(folder: &Path) -> Result<File> {
    fs::create_dir_all(folder)?;
    let path = folder.join("image");
    if !path.exists() {
        super::stream_write(&path)?;
    }
    Ok(OpenOptions::new().read(true).write(true).open(path)?)
}

/// Maps `number` to the offset of a block, in scattered order. No block repeats until all have been used.
const fn offset(number: usize) -> u64 {
    const BLOCKS: usize = IMAGE_BYTES / BLOCK_BYTES;
    // The factor is odd and the block count is a power of two, so every block is reached.
    (number.wrapping_mul(0x9e37_79b1) % BLOCKS * BLOCK_BYTES) as u64
}

pub(super) fn read_randomly(folder: &Path, count: usize, workers: usize) -> Result<f64> {
    let image = image(folder)?;
    shared(count, workers, |number| Ok(image.read_exact_at(&mut [0; BLOCK_BYTES], offset(number))?))
}

pub(super) fn write_randomly(folder: &Path, count: usize) -> Result<f64> {
    let image = image(folder)?;
    shared(count, 1, |number| Ok(image.write_all_at(&[b'w'; BLOCK_BYTES], offset(number))?))
}

/// Each worker has a file of its own, because the kernel syncs one file of FUSE once at a time.
pub(super) fn write_randomly_synced(
    folder: &Path,
    count: usize,
    workers: usize,
    sync: fn(&File) -> io::Result<()>,
) -> Result<f64> {
    const BYTES: usize = 16 << 20;
    let place = place(folder, "tables", workers)?;
    let make = |number: usize| {
        let mut file = File::create(place.join(format!("{number}")))?;
        file.write_all(&vec![b't'; BYTES])?;
        file.sync_all().map(|()| file)
    };
    let images = (0..workers).map(make).collect::<Result<Vec<File>, _>>()?;
    shared(count, workers, |number| {
        let image = &images[number % workers];
        image.write_all_at(&[b'w'; BLOCK_BYTES], offset(number) % BYTES as u64)?;
        Ok(sync(image)?)
    })
}
