//! Snapshots, in all three outputs.

use std::time::Duration;

use mortar_api::snapshot::{
    CopiedSnapshot, CopyProgress, ListedSnapshot, PathChange, PathChangeKind, SNAPSHOTS_MAX, Selection, SnapshotBrick,
};
use mortar_logic::calendar::CivilTime;
use mortar_logic::terminal_text::{shell_word, visible};

use super::snapshot_settings as settings;
use super::table::{row, table};
use super::units::{bytes, seconds};
use super::xml_element::{Element, leaf, node};
use crate::execute::Answer;
use crate::snapshot::SnapshotCommand;

const NONE_PRESENT: &str = "No snapshots present\n";
/// A field that only LVM has.
const NONE: &str = "N/A";

fn created(snapshot: &ListedSnapshot) -> String {
    CivilTime::from_seconds(snapshot.created_ms / 1000).to_string()
}

const fn state(snapshot: &ListedSnapshot) -> &'static str {
    if snapshot.is_active { "Started" } else { "Stopped" }
}

fn path(brick: &SnapshotBrick) -> String {
    format!("{}:{}", brick.at.host, brick.at.path)
}

/// The process that serves the snapshot from this brick.
fn pid(snapshot: &ListedSnapshot, brick: &SnapshotBrick) -> Option<String> {
    brick.pid.filter(|_| snapshot.is_active && brick.holds == Some(true)).map(|pid| pid.to_string())
}

const fn verb(is_active: bool) -> &'static str {
    if is_active { "activate" } else { "deactivate" }
}

fn listed(answer: &Answer) -> &[ListedSnapshot] {
    if let Answer::Snapshots(list) = answer { &list.snapshots } else { &[] }
}

/// How many more its volume may have. `None`: a volume without snapshots.
fn available(snapshot: Option<&ListedSnapshot>) -> usize {
    // An older daemon tells no limit.
    let limit = snapshot.map(|it| it.hard_limit).filter(|limit| *limit > 0).unwrap_or(SNAPSHOTS_MAX);
    (limit as usize).saturating_sub(snapshot.map_or(0, |it| it.of_volume))
}

fn change_line(change: &PathChange) -> String {
    let sign = match change.kind {
        PathChangeKind::Removed => '-',
        PathChangeKind::Renamed => 'R',
        PathChangeKind::Added => '+',
        PathChangeKind::Modified => 'M',
    };
    let slash = if change.is_directory && change.path != "/" { "/" } else { "" };
    let from = change.from.as_ref().map(|from| format!("{from}{slash} -> ")).unwrap_or_default();
    format!("{sign} {from}{}{slash}\n", change.path)
}

pub(crate) fn progress(done: CopyProgress, taken: Duration) -> String {
    let CopyProgress { names, names_left, bytes: copied, .. } = done;
    let left = done
        .seconds_left(taken.as_secs())
        .filter(|left| *left > 0)
        .map(|left| format!(", about {} left", seconds(left)));
    let rate = bytes(copied as f64 / taken.as_secs_f64());
    format!("{names} of {} names, {} at {rate}/s{}", names + names_left, bytes(copied as f64), left.unwrap_or_default())
}

pub(super) fn gluster(command: &SnapshotCommand, answer: &Answer) -> String {
    let snapshots = listed(answer);
    let each = |line: &dyn Fn(&ListedSnapshot) -> String| match snapshots {
        [] => NONE_PRESENT.to_owned(),
        _ => snapshots.iter().map(line).collect(),
    };
    match (command, answer) {
        (SnapshotCommand::Restore(request), _) => {
            format!("Snapshot restore: {}: Snap restored successfully\n", request.name)
        }
        (SnapshotCommand::Clone(request), _) => {
            format!("snapshot clone: success: Clone {} created successfully\n", request.clone)
        }
        (SnapshotCommand::Config(wanted), Answer::SnapshotSettings(told)) => settings::gluster(wanted, told),
        (SnapshotCommand::Config(_) | SnapshotCommand::Schedule(_) | SnapshotCommand::Diff(_), _) => {
            plain(command, answer)
        }
        (SnapshotCommand::Create(_), _) => {
            each(&|it| format!("snapshot create: success: Snap {} created successfully\n", it.name))
        }
        (SnapshotCommand::List(_), _) => each(&|it| format!("{}\n", it.name)),
        (SnapshotCommand::Info(request), _) => match &request.of {
            Selection::Volume(volume) => gluster_info_of_volume(volume, snapshots),
            _ => each(&gluster_info),
        },
        (SnapshotCommand::Status(_), _) => each(&gluster_status),
        (SnapshotCommand::Activate(request), _) => {
            let verb = verb(request.is_active);
            each(&|it| format!("Snapshot {verb}: {}: Snap {verb}d successfully\n", it.name))
        }
        (SnapshotCommand::Delete(_), _) => {
            each(&|it| format!("snapshot delete: {}: snap removed successfully\n", it.name))
        }
    }
}

