//! Whether Mortar serves what GlusterFS's configuration asks for: a finding for each volume, option, peer and script.

use std::path::Path;

use mortar_logic::pool::quota::SWITCHES;
use mortar_logic::pool::served::{self, Effect};
use mortar_logic::pool::{Volume, VolumeLayout, VolumeState, options};
use mortar_logic::values::boolean;
use mortar_pool::volgen;

use super::{address, bricks, of_volume, quota, settings};
use crate::report::{Finding, Topic, Verdict, worst};
use crate::store::{DIR, Site, SitePeer, SiteVolume, TaskPhase, Unserved};

/// The op-version of GlusterFS 11.
const OP_VERSION_MAX: u32 = 110_000;
/// The changes for which Mortar runs hooks.
const HOOK_EVENTS: [&str; 8] = ["create", "start", "stop", "delete", "set", "reset", "add-brick", "remove-brick"];
const COPY_AWAY: &str = "Copy its files to a replicated volume through mounts, then delete this volume.";

pub fn findings(site: &Site) -> Vec<Finding> {
    let mut found = host(site);
    found.extend(settings::findings(&site.settings));
    found.extend(site.peers.iter().map(peer));
    found.extend(site.options.iter().map(|(key, value)| option("all", key, value)));
    for it in &site.volumes {
        found.extend(volume(site, it));
    }
    found.extend(site.snapshots.iter().map(|name| {
        Finding::new(
            Verdict::Stop,
            Topic::Snapshot,
            format!("snapshot {name}"),
            "Mortar cannot take over snapshots on LVM.",
        )
        .advise(format!("Copy what you need from it, then: gluster snapshot delete {name}"))
    }));
    // The finding about the folder says that its hooks and groups are not used.
    if site.settings.dir() != Path::new(DIR) {
        return found;
    }
    found.extend(site.hooks.iter().filter_map(|path| hook(path)));
    found.extend(site.groups.iter().map(|name| {
        Finding::new(
            Verdict::Fine,
            Topic::Group,
            format!("group {name}"),
            format!("Mortar reads it from {DIR}/groups."),
        )
    }));
    found
}

fn host(site: &Site) -> Vec<Finding> {
    let about = |verdict, text: String| Finding::new(verdict, Topic::Host, "this host", text);
    let mut found = vec![about(Verdict::Fine, format!("node {}, op-version {}.", site.node, site.op_version))];
    if site.op_version > OP_VERSION_MAX {
        let text = "Its configuration is from a GlusterFS later than 11, which this Mortar does not know.";
        found.push(about(Verdict::Stop, text.to_owned()).advise("Install a newer Mortar."));
    }
    if site.has_secure_access {
        let advice =
            format!("Remove {DIR}/secure-access on all hosts and clients. client.ssl and server.ssl may stay on.");
        found.push(
            about(Verdict::Stop, "Its daemon talks TLS with certificates, which Mortar's does not.".to_owned())
                .advise(advice),
        );
    }
    found
}

fn peer(peer: &SitePeer) -> Finding {
    let subject = format!("peer {}", peer.names.join(", "));
    if peer.is_in_cluster {
        return Finding::new(Verdict::Fine, Topic::Peer, subject, format!("node {}.", peer.uuid));
    }
    Finding::new(Verdict::Stop, Topic::Peer, subject, "It is rejected or half probed, so the hosts may disagree.")
        .advise("Bring it to 'Peer in Cluster' (gluster peer status), or detach it.")
}

fn volume(site: &Site, stored: &SiteVolume) -> Vec<Finding> {
    let volume = &stored.volume;
    let stop = |text: String| Finding::new(Verdict::Stop, Topic::Volume, of_volume(volume), text);
    let mut found: Vec<Finding> = stored.unserved.iter().map(|what| unserved(volume, *what)).collect();
    let is_known = |node| node == site.node || site.peers.iter().any(|peer| peer.uuid == node);
    found.extend(volume.bricks.iter().filter(|brick| !is_known(brick.node)).map(|brick| {
        stop(format!("Brick {} belongs to node {}, which is no peer.", address(brick), brick.node))
            .advise("Replace or remove that brick with GlusterFS.")
    }));
    found.extend(task(stored));
    found.extend(quota::adopted(volume));
    found.extend(volume.options.iter().rev().map(|(key, value)| option(&volume.name, key, value)));
    if worst(&found) < Verdict::Stop
        && let Err(why) = volgen::runs_here(volume)
    {
        let advice =
            format!("Set that option to another value, or reset it: gluster volume reset {} OPTION", volume.name);
        found.push(stop(format!("Mortar cannot run it: {why}")).advise(advice));
    }
    let heading = match worst(&found) {
        Verdict::Stop => stop(format!("{}; it cannot be adopted as it is.", shape(volume))),
        _ => Finding::new(Verdict::Fine, Topic::Volume, of_volume(volume), format!("{}.", shape(volume))),
    };
    std::iter::once(heading).chain(found).chain(bricks::interruption(volume, site.node)).collect()
}

fn shape(volume: &Volume) -> String {
    let layout = match volume.layout {
        VolumeLayout::Distribute => "no replicas".to_owned(),
        VolumeLayout::Replicate { replica, arbiter: 0 } => format!("replica {replica}"),
        VolumeLayout::Replicate { replica, .. } => format!("replica {replica} with an arbiter"),
        VolumeLayout::Disperse { data, redundancy } => format!("dispersed {data} + {redundancy}"),
    };
    let state = if volume.state == VolumeState::Started { "started" } else { "not started" };
    let numbers: Vec<&str> = volume.bricks.iter().filter_map(|brick| brick.brick_id.rsplit('-').next()).collect();
    format!("{layout}, {state}, brick numbers {}", numbers.join(" "))
}

