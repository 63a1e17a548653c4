//! `gluster get-state`: what this node knows of the pool, in a file of `KEY: VALUE` lines that monitoring programs read
//! (GlusterFS `glusterd-handler.c: glusterd_get_state`).

use std::fmt::Write as _;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use mortar_api::peer::{List, Members};
use mortar_api::rebalance::{GetRebalanceStatus, RebalanceReport};
use mortar_api::volume::{
    Get, GetVolumeStatus, Info, Layout, OptionValue, Process, ProcessKind, Volume, VolumePhase, VolumeStatus,
};
use mortar_logic::calendar::CivilTime;
use mortar_logic::values::is_on;

use crate::client::{CallError, Client};
use crate::command::{GetState, StateContent};
use crate::face::volume_words::{groups, peer_state, state_text, type_text};
use crate::face::{Output, gluster};

/// The lowest port of GlusterFS's bricks.
const BASE_PORT: u16 = 49152;

/// The data for the state file.
struct StateFile {
    members: Members,
    options: Vec<OptionValue>,
    volumes: Vec<Described>,
}

struct Described {
    volume: Volume,
    status: Option<VolumeStatus>,
    job: Option<RebalanceReport>,
    /// All options, when those are asked for.
    options: Vec<OptionValue>,
}

/// Writes the file and says where.
pub(crate) async fn write(client: &Client, request: &GetState) -> Output {
    let known = match ask(client, request.content).await {
        Ok(known) => known,
        Err(CallError::NotRunning(_) | CallError::MemberAway(_)) => {
            return Output { stdout: gluster::NOT_RUNNING.to_owned(), stderr: String::new(), code: 1 };
        }
        Err(error) => return Output::fail(format!("Failed to get daemon state: {error}"), 1),
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs());
    let name = request.file.clone().unwrap_or_else(|| format!("glusterd_state_{}", stamp(now)));
    let path = request.folder.join(name);
    match save(&path, &text(&known, request.content)) {
        Ok(()) => Output::out(format!("glusterd state dumped to {}\n", path.display())),
        Err(error) => Output::fail(format!("Failed to write {}: {error}", path.display()), 1),
    }
}

fn save(path: &Path, text: &str) -> std::io::Result<()> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    std::fs::write(path, text)
}

async fn ask(client: &Client, content: StateContent) -> Result<StateFile, CallError> {
    let members = client.call(&List {}).await?;
    let options = client.call(&Get { name: "all".to_owned(), key: "all".to_owned() }).await?;
    let mut volumes = Vec::new();
    for volume in client.call(&Info { name: None }).await?.volumes {
        let name = volume.name.clone();
        let mut described = Described { volume, status: None, job: None, options: Vec::new() };
        if content == StateContent::VolumeOptions {
            described.options = client.call(&Get { name, key: "all".to_owned() }).await?;
        } else if described.volume.state == VolumePhase::Started {
            let clients = content == StateContent::Detail;
            let status = GetVolumeStatus { name: Some(name.clone()), brick: None, detail: true, clients };
            // Ignore errors: a volume may be stopped between two requests, and most volumes have no job.
            described.status = client.call(&status).await.ok().and_then(|mut found| found.pop());
            described.job = client.call(&GetRebalanceStatus { volume: name }).await.ok();
        }
        volumes.push(described);
    }
    Ok(StateFile { members, options, volumes })
}

