//! Snapshots, through the commands and real mounts.

mod power;
mod restores;
mod snaps;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::{Lab, Options};
use mortar_testkit::{needs, wait};

use crate::cluster::{self, System, must};
use crate::quota::says;

const PATIENCE: Duration = Duration::from_secs(120);
/// Prints a hash of the names, attributes and contents below the current directory.
const PRINT: &str = "(find . -printf '%p %y %m %U %n %T@\\n' | sort; find . -type f | sort | xargs -r cat) | sha1sum";

fn gluster(lab: &Lab, words: &str) -> Result<String> {
    lab.host("gfs1").ok_within(PATIENCE, &format!("gluster --mode=script {words} 2>&1"))
}

fn refuses(lab: &Lab, words: &str, why: &str) -> Result<()> {
    says(lab.host("gfs1"), &format!("! gluster --mode=script {words}"), why)
}

/// A started volume of these bricks, mounted at `/mnt/v` on `kolab`.
fn volume(servers: usize, words: &str) -> Result<Lab> {
    let lab = cluster::lab_of(Options::howto(servers, Some(cluster::binary())), |_| System::Mortar)?;
    (2..=servers).try_for_each(|number| gluster(&lab, &format!("peer probe gfs{number}")).map(drop))?;
    gluster(&lab, &format!("volume create imap0 {words} force"))?;
    gluster(&lab, "volume start imap0")?;
    cluster::mount_at(&lab, "kolab", "/mnt/v")?;
    Ok(lab)
}

/// Returns what the first command says.
fn take(lab: &Lab, name: &str) -> Result<String> {
    let said = gluster(lab, &format!("snapshot create {name} imap0 no-timestamp"))?;
    gluster(lab, &format!("snapshot activate {name}"))?;
    Ok(said)
}

/// Runs a line on `kolab`, in a new mount of the snapshot.
fn inside(lab: &Lab, server: &str, name: &str, line: &str) -> Result<String> {
    let mount = format!("mkdir -p /mnt/s && mount -t glusterfs {server}:/snaps/{name}/imap0 /mnt/s");
    let line = format!("set -o pipefail; {mount} && (cd /mnt/s && {line}); code=$?; umount /mnt/s; exit $code");
    lab.host("kolab").ok_within(PATIENCE, &line).with_context(|| format!("in snapshot {name}"))
}

/// Waits until every brick with contents holds every snapshot.
fn all_are_held(lab: &Lab) -> Result<()> {
    let status = || lab.host("gfs1").ok("mortar snapshot status");
    let is_whole = || status().is_ok_and(|said| said.lines().skip(1).all(|line| line.ends_with("yes")));
    ensure!(wait::until(PATIENCE, is_whole), "{}{}", status()?, cluster::logs(lab.host("gfs1")));
    Ok(())
}

fn epochs_are_gone(lab: &Lab) -> Result<()> {
    let left = || lab.host("gfs1").ok("ls /srv/gfs/*/.glusterfs/mortar/past | grep '^[0-9]'; true");
    ensure!(wait::until(PATIENCE, || left().is_ok_and(|left| left.is_empty())), "epochs stay: {}", left()?);
    Ok(())
}

#[test]
fn a_snapshot_is_one_moment_on_every_holder_through_growth_and_a_power_cut() {
    if needs::met("a_snapshot_is_one_moment_on_every_holder_through_growth_and_a_power_cut", &needs::LAB) {
        must(chain());
    }
}

