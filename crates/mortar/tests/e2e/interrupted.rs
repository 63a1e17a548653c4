//! A mount ends with unsynced changes; a disk dies; a daemon dies during a command.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::Lab;
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;

use crate::cluster::{self, SPOOL};
use crate::steps;

const LIMIT: Duration = Duration::from_secs(60);

fn has_no_dirty_mark(lab: &Lab) -> bool {
    let is_clean = |host| lab.host(host).ok("! ls /srv/gfs/brick/.glusterfs/indices/dirty | grep -v ^dirty").is_ok();
    is_clean("gfs1") && is_clean("gfs2")
}

/// Has `writer` append to a file in a directory that no brick lists as changed, and waits until the file has no dirty mark.
fn with_an_unsynced_append(writer: &str) -> Result<Lab> {
    let lab = cluster::imap0()?;
    let (gfs1, kolab, writer) = (lab.host("gfs1"), lab.host("kolab"), lab.host(writer));
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    kolab.ok(&format!("mkdir {SPOOL}/d && echo old > {SPOOL}/d/log && umount {SPOOL}"))?;
    gfs1.ok("gluster --mode=script volume stop imap0 && gluster volume start imap0")?;
    kolab.ok("mount -a -t glusterfs")?;
    cluster::both_bricks_written(&lab)?;
    cluster::healed(&lab, LIMIT)?;
    writer.ok(&format!("mountpoint {SPOOL} || mount -t glusterfs gfs1:/imap0 {SPOOL}"))?;
    writer.ok(&format!("seq 5000 >> {SPOOL}/d/log && stat -f {SPOOL}"))?;
    ensure!(wait::until(LIMIT, || has_no_dirty_mark(&lab)), "a dirty mark stays");
    Ok(lab)
}

#[test]
fn a_mount_that_ends_during_a_power_cut_has_the_brick_healed() {
    steps::run("a_mount_that_ends_during_a_power_cut_has_the_brick_healed", || {
        let lab = with_an_unsynced_append("kolab")?;
        let (gfs2, kolab) = (lab.host("gfs2"), lab.host("kolab"));
        gfs2.cut_power()?;
        kolab.ok(&format!("umount {SPOOL}"))?;
        ensure!(wait::until(LIMIT, || kolab.processes().is_empty()), "the mount does not end");
        gfs2.restore_power()?;
        cluster::start_daemon(gfs2)?;
        cluster::healed(&lab, LIMIT)?;
        gfs2.ok("(echo old; seq 5000) | cmp - /srv/gfs/brick/d/log").map(drop)
    });
}

#[test]
fn a_server_that_loses_power_with_its_own_mount_gets_that_mounts_last_changes_back() {
    steps::run("a_server_that_loses_power_with_its_own_mount_gets_that_mounts_last_changes_back", || {
        let lab = with_an_unsynced_append("gfs2")?;
        let gfs2 = lab.host("gfs2");
        gfs2.ok(&format!("chmod 600 {SPOOL}/d/log && mkdir {SPOOL}/d/new && stat -f {SPOOL}"))?;
        gfs2.cut_power()?;
        gfs2.restore_power()?;
        cluster::start_daemon(gfs2)?;
        let check = "cd /srv/gfs/brick/d && (echo old; seq 5000) | cmp - log && stat -c %a log | grep 600 && ls new";
        // No client looks at the file, so only the other brick's marks can start its heal.
        wait::until(LIMIT, || gfs2.ok(check).is_ok());
        gfs2.ok(check)?;
        cluster::healed(&lab, LIMIT)
    });
}

#[test]
fn only_a_mount_that_is_killed_leaves_marks() {
    steps::run("only_a_mount_that_is_killed_leaves_marks", || {
        let lab = with_an_unsynced_append("kolab")?;
        let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
        gfs1.ok("gluster volume heal imap0 disable")?;
        kolab.ok(&format!("umount {SPOOL}"))?;
        ensure!(wait::until(LIMIT, || kolab.processes().is_empty()), "the mount does not end");
        kolab.ok(&format!("mount -a -t glusterfs && mkdir {SPOOL}/d/new && stat -f {SPOOL}"))?;
        let pids: Vec<String> = kolab.processes().iter().map(|(pid, _)| pid.to_string()).collect();
        kolab.ok(&format!("kill -KILL {}", pids.join(" ")))?;
        let listed = || gfs1.ok("gluster volume heal imap0 info | grep ^/");
        ensure!(wait::until(LIMIT, || listed().is_ok()), "the killed mount's directory is not listed");
        ensure!(!listed()?.contains("log"), "the unmounted one's file is listed");
        Ok(())
    });
}

#[test]
fn a_brick_ends_when_its_disk_dies_and_the_status_names_that_disk_alone() {
    steps::run("a_brick_ends_when_its_disk_dies_and_the_status_names_that_disk_alone", || {
        let lab = cluster::imap0()?;
        let (gfs1, gfs2, kolab) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab"));
        gfs1.ok("gluster volume set imap0 storage.health-check-interval 3600")?;
        cluster::mount_spool(&lab)?;
        cluster::both_bricks_written(&lab)?;
        gfs2.fail_disk()?;
        kolab.ok(&format!("echo text > {SPOOL}/mail && sync {SPOOL}/mail"))?;
        steps::soon(gfs1, "gluster volume status imap0 gfs2:/srv/gfs/brick | grep ^Brick | grep -w N")?;
        steps::soon(gfs1, "mortar status | grep 'on gfs2 answers with I/O errors'")?;
        gfs1.ok("! mortar status | grep 'on gfs1 answers with I/O errors'").map(drop)
    });
}