fn text(known: &StateFile, content: StateContent) -> String {
    let mut text = String::new();
    if content != StateContent::VolumeOptions {
        let _ = write!(text, "[Global]\nMYUUID: {}\nop-version: 100000\n\n[Global options]\n", known.members.local);
        for option in known.options.iter().filter(|option| !option.default) {
            let _ = writeln!(text, "{}: {}", option.key, option.value);
        }
        text.push_str("\n[Peers]\n");
        for (number, peer) in (1..).zip(&known.members.peers) {
            let connected = if peer.connected { "Connected" } else { "Disconnected" };
            let (_, state) = peer_state(peer.state);
            let _ = write!(
                text,
                "Peer{number}.primary_hostname: {}\nPeer{number}.uuid: {}\nPeer{number}.state: {state}\n\
                 Peer{number}.connected: {connected}\nPeer{number}.othernames: {}\n",
                peer.hostname,
                peer.uuid,
                peer.other_names.join(",")
            );
        }
        text.push('\n');
    }
    text.push_str("[Volumes]\n");
    for (number, described) in (1..).zip(&known.volumes) {
        let mut section = Section { text: &mut text, prefix: format!("Volume{number}") };
        match content {
            StateContent::VolumeOptions => {
                section.line("name", &described.volume.name);
                for option in &described.options {
                    section.line(&format!("options.{}", option.key), gluster::shown_value(option));
                }
            }
            StateContent::Usual | StateContent::Detail => volume(&mut section, described, known.members.local, content),
        }
        text.push('\n');
    }
    if content != StateContent::VolumeOptions {
        text.push_str("\n[Services]\n");
        for (number, name) in (1..).zip(["bitd", "scrub", "quotad"]) {
            let _ = write!(text, "svc{number}.name: {name}\nsvc{number}.online_status: Offline\n\n");
        }
        let _ = write!(text, "\n[Misc]\nBase port: {BASE_PORT}\n");
    }
    text
}

/// Writes lines whose keys share a prefix.
struct Section<'a> {
    text: &'a mut String,
    prefix: String,
}

impl Section<'_> {
    fn line(&mut self, key: &str, value: impl std::fmt::Display) {
        let _ = writeln!(self.text, "{}.{key}: {value}", self.prefix);
    }
}

fn volume(section: &mut Section<'_>, described: &Described, local: uuid::Uuid, content: StateContent) {
    let Described { volume, status, job, .. } = described;
    let (replica, arbiter, disperse, redundancy) = match volume.layout {
        Layout::Distribute => (1, 0, 0, 0),
        Layout::Replicate { replica, arbiter } => (replica, arbiter, 0, 0),
        Layout::Disperse { data, redundancy } => (1, 0, data + redundancy, redundancy),
    };
    let is_set = |option: &&str| volume.options.iter().any(|(key, value)| key == option && is_on(value));
    let is_profiled = mortar_api::profile::OPTIONS.iter().all(is_set);
    section.line("name", &volume.name);
    section.line("id", volume.id);
    section.line("type", type_text(volume));
    section.line("transport_type", "tcp");
    section.line("status", state_text(volume.state));
    section.line("profile_enabled", u8::from(is_profiled));
    section.line("brickcount", volume.bricks.len());
    for (number, brick) in (1..).zip(&volume.bricks) {
        let key = |key: &str| format!("Brick{number}.{key}");
        section.line(&key("path"), &brick.at);
        section.line(&key("hostname"), &brick.at.host);
        if brick.arbiter {
            section.line(&key("is_arbiter"), 1);
        }
        let of_status = status.iter().flat_map(|status| &status.processes);
        let is_it = |process: &&Process| process.peer_id == brick.host_uuid && process.path == brick.at.path;
        // A node reports the state of its own bricks only.
        if let Some(process) = of_status.filter(|_| brick.host_uuid == local).find(is_it) {
            process_lines(section, &key, process, content);
        }
    }
    section.line("snap_count", volume.snapshot_count);
    section.line("stripe_count", 1);
    section.line("replica_count", replica);
    section.line("subvol_count", groups(volume));
    section.line("arbiter_count", arbiter);
    section.line("disperse_count", disperse);
    section.line("redundancy_count", redundancy);
    section.line("quorum_status", "not_applicable");
    section.line("snapd_svc.online_status", "Offline");
    section.line("snapd_svc.inited", "True");
    rebalance_lines(section, job.as_ref(), local);
    let heals = status.iter().flat_map(|status| &status.processes);
    let heals = heals.filter(|process| process.kind == ProcessKind::SelfHealDaemon && process.peer_id == local);
    let heals: Vec<bool> = heals.map(|process| process.online).collect();
    section.line("shd_svc.online_status", if heals.contains(&true) { "Online" } else { "Offline" });
    section.line("shd_svc.inited", if heals.is_empty() { "False" } else { "True" });
    section.line("gsync_count", 0);
    for (key, value) in &volume.options {
        section.line(&format!("options.{key}"), value);
    }
}

