//! A server loses power, and the mount whose unsynced changes it forgets cannot accuse it.

use anyhow::{Result, ensure};
use mortar_testkit::lab::Lab;
use rustix::process::Signal;

use crate::cluster::{self, SPOOL};
use crate::steps::{PATIENCE, run, soon, volume};

/// Each of these changes loses in a heal that does not know which copy is newer.
const CHANGES: &str = "rm d/mail && rmdir d/empty && truncate -s 2 log && chmod 600 key";
const ARE_MADE: &str = "test -z \"$(ls d)\" && echo 1 | cmp - log && stat -c %a key | grep 600";

/// Has `writer` make the changes, and gfs1 lose them with its power after `silence`.
fn with_forgotten_changes(writer: &str, silence: impl FnOnce(&Lab) -> Result<()>) -> Result<Lab> {
    let lab = cluster::imap0()?;
    let (gfs1, writer) = (lab.host("gfs1"), lab.host(writer));
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    writer.ok(&format!("mountpoint {SPOOL} || mount -t glusterfs gfs1:/imap0 {SPOOL}"))?;
    writer.ok(&format!("cd {SPOOL} && mkdir -p d/empty && seq 99 | tee d/mail log key && stat -f ."))?;
    cluster::healed(&lab, PATIENCE)?;
    gfs1.ok("mount -o remount,commit=600 /srv/gfs && sync -f /srv/gfs")?;
    writer.ok(&format!("cd {SPOOL} && {CHANGES} && stat -f ."))?;
    silence(&lab)?;
    gfs1.cut_power()?;
    gfs1.restore_power()?;
    cluster::start_daemon(gfs1)?;
    Ok(lab)
}

fn both_bricks_get_the_changes(lab: &Lab) -> Result<()> {
    let check = format!("cd /srv/gfs/brick && {ARE_MADE}");
    soon(lab.host("gfs1"), &check)?;
    cluster::healed(lab, PATIENCE)?;
    ["gfs1", "gfs2"].iter().try_for_each(|host| lab.host(host).ok(&check).map(drop))
}

#[test]
fn a_power_cut_undoes_no_change_of_a_stopped_mount() {
    run("a_power_cut_undoes_no_change_of_a_stopped_mount", || {
        let lab = with_forgotten_changes("kolab", |lab| {
            ensure!(lab.host("kolab").signal("imap0", Signal::STOP) > 0, "there is no mount");
            Ok(())
        })?;
        both_bricks_get_the_changes(&lab)?;
        let kolab = lab.host("kolab");
        ensure!(kolab.signal("imap0", Signal::CONT) > 0, "the mount has ended");
        kolab.ok(&format!("cd {SPOOL} && sync d log key && {ARE_MADE}")).map(drop)
    });
}

#[test]
fn a_power_cut_undoes_no_change_of_the_servers_own_mount() {
    run("a_power_cut_undoes_no_change_of_the_servers_own_mount", || {
        let lab = with_forgotten_changes("gfs1", |_| Ok(()))?;
        both_bricks_get_the_changes(&lab)?;
        lab.host("kolab").ok(&format!("cd {SPOOL} && {ARE_MADE}")).map(drop)
    });
}

/// The heal daemon is late here because it is off. It also is when it has thousands of inodes to mark.
#[test]
fn no_mount_reads_the_returned_brick_before_it_is_accused() {
    run("no_mount_reads_the_returned_brick_before_it_is_accused", || {
        let lab = with_forgotten_changes("gfs1", |lab| volume(lab, "heal imap0 disable").map(drop))?;
        soon(lab.host("gfs1"), "gluster volume status imap0 gfs1:/srv/gfs/brick | grep ^Brick | grep -w Y")?;
        cluster::mount_at(&lab, "gfs1", "/mnt/new")?;
        // A new graph must go on waiting.
        volume(&lab, "set imap0 cluster.eager-lock off")?;
        lab.host("gfs1").ok(&format!("cd /mnt/new && {ARE_MADE} && sleep 3 && {ARE_MADE}"))?;
        lab.host("kolab").ok(&format!("sleep 3 && cd {SPOOL} && {ARE_MADE}"))?;
        volume(&lab, "heal imap0 enable")?;
        both_bricks_get_the_changes(&lab)
    });
}