pub(super) fn gluster_failure(command: &SnapshotCommand, why: &str) -> String {
    match command {
        SnapshotCommand::Create(_) => format!("snapshot create: failed: {why}"),
        SnapshotCommand::List(_) => format!("Snapshot list : failed: {why}"),
        SnapshotCommand::Info(_) => format!("Snapshot info : failed: {why}"),
        SnapshotCommand::Status(_) => format!("Snapshot Status : failed: {why}"),
        SnapshotCommand::Activate(request) => format!("snapshot {}: failed: {why}", verb(request.is_active)),
        SnapshotCommand::Delete(_) => format!("snapshot delete: failed: {why}"),
        SnapshotCommand::Restore(_) => format!("snapshot restore: failed: {why}"),
        SnapshotCommand::Clone(_) => format!("snapshot clone: failed: {why}"),
        SnapshotCommand::Config(_) => format!("Snapshot Config : failed: {why}"),
        SnapshotCommand::Schedule(_) => format!("snapshot schedule: failed: {why}"),
        SnapshotCommand::Diff(_) => format!("snapshot diff: failed: {why}"),
    }
}

fn field(indent: &str, name: &str, value: impl std::fmt::Display) -> String {
    format!("{indent}{name:<25} : {value}\n")
}

fn gluster_head(indent: &str, snapshot: &ListedSnapshot) -> String {
    let description = snapshot.description.iter().map(|text| field(indent, "Description", visible(text)));
    field(indent, "Snapshot", &snapshot.name)
        + &field(indent, "Snap UUID", snapshot.id)
        + &description.collect::<String>()
        + &field(indent, "Created", created(snapshot) + " +0000")
}

fn gluster_info(snapshot: &ListedSnapshot) -> String {
    let (volume, taken, left) = (&snapshot.volume, snapshot.of_volume, available(Some(snapshot)));
    gluster_head("", snapshot)
        + "Snap Volumes:\n\n"
        + &field("\t", "Snap Volume Name", snapshot.id.simple())
        + &field("\t", "Origin Volume name", volume)
        + &format!("\tSnaps taken for {volume}      : {taken}\n\tSnaps available for {volume}  : {left}\n")
        + &field("\t", "Status", state(snapshot))
        + " \n"
}

fn gluster_info_of_volume(volume: &str, snapshots: &[ListedSnapshot]) -> String {
    let each = snapshots.iter().map(|it| gluster_head("\t", it) + &field("\t", "Status", state(it)) + " \n");
    field("", "Volume Name", volume)
        + &field("", "Snaps Taken", snapshots.len())
        + &field("", "Snaps Available", available(snapshots.first()))
        + &each.collect::<String>()
}

fn gluster_status(snapshot: &ListedSnapshot) -> String {
    let of_brick = |brick: &SnapshotBrick| {
        let (path, pid) = (path(brick), pid(snapshot, brick));
        let fields = [
            ("Brick Path", &*path),
            ("Volume Group", NONE),
            ("Brick Running", if pid.is_some() { "Yes" } else { "No" }),
            ("Brick PID", pid.as_deref().unwrap_or(NONE)),
            ("Data Percentage", NONE),
            ("LV Size", NONE),
        ];
        format!("\n{}\n", fields.map(|(name, value)| format!("\t{name:<17} :   {value}\n")).concat())
    };
    let bricks: String = snapshot.bricks.iter().map(of_brick).collect();
    format!("\nSnap Name : {}\nSnap UUID : {}\n{bricks}", snapshot.name, snapshot.id)
}

