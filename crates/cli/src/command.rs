//! Parses the arguments into a command, and checks it as far as that is possible without the daemon.

mod words;

use std::path::PathBuf;

use clap::{CommandFactory, Parser};

use mortar_api::bitrot::{ChangeBitrot, Scrub};
use mortar_api::growth::{FollowGrowth, Grow};
use mortar_api::heal::{HealAction, Rule};
use mortar_api::pool::ReplaceNode;
use mortar_api::quota::{ChangeQuota, GetSizes, ListLimits};
use mortar_api::spares::ChangeSpares;
use mortar_api::volume::{BrickRef, ClearLocks, Create, RotateLogs};

use crate::access::AccessCommand;
use crate::face::help::Topic;
use crate::grammar::{Top, Words};
use crate::growth::Growth;
use crate::plan::Planned;
use crate::profile::{Parts, TopBy};
use crate::snapshot::SnapshotCommand;

use words::command_of;
pub(crate) use words::named_brick;

/// A command for the daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    PeerProbe {
        host: String,
    },
    PeerDetach {
        host: String,
        force: bool,
    },
    PeerStatus,
    PoolList,
    PoolRecover,
    PoolVersions,
    PoolReplaceNode(ReplaceNode),
    PoolSave {
        file: PathBuf,
    },
    PoolUpgrade,
    VolumeCreate(Create),
    VolumeStart {
        name: String,
        force: bool,
    },
    VolumeStop {
        name: String,
        force: bool,
    },
    VolumeDelete {
        name: String,
    },
    VolumeInfo {
        name: Option<String>,
    },
    VolumeList,
    VolumeStatus {
        name: Option<String>,
        brick: Option<BrickRef>,
        view: StatusView,
    },
    VolumeSet {
        name: String,
        options: Vec<(String, String)>,
    },
    VolumeSetHelp,
    VolumeGet {
        name: String,
        key: String,
    },
    VolumeReset {
        name: String,
        key: Option<String>,
        force: bool,
    },
    Heal {
        name: String,
        action: HealAction,
    },
    HealInfo {
        name: String,
        view: HealView,
    },
    HealCount {
        name: String,
        replica: Option<BrickRef>,
    },
    HealSettle {
        name: String,
        rule: Rule,
        target: Option<String>,
    },
    HealStatistics {
        name: String,
    },
    HealProgress {
        name: String,
    },
    VolumeVerify {
        name: String,
    },
    VolumeProfile {
        name: String,
        action: mortar_api::profile::ProfileAction,
        parts: Parts,
    },
    VolumeTop {
        name: String,
        by: TopBy,
        brick: Option<BrickRef>,
        limit: usize,
    },
    ChangeQuota(ChangeQuota),
    ListLimits(ListLimits),
    Du(GetSizes),
    ChangeBitrot(ChangeBitrot),
    Scrub(Scrub),
    Snapshot(SnapshotCommand),
    Mirror(crate::mirror::MirrorCommand),
    PoolStatus,
    /// `mortar top`, which refreshes its screen.
    PoolTop {
        volume: Option<String>,
    },
    Growth(Growth),
    Grow(Grow),
    FollowGrowth(FollowGrowth),
    ListSpares,
    ChangeSpares(ChangeSpares),
    Access(AccessCommand),
    ClearLocks(ClearLocks),
    RotateLogs(RotateLogs),
    VolumeSync,
    Getspec {
        name: String,
    },
    UuidGet,
    GetState(GetState),
}

impl Command {
    /// Whether it stands among GlusterFS's commands, but has neither its text nor its XML.
    pub(crate) const fn is_only_mortars(&self) -> bool {
        matches!(
            self,
            Self::Access(_) | Self::Grow(_) | Self::FollowGrowth(_) | Self::ListSpares | Self::ChangeSpares(_)
        )
    }

    /// Sets `force` on the commands where it only overrides warnings.
    pub(crate) fn insist(&mut self) {
        match self {
            Self::VolumeCreate(create) => create.force = true,
            Self::Growth(Growth::Add(add)) => add.force = true,
            _ => {}
        }
    }
}

/// Where `get-state` writes, and how much.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetState {
    pub folder: PathBuf,
    /// The file's name; `None` for a name with the current time.
    pub file: Option<String>,
    pub content: StateContent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateContent {
    Usual,
    /// With the bricks' clients.
    Detail,
    /// Only the name and all options of each volume.
    VolumeOptions,
}