fn chain() -> Result<()> {
    let lab = volume(2, "replica 2 gfs{1,2}:/srv/gfs/a gfs{1,2}:/srv/gfs/b")?;
    let (kolab, script) = (lab.host("kolab"), lab.dir().join("chain.py"));
    std::fs::write(&script, include_str!("snapshots/chain.py"))?;
    cluster::mount_at(&lab, "gfs2", "/mnt/v")?;
    kolab.ok("mkdir /mnt/v/chain && touch /mnt/v/chain/page")?;
    for (turn, host) in ["kolab", "gfs2"].into_iter().enumerate() {
        lab.host(host)
            .ok(&format!("python3 {} write /mnt/v/chain {turn} >/dev/null 2>&1 </dev/null &", script.display()))?;
    }
    let names = ["s0", "s1", "s2", "s3"];
    let mut before = Vec::new();
    for name in names {
        let length = || Ok::<u64, anyhow::Error>(kolab.ok("ls /mnt/v/chain | grep -c '[.]$'; true")?.trim().parse()?);
        let wanted = before.last().unwrap_or(&0) + 10;
        ensure!(wait::until(PATIENCE, || length().is_ok_and(|it| it >= wanted)), "the chain does not grow");
        before.push(length()?);
        let said = take(&lab, name)?;
        ensure!(said == format!("snapshot create: success: Snap {name} created successfully\n"), "{said}");
    }
    kolab.ok("touch /mnt/v/chain/stop")?;
    let mut prints = Vec::new();
    for (name, before) in names.into_iter().zip(before) {
        let said = inside(&lab, "gfs1", name, &format!("python3 {} check chain && {PRINT}", script.display()))?;
        let (length, print) = said.split_once('\n').context("two lines")?;
        ensure!(length.parse::<u64>()? >= before, "{name} has {length} of {before} links");
        prints.push((name, print.to_owned()));
    }
    let are_unchanged = |server: &str, prints: &[(&str, String)]| {
        prints.iter().try_for_each(|(name, print)| {
            ensure!(inside(&lab, server, name, PRINT)? == *print, "{name} has changed");
            Ok(())
        })
    };

    gluster(&lab, "volume add-brick imap0 gfs{1,2}:/srv/gfs/c force")?;
    gluster(&lab, "volume rebalance imap0 start")?;
    let has_ended = || gluster(&lab, "volume rebalance imap0 status").is_ok_and(|it| !it.contains("in progress"));
    ensure!(wait::until(PATIENCE, has_ended), "the rebalance does not end");
    refuses(&lab, "volume remove-brick imap0 gfs{1,2}:/srv/gfs/a start", "Snapshot s0 needs these bricks")?;
    kolab.ok("rm -r /mnt/v/chain && sync /mnt/v")?;
    for (at, name) in [(3, "s3"), (1, "s1")] {
        gluster(&lab, &format!("snapshot delete {name}"))?;
        prints.remove(at);
    }
    for (dead, server) in [("gfs1", "gfs2"), ("gfs2", "gfs1")] {
        lab.host(dead).cut_power()?;
        are_unchanged(server, &prints).with_context(|| format!("without {dead}"))?;
        lab.host(dead).restore_power()?;
        cluster::start_daemon(lab.host(dead))?;
        cluster::healed(&lab, PATIENCE)?;
    }
    gluster(&lab, "snapshot delete all")?;
    epochs_are_gone(&lab)
}

#[test]
fn snapshots_outlast_the_absence_of_a_brick_and_the_exchange_of_all_disks() {
    if needs::met("snapshots_outlast_the_absence_of_a_brick_and_the_exchange_of_all_disks", &needs::LAB) {
        must(away());
    }
}

