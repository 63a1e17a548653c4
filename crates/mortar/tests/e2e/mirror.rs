//! A second site: gfs1 and gfs2 are pools of their own, and gfs2's `copy` mirrors gfs1's `imap0`.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::{cyrus, needs, wait};
use serde_json::Value;

use crate::cluster::{self, SPOOL};
use crate::mail;
use crate::script::Script;
use crate::steps::{PATIENCE, run, soon, volume};

const COPY: &str = "/srv/copy";
const OF_IMAP0: &str = "gluster volume geo-replication imap0 gfs2::copy";
const OF_COPY: &str = "mortar volume geo-replication copy";

/// Two sets with shards, and two replicas without. `imap0` is mounted.
fn two_sites() -> Result<Lab> {
    let lab = cluster::lab(2)?;
    volume(&lab, "create imap0 @a @b")?;
    volume(&lab, "set imap0 features.shard on features.shard-block-size 4MB")?;
    volume(&lab, "start imap0")?;
    lab.host("gfs2").ok("mortar volume create copy replica 2 gfs2:/srv/gfs/{a,b} force && mortar volume start copy")?;
    cluster::mount_with(&lab, "kolab", SPOOL, "acl")?;
    // The first shard makes a hidden directory, which moves the root's time on the bricks alone.
    lab.host("kolab").ok(&format!("cd {SPOOL} && head -c 5M /dev/urandom >first && sync first && rm first"))?;
    Ok(lab)
}

fn mount_copy(lab: &Lab, place: &str) -> Result<()> {
    soon(lab.host("kolab"), &format!("mkdir -p {place} && mount -t glusterfs -o acl gfs2:/copy {place}"))
}

fn status(host: &Host) -> Result<Value> {
    let mut all: Value = serde_json::from_str(&host.ok("mortar volume geo-replication status --json")?)?;
    Ok(all[0].take())
}

/// Waits until the secondary has all changes so far. Returns what the last snapshot has taken on the link.
fn in_step(lab: &Lab) -> Result<u64> {
    let gfs1 = lab.host("gfs1");
    gfs1.ok(&format!("{OF_IMAP0} config checkpoint now"))?;
    soon(
        gfs1,
        &format!("{OF_IMAP0} status detail | grep -w Yes || {{ mortar volume geo-replication status >&2; false; }}"),
    )?;
    status(gfs1)?["last"]["link_bytes"].as_u64().context("no transfer is reported")
}

fn churn(lab: &Lab, place: &str, seed: u32) -> Result<()> {
    Script::run(lab, "kolab", "churn", include_str!("mirror/churn.py"), &format!("{place} {seed} 250"), PATIENCE)
        .map(drop)
}

fn described(lab: &Lab, place: &str) -> Result<String> {
    Script::run(lab, "kolab", "describe", include_str!("mirror/describe.py"), place, PATIENCE)
}

/// A mount takes a moment to go on to the next snapshot.
fn shows(lab: &Lab, place: &str, wanted: &str) -> Result<()> {
    if !wait::until(PATIENCE, || described(lab, place).is_ok_and(|seen| seen == wanted)) {
        let seen = described(lab, place)?;
        let differing = wanted.lines().zip(seen.lines()).find(|(wanted, seen)| wanted != seen);
        anyhow::bail!("{place} has {} of {} names: {differing:#?}", seen.lines().count(), wanted.lines().count());
    }
    Ok(())
}

fn restart(host: &Host) -> Result<()> {
    host.restore_power()?;
    cluster::start_daemon(host)
}

#[test]
fn a_second_site_gets_every_kind_of_change_and_only_what_has_changed() {
    run("a_second_site_gets_every_kind_of_change_and_only_what_has_changed", || {
        let lab = two_sites()?;
        let (gfs1, gfs2, kolab) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab"));
        gfs2.ok("mortar --yes pool secure copy")?;
        let refusal = gfs1.ok(&format!("! {OF_IMAP0} create push-pem 2>&1"))?;
        gfs2.ok(refusal.lines().find(|line| line.contains(" accept ")).context(refusal.clone())?)?;
        gfs2.ok("mortar --yes pool open copy && mortar volume set copy features.read-only on")?;
        gfs1.ok(&format!("{OF_IMAP0} create push-pem && {OF_IMAP0} config interval 1h && {OF_IMAP0} start"))?;
        mount_copy(&lab, COPY)?;
        for seed in 0..3 {
            churn(&lab, SPOOL, seed)?;
            in_step(&lab)?;
            shows(&lab, COPY, &described(&lab, SPOOL)?)?;
        }
        kolab.ok(&format!("touch {COPY}/new 2>&1 | grep Read-only; test ! -e {COPY}/new"))?;
        gfs2.ok("mortar snapshot create kept copy no-timestamp && mortar snapshot activate kept")?;
        let kept = described(&lab, COPY)?;

        kolab.ok(&format!(
            "cd {SPOOL} && mkdir one && head -c 20M /dev/urandom >one/image && truncate -s 4G one/image && echo x >>one/image"
        ))?;
        ensure!(in_step(&lab)? < 21 << 20, "holes are sent");
        gfs2.ok("test $(du -sm /srv/gfs/a/one | cut -f1) -lt 25")?;
        let change = "dd if=/dev/urandom of=two/image bs=1M count=1 seek=7 conv=notrunc,fsync";
        kolab.ok(&format!(
            "cd {SPOOL} && mv one two && {change} && dd if=/dev/zero of=two/image bs=1M count=2 conv=notrunc"
        ))?;
        ensure!(in_step(&lab)? < 1100 << 10, "{}", status(gfs1)?);
        soon(kolab, &format!("cmp -n 30M {SPOOL}/two/image {COPY}/two/image"))?;

        // Without a common snapshot all is compared, and what was moved is found.
        kolab.ok(&format!("cd {SPOOL} && truncate -s 20M two/image && mkdir three && mv two three/one"))?;
        churn(&lab, &format!("{SPOOL}/three"), 3)?;
        gfs1.ok("mortar --yes snapshot delete volume imap0")?;
        let before = described(&lab, SPOOL)?;
        ensure!(in_step(&lab)? < 10 << 20, "{}", status(gfs1)?);
        shows(&lab, COPY, &before)?;
        kolab.ok("mkdir /srv/kept && mount -t glusterfs -o acl gfs2:/snaps/kept/copy /srv/kept")?;
        shows(&lab, "/srv/kept", &kept)
    });
}