pub(super) fn xml(command: &SnapshotCommand, answer: &Answer) -> Element {
    let (snapshots, named) =
        (listed(answer), |tag, name: &str, id| node(tag, vec![leaf("name", name), leaf("uuid", id)]));
    match (command, answer) {
        (SnapshotCommand::Clone(_), Answer::Copied(it)) => {
            node("CloneCreate", vec![named("volume", &it.volume, it.volume_id)])
        }
        (_, Answer::Copied(it)) => {
            let snapshot = named("snapshot", &it.snapshot.name, it.snapshot.id);
            node("snapRestore", vec![named("volume", &it.volume, it.volume_id), snapshot])
        }
        (SnapshotCommand::Config(wanted), Answer::SnapshotSettings(told)) => settings::xml(wanted, told),
        _ => xml_of_list(command, snapshots).unwrap_or_else(|| leaf("output", plain(command, answer))),
    }
}

/// `None` for a command that lists no snapshots.
fn xml_of_list(command: &SnapshotCommand, snapshots: &[ListedSnapshot]) -> Option<Element> {
    let each = |more: &dyn Fn(&ListedSnapshot) -> Vec<Element>| {
        let named =
            |it: &ListedSnapshot| [leaf("name", &it.name), leaf("uuid", it.id)].into_iter().chain(more(it)).collect();
        snapshots.iter().map(|it| node("snapshot", named(it))).collect::<Vec<_>>()
    };
    let (plain, count) = (each(&|_| Vec::new()), leaf("count", snapshots.len()));
    Some(match command {
        SnapshotCommand::Create(_) => node("snapCreate", plain),
        SnapshotCommand::List(_) => {
            node("snapList", [count].into_iter().chain(snapshots.iter().map(|it| leaf("snapshot", &it.name))).collect())
        }
        SnapshotCommand::Info(request) => {
            let of_volume =
                if let Selection::Volume(name) = &request.of { Some(origin(name, snapshots.first())) } else { None };
            let described = node("snapshots", each(&|it| xml_info(it, of_volume.is_none())));
            node("snapInfo", of_volume.into_iter().chain([count, described]).collect())
        }
        SnapshotCommand::Status(_) => node("snapStatus", vec![node("snapshots", each(&xml_status))]),
        SnapshotCommand::Activate(request) => {
            node(if request.is_active { "snapActivate" } else { "snapDeactivate" }, plain)
        }
        SnapshotCommand::Delete(_) => {
            let deleted = |it: &ListedSnapshot| {
                node("snapshot", vec![leaf("status", "Success"), leaf("name", &it.name), leaf("uuid", it.id)])
            };
            node("snapDelete", vec![node("snapshots", snapshots.iter().map(deleted).collect())])
        }
        _ => return None,
    })
}

fn origin(volume: &str, any: Option<&ListedSnapshot>) -> Element {
    let (count, left) = (any.map_or(0, |it| it.of_volume), leaf("snapRemaining", available(any)));
    node("originVolume", vec![leaf("name", volume), leaf("snapCount", count), left])
}

fn xml_info(snapshot: &ListedSnapshot, with_origin: bool) -> Vec<Element> {
    let mut volume = vec![leaf("name", snapshot.id.simple()), leaf("status", state(snapshot))];
    volume.extend(with_origin.then(|| origin(&snapshot.volume, Some(snapshot))));
    vec![
        leaf("description", snapshot.description.as_deref().unwrap_or_default()),
        leaf("createTime", created(snapshot) + " +0000"),
        leaf("volCount", 1),
        node("snapVolume", volume),
    ]
}

