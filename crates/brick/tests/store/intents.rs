//! The intent log on a disk that loses its power: what fsync acknowledged is there, and nothing that came after is undone.

use std::collections::BTreeMap;
use std::time::Duration;

use mortar_testkit::loop_disk::LoopDisk;
use mortar_testkit::{needs, wait};
use mortar_types::fop::{Fsync, Fsyncdir, Opendir, Releasedir, Statfs, Truncate, Write};
use mortar_types::open_flags::O_SYNC;
use mortar_types::{Dict, Errno, Fd, Gfid, ThenSync, Value, keys};

use crate::index::{PENDING, add, counters};
use crate::support::{Brick, Scratch, VOLUME, options, xattrs_on_disk};

const DISK_BYTES: u64 = 1 << 30;
pub(crate) const LOG: &str = ".glusterfs/mortar/intents";
const RDWR: u32 = 2;
const TRUNC: u32 = 0o1000;

/// A brick on a disk of its own, whose log takes new files; `None`, with the reason printed, where that cannot be.
pub(crate) fn logging(test: &str) -> Option<(LoopDisk, Brick)> {
    let (disk, brick) = unused(test)?;
    wait_for_log(&brick);
    Some((disk, brick))
}

/// Like [`logging`], but before any file was synced, so that the log does not exist yet.
fn unused(test: &str) -> Option<(LoopDisk, Brick)> {
    unused_on(test, ("mkfs.ext4", "e2fsprogs"), |disk| disk.mount_ext4().expect("an ext4"))
}

pub(crate) fn unused_on(
    test: &str,
    mkfs: (&'static str, &'static str),
    mount: impl FnOnce(&LoopDisk),
) -> Option<(LoopDisk, Brick)> {
    let programs = [("losetup", "util-linux"), mkfs, ("python3", "python3")];
    let needed = programs.map(|(name, package)| needs::Need::Program(name, package));
    if !needs::met(test, &[&[needs::Need::Root], &needed[..]].concat()) {
        return None;
    }
    let disk = LoopDisk::new(DISK_BYTES).expect("a loop device");
    mount(&disk);
    let root = disk.mount_point().join("brick");
    std::fs::create_dir(&root).expect("a new file system");
    mortar_brick::store::initialise(&root, VOLUME).expect("ext4 has trusted xattrs");
    Some((disk, Brick::over(Scratch(root), options)))
}

pub(crate) fn wait_for_log(brick: &Brick) {
    let takes = || {
        let name = Gfid::random().to_string();
        let gfid = synced(brick, Gfid::ROOT, &name, b"x");
        brick.unlink(Gfid::ROOT, &name).expect("it is there");
        is_logged(brick, gfid)
    };
    assert!(wait::until(Duration::from_secs(20), takes), "the log takes nothing");
}

/// Whether the log holds a record of a file.
pub(crate) fn is_logged(brick: &Brick, gfid: Gfid) -> bool {
    std::fs::read(brick.root().join(LOG)).is_ok_and(|log| log.windows(16).any(|bytes| bytes == gfid.0))
}

pub(crate) fn synced(brick: &Brick, parent: Gfid, name: &str, contents: &[u8]) -> Gfid {
    let (gfid, reply) = brick.create_open(parent, name).expect("it is new");
    brick.write(gfid, reply.fd, 0, contents).expect("it writes");
    brick.fsync(gfid, reply.fd).expect("it syncs");
    brick.release(gfid, reply.fd);
    gfid
}

fn sync_dir(brick: &Brick, gfid: Gfid) {
    let fd = brick.call(Opendir { gfid, xdata: None }).expect("a directory").fd;
    brick.call(Fsyncdir { gfid, fd, datasync: 0, xdata: None }).expect("it syncs");
    brick.call(Releasedir { gfid, fd, xdata: None }).expect("a release always succeeds");
}

