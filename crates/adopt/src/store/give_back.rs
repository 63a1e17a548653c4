//! The edits after which GlusterFS's files say what a pool's configuration says.
//!
//! GlusterFS's daemons compare each volume when they meet. The higher version wins; with equal versions, the lines of
//! `info` must be the same, or the peer is rejected. So a volume that has not changed is not touched, and a changed
//! one gets the same lines on every host.

use std::fmt::Write as _;

use mortar_logic::pool::{Brick, Member, PoolConfig, Volume, VolumeLayout, VolumeState};
use uuid::Uuid;

use super::Files;
use super::lines::{Lines, names_in};
use super::site::{self, BEFRIENDED, OP_VERSION, TaskPhase, brick_file_name, is_stored, node_of, pool_options};

/// The op-version of GlusterFS 10, for a pool that was not adopted.
const OP_VERSION_10: u32 = 100_000;
/// Without this file, GlusterFS's daemon writes all volfiles anew when it starts.
const VOLFILES_ARE_CURRENT: &str = "glusterd.upgrade";
/// The version of a volume that this host can only describe roughly. Any peer's description replaces it.
const ROUGH: u64 = 0;

/// What GlusterFS 10 stores of a new volume, beside what Mortar knows of it.
const NEW_VOLUME: &str = "disperse_count=0\nredundancy_count=0\ntransport-type=0\nop-version=40000\n\
    client-op-version=30800\nquota-version=0\ntier-enabled=0\nparent_volname=N/A\n\
    restored_from_snap=00000000-0000-0000-0000-000000000000\nsnap-max-hard-limit=256\n";
const NO_TASK: &str = "rebalance_status=0\nstatus=0\nrebalance_op=0\nrebalance-id=00000000-0000-0000-0000-000000000000\n\
    rebalanced-files=0\nsize=0\nscanned=0\nfailures=0\nskipped=0\nrun-time=0.000000\n";

/// A change of the files; paths are as in [`Files`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    Write(String, String),
    Remove(String),
    /// The folder of this volume.
    RemoveVolume(String),
}

/// The edits for host `node`, in the order in which to make them. After any part of them, the rest is found again.
pub fn give_back(files: &Files, state: &PoolConfig, node: Uuid) -> Vec<Edit> {
    let stated = state.global_options.iter().find(|(key, _)| key == OP_VERSION).and_then(|(_, it)| it.parse().ok());
    let stored = Lines::of(files, "glusterd.info").and_then(|own| own.required("operating-version")).ok();
    let op_version = stated.or(stored).unwrap_or(OP_VERSION_10);
    let mut edits = Vec::new();
    if node_of(files) != Some(node) || stored != Some(op_version) {
        edits.push(Edit::Write("glusterd.info".to_owned(), format!("UUID={node}\noperating-version={op_version}\n")));
    }
    edits.extend(options(files, state));
    for member in state.members.values().filter(|member| member.uuid != node) {
        edits.extend(peer(files, member));
    }
    let detached = state.removed.iter().map(|uuid| format!("peers/{uuid}"));
    edits.extend(detached.filter(|file| files.contains_key(file)).map(Edit::Remove));
    let deleted = names_in(files, "vols").into_iter().filter(|name| !state.volumes.contains_key(*name));
    edits.extend(deleted.map(|name| Edit::RemoveVolume(name.to_owned())));
    for volume in state.volumes.values() {
        edits.extend(volume_edits(files, volume, node, op_version));
    }
    edits
}

fn options(files: &Files, state: &PoolConfig) -> Option<Edit> {
    let mut wanted = state.global_options.clone();
    wanted.retain(|(key, _)| key != OP_VERSION);
    let stored = pool_options(files);
    if stored.len() == wanted.len() && wanted.iter().all(|option| stored.contains(option)) {
        return None;
    }
    let version = Lines::of(files, "options").and_then(|lines| lines.required::<u64>("global-option-version"));
    let version = version.map_or(ROUGH, |version| version.saturating_add(1));
    Some(Edit::Write("options".to_owned(), format!("{}global-option-version={version}\n", option_lines(&wanted))))
}

fn peer(files: &Files, member: &Member) -> Option<Edit> {
    let file = format!("peers/{}", member.uuid);
    let is_stored = |name: &str| Lines::of(files, &file).is_ok_and(|it| it.pairs.iter().any(|(_, it)| *it == name));
    if member.names().all(is_stored) {
        return None;
    }
    let names: String = member.names().zip(1..).map(|(name, number)| format!("hostname{number}={name}\n")).collect();
    Some(Edit::Write(file, format!("uuid={}\nstate={BEFRIENDED}\n{names}", member.uuid)))
}

