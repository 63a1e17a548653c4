//! Graphs of the client side: mounts, the self-heal daemon, rebalance.

use mortar_logic::pool::snapshot::Snapshot;
use mortar_logic::pool::{Brick, Member, Volume, VolumeLayout, fence, options};
use mortar_logic::snapshot::{SHOWN_SUFFIX, view_name};
use mortar_types::keys;

use super::graph::{Graph, Translator, Values, is_true};
use super::places::roster;

/// The brick name of a volume's thin arbiter is this and the volume's name.
pub(crate) const THIN_ARBITER_PREFIX: &str = "thin-arbiter/";

/// Whether the receiver of a client volfile may have the volume's login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    /// With the volume's login; for processes on the pool's own nodes.
    Trusted,
    Untrusted,
}

/// The volfile of a mount.
pub fn client(volume: &Volume, trust: Trust) -> String {
    client_graph(volume, trust).text()
}

/// The volfile of a mount that does not know `quorum-type witness`, such as GlusterFS's. With two replicas the mount
/// needs both, which also prevents a split-brain: such clients record what a brick misses only after a change, too late
/// to ask the pool. With more replicas it needs a majority.
pub fn client_without_witness(volume: &Volume, trust: Trust) -> String {
    let mut graph = client_graph(volume, trust);
    if fence::is_used(volume) {
        graph.set_all("cluster/replicate", "quorum-type", "fixed");
        graph.set_all("cluster/replicate", "quorum-count", "2");
    } else if volume.option(fence::OPTION) == Some(fence::WITNESS) {
        graph.set_all("cluster/replicate", "quorum-type", "auto");
    }
    graph.text()
}

/// The volfile of a GlusterFS client that asks a member about each pair of bricks, as its thin arbiter.
pub(crate) fn client_with_thin_arbiters(volume: &Volume, trust: Trust, members: &[&Member]) -> String {
    assert_eq!(members.len() * 2, volume.bricks.len(), "each pair has a thin arbiter");
    let mut graph = client_graph(volume, trust);
    // Contents that come with a lookup could be those of a fenced brick: the thin arbiter is asked only about reads.
    graph.leave_out("performance/quick-read");
    let path = format!("{THIN_ARBITER_PREFIX}{}", volume.name);
    for (index, (member, pair)) in members.iter().zip(volume.bricks.chunks(2)).enumerate() {
        // The name changes with the member, so that the client builds a new graph for another member.
        let name = format!("{}-thin-arbiter-{index}-{}", volume.name, member.uuid.as_fields().0);
        let arbiter = connection(volume, name.clone(), &member.hostname, &path, trust)
            .with("remote-port", member.port.to_string());
        let cluster = graph.add_below(&replicate_name(volume, index), arbiter);
        cluster.set("afr-pending-xattr", format!("{},{},{name}", pair[0].brick_id, pair[1].brick_id));
        cluster.set("thin-arbiter", format!("{}:{path}", member.hostname));
        cluster.set("quorum-type", "none");
    }
    // libgfapi closes a volume when a translator without a parent reports that all connections have ended. A replica
    // set reports nothing once its thin arbiter is gone, so the program would hang. A second replicate translator
    // would crash on the thin arbiter's recall.
    graph.add_aside(format!("{}-connections", volume.name), "cluster/distribute", "protocol/client");
    graph.text()
}

/// The volfile of a mount of a snapshot: the volume's graph over the views of its bricks. Any one holder of a set will
/// do, and a brick that is none refuses the connection.
pub fn snapshot(volume: &Volume, snapshot: &Snapshot, trust: Trust) -> String {
    over_views(volume, snapshot, "", trust)
}

/// The volfile of a mount of a secondary, which reads its last whole snapshot. `None` for any other volume.
pub(crate) fn shown(volume: &Volume, trust: Trust) -> Option<String> {
    Some(over_views(volume, volume.shown_snapshot()?, SHOWN_SUFFIX, trust))
}

fn over_views(volume: &Volume, snapshot: &Snapshot, suffix: &str, trust: Trust) -> String {
    let of_sets = volume.bricks.iter().take(snapshot.sets * volume.layout.set_len()).filter(|brick| !brick.arbiter);
    let view = |brick: &Brick| Brick { path: view_name(&brick.path, snapshot.number) + suffix, ..brick.clone() };
    let bricks: Vec<Brick> = of_sets.map(view).collect();
    let layout = match volume.layout {
        VolumeLayout::Replicate { .. } => {
            VolumeLayout::Replicate { replica: (bricks.len() / snapshot.sets) as u32, arbiter: 0 }
        }
        other => other,
    };
    let mut graph = client_graph(&Volume { bricks, layout, task: None, ..volume.clone() }, trust);
    graph.set_all("cluster/replicate", "quorum-type", "none");
    // Link files and layouts are not repaired in a snapshot.
    graph.set_all("cluster/distribute", "lookup-optimize", "off");
    graph.stack(format!("{}-read-only", volume.name), "features/read-only").set("read-only", "on");
    graph.text()
}