#[test]
fn the_room_for_the_log_counts_as_used_from_the_start() {
    let Some((_disk, brick)) = unused("the_room_for_the_log_counts_as_used_from_the_start") else { return };
    let free_mib = |brick: &Brick| {
        let figures = brick.call(Statfs { gfid: Gfid::ROOT, xdata: None }).expect("a file system").statfs;
        (figures.bavail * figures.frsize) >> 20
    };
    let before = free_mib(&brick);
    wait_for_log(&brick);
    assert!(brick.root().join(LOG).metadata().expect("the log is made").len() > 4 << 20);
    assert!(free_mib(&brick).abs_diff(before) <= 1);
    let brick = brick.reopened();
    assert!(free_mib(&brick).abs_diff(before) <= 1, "what is there must not count twice");
}

/// A rebalance leaves files where they are if their brick looks emptier than the one that they belong on.
#[test]
fn free_space_stays_the_same_while_the_brick_makes_its_own_files() {
    let Some((_disk, brick)) = unused("free_space_stays_the_same_while_the_brick_makes_its_own_files") else { return };
    let free_mib = || {
        let figures = brick.call(Statfs { gfid: Gfid::ROOT, xdata: None }).expect("a file system").statfs;
        (figures.bavail * figures.frsize) >> 20
    };
    let before = free_mib();
    let log = std::fs::File::create(brick.root().join(LOG)).expect("a new file");
    log.set_len(8 << 20).expect("a hole");
    assert!(free_mib().abs_diff(before) <= 1, "the log has its length and no blocks yet");
    brick.set_room_aside();
    assert!(brick.root().join(".glusterfs/mortar/room").exists());
    assert!(free_mib().abs_diff(before) <= 1, "room is set aside for changes that are answered early");
}

#[test]
fn a_synced_file_is_whole_after_a_power_cut() {
    let Some((disk, brick)) = logging("a_synced_file_is_whole_after_a_power_cut") else { return };
    let contents = vec![b'm'; 8192];
    let (gfid, reply) = brick.create_open(Gfid::ROOT, "mail").expect("it is new");
    brick.write(gfid, reply.fd, 0, &contents).expect("it writes");
    brick.setxattr(gfid, "user.note", b"kept").expect("it is stored");
    brick.fsync(gfid, reply.fd).expect("it syncs");
    assert!(is_logged(&brick, gfid));
    let before = (brick.stat(gfid), xattrs_on_disk(&brick.root().join("mail")));
    let brick = brick.reopened_with(|_| disk.lose_power().expect("nothing is open"));
    assert_eq!(brick.lookup(Gfid::ROOT, "mail").map(|stat| stat.gfid), Ok(gfid));
    assert_eq!((brick.stat(gfid), xattrs_on_disk(&brick.root().join("mail"))), before);
    assert_eq!(brick.read_all(gfid), Ok(contents));
}

#[test]
fn a_synchronous_write_keeps_its_time_in_a_power_cut() {
    let Some((disk, brick)) = logging("a_synchronous_write_keeps_its_time_in_a_power_cut") else { return };
    let (gfid, reply) = brick.create_open(Gfid::ROOT, "f").expect("it is new");
    let write =
        Write { gfid, fd: reply.fd, offset: 0, flags: O_SYNC, data: "new".into(), then_sync: None, xdata: None };
    let written = brick.call(write).expect("it writes").post;
    assert!(is_logged(&brick, gfid));
    let brick = brick.reopened_with(|_| disk.lose_power().expect("nothing is open"));
    assert_eq!(brick.stat(gfid).map(|stat| (stat.size, stat.mtime)), Ok((3, written.mtime)));
}

