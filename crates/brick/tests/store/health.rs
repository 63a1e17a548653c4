//! The health check.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use mortar_brick::store::{HealthFailure, StoreOptions, initialise};
use mortar_testkit::loop_disk::LoopDisk;
use mortar_testkit::needs::{Need, met};
use mortar_types::fop::{Write, Xattrop, XattropOp};
use mortar_types::{Dict, Errno, Fd, Gfid, Value, keys};

use crate::support::{Brick, Scratch, VOLUME, options};

/// Writers get ENOSPC anyway; a brick that ended because of a full disk would make readers fail too.
#[test]
fn a_full_disk_is_not_a_broken_one() {
    let Some((_disk, brick)) = small_brick("a_full_disk_is_not_a_broken_one") else { return };
    let Brick { scratch, store, .. } = brick;
    drop(store);
    fill(&scratch.0.join("filler"));
    let (sender, failures) = mpsc::channel();
    let report = Arc::new(move |failure: &HealthFailure| {
        let _ = sender.send(failure.clone());
    });
    let _brick = Brick::over(scratch, |root| StoreOptions {
        health_check_interval: Duration::from_millis(10),
        on_health_failure: Some(report),
        ..options(root)
    });
    assert_eq!(failures.recv_timeout(Duration::from_secs(1)).ok(), None);
}

#[test]
fn a_dead_disk_is_found_by_the_first_request_that_fails() {
    let Some((disk, brick)) = small_brick("a_dead_disk_is_found_by_the_first_request_that_fails") else { return };
    let Brick { scratch, store, .. } = brick;
    drop(store);
    let (sender, failures) = mpsc::channel();
    let report = Arc::new(move |failure: &HealthFailure| drop(sender.send(failure.clone())));
    let brick = Brick::over(scratch, |root| StoreOptions {
        health_check_interval: Duration::from_secs(3600),
        on_health_failure: Some(report),
        ..options(root)
    });
    disk.fail().expect("ext4 can be shut down");
    assert_eq!(brick.mkdir(Gfid::ROOT, "mail"), Err(Errno::EIO));
    assert_eq!(failures.try_recv().ok(), Some(HealthFailure::Io(Errno::EIO)));
}

#[test]
fn a_full_disk_takes_marks() {
    let Some((_disk, brick)) = small_brick("a_full_disk_takes_marks") else { return };
    let gfid = brick.mkdir(Gfid::ROOT, "mail").expect("there is room");
    brick.set_room_aside();
    for filler in ["filler", "rest"] {
        fill(&brick.root().join(filler));
    }
    // So many do not fit into the inode.
    for client in 0..6 {
        let mark = Value::ptr(vec![0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
        let dict = Some(Dict::new().with(format!("trusted.afr.mail-client-{client}"), mark));
        brick.call(Xattrop { gfid, op: XattropOp::AddArray, dict, xdata: None }).expect("takes the mark");
    }
}

/// On ext4, an xattr that is longer than a block gets the same error as one that meets a full disk.
#[test]
fn a_file_is_not_made_without_the_xattrs_of_its_request() {
    let Some((_disk, brick)) = small_brick("a_file_is_not_made_without_the_xattrs_of_its_request") else { return };
    let xdata =
        Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())).with("trusted.long", Value::ptr(vec![1; 5000]));
    let (parent, name, xdata) = (Gfid::ROOT, "mail".into(), Some(xdata));
    let mknod = mortar_types::fop::Mknod { parent, dev: 0, mode: 0o100_644, umask: 0, name, xdata };
    assert_eq!(brick.call(mknod).err(), Some(Errno::ENOSPC));
    assert!(!brick.root().join("mail").exists());
}

#[test]
fn a_disk_without_free_inodes_takes_marks() {
    let Some((_disk, brick)) = small_brick("a_disk_without_free_inodes_takes_marks") else { return };
    let gfid = brick.mkdir(Gfid::ROOT, "mail").expect("there is room");
    brick.set_room_aside();
    assert!((0..100_000).any(|number| std::fs::File::create(brick.root().join(number.to_string())).is_err()));
    let dict = Some(Dict::new().with(keys::XATTR_AFR_DIRTY, Value::ptr(vec![1; 12])));
    let xdata = Some(Dict::new().with(keys::XATTROP_ENTRY_CREATE, Value::str("removed")));
    brick.call(Xattrop { gfid, op: XattropOp::AddArray, dict, xdata }).expect("takes the mark");
}

