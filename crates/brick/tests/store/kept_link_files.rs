//! Link files that a brick keeps after their removal, because they are still open.

use mortar_logic::distribute::linkto;
use mortar_types::fop::{Mknod, Read, Write};
use mortar_types::{Gfid, Value, keys};

use crate::support::{Brick, gfid_req};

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
    brick.call(Write { gfid, fd, offset: 0, flags: 0, data: "mail".into(), xdata: None }).unwrap();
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
