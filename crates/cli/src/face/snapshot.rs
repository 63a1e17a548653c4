//! Snapshots, in all three outputs.

use mortar_api::snapshot::{ListedSnapshot, Selection, SnapshotBrick};
use mortar_logic::calendar::CivilTime;
use mortar_logic::pool::snapshot::SNAPSHOTS_MAX;
use mortar_logic::terminal_text::visible;

use super::table::{row, table};
use super::xml_element::{Element, leaf, node};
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

pub(super) fn gluster(command: &SnapshotCommand, snapshots: &[ListedSnapshot]) -> String {
    let each = |line: &dyn Fn(&ListedSnapshot) -> String| match snapshots {
        [] => NONE_PRESENT.to_owned(),
        _ => snapshots.iter().map(line).collect(),
    };
    match command {
        SnapshotCommand::Create(_) => {
            each(&|it| format!("snapshot create: success: Snap {} created successfully\n", it.name))
        }
        SnapshotCommand::List(_) => each(&|it| format!("{}\n", it.name)),
        SnapshotCommand::Info(request) => match &request.of {
            Selection::Volume(volume) => gluster_info_of_volume(volume, snapshots),
            _ => each(&gluster_info),
        },
        SnapshotCommand::Status(_) => each(&gluster_status),
        SnapshotCommand::Activate(request) => {
            let verb = verb(request.is_active);
            each(&|it| format!("Snapshot {verb}: {}: Snap {verb}d successfully\n", it.name))
        }
        SnapshotCommand::Delete(_) => each(&|it| format!("snapshot delete: {}: snap removed successfully\n", it.name)),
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
    let (volume, taken, left) =
        (&snapshot.volume, snapshot.of_volume, SNAPSHOTS_MAX.saturating_sub(snapshot.of_volume));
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
        + &field("", "Snaps Available", SNAPSHOTS_MAX.saturating_sub(snapshots.len()))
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

pub(super) fn xml(command: &SnapshotCommand, snapshots: &[ListedSnapshot]) -> Element {
    let each = |more: &dyn Fn(&ListedSnapshot) -> Vec<Element>| {
        let named =
            |it: &ListedSnapshot| [leaf("name", &it.name), leaf("uuid", it.id)].into_iter().chain(more(it)).collect();
        snapshots.iter().map(|it| node("snapshot", named(it))).collect::<Vec<_>>()
    };
    let (plain, count) = (each(&|_| Vec::new()), leaf("count", snapshots.len()));
    match command {
        SnapshotCommand::Create(_) => node("snapCreate", plain),
        SnapshotCommand::List(_) => {
            node("snapList", [count].into_iter().chain(snapshots.iter().map(|it| leaf("snapshot", &it.name))).collect())
        }
        SnapshotCommand::Info(request) => {
            let of_volume =
                if let Selection::Volume(name) = &request.of { Some(origin(name, snapshots.len())) } else { None };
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
    }
}

fn origin(volume: &str, count: usize) -> Element {
    let left = leaf("snapRemaining", SNAPSHOTS_MAX.saturating_sub(count));
    node("originVolume", vec![leaf("name", volume), leaf("snapCount", count), left])
}

fn xml_info(snapshot: &ListedSnapshot, with_origin: bool) -> Vec<Element> {
    let mut volume = vec![leaf("name", snapshot.id.simple()), leaf("status", state(snapshot))];
    volume.extend(with_origin.then(|| origin(&snapshot.volume, snapshot.of_volume)));
    vec![
        leaf("description", snapshot.description.as_deref().unwrap_or_default()),
        leaf("createTime", created(snapshot) + " +0000"),
        leaf("volCount", 1),
        node("snapVolume", volume),
    ]
}

fn xml_status(snapshot: &ListedSnapshot) -> Vec<Element> {
    let of_brick = |brick: &SnapshotBrick| {
        let pid = leaf("pid", pid(snapshot, brick).as_deref().unwrap_or(NONE));
        node("brick", vec![leaf("path", path(brick)), leaf("volumeGroup", NONE), pid, leaf("lvSize", NONE)])
    };
    let bricks = [leaf("brickCount", snapshot.bricks.len())].into_iter().chain(snapshot.bricks.iter().map(of_brick));
    vec![leaf("volCount", 1), node("volume", bricks.collect())]
}

pub(super) fn plain(command: &SnapshotCommand, snapshots: &[ListedSnapshot]) -> String {
    let each = |line: fn(&ListedSnapshot) -> String| snapshots.iter().map(line).collect();
    match command {
        _ if snapshots.is_empty() => "No snapshots. Take one: mortar snapshot create NAME VOLUME\n".to_owned(),
        SnapshotCommand::Create(_) => {
            each(|it| format!("Snapshot {0} is taken. To read it: mortar snapshot activate {0}\n", it.name))
        }
        SnapshotCommand::Activate(request) if request.is_active => each(|it| {
            format!("Snapshot {0} is served. Mount it: mount -t mortar HOST:/snaps/{0}/{1} DIR\n", it.name, it.volume)
        }),
        SnapshotCommand::Activate(_) => each(|it| format!("Snapshot {} is no longer served.\n", it.name)),
        SnapshotCommand::Delete(_) => each(|it| format!("Snapshot {} is deleted.\n", it.name)),
        SnapshotCommand::List(_) | SnapshotCommand::Info(_) => {
            let line = |it: &ListedSnapshot| {
                let description = it.description.as_deref().unwrap_or_default();
                row(&[&it.name, &it.volume, &created(it), if it.is_active { "yes" } else { "no" }, description])
            };
            let head = row(&["SNAPSHOT", "VOLUME", "TAKEN (UTC)", "ACTIVE", "DESCRIPTION"]);
            table(&[head].into_iter().chain(snapshots.iter().map(line)).collect::<Vec<_>>())
        }
        SnapshotCommand::Status(_) => {
            let mut rows = vec![row(&["SNAPSHOT", "BRICK", "HOLDS IT"])];
            for (snapshot, brick) in snapshots.iter().flat_map(|it| it.bricks.iter().map(move |brick| (it, brick))) {
                let holds = brick.holds.map_or("no answer", |holds| if holds { "yes" } else { "no" });
                rows.push(row(&[&snapshot.name, &path(brick), holds]));
            }
            table(&rows)
        }
    }
}