#[test]
fn a_write_that_reports_its_sync_survives_a_power_cut() {
    // A write at the end of a new file goes into the log; any other is synced by the file system.
    for (offset, datasync, contents) in [(3, 0, &b"oldnew"[..]), (1, 0, b"onew"), (1, 1, b"onew")] {
        let Some((disk, brick)) = logging("a_write_that_reports_its_sync_survives_a_power_cut") else { return };
        let (gfid, reply) = brick.create_open(Gfid::ROOT, "f").expect("it is new");
        let write = |fd, offset, data: &'static str| {
            let write = Write { then_sync: Some(ThenSync::of(datasync)), ..Write::new(gfid, fd, offset, data) };
            brick.call(write).expect("it writes").is_synced
        };
        assert!(!write(Fd::ANONYMOUS, 0, "old"), "the anonymous fd could not report a failure");
        brick.fsync(gfid, reply.fd).expect("it syncs");
        assert!(write(reply.fd, offset, "new"));
        let brick = brick.reopened_with(|_| disk.lose_power().expect("nothing is open"));
        assert_eq!(brick.read_all(gfid).as_deref(), Ok(contents));
    }
}

#[test]
fn what_followed_a_promise_stands() {
    let Some((disk, brick)) = logging("what_followed_a_promise_stands") else { return };
    let root = Gfid::ROOT;
    let removed = synced(&brick, root, "removed", b"old");
    brick.unlink(root, "removed").unwrap();
    let moved = synced(&brick, root, "tmp", b"moved");
    brick.rename((root, "tmp"), (root, "new")).unwrap();
    let used = synced(&brick, root, "used", b"old");
    brick.unlink(root, "used").unwrap();
    let again = synced(&brick, root, "used", b"again");
    sync_dir(&brick, root);
    let dir = brick.mkdir(root, "dir").unwrap();
    let inside = synced(&brick, dir, "inside", b"in a new directory");
    let brick = brick.reopened_with(|_| disk.lose_power().expect("nothing is open"));
    assert_eq!(brick.names(root), ["dir", "new", "used"]);
    for gone in [removed, used] {
        assert_eq!(brick.lookup_gfid(gone), Err(Errno::ENOENT));
    }
    for (gfid, contents) in [(moved, &b"moved"[..]), (again, b"again"), (inside, b"in a new directory")] {
        assert_eq!(brick.read_all(gfid).as_deref(), Ok(contents));
    }
}

#[test]
fn a_brick_that_is_killed_or_restarted_in_order_loses_nothing_that_was_not_synced() {
    let Some((disk, mut brick)) = logging("a_brick_that_is_killed_or_restarted_in_order") else { return };
    let root = Gfid::ROOT;
    for is_remounted in [false, true] {
        let name = |text: &str| format!("{text}-{is_remounted}");
        let files =
            ["over", "cut", "emptied", "more"].map(|text| (synced(&brick, root, &name(text), b"a promise"), text));
        assert!(files.iter().all(|(gfid, _)| is_logged(&brick, *gfid)));
        let [over, cut, emptied, more] = files.map(|(gfid, _)| gfid);
        let write = |gfid, flags, offset, data: &[u8]| {
            let fd = brick.open(gfid, flags).unwrap();
            brick.write(gfid, fd, offset, data).unwrap();
            brick.release(gfid, fd);
        };
        write(over, RDWR, 0, b"A");
        brick.call(Truncate { gfid: cut, offset: 1, xdata: None }).unwrap();
        write(emptied, RDWR | TRUNC, 0, b"new");
        write(more, RDWR, 9, b"!");
        brick = brick.reopened_with(|_| {
            if is_remounted {
                disk.remount().expect("nothing is open");
            }
        });
        for (gfid, contents) in [(over, &b"A promise"[..]), (cut, b"a"), (emptied, b"new"), (more, b"a promise!")] {
            assert_eq!(brick.read_all(gfid).as_deref(), Ok(contents), "remounted: {is_remounted}");
        }
        wait_for_log(&brick);
    }
}

#[test]
fn what_a_checkpoint_has_released_is_on_the_disk() {
    if let Some((disk, brick)) = logging("what_a_checkpoint_has_released_is_on_the_disk") {
        lose_power_after_a_checkpoint(&disk, brick);
    }
}

