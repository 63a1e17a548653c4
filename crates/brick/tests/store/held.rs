//! Files that stay on the disk for a while though they have no name and are open nowhere.

use std::time::Duration;

use mortar_brick::store::HoldsFiles as _;
use mortar_testkit::wait;
use mortar_types::fop::{Lookup, Mknod};
use mortar_types::{Dict, Errno, Gfid, Value, keys};

use crate::support::{Brick, gfid_req};

const ROOT: Gfid = Gfid::ROOT;

fn hold(brick: &Brick, files: &[Gfid], ms: u64) {
    brick.runtime.block_on(brick.store.hold(files, Duration::from_millis(ms)));
}

#[test]
fn who_comes_back_in_time_finds_them() {
    let Some(brick) = Brick::new() else { return };
    let [held, replaced, other] =
        ["held", "replaced", "other"].map(|name| brick.create(ROOT, name, name.as_bytes()).unwrap());
    hold(&brick, &[held, replaced], 60_000);
    for name in ["held", "other"] {
        brick.unlink(ROOT, name).unwrap();
    }
    let new = brick.create(ROOT, "new", b"new").unwrap();
    brick.rename((ROOT, "new"), (ROOT, "replaced")).unwrap();
    assert_eq!(brick.open(other, 0), Err(Errno::ESTALE));
    assert_eq!(brick.lookup_gfid(held), Err(Errno::ENOENT), "it has no name");
    for (gfid, contents) in [(held, "held"), (replaced, "replaced")] {
        assert_eq!(brick.read(gfid, brick.open(gfid, 2).unwrap(), 0, 9).unwrap(), contents.as_bytes());
    }
    assert_eq!(brick.read_all(new).unwrap(), b"new");
}

#[test]
fn after_their_time_only_open_ones_stay() {
    let Some(brick) = Brick::new() else { return };
    let [open, missed] = ["open", "missed"].map(|name| brick.create(ROOT, name, name.as_bytes()).unwrap());
    let fd = brick.open(open, 2).unwrap();
    hold(&brick, &[open, missed], 300);
    for name in ["open", "missed"] {
        brick.unlink(ROOT, name).unwrap();
    }
    let unlinked = || std::fs::read_dir(brick.root().join(".glusterfs/unlink")).unwrap().count();
    assert!(wait::until(Duration::from_secs(30), || unlinked() == 1));
    assert_eq!(brick.open(missed, 0), Err(Errno::ESTALE));
    brick.write(open, fd, 0, b"more").unwrap();
    brick.release(open, fd);
    assert!(wait::until(Duration::from_secs(30), || unlinked() == 0));
    assert_eq!(brick.open(open, 0), Err(Errno::ESTALE));
}

#[test]
fn a_mknod_that_was_taken_back_can_be_repeated_while_its_file_is_held() {
    let Some(brick) = Brick::new() else { return };
    let (gfid, mode) = (Gfid::random(), 0o100_644);
    let mknod = || brick.call(Mknod { parent: ROOT, dev: 0, mode, umask: 0, name: "f".into(), xdata: gfid_req(gfid) });
    hold(&brick, &[gfid], 60_000);
    mknod().unwrap();
    brick.unlink(ROOT, "f").unwrap();
    assert_eq!(mknod().unwrap().stat.gfid, gfid);

    let fd = brick.open(gfid, 2).unwrap();
    brick.unlink(ROOT, "f").unwrap();
    assert_eq!(mknod().unwrap_err(), Errno::EEXIST, "it is open");
    brick.write(gfid, fd, 0, b"contents").unwrap();
    brick.release(gfid, fd);
    assert_eq!(mknod().unwrap_err(), Errno::EEXIST, "a client may come back for its contents");
}

#[test]
fn a_held_file_is_found_by_its_gfid_all_through_its_replacement() {
    let Some(brick) = Brick::new() else { return };
    let current = parking_lot::Mutex::new(brick.create(ROOT, "f", b"").unwrap());
    std::thread::scope(|scope| {
        let replacing = scope.spawn(|| {
            for _ in 0..2000 {
                let next = brick.create(ROOT, "next", b"").unwrap();
                let old = *current.lock();
                hold(&brick, &[old], 60_000);
                brick.rename((ROOT, "next"), (ROOT, "f")).unwrap();
                *current.lock() = next;
            }
        });
        while !replacing.is_finished() {
            let (gfid, xdata) = (*current.lock(), Some(Dict::new().with(keys::UNLINKED_LOOKUP, Value::Int(1))));
            brick.call(Lookup { gfid, parent: Gfid::NULL, flags: 0, name: "".into(), xdata }).unwrap();
            brick.release(gfid, brick.open(gfid, 0).unwrap());
        }
    });
}