#[test]
fn a_brick_that_was_to_stop_when_its_daemon_died_is_stopped_by_the_next_one() {
    steps::run("a_brick_that_was_to_stop_when_its_daemon_died_is_stopped_by_the_next_one", || {
        let lab = cluster::lab(1)?;
        let gfs1 = lab.host("gfs1");
        let (volume, leaving) = ("gluster --mode=script volume", "gfs1:/srv/gfs/leaving");
        gfs1.ok(&format!("{volume} create v gfs1:/srv/gfs/staying {leaving} && {volume} start v"))?;
        gfs1.ok(&format!("{volume} remove-brick v {leaving} start"))?;
        let is_emptied = format!("{volume} remove-brick v {leaving} status | grep completed");
        ensure!(wait::until(LIMIT, || gfs1.ok(&is_emptied).is_ok()), "the brick is not emptied");
        // A removed brick serves for two more seconds.
        gfs1.ok(&format!(
            "{volume} remove-brick v {leaving} commit & while {volume} info v | grep leaving; do sleep 0.05; done; \
             kill -KILL $(cat /run/mortar/mortard.pid); wait"
        ))?;
        cluster::start_daemon(gfs1)?;
        let runs = |path: &str| gfs1.processes().iter().any(|(_, line)| line.contains(path));
        ensure!(wait::until(LIMIT, || !runs("/srv/gfs/leaving")), "the removed brick runs on");
        ensure!(runs("/srv/gfs/staying"), "the other brick was stopped too");
        Ok(())
    });
}

fn the_leader_dies_before_its_answer() -> Result<()> {
    let lab = cluster::lab(3)?;
    // `gfs1` founds the pool, and so leads it.
    let (gfs1, gfs2) = (lab.host("gfs1"), lab.host("gfs2"));
    gfs1.ok("gluster peer probe gfs2 && gluster peer probe gfs3 && gluster volume create first gfs3:/srv/gfs/first")?;
    // With a slow disk the leader is the last to apply a command.
    gfs1.ok("setsid -f strace -f -e trace=fdatasync -e inject=fdatasync:delay_exit=500000 \
        -p $(cat /run/mortar/mortard.pid) >/run/calls 2>&1")?;
    steps::soon(gfs1, "grep attached /run/calls")?;
    let mut create = gfs2.spawn("gluster volume create v gfs2:/srv/gfs/brick")?;
    ensure!(wait::until(LIMIT, || gfs2.ok("gluster volume info v").is_ok()), "the volume is not created");
    gfs1.ok("kill -KILL $(cat /run/mortar/mortard.pid)")?;
    ensure!(create.wait()?.success(), "a command that took effect has failed");
    gfs2.ok("gluster volume start v").map(drop)
}

#[test]
fn a_command_whose_answer_is_lost_with_the_leader_succeeds() {
    let wanted = [&needs::LAB[..], &[Need::Program("strace", "strace")]].concat();
    if needs::met("a_command_whose_answer_is_lost_with_the_leader_succeeds", &wanted) {
        cluster::must(the_leader_dies_before_its_answer());
    }
}

/// Cyrus links each mail from its staging directory and then removes that name.
#[test]
fn a_brick_that_dies_while_a_file_loses_one_of_its_names_keeps_no_note_of_that_name() {
    let wanted = [&needs::LAB[..], &[Need::Program("strace", "strace")]].concat();
    if needs::met("a_brick_that_dies_while_a_file_loses_one_of_its_names_keeps_no_note_of_that_name", &wanted) {
        cluster::must(dies_after("unlinkat", "rm staged"));
        cluster::must(dies_after("renameat,renameat2", "mv other staged"));
    }
}

/// Kills gfs2 when its brick has just taken the name `staged` from a mail, by one of the system calls `calls`.
fn dies_after(calls: &str, command: &str) -> Result<()> {
    let lab = cluster::imap0()?;
    let (gfs2, kolab) = (lab.host("gfs2"), lab.host("kolab"));
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    kolab.ok(&format!("cd {SPOOL} && mkdir d && cd d && echo mail > staged && touch other && ln staged ../1."))?;
    kolab.ok(&format!("sync {SPOOL}/1. {SPOOL}/d"))?;
    gfs2.ok(&format!(
        "setsid -f strace -f -P /srv/gfs/brick/d -e trace={calls} -e inject={calls}:delay_exit=60000000 \
        -p $(cat /run/mortar/vols/imap0/*.pid) >/run/calls 2>&1"
    ))?;
    steps::soon(gfs2, "grep attached /run/calls")?;
    let mut change = kolab.spawn(&format!("cd {SPOOL}/d && {command} && sync ."))?;
    steps::soon(gfs2, "! grep -s mail /srv/gfs/brick/d/staged")?;
    // Before strace, whose end would let the brick go on.
    gfs2.ok("kill -KILL $(cat /run/mortar/vols/imap0/*.pid)")?;
    gfs2.kill_all();
    ensure!(change.wait()?.success(), "`{command}` has failed");
    cluster::start_daemon(gfs2)?;
    cluster::healed(&lab, LIMIT)?;
    cluster::bricks_are_identical(&lab)
}