/// The volfile of a process of the pool that asks one brick, or its view of the snapshot with this number.
pub(crate) fn one_brick(volume: &Volume, index: usize, snapshot: Option<u64>) -> String {
    let (mut graph, path) = (Graph::default(), &volume.bricks[index].path);
    let path = snapshot.map_or_else(|| path.clone(), |number| view_name(path, number));
    graph.push(brick_client(volume, index, Trust::Trusted).with("remote-subvolume", path));
    graph.set_plain_options(&Values::new(volume));
    graph.text()
}

fn client_graph(volume: &Volume, trust: Trust) -> Graph {
    let mut graph = Graph::default();
    let clusters = clients_and_clusters(&mut graph, volume, trust);
    distribute(&mut graph, volume, clusters);
    let values = Values::new(volume);
    for (switch, kind) in [("features.cloudsync", "features/cloudsync"), ("features.shard", "features/shard")] {
        if values.is_on(switch) {
            graph.layer(volume, kind);
        }
    }
    if values.get("features.ctime").is_none_or(is_true) {
        graph.layer(volume, "features/utime");
    }
    // Where bricks resolve groups themselves, clients need not send them.
    let send_gids = if values.is_on("server.manage-gids") { "false" } else { "true" };
    let values = values.preset("client.send-gids", send_gids);
    performance_layers(&mut graph, volume, &values);
    io_stats(&mut graph, volume, &values);
    graph.set_plain_options(&values);
    if values.get("cluster.self-heal-daemon").is_some_and(|value| !is_true(value)) {
        // Mortar's mounts then heal names while the application waits. GlusterFS's ignore the option.
        graph.set_all("cluster/replicate", "self-heal-daemon", "off");
    }
    if volume.task_in_progress().is_some_and(|task| !task.dry_run) {
        // GlusterFS's clients cache a directory's layout for as long as their kernel caches the directory. A file that
        // has moved since is not where the cached layout says, and with `lookup-optimize` they would not look
        // elsewhere.
        graph.set_all("cluster/distribute", "lookup-optimize", "off");
    }
    graph
}

/// The volfile of the self-heal daemon (`shd/VOL`); `None` for volumes that nothing heals.
pub fn self_heal_daemon(volume: &Volume) -> Option<String> {
    let (kind, switch) = match volume.layout {
        VolumeLayout::Distribute => return None,
        VolumeLayout::Replicate { .. } => ("cluster/replicate", "cluster.self-heal-daemon"),
        VolumeLayout::Disperse { .. } => ("cluster/disperse", "cluster.disperse-self-heal-daemon"),
    };
    let mut graph = Graph::default();
    let clusters = clients_and_clusters(&mut graph, volume, Trust::Trusted);
    let values = Values::new(volume).preset(switch, "enable");
    if volume.is_replicate() {
        for (key, value) in [
            ("background-self-heal-count", "0"),
            ("metadata-self-heal", "on"),
            ("data-self-heal", "on"),
            ("entry-self-heal", "on"),
        ] {
            graph.set_all(kind, key, value);
        }
    }
    graph.each_option(&values, |graph, known, value| match known.option {
        "!self-heal-daemon" | "!heal-timeout" => graph.set_all(known.translator, &known.option[1..], value),
        option if option.starts_with('!') => {}
        option => graph.set_all(known.translator, option, value),
    });
    fail_over_as_mounts(&mut graph, &values);
    graph.set_all(kind, "iam-self-heal-daemon", "yes");
    graph.push(Translator::new(volume.name.clone(), "debug/io-stats", clusters));
    io_stats_options(&mut graph, &values, "client");
    Some(graph.text())
}

/// The volfile of a rebalance; `None` for volumes with one subvolume.
pub fn rebalance(volume: &Volume) -> Option<String> {
    if volume.bricks.len() <= volume.layout.set_len() {
        return None;
    }
    let mut graph = Graph::default();
    let clusters = clients_and_clusters(&mut graph, volume, Trust::Trusted);
    distribute(&mut graph, volume, clusters);
    let values = Values::new(volume);
    io_stats(&mut graph, volume, &values);
    graph.set_plain_options(&values);
    fail_over_as_mounts(&mut graph, &values);
    Some(graph.text())
}

/// Does [`mortar_client::Options::discount_ping_timeout_of_virt`] for healers, leads and movers. Their volfiles do not show
/// that a volume is sharded, and they would keep their locks from the mounts while they wait for a silent brick.
fn fail_over_as_mounts(graph: &mut Graph, values: &Values<'_>) {
    let seconds = values.get("network.ping-timeout").and_then(|text| text.parse().ok());
    if values.is_on("features.shard") && seconds == Some(mortar_client::PING_TIMEOUT_OF_VIRT.as_secs()) {
        graph.set_all("protocol/client", "ping-timeout", &mortar_client::GLUSTERFS_PING_TIMEOUT_SECS.to_string());
    }
}

fn io_stats(graph: &mut Graph, volume: &Volume, values: &Values<'_>) {
    graph.stack(volume.name.clone(), "debug/io-stats");
    io_stats_options(graph, values, "client");
}