fn volume_edits(files: &Files, volume: &Volume, node: Uuid, op_version: u32) -> Vec<Edit> {
    let name = &volume.name;
    let no_task = Edit::Write(format!("vols/{name}/node_state.info"), NO_TASK.to_owned());
    if is_stored(files, volume, node) {
        // GlusterFS's daemon would start a job again that Mortar has taken over and ended.
        let was_running = matches!(site::task(files, name, volume.id), Ok((_, TaskPhase::Running { .. })));
        let has_ended = volume.task.as_ref().is_some_and(|task| task.state.is_final());
        return (was_running && has_ended).then_some(no_task).into_iter().collect();
    }
    let info_file = format!("vols/{name}/info");
    let info = Lines::of(files, &info_file).ok();
    let is_this_volume = |info: &Lines<'_>| info.required::<Uuid>("volume-id") == Ok(volume.id);
    let is_another = info.as_ref().is_some_and(|info| !is_this_volume(info));
    let mut edits = Vec::new();
    if files.contains_key(VOLFILES_ARE_CURRENT) {
        edits.push(Edit::Remove(VOLFILES_ARE_CURRENT.to_owned()));
    }
    if is_another {
        edits.push(Edit::RemoveVolume(name.clone()));
    }
    let earlier = info.filter(is_this_volume);
    let folder = format!("vols/{name}/bricks");
    for brick in &volume.bricks {
        let file = format!("{folder}/{}", brick_file_name(brick));
        if is_another || !describes(files, &file, brick) {
            edits.push(Edit::Write(file, brick_text(brick)));
        }
    }
    edits.push(no_task);
    edits.push(Edit::Write(format!("vols/{name}/snapd.info"), "snapd-port=0\n".to_owned()));
    edits.push(Edit::Write(info_file, info_text(volume, earlier.as_ref(), op_version)));
    // GlusterFS reads only the bricks that `info` names, so files that an interruption leaves here do no harm.
    let has_left = |file: &&str| volume.bricks.iter().all(|brick| brick_file_name(brick) != *file);
    edits
        .extend(names_in(files, &folder).into_iter().filter(has_left).map(|it| Edit::Remove(format!("{folder}/{it}"))));
    edits
}

fn info_text(volume: &Volume, earlier: Option<&Lines<'_>>, op_version: u32) -> String {
    let earlier = earlier.filter(|info| info.required::<u64>("version") != Ok(ROUGH));
    // The other hosts keep lines of an adopted volume that this one has never seen.
    let is_adopted = volume.created_ms == 0;
    let version = if earlier.is_none() && is_adopted { ROUGH } else { volume.version };
    let (kind, sub_count, arbiter) = match volume.layout {
        VolumeLayout::Replicate { replica, arbiter } => (2, replica, arbiter),
        VolumeLayout::Distribute | VolumeLayout::Disperse { .. } => (0, 0, 0),
    };
    let status = match volume.state {
        VolumeState::Created => 0,
        VolumeState::Started => 1,
        VolumeState::Stopped => 2,
    };
    let Volume { id, username, password, .. } = volume;
    let (count, replica) = (volume.bricks.len(), volume.layout.group());
    let mut text = format!(
        "type={kind}\ncount={count}\nstatus={status}\nsub_count={sub_count}\nreplica_count={replica}\n\
         version={version}\nvolume-id={id}\nusername={username}\npassword={password}\n"
    );
    // Writing to a String cannot fail.
    if arbiter > 0 {
        let _ = writeln!(text, "arbiter_count={arbiter}");
    }
    match earlier {
        Some(info) => {
            let is_written = |key: &str| text.lines().any(|line| line.split('=').next() == Some(key));
            let is_ours = |key: &str| key.contains('.') || key.starts_with("brick-") || key == "arbiter_count";
            let kept = info.pairs.iter().filter(|(key, _)| !is_written(key) && !is_ours(key));
            let kept: String = kept.map(|(key, value)| format!("{key}={value}\n")).collect();
            text.push_str(&kept);
        }
        None if op_version < OP_VERSION_10 => text.extend(["stripe_count=1\n", NEW_VOLUME]),
        None => text.push_str(NEW_VOLUME),
    }
    text.push_str(&option_lines(&volume.options));
    for (index, brick) in volume.bricks.iter().enumerate() {
        let _ = writeln!(text, "brick-{index}={}", brick_file_name(brick));
    }
    text
}

fn option_lines(options: &[(String, String)]) -> String {
    options.iter().rev().map(|(key, value)| format!("{key}={value}\n")).collect()
}

/// Whether the stored file is the brick's. It then has more to say than [`brick_text`].
fn describes(files: &Files, file: &str, brick: &Brick) -> bool {
    Lines::of(files, file).is_ok_and(|lines| {
        lines.required::<Uuid>("uuid") == Ok(brick.node)
            && lines.text("path") == Some(&brick.path)
            && lines.text("brick-id") == Some(&brick.brick_id)
            && lines.text("decommissioned").is_some_and(|flag| flag != "0") == brick.decommissioned
    })
}

/// GlusterFS's daemon chooses the port, and finds the file system's id itself where it is 0.
fn brick_text(brick: &Brick) -> String {
    let Brick { node, host, path, brick_id, .. } = brick;
    format!(
        "uuid={node}\nhostname={host}\npath={path}\nreal_path={path}\nlisten-port=0\nrdma.listen-port=0\n\
         decommissioned=0\nbrick-id={brick_id}\nsnap-status=0\nbrick-fsid=0\n"
    )
}
