//! A brick whose disk was restored to an older state: no client reads the old contents, and a heal overwrites them.

use std::path::Path;
use std::process::Command;

use mortar_heal::entry::Scope;
use mortar_heal::inode;
use mortar_heal::sweep::{Progress, index_sweep};
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_set::SetLayer as _;
use mortar_sys::brick_state::{Joining, mark_joining};
use mortar_types::fop::{Getxattr, Lookup, Xattrop, XattropOp};
use mortar_types::{ChildSet, Context, Errno, Gfid, SubvolMap, keys};

use mortar_fakes::local::{DirectoryBrick, VOLUME_ID};

use crate::bricks::Cluster;
use crate::files::Files;
use crate::scenarios::{assert_healed, heal};
use crate::tree::visible;

/// Longer than what a heal copies without comparing.
const LARGE: usize = 3 << 20;

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
}

/// The second brick's folder is copied, things change, and the copy is put back.
async fn set_back(dir: &Path) -> Cluster {
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.mkdir("d").await.unwrap();
    files.mkdir("d/removed").await.unwrap();
    files.create("c", b"old and longer").await.unwrap();
    files.create("gone", b"x").await.unwrap();
    files.create("d/moves", b"moves").await.unwrap();
    files.create("d/large", &vec![b'a'; LARGE]).await.unwrap();
    files.chmod("c", 0o100_666).await.unwrap();
    cluster.client.replicate.quiesce().await;
    let root = dir.join("brick");
    copy(&cluster.bricks[1].root, &root);
    files.unlink("gone").await.unwrap();
    files.overwrite("c", b"later").await.unwrap();
    files.chmod("c", 0o100_600).await.unwrap();
    files.rmdir("d/removed").await.unwrap();
    files.rename("d/moves", "moved").await.unwrap();
    files.write_at("d/large", 0, b"b").await.unwrap();
    cluster.client.replicate.quiesce().await;
    mark_joining(&root, Joining::SetBack).unwrap();
    let again =
        vec![DirectoryBrick::open(&cluster.bricks[0].root, 0, VOLUME_ID), DirectoryBrick::open(&root, 1, VOLUME_ID)];
    let again = Cluster::over("v", VOLUME_ID, again).keeping(cluster);
    again.accuse(0, 1).await;
    again
}

#[tokio::test]
async fn old_contents_are_never_read_and_never_win() {
    if !crate::can_run() {
        return;
    }
    for takes_compounds in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let cluster = set_back(dir.path()).await;
        if takes_compounds {
            cluster.healer.iter().for_each(|connection| connection.take_compounds());
        }
        let truth = visible(&cluster.bricks[0].root);
        let files = Files(&cluster.client.top);
        assert_eq!(files.read("c").await.as_deref(), Ok(&b"later"[..]));
        assert_eq!(files.read("gone").await, Err(Errno::ENOENT));
        heal(&cluster).await;
        assert_healed(&cluster);
        assert_eq!(visible(&cluster.bricks[0].root), truth, "the good copy is as it was");
    }
}

/// Most of a large file is the same, and need not be written again.
#[tokio::test]
async fn what_the_brick_still_has_is_compared_and_not_copied() {
    if !crate::can_run() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = set_back(dir.path()).await;
    cluster.healer[1].take_log();
    heal(&cluster).await;
    assert_healed(&cluster);
    let writes = cluster.healer[1].take_log().into_iter().filter(|kind| *kind == "WRITE").count();
    // The first block of the large file, and each small one.
    assert!(writes <= 3, "{writes} writes");
}

#[tokio::test]
async fn a_client_sees_a_brick_that_is_being_filled_as_one_that_misses_everything() {
    if !crate::can_run() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = set_back(dir.path()).await;
    let ctx = Context::default();
    let brick = &cluster.client.connections[1];
    let lookup = Lookup { gfid: Gfid::NULL, parent: Gfid::ROOT, flags: 0, name: "c".into(), xdata: None };
    let found = mortar_types::Fops::call(&**brick, &ctx, lookup.into()).await;
    assert_eq!(found.map_err(|failure| failure.errno).err(), Some(Errno::ENOENT));
    let filling = Getxattr { gfid: Gfid::ROOT, name: Some(keys::FILLING.into()), xdata: None };
    assert!(mortar_types::Fops::call(&**brick, &ctx, filling.into()).await.is_ok());
}

/// The dirty mark of a new brick's root makes the heal follow one of the two good copies.
#[tokio::test]
async fn the_filling_goes_on_from_the_second_copy_if_the_first_is_lost() {
    if !crate::can_run() {
        return;
    }
    let pair = Cluster::new(2);
    Files(&pair.client.top).mkdir("d").await.unwrap();
    Files(&pair.client.top).create("d/mail", b"text").await.unwrap();
    pair.client.replicate.quiesce().await;
    let (first, second) = (&pair.bricks[0].root, &pair.bricks[1].root);
    let bricks = vec![
        DirectoryBrick::open(first, 0, VOLUME_ID),
        DirectoryBrick::open(second, 1, VOLUME_ID),
        DirectoryBrick::new(2),
    ];
    let cluster = Cluster::over("v", VOLUME_ID, bricks).keeping(pair);
    cluster.accuse(0, 2).await;
    cluster.accuse(1, 2).await;
    let dirty = Changelog::in_slot(Slot::Entry, 1);
    let dict = Some(cluster.set().keys.xattrop(&SubvolMap::filled(3, Changelog::CLEAN), dirty));
    let mark = Xattrop { gfid: Gfid::ROOT, op: XattropOp::AddArray, dict, xdata: None };
    mortar_types::Fops::call(&*cluster.healer[2], &Context::default(), mark.into()).await.unwrap();
    inode::heal(&cluster.set(), Gfid::ROOT, Scope::Changed).await.unwrap();
    cluster.healer[0].cut();
    index_sweep(&cluster.set(), ChildSet::all(3), &Progress::default()).await.unwrap();
    assert_eq!(std::fs::read(cluster.bricks[2].root.join("d/mail")).ok().as_deref(), Some(&b"text"[..]));
}
