//! One of two servers without a witness is cut off, mostly while the volume grows. Each server has a brick of each set.

use std::time::Duration;

use anyhow::{Result, ensure};
use mortar_testkit::lab::Lab;
use mortar_testkit::needs::{self, Need};
use mortar_testkit::wait;
use rustix::process::Signal;

use super::job::Job;
use super::{BRICK, PATIENCE, REBALANCE_LIMIT, fill};
use crate::cluster::{self, SPOOL};

const MOVER: &str = "rebalance --server";
const START: &str = "gluster volume rebalance imap0 start force";
const MAILS: usize = 120;
/// The server's own connections are refused, as if no other host ran a brick.
const CUT: &str = "nft 'table ip cut { chain in { type filter hook input priority 0; iif != lo drop; }; \
                   chain out { type filter hook output priority 0; oif != lo reject; }; }'";

fn with_second_set() -> Result<Lab> {
    let lab = cluster::imap0()?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    fill(&lab, 4, MAILS / 4)?;
    lab.host("gfs1").ok("gluster volume add-brick imap0 gfs1:/srv/gfs/second gfs2:/srv/gfs/second")?;
    Ok(lab)
}

fn mail_outlasts_a_cut() -> Result<()> {
    let lab = with_second_set()?;
    let (gfs2, kolab) = (lab.host("gfs2"), lab.host("kolab"));
    lab.host("gfs1").ok(START)?;
    ensure!(wait::until(PATIENCE, || gfs2.signal(MOVER, Signal::STOP) == 1), "gfs2 has no mover");
    gfs2.ok(CUT)?;
    let moved = || gfs2.ok("find /srv/gfs/second -name '*.mail*' -size +0 | wc -l");
    gfs2.signal(MOVER, Signal::CONT);
    std::thread::sleep(Duration::from_secs(2));
    let before = moved()?;
    kolab.ok_within(
        PATIENCE,
        &format!("for mail in {SPOOL}/user/*/cur/*; do echo appended >>$mail; sync $mail; done"),
    )?;
    // Time for a mover to work on its own server's copies.
    std::thread::sleep(Duration::from_secs(10));
    let (after, reasons) = (moved()?, Job::Grow.reasons(&lab)?);
    gfs2.ok("nft delete table ip cut")?;
    ensure!(after == before, "the server that was cut off has moved mails: {before:?}, then {after:?}");
    ensure!(reasons.contains("mounts may still be using it"), "{reasons}");

    let end = Job::Grow.completed(&lab, REBALANCE_LIMIT)?;
    ensure!(end.files > 0 && end.failures == 0, "{end:?}");
    cluster::healed(&lab, PATIENCE)?;
    cluster::mount_at(&lab, "gfs2", SPOOL)?;
    let appended = gfs2.ok(&format!("cat {SPOOL}/user/*/cur/* | grep -c appended"))?;
    ensure!(appended == format!("{MAILS}\n"), "{appended} lines were appended");
    Ok(())
}

fn removals_outlast_a_reader() -> Result<()> {
    let lab = with_second_set()?;
    let (gfs2, kolab) = (lab.host("gfs2"), lab.host("kolab"));
    cluster::mount_at(&lab, "gfs2", SPOOL)?;
    gfs2.ok(CUT)?;
    let seen = gfs2.ok_within(PATIENCE, &format!("find {SPOOL}/user -type f | wc -l"))?;
    ensure!(seen == format!("{MAILS}\n"), "the reader has seen {seen} mails");
    let changes = "rm -r 1 2 && mkdir 3/new && echo mail >3/new/mail && mv 3/new 4/cur && sync . 3 4/cur";
    kolab.ok_within(PATIENCE, &format!("cd {SPOOL}/user && {changes}"))?;
    gfs2.ok("nft delete table ip cut")?;
    cluster::healed(&lab, PATIENCE)?;
    cluster::mount_at(&lab, "gfs1", SPOOL)?;
    let left = lab.host("gfs1").ok(&format!("cd {SPOOL}/user && find * -type d | sort && cat 4/cur/new/mail"))?;
    ensure!(left == "3\n3/cur\n4\n4/cur\n4/cur/new\nmail\n", "{left}");
    Ok(())
}

