//! The words of `snapshot`, and its calls.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use clap::Subcommand;
use mortar_api::snapshot::{
    ActivateSnapshot, ChangeList, CloneSnapshot, ConfigureSnapshots, CopiedSnapshot, CreateSnapshot, DeleteSnapshots,
    DiffSnapshots, GetCopyProgress, ListSnapshots, RestoreSnapshot, Schedule, Selection, SnapshotOrigin,
};

use crate::client::{CallError, Client};
use crate::execute::Answer;
use crate::face;
use crate::grammar::Force;

#[derive(Subcommand, Debug)]
pub enum SnapshotWords {
    /// Take a snapshot of a volume that is in use
    #[command(override_usage = "snapshot create <snapname> <volname> [no-timestamp] [description <description>]")]
    Create { name: String, volume: String, words: Vec<String> },
    /// List snapshots
    #[command(override_usage = "snapshot list [volname]")]
    List { volume: Option<String> },
    /// Describe snapshots
    #[command(override_usage = "snapshot info [(snapname | volume <volname>)]")]
    Info { words: Vec<String> },
    /// Show which bricks hold snapshots
    #[command(override_usage = "snapshot status [(snapname | volume <volname>)]")]
    Status { words: Vec<String> },
    /// Let clients mount a snapshot, as HOST:/snaps/SNAPSHOT/VOLUME
    #[command(override_usage = "snapshot activate <snapname> [force]")]
    Activate { name: String, force: Option<Force> },
    /// Stop serving a snapshot
    #[command(override_usage = "snapshot deactivate <snapname>")]
    Deactivate { name: String },
    /// Delete snapshots, and free their space
    #[command(override_usage = "snapshot delete (all | snapname | volume <volname>)")]
    Delete { words: Vec<String> },
    /// Set a stopped volume back to a snapshot, or one path of any volume. Takes a snapshot first
    #[command(override_usage = "snapshot restore <snapname> [path <PATH>]")]
    Restore { name: String, words: Vec<String> },
    /// Copy a snapshot into a new volume
    #[command(override_usage = "snapshot clone <clonename> <snapname> [<NEW-BRICK> ...]")]
    Clone { clone: String, name: String, bricks: Vec<String> },
    /// Show or set the limits of snapshots
    #[command(
        override_usage = "snapshot config [volname] ([snap-max-hard-limit <count>] [snap-max-soft-limit <percent>]) | ([auto-delete <enable|disable>])| ([activate-on-create <enable|disable>])"
    )]
    Config { words: Vec<String> },
    /// Take snapshots regularly, and keep the first of so many hours, days and weeks
    #[command(
        override_usage = "snapshot schedule [<volname> [off | [hourly <count>] [daily <count>] [weekly <count>]]]"
    )]
    Schedule { volume: Option<String>, words: Vec<String> },
    /// List what has changed between two snapshots
    #[command(override_usage = "snapshot diff <older> <newer>")]
    Diff { older: String, newer: String },
    #[command(hide = true, override_usage = "snapshot help")]
    Help { surplus: Vec<String> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotCommand {
    Create(CreateSnapshot),
    List(ListSnapshots),
    Info(ListSnapshots),
    Status(ListSnapshots),
    Activate(ActivateSnapshot),
    Delete(DeleteSnapshots),
    Restore(RestoreSnapshot),
    Clone(CloneSnapshot),
    Config(ConfigureSnapshots),
    Schedule(ConfigureSnapshots),
    Diff(DiffSnapshots),
}

impl SnapshotCommand {
    /// Whether its time grows with the volume.
    pub(crate) const fn is_long(&self) -> bool {
        matches!(self, Self::Restore(_) | Self::Clone(_) | Self::Diff(_))
    }
}

/// `None` for `snapshot help`.
pub(crate) fn command_of(words: SnapshotWords) -> Result<Option<SnapshotCommand>, String> {
    let listing = |of| ListSnapshots { of, with_bricks: false, with_space: false };
    Ok(Some(match words {
        SnapshotWords::Create { name, volume, words } => SnapshotCommand::Create(create(name, volume, &words)?),
        SnapshotWords::List { volume } => {
            SnapshotCommand::List(listing(volume.map_or(Selection::All, Selection::Volume)))
        }
        SnapshotWords::Info { words } => {
            SnapshotCommand::Info(ListSnapshots { with_space: true, ..listing(selection(&words)?) })
        }
        SnapshotWords::Status { words } => {
            SnapshotCommand::Status(ListSnapshots { with_bricks: true, ..listing(selection(&words)?) })
        }
        SnapshotWords::Activate { name, force } => {
            SnapshotCommand::Activate(ActivateSnapshot { name, is_active: true, force: force.is_some() })
        }
        SnapshotWords::Deactivate { name } => {
            SnapshotCommand::Activate(ActivateSnapshot { name, is_active: false, force: false })
        }
        SnapshotWords::Delete { words } if words.is_empty() => return Err(String::new()),
        SnapshotWords::Delete { words } => SnapshotCommand::Delete(DeleteSnapshots { of: selection(&words)? }),
        SnapshotWords::Restore { name, words } => SnapshotCommand::Restore(match &words[..] {
            [] => RestoreSnapshot { name, path: None },
            [word, path] if word == "path" => RestoreSnapshot { name, path: Some(path.clone()) },
            _ => return Err(String::new()),
        }),
        SnapshotWords::Clone { clone, name, bricks } => {
            // GlusterFS takes this word, and ignores it too.
            let bricks = bricks.iter().filter(|word| *word != "no-timestamp").map(|word| crate::create::brick(word));
            let bricks = bricks.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
            SnapshotCommand::Clone(CloneSnapshot { clone, name, bricks })
        }
        SnapshotWords::Config { words } => SnapshotCommand::Config(config(&words)?),
        SnapshotWords::Schedule { volume, words } => {
            SnapshotCommand::Schedule(ConfigureSnapshots { volume, schedule: schedule(&words)?, ..Default::default() })
        }
        SnapshotWords::Diff { older, newer } => {
            SnapshotCommand::Diff(DiffSnapshots { from: Some(older), to: newer, skip: 0 })
        }
        SnapshotWords::Help { .. } => return Ok(None),
    }))
}

fn create(name: String, volume: String, words: &[String]) -> Result<CreateSnapshot, String> {
    let mut create =
        CreateSnapshot { volume, name, no_timestamp: false, description: None, origin: SnapshotOrigin::Admin };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.as_str() {
            "no-timestamp" => create.no_timestamp = true,
            "description" => create.description = Some(words.next().ok_or("Please provide a description")?.clone()),
            // GlusterFS takes it, and ignores it too.
            "force" => {}
            _ => return Err(format!("{word} is not understood. A snapshot is of one volume.")),
        }
    }
    Ok(create)
}