#[test]
fn a_site_that_has_lost_power_in_a_transfer_shows_a_whole_snapshot_and_is_promoted_with_it() {
    run("a_site_that_has_lost_power_in_a_transfer_shows_a_whole_snapshot_and_is_promoted_with_it", || {
        let lab = two_sites()?;
        let (gfs1, gfs2, kolab) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab"));
        let under_way = || {
            gfs1.ok(&format!("{OF_IMAP0} config bandwidth 300KB && {OF_IMAP0} config checkpoint now"))?;
            let has_begun = || status(gfs1).is_ok_and(|it| it["running"]["done"]["bytes"].as_u64() > Some(0));
            wait::until(PATIENCE, has_begun).then_some(()).context("no transfer begins")
        };
        let change = |seed| {
            churn(&lab, SPOOL, seed)?;
            kolab.ok(&format!("head -c 20M /dev/urandom >{SPOOL}/large{seed}"))
        };
        churn(&lab, SPOOL, 10)?;
        gfs1.ok(&format!("{OF_IMAP0} create && {OF_IMAP0} config interval 1h && {OF_IMAP0} start"))?;
        in_step(&lab)?;
        let first = described(&lab, SPOOL)?;

        change(11)?;
        under_way()?;
        gfs2.cut_power()?;
        restart(gfs2)?;
        mount_copy(&lab, COPY)?;
        shows(&lab, COPY, &first)?;
        churn(&lab, SPOOL, 12)?;
        gfs1.ok(&format!("{OF_IMAP0} config '!bandwidth'"))?;
        in_step(&lab)?;
        let second = described(&lab, SPOOL)?;
        shows(&lab, COPY, &second)?;

        change(13)?;
        under_way()?;
        gfs2.ok(&format!("{OF_COPY} promote 2>&1 | grep switchover"))?;
        gfs1.cut_power()?;
        gfs2.ok(&format!("{OF_COPY} promote"))?;
        soon(kolab, &format!("test -w {COPY} && chmod $(stat -c %a {COPY}) {COPY}"))?;
        shows(&lab, COPY, &second)
    });
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

fn deliver(lab: &Lab, ledger: &str, words: &str) -> Result<Script> {
    let args = format!("{} {} {words}", cyrus::LMTP, lab.dir().join(ledger).display());
    Script::start(lab, "kolab", "deliver", include_str!("mail/deliver.py"), &args)
}

fn verify(lab: &Lab, ledger: &str) -> Result<()> {
    let ledger = lab.dir().join(ledger).display().to_string();
    Script::run(lab, "kolab", "verify", include_str!("mail/verify.py"), &ledger, PATIENCE).map(drop)
}

fn mail_fails_over_and_back() -> Result<()> {
    let lab = two_sites()?;
    let (gfs1, gfs2, kolab) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab"));
    cyrus::start(kolab, SPOOL, "anna berta")?;
    cyrus::stop(kolab)?;
    kolab.ok(&format!("mv /run/imap/config {SPOOL}/config && ln -s {SPOOL}/config /run/imap/config"))?;
    cyrus::start_again(kolab)?;
    gfs1.ok(&format!("{OF_IMAP0} create push-pem && {OF_IMAP0} config interval 3s && {OF_IMAP0} start"))?;

    let (_delivery, ledger, mut counts) =
        (deliver(&lab, "first", "100000 20 anna berta")?, lab.dir().join("first"), Vec::new());
    let taken_ms = || status(gfs2).ok()?["synced"]["taken_ms"].as_u64();
    let mut promised = |taken_ms: Option<u64>| {
        counts.push((mail::acknowledged(&ledger), now_ms()));
        counts.iter().rfind(|(_, at_ms)| Some(*at_ms) < taken_ms).map_or(0, |(count, _)| *count)
    };
    ensure!(wait::until(PATIENCE, || promised(taken_ms()) > 60), "{}", status(gfs1)?);
    gfs2.link(false)?;
    kolab.ok(&format!("echo late >{SPOOL}/late && sync {SPOOL}/late {SPOOL}"))?;
    gfs1.cut_power()?;
    kolab.kill_all();
    gfs2.link(true)?;

    gfs2.ok(&format!("{OF_COPY} promote"))?;
    let arrived: String = std::fs::read_to_string(&ledger)?.split_inclusive('\n').take(promised(taken_ms())).collect();
    std::fs::write(&ledger, arrived)?;
    kolab.ok(&format!("umount -l {SPOOL} && rm /run/imap/lmtp"))?;
    mount_copy(&lab, SPOOL)?;
    cyrus::start_again(kolab)?;
    verify(&lab, "first")?;
    deliver(&lab, "second", "40 100 berta anna")?.finish(PATIENCE)?;

    restart(gfs1)?;
    soon(gfs1, "mortar status | grep 'has been promoted'; test ${PIPESTATUS[1]} = 0")?;
    cyrus::stop(kolab)?;
    gfs1.ok_within(Duration::from_secs(110), "mortar volume geo-replication imap0 failback")?;
    soon(kolab, &format!("touch {SPOOL}/new 2>&1 | grep Read-only; test ${{PIPESTATUS[1]}} = 0"))?;
    kolab.ok(&format!("umount {SPOOL}"))?;
    cluster::mount_with(&lab, "kolab", SPOOL, "acl")?;
    cyrus::start_again(kolab)?;
    verify(&lab, "first")?;
    verify(&lab, "second")?;
    cyrus::stop(kolab)?;
    let unsent = gfs1.ok("mortar snapshot list imap0 | grep -o 'unsent-[^ ]*'")?;
    gfs1.ok(&format!("mortar snapshot activate {unsent}"))?;
    kolab.ok(&format!(
        "test ! -e {SPOOL}/late && mkdir /srv/old && mount -t glusterfs gfs1:/snaps/{}/imap0 /srv/old",
        unsent.trim()
    ))?;
    kolab.ok("grep late /srv/old/late")?;
    in_step(&lab)?;
    mount_copy(&lab, COPY)?;
    shows(&lab, COPY, &described(&lab, SPOOL)?)
}

#[test]
fn cyrus_goes_on_at_the_second_site_and_comes_back() {
    if needs::met("cyrus_goes_on_at_the_second_site_and_comes_back", &mail::needs()) {
        cluster::must(mail_fails_over_and_back());
    }
}

#[test]
fn a_site_that_a_transfer_has_filled_is_promoted() {
    run("a_site_that_a_transfer_has_filled_is_promoted", || {
        let lab = two_sites()?;
        let (gfs1, gfs2, kolab) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab"));
        kolab.ok(&format!("head -c 30M /dev/urandom >{SPOOL}/old"))?;
        gfs1.ok(&format!("{OF_IMAP0} create && {OF_IMAP0} config interval 1h && {OF_IMAP0} start"))?;
        in_step(&lab)?;
        let whole = described(&lab, SPOOL)?;
        gfs2.ok("mortar volume set copy storage.reserve 4")?;
        gfs2.ok("fallocate -l $(($(stat -f -c '(%f - %b / 25) * %S' /srv/gfs) - 10000000)) /srv/gfs/full")?;
        kolab.ok(&format!("rm {SPOOL}/old && head -c 60M /dev/urandom >{SPOOL}/new"))?;
        gfs1.ok(&format!("{OF_IMAP0} config checkpoint now"))?;
        soon(gfs1, "mortar volume geo-replication status | grep '/new: No space'")?;
        gfs1.cut_power()?;
        gfs2.ok(&format!("{OF_COPY} promote"))?;
        mount_copy(&lab, COPY)?;
        shows(&lab, COPY, &whole)
    });
}

#[test]
fn readers_of_a_secondary_go_on_from_snapshot_to_snapshot_while_one_of_its_bricks_is_away() {
    run("readers_of_a_secondary_go_on_from_snapshot_to_snapshot_while_one_of_its_bricks_is_away", || {
        let lab = two_sites()?;
        let (gfs1, gfs2, kolab) = (lab.host("gfs1"), lab.host("gfs2"), lab.host("kolab"));
        gfs2.ok("mortar --yes volume add-brick copy replica 3 gfs2:/srv/gfs/c force")?;
        soon(gfs2, "test $(gluster volume heal copy info | grep -c 'entries: 0') = 3")?;
        gfs1.ok(&format!("{OF_IMAP0} create && {OF_IMAP0} config interval 1s && {OF_IMAP0} start"))?;
        mount_copy(&lab, COPY)?;
        gfs2.ok("kill $(gluster volume status copy gfs2:/srv/gfs/c | awk '/^Brick/ {print $NF}')")?;
        for round in 0..3 {
            kolab.ok(&format!("echo {round} >{SPOOL}/now"))?;
            soon(kolab, &format!("timeout -s KILL 5 grep {round} {COPY}/now"))?;
        }
        Ok(())
    });
}
