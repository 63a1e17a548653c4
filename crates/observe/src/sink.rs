//! Where a process's messages go, and the lines they become.

use std::io::{self, Write};
use std::path::Path;

use parking_lot::Mutex;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use crate::clock::utc;
use crate::file::LogFile;
use crate::journal::Journal;
use crate::repeats::{Moment, Repeated, Repeats};

/// The log file name that sends messages to the systemd journal instead of a file.
pub const JOURNAL: &str = "journal";

#[derive(Debug)]
enum Target {
    Stderr,
    File(LogFile),
    Journal(Journal),
}

/// The log of this process.
#[derive(Debug)]
pub(crate) struct Sink(Mutex<SinkState>);

#[derive(Debug)]
struct SinkState {
    target: Target,
    repeats: Repeats,
}

impl Sink {
    pub(crate) fn new(file: Option<&Path>) -> io::Result<Self> {
        let target = match file {
            None => Target::Stderr,
            Some(path) if path == Path::new(JOURNAL) => Target::Journal(Journal::connect()?),
            Some(path) => Target::File(LogFile::open(path)?),
        };
        Ok(Self(Mutex::new(SinkState { target, repeats: Repeats::default() })))
    }

    /// Writes the pending counts of repeated messages, then reopens the file if it was renamed.
    pub(crate) fn reopen(&self) {
        let mut state = self.0.lock();
        let counts = state.repeats.drain();
        state.write_counts(&counts);
        if let Target::File(file) = &mut state.target {
            file.reopen();
        }
    }

    /// Takes a message that begins with its level.
    fn take(&self, level: Level, text: &str) {
        let now = Moment::now();
        let mut state = self.0.lock();
        // Debug and trace messages are never suppressed as repetitions.
        if level <= Level::INFO {
            let (counts, is_new) = state.repeats.take(text, now);
            state.write_counts(&counts);
            if !is_new {
                return;
            }
        }
        state.write(level, &utc(now.wall), text);
    }
}

impl SinkState {
    fn write_counts(&mut self, counts: &[Repeated]) {
        for Repeated { text, times, last } in counts {
            let (word, last) = (if *times == 1 { "time" } else { "times" }, utc(*last));
            let level = text.split_whitespace().next().and_then(|level| level.parse().ok()).unwrap_or(Level::INFO);
            self.write(
                level,
                &utc(std::time::SystemTime::now()),
                &format!("{text} ({times} more {word} until {last})"),
            );
        }
    }

    fn write(&mut self, level: Level, time: &str, text: &str) {
        match &mut self.target {
            // A failure to write to standard error cannot be reported anywhere.
            Target::Stderr => drop(writeln!(io::stderr(), "{time} {text}")),
            Target::File(file) => file.write(&format!("{time} {text}\n")),
            // The journal has the time and the level.
            Target::Journal(journal) => {
                let text = text.trim_start();
                let text = text.strip_prefix(level.as_str()).unwrap_or(text).trim_start();
                if journal.write(level, text).is_err() {
                    drop(writeln!(io::stderr(), "{text}"));
                }
            }
        }
    }
}

/// The writer of one message, which comes in one piece.
pub(crate) struct Line<'a> {
    sink: &'a Sink,
    level: Level,
}

impl Write for Line<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.sink.take(self.level, String::from_utf8_lossy(bytes).trim_end_matches('\n'));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for &'static Sink {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { sink: self, level: Level::INFO }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Line<'a> {
        Line { sink: self, level: *metadata.level() }
    }
}
