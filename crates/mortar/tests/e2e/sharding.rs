//! Sharded volumes: beside GlusterFS's client, on two hosts at once, through a heal and through a rebalance.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use mortar_testkit::lab::{Host, Lab};
use mortar_testkit::{needs, tree, wait};
use rustix::process::Signal;

use crate::cluster::{self, SPOOL, Systems};

const PIECE: u64 = 4 << 20;
const LIMIT: Duration = Duration::from_secs(60);

/// Makes files of many shapes in the current directory, from the random bytes in `$SOURCE`. No file is cut to a
/// multiple of a piece: GlusterFS 10.3 empties the last piece then.
const SHAPES: &str = r#"set -e
    put() { dd if="$SOURCE" of="$1" bs=1M count="$2" seek="$3" iflag=count_bytes oflag=seek_bytes conv=notrunc status=none; }
    : > empty; put small 6 0; put exact 4M 0; put odd 9500000 0; put sparse 5000 9495000; put across 1000 4193804
    truncate -s 9M grown; put cut 9M 0; truncate -s 5000000 cut; put emptied 5M 0; put emptied 1 9M; : > emptied
    put appended 4000000 0; head -c 500000 "$SOURCE" >> appended; fallocate -l 5M allocated
    put punched 5M 0; fallocate -p -o 3M -l 1536K punched
    put removed 5M 0; rm removed; put replaced 5M 0; put new 1 8M; mv new replaced; put one 1 4M; ln one linked; rm one"#;

fn sharded_lab(systems: Systems) -> Result<Lab> {
    let lab = cluster::imap0_of(systems)?;
    lab.host("gfs1").ok("gluster volume set imap0 features.shard on")?;
    lab.host("gfs1").ok("gluster volume set imap0 features.shard-block-size 4MB")?;
    Ok(lab)
}

/// A line for each file of a directory on a brick and for each of its pieces: mode, owner, size, the values of the
/// shard xattrs and the names of the others.
fn stored(brick: &Path, directory: &str) -> Result<Vec<String>> {
    let line = |label: String, path: &Path| -> Result<String> {
        let stat = path.metadata()?;
        let xattr = |(name, value): (String, Vec<u8>)| match name {
            name if name.contains(".shard.") => Some(format!("{name}={value:?}")),
            name if name.starts_with("trusted.afr.") || name.ends_with(".mdata") => None,
            name if name.starts_with("trusted.gfid2path.") => Some("trusted.gfid2path".to_owned()),
            name => Some(name),
        };
        let xattrs: Vec<String> = tree::xattrs(path)?.into_iter().filter_map(xattr).collect();
        Ok(format!("{label} {:o} {} {} {xattrs:?}", stat.mode(), stat.uid(), stat.len()))
    };
    let mut lines = Vec::new();
    for entry in fs::read_dir(brick.join(directory))? {
        let (name, path) = entry.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))?;
        let gfid = tree::xattrs(&path)?.remove("trusted.gfid").context("a file without a gfid")?;
        let hex: String = gfid.iter().map(|byte| format!("{byte:02x}")).collect();
        let gfid = [0..8, 8..12, 12..16, 16..20, 20..32].map(|digits| &hex[digits]).join("-");
        for index in 1..4 {
            let piece = brick.join(format!(".shard/{gfid}.{index}"));
            lines.extend(piece.exists().then(|| line(format!("{name}.{index}"), &piece)).transpose()?);
        }
        lines.push(line(name, &path)?);
    }
    lines.sort();
    Ok(lines)
}

/// The names of the pieces and markers on a brick of `gfs1`.
fn leftovers(lab: &Lab, brick: &str) -> Result<String> {
    lab.host("gfs1").ok(&format!("find /srv/gfs/{brick}/.shard -type f"))
}

