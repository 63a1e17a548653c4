//! A log file that may be renamed at any time: after log rotation has moved it away, a new one is created.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How often the writer checks whether the file was renamed.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Logs contain names of files and clients, so only the owner and the group may read them.
const MODE: u32 = 0o640;

#[derive(Debug)]
pub(crate) struct LogFile {
    path: PathBuf,
    file: File,
    looked: Instant,
    /// Number of lines that could not be written and have not been reported in the log yet.
    lost: u64,
}

impl LogFile {
    /// Opens the file to append to it. It and its folder are made when they are missing.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), file: open(path)?, looked: Instant::now(), lost: 0 })
    }

    /// Writes a line. On a full disk the line is dropped and counted: a process must not exit or block because of its
    /// log.
    pub(crate) fn write(&mut self, line: &str) {
        if self.looked.elapsed() >= LOOK_INTERVAL {
            self.looked = Instant::now();
            if !self.has_its_name() {
                self.reopen();
            }
        }
        if self.lost > 0 {
            let report = format!("{} lines are missing here: the log could not be written\n", self.lost);
            if self.file.write_all(report.as_bytes()).is_ok() {
                self.lost = 0;
            }
        }
        if self.file.write_all(line.as_bytes()).is_err() {
            self.lost += 1;
        }
    }

    /// Switches to the file that now has the path. If that cannot be opened, the old file stays in use.
    pub(crate) fn reopen(&mut self) {
        let Ok(file) = open(&self.path) else { return };
        let old = std::mem::replace(&mut self.file, file);
        // The daemon also passes a brick's log as standard output and error, for panic messages. Redirect those too.
        let Ok(old) = old.metadata() else { return };
        let is_old = |stream: &dyn AsFd| {
            rustix::fs::fstat(stream.as_fd()).is_ok_and(|stat| (stat.st_dev, stat.st_ino) == identity(&old))
        };
        if is_old(&io::stdout()) {
            let _ = rustix::stdio::dup2_stdout(&self.file);
        }
        if is_old(&io::stderr()) {
            let _ = rustix::stdio::dup2_stderr(&self.file);
        }
    }

    fn has_its_name(&self) -> bool {
        match (std::fs::metadata(&self.path), self.file.metadata()) {
            (Ok(named), Ok(own)) => identity(&named) == identity(&own),
            _ => false,
        }
    }
}

fn identity(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

fn open(path: &Path) -> io::Result<File> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    OpenOptions::new().create(true).append(true).mode(MODE).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_file_is_replaced_by_a_new_one() {
        let folder = tempfile::tempdir().unwrap();
        let (path, rotated) = (folder.path().join("log"), folder.path().join("log.1"));
        let read = |path: &Path| std::fs::read_to_string(path).unwrap();
        let mut log = LogFile::open(&path).unwrap();
        log.write("one\n");
        std::fs::rename(&path, &rotated).unwrap();
        log.write("two\n");
        assert_eq!(read(&rotated), "one\ntwo\n", "the name is looked at once a second");
        log.looked -= LOOK_INTERVAL;
        log.write("three\n");
        assert_eq!((read(&rotated).as_str(), read(&path).as_str()), ("one\ntwo\n", "three\n"));
        std::fs::rename(&path, &rotated).unwrap();
        log.reopen();
        log.write("four\n");
        assert_eq!(read(&path), "four\n");
    }

    #[test]
    fn a_full_disk_leaves_a_note_of_what_is_missing() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let mut log = LogFile::open(&path).unwrap();
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        let good = std::mem::replace(&mut log.file, full);
        log.write("lost\n");
        log.write("lost, too\n");
        log.file = good;
        log.write("there\n");
        let text = std::fs::read_to_string(&path).unwrap();
        assert_eq!(text, "2 lines are missing here: the log could not be written\nthere\n");
    }
}