/// Which part of a volume's status to show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusView {
    Processes,
    Detail,
    Clients,
    ClientList,
    Tasks,
    /// The self-heal daemons only.
    Healers,
    Memory,
}

/// Which part of the heal info to show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealView {
    Entries,
    Summary,
    SplitBrain,
}

/// What the words ask for: a command, or one of the binary's own roles.
#[derive(Debug)]
pub enum Invocation {
    Command(Command),
    /// `mortar plan`: a volume that does not exist yet. No daemon is asked.
    Plan(Planned),
    Help(Topic),
    /// `mortar explain`: one code of `mortar status`, or `None` for all codes.
    Explain(Option<String>),
    Role(Box<Top>),
}

/// Why the words are not a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Misuse {
    /// The word at `position` is not a known subcommand there.
    UnknownWord { word: String, position: usize },
    /// The words end in the middle of a command.
    Incomplete,
    /// The command is known, its arguments are not right. `usage`: its pattern. `why` may be empty.
    Usage { why: String, usage: String },
}

/// Top-level words that only `mortar` knows.
const ROLES: [&str; 20] = [
    "client",
    "adopt",
    "release",
    "csi",
    "doctor",
    "status",
    "explain",
    "top",
    "du",
    "trace",
    "metrics",
    "plan",
    "quickstart",
    "daemon",
    "mount",
    "brick",
    "heald",
    "rebalance",
    "completions",
    "man",
];

/// Parses the words after the program's name. `roles`: whether the commands that only `mortar` has are accepted.
pub fn parse(words: &[String], roles: bool) -> Result<Invocation, Misuse> {
    if let [first, rest @ ..] = words
        && first == "volume"
        && rest.first().is_some_and(|word| word == "set")
        && rest.len() == 1
    {
        return Err(Misuse::Usage { why: String::new(), usage: usage_of(words) });
    }
    let args = std::iter::once("mortar".to_owned()).chain(words.iter().cloned());
    let top = match Words::try_parse_from(args) {
        Ok(parsed) => parsed.top,
        Err(error) => return Err(misuse(words, roles, &error)),
    };
    match command_of(top) {
        // Commands that GlusterFS does not have.
        Ok(
            Invocation::Role(_)
            | Invocation::Plan(_)
            | Invocation::Explain(_)
            | Invocation::Command(Command::PoolStatus | Command::PoolTop { .. }),
        ) if !roles => Err(Misuse::UnknownWord { word: words.first().cloned().unwrap_or_default(), position: 0 }),
        Ok(Invocation::Command(command)) if !roles && command.is_only_mortars() => {
            let position = usize::from(!"client".starts_with(&words[0]));
            Err(Misuse::UnknownWord { word: words[position].clone(), position })
        }
        Ok(asked) => Ok(asked),
        Err(why) => Err(Misuse::Usage { why, usage: usage_of(words) }),
    }
}

/// Finds the first word that does not fit the grammar. Positions are counted as in GlusterFS.
fn misuse(words: &[String], roles: bool, error: &clap::Error) -> Misuse {
    let mut command = Words::command();
    command.build();
    for (position, word) in words.iter().enumerate() {
        if !command.has_subcommands() {
            let why = match error.kind() {
                clap::error::ErrorKind::DisplayHelp => command.clone().render_help().to_string(),
                _ => String::new(),
            };
            return Misuse::Usage { why, usage: usage_of(words) };
        }
        let Some(next) = subcommand(&command, word, roles) else {
            return Misuse::UnknownWord { word: word.clone(), position };
        };
        command = next;
    }
    if command.has_subcommands() {
        Misuse::Incomplete
    } else {
        Misuse::Usage { why: String::new(), usage: usage_of(words) }
    }
}

/// The subcommand that `word` names, in full or by an unambiguous prefix.
fn subcommand(command: &clap::Command, word: &str, roles: bool) -> Option<clap::Command> {
    let known = |name: &str| roles || !ROLES.contains(&name);
    if let Some(exact) = command.get_subcommands().find(|sub| sub.get_name() == word && known(sub.get_name())) {
        return Some(exact.clone());
    }
    let mut starting =
        command.get_subcommands().filter(|sub| sub.get_name().starts_with(word) && known(sub.get_name()));
    let only = starting.next()?;
    starting.next().is_none().then(|| only.clone())
}