/// GlusterFS's mount is on `kolab`, and Mortar's on `gfs1`.
fn beside_glusterfs() -> Result<()> {
    let lab = sharded_lab(Systems::THEIR_CLIENT)?;
    let (theirs, ours) = (lab.host("kolab"), lab.host("gfs1"));
    let (source, plain) =
        (lab.dir().join("source").display().to_string(), lab.dir().join("plain").display().to_string());
    // GlusterFS's mount would show a size that the other client has changed only a second later.
    cluster::mount_with(&lab, "kolab", SPOOL, "attribute-timeout=0")?;
    cluster::mount_at(&lab, "gfs1", SPOOL)?;
    cluster::both_bricks_written(&lab)?;
    ours.ok(&format!("head -c 10M /dev/urandom > {source}"))?;
    for (host, dir) in [(ours, plain.clone()), (theirs, format!("{SPOOL}/theirs")), (ours, format!("{SPOOL}/ours"))] {
        host.ok(&format!("mkdir {dir} && cd {dir} && SOURCE={source} && {SHAPES}"))?;
    }
    // Compared before any read, because GlusterFS makes an empty piece for each hole that it reads.
    let brick = cluster::brick_path(&lab, "gfs1");
    let are_equal =
        wait::until(LIMIT, || stored(&brick, "ours").ok() == Some(stored(&brick, "theirs").unwrap_or_default()));
    ensure!(
        are_equal,
        "Mortar stores {:#?}\nGlusterFS stores {:#?}",
        stored(&brick, "ours")?,
        stored(&brick, "theirs")?
    );

    // Each client changes the other's files, and the second brick misses that.
    lab.host("gfs2").kill_all();
    let change = format!(
        "head -c 5M {source} >> odd && dd if={source} of=sparse bs=1M count=1 seek=5 conv=notrunc status=none && rm cut"
    );
    for (host, dir) in [(ours, plain.clone()), (ours, format!("{SPOOL}/theirs")), (theirs, format!("{SPOOL}/ours"))] {
        host.ok(&format!("cd {dir} && {change}"))?;
    }
    ensure!(stored(&brick, "ours")? != stored(&cluster::brick_path(&lab, "gfs2"), "ours")?, "gfs2 has missed nothing");
    cluster::start_daemon(lab.host("gfs2"))?;
    cluster::healed(&lab, LIMIT)?;
    for (host, dir) in [(ours, "theirs"), (theirs, "ours")] {
        host.ok(&format!("diff -r {plain} {SPOOL}/{dir} && test \"$(ls -A {SPOOL} | xargs)\" = 'ours theirs'"))?;
    }
    cluster::bricks_are_identical(&lab)?;
    theirs.ok(&format!("rm -r {SPOOL}/ours"))?;
    ours.ok(&format!("rm -r {SPOOL}/theirs"))?;
    let is_swept = wait::until(LIMIT, || leftovers(&lab, "brick").is_ok_and(|names| names.is_empty()));
    ensure!(is_swept, "left on the brick:\n{}", leftovers(&lab, "brick")?);
    Ok(())
}

/// What one host writes, the other reads at once, although its kernel has cached the pages and the size.
fn changes_reach_the_other_cache(one: &Path, other: &Path) -> Result<()> {
    let writer = File::create(one.join("image"))?;
    writer.write_all_at(b"old", PIECE)?;
    writer.set_len(3 * PIECE)?;
    let reader = File::open(other.join("image"))?;
    // In a piece, in a hole, and beyond the end.
    for offset in [PIECE, 2 * PIECE, 3 * PIECE + 5] {
        let mut seen = [0; 3];
        reader.read_at(&mut seen, offset)?;
        writer.write_all_at(b"new", offset)?;
        reader.read_exact_at(&mut seen, offset)?;
        ensure!(&seen == b"new", "at {offset}: {seen:?}");
    }
    writer.set_len(PIECE + 1)?;
    ensure!(reader.metadata()?.len() == PIECE + 1, "the other host does not see the truncation");
    Ok(())
}

const RECORD_BYTES: usize = 5000;

/// Appends records of one byte value to a log until it is told to stop, and returns their number.
fn append(log: &Path, byte: u8, stop: &AtomicBool) -> Result<usize> {
    let mut log = OpenOptions::new().append(true).open(log)?;
    let mut records = 0;
    while !stop.load(Ordering::Relaxed) {
        log.write_all(&[byte; RECORD_BYTES]).context("append")?;
        records += 1;
        std::thread::sleep(Duration::from_millis(20));
    }
    log.sync_all().context("fsync")?;
    Ok(records)
}

/// Stops a mount twice, for longer than the bricks wait for it.
fn pause_mount(host: &Host) -> Result<()> {
    for _ in 0..2 {
        for (signal, millis) in [(Signal::STOP, 2000), (Signal::CONT, 1000)] {
            ensure!(host.signal(SPOOL, signal) > 0, "{} has no mount", host.name());
            std::thread::sleep(Duration::from_millis(millis));
        }
    }
    Ok(())
}

fn grow_and_rebalance(lab: &Lab) -> Result<()> {
    let gfs1 = lab.host("gfs1");
    gfs1.ok("gluster --mode=script volume add-brick imap0 gfs1:/srv/gfs/more gfs2:/srv/gfs/more force")?;
    // On a busy machine, the default throttle would rest seven times as long as it works.
    gfs1.ok("gluster volume set imap0 cluster.rebal-throttle 1")?;
    gfs1.ok("gluster volume rebalance imap0 start force")?;
    let mut status = String::new();
    let is_done = wait::until(LIMIT * 3, || {
        status = gfs1.ok("gluster volume rebalance imap0 status").unwrap_or_default();
        status.matches("completed").count() == 2
    });
    ensure!(is_done, "the rebalance does not end:\n{status}");
    ensure!(!leftovers(lab, "more")?.is_empty(), "no piece has moved");
    Ok(())
}

