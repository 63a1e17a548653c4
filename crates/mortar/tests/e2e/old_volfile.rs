//! A mount that has missed a change of the bricks makes no change that a new copy would lack.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::{Host, Lab, Options};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL, Systems};
use crate::steps::{PATIENCE, soon, volume};

fn run(test: &str, work: impl FnOnce() -> Result<()>) {
    if needs::met(test, &cluster::with_glusterfs(&[&needs::LAB[..], &[Need::Program("nft", "nftables")]].concat())) {
        cluster::must(work());
    }
}

/// A pool of three, and a mount from gfs1 that has written a mail.
fn mounted_by(systems: Systems, bricks: &str) -> Result<Lab> {
    let lab = cluster::lab_of(Options::howto(3, Some(cluster::binary())), |host| systems.of(host))?;
    lab.host("gfs1").ok("gluster peer probe gfs2 && gluster peer probe gfs3")?;
    volume(&lab, &format!("create imap0 {bricks} force"))?;
    volume(&lab, "start imap0")?;
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    lab.host("kolab").ok(&append("old"))?;
    Ok(lab)
}

fn mounted(bricks: &str) -> Result<Lab> {
    mounted_by(Systems::OURS, bricks)
}

fn append(line: &str) -> String {
    format!("echo {line} >> {SPOOL}/mail && sync {SPOOL}/mail")
}

fn drop_packets(host: &Host, which: &str) -> Result<()> {
    host.ok(&format!("nft 'table ip cut {{ chain in {{ type filter hook input priority 0; {which} drop; }}; }}'"))
        .map(drop)
}

/// Repeats a command on gfs2 until the pool takes it, and waits until the brick on gfs3 is filled.
fn bring_in(lab: &Lab, words: &str) -> Result<()> {
    soon(lab.host("gfs2"), &format!("gluster --mode=script volume {words} force; gluster volume info | grep gfs3:"))?;
    soon(lab.host("gfs3"), "grep old /srv/gfs/c/mail && test ! -e /srv/gfs/c/.glusterfs/mortar/aside")
}

#[test]
fn a_mount_leaves_a_server_that_is_cut_off_from_its_pool() {
    run("a_mount_leaves_a_server_that_is_cut_off_from_its_pool", || {
        let lab = mounted("gfs2:/srv/gfs/b")?;
        drop_packets(lab.host("gfs1"), "ip saddr { gfs2, gfs3 }")?;
        bring_in(&lab, "add-brick imap0 replica 2 gfs3:/srv/gfs/c")?;
        lab.host("kolab").ok(&append("new"))?;
        soon(lab.host("gfs3"), "grep new /srv/gfs/c/mail")?;
        lab.host("kolab").ok(&format!("umount {SPOOL}"))?;
        cluster::mount_at(&lab, "kolab", SPOOL)?;
        lab.host("kolab").ok(&append("last"))?;
        soon(lab.host("gfs3"), "grep last /srv/gfs/c/mail")
    });
}

#[test]
fn a_mount_accuses_an_added_copy_that_it_cannot_reach() {
    run("a_mount_accuses_an_added_copy_that_it_cannot_reach", || {
        let lab = mounted("replica 2 @a gfs2:/srv/gfs/b")?;
        drop_packets(lab.host("kolab"), "ip saddr gfs3")?;
        bring_in(&lab, "add-brick imap0 replica 3 gfs3:/srv/gfs/c")?;
        lab.host("kolab").ok(&append("new"))?;
        soon(lab.host("gfs3"), "grep new /srv/gfs/c/mail")
    });
}

#[test]
fn a_mount_without_a_daemon_does_not_use_a_replaced_brick_that_runs_on() {
    run("a_mount_without_a_daemon_does_not_use_a_replaced_brick_that_runs_on", || {
        let lab = mounted("replica 2 @a gfs2:/srv/gfs/b")?;
        let kolab = lab.host("kolab");
        drop_packets(kolab, "tcp sport 24007")?;
        drop_packets(lab.host("gfs1"), "ip saddr { gfs2, gfs3 }")?;
        bring_in(&lab, "replace-brick imap0 gfs1:/srv/gfs/a gfs3:/srv/gfs/c commit")?;
        let mut writer = kolab.spawn(&append("new"))?;
        // Longer than the mount looks for a daemon.
        let has_ended = wait::until(Duration::from_secs(10), || matches!(writer.try_wait(), Ok(Some(_))));
        ensure!(!has_ended, "the write has not waited");
        kolab.ok("nft delete table ip cut")?;
        ensure!(writer.wait()?.success(), "the write has failed\n{}", cluster::logs(kolab));
        soon(lab.host("gfs3"), "grep new /srv/gfs/c/mail")
    });
}

