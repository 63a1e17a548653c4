//! A volume that GlusterFS has laid out over two replica sets is served by Mortar from the same bricks.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use mortar_testkit::lab::{Lab, Options};
use mortar_testkit::{needs, tree, wait};

use super::{BRICK, PATIENCE};
use crate::cluster::{self, SPOOL, System};

const HOSTS: [&str; 4] = ["gfs1", "gfs2", "gfs3", "gfs4"];

/// Directories, files, what renames leave (link files), hard links, symlinks.
const LAY_OUT: &str = "
    for d in $(seq 8); do mkdir -p user/$d/cur; for f in $(seq 25); do echo $d $f > user/$d/cur/$f.mail; done; done
    for f in $(seq 25); do mv user/1/cur/$f.mail user/2/cur/moved-$f.mail; done
    for f in $(seq 10); do ln user/3/cur/$f.mail user/4/cur/linked-$f.mail; ln -s ../../3/cur/$f.mail user/5/cur/sym-$f; done
    mv user/6 user/six; chmod 750 user/7; chown 12:13 user/7/cur/1.mail; setfattr -n user.a -v b user/7/cur/2.mail";

/// Everything that an application sees: names, kinds, modes, owners, sizes, links, times, contents.
const LOOK: &str =
    "find user -printf '%p %y %m %U %G %n %l %T@ ' \\( -type f -printf '%s\\n' -o -printf '\\n' \\) | LC_ALL=C sort;
    find user -type f | LC_ALL=C sort | xargs sha256sum; getfattr -n user.a user/7/cur/2.mail";

fn seen(lab: &Lab) -> Result<String> {
    lab.host("kolab").ok(&format!("cd {SPOOL} && {LOOK}"))
}

/// Where every name is, with what makes link files and layouts.
fn places(lab: &Lab) -> Result<Vec<BTreeMap<PathBuf, tree::Facts>>> {
    let layout = |name: &str| name.starts_with("trusted.glusterfs.dht");
    HOSTS.iter().map(|host| tree::walk(&cluster::brick_path(lab, host), &[".glusterfs"], &layout)).collect()
}

fn create(lab: &Lab, force: &str) -> Result<()> {
    let bricks = HOSTS.map(|host| format!("{host}:{BRICK}")).join(" ");
    let gfs1 = lab.host("gfs1");
    gfs1.ok(&format!("gluster --mode=script volume create imap0 replica 2 {bricks} {force}"))?;
    gfs1.ok("gluster volume start imap0").map(drop)
}

fn glusterfs_is_followed_by_mortar() -> Result<()> {
    let lab = cluster::lab_of(Options::howto(4, Some(cluster::binary())), |_| System::Glusterfs)?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    for host in &HOSTS[1..] {
        gfs1.ok(&format!("gluster peer probe {host}"))?;
    }
    let joined = || {
        HOSTS.iter().all(|host| {
            let said = lab.host(host).ok("gluster peer status").unwrap_or_default();
            said.matches("Peer in Cluster (Connected)").count() == HOSTS.len() - 1
        })
    };
    ensure!(wait::until(PATIENCE, joined), "{}", gfs1.ok("gluster peer status")?);
    // Real glusterd answers before its handshakes have finished, and a failed create leaves its xattrs on the bricks.
    std::thread::sleep(std::time::Duration::from_secs(2));
    create(&lab, "")?;
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    cluster::both_bricks_written(&lab)?;
    kolab.ok(&format!("cd {SPOOL} && {LAY_OUT}"))?;
    let before = seen(&lab)?;
    kolab.ok(&format!("umount {SPOOL}"))?;
    gfs1.ok("gluster --mode=script volume stop imap0")?;
    let laid_out = places(&lab)?;
    let links = laid_out.iter().flat_map(BTreeMap::values).filter(|facts| facts.contains("dht.linkto")).count();
    ensure!(links > 10, "only {links} link files");

    for host in lab.hosts() {
        host.kill_all();
        host.install()?;
    }
    for host in HOSTS {
        cluster::start_daemon(lab.host(host))?;
    }
    for host in &HOSTS[1..] {
        gfs1.ok(&format!("gluster peer probe {host}"))?;
    }
    create(&lab, "force")?;
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    let after = seen(&lab)?;
    ensure!(after == before, "GlusterFS showed\n{before}\nMortar shows\n{after}");
    let now = places(&lab)?;
    for ((host, was), is) in HOSTS.iter().zip(&laid_out).zip(&now) {
        let differences = tree::differences(was, is);
        ensure!(differences.is_empty(), "{host}: {}", differences.join("\n"));
    }
    println!("{} names, {links} link files on the bricks", before.lines().count());
    Ok(())
}

#[test]
fn a_volume_of_glusterfs_is_served_from_its_bricks() {
    let needs = cluster::with_glusterfs(&needs::LAB);
    if needs::met("a_volume_of_glusterfs_is_served_from_its_bricks", &needs) {
        cluster::must(glusterfs_is_followed_by_mortar());
    }
}
