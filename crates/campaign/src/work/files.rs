//! File operations that several kinds of work share.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::fs::OFlags;

use crate::ledger::Answer;

pub(super) const PAGE: usize = 4096;

/// A page that names its register and value in every line, so that a misplaced or torn page shows. 0 is a hole.
pub(super) fn page(key: &str, value: u64) -> Vec<u8> {
    if value == 0 { vec![0; PAGE] } else { format!("{value} {key}\n").bytes().cycle().take(PAGE).collect() }
}

/// The value of a [`page`], or the damage.
pub(super) fn value_of(key: &str, bytes: &[u8]) -> Answer {
    let start = String::from_utf8_lossy(&bytes[..bytes.len().min(24)]);
    let value = start.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or(0);
    if bytes == page(key, value) {
        Answer::Value(value)
    } else {
        Answer::Damaged(format!("{key} has {} bytes that begin with {start:?}", bytes.len()))
    }
}

pub(super) fn read_page(file: &File, key: &str, offset: u64) -> Result<Answer> {
    let mut bytes = [0; PAGE];
    let length = file.read_at(&mut bytes, offset).context("read")?;
    Ok(value_of(key, &bytes[..length]))
}

/// Reads pages side by side, as a guest does, so that several requests meet at the first lookup of a piece. `pages`: their
/// keys and offsets. The reads begin `gap` apart.
pub(super) fn read_at_once(
    file: &File,
    pages: impl Iterator<Item = (String, u64)>,
    gap: Duration,
) -> Result<Vec<(String, Answer)>> {
    std::thread::scope(|scope| {
        let mut readers = Vec::new();
        for (key, offset) in pages {
            readers.push(scope.spawn(move || read_page(file, &key, offset).map(|answer| (key, answer))));
            std::thread::sleep(gap);
        }
        readers
            .into_iter()
            .map(|reader| reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

pub(super) fn write_synced(file: &File, bytes: &[u8], offset: u64) -> Result<Answer> {
    file.write_all_at(bytes, offset).context("write")?;
    file.sync_data().context("fdatasync")?;
    Ok(Answer::Done)
}

pub(super) fn open(path: &str) -> Result<File> {
    File::options().read(true).write(true).open(path).context("open")
}

pub(super) fn create_synced(path: &str, bytes: &[u8]) -> Result<()> {
    create_synced_with(path, bytes, OFlags::empty())
}

pub(super) fn create_synced_with(path: &str, bytes: &[u8], flags: OFlags) -> Result<()> {
    let flags = flags.bits().cast_signed();
    let mut file =
        File::options().read(true).write(true).create_new(true).custom_flags(flags).open(path).context("create")?;
    file.write_all(bytes).context("write")?;
    file.sync_all().context("fsync")
}

/// Makes a sparse image for each host, under the host's name.
pub(super) fn create_images(hosts: &[String], bytes: u64) -> Result<()> {
    for host in hosts {
        let file = File::create_new(host)?;
        file.set_len(bytes)?;
        file.sync_all()?;
    }
    Ok(())
}

/// Changes names, and syncs their directories. These are opened first, because only a descriptor that was open at the
/// time is sure to report a loss.
pub(super) fn change_names(directories: &[&str], change: impl FnOnce() -> Result<()>) -> Result<Answer> {
    let opened = directories.iter().map(File::open).collect::<Result<Vec<_>, _>>().context("open a directory")?;
    change()?;
    opened.iter().try_for_each(File::sync_all).context("fsync a directory")?;
    Ok(Answer::Done)
}

/// Joins reads of single registers into the answer of an audit.
pub(super) fn registers(reads: Vec<(String, Answer)>) -> Answer {
    let mut values = BTreeMap::new();
    for (key, answer) in reads {
        let Answer::Value(value) = answer else { return answer };
        values.insert(key, value);
    }
    Answer::Registers(values)
}

/// A descriptor that stays open until an operation on it fails.
#[derive(Default)]
pub(super) struct KeptOpen(Option<File>);

impl KeptOpen {
    pub(super) fn with(
        &mut self,
        open: impl FnOnce() -> Result<File>,
        act: impl FnOnce(&File) -> Result<Answer>,
    ) -> Result<Answer> {
        let file = self.0.take().map_or_else(open, Ok)?;
        let answer = act(&file)?;
        self.0 = Some(file);
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_is_torn_short_or_misplaced_is_damaged() {
        assert_eq!(value_of("a", &page("a", 7)), Answer::Value(7));
        assert_eq!(value_of("a", &[0; PAGE]), Answer::Value(0));
        let torn = [&page("a", 7)[..512], &page("a", 8)[512..]].concat();
        for bytes in [torn, page("b", 7), Vec::new()] {
            assert!(matches!(value_of("a", &bytes), Answer::Damaged(_)));
        }
    }
}
