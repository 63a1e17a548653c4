//! Several hosts work on one volume at the same time, and see one file system.

mod apart;
mod appends;
mod at_once;
mod lock_files;
mod moves;
mod names;
mod open_files;
mod turns;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use mortar_testkit::lab::Lab;
use mortar_testkit::needs::{self, Need};
use rustix::process::Signal;

use crate::cluster;
use crate::script::Script;
use crate::stalls::signal_brick;
use turns::Mode;

/// Where the hosts mount the volume.
const PLACE: &str = "/mnt/shared";
const HOSTS: [&str; 2] = ["kolab", "gfs1"];

/// Programs that share files, each the way it was written for one machine.
const PROGRAMS: &str = include_str!("shared/programs.py");
const GROWING: &str = include_str!("shared/growing.py");
const ENDS: &str = include_str!("shared/ends.py");
const SLOW_PAGES: &str = include_str!("shared/slow_pages.py");

fn mounted_twice() -> Result<(Lab, [PathBuf; 2])> {
    let lab = cluster::imap0()?;
    for host in HOSTS {
        cluster::mount_at(&lab, host, PLACE)?;
    }
    let mounts = HOSTS.map(|host| cluster::seen_from_outside(&lab, host, PLACE));
    Ok((lab, mounts))
}

fn turns(mounts: &[PathBuf; 2], seeds: std::ops::Range<u64>) -> Result<()> {
    for mode in [Mode::OpenEach, Mode::Fcntl, Mode::Flock, Mode::Kept] {
        for seed in seeds.clone() {
            let mounts = mounts.clone();
            cluster::within(Duration::from_secs(60), move || turns::run(&mounts, mode, seed, 400))?;
        }
    }
    Ok(())
}

#[test]
fn two_hosts_in_turn_see_what_one_machine_would_show() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3"), Need::Program("doveadm", "dovecot-core")]];
    if !needs::met("two_hosts_in_turn_see_what_one_machine_would_show", &wanted.concat()) {
        return;
    }
    cluster::must(mounted_twice().and_then(|(lab, mounts)| {
        turns(&mounts, 1..4)?;
        moves::both_move_a_directory(&mounts)?;
        moves::a_moved_name_is_recalled(&mounts)?;
        moves::one_mv_wins(&mounts)?;
        moves::both_see_which_file_has_moved(&mounts)?;
        open_files::keep_no_old_pages(&mounts)?;
        open_files::outlive_their_names(&mounts)?;
        open_files::a_rotated_log_is_read_on(&mounts)?;
        lock_files::wake_their_waiters(&mounts)?;
        a_new_owner_may_change_the_mode(&lab)?;
        programs_share_their_files(&lab)?;
        what_is_told_of_a_growing_file_can_be_read(&lab)?;
        both_remove_a_tree(&lab)
    }));
}

#[test]
fn two_hosts_append_through_descriptors_that_were_not_opened_for_it() {
    crate::steps::run("two_hosts_append_through_descriptors_that_were_not_opened_for_it", || {
        let (_lab, mounts) = mounted_twice()?;
        appends::follow_each_other(&mounts)?;
        appends::meet(&mounts)
    });
}

#[test]
fn the_next_owner_of_a_lock_maps_no_page_that_waits_to_be_dropped() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3"), Need::Program("strace", "strace")]];
    if !needs::met("the_next_owner_of_a_lock_maps_no_page_that_waits_to_be_dropped", &wanted.concat()) {
        return;
    }
    cluster::must(mounted_twice().and_then(|(lab, [_, writer])| {
        let mount = lab.host(HOSTS[0]).processes().into_iter().find(|(_, words)| words.contains(PLACE));
        let arguments = format!("{PLACE} {} {}", writer.display(), mount.ok_or_else(|| anyhow!("no mount"))?.0);
        Script::run(&lab, HOSTS[0], "slow-pages", SLOW_PAGES, &arguments, Duration::from_secs(90)).map(drop)
    }));
}

#[test]
fn the_next_owner_of_a_lock_finds_the_end_of_the_file() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3")]];
    if !needs::met("the_next_owner_of_a_lock_finds_the_end_of_the_file", &wanted.concat()) {
        return;
    }
    cluster::must(mounted_twice().and_then(|(lab, [_, there])| {
        let arguments = format!("{PLACE} {}", there.display());
        Script::run(&lab, HOSTS[0], "ends", ENDS, &arguments, Duration::from_secs(180)).map(drop)
    }));
}

#[test]
fn two_hosts_at_the_same_moment_keep_every_rule() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3")]];
    if !needs::met("two_hosts_at_the_same_moment_keep_every_rule", &wanted.concat()) {
        return;
    }
    cluster::must(mounted_twice().and_then(|(lab, _)| {
        at_once::hold(&lab, &HOSTS, "both", &at_once::RULES, || Ok(()))?;
        let dies = || signal_brick(lab.host("gfs2"), Signal::KILL);
        at_once::hold(&lab, &HOSTS, "dies", &at_once::RULES_WITH_FAULTS, dies)
    }));
}

