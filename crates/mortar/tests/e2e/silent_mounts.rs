//! A server loses power, and the mount or mover whose unsynced changes it forgets cannot accuse it.

use anyhow::{Result, ensure};
use mortar_testkit::lab::{Host, Lab};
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

/// Makes files in the directory `d`, adds the `new` bricks, and starts a rebalance whose unsynced changes gfs1 will lose.
fn begin_growth(lab: &Lab, new: &str) -> Result<()> {
    let fill = format!("mkdir {SPOOL}/d && cd {SPOOL}/d && for n in $(seq 400); do echo $n > $n; done; sync . *");
    lab.host("kolab").ok(&fill)?;
    volume(lab, &format!("add-brick imap0 {new} force"))?;
    lab.host("gfs1").ok("mount -o remount,commit=600 /srv/gfs")?;
    volume(lab, "rebalance imap0 start force").map(drop)
}

#[test]
fn a_power_cut_during_a_rebalance_brings_no_removed_file_back() {
    run("a_power_cut_during_a_rebalance_brings_no_removed_file_back", || {
        let lab = cluster::imap0()?;
        let (gfs1, gfs2, kolab) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab"));
        cluster::mount_spool(&lab)?;
        cluster::both_bricks_written(&lab)?;
        begin_growth(&lab, "@new gfs2:/srv/gfs/new")?;
        gfs2.ok("timeout 80 sh -c 'while test $(ls /srv/gfs/brick/d | wc -l) -gt 340; do sleep 0.01; done'")?;
        // The other mover would accuse gfs1 for the same directory, and so would the removal of a file that has not moved.
        gfs2.signal("rebalance --server", Signal::STOP);
        gfs1.cut_power()?;
        let moved =
            gfs2.ok("for n in $(ls /srv/gfs/new/d); do test -e /srv/gfs/brick/d/$n || echo -n \"$n \"; done")?;
        kolab.ok(&format!("cd {SPOOL}/d && rm {moved} && sync ."))?;
        gfs1.restore_power()?;
        cluster::start_daemon(gfs1)?;
        let none_in = |dir: &str| format!("! ls {dir}/d | grep -Fx \"$(printf '%s\\n' {moved})\"");
        soon(gfs1, &none_in("/srv/gfs/brick"))?;
        kolab.ok(&none_in(SPOOL)).map(drop)
    });
}

#[test]
fn a_power_cut_after_a_rebalance_brings_no_source_of_a_move_back() {
    run("a_power_cut_after_a_rebalance_brings_no_source_of_a_move_back", || {
        let lab = cluster::lab(2)?;
        let (gfs1, gfs2) = (lab.host("gfs1"), lab.host("gfs2"));
        gfs1.ok("gluster peer probe gfs2")?;
        volume(&lab, "create imap0 @brick")?;
        volume(&lab, "start imap0")?;
        cluster::mount_spool(&lab)?;
        // Without replicas, no brick syncs when the mover ends.
        begin_growth(&lab, "gfs2:/srv/gfs/new")?;
        soon(gfs1, "gluster volume rebalance imap0 status | grep -c completed | grep -x 2")?;
        gfs1.cut_power()?;
        gfs1.restore_power()?;
        let count =
            |host: &Host, brick: &str| host.ok(&format!("ls /srv/gfs/{brick}/d")).map(|names| names.lines().count());
        let (stayed, moved) = (count(gfs1, "brick")?, count(gfs2, "new")?);
        ensure!(moved > 0 && stayed + moved == 400, "the bricks have {stayed} and {moved} files");
        Ok(())
    });
}