#[test]
fn open_files_are_removed_from_a_full_disk() {
    let Some((_disk, brick)) = small_brick("open_files_are_removed_from_a_full_disk") else { return };
    // So many do not fit into one block of the folder in which they are parked.
    let names = || (0..120).map(|number| number.to_string());
    names().for_each(|name| drop(brick.create_open(Gfid::ROOT, &name).expect("there is room")));
    brick.set_room_aside();
    for filler in ["filler", "rest"] {
        fill(&brick.root().join(filler));
    }
    names().for_each(|name| assert_eq!(brick.unlink(Gfid::ROOT, &name), Ok(())));
}

#[test]
fn an_append_that_does_not_fit_leaves_nothing() {
    let Some((_disk, brick)) = small_brick("an_append_that_does_not_fit_leaves_nothing") else { return };
    let gfid = brick.create(Gfid::ROOT, "log", b"one").expect("there is room");
    assert_eq!(brick.call(Write::new(gfid, Fd::ANONYMOUS, 3, vec![7; 16 << 20])).err(), Some(Errno::ENOSPC));
    assert_eq!(brick.read_all(gfid).as_deref(), Ok(&b"one"[..]));
}

fn small_brick(test: &str) -> Option<(LoopDisk, Brick)> {
    let needs = [Need::Root, Need::Program("losetup", "util-linux"), Need::Program("mkfs.ext4", "e2fsprogs")];
    if !met(test, &needs) {
        return None;
    }
    let disk = LoopDisk::new(16 << 20).expect("a loop device");
    disk.mount_ext4().expect("an ext4");
    let root = disk.mount_point().join("brick");
    std::fs::create_dir(&root).expect("a new file system");
    initialise(&root, VOLUME).expect("ext4 has trusted xattrs");
    Some((disk, Brick::over(Scratch(root), options)))
}

/// Writes until the disk takes nothing more.
fn fill(path: &std::path::Path) {
    use std::io::Write as _;
    let mut file = std::fs::File::create(path).expect("there is room");
    while file.write_all(&[7; 4096]).is_ok() {}
    file.sync_all().expect("what was taken is written");
}

#[test]
fn a_disk_that_cannot_be_written_is_reported_once() {
    let Some(brick) = Brick::new() else { return };
    let Brick { scratch, store, .. } = brick;
    drop(store);
    let (sender, failures) = mpsc::channel();
    let report = Arc::new(move |failure: &HealthFailure| {
        let _ = sender.send(failure.clone());
    });
    let brick = Brick::over(scratch, |root| StoreOptions {
        health_check_interval: Duration::from_millis(20),
        on_health_failure: Some(report),
        ..options(root)
    });
    let file = brick.root().join(".glusterfs/health_check");
    // The file may be read after its creation and before its first write, and the checker's thread may be delayed
    // there.
    let deadline = Instant::now() + Duration::from_secs(120);
    let text = loop {
        match std::fs::read_to_string(&file) {
            Ok(text) if !text.is_empty() => break text,
            _ if Instant::now() > deadline => panic!("nothing is written"),
            _ => std::thread::sleep(Duration::from_millis(1)),
        }
    };
    assert_eq!(text.len(), "2026-11-23 03:28:53 +0000 mortar".len());
    assert!(failures.try_recv().is_err());
    // A directory of that name stands for a disk that refuses.
    while std::fs::remove_file(&file).and_then(|()| std::fs::create_dir(&file)).is_err() {}
    assert_eq!(failures.recv_timeout(Duration::from_secs(120)), Ok(HealthFailure::Io(Errno::EISDIR)));
    assert!(failures.recv_timeout(Duration::from_millis(100)).is_err(), "once");
}