/// As after a heal that the cut has interrupted: each removed directory is left on only one brick of `gfs2`.
fn a_reader_leaves_leftovers_alone() -> Result<()> {
    let lab = with_second_set()?;
    let gfs2 = lab.host("gfs2");
    lab.host("gfs1").ok(START)?;
    Job::Grow.completed(&lab, REBALANCE_LIMIT)?;
    lab.host("kolab").ok(&format!("cd {SPOOL}/user && mkdir $(seq 11 26) && sync ."))?;
    cluster::mount_at(&lab, "gfs2", SPOOL)?;
    gfs2.ok(CUT)?;
    gfs2.ok("cd /srv/gfs/second/user && rmdir $(seq 11 26)")?;
    gfs2.ok_within(PATIENCE, &format!("cd {SPOOL}/user && ls -l && (stat $(seq 11 26); true)"))?;
    let left = gfs2.ok("ls /srv/gfs/second/user")?;
    ensure!(left == "1\n2\n3\n4\n", "the reader has made directories: {left}");
    Ok(())
}

/// The mount of `gfs2` caches old names during the cut. They would last for ten seconds, unless a heal recalls them.
fn appends_reach_the_right_files_after_a_cut() -> Result<()> {
    let lab = cluster::imap0()?;
    let (gfs2, kolab) = (lab.host("gfs2"), lab.host("kolab"));
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    let in_each = |line: &str| format!("cd {SPOOL} && for n in $(seq 12); do {line}; done");
    kolab.ok(&in_each("mkdir $n; echo new >$n/tmp; echo old >$n/index; sync $n/* $n ."))?;
    gfs2.ok("gluster volume set imap0 cluster.self-heal-daemon off")?;
    cluster::mount_at(&lab, "gfs2", SPOOL)?;
    gfs2.ok(CUT)?;
    kolab.ok_within(PATIENCE, &in_each("mv $n/tmp $n/index; sync $n"))?;
    // The first call waits for the lost brick, whose end recalls everything.
    for _ in 0..2 {
        gfs2.ok_within(PATIENCE, &in_each("cat $n/tmp $n/index"))?;
    }
    gfs2.ok("nft delete table ip cut")?;
    let is_back = || gfs2.ok(&format!("getfattr -n trusted.glusterfs.pathinfo {SPOOL} | grep -o POSIX | wc -l"));
    ensure!(wait::until(PATIENCE, || is_back().is_ok_and(|bricks| bricks == "2\n")), "the mount lacks a brick");
    // The kernel's names go a moment after the brick's return.
    let has_forgotten = || gfs2.ok(&in_each("test ! -e $n/tmp || exit 1")).is_ok();
    ensure!(wait::until(Duration::from_secs(5), has_forgotten), "the mount shows the old names");
    gfs2.ok(&in_each("echo line >>$n/index; echo next >>$n/tmp; sync $n/*"))?;
    let contents = kolab.ok(&in_each("cat $n/index $n/tmp || true"))?;
    ensure!(contents == "new\nline\nnext\n".repeat(12), "{contents}");
    Ok(())
}

fn goes_on_without_a_stopped_brick() -> Result<()> {
    let lab = with_second_set()?;
    lab.host("gfs1").ok(&format!("gluster volume reset-brick imap0 gfs2:{BRICK} start"))?;
    lab.host("gfs1").ok(START)?;
    let end = Job::Grow.completed(&lab, REBALANCE_LIMIT)?;
    ensure!(end.files > 0 && end.failures == 0, "{end:?}");
    Ok(())
}

fn with_nft() -> Vec<Need> {
    [&needs::LAB[..], &[Need::Program("nft", "nftables")]].concat()
}

#[test]
fn a_reader_on_a_server_that_is_cut_off_brings_no_directory_back() {
    if needs::met("a_reader_on_a_server_that_is_cut_off_brings_no_directory_back", &with_nft()) {
        cluster::must(removals_outlast_a_reader());
        cluster::must(a_reader_leaves_leftovers_alone());
    }
}

#[test]
fn a_mount_forgets_the_old_names_that_it_saw_during_a_cut() {
    if needs::met("a_mount_forgets_the_old_names_that_it_saw_during_a_cut", &with_nft()) {
        cluster::must(appends_reach_the_right_files_after_a_cut());
    }
}

#[test]
fn a_server_that_is_cut_off_moves_no_files() {
    if needs::met("a_server_that_is_cut_off_moves_no_files", &with_nft()) {
        cluster::must(mail_outlasts_a_cut());
    }
}

#[test]
fn files_move_while_a_brick_is_out_of_service() {
    if needs::met("files_move_while_a_brick_is_out_of_service", &needs::LAB) {
        cluster::must(goes_on_without_a_stopped_brick());
    }
}
