//! Link files that are replaced, or that a brick keeps after their removal because they are still open.

use std::sync::atomic::{AtomicUsize, Ordering};

use mortar_logic::distribute::linkto;
use mortar_types::fop::{Link, Mknod, Read, Write};
use mortar_types::{Dict, Errno, Gfid, Value, keys};

use crate::support::{Brick, bytes, gfid_req};

#[test]
fn a_link_file_that_is_kept_after_its_removal_does_not_stand_in_for_the_fifo() {
    const FIFO: u32 = 0o010_644;
    let Some(brick) = Brick::new() else { return };
    let gfid = Gfid::random();
    let xdata = gfid_req(gfid).map(|xdata| xdata.with(keys::INTERNAL_FOP, Value::str("yes")));
    let mknod = Mknod { parent: Gfid::ROOT, dev: 0, mode: linkto::MODE, umask: 0, name: "f".into(), xdata };
    brick.call(mknod.clone()).unwrap();
    let fd = brick.open(gfid, 0).unwrap();
    brick.unlink(Gfid::ROOT, "f").unwrap();
    brick.call(Mknod { mode: FIFO, ..mknod }).unwrap();
    brick.release(gfid, fd);
    assert_eq!(brick.lookup_gfid(gfid).map(|stat| stat.mode), Ok(FIFO));
}

#[test]
fn a_new_link_file_does_not_get_the_contents_that_a_move_has_left() {
    let Some(brick) = Brick::new() else { return };
    let gfid = Gfid::random();
    let xdata = gfid_req(gfid).map(|xdata| xdata.with(keys::INTERNAL_FOP, Value::str("yes")));
    let mknod = Mknod { parent: Gfid::ROOT, dev: 0, mode: linkto::MODE, umask: 0, name: "f".into(), xdata };
    brick.call(mknod.clone()).unwrap();
    let fd = brick.open(gfid, 2).unwrap();
    brick.call(Write::new(gfid, fd, 0, "mail")).unwrap();
    brick.unlink(Gfid::ROOT, "f").unwrap();
    brick.call(Mknod { name: "renamed".into(), ..mknod }).unwrap();
    let read = Read { gfid, fd, offset: 0, size: 4, flags: 0, xdata: None };
    assert_eq!(brick.call(read).unwrap().data, "mail", "a reader of the old file gets no zeros");
    brick.release(gfid, fd);
    assert_eq!(brick.lookup_gfid(gfid).map(|stat| stat.size), Ok(0));
}

#[test]
fn a_link_file_that_a_heal_has_only_begun_gets_the_target_of_its_next_name() {
    let Some(brick) = Brick::new() else { return };
    let gfid = Gfid::random();
    let xdata = gfid_req(gfid).map(|xdata| xdata.with(keys::INTERNAL_FOP, Value::str("yes")));
    let by_heal = Mknod { parent: Gfid::ROOT, dev: 0, mode: linkto::MODE, umask: 0, name: "f".into(), xdata };
    brick.call(by_heal.clone()).unwrap();
    let xdata = by_heal.xdata.clone().map(|xdata| xdata.with(keys::XATTR_DHT_LINKTO, linkto::value("v-replicate-1")));
    brick.call(Mknod { name: "renamed".into(), xdata, ..by_heal }).unwrap();
    assert_eq!(brick.getxattr(gfid, keys::XATTR_DHT_LINKTO).unwrap(), b"v-replicate-1\0");
}

fn make_link_file(brick: &Brick, gfid: Gfid, name: &str) -> Mknod {
    let xdata = gfid_req(gfid).map(|xdata| xdata.with(keys::INTERNAL_FOP, Value::str("yes")));
    let mknod = Mknod { parent: Gfid::ROOT, dev: 0, mode: linkto::MODE, umask: 0, name: bytes(name), xdata };
    let xdata = mknod.xdata.clone().map(|xdata| xdata.with(keys::XATTR_DHT_LINKTO, linkto::value("v-replicate-1")));
    brick.call(Mknod { xdata, ..mknod.clone() }).unwrap();
    mknod
}

#[test]
fn a_fifo_keeps_its_handle_when_the_link_file_that_it_has_displaced_loses_its_names() {
    const FIFO: u32 = 0o010_644;
    let Some(brick) = Brick::new() else { return };
    let gfid = Gfid::random();
    let [mknod, _] = ["removed", "replaced"].map(|name| make_link_file(&brick, gfid, name));
    assert_eq!(brick.call(Mknod { mode: FIFO, name: "fifo".into(), ..mknod }).map(|reply| reply.stat.mode), Ok(FIFO));
    brick.unlink(Gfid::ROOT, "removed").unwrap();
    brick.create(Gfid::ROOT, "new", b"").unwrap();
    brick.rename((Gfid::ROOT, "new"), (Gfid::ROOT, "replaced")).unwrap();
    assert_eq!(brick.lookup_gfid(gfid).map(|stat| (stat.mode, stat.nlink)), Ok((FIFO, 1)));
}

#[test]
fn a_name_is_not_missed_while_a_link_replaces_its_link_file() {
    const ROUNDS: usize = 300;
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.create(Gfid::ROOT, "file", b"").unwrap();
    (0..ROUNDS).for_each(|round| drop(make_link_file(&brick, Gfid::random(), &round.to_string())));
    let current = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let replacing = scope.spawn(|| {
            for round in 0..ROUNDS {
                current.store(round, Ordering::SeqCst);
                let xdata = Some(Dict::new().with(keys::FORCE_REPLACE, Value::str("yes")));
                brick.call(Link { gfid, new_parent: Gfid::ROOT, new_name: round.to_string().into(), xdata }).unwrap();
            }
        });
        while !replacing.is_finished() {
            let name = current.load(Ordering::SeqCst).to_string();
            assert_ne!(brick.lookup(Gfid::ROOT, &name).map(drop), Err(Errno::ENOENT), "{name}");
        }
    });
}