fn away() -> Result<()> {
    let lab = volume(3, "replica 3 arbiter 1 gfs{1,2,3}:/srv/gfs/a")?;
    let kolab = lab.host("kolab");
    gluster(&lab, "volume set imap0 features.shard on features.shard-block-size 4MB")?;
    kolab.ok("umount /mnt/v")?;
    cluster::mount_at(&lab, "kolab", "/mnt/v")?;
    let overwrite = "dd if=/dev/urandom of=/mnt/v/image bs=1M seek=3 count=6 conv=notrunc,fsync status=none";
    let print = || kolab.ok(&format!("{overwrite} && sha1sum </mnt/v/image"));
    let both = print()?;
    take(&lab, "both")?;
    lab.host("gfs2").cut_power()?;
    let alone = print()?;
    let said = take(&lab, "alone")?;
    ensure!(said.contains("gfs2:/srv/gfs/a does not hold the snapshot"), "{said}");
    print()?;
    lab.host("gfs2").restore_power()?;
    cluster::start_daemon(lab.host("gfs2"))?;
    for host in ["gfs1", "gfs2"] {
        cluster::healed(&lab, PATIENCE)?;
        // It is refused until the other brick has copied the snapshots.
        let replace = format!("gluster volume replace-brick imap0 {host}:/srv/gfs/{{a,new}} commit force");
        let is_done = wait::until(PATIENCE, || lab.host("gfs1").ok(&replace).is_ok());
        ensure!(is_done, "{host} is not replaced:\n{}", cluster::logs(lab.host("gfs1")));
    }
    all_are_held(&lab)?;
    for (name, print) in [("both", both), ("alone", alone)] {
        ensure!(inside(&lab, "gfs1", name, "sha1sum <image")? == print, "{name} has changed");
    }

    kolab.ok("mount -t glusterfs gfs1:/snaps/both/imap0 /mnt/s")?;
    gluster(&lab, "snapshot delete both")?;
    take(&lab, "both")?;
    // The second mount gives the first one time to get the new volfile.
    kolab.ok("mkdir -p /mnt/t && mount -t glusterfs gfs1:/snaps/both/imap0 /mnt/t && cat /mnt/t/image >/dev/null")?;
    kolab.ok_within(PATIENCE, "! cat /mnt/s/image >/dev/null").map(drop).context("the mount has changed its snapshot")
}

#[test]
fn the_commands_and_a_mount_of_glusterfs() {
    if needs::met("the_commands_and_a_mount_of_glusterfs", &cluster::with_glusterfs(&needs::LAB)) {
        must(their_client());
    }
}

fn their_client() -> Result<()> {
    let lab = cluster::imap0_of(cluster::Systems::THEIR_CLIENT)?;
    let (gfs1, kolab) = (lab.host("gfs1"), lab.host("kolab"));
    cluster::mount_at(&lab, "kolab", "/mnt/v")?;
    kolab
        .ok("cd /mnt/v && mkdir -p user/anna && echo mail >user/anna/1. && ln user/anna/{1.,2.} && ln -s user link")?;
    let before = kolab.ok(&format!("cd /mnt/v/user && {PRINT}"))?;
    says(gfs1, "gluster snapshot list", "No snapshots present")?;
    says(gfs1, "gluster snapshot create daily imap0 description 'before the upgrade'", "Snap daily_GMT-20")?;
    take(&lab, "s")?;
    kolab.ok("echo more >>/mnt/v/user/anna/1. && rm -r /mnt/v/*")?;
    ensure!(inside(&lab, "gfs1", "s", &format!("cd link && {PRINT}"))? == before);
    inside(&lab, "gfs1", "s", "! touch user/new")?;

    gluster(&lab, "volume set imap0 features.uss on")?;
    snaps::comes_true(kolab, "test -d /mnt/v/.snaps")?;
    ensure!(kolab.ok(&format!("cd /mnt/v/.snaps/s/user && {PRINT}"))? == before);
    kolab.ok("cd /mnt/v && test \"$(ls -A)$(ls .snaps)\" = s && ! touch .snaps/s/new && cp -a .snaps/s/user .")?;

    says(gfs1, "gluster snapshot info volume imap0", "Description               : before the upgrade")?;
    says(gfs1, "gluster snapshot info s --xml", "<snapRemaining>254</snapRemaining>")?;
    says(gfs1, "gluster snapshot status s", "Brick Running     :   Yes")?;
    says(gfs1, "gluster volume info imap0", "Snapshot Count: 2")?;
    refuses(&lab, "snapshot create s imap0 no-timestamp", "Snapshot s already exists")?;
    refuses(&lab, "snapshot create a/b imap0", "cannot be the name of a snapshot")?;
    refuses(&lab, "snapshot delete other", "Snapshot (other) does not exist")?;
    gluster(&lab, "snapshot deactivate s")?;
    ensure!(inside(&lab, "gfs1", "s", "true").is_err(), "a snapshot that is not active was mounted");
    gluster(&lab, "volume stop imap0")?;
    refuses(&lab, "volume delete imap0", "as it has 2 snapshots")?;
    gluster(&lab, "snapshot delete volume imap0")?;
    gluster(&lab, "volume start imap0")?;
    epochs_are_gone(&lab)
}
