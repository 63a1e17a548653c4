//! Packets between the lab's hosts vanish. They are dropped where they arrive, so that the sender gets no error, unless
//! a firewall rejects them.

use anyhow::Result;
use mortar_testkit::lab::Host;
use rand::RngExt as _;

use super::Stage;
use super::stage::ADMIN_PATIENCE;
use crate::cluster::insist;

pub(super) fn server(stage: &Stage) -> Result<()> {
    let server = stage.server().name();
    stage.cluster.avoiding(stage.aim.server, || cut_or_reject(stage, |from, to| from == server || to == server))
}

pub(super) fn one_way(stage: &Stage) -> Result<()> {
    let (server, is_deaf) = (stage.server().name(), stage.chance().random_bool(0.5));
    stage.cluster.avoiding(stage.aim.server, || cut(stage, |from, to| server == if is_deaf { to } else { from }))
}

pub(super) fn member(stage: &Stage) -> Result<()> {
    let (server, clients) = (stage.server().name(), stage.cluster.setup.clients());
    let is_cut =
        |from: &str, to: &str| [from, to].contains(&server) && !clients.contains(&from) && !clients.contains(&to);
    stage.cluster.avoiding(stage.aim.server, || cut_or_reject(stage, is_cut))
}

pub(super) fn one_path(stage: &Stage) -> Result<()> {
    let ends = [stage.server().name(), stage.aim.client];
    cut(stage, |from, to| ends.contains(&from) && ends.contains(&to))
}

pub(super) fn site(stage: &Stage) -> Result<()> {
    let site = [stage.server().name(), stage.aim.client];
    let is_cut = |from: &str, to: &str| site.contains(&from) != site.contains(&to);
    stage.cluster.avoiding(stage.aim.server, || cut_or_reject(stage, is_cut))
}

pub(super) fn client(stage: &Stage) -> Result<()> {
    cut(stage, |from, to| from == stage.aim.client || to == stage.aim.client)
}

pub(super) fn daemons(stage: &Stage) -> Result<()> {
    cut_packets(stage, "tcp sport 24007 drop", |_, to| to == stage.aim.client)
}

pub(super) fn all(stage: &Stage) -> Result<()> {
    cut(stage, |_, _| true)
}

/// Drops the packets for which `is_cut` holds, given the names of their sender and their receiver.
fn cut(stage: &Stage, is_cut: impl Fn(&str, &str) -> bool) -> Result<()> {
    cut_packets(stage, "drop", is_cut)
}

/// As [`cut`], but half of the time new connections are refused, as if the other host ran nothing.
fn cut_or_reject(stage: &Stage, is_cut: impl Fn(&str, &str) -> bool) -> Result<()> {
    cut_packets(stage, if stage.chance().random_bool(0.5) { "meta l4proto tcp reject" } else { "drop" }, is_cut)
}

/// As [`cut`], with `statement` as the end of the rule for nftables.
fn cut_packets(stage: &Stage, statement: &str, is_cut: impl Fn(&str, &str) -> bool) -> Result<()> {
    let cluster = stage.cluster;
    let clients = cluster.setup.clients().into_iter().map(|client| cluster.host(client));
    let hosts: Vec<&Host> = cluster.servers().map(|server| cluster.server(server)).chain(clients).collect();
    // Each event has its own table, so that overlapping cuts end independently.
    let table = format!("table ip cut{}", stage.aim.seed);
    let (mut cuts, mut mends) = (Vec::new(), Vec::new());
    for &to in &hosts {
        let senders = hosts.iter().filter(|from| from.name() != to.name() && is_cut(from.name(), to.name()));
        let senders = senders.map(|from| from.address().to_string()).collect::<Vec<_>>().join(", ");
        if !senders.is_empty() {
            let rule = format!("type filter hook input priority 0; ip saddr {{ {senders} }} {statement};");
            cuts.push((to, format!("nft '{table} {{ chain arrivals {{ {rule} }}; }}'")));
            mends.push((to, format!("nft 'add {table}; delete {table}'")));
        }
    }
    at_once(stage, &cuts)?;
    stage.hold();
    at_once(stage, &mends)
}

/// Runs each line on its host, and again if a power cut kills it.
fn at_once(stage: &Stage, lines: &[(&Host, String)]) -> Result<()> {
    std::thread::scope(|scope| {
        let runs: Vec<_> = lines
            .iter()
            .map(|(host, line)| scope.spawn(|| insist(ADMIN_PATIENCE, || stage.cluster.run(host, line))))
            .collect();
        runs.into_iter().try_for_each(|run| run.join().expect("a command does not panic").map(drop))
    })
}
