//! Checksums and the scrub, with bits that flip below the bricks' file systems.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::Lab;
use mortar_testkit::{needs, wait};

use crate::cluster::{self, Systems, must};
use crate::quota::says;

const PATIENCE: Duration = Duration::from_secs(120);
const BITROT: &str = "volume bitrot imap0";

fn comes_true(lab: &Lab, line: &str) -> Result<()> {
    wait::until(PATIENCE, || lab.host("gfs1").ok(line).is_ok());
    lab.host("gfs1").ok(line).map(drop).with_context(|| cluster::logs(lab.host("gfs1")))
}

fn scrub(lab: &Lab) -> Result<()> {
    let has_ended = format!("gluster {BITROT} scrub status | grep 'Active (Idle)'");
    comes_true(lab, &has_ended)?;
    says(lab.host("gfs1"), &format!("gluster {BITROT} scrub ondemand"), "scrubber started ondemand")?;
    comes_true(lab, &has_ended)
}

/// `files`: a pattern from the brick's root.
fn flip(lab: &Lab, host: &str, offset: u64, files: &str) -> Result<()> {
    let (script, image) = (lab.dir().join("flip.py"), lab.dir().join(host).join("disk.img"));
    std::fs::write(&script, include_str!("rot/flip.py"))?;

    let line = format!("cd /srv/gfs/brick && python3 {} {} {offset} {files}", script.display(), image.display());
    lab.host(host).ok(&line).map(drop)
}

/// Runs a line in a new mount, which has nothing cached.
fn afresh(lab: &Lab, host: &str, line: &str) -> Result<String> {
    cluster::mount_at(lab, host, "/mnt/v")?;
    lab.host(host).ok_within(PATIENCE, &format!("(cd /mnt/v && {line}); code=$?; umount /mnt/v; exit $code"))
}

#[test]
fn no_reader_gets_a_flipped_bit_and_a_scrub_repairs_the_rest() {
    if needs::met("no_reader_gets_a_flipped_bit_and_a_scrub_repairs_the_rest", &cluster::with_glusterfs(&needs::LAB)) {
        must(flips());
    }
}

fn flips() -> Result<()> {
    let lab = cluster::imap0_of(Systems::THEIR_CLIENT)?;
    let (gfs1, gfs2) = (lab.host("gfs1"), lab.host("gfs2"));
    says(gfs1, &format!("gluster {BITROT} scrub status && gluster {BITROT} disable"), "State of scrub: Active")?;
    let fill = |name: &str, size: &str| format!("for n in {{1..40}}; do head -c {size} /dev/urandom >{name}$n; done");
    afresh(&lab, "kolab", &fill("old", "30K"))?;
    says(gfs1, &format!("! gluster {BITROT} scrub status"), "Bitrot is not enabled on volume imap0")?;
    says(gfs1, &format!("gluster {BITROT} enable"), "success bitrot enabled for volume imap0")?;
    scrub(&lab)?;
    let prints =
        afresh(&lab, "gfs2", &format!("{} && {} && sync * && sha1sum *", fill("mail", "9K"), fill("large", "300K")))?;

    // GlusterFS's client, and then Mortar's on a server, which would read that server's disk by itself.
    for (turn, reader) in [(0, "kolab"), (1, "gfs2")] {
        flip(&lab, "gfs1", 100 + turn * 8192, "*")?;
        flip(&lab, "gfs2", 5000, if turn == 0 { "*" } else { "old*" })?;
        ensure!(afresh(&lab, reader, "sha1sum *")? == prints, "{reader} has read wrong bytes");
        scrub(&lab)?;
        cluster::bricks_are_identical(&lab)?;
    }
    let status = gfs1.ok(&format!("mortar {BITROT} scrub status"))?;
    let counts = |host| {
        status
            .lines()
            .find(|line| line.starts_with(host))
            .map(|line| line.split_whitespace().rev().take(2).collect::<Vec<_>>())
    };
    ensure!([counts("gfs1"), counts("gfs2")] == [Some(vec!["0", "240"]), Some(vec!["0", "160"])], "{status}");
    comes_true(&lab, "mortar status | grep 'has repaired 240 damaged blocks'")?;

    in_snapshots(&lab)?;

    // A heal's source has rotted, and the brick that was away has that block.
    gfs2.kill_all();
    afresh(&lab, "gfs1", "echo more >>large1 && sync large1")?;
    let print = afresh(&lab, "gfs1", "sha1sum large1")?;
    flip(&lab, "gfs1", 5000, "large1")?;
    afresh(&lab, "gfs1", "! cat large1 >/dev/null")?;
    says(gfs1, &format!("gluster {BITROT} scrub status"), "path: /large1")?;
    cluster::start_daemon(gfs2)?;
    cluster::healed(&lab, PATIENCE)?;
    cluster::bricks_are_identical(&lab)?;
    ensure!(afresh(&lab, "kolab", "sha1sum large1")? == print);

    ["gfs1", "gfs2"].into_iter().try_for_each(|host| flip(&lab, host, 5000, "large3"))?;
    scrub(&lab)?;
    comes_true(&lab, &format!("test $(mortar {BITROT} scrub status | grep -c '^/large3 .* 4096-8191') = 2"))?;
    comes_true(&lab, "mortar status | grep 'cannot repair 1 damaged file'")?;
    afresh(&lab, "kolab", "! cat large3 >/dev/null && rm large3")?;
    comes_true(&lab, "! mortar status | grep 'cannot repair\\|disk-errors'")?;

    says(gfs1, &format!("gluster {BITROT} scrub pause"), "scrubber paused")?;
    says(gfs1, &format!("! gluster {BITROT} scrub pause"), "Scrub is already paused")?;
    says(
        gfs1,
        &format!("gluster {BITROT} scrub-frequency daily && gluster {BITROT} scrub status"),
        "Scrub frequency: daily",
    )?;
    gfs1.ok(&format!("gluster {BITROT} disable"))?;
    comes_true(&lab, "! ls /srv/gfs/*/.glusterfs/mortar/sums/*")
}

