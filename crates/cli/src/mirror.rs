//! The words of `volume geo-replication`, and the wait for a failback.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use mortar_api::mirror::{
    ListMirrors, ListedMirror, MirrorAction, MirrorRole, MirrorSetting, RemoteVolume, SteerMirror,
};
use mortar_api::{Error, ErrorKind};
use mortar_logic::values;

use crate::Command;
use crate::client::{CallError, Client};
use crate::execute::Answer;
use crate::face;

pub(crate) const INTERVAL: &str = "interval";
pub(crate) const BANDWIDTH: &str = "bandwidth";
pub(crate) const CHECKPOINT: &str = "checkpoint";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MirrorCommand {
    Steer(SteerMirror),
    Status {
        of: ListMirrors,
        is_detailed: bool,
    },
    /// One setting, or all.
    Show {
        of: ListMirrors,
        key: Option<&'static str>,
    },
    /// A setting of GlusterFS's geo-replication that has no meaning here.
    Ignore {
        of: ListMirrors,
        key: String,
    },
    /// The first step of GlusterFS's scripts, for which nothing is to be done.
    MakeKeys,
}

/// GlusterFS's settings of its crawlers, rsync, ssh and logs, which scripts set.
const IGNORED: [&str; 17] = [
    "access-mount",
    "change-detector",
    "changelog-log-level",
    "cli-log-level",
    "gluster-command-dir",
    "gluster-log-level",
    "log-level",
    "log-rsync-performance",
    "remote-gsyncd",
    "rsync-options",
    "secondary-gluster-command-dir",
    "ssh-command",
    "ssh-port",
    "sync-jobs",
    "sync-method",
    "timeout",
    "use-meta-volume",
];

/// `[ssh://][USER@]HOST::VOLUME`. No login is needed, so the user is dropped.
fn remote(word: &str) -> Option<RemoteVolume> {
    let (host, volume) = word.trim_start_matches("ssh://").rsplit_once("::")?;
    let host = host.rsplit('@').next()?.trim_matches(['[', ']']);
    (!host.is_empty() && !volume.is_empty()).then(|| RemoteVolume { host: host.to_owned(), volume: volume.to_owned() })
}

pub(crate) fn mirror(words: &[String]) -> Result<Command, String> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let (volume, other, words) = match words[..] {
        ["status"] | ["status", "detail"] => (None, None, &words[..]),
        [volume, other, ..] if other.contains("::") => (Some(volume), Some(remote(other).ok_or("")?), &words[2..]),
        [volume, ..] => (Some(volume), None, &words[1..]),
        [] => return Err(String::new()),
    };
    let of = ListMirrors { volume: volume.map(str::to_owned), other: other.clone() };
    let (words, force) = match words {
        [verb, .., "force"] if *verb != "config" => (&words[..words.len() - 1], true),
        _ => (words, false),
    };
    let request = |action| SteerMirror { volume: volume.unwrap_or_default().to_owned(), other, action, force };
    let action = match *words {
        ["status"] | ["status", "detail"] if !force => {
            return Ok(Command::Mirror(MirrorCommand::Status { of, is_detailed: words.len() == 2 }));
        }
        ["config", ref rest @ ..] => return config(rest, of, request).map(Command::Mirror),
        ["create"] | ["create", "push-pem" | "no-verify"] => MirrorAction::Create,
        ["create", "ssh-port", _] | ["create", "ssh-port", _, "push-pem" | "no-verify"] => MirrorAction::Create,
        ["accept", code] => MirrorAction::Accept(code.to_owned()),
        ["start"] => MirrorAction::Start,
        ["stop"] => MirrorAction::Stop,
        ["pause"] => MirrorAction::Pause,
        ["resume"] => MirrorAction::Resume,
        ["delete"] | ["delete", "reset-sync-time"] => MirrorAction::Delete,
        ["promote"] => MirrorAction::Promote,
        ["demote"] => MirrorAction::Demote,
        ["failback" | "switchover"] => MirrorAction::FailBack,
        _ => return Err(String::new()),
    };
    Ok(Command::Mirror(MirrorCommand::Steer(request(action))))
}

fn config(
    words: &[&str],
    of: ListMirrors,
    request: impl FnOnce(MirrorAction) -> SteerMirror,
) -> Result<MirrorCommand, String> {
    let Some((key, values)) = words.split_first() else { return Ok(MirrorCommand::Show { of, key: None }) };
    let (is_reset, key) = (key.starts_with('!'), key.trim_start_matches('!').replace('_', "-"));
    if IGNORED.contains(&&key[..]) {
        return Ok(MirrorCommand::Ignore { of, key });
    }
    let known = [INTERVAL, BANDWIDTH, CHECKPOINT].into_iter().find(|known| *known == key);
    let key = known
        .ok_or_else(|| format!("A mirror has no setting {key}. It has {INTERVAL}, {BANDWIDTH} and {CHECKPOINT}."))?;
    let value = match (is_reset, values) {
        (false, []) => return Ok(MirrorCommand::Show { of, key: Some(key) }),
        (false, [value]) => Some(*value),
        (true, []) => None,
        _ if key == CHECKPOINT => return Err(NO_CHECKPOINT.to_owned()),
        _ => return Err(String::new()),
    };
    let setting = match (key, value) {
        (INTERVAL, _) => MirrorSetting::IntervalSeconds(value.map(interval).transpose()?),
        (BANDWIDTH, _) => MirrorSetting::BytesPerSecond(value.map(bandwidth).transpose()?),
        (_, None) => MirrorSetting::CheckpointMs(None),
        (_, Some("now")) => return Ok(MirrorCommand::Steer(request(MirrorAction::SetCheckpoint))),
        _ => return Err(NO_CHECKPOINT.to_owned()),
    };
    Ok(MirrorCommand::Steer(request(MirrorAction::Configure(setting))))
}