fn process_lines(section: &mut Section<'_>, key: &impl Fn(&str) -> String, process: &Process, content: StateContent) {
    section.line(&key("port"), process.port.unwrap_or(0));
    section.line(&key("rdma_port"), 0);
    section.line(&key("port_registered"), u8::from(process.port.is_some()));
    section.line(&key("status"), if process.online { "Started" } else { "Stopped" });
    if let Some(detail) = &process.detail {
        section.line(&key("spacefree"), format!("{}Bytes", detail.bytes_free));
        section.line(&key("spacetotal"), format!("{}Bytes", detail.bytes_total));
    }
    if content == StateContent::Detail {
        section.line(&key("client_count"), process.clients.len());
        for (number, client) in (1..).zip(&process.clients) {
            section.line(&key(&format!("Client{number}.hostname")), &client.hostname);
            section.line(&key(&format!("Client{number}.bytesread")), client.bytes_read);
            section.line(&key(&format!("Client{number}.byteswrite")), client.bytes_written);
            section.line(&key(&format!("Client{number}.opversion")), client.op_version);
        }
    }
}

fn rebalance_lines(section: &mut Section<'_>, job: Option<&RebalanceReport>, local: uuid::Uuid) {
    let own = job.and_then(|job| Some((job, &job.nodes.iter().find(|node| node.node == local)?.progress)));
    let number = |value: fn(&mortar_api::rebalance::Progress) -> u64| own.map_or(0, |(_, progress)| value(progress));
    let state = own.map_or("not started", |(job, progress)| progress.state.gluster_words(job.mode));
    section.line("rebalance.id", own.map_or_else(uuid::Uuid::nil, |(job, _)| job.task));
    section.line("rebalance.status", state.replace(' ', "_"));
    section.line("rebalance.failures", number(|progress| progress.failures));
    section.line("rebalance.skipped", number(|progress| progress.skipped));
    section.line("rebalance.lookedup", number(|progress| progress.lookups));
    section.line("rebalance.files", number(|progress| progress.files));
    section.line("rebalance.data", format!("{}Bytes", number(|progress| progress.bytes)));
    section.line("time_left", number(|progress| progress.eta_s.unwrap_or(0)));
}

/// `20261123_032147`, in UTC.
fn stamp(seconds: u64) -> String {
    let CivilTime { year, month, day, hour, minute, second, .. } = CivilTime::from_seconds(seconds);
    format!("{year:04}{month:02}{day:02}_{hour:02}{minute:02}{second:02}")
}

#[cfg(test)]
mod tests {
    use mortar_api::Freshness;
    use mortar_api::peer::{Peer, PeerState};
    use mortar_api::volume::{Brick, BrickClient, BrickDetail, BrickRef};
    use uuid::{Uuid, uuid};

    use super::*;

    const NODE1: Uuid = uuid!("3d628fe3-585c-44f4-a127-0937fd0ed1d1");
    const NODE2: Uuid = uuid!("536e9420-261e-4f95-b373-c4819f5b7f30");

    fn peer(hostname: &str, uuid: Uuid) -> Peer {
        let (hostname, state) = (hostname.to_owned(), PeerState::InCluster);
        Peer { uuid, hostname, other_names: vec![], connected: true, state, voter: true }
    }

    fn brick(host: &str, host_uuid: Uuid) -> Brick {
        let at = BrickRef { host: host.to_owned(), path: "/bricks/rep2".to_owned() };
        Brick { at, host_uuid, arbiter: false, brick_id: String::new(), decommissioned: false, reset: false }
    }

