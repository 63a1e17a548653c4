//! Parses the arguments that follow a command's name.

use mortar_api::access::{AcceptProbe, GetAudit, RevokeMember, Unsecure};
use mortar_api::heal::{HealAction, Rule};
use mortar_api::pool::ReplaceNode;
use mortar_api::quota::GetSizes;
use mortar_api::volume::{BrickRef, ClearLocks, RotateLogs};

use super::{Command, GetState, HealView, Invocation, StateContent, StatusView};
use crate::access::{self, AccessCommand};
use crate::create;
use crate::face::help::Topic;
use crate::grammar::{Peer, Pool, System, Top, Volume};
use crate::growth::{self};
use crate::plan;
use crate::profile::{self};
use crate::{quota, spares};

pub(super) fn command_of(top: Top) -> Result<Invocation, String> {
    let command = match top {
        Top::Peer(Peer::Probe { host }) => Command::PeerProbe { host },
        Top::Peer(Peer::Detach { host, force }) => Command::PeerDetach { host, force: force.is_some() },
        Top::Peer(Peer::Status) => Command::PeerStatus,
        Top::Peer(Peer::Accept { host }) => Command::Access(AccessCommand::AcceptProbe(AcceptProbe { host })),
        Top::Peer(Peer::Revoke { host }) => Command::Access(AccessCommand::RevokeMember(RevokeMember { host })),
        Top::Client(words) => match access::words::command_of(&words)? {
            Some(command) => Command::Access(command),
            None => return Ok(Invocation::Role(Box::new(Top::Client(words)))),
        },
        Top::Pool(Pool::Secure { words }) => Command::Access(secure(&words)?),
        Top::Pool(Pool::Open { volume }) => Command::Access(AccessCommand::Open(Unsecure { volume })),
        Top::Pool(Pool::Rotate) => Command::Access(AccessCommand::Rotate),
        Top::Pool(Pool::Audit { count }) => Command::Access(AccessCommand::Audit(GetAudit { limit: count })),
        Top::Pool(Pool::List) => Command::PoolList,
        Top::Pool(Pool::Recover) => Command::PoolRecover,
        Top::Pool(Pool::ReplaceNode { host, words }) => Command::PoolReplaceNode(replace_node(host, &words)?),
        Top::Pool(Pool::Save { file }) => Command::PoolSave { file },
        Top::Pool(Pool::Spare { words }) => spares::spare(&words)?,
        Top::Pool(Pool::Maintenance { state }) => spares::maintenance(&state)?,
        Top::Pool(Pool::Versions) => Command::PoolVersions,
        Top::Pool(Pool::Upgrade) => Command::PoolUpgrade,
        Top::Volume(volume) if matches!(*volume, Volume::Help { .. }) => return Ok(Invocation::Help(Topic::Volume)),
        Top::Volume(volume) => volume_command(*volume)?,
        Top::System(System::Getspec { name }) => Command::Getspec { name },
        Top::System(System::Uuid { get }) if get.as_deref() == Some("get") => Command::UuidGet,
        Top::System(System::Uuid { .. }) => return Err(String::new()),
        Top::System(System::Execute { words }) if words.first().is_some_and(|word| word == "gsec_create") => {
            Command::Mirror(crate::mirror::MirrorCommand::MakeKeys)
        }
        Top::System(System::Execute { .. }) => return Err(String::new()),
        Top::Plan { words } => return Ok(Invocation::Plan(plan::parse(&words)?)),
        Top::Status => Command::PoolStatus,
        Top::Top { volume } => Command::PoolTop { volume },
        Top::Du { volume, path } => Command::Du(GetSizes { volume, path: path.unwrap_or_else(|| "/".to_owned()) }),
        Top::Explain { code } => return Ok(Invocation::Explain(code)),
        Top::GetState { words } => Command::GetState(get_state(&words)?),
        Top::Help { .. } => return Ok(Invocation::Help(Topic::All)),
        Top::Global { words } if words == ["help"] => return Ok(Invocation::Help(Topic::Global)),
        Top::Global { .. } => return Err(String::new()),
        Top::Peer(Peer::Help { .. }) => return Ok(Invocation::Help(Topic::Peer)),
        Top::Snapshot(words) => match crate::snapshot::command_of(words)? {
            Some(command) => Command::Snapshot(command),
            None => return Ok(Invocation::Help(Topic::Snapshot)),
        },
        Top::NfsGanesha(_) => {
            return unserved(
                "nfs-ganesha",
                "configure NFS-Ganesha by its own files; its GLUSTER FSAL serves the volumes",
            );
        }
        role => return Ok(Invocation::Role(Box::new(role))),
    };
    Ok(Invocation::Command(command))
}

fn secure(words: &[String]) -> Result<AccessCommand, String> {
    let (words, check) = match words {
        [words @ .., last] if last == "check" => (words, true),
        words => (words, false),
    };
    if words.len() > 1 {
        Err(String::new())
    } else {
        Ok(AccessCommand::Secure { volume: words.first().cloned(), check })
    }
}

