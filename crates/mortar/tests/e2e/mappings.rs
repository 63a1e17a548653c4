//! Files that a program uses through a mapping alone.

use mortar_testkit::needs::{self, Need};

use crate::cluster;
use crate::script::Script;
use crate::steps::{PATIENCE, started, volume};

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

/// `PID`: maps many files of two bricks, and stops the process of `b`.
const BESIDE_A_STALL: &str = "
import mmap, os, resource, signal, sys, time
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
files = []
for name in range(900):
    writer = os.open(f'/mnt/writer/{name}', os.O_RDWR | os.O_CREAT)
    os.ftruncate(writer, 64 << 20)
    reader = os.open(f'/mnt/mapper/{name}', os.O_RDONLY)
    files.append((name, writer, mmap.mmap(reader, 4096, prot=mmap.PROT_READ)))
    files[-1][2].madvise(mmap.MADV_RANDOM)
    os.close(reader)
assert all(mapping[0] == 0 for _, _, mapping in files)
served = [file for file in files if os.path.exists(f'/srv/gfs/a/{file[0]}')]
os.kill(int(sys.argv[1]), signal.SIGSTOP)
try:
    time.sleep(25)
    for _, writer, _ in served:
        os.pwrite(writer, b'x', 0)
    old = [name for name, _, mapping in served if mapping[0] == 0]
    assert not old, old
finally:
    os.kill(int(sys.argv[1]), signal.SIGCONT)
";

#[test]
fn a_stalled_brick_leaves_the_mappings_of_others_current() {
    let wanted = [&needs::LAB[..], &[Need::Program("python3", "python3")]].concat();
    if !needs::met("a_stalled_brick_leaves_the_mappings_of_others_current", &wanted) {
        return;
    }
    cluster::must(started("@a @b").and_then(|lab| {
        ["/mnt/writer", "/mnt/mapper"].iter().try_for_each(|place| cluster::mount_at(&lab, "gfs1", place))?;
        let brick = volume(&lab, "status imap0 @b | awk '/^Brick/ {print $NF}'")?;
        Script::run(&lab, "gfs1", "mappings", BESIDE_A_STALL, brick.trim(), PATIENCE * 2).map(drop)
    }));
}
