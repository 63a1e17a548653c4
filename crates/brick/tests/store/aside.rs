//! Bricks that come into a replica set whose other bricks have the data: nothing that they held is served.

use std::path::{Path, PathBuf};

use mortar_sys::brick_state::{DOUBTS, Joining, is_whole, joining, mark_joining};
use mortar_types::fop::{Mknod, Removexattr, Xattrop, XattropOp};
use mortar_types::keys::{FILLING, INTERNAL_FOP};
use mortar_types::{Context, Dict, Errno, Gfid, Iatt, Pid, Value};

use crate::support::{Brick, bytes, gfid_req};

fn healer() -> Context {
    Context::internal(Pid::SELF_HEAL_DAEMON)
}

/// Creates a file as a heal does: to fill it afterwards (`internal`), or with all its contents.
fn heal_file(brick: &Brick, gfid: Gfid, name: &str, internal: bool) -> Iatt {
    let mut xdata = gfid_req(gfid).expect("a dict");
    if internal {
        xdata.set(INTERNAL_FOP, Value::str("yes"));
    }
    let (parent, mode) = (Gfid::ROOT, 0o100_600);
    let request = Mknod { parent, dev: 0, mode, umask: 0, name: bytes(name), xdata: Some(xdata) };
    brick.call_as(&healer(), request).expect("makes it").stat
}

fn end_filling(brick: &Brick, ctx: &Context) -> Result<(), Errno> {
    let request = Removexattr { gfid: Gfid::ROOT, name: bytes(FILLING), xdata: None };
    brick.call_as(ctx, request).map(drop).map_err(|failure| failure.errno)
}

/// All paths below a directory of `.glusterfs/mortar` that end in `end`.
fn found(brick: &Brick, folder: &str, end: &str) -> Vec<PathBuf> {
    fn walk(dir: &Path, end: &str, into: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            if entry.path().to_string_lossy().ends_with(end) {
                into.push(entry.path());
            }
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                walk(&entry.path(), end, into);
            }
        }
    }
    let mut into = Vec::new();
    walk(&brick.root().join(".glusterfs/mortar").join(folder), end, &mut into);
    into
}

#[test]
fn what_a_joining_brick_held_is_not_served_but_saves_a_heal_the_copying() {
    let Some(brick) = Brick::new() else { return };
    let dir = brick.mkdir(Gfid::ROOT, "d").expect("makes it");
    let old = brick.create(dir, "old", b"old and longer").expect("makes it");
    brick.link(old, Gfid::ROOT, "second name").expect("links it");
    brick.setxattr(old, "user.old", b"1").expect("sets it");
    let small = brick.create(Gfid::ROOT, "small", b"old").expect("makes it");
    assert_eq!(brick.getxattr(Gfid::ROOT, FILLING), Err(Errno::ENODATA));

    mark_joining(brick.root(), Joining::Added).expect("marks it");
    assert_eq!(joining(brick.root()), Some(Joining::Added));
    let brick = brick.reopened();
    assert_eq!(brick.names(Gfid::ROOT), [""; 0]);
    assert_eq!((brick.stat(old), brick.stat(dir)), (Err(Errno::ESTALE), Err(Errno::ESTALE)));
    assert_eq!((joining(brick.root()), is_whole(brick.root())), (None, false));
    assert_eq!(brick.getxattr(Gfid::ROOT, FILLING).as_deref(), Ok(&b"1"[..]));

    let made = heal_file(&brick, old, "new name", true);
    assert_eq!((made.size, made.nlink, made.mode), (14, 1, 0o100_600));
    assert_eq!(brick.read_all(old).as_deref(), Ok(&b"old and longer"[..]), "to be compared by the heal");
    assert_eq!(brick.getxattr(old, "user.old"), Err(Errno::ENODATA));
    assert_eq!(heal_file(&brick, small, "small", false).size, 0);
    let handle = format!("/{small}");
    assert_eq!(found(&brick, "aside", &handle), Vec::<PathBuf>::new(), "it would only take room");

    // The brick is still filling after a restart, and tells its doubts.
    std::fs::write(brick.root().join(DOUBTS), "v-client-1 v-client-2").expect("writes it");
    let brick = brick.reopened();
    assert_eq!(brick.getxattr(Gfid::ROOT, FILLING).as_deref(), Ok(&b"1 v-client-1 v-client-2"[..]));
    assert_eq!(end_filling(&brick, &Context::default()), Err(Errno::EPERM), "only healers know");
    end_filling(&brick, &healer()).expect("it is whole");
    assert!(is_whole(brick.root()) && !brick.root().join(DOUBTS).exists());
    assert_eq!(brick.getxattr(Gfid::ROOT, FILLING), Err(Errno::ENODATA));
    assert_eq!(brick.names(Gfid::ROOT), ["new name", "small"]);
    assert_eq!(found(&brick, "kept", ""), Vec::<PathBuf>::new());
}

#[test]
fn changes_that_nobody_else_has_are_kept_when_the_disk_was_set_back() {
    let Some(brick) = Brick::new() else { return };
    let alone = brick.create(Gfid::ROOT, "alone", b"nobody else has this").expect("makes it");
    let accusation = Dict::new().with("trusted.afr.v-client-1", Value::ptr(vec![0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0]));
    let accuse = || Xattrop { gfid: alone, op: XattropOp::AddArray, dict: Some(accusation.clone()), xdata: None };
    brick.call(accuse()).expect("accuses");

    mark_joining(brick.root(), Joining::SetBack).expect("marks it");
    let brick = brick.reopened();
    assert_eq!(heal_file(&brick, alone, "alone", true).size, 0, "a heal does not overwrite it");
    end_filling(&brick, &healer()).expect("it is whole");
    let kept = found(&brick, "kept", "/alone");
    assert_eq!(kept.len(), 1);
    assert_eq!(std::fs::read(&kept[0]).expect("reads"), b"nobody else has this");
}

#[test]
fn a_start_that_was_interrupted_while_setting_aside_is_finished_by_the_next_one() {
    let Some(brick) = Brick::new() else { return };
    for name in ["a", "b"] {
        brick.create(Gfid::ROOT, name, b"old").expect("makes it");
    }
    mark_joining(brick.root(), Joining::SetBack).expect("marks it");
    let new = brick.root().join(".glusterfs/mortar/aside/new");
    std::fs::create_dir_all(new.join(".glusterfs")).expect("makes it");
    std::fs::rename(brick.root().join("a"), new.join("a")).expect("moves it");
    let brick = brick.reopened();
    assert_eq!(brick.names(Gfid::ROOT), [""; 0]);
    assert_eq!((found(&brick, "aside", "/a").len(), found(&brick, "aside", "/b").len()), (1, 1));
}