fn replace_node(host: String, words: &[String]) -> Result<ReplaceNode, String> {
    let (words, accept_loss) = growth::without_last(words, growth::ACCEPT_LOSS);
    let (words, force) = growth::without_last(words, "force");
    match words {
        [] | [_] => Ok(ReplaceNode { host, with: words.first().cloned(), force, accept_loss }),
        _ => Err(String::new()),
    }
}

fn volume_command(volume: Volume) -> Result<Command, String> {
    Ok(match volume {
        Volume::Create { name, words } => {
            Command::VolumeCreate(create::parse(&name, &words).map_err(|error| error.to_string())?)
        }
        Volume::Start { name, force } => Command::VolumeStart { name, force: force.is_some() },
        Volume::Stop { name, force } => Command::VolumeStop { name, force: force.is_some() },
        Volume::Delete { name } => Command::VolumeDelete { name },
        Volume::Info { name } => Command::VolumeInfo { name: name.filter(|name| name != "all") },
        Volume::List { .. } => Command::VolumeList,
        Volume::Status { words } => status(&words)?,
        Volume::Set { words } => set(&words)?,
        Volume::Get { name, key } => Command::VolumeGet { name, key },
        Volume::Reset { name, words } => reset(name, &words)?,
        Volume::Heal { name, words } => heal(name, &words)?,
        Volume::Verify { name } => Command::VolumeVerify { name },
        Volume::AddBrick { name, words } => Command::Growth(growth::add(name, &words)?),
        Volume::Grow { name, words } => growth::grow(name, &words)?,
        Volume::RemoveBrick { name, words } => Command::Growth(growth::remove(name, &words)?),
        Volume::ReplaceBrick { name, words } => Command::Growth(growth::replace(name, &words)?),
        Volume::ResetBrick { name, words } => Command::Growth(growth::reset(name, &words)?),
        Volume::Rebalance { name, words } => Command::Growth(growth::rebalance(name, &words)?),
        Volume::Quota { name, words } => quota::quota(name, &words)?,
        Volume::InodeQuota { name, verb } => quota::inode_quota(name, &verb)?,
        Volume::Profile { name, words } => profile::profile(name, &words)?,
        Volume::Top { name, words } => profile::top(name, &words)?,
        Volume::Statedump(_) => return unserved("volume statedump", "'get-state detail' has what can be told"),
        Volume::Log { words } => Command::RotateLogs(rotate_logs(&words)?),
        Volume::Sync { .. } => Command::VolumeSync,
        Volume::Barrier(_) => return unserved("volume barrier", "freeze the bricks' file systems (fsfreeze)"),
        Volume::ClearLocks { name, path, words } => {
            Command::ClearLocks(ClearLocks { name, path, what: locks(&words)? })
        }
        Volume::Bitrot { name, words } => crate::bitrot::bitrot(name, &words)?,
        Volume::GeoReplication { words } => crate::mirror::mirror(&words)?,
        Volume::Help { .. } => return Err(String::new()),
    })
}

/// `VOLNAME rotate [BRICK]`, or with the first two words the other way round.
fn rotate_logs(words: &[String]) -> Result<RotateLogs, String> {
    match words {
        [verb, name, brick @ ..] | [name, verb, brick @ ..] if verb == "rotate" && brick.len() < 2 => {
            Ok(RotateLogs { name: name.clone(), brick: brick.first().map(|brick| named_brick(brick)) })
        }
        _ => Err(String::new()),
    }
}

/// Converts `kind {blocked|granted|all} {inode [range]|entry [basename]|posix [range]}` to the form that bricks take.
fn locks(words: &[String]) -> Result<String, String> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        ["kind", kind @ ("blocked" | "granted" | "all"), locks @ ("inode" | "entry" | "posix"), ref only @ ..]
            if only.len() < 2 =>
        {
            let only = only.first().map(|only| format!(".{only}")).unwrap_or_default();
            Ok(format!("t{locks}.k{kind}{only}"))
        }
        _ => Err(String::new()),
    }
}

/// The error for a GlusterFS command that this version does not have, with what to do instead.
fn unserved<T>(name: &str, instead: &str) -> Result<T, String> {
    let version = env!("CARGO_PKG_VERSION");
    Err(format!("{name}: GlusterFS has this command, Mortar {version} does not serve it. Instead: {instead}."))
}

/// The default folder of `get-state`: where GlusterFS writes the file and monitoring looks for it.
const STATE_FOLDER: &str = "/var/run/gluster";

/// `[<daemon>] [odir DIR] [file NAME] [detail|volumeoptions]`.
fn get_state(words: &[String]) -> Result<GetState, String> {
    let mut state = GetState { folder: STATE_FOLDER.into(), file: None, content: StateContent::Usual };
    let mut words = words.iter().map(String::as_str).peekable();
    match words.peek() {
        Some(&"glusterd") => drop(words.next()),
        None | Some(&("odir" | "file" | "detail" | "volumeoptions")) => {}
        Some(_) => return Err("glusterd is the only supported daemon.".to_owned()),
    }
    while let Some(word) = words.next() {
        match (word, words.peek().copied()) {
            ("detail", None) => state.content = StateContent::Detail,
            ("volumeoptions", None) => state.content = StateContent::VolumeOptions,
            ("odir", Some(folder)) if folder.starts_with('/') => state.folder = folder.into(),
            ("file", Some(file)) if !file.contains('/') => state.file = Some(file.to_owned()),
            _ => return Err(String::new()),
        }
        words.next();
    }
    Ok(state)
}