const NO_CHECKPOINT: &str = "A checkpoint can only be set to 'now'.";

fn interval(time: &str) -> Result<u32, String> {
    let seconds = values::seconds(time).and_then(|seconds| seconds.try_into().ok());
    seconds.ok_or_else(|| format!("{time} is no time. Write it as 10s, 5m or 1h."))
}

fn bandwidth(size: &str) -> Result<u64, String> {
    let bytes = values::byte_size(size.trim_end_matches("/s")).map(|bytes| bytes as u64);
    bytes.ok_or_else(|| format!("{size} is no bandwidth. Write the bytes of a second as 500KB or 20MB."))
}

impl MirrorCommand {
    /// Whether it may copy for a long time.
    pub(crate) const fn is_long(&self) -> bool {
        matches!(self, Self::Steer(SteerMirror { action: MirrorAction::Promote | MirrorAction::Delete, .. }))
    }
}

async fn one(client: &Client, of: &ListMirrors) -> Result<ListedMirror, CallError> {
    let volume = of.volume.as_deref().unwrap_or_default();
    <[_; 1]>::try_from(client.call(of).await?).map(|[one]| one).map_err(|all| {
        let why = if all.is_empty() { "has no such mirror" } else { "has several mirrors. Name one as HOST::VOLUME" };
        Error::new(ErrorKind::NotFound, format!("Volume {volume} {why}.")).into()
    })
}

pub(crate) async fn execute(client: &Client, command: MirrorCommand) -> Result<Answer, CallError> {
    Ok(match command {
        MirrorCommand::MakeKeys => Answer::Done,
        MirrorCommand::Status { of, .. } => Answer::Mirrors(client.call(&of).await?),
        MirrorCommand::Show { of, .. } | MirrorCommand::Ignore { of, .. } => {
            Answer::Mirrors(vec![one(client, &of).await?])
        }
        MirrorCommand::Steer(request) => {
            let changed = client.call(&request).await?;
            if request.action == MirrorAction::FailBack {
                await_handover(client, &ListMirrors { volume: Some(request.volume), other: request.other }).await?;
            }
            Answer::Changed(changed)
        }
    })
}

/// The daemons do the work, also after Ctrl-C. Failures are shown, and waited out.
async fn await_handover(client: &Client, of: &ListMirrors) -> Result<(), CallError> {
    const EVERY: Duration = Duration::from_millis(500);
    /// An earlier failure is that of the time before the command.
    const NEWS_AFTER: Duration = Duration::from_secs(5);
    const CALLED_OFF: &str = "The exchange of the roles has failed or was called off, and the other site stays the primary. \
                              Its status and its daemon's log say why.";
    let (is_terminal, mut shown, began) = (std::io::stderr().is_terminal(), None, Instant::now());
    loop {
        let mirror = one(client, of).await?.summary;
        if is_terminal {
            eprint!("\r\x1b[K");
        }
        if mirror.role == MirrorRole::Primary {
            return Ok(());
        }
        if mirror.role == MirrorRole::Secondary && mirror.state == mortar_api::mirror::MirrorState::Passive {
            return Err(Error::new(ErrorKind::Conflict, CALLED_OFF).into());
        }
        let sending =
            || "the other site sends its changes. Its status shows how far that is, or why it fails.".to_owned();
        let news = (began.elapsed() > NEWS_AFTER).then(|| mirror.work.failure.clone().unwrap_or_else(sending));
        if let Some(why) = news.as_ref().filter(|_| news != shown) {
            eprintln!("Waiting: {}", mortar_logic::terminal_text::visible(why));
        }
        if is_terminal {
            eprint!("Catching up, {} behind", face::mirror::lag(&mirror));
        }
        shown = news;
        tokio::time::sleep(EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<MirrorCommand, String> {
        let Command::Mirror(command) = mirror(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())? else {
            panic!()
        };
        Ok(command)
    }

    #[test]
    fn the_words_of_glusterfs_scripts_are_understood() {
        let other = Some(RemoteVolume { host: "far".to_owned(), volume: "copy".to_owned() });
        let request = |action, force| SteerMirror { volume: "v".to_owned(), other: other.clone(), action, force };
        for (line, action, force) in [
            ("v geoaccount@far::copy create ssh-port 2222 push-pem force", MirrorAction::Create, true),
            ("v ssh://far::copy delete reset-sync-time", MirrorAction::Delete, false),
            ("v far::copy config !checkpoint", MirrorAction::Configure(MirrorSetting::CheckpointMs(None)), false),
            (
                "v far::copy config bandwidth 2MB",
                MirrorAction::Configure(MirrorSetting::BytesPerSecond(Some(2 << 20))),
                false,
            ),
        ] {
            assert_eq!(parsed(line), Ok(MirrorCommand::Steer(request(action, force))), "{line}");
        }
        assert!(matches!(parsed("v far::copy config use_meta_volume true"), Ok(MirrorCommand::Ignore { .. })));
        assert_eq!(remote("[fd00::1]::copy").unwrap().host, "fd00::1");
    }

    #[test]
    fn a_setting_that_would_change_what_arrives_is_refused() {
        assert!(parsed("v far::copy config ignore-deletes true").unwrap_err().contains("has no setting"));
        assert_eq!(parsed("v far::copy create now"), Err(String::new()));
    }
}