/// Options of `debug/io-stats` that exist once for clients and once for bricks.
pub(super) fn io_stats_options(graph: &mut Graph, values: &Values<'_>, role: &str) {
    const APART: &[(&str, &str)] = &[
        ("log-level", "log-level"),
        ("sys-log-level", "sys-log-level"),
        ("logger", "logger"),
        ("log-format", "log-format"),
        ("log-buf-size", "log-buf-size"),
        ("log-flush-timeout", "log-flush-timeout"),
        ("threads", "threads"),
    ];
    for (suffix, option) in APART {
        let key = match *suffix {
            "threads" => format!("config.{role}-threads"),
            suffix => format!("diagnostics.{role}-{suffix}"),
        };
        let value = values.get(&key).or_else(|| options::find(&key).and_then(|known| known.map_default));
        if let Some(value) = value {
            graph.set_all("debug/io-stats", option, value);
        }
    }
}

/// One connection per brick, and the clusters over them; answers the names of what goes below distribute.
fn clients_and_clusters(graph: &mut Graph, volume: &Volume, trust: Trust) -> Vec<String> {
    let clients: Vec<Translator> = (0..volume.bricks.len()).map(|index| brick_client(volume, index, trust)).collect();
    let names: Vec<String> = clients.iter().map(|client| client.name().to_owned()).collect();
    for client in clients {
        graph.push(client);
    }
    let group = volume.layout.set_len();
    let clusters: Vec<Translator> = match volume.layout {
        VolumeLayout::Distribute => return names,
        VolumeLayout::Replicate { arbiter, .. } => names
            .chunks(group)
            .zip(volume.bricks.chunks(group))
            .enumerate()
            .map(|(index, (names, bricks))| replicate(volume, index, names, bricks, arbiter))
            .collect(),
        VolumeLayout::Disperse { redundancy, .. } => names
            .chunks(group)
            .enumerate()
            .map(|(index, names)| {
                Translator::new(format!("{}-disperse-{index}", volume.name), "cluster/disperse", names.to_vec())
                    .with("redundancy", redundancy.to_string())
            })
            .collect(),
    };
    let names = clusters.iter().map(|cluster| cluster.name().to_owned()).collect();
    for cluster in clusters {
        graph.push(cluster);
    }
    names
}

fn replicate(volume: &Volume, index: usize, names: &[String], bricks: &[Brick], arbiter: u32) -> Translator {
    let pending: Vec<&str> = bricks.iter().map(|brick| brick.brick_id.as_str()).collect();
    let mut cluster = Translator::new(replicate_name(volume, index), "cluster/replicate", names.to_vec())
        .with("afr-pending-xattr", pending.join(","))
        .with("volume-id", volume.id.to_string());
    if arbiter > 0 {
        cluster.set("arbiter-count", arbiter.to_string());
    }
    cluster
}

fn replicate_name(volume: &Volume, index: usize) -> String {
    format!("{}-replicate-{index}", volume.name)
}

fn brick_client(volume: &Volume, index: usize, trust: Trust) -> Translator {
    let brick = &volume.bricks[index];
    let mut client = connection(volume, brick.brick_id.clone(), &brick.host, &brick.path, trust);
    client.set_tls_options(volume);
    client.set(keys::ROSTER, roster(volume, index).to_string());
    if volume.scrub_settings().is_some() {
        // Only the brick can compare contents with their sums.
        client.set("own-brick", "off");
    }
    client
}

fn connection(volume: &Volume, name: String, host: &str, path: &str, trust: Trust) -> Translator {
    let mut client = Translator::new(name, "protocol/client", Vec::new())
        .with("ping-timeout", "42")
        .with("remote-host", host)
        .with("remote-subvolume", path)
        .with("transport-type", "tcp");
    if let Some(family) = volume.option("transport.address-family") {
        client.set("transport.address-family", family);
    }
    if trust == Trust::Trusted {
        client.set("username", volume.username.to_string());
        client.set("password", volume.password.to_string());
    }
    client
}

fn distribute(graph: &mut Graph, volume: &Volume, subvolumes: Vec<String>) {
    let sets = volume.sets().zip(&subvolumes);
    let leaving: Vec<&str> = sets
        .filter(|(bricks, _)| bricks.iter().any(|brick| brick.decommissioned))
        .map(|(_, name)| name.as_str())
        .collect();
    let leaving = leaving.join(",");
    let mut distribute = Translator::new(format!("{}-dht", volume.name), "cluster/distribute", subvolumes);
    if !leaving.is_empty() {
        distribute.set("decommissioned-bricks", leaving);
    }
    graph.push(distribute);
}

/// Performance translators in the table's order, bottom up.
fn performance_layers(graph: &mut Graph, volume: &Volume, values: &Values<'_>) {
    graph.each_option(values, |graph, known, value| {
        if known.option == "!perf" && is_true(value) {
            graph.layer(volume, known.translator);
        }
    });
}