fn xml_status(snapshot: &ListedSnapshot) -> Vec<Element> {
    let of_brick = |brick: &SnapshotBrick| {
        let pid = pid(snapshot, brick);
        let runs = leaf("brick_running", if pid.is_some() { "Yes" } else { "No" });
        let pid = leaf("pid", pid.as_deref().unwrap_or(NONE));
        node("brick", vec![leaf("path", path(brick)), leaf("volumeGroup", NONE), runs, pid, leaf("lvSize", NONE)])
    };
    let bricks = [leaf("brickCount", snapshot.bricks.len())].into_iter().chain(snapshot.bricks.iter().map(of_brick));
    vec![leaf("volCount", 1), node("volume", bricks.collect())]
}

pub(super) fn plain(command: &SnapshotCommand, answer: &Answer) -> String {
    match (command, answer) {
        (_, Answer::Changes(list)) => list.changes.iter().map(change_line).collect(),
        (_, Answer::Copied(copied)) => plain_copy(command, copied),
        (SnapshotCommand::Schedule(_), Answer::SnapshotSettings(told)) => settings::schedules(told),
        (_, Answer::SnapshotSettings(told)) => settings::plain(told),
        _ => plain_list(command, listed(answer)),
    }
}

fn plain_copy(
    command: &SnapshotCommand,
    CopiedSnapshot { snapshot, volume, undo, done, .. }: &CopiedSnapshot,
) -> String {
    let done = format!("{} names compared, {} written", done.names, bytes(done.bytes as f64));
    let (SnapshotCommand::Restore(request), Some(undo)) = (command, undo) else {
        return format!(
            "Volume {volume} is a copy of {} ({done}). Start it: mortar volume start {volume}\n",
            snapshot.name
        );
    };
    let path = request.path.iter().map(|path| format!(" path {}", shell_word(path))).collect::<String>();
    format!("Snapshot {} is restored ({done}). To undo that: mortar snapshot restore {undo}{path}\n", snapshot.name)
}

fn plain_list(command: &SnapshotCommand, snapshots: &[ListedSnapshot]) -> String {
    let each = |line: fn(&ListedSnapshot) -> String| snapshots.iter().map(line).collect();
    match command {
        _ if snapshots.is_empty() => "No snapshots. Take one: mortar snapshot create NAME VOLUME\n".to_owned(),
        SnapshotCommand::Create(_) => each(|it| match it.is_active {
            true => format!("Snapshot {} is taken.\n", it.name),
            false => format!("Snapshot {0} is taken. To read it: mortar snapshot activate {0}\n", it.name),
        }),
        SnapshotCommand::Activate(request) if request.is_active => each(|it| {
            format!("Snapshot {0} is served. Mount it: mount -t mortar HOST:/snaps/{0}/{1} DIR\n", it.name, it.volume)
        }),
        SnapshotCommand::Activate(_) => each(|it| format!("Snapshot {} is no longer served.\n", it.name)),
        SnapshotCommand::Delete(_) => each(|it| format!("Snapshot {} is deleted.\n", it.name)),
        SnapshotCommand::Status(_) => {
            let mut rows = vec![row(&["SNAPSHOT", "BRICK", "HOLDS IT"])];
            for (snapshot, brick) in snapshots.iter().flat_map(|it| it.bricks.iter().map(move |brick| (it, brick))) {
                let holds = brick.holds.map_or("no answer", |holds| if holds { "yes" } else { "no" });
                rows.push(row(&[&snapshot.name, &path(brick), holds]));
            }
            table(&rows)
        }
        _ => {
            let line = |it: &ListedSnapshot| {
                let (frees, active) =
                    (it.frees_bytes.map_or_else(|| "?".to_owned(), |it| bytes(it as f64)), it.is_active);
                let description = it.description.as_deref().unwrap_or_default();
                row(&[&it.name, &it.volume, &created(it), if active { "yes" } else { "no" }, &frees, description])
            };
            let head = row(&["SNAPSHOT", "VOLUME", "TAKEN (UTC)", "ACTIVE", "FREES", "DESCRIPTION"]);
            let mut rows: Vec<_> = [head].into_iter().chain(snapshots.iter().map(line)).collect();
            if matches!(command, SnapshotCommand::List(_)) {
                // Only `info` has the bricks measure.
                rows.iter_mut().for_each(|row| drop(row.remove(4)));
            }
            table(&rows)
        }
    }
}
