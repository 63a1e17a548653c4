//! A living site of real GlusterFS is adopted host by host, grown and given back, under writers on both kinds of client.

mod jobs;
mod limits;
mod site;
mod troubles;

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::{needs, wait};

use crate::cluster;
use site::{GLUSTER, Site};

/// A site, and how it grows. Each has the volume `wide`, with the brick numbers 0, 2, 1 and 3.
struct Plan {
    servers: &'static [&'static str],
    volumes: &'static [&'static str],
    create: &'static [&'static str],
    grow: &'static str,
    /// The bricks that must hold the same files in the end.
    copies: &'static [&'static [&'static str]],
}

const TWO_HOSTS: Plan = Plan {
    servers: &["gfs1", "gfs2"],
    volumes: &["wide"],
    create: &[
        "create wide gfs1:/srv/gfs/wide-a gfs2:/srv/gfs/wide-b",
        "add-brick wide replica 2 gfs2:/srv/gfs/wide-a gfs1:/srv/gfs/wide-b force",
    ],
    grow: "add-brick wide gfs1:/srv/gfs/wide-c gfs2:/srv/gfs/wide-c",
    copies: &[&["gfs1:wide-a", "gfs2:wide-a"], &["gfs1:wide-b", "gfs2:wide-b"]],
};

const THREE_HOSTS: Plan = Plan {
    servers: &["gfs1", "gfs2", "gfs3"],
    volumes: &["pair", "arb", "wide"],
    create: &[
        "create pair replica 2 gfs1:/srv/gfs/pair gfs2:/srv/gfs/pair",
        "create arb replica 3 arbiter 1 gfs1:/srv/gfs/arb gfs2:/srv/gfs/arb gfs3:/srv/gfs/arb",
        "create wide gfs1:/srv/gfs/wide-a gfs2:/srv/gfs/wide-b",
        "add-brick wide replica 2 gfs2:/srv/gfs/wide-a gfs3:/srv/gfs/wide-b force",
    ],
    grow: "add-brick pair replica 3 gfs3:/srv/gfs/pair",
    copies: &[
        &["gfs1:pair", "gfs2:pair", "gfs3:pair"],
        &["gfs1:arb", "gfs2:arb"],
        &["gfs1:wide-a", "gfs2:wide-a"],
        &["gfs2:wide-b", "gfs3:wide-b"],
    ],
};

const TWENTY_OPTIONS: &str = "auth.allow 10.*,127.0.0.1 user.note kept storage.create-mask 0770 storage.owner-gid 12 \
    storage.reserve 2 storage.health-check-interval 60 storage.max-hardlinks 50 network.ping-timeout 30 \
    network.frame-timeout 900 cluster.min-free-disk 5% cluster.lookup-optimize off cluster.heal-timeout 300 \
    cluster.shd-max-threads 2 cluster.data-self-heal-algorithm full cluster.read-hash-mode 2 \
    performance.cache-size 64MB performance.io-thread-count 8 performance.readdir-ahead on server.event-threads 3 \
    diagnostics.client-log-level WARNING";

fn there_and_back(plan: &Plan) -> Result<()> {
    let site = Site::start(plan.servers, plan.create)?;
    let gfs1 = site.host("gfs1");
    gfs1.ok(&format!("{GLUSTER} volume set wide {TWENTY_OPTIONS}"))?;
    let writers = site.serve(plan.volumes)?;
    let (described, ports) = (site.described("gfs1")?, site.ports("gfs2")?);
    let uuid = site.host("gfs2").ok("gluster system:: uuid get")?;

    // The first host to be adopted has missed changes on all volumes.
    let killed = site.host("gfs2").kill("--brick-name");
    ensure!(killed > 0 && killed == ports.lines().count(), "gfs2 ran {killed} bricks, on the ports {ports:?}");
    writers.go_on()?;
    let mut said = String::new();
    let is_told = wait::until(Duration::from_secs(60), || {
        said =
            site.mortar("gfs1", "adopt --check").map(|(code, said)| format!("{said}exit {code}")).unwrap_or_default();
        ["missing on gfs2:/srv/gfs/wide-a", "heal is pending", "exit 1"].iter().all(|words| said.contains(words))
    });
    ensure!(is_told, "{said}");

    site.adopt("gfs2")?;
    plan.servers.iter().filter(|host| **host != "gfs2").try_for_each(|host| site.adopt(host))?;
    ensure!(site.host("gfs2").ok("gluster system:: uuid get")? == uuid, "gfs2 has another uuid");
    ensure!(site.ports("gfs2")? == ports, "the ports were {ports:?} and are {:?}", site.ports("gfs2")?);
    site.is_described_as("gfs1", &described)?;

    gfs1.ok(&format!("{GLUSTER} volume {}", plan.grow))?;
    let grown = site.described("gfs1")?;
    // The heal would rest for the writers' sake.
    writers.held(|| site.healed("gfs1", plan.volumes))?;

    plan.servers.iter().try_for_each(|host| site.release(host, plan.volumes))?;
    site.peers_are_friends()?;
    site.is_described_as("gfs2", &grown)?;
    writers.go_on()?;
    writers.have_lost_nothing()?;
    site.healed("gfs1", plan.volumes)?;
    plan.copies.iter().try_for_each(|bricks| site.hold_the_same(bricks))
}

#[test]
fn two_hosts_are_adopted_grown_and_given_back() {
    if needs::met("two_hosts_are_adopted_grown_and_given_back", &cluster::with_glusterfs(&needs::LAB)) {
        cluster::must(there_and_back(&TWO_HOSTS));
    }
}

#[test]
fn three_hosts_with_an_arbiter_are_adopted_grown_and_given_back() {
    let needs = cluster::with_glusterfs(&needs::LAB);
    if needs::met("three_hosts_with_an_arbiter_are_adopted_grown_and_given_back", &needs) {
        cluster::must(there_and_back(&THREE_HOSTS));
    }
}