/// A host that is alone answers changes before the bricks have them.
#[test]
fn the_processes_of_one_host_keep_the_rules() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3")]];
    if !needs::met("the_processes_of_one_host_keep_the_rules", &wanted.concat()) {
        return;
    }
    cluster::must(cluster::imap0().and_then(|lab| {
        cluster::mount_at(&lab, HOSTS[0], PLACE)?;
        // One host removes a file so quickly that ESTALE is not rare: see the limits in docs/semantics.md.
        let rules: Vec<&str> = at_once::RULES.into_iter().filter(|rule| *rule != "busy").collect();
        at_once::hold(&lab, &HOSTS[..1], "alone", &rules, || Ok(()))
    }));
}

/// chmod(1) would hide an old owner by its stat(2).
fn a_new_owner_may_change_the_mode(lab: &Lab) -> Result<()> {
    let [here, there] = HOSTS.map(|host| lab.host(host));
    if here.ok("(uname -r; echo 6.2) | sort -V | tail -1")? == "6.2\n" {
        println!("not checked: before Linux 6.2 the kernel keeps the old owner");
        return Ok(());
    }
    here.ok(&format!("mkdir -p {PLACE}/owned && touch {PLACE}/owned/file && stat {PLACE}/owned/file"))?;
    there.ok(&format!("chown 1002 {PLACE}/owned/file"))?;
    here.ok(&format!("python3 -c 'import os; os.setuid(1002); os.chmod(\"{PLACE}/owned/file\", 0o600)'")).map(drop)
}

/// Runs each program on both hosts concurrently, and checks that none of its updates is lost.
fn programs_share_their_files(lab: &Lab) -> Result<()> {
    for (program, rounds) in
        [("mbox", 25), ("counter", 150), ("sqlite", 30), ("maildir", 25), ("sdbox", 25), ("mdbox", 25)]
    {
        let run = |host: &str| {
            let name = format!("{program}-{host}");
            Script::start(lab, host, &name, PROGRAMS, &format!("{program} {PLACE} {host} {rounds}"))
        };
        // Create the mailbox first: two Dovecot processes that create one mdbox concurrently break it or wait for each
        // other, even on a local disk.
        let first = format!("{program} {PLACE} first 1");
        Script::run(lab, HOSTS[0], &format!("{program}-first"), PROGRAMS, &first, Duration::from_secs(30))?;
        let running = [run(HOSTS[0])?, run(HOSTS[1])?];
        for script in running {
            script.finish(Duration::from_secs(120))?;
        }
        let (name, all) = (format!("{program}-count"), 1 + 2 * rounds);
        let arguments = format!("{program} {PLACE} count {all}");
        let counted = Script::run(lab, HOSTS[1], &name, PROGRAMS, &arguments, Duration::from_secs(30))?;
        ensure!(counted.trim() == all.to_string(), "{program}: {counted} of {all} are left");
    }
    Ok(())
}

fn what_is_told_of_a_growing_file_can_be_read(lab: &Lab) -> Result<()> {
    let looks = Script::run(lab, HOSTS[0], "growing", GROWING, &format!("{PLACE} 4"), Duration::from_secs(30))?;
    ensure!(looks.trim().parse::<u32>()? > 100, "the reader hardly came to read: {looks}");
    Ok(())
}

/// Both hosts remove the same tree concurrently. Neither gets an error, nothing is left, and no recall times out.
fn both_remove_a_tree(lab: &Lab) -> Result<()> {
    for round in 0..5 {
        let tree = &format!("{PLACE}/tree{round}");
        let folders = "for a in 1 2 3; do for b in 1 2 3; do mkdir -p $a/$b/x $a/$b/y; done; done";
        lab.host(HOSTS[0]).ok(&format!("mkdir {tree}; cd {tree}; {folders}"))?;
        let removed = std::thread::scope(|scope| {
            let remove = |host| scope.spawn(move || lab.host(host).run(&format!("rm -rf {tree}")));
            HOSTS.map(remove).map(std::thread::ScopedJoinHandle::join)
        });
        for (host, output) in HOSTS.iter().zip(removed) {
            let output = output.map_err(|_| anyhow!("{host}: the thread panicked"))??;
            ensure!(output.status.success(), "{host}: {}", String::from_utf8_lossy(&output.stderr));
        }
        for host in HOSTS {
            lab.host(host).ok(&format!("test ! -e {tree}"))?;
        }
    }
    for server in ["gfs1", "gfs2"] {
        lab.host(server).ok("! grep 'does not answer a recall' /var/log/mortar/bricks/*")?;
    }
    Ok(())
}
