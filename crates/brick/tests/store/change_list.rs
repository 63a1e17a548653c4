//! A brick that has not ended in order asks for a comparison of what it changed lately.

use std::path::Path;

use mortar_brick::store::StoreOptions;
use mortar_types::Gfid;

use crate::support::{Brick, options, xattrs_on_disk};

fn reopened_as_replica(brick: Brick) -> Brick {
    brick.reopened_as(|root| StoreOptions { lists_changes: true, ..options(root) })
}

/// The directories among `names` that have a dirty mark for all of their names.
fn dirty<'a>(root: &Path, names: &[&'a str]) -> Vec<&'a str> {
    let is_dirty = |name: &&str| {
        let mark = xattrs_on_disk(&root.join(name)).remove("trusted.afr.dirty");
        mark.is_some_and(|mark| mark == [0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0])
    };
    names.iter().copied().filter(is_dirty).collect()
}

#[test]
fn directories_that_changed_before_a_crash_are_marked_and_indexed() {
    let Some(brick) = Brick::new() else { return };
    let names = ["made", "from", "to", "emptied", "quiet"];
    let [made, from, to, emptied, _] = names.map(|name| brick.mkdir(Gfid::ROOT, name).expect("it is new"));
    let removed = brick.mkdir(emptied, "removed").expect("it is new");
    brick.create(from, "f", b"").expect("it is new");
    brick.create(removed, "f", b"").expect("it is new");

    let brick = reopened_as_replica(brick);
    brick.create(made, "f", b"").expect("it is new");
    brick.rename((from, "f"), (to, "f")).expect("it is there");
    brick.unlink(removed, "f").expect("it is there");
    brick.rmdir(emptied, "removed").expect("it is empty");
    assert_eq!(dirty(brick.root(), &names), [""; 0], "a brick that runs marks nothing");

    // The second start finds the list empty, and raises no mark again.
    let brick = reopened_as_replica(reopened_as_replica(brick));
    assert_eq!(dirty(brick.root(), &names), ["made", "from", "to", "emptied"]);
    assert!(brick.root().join(format!(".glusterfs/indices/dirty/{made}")).exists());
}

#[test]
fn a_file_whose_xattrs_changed_before_a_crash_is_marked_for_its_attributes() {
    let Some(brick) = Brick::new() else { return };
    let changed = brick.create(Gfid::ROOT, "changed", b"").expect("it is new");
    brick.create(Gfid::ROOT, "quiet", b"").expect("it is new");
    let brick = reopened_as_replica(brick);
    brick.setxattr(changed, "user.a", b"b").expect("it is there");
    let brick = reopened_as_replica(brick);
    let marks = ["changed", "quiet"].map(|name| xattrs_on_disk(&brick.root().join(name)).remove("trusted.afr.dirty"));
    assert_eq!(marks, [Some(vec![0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0]), None]);
}

#[test]
fn nothing_is_marked_after_an_orderly_end() {
    let Some(brick) = Brick::new() else { return };
    let brick = reopened_as_replica(brick);
    brick.create(Gfid::ROOT, "f", b"").expect("it is new");
    brick.come_to_rest();
    assert_eq!(dirty(reopened_as_replica(brick).root(), &["."]), [""; 0]);
}

/// No heal would take the mark back.
#[test]
fn a_brick_that_is_no_longer_a_replica_marks_nothing() {
    let Some(brick) = Brick::new() else { return };
    let brick = reopened_as_replica(brick);
    brick.create(Gfid::ROOT, "f", b"").expect("it is new");
    assert_eq!(dirty(brick.reopened().root(), &["."]), [""; 0]);
}