#[test]
fn what_a_checkpoint_has_released_is_on_an_xfs() {
    let xfs = ("mkfs.xfs", "xfsprogs");
    let mount = |disk: &LoopDisk| disk.mount_xfs().expect("an XFS");
    if let Some((disk, brick)) = unused_on("what_a_checkpoint_has_released_is_on_an_xfs", xfs, mount) {
        wait_for_log(&brick);
        lose_power_after_a_checkpoint(&disk, brick);
    }
}

fn lose_power_after_a_checkpoint(disk: &LoopDisk, brick: Brick) {
    let contents = |number: usize| vec![b'a' + number as u8; number * 3000];
    let files: Vec<Gfid> =
        (0..20).map(|number| synced(&brick, Gfid::ROOT, &format!("f{number}"), &contents(number))).collect();
    assert!(files.iter().all(|gfid| is_logged(&brick, *gfid)));
    brick.unlink(Gfid::ROOT, "f0").unwrap();
    brick.rename((Gfid::ROOT, "f1"), (Gfid::ROOT, "renamed")).unwrap();
    brick.come_to_rest();
    let brick = brick.reopened_with(|root| {
        disk.lose_power().expect("nothing is open");
        // Remove the log, so that no replay can restore anything.
        std::fs::remove_file(root.join(LOG)).expect("the log is there");
    });
    assert_eq!(brick.lookup_gfid(files[0]), Err(Errno::ENOENT));
    assert_eq!(brick.lookup(Gfid::ROOT, "renamed").map(|stat| stat.gfid), Ok(files[1]));
    for (number, gfid) in files.iter().enumerate().skip(1) {
        assert_eq!(brick.read_all(*gfid), Ok(contents(number)), "{number}");
    }
}

#[test]
fn files_that_are_synced_together_are_whole_after_a_power_cut() {
    let test = "files_that_are_synced_together_are_whole_after_a_power_cut";
    let xfs = unused_on(test, ("mkfs.xfs", "xfsprogs"), |disk| disk.mount_xfs().expect("an XFS"));
    for (disk, brick) in [unused(test), xfs].into_iter().flatten() {
        let contents = |number: usize| vec![b'a' + number as u8; 1000 + number * 40_000];
        let files: Vec<Gfid> = (0..10)
            .map(|number| {
                let gfid = brick.create(Gfid::ROOT, &format!("f{number}"), &contents(number)).expect("it is new");
                brick.setxattr(gfid, "user.note", &[number as u8]).expect("it is stored");
                gfid
            })
            .collect();
        let others: Vec<u8> = files[1..].iter().flat_map(|gfid| gfid.0).collect();
        let xdata = Some(Dict::new().with(keys::SYNC_ALSO, Value::ptr(others)));
        brick.call(Fsync { gfid: files[0], fd: Fd::ANONYMOUS, datasync: 0, xdata }).expect("they sync");
        let brick = brick.reopened_with(|_| disk.lose_power().expect("nothing is open"));
        for (number, gfid) in files.iter().enumerate() {
            assert_eq!(brick.read_all(*gfid), Ok(contents(number)), "{number}");
            let xattrs = xattrs_on_disk(&brick.root().join(format!("f{number}")));
            assert_eq!(xattrs.get("user.note").map(|value| &value[..]), Some(&[number as u8][..]));
        }
    }
}

#[test]
fn only_what_others_have_missed_keeps_a_file_out_of_the_log() {
    let Some((_disk, brick)) = logging("only_what_others_have_missed_keeps_a_file_out_of_the_log") else { return };
    let other = brick.create(Gfid::ROOT, "other", b"").unwrap();
    let accuse = |gfid, entry| {
        add(&brick, gfid, &[(PENDING, counters(0, 0, entry))], None).expect("it adds");
    };
    let is_new_logged = |name| is_logged(&brick, synced(&brick, Gfid::ROOT, name, b"x"));
    accuse(other, 1);
    assert!(is_new_logged("one"));
    accuse(Gfid::ROOT, 1);
    assert!(!is_new_logged("two"), "somebody has missed its name");
    accuse(Gfid::ROOT, -1);
    assert!(is_new_logged("three"));
}

