//! The words of `snapshot`.

use clap::Subcommand;
use mortar_api::snapshot::{ActivateSnapshot, CreateSnapshot, DeleteSnapshots, ListSnapshots, Selection};

use crate::grammar::{Force, Unserved};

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
    #[command(hide = true, override_usage = "snapshot restore <snapname>")]
    Restore(Unserved),
    #[command(hide = true, override_usage = "snapshot clone <clonename> <snapname>")]
    Clone(Unserved),
    #[command(hide = true, override_usage = "snapshot config [volname]")]
    Config(Unserved),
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
}

/// `None` for `snapshot help`.
pub(crate) fn command_of(words: SnapshotWords) -> Result<Option<SnapshotCommand>, String> {
    let listing = |of, with_bricks| ListSnapshots { of, with_bricks };
    let unserved = |word, instead| crate::command::unserved(&format!("snapshot {word}"), instead);
    Ok(Some(match words {
        SnapshotWords::Create { name, volume, words } => SnapshotCommand::Create(create(name, volume, &words)?),
        SnapshotWords::List { volume } => {
            SnapshotCommand::List(listing(volume.map_or(Selection::All, Selection::Volume), false))
        }
        SnapshotWords::Info { words } => SnapshotCommand::Info(listing(selection(&words)?, false)),
        SnapshotWords::Status { words } => SnapshotCommand::Status(listing(selection(&words)?, true)),
        SnapshotWords::Activate { name, force } => {
            SnapshotCommand::Activate(ActivateSnapshot { name, is_active: true, force: force.is_some() })
        }
        SnapshotWords::Deactivate { name } => {
            SnapshotCommand::Activate(ActivateSnapshot { name, is_active: false, force: false })
        }
        SnapshotWords::Delete { words } if words.is_empty() => return Err(String::new()),
        SnapshotWords::Delete { words } => SnapshotCommand::Delete(DeleteSnapshots { of: selection(&words)? }),
        SnapshotWords::Restore(_) => return unserved("restore", "activate and mount the snapshot, and copy from it"),
        SnapshotWords::Clone(_) => return unserved("clone", "activate and mount the snapshot, and copy from it"),
        SnapshotWords::Config(_) => return unserved("config", "activate and delete snapshots by their own commands"),
        SnapshotWords::Help { .. } => return Ok(None),
    }))
}

fn create(name: String, volume: String, words: &[String]) -> Result<CreateSnapshot, String> {
    let mut create = CreateSnapshot { volume, name, no_timestamp: false, description: None };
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
        _ => None,
    }
}