    fn process(kind: ProcessKind, peer_id: Uuid) -> Process {
        let is_brick = kind == ProcessKind::Brick;
        let client = |hostname: &str, bytes_read, bytes_written| BrickClient {
            hostname: hostname.to_owned(),
            bytes_read,
            bytes_written,
            op_version: 100_000,
            name: String::new(),
        };
        let detail = BrickDetail {
            file_system: String::new(),
            device: String::new(),
            mount_options: String::new(),
            inode_size: 0,
            bytes_free: 253_063_811_072,
            bytes_total: 270_553_174_016,
            block_size: 4096,
            inodes_total: 0,
            inodes_free: 0,
        };
        Process {
            kind,
            host: String::new(),
            path: if is_brick { "/bricks/rep2".to_owned() } else { String::new() },
            peer_id,
            port: is_brick.then_some(58170),
            online: true,
            pid: Some(1),
            memory: None,
            detail: Some(detail),
            clients: vec![
                client("10.78.0.11:49146", 4936, 5336),
                client("10.78.0.13:49147", 1216, 948),
                client("10.78.0.12:49144", 1444, 1440),
            ],
        }
    }

    #[test]
    fn the_file_is_as_glusterfs_writes_it() {
        let golden = include_str!("../tests/golden/get-state-detail.txt");
        let options =
            ["cluster.granular-entry-heal=on", "storage.fips-mode-rchecksum=on", "transport.address-family=inet"];
        let options = options.into_iter().chain(["nfs.disable=on", "performance.client-io-threads=off"]);
        let volume = Volume {
            name: "rep2".to_owned(),
            id: uuid!("63d1da4b-4e2f-4394-8d77-ef946ffc00f6"),
            state: VolumePhase::Started,
            layout: Layout::Replicate { replica: 2, arbiter: 0 },
            bricks: vec![brick("node1", NODE1), brick("node2", NODE2)],
            options: options
                .filter_map(|pair| pair.split_once('='))
                .map(|(k, v)| (k.to_owned(), v.to_owned()))
                .collect(),
            snapshot_count: 0,
            unserved: vec![],
        };
        let processes = vec![process(ProcessKind::Brick, NODE1), process(ProcessKind::SelfHealDaemon, NODE1)];
        let status = Some(VolumeStatus { name: "rep2".to_owned(), processes, tasks: vec![] });
        let known = StateFile {
            members: Members {
                local: NODE1,
                peers: vec![peer("node2", NODE2), peer("node3", uuid!("05d21d59-3034-4bb3-ae40-d841523c8c89"))],
                freshness: Freshness { quorum: true, applied_index: 1 },
                notes: vec![],
            },
            options: vec![],
            volumes: vec![Described { volume, status, job: None, options: vec![] }],
        };
        assert_eq!(text(&known, StateContent::Detail), golden);
    }

    #[test]
    fn its_name_has_the_time() {
        assert_eq!(stamp(1_795_404_107), "20261123_032147");
    }

    #[test]
    fn a_volume_is_profiled_when_both_of_its_options_are_on() {
        for (hits, line) in [("on", "V.profile_enabled: 1\n"), ("off", "V.profile_enabled: 0\n")] {
            let options = [("diagnostics.latency-measurement", "on"), ("diagnostics.count-fop-hits", hits)];
            let profiled = Volume {
                name: "rep2".to_owned(),
                id: Uuid::nil(),
                state: VolumePhase::Started,
                layout: Layout::Distribute,
                bricks: vec![brick("node1", NODE1)],
                options: options.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec(),
                snapshot_count: 0,
                unserved: vec![],
            };
            let described = Described { volume: profiled, status: None, job: None, options: vec![] };
            let mut text = String::new();
            volume(&mut Section { text: &mut text, prefix: "V".to_owned() }, &described, NODE1, StateContent::Usual);
            assert!(text.contains(line), "{text}");
        }
    }
}