fn count(key: &str, word: Option<&String>) -> Result<u32, String> {
    let word = word.ok_or_else(|| format!("Please provide a value for {key}."))?;
    word.parse().map_err(|_| format!("Please enter an integer value for {key}"))
}

fn config(words: &[String]) -> Result<ConfigureSnapshots, String> {
    let mut wanted = ConfigureSnapshots::default();
    let switch = |key: &str, word: Option<&String>| {
        let value = word.and_then(|word| mortar_logic::values::boolean(word));
        value.ok_or_else(|| format!("Please enter a valid boolean value for {key}"))
    };
    let mut left = words.iter().enumerate();
    while let Some((at, key)) = left.next() {
        let mut value = || left.next().map(|(_, word)| word);
        match key.as_str() {
            "snap-max-hard-limit" => wanted.hard_limit = Some(count(key, value())?),
            "snap-max-soft-limit" => wanted.soft_percent = Some(count(key, value())?),
            "auto-delete" => wanted.auto_delete = Some(switch(key, value())?),
            "activate-on-create" => wanted.activate_on_create = Some(switch(key, value())?),
            _ if at == 0 => wanted.volume = Some(key.clone()),
            _ => return Err(format!("{key} is no setting of snapshots.")),
        }
    }
    Ok(wanted)
}

/// `None` without words. A period that is not named keeps nothing.
fn schedule(words: &[String]) -> Result<Option<Schedule>, String> {
    let mut schedule = Schedule::default();
    for pair in words.chunks(2).filter(|_| words != ["off"]) {
        let period = match pair[0].as_str() {
            "hourly" => &mut schedule.hourly,
            "daily" => &mut schedule.daily,
            "weekly" => &mut schedule.weekly,
            other => return Err(format!("{other} is no period of a schedule.")),
        };
        *period = count(&pair[0], pair.get(1))?;
    }
    Ok(Some(schedule).filter(|_| !words.is_empty()))
}

