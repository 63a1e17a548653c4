//! Three hosts change the same names on a volume of two replica sets, also while a brick dies. No host waits forever,
//! and the tree stays consistent.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::Lab;
use mortar_testkit::{needs, wait};

use crate::cluster;
use crate::script::Script;

const PROGRAM: &str = include_str!("names.py");
const HOSTS: [&str; 3] = ["kolab", "gfs1", "gfs3"];
const PLACE: &str = "/mnt/names";
const SECONDS: u64 = 25;

fn mounted() -> Result<Lab> {
    let lab = cluster::lab(4)?;
    let gfs1 = lab.host("gfs1");
    for peer in ["gfs2", "gfs3", "gfs4"] {
        gfs1.ok(&format!("gluster peer probe {peer}"))?;
    }
    let bricks: String = (1..=4).map(|at| format!(" gfs{at}:/srv/gfs/brick")).collect();
    gfs1.ok(&format!("echo y | gluster volume create imap0 replica 2{bricks}"))?;
    gfs1.ok("gluster volume start imap0")?;
    for host in HOSTS {
        cluster::mount_at(&lab, host, PLACE)?;
    }
    Ok(lab)
}

/// Runs the program twice on each host, and `meanwhile` while they run. Then everything can be removed, and the bricks are the same.
/// `refused_max`: how many of a thousand operations may fail because a brick is away or has just died.
fn change_names(lab: &Lab, name: &str, refused_max: u32, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    lab.host(HOSTS[0]).ok(&format!("mkdir {PLACE}/{name}"))?;
    let start = |(at, host): (usize, &&str)| {
        Script::start(
            lab,
            host,
            &format!("{name}-{at}"),
            PROGRAM,
            &format!("{PLACE}/{name} {at} {SECONDS} {refused_max}"),
        )
    };
    let running: Vec<Script> = HOSTS.iter().chain(&HOSTS).enumerate().map(start).collect::<Result<_>>()?;
    meanwhile()?;
    for script in running {
        let done: u32 = script.finish(Duration::from_secs(SECONDS + 60))?.trim().parse()?;
        ensure!(done > 50, "{name}: only {done} operations");
    }
    cluster::healed(lab, Duration::from_secs(60))?;
    let remove = || lab.host(HOSTS[1]).ok(&format!("rm -rf {PLACE}/{name}"));
    // Retry once: a change that a dying brick left half done may show only when its directory is removed.
    if refused_max == 0 || remove().is_err() {
        remove()?;
    }
    for host in HOSTS {
        lab.host(host).ok(&format!("test -z \"$(ls -A {PLACE})\""))?;
    }
    let left = |host: &str| {
        lab.host(host).ok("find /srv/gfs/brick -mindepth 1 -maxdepth 1 ! -name '.glusterfs*' ! -name .mortar")
    };
    for host in ["gfs1", "gfs2", "gfs3", "gfs4"] {
        let is_empty = wait::until(Duration::from_secs(10), || left(host).is_ok_and(|left| left.is_empty()));
        ensure!(is_empty, "{host} still has {:?}", left(host));
    }
    Ok(())
}

fn a_brick_dies_and_returns(lab: &Lab) -> Result<()> {
    for host in ["gfs1", "gfs3"] {
        std::thread::sleep(Duration::from_secs(3));
        let is_brick = |words: &str| words.split_whitespace().nth(1) == Some("brick");
        let brick = lab.host(host).processes().into_iter().find(|(_, words)| is_brick(words));
        let Some((pid, _)) = brick else { anyhow::bail!("{host} has no brick") };
        lab.host(host).ok(&format!("kill -9 {pid}"))?;
    }
    Ok(())
}

#[test]
fn three_hosts_change_the_same_names() {
    if !needs::met("three_hosts_change_the_same_names", &needs::LAB) {
        return;
    }
    cluster::must(mounted().and_then(|lab| {
        change_names(&lab, "healthy", 0, || Ok(()))?;
        change_names(&lab, "dying", 5, || a_brick_dies_and_returns(&lab))
    }));
}
