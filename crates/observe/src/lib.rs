//! Logging (destination and level) and [`metrics`] for every process.
#![forbid(unsafe_code)]

mod clock;
mod file;
mod journal;
pub mod metrics;
mod repeats;
mod signals;
mod sink;
pub mod trace;

use std::io;
use std::path::Path;
use std::str::FromStr;
use std::sync::OnceLock;

use tracing_subscriber::filter::{EnvFilter, LevelFilter};

pub use signals::follow_signals;
pub use sink::JOURNAL;
use sink::Sink;

/// Log levels by GlusterFS's names (`--log-level`, `diagnostics.client-log-level`), in any case.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Level {
    None,
    Error,
    Warning,
    #[default]
    Info,
    Debug,
    Trace,
}

/// The name is none of the levels.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnknownLevel(pub String);

impl std::fmt::Display for UnknownLevel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "\"{}\" is not a log level (NONE, CRITICAL, ERROR, WARNING, INFO, DEBUG, TRACE)", self.0)
    }
}

impl std::error::Error for UnknownLevel {}

impl FromStr for Level {
    type Err = UnknownLevel;

    fn from_str(name: &str) -> Result<Self, UnknownLevel> {
        match name.to_ascii_uppercase().as_str() {
            "NONE" => Ok(Self::None),
            // There is nothing above ERROR here.
            "CRITICAL" | "ERROR" => Ok(Self::Error),
            "WARNING" | "WARN" => Ok(Self::Warning),
            "INFO" => Ok(Self::Info),
            "DEBUG" => Ok(Self::Debug),
            "TRACE" => Ok(Self::Trace),
            _ => Err(UnknownLevel(name.to_owned())),
        }
    }
}

impl From<Level> for LevelFilter {
    fn from(level: Level) -> Self {
        match level {
            Level::None => Self::OFF,
            Level::Error => Self::ERROR,
            Level::Warning => Self::WARN,
            Level::Info => Self::INFO,
            Level::Debug => Self::DEBUG,
            Level::Trace => Self::TRACE,
        }
    }
}

/// The environment variable that sends the logs of all processes to the systemd journal: `MORTAR_LOG_TO=journal`. A
/// process that is started by another inherits it.
const LOG_TO: &str = "MORTAR_LOG_TO";

static SINK: OnceLock<Sink> = OnceLock::new();

/// Sends the process's log to a file (appended to, its directory made when missing), to the systemd journal when the file is
/// called [`JOURNAL`], or, without one, to stderr. A message that is repeated is written once and then counted.
/// The environment variable `MORTAR_LOG` (`tracing_subscriber`'s filter syntax) wins over `level`. The first call of a
/// process counts; later ones change nothing.
pub fn init(file: Option<&Path>, level: Level) -> io::Result<()> {
    if SINK.get().is_some() {
        return Ok(());
    }
    let to_journal = std::env::var_os(LOG_TO).is_some_and(|target| target == JOURNAL);
    let file = file.map(|file| if to_journal { Path::new(JOURNAL) } else { file });
    let sink = Sink::new(file)?;
    let filter = EnvFilter::builder()
        .with_default_directive(LevelFilter::from(level).into())
        .with_env_var("MORTAR_LOG")
        .from_env_lossy();
    // The consensus library logs every step, and an error for each message to an unreachable member. Silence it unless
    // `MORTAR_LOG` is set: the pool logs what matters itself.
    let filter = match (std::env::var_os("MORTAR_LOG"), "openraft=off".parse()) {
        (None, Ok(quiet)) => filter.add_directive(quiet),
        _ => filter,
    };
    let subscriber =
        tracing_subscriber::fmt().with_env_filter(filter).without_time().with_target(true).with_ansi(false);
    // An error means that a log is set up already.
    let _ = subscriber.with_writer(SINK.get_or_init(|| sink)).try_init();
    Ok(())
}

/// Reopens the log file if it was renamed, and writes the counts of repeated messages.
pub fn reopen() {
    if let Some(sink) = SINK.get() {
        sink.reopen();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_have_glusterfs_names_in_any_case() {
        assert_eq!("warning".parse(), Ok(Level::Warning));
        assert_eq!("CRITICAL".parse(), Ok(Level::Error));
        let error = "loud".parse::<Level>().unwrap_err();
        assert!(error.to_string().starts_with("\"loud\" is not a log level"));
    }

    #[test]
    fn the_log_file_and_its_directory_are_made() {
        let folder = std::env::temp_dir().join(format!("mortar-observe-{}", std::process::id()));
        let path = folder.join("deep/log");
        init(Some(&path), Level::Info).unwrap();
        for _ in 0..3 {
            tracing::info!(answer = 42, "hello");
        }
        tracing::debug!("too quiet");
        let read = || std::fs::read_to_string(&path).unwrap();
        let log = read();
        assert!(log.ends_with("Z  INFO mortar_observe::tests: hello answer=42\n") && log.lines().count() == 1, "{log}");
        reopen();
        assert!(read().contains("hello answer=42 (2 more times until 2"), "{}", read());
        std::fs::remove_dir_all(folder).unwrap();
    }
}
