//! Whether GlusterFS serves what Mortar's configuration asks for.

use std::collections::BTreeSet;

use mortar_logic::pool::{PoolConfig, Volume, VolumeLayout, fence};
use uuid::Uuid;

use super::{address, bricks, of_volume, quota};
use crate::report::{Finding, Topic, Verdict};
use crate::store::{DIR, Files, brick_file_name, is_stored, node_of};

/// `files`: what this host still has of GlusterFS's configuration.
pub fn findings(files: &Files, state: &PoolConfig, node: Uuid) -> Vec<Finding> {
    let mut found = Vec::new();
    if node_of(files) != Some(node) && files.keys().any(|path| path.starts_with("vols/") || path.starts_with("peers/"))
    {
        let text = format!("{DIR} holds the configuration of a node from which this one was not adopted.");
        let advice = format!("Move glusterd.info, peers and vols out of {DIR}.");
        found.push(Finding::new(Verdict::Stop, Topic::Host, "this host", text).advise(advice));
    }
    for volume in state.volumes.values() {
        // A job that was taken over has not begun until the last host is adopted, so it is still GlusterFS's.
        let is_stored = is_stored(files, volume, node);
        let is_glusterfs_job = state.shares_with_glusterfs(volume) && is_stored;
        let mut obstacles = obstacles(volume);
        obstacles.extend(quota::given_back(volume, is_stored));
        if !volume.snapshots.kept.is_empty() {
            let text = "GlusterFS cannot serve its snapshots, and would spoil them.";
            let advice =
                format!("Copy what you need from them, then run: mortar snapshot delete volume {}", volume.name);
            obstacles.push(Finding::new(Verdict::Stop, Topic::Snapshot, of_volume(volume), text).advise(advice));
        }
        if !volume.mirrors.all.is_empty() {
            let advice = format!("Run: mortar volume geo-replication {} delete force", volume.name);
            let text = "GlusterFS cannot go on with its mirror.";
            obstacles.push(Finding::new(Verdict::Stop, Topic::Volume, of_volume(volume), text).advise(advice));
        }
        if volume.has_unasked_checksums() {
            let text = "Its checksums will be turned off, because GlusterFS does not keep them.";
            found.push(Finding::new(Verdict::Note, Topic::Option, of_volume(volume), text));
        } else if volume.scrub_settings().is_some() {
            let text = "GlusterFS would change its files and leave their checksums.";
            let advice = format!("Run: mortar volume bitrot {} disable", volume.name);
            obstacles.push(Finding::new(Verdict::Stop, Topic::Option, of_volume(volume), text).advise(advice));
        }
        obstacles.retain(|finding| !(is_glusterfs_job && finding.topic == Topic::Task));
        if state.access.is_secured(volume) {
            let text = "It is secured by keys, and GlusterFS would let every host in that auth.allow does not refuse.";
            let advice = format!("Set auth.allow if you need it, then run: mortar pool open {}", volume.name);
            obstacles.push(Finding::new(Verdict::Stop, Topic::Option, of_volume(volume), text).advise(advice));
        }
        if obstacles.is_empty() {
            found.push(Finding::new(Verdict::Fine, Topic::Volume, of_volume(volume), "GlusterFS can serve it."));
        }
        found.extend(obstacles);
        found.extend(bricks::interruption(volume, node));
    }
    found
}

fn obstacles(volume: &Volume) -> Vec<Finding> {
    let name = &volume.name;
    let mut found = Vec::new();
    let mut stop = |topic, text: &str, advice: String| {
        found.push(Finding::new(Verdict::Stop, topic, of_volume(volume), text).advise(advice));
    };
    if volume.option(fence::OPTION) == Some(fence::WITNESS) {
        let advice = format!("When it has nothing to heal: mortar volume set {name} {} none (or auto)", fence::OPTION);
        stop(Topic::Option, "GlusterFS has no witness for two replicas.", advice);
    }
    for (key, _) in volume.options.iter().filter(|(key, value)| key.contains(['\n', '=']) || value.contains('\n')) {
        stop(Topic::Option, &format!("GlusterFS cannot store the option {key}."), "Reset that option.".to_owned());
    }
    if volume.is_removing() {
        stop(Topic::Task, "A removal of bricks has begun and is not committed.", "Commit it, or stop it.".to_owned());
    } else if volume.task_in_progress().is_some() {
        stop(
            Topic::Task,
            "It is being rebalanced.",
            format!("Wait for the end, or: mortar volume rebalance {name} stop"),
        );
    }
    let mut file_names = BTreeSet::new();
    for brick in &volume.bricks {
        if brick.reset {
            stop(
                Topic::Brick,
                &format!("Brick {} is out of service.", address(brick)),
                "Commit its reset-brick.".to_owned(),
            );
        }
        if !file_names.insert(brick_file_name(brick)) {
            let text = format!("GlusterFS cannot tell brick {} from one with '-' for '/'.", address(brick));
            stop(Topic::Brick, &text, "Replace one of the two by a brick with another path.".to_owned());
        }
    }
    if matches!(volume.layout, VolumeLayout::Disperse { .. }) {
        stop(
            Topic::Volume,
            "It is dispersed, and was made by an early Mortar.",
            "Delete it, and create it with GlusterFS.".to_owned(),
        );
    }
    found
}