fn status(words: &[String]) -> Result<Command, String> {
    let view_of = |word: &str| match word {
        "detail" => Some(StatusView::Detail),
        "clients" => Some(StatusView::Clients),
        "client-list" => Some(StatusView::ClientList),
        "tasks" => Some(StatusView::Tasks),
        "shd" => Some(StatusView::Healers),
        "mem" => Some(StatusView::Memory),
        _ => None,
    };
    let (name, rest) = match words.split_first() {
        None => (None, words),
        Some((first, rest)) if first == "all" => (None, rest),
        Some((first, rest)) => (Some(first.clone()), rest),
    };
    let mut brick = None;
    let mut view = StatusView::Processes;
    for (at, word) in rest.iter().enumerate() {
        match view_of(word) {
            Some(StatusView::Healers) if name.is_none() => return Err("shd is not a valid status option".to_owned()),
            Some(found) if at + 1 == rest.len() => view = found,
            None if matches!(&word[..], "inode" | "fd" | "callpool") => {
                return unserved(
                    &format!("volume status {word}"),
                    "'volume status VOLNAME clients' shows who uses the bricks",
                );
            }
            None if word == "nfs" => return unserved("volume status nfs", "NFS-Ganesha serves volumes over NFS"),
            None if word == "quotad" => {
                return unserved(
                    "volume status quotad",
                    "bricks enforce the limits themselves; see 'volume quota VOLNAME list'",
                );
            }
            None if at == 0 && name.is_some() => brick = Some(named_brick(word)),
            _ => return Err(String::new()),
        }
    }
    Ok(Command::VolumeStatus { name, brick, view })
}

/// Parses a brick. An invalid one is passed on, so that the daemon reports that the volume has no such brick.
pub(crate) fn named_brick(word: &str) -> BrickRef {
    create::brick(word).unwrap_or_else(|_| BrickRef { host: word.to_owned(), path: String::new() })
}

fn set(words: &[String]) -> Result<Command, String> {
    match words {
        [only] if only == "help" => Ok(Command::VolumeSetHelp),
        [name, pairs @ ..] if !pairs.is_empty() && pairs.len() % 2 == 0 => {
            let options = pairs.chunks_exact(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
            Ok(Command::VolumeSet { name: name.clone(), options })
        }
        _ => Err(String::new()),
    }
}

fn reset(name: String, words: &[String]) -> Result<Command, String> {
    match words {
        [] => Ok(Command::VolumeReset { name, key: None, force: false }),
        [word] if word == "force" => Ok(Command::VolumeReset { name, key: None, force: true }),
        [key] => Ok(Command::VolumeReset { name, key: Some(key.clone()), force: false }),
        [key, word] if word == "force" => Ok(Command::VolumeReset { name, key: Some(key.clone()), force: true }),
        _ => Err(String::new()),
    }
}

fn heal(name: String, words: &[String]) -> Result<Command, String> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let action = |action| Command::Heal { name: name.clone(), action };
    let info = |view| Command::HealInfo { name: name.clone(), view };
    let settle = |rule, target: Option<&str>| Command::HealSettle {
        name: name.clone(),
        rule,
        target: target.map(str::to_owned),
    };
    Ok(match words.as_slice() {
        [] => action(HealAction::Index),
        ["full"] => action(HealAction::Full),
        ["enable"] => action(HealAction::Enable),
        ["disable"] => action(HealAction::Disable),
        ["granular-entry-heal", "enable"] => action(HealAction::GranularEnable),
        ["granular-entry-heal", "disable"] => action(HealAction::GranularDisable),
        ["info"] => info(HealView::Entries),
        ["info", "summary"] => info(HealView::Summary),
        ["info", "split-brain"] => info(HealView::SplitBrain),
        ["status"] => Command::HealProgress { name },
        ["statistics"] => Command::HealStatistics { name },
        ["statistics", "heal-count"] => Command::HealCount { name, replica: None },
        ["statistics", "heal-count", "replica", brick] => {
            Command::HealCount { name, replica: Some(named_brick(brick)) }
        }
        ["split-brain", "bigger-file", file] => settle(Rule::BiggerFile, Some(*file)),
        ["split-brain", "latest-mtime", file] => settle(Rule::LatestMtime, Some(*file)),
        ["split-brain", "source-brick", brick] => settle(Rule::SourceBrick(named_brick(brick)), None),
        ["split-brain", "source-brick", brick, file] => settle(Rule::SourceBrick(named_brick(brick)), Some(*file)),
        _ => return Err(String::new()),
    })
}
