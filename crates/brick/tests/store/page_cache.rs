//! Between the page cache and the disk: streams are written out early, and reads wait for what is not cached.

use std::process::Command;
use std::time::Duration;

use mortar_testkit::wait;
use mortar_types::Gfid;
use mortar_types::open_flags::O_RDWR;

use crate::intents::logging;

const MIB: usize = 1 << 20;

#[test]
fn a_stream_goes_to_the_disk_without_a_sync() {
    let Some((_disk, brick)) = logging("a_stream_goes_to_the_disk_without_a_sync") else { return };
    let (gfid, open) = brick.create_open(Gfid::ROOT, "f").unwrap();
    for number in 0..16 {
        brick.write(gfid, open.fd, (number * MIB) as u64, &vec![1; MIB]).unwrap();
    }
    let is_written = || {
        let extents = Command::new("filefrag").arg("-v").arg(brick.root().join("f")).output().unwrap();
        let extents = String::from_utf8(extents.stdout).unwrap();
        extents.contains("eof") && !extents.contains("delalloc") && !extents.contains("unwritten")
    };
    // The kernel alone would wait for 30 s.
    assert!(wait::until(Duration::from_secs(20), is_written));
}

#[test]
fn small_reads_from_the_disk_are_whole() {
    let Some((disk, brick)) = logging("small_reads_from_the_disk_are_whole") else { return };
    let contents: Vec<u8> = (0..4 * MIB).map(|at| (at % 251) as u8).collect();
    let gfid = brick.create(Gfid::ROOT, "f", &contents).unwrap();
    let brick = brick.reopened_with(|_| disk.remount().expect("nothing is open"));
    let fd = brick.open(gfid, O_RDWR).unwrap();
    // Backwards, so that the kernel reads nothing ahead. The end of each read is cached, and its start is not.
    for start in (0..contents.len()).step_by(10_000).rev() {
        let expected = &contents[start..contents.len().min(start + 20_000)];
        assert!(brick.read(gfid, fd, start as u64, 20_000).unwrap() == expected, "at {start}");
    }
}
