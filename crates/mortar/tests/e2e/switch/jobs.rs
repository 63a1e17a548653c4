//! A site is adopted while GlusterFS rebalances one volume and empties a brick of another.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mortar_testkit::{needs, wait};
use rustix::process::Signal;

use super::site::{GLUSTER, Site};
use super::troubles::says;
use crate::cluster;

const CREATE: [&str; 4] = [
    "create grows gfs2:/srv/gfs/grows",
    "create shrinks gfs1:/srv/gfs/shrinks gfs2:/srv/gfs/shrinks",
    "start grows",
    "start shrinks",
];
const LEAVING: &str = "remove-brick shrinks gfs2:/srv/gfs/shrinks";
const FILL: &str = "for d in $(seq 6); do mkdir $d; for f in $(seq 60); do echo $d $f > $d/$f; done; done";
const LOOK: &str = "cd /var/spool && find grows shrinks -type f -printf '%p %m\\n' | LC_ALL=C sort &&
    find grows shrinks -type f | LC_ALL=C sort | xargs cat";
const PATIENCE: Duration = Duration::from_secs(120);

/// Begins a job of GlusterFS, and stops its process on gfs2 when that has made a file on gfs1. Returns the job's id.
fn begin(site: &Site, volume: &str, command: &str) -> Result<String> {
    let (gfs1, gfs2) = (site.host("gfs1"), site.host("gfs2"));
    let count = || gfs1.ok(&format!("ls /srv/gfs/{volume}/*/ 2>/dev/null | grep -c '^[0-9]'; true")).ok();
    let before = count();
    let mut starting = gfs1.spawn(&format!("{GLUSTER} volume {command} start"))?;
    ensure!(wait::until(PATIENCE, || count() != before), "GlusterFS moves no file of {volume}");
    ensure!(gfs2.signal(&format!("rebalance/{volume}"), Signal::STOP) == 1, "the job of {volume} has ended too soon");
    starting.wait()?;
    let stored = gfs2.ok(&format!("cat /var/lib/glusterd/vols/{volume}/node_state.info"))?;
    Ok(stored.lines().find_map(|line| line.strip_prefix("rebalance-id=")).context("no id")?.to_owned())
}

fn adopted_at_work() -> Result<()> {
    let site = Site::start(&["gfs1", "gfs2"], &CREATE)?;
    let (gfs1, gfs2, client) = (site.host("gfs1"), site.host("gfs2"), site.host("webmail"));
    for volume in ["grows", "shrinks"] {
        client.ok(&format!(
            "mkdir /var/spool/{volume} && mount -t glusterfs gfs1:/{volume} /var/spool/{volume} && cd /var/spool/{volume} && {FILL}"
        ))?;
    }
    let before = client.ok(LOOK)?;
    gfs1.ok(&format!("{GLUSTER} volume add-brick grows gfs1:/srv/gfs/grows"))?;
    let ids = [begin(&site, "grows", "rebalance grows")?, begin(&site, "shrinks", LEAVING)?];
    says(&site, "gfs2", "status", 2, "mortar adopt --check")?;
    says(&site, "gfs2", "adopt --check", 0, "GlusterFS is rebalancing it")?;

    site.adopt("gfs1")?;
    says(&site, "gfs1", &format!("volume {LEAVING} status"), 0, "waits until all hosts")?;
    says(&site, "gfs1", "release --check", 0, "Nothing stands in the way")?;
    let moves = gfs1.processes().iter().any(|(_, words)| words.contains("--checkpoint"));
    ensure!(!moves, "Mortar moves files beside GlusterFS");
    // A stopped process would keep `adopt` waiting. So the jobs die where they are, unnoticed by their daemon.
    let daemon =
        gfs2.processes().into_iter().find(|(_, words)| words.starts_with("glusterd")).context("no glusterd")?;
    gfs2.ok(&format!("kill -KILL {}", daemon.0))?;
    gfs2.kill("rebalance/");
    site.adopt("gfs2")?;

    for (command, id) in ["rebalance grows", LEAVING].into_iter().zip(ids) {
        let mut said = String::new();
        let is_done = wait::until(PATIENCE, || {
            said = gfs1.ok(&format!("{GLUSTER} volume {command} status --xml")).unwrap_or_else(|it| it.to_string());
            said.contains("completed") && !said.contains("in progress")
        });
        ensure!(is_done && said.contains(&id), "{command}, which was job {id}:\n{said}");
    }
    gfs1.ok(&format!("{GLUSTER} volume {LEAVING} commit"))?;
    ensure!(client.ok(LOOK)? == before, "the files have changed:\n{}", client.ok(LOOK)?);
    let moved: usize = gfs1.ok("find /srv/gfs/grows/* -type f -size +0 | wc -l")?.trim().parse()?;
    ensure!(moved > 120, "{moved} of 360 files have moved to the new brick");
    Ok(())
}

#[test]
fn a_rebalance_and_a_removal_of_bricks_go_on_after_the_switch() {
    let needs = cluster::with_glusterfs(&needs::LAB);
    if needs::met("a_rebalance_and_a_removal_of_bricks_go_on_after_the_switch", &needs) {
        cluster::must(adopted_at_work());
    }
}