/// GlusterFS's pattern of the command that the words begin with.
fn usage_of(words: &[String]) -> String {
    let mut command = Words::command();
    command.build();
    for word in words {
        match subcommand(&command, word, true) {
            Some(next) => command = next,
            None => break,
        }
    }
    let usage = command.render_usage().to_string();
    usage.trim_start_matches("Usage: ").trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str) -> Result<Command, Misuse> {
        let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        match parse(&words, false)? {
            Invocation::Command(command) => Ok(command),
            Invocation::Role(_) | Invocation::Plan(_) | Invocation::Help(_) | Invocation::Explain(_) => {
                unreachable!("roles are off")
            }
        }
    }

    #[test]
    fn abbreviations_and_unknown_words_are_told_as_glusterfs_does() {
        assert_eq!(check("vol li"), Ok(Command::VolumeList));
        assert_eq!(check("v i imap0"), Err(Misuse::UnknownWord { word: "i".into(), position: 1 }));
        assert_eq!(check("vo st imap0"), Err(Misuse::UnknownWord { word: "st".into(), position: 1 }));
        assert_eq!(check("badword"), Err(Misuse::UnknownWord { word: "badword".into(), position: 0 }));
        assert_eq!(check("volume"), Err(Misuse::Incomplete));
        assert_eq!(check("volume list extra"), Ok(Command::VolumeList));
        assert_eq!(check("daemon"), Err(Misuse::UnknownWord { word: "daemon".into(), position: 0 }));
    }

    #[test]
    fn wrong_arguments_get_the_pattern() {
        let usage = |text: &str| match check(text) {
            Err(Misuse::Usage { usage, .. }) => usage,
            other => panic!("{other:?}"),
        };
        assert_eq!(usage("volume start"), "volume start <VOLNAME> [force]");
        assert_eq!(usage("peer probe"), "peer probe { <HOSTNAME> | <IP-address> }");
        assert_eq!(usage("volume info imap0 extra"), "volume info [all|<VOLNAME>]");
        assert!(usage("volume heal imap0 badop").starts_with("volume heal <VOLNAME> [enable | disable"));
    }

    #[test]
    fn commands_that_are_not_served_say_so_and_what_to_do() {
        for line in ["volume statedump v", "volume barrier v enable"] {
            let Err(Misuse::Usage { why, .. }) = check(line) else { panic!("{line}") };
            assert!(why.contains("does not serve it. Instead: "), "{why}");
        }
    }

    #[test]
    fn locks_and_logs_are_named_as_in_glusterfs() {
        let Ok(Command::ClearLocks(clear)) = check("volume clear-locks v /d/f kind all posix 0,0-7") else { panic!() };
        assert_eq!((&*clear.path, &*clear.what), ("/d/f", "tposix.kall.0,0-7"));
        assert!(matches!(check("volume clear-locks v / all inode"), Err(Misuse::Usage { .. })));
        for line in ["volume log v rotate gfs1:/b", "volume log rotate v gfs1:/b"] {
            let Ok(Command::RotateLogs(rotate)) = check(line) else { panic!("{line}") };
            assert_eq!(
                (rotate.name, rotate.brick.map(|brick| brick.to_string())),
                ("v".into(), Some("gfs1:/b".into()))
            );
        }
    }

    #[test]
    fn the_state_is_written_where_the_words_say() {
        let Ok(Command::GetState(state)) = check("get-state glusterd odir /x file y detail") else { panic!() };
        assert_eq!((state.folder.to_str(), state.file.as_deref()), (Some("/x"), Some("y")));
        assert_eq!(state.content, StateContent::Detail);
        assert!(
            matches!(check("get-state badd"), Err(Misuse::Usage { why, .. }) if why.starts_with("glusterd is the only"))
        );
        assert!(check("get-state odir x").is_err() && check("get-state detail odir /x").is_err());
    }

    #[test]
    fn status_takes_a_brick_and_a_view() {
        let brick = Some(BrickRef { host: "gfs1".into(), path: "/b".into() });
        let expected = Command::VolumeStatus { name: Some("v".into()), brick, view: StatusView::Detail };
        assert_eq!(check("volume status v gfs1:/b detail"), Ok(expected));
        let all = Command::VolumeStatus { name: None, brick: None, view: StatusView::Tasks };
        assert_eq!(check("volume status all tasks"), Ok(all));
        let healers = Command::VolumeStatus { name: Some("v".into()), brick: None, view: StatusView::Healers };
        assert_eq!(check("volume status v shd"), Ok(healers));
        assert!(matches!(check("volume status all shd"), Err(Misuse::Usage { .. })));
        assert!(
            matches!(check("volume status v fd"), Err(Misuse::Usage { why, .. }) if why.contains("does not serve"))
        );
    }
}
