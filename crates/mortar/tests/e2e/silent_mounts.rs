//! A server loses power, and the mount or mover whose unsynced changes it forgets cannot accuse it.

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

/// Fills the directory `d`, adds the `new` bricks, and lets gfs1 keep unsynced changes in memory.
fn begin_growth(lab: &Lab, new: &str) -> Result<()> {
    cluster::mount_spool(lab)?;
    lab.host("kolab")
        .ok(&format!("mkdir {SPOOL}/d && cd {SPOOL}/d && for n in $(seq 40); do echo $n > $n; done; sync . *"))?;
    volume(lab, &format!("add-brick imap0 {new} force"))?;
    lab.host("gfs1").ok("mount -o remount,commit=600 /srv/gfs").map(drop)
}

/// Removes the files that have moved to gfs2's new brick, and returns their names.
fn remove_moved(lab: &Lab) -> Result<String> {
    let moved = lab.host("gfs2").ok("find /srv/gfs/new/d -type f ! -perm 1000 -printf '%f '")?;
    ensure!(!moved.is_empty(), "no file has moved");
    lab.host("kolab").ok(&format!("cd {SPOOL}/d && rm {moved} && sync ."))?;
    Ok(moved)
}

fn none_is_back(lab: &Lab, removed: &str) -> Result<()> {
    let listed = lab.host("kolab").ok(&format!("ls {SPOOL}/d"))?;
    let back: Vec<_> = listed.lines().filter(|name| removed.split(' ').any(|gone| gone == *name)).collect();
    ensure!(back.is_empty(), "removed files are back: {back:?}");
    Ok(())
}

#[test]
fn a_power_cut_during_a_rebalance_brings_no_removed_file_back() {
    run("a_power_cut_during_a_rebalance_brings_no_removed_file_back", || {
        let lab = cluster::imap0()?;
        let (gfs1, gfs2) = (lab.host("gfs1"), lab.host("gfs2"));
        begin_growth(&lab, "@new gfs2:/srv/gfs/new")?;
        // Locked files stay, so that the movers wait and do not end.
        let locks = "for n in $(seq 12); do flock $n sleep 300 & done; sleep 1";
        lab.host("kolab").ok(&format!("cd {SPOOL}/d && ({locks}) >/dev/null 2>&1"))?;
        volume(&lab, "rebalance imap0 start force")?;
        let count = "find /srv/gfs/brick/d -type f | wc -l";
        soon(gfs2, &format!("n=$({count}) && sleep 1 && test $n -lt 40 -a $n = $({count})"))?;
        // The other mover would accuse gfs1 for the same directory.
        ensure!(gfs2.signal(" rebalance ", Signal::STOP) > 0, "there is no mover");
        gfs1.cut_power()?;
        let removed = remove_moved(&lab)?;
        gfs1.restore_power()?;
        cluster::start_daemon(gfs1)?;
        cluster::healed(&lab, PATIENCE)?;
        none_is_back(&lab, &removed)
    });
}

#[test]
fn a_power_cut_after_a_rebalance_brings_no_removed_file_back() {
    run("a_power_cut_after_a_rebalance_brings_no_removed_file_back", || {
        let lab = cluster::lab(2)?;
        let gfs1 = lab.host("gfs1");
        gfs1.ok("gluster peer probe gfs2")?;
        volume(&lab, "create imap0 @brick")?;
        volume(&lab, "start imap0")?;
        begin_growth(&lab, "gfs2:/srv/gfs/new")?;
        volume(&lab, "rebalance imap0 start force")?;
        soon(
            gfs1,
            "gluster volume rebalance imap0 status | awk '/completed/ {n++} /in progress/ {exit 1} END {exit !n}'",
        )?;
        gfs1.cut_power()?;
        gfs1.restore_power()?;
        cluster::start_daemon(gfs1)?;
        soon(lab.host("kolab"), &format!("sync {SPOOL}/d"))?;
        none_is_back(&lab, &remove_moved(&lab)?)
    });
}