/// What GlusterFS does while it serves the brick: no witness, no settling.
fn work_of_others(root: &std::path::Path) {
    std::fs::remove_file(root.join("removed")).expect("it is there");
    std::fs::write(root.join("changed"), b"by others").expect("it is there");
}

/// A brick with two promises, and what is there after others have worked on it.
fn served_by_others(test: &str, stop: impl FnOnce(&Brick), leave: impl FnOnce(&std::path::Path)) {
    let Some((_disk, brick)) = logging(test) else { return };
    let removed = synced(&brick, Gfid::ROOT, "removed", b"old");
    let changed = synced(&brick, Gfid::ROOT, "changed", b"old, and longer than what comes");
    assert!(is_logged(&brick, removed) && is_logged(&brick, changed));
    stop(&brick);
    let brick = brick.reopened_with(|root| {
        work_of_others(root);
        leave(root);
    });
    // The second start finds the brick's own health check.
    let brick = brick.reopened_with(|_| {});
    assert_eq!(brick.read_all(changed).as_deref(), Ok(&b"by others"[..]));
    assert_eq!(brick.lookup(Gfid::ROOT, "removed"), Err(Errno::ENOENT));
}

const HEALTH_CHECK: &str = ".glusterfs/health_check";

fn check_as_glusterfs(root: &std::path::Path) {
    std::fs::write(root.join(HEALTH_CHECK), "2026-11-23 03:28:53 +0000").expect("the folder is there");
}

fn date_check_an_hour_ahead(root: &std::path::Path) {
    let check = std::fs::File::open(root.join(HEALTH_CHECK)).expect("a check was made");
    check.set_modified(std::time::SystemTime::now() + Duration::from_secs(3600)).expect("it is ours");
}

#[test]
fn after_an_orderly_stop_nothing_is_replayed() {
    let stop = |brick: &Brick| brick.come_to_rest();
    served_by_others("after_an_orderly_stop_nothing_is_replayed", stop, |_| {});
}

#[test]
fn a_log_that_is_older_than_what_served_the_brick_last_is_dropped() {
    served_by_others(
        "a_log_that_is_older_than_what_served_the_brick_last_is_dropped",
        |_| {},
        |root| {
            check_as_glusterfs(root);
            date_check_an_hour_ahead(root);
        },
    );
}

/// The clock has jumped before a power cut, or the brick was copied without its times.
#[test]
fn the_time_of_the_bricks_own_health_check_does_not_drop_its_log() {
    let Some((_disk, brick)) = logging("the_time_of_the_bricks_own_health_check_does_not_drop_its_log") else { return };
    let brick = brick.reopened_with(check_as_glusterfs);
    wait_for_log(&brick);
    let gfid = synced(&brick, Gfid::ROOT, "mail", b"synced");
    assert!(is_logged(&brick, gfid));
    let brick = brick.reopened_with(|root| {
        std::fs::write(root.join("mail"), b"").expect("it is there");
        date_check_an_hour_ahead(root);
    });
    assert_eq!(brick.read_all(gfid).as_deref(), Ok(&b"synced"[..]));
}

/// What an application was promised of one file.
#[derive(Clone, Debug, Default)]
struct Promise {
    contents: Vec<u8>,
    /// The contents at the last sync.
    synced: Option<Vec<u8>>,
    /// The file was only appended to since the last sync.
    is_whole: bool,
}