/// A snapshot saves blocks that have rotted, and keeps a removed file with such blocks.
fn in_snapshots(lab: &Lab) -> Result<()> {
    let gfs1 = lab.host("gfs1");
    let print = afresh(lab, "gfs1", "cat large2 large4 mail1 | sha1sum")?;
    gfs1.ok("gluster snapshot create s imap0 no-timestamp && gluster snapshot activate s")?;
    flip(lab, "gfs1", 5000, "large2 large4")?;
    flip(lab, "gfs2", 9000, "large2 large4")?;
    afresh(lab, "gfs1", "echo new >large2 && echo more >>mail1 && sync mail1 && rm large4 mail1")?;
    let read = "mkdir -p /mnt/s && mount -t glusterfs gfs1:/snaps/s/imap0 /mnt/s && cat /mnt/s/{large{2,4},mail1} | sha1sum && umount /mnt/s";
    ensure!(gfs1.ok(read)? == print, "the snapshot has wrong bytes");
    scrub(lab)?;

    // The last block of mail1 has bytes that no snapshot shows.
    let ended = ".glusterfs/mortar/past/*.held/ends/*";
    flip(lab, "gfs1", 8200, ended)?;
    flip(lab, "gfs2", 100, ended)?;
    scrub(lab)?;
    comes_true(lab, &format!("! mortar {BITROT} scrub status | grep '^/'"))?;
    // Only the blocks that the scrub has repaired are good now.
    flip(lab, "gfs1", 100, ended)?;
    flip(lab, "gfs2", 8200, ended)?;
    ensure!(gfs1.ok(read)? == print, "the snapshot has wrong bytes after the scrub");

    scrub(lab)?;
    ["gfs1", "gfs2"].into_iter().try_for_each(|host| flip(lab, host, 4096, ended))?;
    scrub(lab)?;
    comes_true(lab, &format!("test $(mortar {BITROT} scrub status | grep -c '^/.snaps/s/large4 .* 4096-8191') = 2"))?;
    gfs1.ok("gluster --mode=script snapshot delete s")?;
    comes_true(lab, &format!("! mortar {BITROT} scrub status | grep '^/'"))
}