fn selection(words: &[String]) -> Result<Selection, String> {
    match words {
        [] => Ok(Selection::All),
        [word] if word == "all" => Ok(Selection::All),
        [word, volume] if word == "volume" => Ok(Selection::Volume(volume.clone())),
        [name] => Ok(Selection::Name(name.clone())),
        _ => Err(String::new()),
    }
}

/// What to ask before the command, if anything.
pub(crate) const fn question(command: &SnapshotCommand) -> Option<&'static str> {
    match command {
        SnapshotCommand::Activate(ActivateSnapshot { is_active: false, .. }) => {
            Some("Deactivating snap will make its data inaccessible. Do you want to continue?")
        }
        SnapshotCommand::Delete(DeleteSnapshots { of: Selection::Name(_) }) => {
            Some("Deleting snap will erase all the information about the snap. Do you still want to continue?")
        }
        SnapshotCommand::Delete(DeleteSnapshots { of: Selection::Volume(_) }) => {
            Some("All snapshots of the volume will be deleted. Do you still want to continue?")
        }
        SnapshotCommand::Delete(_) => {
            Some("All snapshots of all volumes will be deleted. Do you still want to continue?")
        }
        SnapshotCommand::Restore(RestoreSnapshot { path: None, .. }) => Some(
            "Restore operation will replace the original volume with the snapshotted volume. Do you still want to continue?",
        ),
        SnapshotCommand::Restore(_) => Some(
            "The path will be replaced by the snapshot's, also for applications that use it. Do you still want to continue?",
        ),
        SnapshotCommand::Config(
            ConfigureSnapshots { hard_limit: Some(_), .. } | ConfigureSnapshots { soft_percent: Some(_), .. },
        ) => Some(
            "Changing the limits may keep snapshots from being taken, or let auto-delete remove them. Do you want to continue?",
        ),
        _ => None,
    }
}

pub(crate) async fn execute(client: &Client, command: SnapshotCommand) -> Result<Answer, CallError> {
    use SnapshotCommand as C;
    Ok(match command {
        C::Create(create) => Answer::Snapshots(client.call(&create).await?),
        C::List(list) | C::Info(list) | C::Status(list) => Answer::Snapshots(client.call(&list).await?),
        C::Activate(activate) => Answer::Snapshots(client.call(&activate).await?),
        C::Delete(delete) => Answer::Snapshots(client.call(&delete).await?),
        C::Restore(restore) => Answer::Copied(with_progress(client, &restore.name, client.call(&restore)).await?),
        C::Clone(clone) => Answer::Copied(with_progress(client, &clone.name, client.call(&clone)).await?),
        C::Config(wanted) | C::Schedule(wanted) => Answer::SnapshotSettings(client.call(&wanted).await?),
        C::Diff(diff) => Answer::Changes(all_changes(client, diff).await?),
    })
}

/// Asks for every page.
pub(crate) async fn all_changes(client: &Client, mut diff: DiffSnapshots) -> Result<ChangeList, CallError> {
    let mut all = ChangeList::default();
    while !all.is_complete {
        let page = client.call(&diff).await?;
        all.changes.extend(page.changes);
        (all.is_complete, diff.skip) = (page.is_complete, all.changes.len());
    }
    Ok(all)
}

/// Shows on a terminal how far the copy of a snapshot is.
async fn with_progress(
    client: &Client,
    name: &str,
    copying: impl Future<Output = Result<CopiedSnapshot, CallError>>,
) -> Result<Box<CopiedSnapshot>, CallError> {
    const EVERY: Duration = Duration::from_secs(1);
    const CLEAR_LINE: &str = "\r\x1b[K";
    let (began, mut copying) = (Instant::now(), std::pin::pin!(copying));
    let showing = async {
        loop {
            tokio::time::sleep(EVERY).await;
            if let Ok(Some(progress)) = client.call(&GetCopyProgress { name: name.to_owned() }).await {
                eprint!("{CLEAR_LINE}{}", face::snapshot::progress(progress, began.elapsed()));
            }
        }
    };
    if !std::io::stderr().is_terminal() {
        return copying.await.map(Box::new);
    }
    let copied = tokio::select! { copied = &mut copying => copied, never = showing => never };
    eprint!("{CLEAR_LINE}");
    copied.map(Box::new)
}