fn unserved(volume: &Volume, what: Unserved) -> Finding {
    let name = &volume.name;
    let (text, advice) = match what {
        Unserved::Disperse => ("Mortar does not serve dispersed volumes.", COPY_AWAY.to_owned()),
        Unserved::StripeOrTier => ("Mortar does not serve striped or tiered volumes.", COPY_AWAY.to_owned()),
        Unserved::ThinArbiter => ("Mortar has no thin arbiters.", COPY_AWAY.to_owned()),
        Unserved::Rdma => (
            "Mortar speaks TCP only.",
            format!("Stop the volume, then: gluster volume set {name} config.transport tcp"),
        ),
        Unserved::GeoReplication => (
            "It has a session of geo-replication, which would miss what Mortar changes.",
            format!(
                "Stop and delete the session (gluster volume geo-replication {name} status), which keeps the files of both \
                 sites. When both are adopted, 'create force' and 'start' send only what differs."
            ),
        ),
        Unserved::RestoredSnapshot => (
            "It was restored from a snapshot, so GlusterFS's daemon mounts its bricks. Mortar's does not.",
            COPY_AWAY.to_owned(),
        ),
    };
    Finding::new(Verdict::Stop, Topic::Volume, of_volume(volume), text).advise(advice)
}

/// A job is taken over from its beginning: a host's files do not say how far it has come. Files that are in their
/// places stay there.
fn task(stored: &SiteVolume) -> Option<Finding> {
    let volume = &stored.volume;
    let name = &volume.name;
    let note = |text: &str, advice| Finding::new(Verdict::Note, Topic::Task, of_volume(volume), text).advise(advice);
    if volume.is_removing() {
        let leaving: Vec<String> = volume.bricks.iter().filter(|brick| brick.decommissioned).map(address).collect();
        let command = format!("gluster volume remove-brick {name} {}", leaving.join(" "));
        return Some(note(
            "A removal of bricks has begun and is not committed. Mortar goes on with it when all hosts are adopted.",
            format!("When '{command} status' says completed after that, 'commit' it."),
        ));
    }
    if stored.rebalance().is_some() {
        return Some(note(
            "GlusterFS is rebalancing it. Mortar goes on with that when all hosts are adopted.",
            format!("Then see: mortar volume rebalance {name} status"),
        ));
    }
    (stored.task != TaskPhase::NoneOrComplete).then(|| {
        note(
            "Its last rebalance was stopped or has failed. All files are served where they are.",
            format!("When all hosts are adopted: mortar volume rebalance {name} start"),
        )
    })
}

/// The finding for a volume whose files GlusterFS is moving, although this host's files name no such job.
pub(crate) fn job_is_not_recorded(volume: &str) -> Finding {
    let text = "A rebalance runs that GlusterFS has not recorded, so Mortar would not go on with it.";
    Finding::new(Verdict::Wait, Topic::Task, format!("volume {volume}"), text)
        .advise(format!("Run 'gluster volume rebalance {volume} status', and this command again."))
}

/// Every option keeps its value, also one that does nothing in Mortar, so that it is there on the way back.
fn option(volume: &str, key: &str, value: &str) -> Finding {
    let about =
        |verdict, text: &str| Finding::new(verdict, Topic::Option, format!("volume {volume}, {key} {value}"), text);
    if key.starts_with("user.") {
        return about(Verdict::Fine, "Kept for your hooks.");
    }
    if SWITCHES.contains(&key) {
        return about(Verdict::Fine, "As in GlusterFS.");
    }
    let Some(row) = options::find(key).and_then(|known| served::row_of(known.key)) else {
        // Up to GlusterFS 6, this option makes clients encrypt the contents.
        if key == "features.encryption" && boolean(value) != Some(false) {
            return about(Verdict::Stop, "Mortar's mounts cannot decrypt the files.").advise(COPY_AWAY);
        }
        return about(Verdict::Note, "Mortar does not know this option. It is kept and changes nothing.");
    };
    let judged = served::judge(&[(key.to_owned(), value.to_owned())]);
    if !judged.refused.is_empty() {
        return about(Verdict::Stop, &row.description()).advise(way_off(volume, key));
    }
    match row.effect {
        Effect::Nothing if !judged.notes.is_empty() => about(Verdict::Note, &row.description()),
        Effect::Clients => about(Verdict::Fine, &row.description()),
        Effect::Works | Effect::Nothing | Effect::Refused => about(Verdict::Fine, "As in GlusterFS."),
    }
}

/// How GlusterFS turns a feature off.
fn way_off(volume: &str, key: &str) -> String {
    let command = match key {
        "cluster.dht-xattr-name" | "features.cloudsync" => return COPY_AWAY.to_owned(),
        "features.bitrot" => format!("bitrot {volume} disable"),
        "nfs.disable" => format!("set {volume} nfs.disable on"),
        "cluster.enable-shared-storage" => format!("set all {key} disable (this deletes the shared volume)"),
        _ => format!("reset {volume} {key} force"),
    };
    format!("If you can do without it: gluster volume {command}")
}

/// `None` for a file that is no hook: GlusterFS runs only those whose names begin with S.
fn hook(path: &str) -> Option<Finding> {
    let event = path.split('/').next()?;
    path.rsplit('/').next().filter(|name| name.starts_with('S'))?;
    let (verdict, text) = match HOOK_EVENTS.contains(&event) {
        true => (Verdict::Fine, format!("Mortar runs it from {DIR}/hooks.")),
        false => (Verdict::Note, format!("It will not run: Mortar has no event '{event}'.")),
    };
    Some(Finding::new(verdict, Topic::Hook, format!("hook {path}"), text))
}
