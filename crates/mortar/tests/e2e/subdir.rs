//! A mount of a directory stays in it when it is moved, although its path then leads to another one.

use anyhow::Result;
use mortar_testkit::lab::Lab;

use crate::cluster::{self, SPOOL};
use crate::steps::{in_fresh_mount, run, soon, started, stop_brick, volume};

const INSIDE: &str = "/mnt/inside";

fn mounted_and_moved() -> Result<Lab> {
    let lab = started("replica 2 @a @b")?;
    in_fresh_mount(&lab, "mkdir -p u/v && echo own > u/v/mail")?;
    lab.host("kolab").ok(&format!("mkdir -p {INSIDE} && mount -t glusterfs gfs1:/imap0/u/v {INSIDE}"))?;
    in_fresh_mount(&lab, "mv u w && mkdir -p u/v && echo foreign > u/v/mail")?;
    Ok(lab)
}

fn works_in_its_own_directory(lab: &Lab) -> Result<()> {
    let kolab = lab.host("kolab");
    kolab.ok(&format!("cd {INSIDE} && grep own mail && rm mail && touch {{1..9}} && sync . *"))?;
    cluster::mount_at(lab, "kolab", SPOOL)?;
    kolab.ok(&format!("cd {SPOOL} && [ $(ls u/v) = mail ] && [ \"$(ls w/v)\" = \"$(seq 9)\" ]")).map(drop)
}

#[test]
fn a_mount_follows_its_directory_when_a_brick_returns() {
    run("a_mount_follows_its_directory_when_a_brick_returns", || {
        let lab = mounted_and_moved()?;
        stop_brick(&lab, "a")?;
        volume(&lab, "start imap0 force")?;
        soon(lab.host("kolab"), &format!("getfattr -n trusted.glusterfs.pathinfo {INSIDE} | grep /srv/gfs/a/"))?;
        works_in_its_own_directory(&lab)?;
        soon(lab.host("gfs1"), "diff -r /srv/gfs/a/u /srv/gfs/b/u && diff -r /srv/gfs/a/w /srv/gfs/b/w")
    });
}

#[test]
fn a_mount_follows_its_directory_to_new_bricks() {
    run("a_mount_follows_its_directory_to_new_bricks", || {
        let lab = mounted_and_moved()?;
        volume(&lab, "add-brick imap0 @c @d force")?;
        soon(lab.host("gfs1"), "test -d /srv/gfs/c/w/v")?;
        volume(&lab, "remove-brick imap0 @a @b start")?;
        soon(lab.host("gfs1"), "gluster --mode=script volume remove-brick imap0 gfs1:/srv/gfs/{a,b} commit")?;
        works_in_its_own_directory(&lab)
    });
}

#[test]
fn a_new_mount_does_not_believe_a_brick_that_is_behind() {
    run("a_new_mount_does_not_believe_a_brick_that_is_behind", || {
        let lab = started("replica 2 @a @b")?;
        volume(&lab, "set imap0 cluster.self-heal-daemon off")?;
        in_fresh_mount(&lab, "mkdir -p u/replaced u/moved")?;
        stop_brick(&lab, "a")?;
        in_fresh_mount(&lab, "cd u && mv replaced x && mv moved y && mkdir replaced new && touch {replaced,new}/mail")?;
        volume(&lab, "start imap0 force")?;
        let mount = |name: &str| format!("mount -t glusterfs gfs1:/imap0/u/{name} {INSIDE}");
        let kolab = lab.host("kolab");
        kolab.ok(&format!("mkdir -p {INSIDE}"))?;
        // Either brick may answer first.
        for name in ["replaced", "new"].repeat(4) {
            kolab.ok(&format!("{} && test -f {INSIDE}/mail && umount {INSIDE}", mount(name)))?;
            kolab.ok(&format!("! {}", mount("moved")))?;
        }
        Ok(())
    });
}