#[test]
fn no_heal_takes_a_replaced_brick_that_runs_on_for_its_successor() {
    run("no_heal_takes_a_replaced_brick_that_runs_on_for_its_successor", || {
        let lab = mounted("replica 2 @a gfs2:/srv/gfs/b")?;
        let (gfs1, gfs2, kolab) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab"));
        drop_packets(gfs1, "tcp sport 24008")?;
        drop_packets(gfs1, "tcp dport 24008")?;
        soon(gfs2, "gluster volume heal imap0 disable")?;
        // The mount cannot heal the new brick, and stays with its old graph for a while.
        drop_packets(kolab, "ip saddr gfs3")?;
        soon(gfs2, "gluster volume replace-brick imap0 gfs1:/srv/gfs/a gfs3:/srv/gfs/c commit force")?;
        // Gives the old brick's healer a reason to look at the root.
        gfs1.ok("touch /srv/gfs/a/.glusterfs/indices/dirty/00000000-0000-0000-0000-000000000001")?;
        let is_forgiven = || {
            drop(kolab.ok(&format!("ls -l {SPOOL}; sleep 0.2")));
            gfs2.ok("getfattr -e hex -n trusted.afr.imap0-client-0 /srv/gfs/b | grep '=0x0*$'").is_ok()
        };
        ensure!(!wait::until(Duration::from_secs(12), is_forgiven), "nothing says that the new brick is empty");
        Ok(())
    });
}

/// Changes the bricks while GlusterFS's client follows a daemon that is cut off, and has that client make each kind of change.
fn bricks_accuse_for_glusterfs(bricks: &str, words: &str) -> Result<()> {
    let lab = mounted_by(Systems::THEIR_CLIENT, bricks)?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    kolab.ok(&format!("cd {SPOOL} && mkdir from to made removed && touch from/f removed/f mode"))?;
    drop_packets(gfs1, "ip saddr { gfs2, gfs3 }")?;
    bring_in(&lab, words)?;
    kolab.ok(&append("new"))?;
    kolab.ok(&format!("cd {SPOOL} && mv from/f to && echo x > made/f && rm removed/f && chmod 700 mode && ls -lR"))?;
    let has_all = "grep new mail && grep x made/f && test -e to/f -a ! -e from/f -a ! -e removed/f -a -x mode";
    soon(lab.host("gfs3"), &format!("cd /srv/gfs/c && {has_all}"))?;
    gfs1.ok("nft delete table ip cut")?;
    leaves_no_marks(&lab)
}

/// Waits until the mount's changes reach the new brick by themselves, and no brick accuses another one of them.
fn leaves_no_marks(lab: &Lab) -> Result<()> {
    soon(lab.host("gfs2"), "gluster volume heal imap0 disable")?;
    let mut names = 0..;
    let is_unmarked = || {
        let name = names.next().unwrap_or_default();
        let marks = format!("getfattr -d -e hex -m afr.imap0 /srv/gfs/b/{name} | grep '=0x.*[1-9]'");
        lab.host("kolab").ok(&format!("sleep 1; echo x | dd conv=fsync of={SPOOL}/{name}")).is_ok()
            && lab.host("gfs2").ok(&marks).is_err()
            && lab.host("gfs3").ok(&format!("grep x /srv/gfs/c/{name}")).is_ok()
    };
    ensure!(wait::until(PATIENCE, is_unmarked), "the bricks still take the mount for outdated");
    Ok(())
}

#[test]
fn an_added_copy_gets_what_an_outdated_glusterfs_client_changes() {
    run("an_added_copy_gets_what_an_outdated_glusterfs_client_changes", || {
        bricks_accuse_for_glusterfs("gfs2:/srv/gfs/b", "add-brick imap0 replica 2 gfs3:/srv/gfs/c")
    });
}

#[test]
fn a_successor_gets_what_an_outdated_glusterfs_client_changes() {
    run("a_successor_gets_what_an_outdated_glusterfs_client_changes", || {
        let words = "replace-brick imap0 gfs1:/srv/gfs/a gfs3:/srv/gfs/c commit";
        bricks_accuse_for_glusterfs("replica 3 @a gfs2:/srv/gfs/b gfs2:/srv/gfs/d", words)
    });
}

#[test]
fn a_mount_that_keeps_its_connections_tells_them_its_new_bricks() {
    run("a_mount_that_keeps_its_connections_tells_them_its_new_bricks", || {
        let lab = mounted("replica 2 @a gfs2:/srv/gfs/b")?;
        bring_in(&lab, "add-brick imap0 replica 3 gfs3:/srv/gfs/c")?;
        leaves_no_marks(&lab)
    });
}
