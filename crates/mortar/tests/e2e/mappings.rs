//! Files that a program uses through a mapping alone.

use mortar_testkit::needs::{self, Need};

use crate::cluster;
use crate::script::Script;
use crate::steps::{PATIENCE, started};

/// The pages of the small files are dropped, and the promise for those of the large one is renewed.
const PROGRAM: &str = "
import mmap, os, time
files = []
for size, flags in (4096, 0), (8192, os.O_DIRECT), (8 << 20, 0):
    writer = os.open(f'/mnt/writer/{size}', os.O_RDWR | os.O_CREAT)
    os.write(writer, bytes(size))
    os.fsync(writer)
    files.append((writer, mmap.mmap(os.open(f'/mnt/mapper/{size}', os.O_RDWR | flags), 0)))
# Longer than a brick remembers who has read a file.
for _ in range(25):
    assert all(mapping[0] == 0 for _, mapping in files)
    time.sleep(1)
for writer, mapping in files:
    os.pwrite(writer, b'new', 0)
    os.fsync(writer)
    mapping[3:4] = b'!'
    mapping.flush()
found = [os.pread(writer, 4, 0) for writer, _ in files]
assert found == [b'new!'] * 3, found
";

#[test]
fn an_old_mapping_does_not_undo_another_mount_s_write() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3")]].concat();
    if !needs::met("an_old_mapping_does_not_undo_another_mount_s_write", &wanted) {
        return;
    }
    cluster::must(started("replica 2 @a @b").and_then(|lab| {
        ["/mnt/writer", "/mnt/mapper"].iter().try_for_each(|place| cluster::mount_at(&lab, "kolab", place))?;
        Script::run(&lab, "kolab", "mappings", PROGRAM, "", PATIENCE).map(drop)
    }));
}
