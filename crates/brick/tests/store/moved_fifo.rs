//! A fifo that moves to the brick that has its link file.

use mortar_logic::distribute::linkto;
use mortar_types::fop::Mknod;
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
