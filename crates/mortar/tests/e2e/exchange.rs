//! Replicas are added and replaced while mail is written: the new brick ends as a copy of the others.

use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::needs::{self, Need};
use mortar_testkit::{tree, wait};

use crate::cluster::{self, SPOOL};
use crate::ledger::Ledger;
use crate::steps::{in_fresh_mount, run, started, stop_brick, volume};

const PATIENCE: Duration = Duration::from_secs(60);
const HEAL_LIMIT: Duration = Duration::from_secs(180);

/// Asks the admin API of a host's daemon.
fn ask(host: &Host, path: &str, request: &str) -> Result<String> {
    let socket = "/run/mortar/mortard.sock";
    host.ok(&format!("curl -sS --fail-with-body --unix-socket {socket} -d '{request}' http://mortar/v1/{path}"))
        .with_context(|| cluster::logs(host))
}

fn brick(host: &str, path: &str) -> String {
    format!(r#"{{"host":"{host}","path":"{path}"}}"#)
}

/// Waits until `path` on `host` holds what gfs1's brick holds.
fn becomes_a_copy(lab: &Lab, host: &str, path: &str) -> Result<()> {
    let counts = |name: &str| !name.starts_with("trusted.afr.") && name != "trusted.glusterfs.mdata";
    let shown = |host: &str, path: &str| -> Result<_> {
        let mut tree = tree::walk(&cluster::seen_from_outside(lab, host, path), &[".glusterfs"], &counts)?;
        tree.retain(|path, _| !path.to_string_lossy().starts_with(cluster::PARKING_PLACE));
        Ok(tree)
    };
    let mut last = Vec::new();
    let same = wait::until(HEAL_LIMIT, || {
        let both = shown("gfs1", "/srv/gfs/brick").and_then(|one| Ok((one, shown(host, path)?)));
        last = match both {
            Ok((one, other)) => tree::differences(&one, &other),
            Err(error) => vec![error.to_string()],
        };
        last.is_empty()
    });
    last.truncate(20);
    ensure!(same, "{host}:{path} is no copy:\n{}\n{}", last.join("\n"), cluster::logs(lab.host(host)));
    Ok(())
}

fn replicas_come_and_are_exchanged() -> Result<()> {
    let lab = cluster::lab(3)?;
    cluster::create_imap0(&lab, cluster::System::Mortar)?;
    let gfs1 = lab.host("gfs1");
    gfs1.ok("gluster peer probe gfs3")?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    lab.host("kolab").ok(&format!(
        "for d in a b c; do mkdir -p {SPOOL}/$d/deep; for i in $(seq 40); do echo $d$i > {SPOOL}/$d/deep/$i; done; done"
    ))?;
    let ledger = Ledger::start(&lab, 100_000)?;
    ledger.grows(50, PATIENCE)?;
    let third = brick("gfs3", "/srv/gfs/brick");
    let add = format!(r#"{{"volume":"imap0","bricks":[{third}],"replica":3,"arbiter":0,"force":true}}"#);
    ask(gfs1, "volume/add-brick", &add)?;
    ledger.grows(100, PATIENCE)?;
    let (from, to) = (brick("gfs2", "/srv/gfs/brick"), brick("gfs2", "/srv/gfs/second"));
    let replace = format!(r#"{{"volume":"imap0","from":{from},"to":{to},"force":true}}"#);
    ask(gfs1, "volume/replace-brick", &replace)?;
    ledger.grows(100, PATIENCE)?;
    let promises = ledger.stopped(PATIENCE)?;
    becomes_a_copy(&lab, "gfs3", "/srv/gfs/brick")?;
    becomes_a_copy(&lab, "gfs2", "/srv/gfs/second")?;
    promises.kept()?;

    // A brick's disk is exchanged for an empty one at the same place.
    let gfs3 = lab.host("gfs3");
    ask(gfs1, "volume/reset-brick/start", &format!(r#"{{"volume":"imap0","brick":{third}}}"#))?;
    gfs3.ok("rm -rf /srv/gfs/brick && mkdir /srv/gfs/brick")?;
    let commit = format!(r#"{{"volume":"imap0","from":{third},"to":{third},"force":true}}"#);
    ask(gfs1, "volume/reset-brick/commit", &commit)?;
    becomes_a_copy(&lab, "gfs3", "/srv/gfs/brick")
}

#[test]
fn replicas_come_and_are_exchanged_while_mail_is_written() {
    let wanted: Vec<Need> = needs::LAB.into_iter().chain([Need::Program("curl", "curl")]).collect();
    if needs::met("replicas_come_and_are_exchanged_while_mail_is_written", &wanted) {
        cluster::must(replicas_come_and_are_exchanged());
    }
}

/// Writes to a locked file, as a database or QEMU does, until a write fails.
fn keep_writing(host: &Host, name: &str) -> Result<Child> {
    let file = format!("{SPOOL}/{name}");
    let writer =
        host.spawn(&format!("exec 9<>{file} && flock 9 && while echo x >&9 && sync {file}; do sleep 0.1; done"))?;
    grows(host, name)?;
    Ok(writer)
}

fn grows(host: &Host, name: &str) -> Result<()> {
    let size = || host.ok(&format!("stat -c %s {SPOOL}/{name}")).ok()?.trim().parse::<u64>().ok();
    let first = size().unwrap_or(0);
    ensure!(wait::until(PATIENCE, || size() > Some(first + 20)), "{name} is not written\n{}", cluster::logs(host));
    Ok(())
}

fn open_files_outlive_both_disks() -> Result<()> {
    let lab = cluster::imap0()?;
    let (gfs1, gfs2, kolab) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab"));
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    let mut writers = vec![keep_writing(kolab, "older")?];
    gfs1.ok("gluster --mode=script volume reset-brick imap0 gfs2:/srv/gfs/brick start")?;
    gfs2.ok("rm -r /srv/gfs/brick")?;
    writers.push(keep_writing(kolab, "newer")?);
    gfs1.ok("gluster --mode=script volume reset-brick imap0 gfs2:/srv/gfs/brick gfs2:/srv/gfs/brick commit force")?;
    // A healed copy lasts only if the mount writes to it.
    for _ in 0..2 {
        grows(kolab, "older")?;
        cluster::healed(&lab, PATIENCE)?;
    }
    cluster::mount_at(&lab, "gfs2", SPOOL)?;
    gfs1.kill_all();
    for name in ["older", "newer"] {
        grows(kolab, name).context("on the new brick alone")?;
        let locked = gfs2.run(&format!("flock --nonblock --conflict-exit-code 99 {SPOOL}/{name} true"))?;
        ensure!(locked.status.code() == Some(99), "the new brick does not know the lock of {name}: {locked:?}");
    }
    kolab.kill_all();
    writers.iter_mut().try_for_each(|writer| Ok(writer.wait().map(drop)?))
}

#[test]
fn files_that_stay_open_and_locked_move_to_an_exchanged_disk() {
    if needs::met("files_that_stay_open_and_locked_move_to_an_exchanged_disk", &needs::LAB) {
        cluster::must(open_files_outlive_both_disks());
    }
}

/// Replaces a host's brick, and leaves it to the mount to give the new one what it needs.
fn replace_without_heal(lab: &Lab, host: &str) -> Result<()> {
    let replace = format!("replace-brick imap0 {host}:/srv/gfs/brick {host}:/srv/gfs/new commit force");
    lab.host("gfs1").ok(&format!("gluster volume heal imap0 disable && gluster volume {replace}")).map(drop)
}

fn a_lock_reaches_a_new_disk() -> Result<()> {
    let lab = cluster::imap0()?;
    let kolab = lab.host("kolab");
    cluster::mount_spool(&lab)?;
    let mut owner =
        kolab.spawn(&format!("cd {SPOOL} && mkdir box && flock box/index sh -c 'touch /run/held; sleep 600'"))?;
    ensure!(wait::until(PATIENCE, || kolab.ok("test -e /run/held").is_ok()), "the lock is not taken");
    replace_without_heal(&lab, "gfs2")?;
    let has_come = wait::until(PATIENCE, || lab.host("gfs2").ok("test -e /srv/gfs/new/box/index").is_ok());
    ensure!(has_come, "the new brick lacks the locked file\n{}", cluster::logs(kolab));
    kolab.kill_all();
    Ok(owner.wait().map(drop)?)
}

#[test]
fn a_locked_file_comes_to_a_new_disk_before_the_heal_without_a_quorum() {
    if needs::met("a_locked_file_comes_to_a_new_disk_before_the_heal_without_a_quorum", &needs::LAB) {
        cluster::must(a_lock_reaches_a_new_disk());
    }
}

/// With quorum `auto`, every change needs the first brick. The mount has met the second one while that was being filled.
fn both_disks_are_exchanged_in_turn() -> Result<()> {
    let lab = cluster::imap0()?;
    let (gfs1, gfs2, kolab) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab"));
    gfs1.ok("gluster volume set imap0 cluster.quorum-type auto")?;
    cluster::mount_spool(&lab)?;
    // It never looks its directory up again, which would heal the name.
    let deliver = "n=0; until test -e /run/stop; do n=$((n+1)); echo text > $n && sync $n || exit 1; sleep 0.1; done";
    let mut writer =
        kolab.spawn(&format!("mkdir {SPOOL}/box && cd {SPOOL}/box && {deliver} 2> /var/log/glusterfs/writer.log"))?;
    let gets_mail = |host: &Host| {
        let count = || host.ok("ls /srv/gfs/new/box | wc -l").ok()?.trim().parse::<u64>().ok();
        ensure!(wait::until(PATIENCE, || count() > Some(10)), "no mail arrives\n{}", cluster::logs(kolab));
        Ok(())
    };
    gfs1.ok("gluster volume replace-brick imap0 gfs2:/srv/gfs/brick gfs2:/srv/gfs/new commit force")?;
    gets_mail(gfs2)?;
    let is_filled = || gfs2.ok("test ! -e /srv/gfs/new/.glusterfs/mortar/aside").is_ok();
    ensure!(wait::until(HEAL_LIMIT, is_filled), "the new brick is not filled");
    // The new brick answers later than the mount would wait for the old one.
    let hook = "add chain inet late out { type filter hook output priority 0; }";
    let rule = "add rule inet late out tcp dport != 24007 tcp flags == syn reject with tcp reset";
    kolab.ok(&format!("nft 'add table inet late; {hook}; {rule}'"))?;
    replace_without_heal(&lab, "gfs1")?;
    kolab.ok("sleep 5 && nft delete table inet late")?;
    gets_mail(gfs1)?;
    kolab.ok("touch /run/stop")?;
    ensure!(writer.wait()?.success(), "a delivery has failed\n{}", cluster::logs(kolab));
    Ok(())
}

#[test]
fn the_first_disk_is_exchanged_after_the_second() {
    let wanted = [&needs::LAB[..], &[needs::Need::Program("nft", "nftables")]].concat();
    if needs::met("the_first_disk_is_exchanged_after_the_second", &wanted) {
        cluster::must(both_disks_are_exchanged_in_turn());
    }
}

#[test]
fn names_change_while_one_of_three_copies_is_new_and_another_is_behind() {
    run("names_change_while_one_of_three_copies_is_new_and_another_is_behind", || {
        let lab = started("replica 2 @a @b")?;
        in_fresh_mount(&lab, "mkdir -p {1..6}/o")?;
        stop_brick(&lab, "a")?;
        cluster::mount_at(&lab, "kolab", SPOOL)?;
        let kolab = lab.host("kolab");
        kolab.ok(&format!("cd {SPOOL} && for n in *; do mkdir -p $n/p/q && mv $n/o $n/p/q/d; done && sync */p/q/d"))?;
        volume(&lab, "heal imap0 disable")?;
        volume(&lab, "start imap0 force")?;
        volume(&lab, "add-brick imap0 replica 3 @c force")?;
        volume(&lab, "set imap0 cluster.quorum-type auto")?;
        let work = "for n in {1..6}; do mkdir $n/p/q/d/e && mv $n/p/q/d $n/t || exit; done";
        kolab.ok(&format!("(cd {SPOOL} && {work}) && umount {SPOOL}"))?;
        in_fresh_mount(&lab, "ls {1..6}/t/e")
    });
}

#[test]
fn a_full_heal_outlasts_a_changed_option() {
    run("a_full_heal_outlasts_a_changed_option", || {
        let lab = started("replica 2 @a @b")?;
        in_fresh_mount(&lab, "mkdir d && echo text > d/mail")?;
        let gfs1 = lab.host("gfs1");
        // The walk has to pass these files, which no mount has seen, before it gets to the mail.
        gfs1.ok("find /srv/gfs/b -samefile /srv/gfs/b/d/mail -delete && touch /srv/gfs/a/{1..1000}")?;
        volume(&lab, "heal imap0 full")?;
        volume(&lab, "set imap0 cluster.heal-timeout 500")?;
        ensure!(wait::until(HEAL_LIMIT, || gfs1.ok("grep text /srv/gfs/b/d/mail").is_ok()), "the walk has ended early");
        Ok(())
    });
}