/// Two hosts append to the same logs during `event`.
fn on_two_hosts(event: impl FnOnce(&Lab) -> Result<()>) -> Result<()> {
    const LOGS: usize = 8;
    /// Each log begins just before the end of its fourth piece.
    const START: usize = 4 * PIECE as usize - 3 * RECORD_BYTES / 2;
    let lab = sharded_lab(Systems::OURS)?;
    let hosts = ["kolab", "gfs1"];
    hosts.iter().try_for_each(|host| cluster::mount_at(&lab, host, SPOOL))?;
    cluster::both_bricks_written(&lab)?;
    let [one, other] = hosts.map(|host| cluster::seen_from_outside(&lab, host, SPOOL));
    changes_reach_the_other_cache(&one, &other)?;

    let logs = |mount: &Path| (0..LOGS).map(|log| mount.join(format!("log{log}"))).collect::<Vec<_>>();
    let mut start = vec![0; START];
    for log in logs(&one) {
        let file = File::create(log)?;
        for offset in (0..START).step_by(PIECE as usize).chain([START - 1]) {
            file.write_all_at(&[9], offset as u64)?;
            start[offset] = 9;
        }
    }
    let stop = Arc::new(AtomicBool::new(false));
    let spawn = |(log, byte): (PathBuf, u8)| {
        let stop = Arc::clone(&stop);
        std::thread::spawn(move || append(&log, byte, &stop))
    };
    let pairs = logs(&one).into_iter().zip(logs(&other));
    let writers: Vec<_> = pairs.flat_map(|(here, there)| [(here, 1), (there, 2)]).map(spawn).collect();
    // A mount that is alone with a file answers appends early, and reports them as lost if it is overtaken.
    let has_both = |log: &PathBuf| fs::read(log).is_ok_and(|contents| contents.contains(&1) && contents.contains(&2));
    let has_begun = wait::until(LIMIT, || logs(&other).iter().all(has_both));
    let happened = if has_begun { event(&lab) } else { Err(anyhow!("not both hosts append to all logs")) };
    stop.store(true, Ordering::Relaxed);
    happened?;
    let appended = cluster::within(LIMIT, || {
        writers.into_iter().map(|writer| writer.join().unwrap()).collect::<Result<Vec<_>>>()
    })?;
    for (log, appended) in logs(&other).iter().zip(appended.chunks(2)) {
        let contents = fs::read(log)?;
        let (head, records) = contents.split_at_checked(START).context("the log has shrunk")?;
        let count = |byte| records.chunks(RECORD_BYTES).filter(|record| *record == [byte; RECORD_BYTES]).count();
        let is_right = head == start && records.len() == (appended[0] + appended[1]) * RECORD_BYTES;
        ensure!(
            is_right && appended == [count(1), count(2)],
            "{}: {} bytes after {appended:?} records",
            log.display(),
            records.len()
        );
    }
    Ok(())
}

/// A user makes, cuts and removes files of all shapes while every caller is squashed.
fn squashed() -> Result<()> {
    let lab = sharded_lab(Systems::OURS)?;
    let (kolab, dir) = (lab.host("kolab"), lab.dir().display().to_string());
    lab.host("gfs1").ok("gluster volume set imap0 storage.owner-uid 65534")?;
    lab.host("gfs1").ok("gluster volume set imap0 server.all-squash on")?;
    cluster::mount_at(&lab, "kolab", SPOOL)?;
    kolab.ok(&format!("head -c 10M /dev/urandom > {dir}/source"))?;
    for top in [&dir, SPOOL] {
        kolab.ok(&format!("mkdir {top}/shapes && cd {top}/shapes && SOURCE={dir}/source && {SHAPES}"))?;
    }
    kolab.ok(&format!("diff -r {dir}/shapes {SPOOL}/shapes && test $(stat -c %u {SPOOL}/shapes/odd) = 65534"))?;
    lab.host("gfs1").ok("test $(stat -c %u /srv/gfs/brick/.shard) = 0")?;
    kolab.ok(&format!("rm -r {SPOOL}/shapes"))?;
    let is_swept = wait::until(LIMIT, || leftovers(&lab, "brick").is_ok_and(|names| names.is_empty()));
    ensure!(is_swept, "left on the brick:\n{}", leftovers(&lab, "brick")?);
    Ok(())
}

#[test]
fn squashed_users_have_sharded_files() {
    if needs::met("squashed_users_have_sharded_files", &needs::LAB) {
        cluster::must(squashed());
    }
}

#[test]
fn glusterfs_and_mortar_store_the_same_pieces_and_use_each_others() {
    if needs::met("glusterfs_and_mortar_store_the_same_pieces", &cluster::with_glusterfs(&needs::LAB)) {
        cluster::must(beside_glusterfs());
    }
}

#[test]
fn two_hosts_share_sharded_files_while_the_volume_grows() {
    if needs::met("two_hosts_share_sharded_files", &needs::LAB) {
        cluster::must(on_two_hosts(grow_and_rebalance));
    }
}

#[test]
fn two_hosts_append_to_sharded_files_while_one_is_paused() {
    if needs::met("two_hosts_append_to_sharded_files", &needs::LAB) {
        cluster::must(on_two_hosts(|lab| pause_mount(lab.host("kolab"))));
    }
}