/// Random work on a few names, then a power cut: what was synced is there, what was removed for good is not.
#[test]
fn random_work_keeps_its_promises() {
    const ROUNDS: u64 = 12;
    const STEPS: u64 = 60;
    let Some((disk, mut brick)) = logging("random_work_keeps_its_promises") else { return };
    let mut random = Random(0x9E37_79B9_7F4A_7C15);
    for round in 0..ROUNDS {
        let dir = brick.mkdir(Gfid::ROOT, &format!("round{round}")).unwrap();
        if round % 2 == 0 {
            // Brings the directory to the disk: from here on the log takes files in it.
            synced(&brick, dir, "first", b"x");
            assert!(is_logged(&brick, synced(&brick, dir, "second", b"x")));
        }
        let mut names: BTreeMap<String, Gfid> = BTreeMap::new();
        let mut files: BTreeMap<Gfid, Promise> = BTreeMap::new();
        let mut removed = Vec::new();
        let mut removed_for_good = Vec::new();
        let mut log = Vec::new();
        for step in 0..STEPS {
            let name = format!("n{}", random.below(5));
            let other = format!("n{}", random.below(5));
            let text = format!("{step:04}").repeat(1 + random.below(900) as usize);
            let Some(gfid) = names.get(&name).copied() else {
                let gfid = brick.create(dir, &name, text.as_bytes()).unwrap();
                log.push(format!("create {name} {gfid}"));
                names.insert(name, gfid);
                files.insert(gfid, Promise { contents: text.into(), ..Promise::default() });
                continue;
            };
            let promise = files.get_mut(&gfid).unwrap();
            match random.below(8) {
                0..3 => {
                    let fd = brick.open(gfid, RDWR).unwrap();
                    brick.fsync(gfid, fd).unwrap();
                    brick.release(gfid, fd);
                    log.push(format!("sync {name}"));
                    (promise.synced, promise.is_whole) = (Some(promise.contents.clone()), true);
                }
                3 => {
                    let fd = brick.open(gfid, RDWR).unwrap();
                    brick.write(gfid, fd, promise.contents.len() as u64, text.as_bytes()).unwrap();
                    brick.release(gfid, fd);
                    log.push(format!("append {name}"));
                    promise.contents.extend_from_slice(text.as_bytes());
                }
                4 => {
                    let fd = brick.open(gfid, RDWR | TRUNC).unwrap();
                    brick.write(gfid, fd, 0, text.as_bytes()).unwrap();
                    brick.release(gfid, fd);
                    log.push(format!("rewrite {name}"));
                    (promise.contents, promise.is_whole) = (text.into(), false);
                }
                5 => {
                    brick.unlink(dir, &name).unwrap();
                    log.push(format!("unlink {name}"));
                    names.remove(&name);
                    removed.push(gfid);
                }
                6 if other != name => {
                    brick.rename((dir, &name), (dir, &other)).unwrap();
                    log.push(format!("rename {name} {other}"));
                    names.remove(&name);
                    removed.extend(names.insert(other, gfid));
                }
                _ => {
                    sync_dir(&brick, dir);
                    log.push("sync the directory".to_owned());
                    removed_for_good.append(&mut removed);
                }
            }
        }
        let is_cut = round % 3 != 2;
        brick = brick.reopened_with(|_| {
            if is_cut {
                disk.lose_power().expect("nothing is open");
            }
        });
        let log = || format!("round {round}, power cut: {is_cut}\n{}", log.join("\n"));
        for gfid in &removed_for_good {
            assert_eq!(brick.lookup_gfid(*gfid), Err(Errno::ENOENT), "{gfid} is back; {}", log());
        }
        for (name, gfid) in &names {
            let promise = &files[gfid];
            let found = brick.read_all(*gfid);
            if !is_cut {
                assert_eq!(found.as_ref(), Ok(&promise.contents), "{name}; {}", log());
            } else if let Some(synced) = &promise.synced {
                let found = found.unwrap_or_else(|errno| panic!("{name}: {errno}; {}", log()));
                assert!(!promise.is_whole || found.starts_with(synced), "{name} is not as it was synced; {}", log());
            }
        }
        let listed = brick.names(dir);
        for name in &listed {
            assert!(brick.lookup(dir, name).is_ok(), "{name}; {}", log());
        }
        wait_for_log(&brick);
    }
}

/// A small generator (xorshift64), so that a failure can be reproduced.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % limit
    }
}
