//! The words of `volume profile` and `volume top` (GlusterFS `cli/src/cli-cmd-parser.c`).

use mortar_api::metrics::FileCount;
use mortar_api::profile::ProfileAction;
use mortar_api::volume::BrickRef;

use crate::Command;
use crate::command::named_brick;

/// How many files GlusterFS lists.
const LIST_COUNT: usize = 100;

/// Which part of a profile is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parts {
    All,
    Cumulative,
    Interval,
}

/// What files are listed by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopBy {
    Open,
    Read,
    Write,
    Opendir,
    Readdir,
    ReadPerf,
    WritePerf,
}

impl TopBy {
    /// GlusterFS's number in XML.
    pub const fn number(self) -> u8 {
        match self {
            Self::Open => 1,
            Self::Read => 2,
            Self::Write => 3,
            Self::Opendir => 4,
            Self::Readdir => 5,
            Self::ReadPerf => 6,
            Self::WritePerf => 7,
        }
    }

    /// The value by which the file is ranked.
    pub fn of(self, file: &FileCount) -> f64 {
        match self {
            Self::Open => file.opens as f64,
            Self::Read => file.reads as f64,
            Self::Write => file.writes as f64,
            Self::Opendir => file.opendirs as f64,
            Self::Readdir => file.readdirs as f64,
            Self::ReadPerf => file.fastest_read.mb_per_s,
            Self::WritePerf => file.fastest_write.mb_per_s,
        }
    }
}

/// `start|info [peek|incremental [peek]|cumulative|clear]|stop`.
pub(crate) fn profile(name: String, words: &[String]) -> Result<Command, String> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let info = |parts, peek| (ProfileAction::Info { peek }, parts);
    let (action, parts) = match words[..] {
        ["start"] => (ProfileAction::Start, Parts::All),
        ["stop"] => (ProfileAction::Stop, Parts::All),
        ["info"] => info(Parts::All, false),
        ["info", "peek"] => info(Parts::All, true),
        ["info", "incremental"] => info(Parts::Interval, false),
        ["info", "incremental", "peek"] => info(Parts::Interval, true),
        ["info", "cumulative"] => info(Parts::Cumulative, true),
        ["info", "clear"] => (ProfileAction::Clear, Parts::All),
        [.., "nfs"] => return Err("volume profile nfs: NFS-Ganesha serves volumes over NFS".to_owned()),
        _ => return Err(String::new()),
    };
    Ok(Command::VolumeProfile { name, action, parts })
}

/// `{open|read|…} [brick BRICK] [list-cnt COUNT]`.
pub(crate) fn top(name: String, words: &[String]) -> Result<Command, String> {
    let (first, rest) = words.split_first().ok_or_else(String::new)?;
    let by = match &first[..] {
        "open" => TopBy::Open,
        "read" => TopBy::Read,
        "write" => TopBy::Write,
        "opendir" => TopBy::Opendir,
        "readdir" => TopBy::Readdir,
        "read-perf" => TopBy::ReadPerf,
        "write-perf" => TopBy::WritePerf,
        "clear" => {
            return Err(
                "volume top clear: bricks count from their start; 'mortar top' shows what happens now".to_owned()
            );
        }
        _ => return Err(String::new()),
    };
    let (mut brick, mut limit): (Option<BrickRef>, _) = (None, LIST_COUNT);
    let mut rest = rest.iter();
    while let Some(word) = rest.next() {
        match (&word[..], rest.next()) {
            ("brick", Some(named)) => brick = Some(named_brick(named)),
            ("list-cnt", Some(count)) => {
                limit = count.parse().ok().filter(|count| (1..=LIST_COUNT).contains(count)).ok_or_else(String::new)?;
            }
            ("bs" | "count", Some(_)) => {
                return Err(
                    "volume top bs: Mortar does not write test data to bricks; measure a mount with fio".to_owned()
                );
            }
            _ => return Err(String::new()),
        }
    }
    Ok(Command::VolumeTop { name, by, brick, limit })
}
