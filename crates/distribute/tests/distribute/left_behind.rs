//! Leftovers on a file's former subvolume: from interrupted moves, and inodes that lost their names while open.

use mortar_types::fop::{Fsetattr, Lookup, Mknod, Open, Removexattr, Rename, Rmdir, setattr_valid};
use mortar_types::{Dict, Errno, FopKind, Fops, Gfid, Iatt, Value, keys};

use crate::bricks::{Volume, many};
use crate::can_run;
use crate::migration::{LINKTO, Mover, start};

const ROOT: Gfid = Gfid::ROOT;

impl Mover {
    /// Stops the move when source and target are both real files, and the source is still marked as being copied.
    async fn copy_and_die(&self, name: &str) {
        self.begin(name).await;
        self.copy().await;
        self.set_mode(self.target(), 0o644).await;
        let remove = Removexattr { gfid: self.gfid, name: LINKTO.into(), xdata: None };
        self.brick(self.target()).fop(&self.ctx, remove).await.unwrap();
    }
}

#[tokio::test]
async fn a_removed_file_does_not_come_back_from_a_move_that_was_cut_off() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    client.release((mover.gfid, fd)).await;
    mover.copy_and_die("f").await;
    client.unlink(mover.dir, "f").await.unwrap();
    assert_eq!(volume.where_is("d/f"), (vec![], vec![]));
}

#[tokio::test]
async fn a_file_is_removed_although_its_name_hashes_to_the_source_of_a_move_that_was_cut_off() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    client.release((mover.gfid, fd)).await;
    mover.copy_and_die("f").await;
    let other = volume.client();
    other.lookup(ROOT, "d").await.unwrap();
    other.lookup(mover.dir, "f").await.unwrap();
    other.unlink(mover.dir, "f").await.unwrap();
    assert_eq!(volume.where_is("d/f"), (vec![], vec![]));
}

/// A client that renames the file at the target may not know that the source still has the old name.
#[tokio::test]
async fn a_name_that_a_cut_off_move_left_is_not_found_when_the_file_has_another_by_now() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    client.release((mover.gfid, fd)).await;
    mover.copy_and_die("f").await;
    let there = volume.client();
    assert_eq!(there.list(mover.dir).await, ["f"], "while both have the name");
    let (old_parent, new_parent) = (mover.dir, mover.dir);
    let rename = Rename { old_parent, new_parent, old_name: "f".into(), new_name: "g".into(), xdata: None };
    mover.brick(mover.target()).fop(&mover.ctx, rename).await.unwrap();
    let other = volume.client();
    other.lookup(ROOT, "d").await.unwrap();
    assert_eq!(other.lookup(mover.dir, "f").await.unwrap_err().errno, Errno::ENOENT);
    assert_eq!(other.lookup(mover.dir, "g").await.unwrap().stat.gfid, mover.gfid);
    assert_eq!(other.list(mover.dir).await, ["g"]);
}

#[tokio::test]
async fn a_link_is_made_where_the_file_has_come_although_its_mover_has_died() {
    let Some((volume, client, mover, _fd)) = start().await else { return };
    mover.copy_and_die("f").await;
    client.link(mover.gfid, mover.dir, "l").await.unwrap();
    assert_eq!(volume.where_is("d/l").0, [mover.target()]);
}

#[tokio::test]
async fn a_removal_is_not_acknowledged_while_the_other_end_of_the_move_is_away() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    client.release((mover.gfid, fd)).await;
    mover.copy_and_die("f").await;
    client.connections[mover.target()].cut();
    assert_eq!(client.unlink(mover.dir, "f").await.unwrap_err().errno, Errno::ENOTCONN);
    client.connections[mover.target()].mend();
    client.unlink(mover.dir, "f").await.unwrap();
    assert_eq!(volume.where_is("d/f"), (vec![], vec![]));
}

#[tokio::test]
async fn a_renamed_file_leaves_no_copy_under_its_old_name() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    client.release((mover.gfid, fd)).await;
    mover.copy_and_die("f").await;
    // What is written where the file is now must not be lost.
    let other = volume.client();
    other.lookup(ROOT, "d").await.unwrap();
    let found = other.lookup(mover.dir, "f").await.unwrap().stat.gfid;
    let fd = other.open(found).await.unwrap();
    other.write((found, fd), 0, "X").await.unwrap();
    client.rename((mover.dir, "f"), (mover.dir, "g")).await.unwrap();
    assert_eq!(volume.where_is("d/f"), (vec![], vec![]));
    assert_eq!(volume.where_is("d/g").0, [mover.target()]);
    assert_eq!(volume.client().content(mover.dir, "g").await.unwrap(), "X123456789");
}

#[tokio::test]
async fn a_link_file_that_still_has_contents_is_not_taken_for_the_removed_file() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    client.release((mover.gfid, fd)).await;
    mover.copy_and_die("f").await;
    mover.set_mode(mover.source, 0o1000).await;
    client.unlink(mover.dir, "f").await.unwrap();
    assert_eq!(volume.where_is("d/f"), (vec![], vec![]));
}

#[tokio::test]
async fn what_a_moved_file_left_open_becomes_a_link_file_whatever_its_mode() {
    let Some((volume, client, mover, _fd)) = start().await else { return };
    let old_place = mover.brick(mover.source);
    let fd = old_place.fop(&mover.ctx, Open { gfid: mover.gfid, flags: 2, xdata: None }).await.unwrap().fd;
    mover.move_all_the_way("f").await;
    let stat = Iatt { mode: 0o600, ..Iatt::default() };
    let chmod = Fsetattr { gfid: mover.gfid, fd, stat, valid: setattr_valid::MODE, xdata: None };
    old_place.fop(&mover.ctx, chmod).await.unwrap();
    for name in many(8) {
        client.link(mover.gfid, mover.dir, &name).await.unwrap();
        assert_eq!(volume.where_is(&format!("d/{name}")).0, [mover.target()], "{name}");
    }
}

#[tokio::test]
async fn no_write_is_acknowledged_where_the_file_has_left() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    mover.move_all_the_way("f").await;
    let new_place = &client.connections[mover.target()];
    new_place.cut();
    assert_eq!(client.write((mover.gfid, fd), 0, "X").await.unwrap_err().errno, Errno::ENOTCONN);
    new_place.mend();
    client.write((mover.gfid, fd), 1, "Y").await.unwrap();
    assert_eq!(volume.client().content(mover.dir, "f").await.unwrap(), "0Y23456789");
}

/// Swaps the layout's parts and leaves the files where they are, as fix-layout does.
#[tokio::test]
async fn a_rename_that_finds_no_link_file_to_move_makes_one() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(ROOT, "d").await.unwrap();
    client.put(dir, "f").await;
    let old_place = volume.where_is("d/f").0[0];
    let parts = [0, 1].map(|at: usize| volume.bricks[at].xattr("d", "trusted.glusterfs.dht").unwrap());
    for at in [0, 1] {
        volume.bricks[at].set_xattr("d", "trusted.glusterfs.dht", &parts[1 - at]);
    }
    client.lookup(ROOT, "d").await.unwrap();
    for name in many(8) {
        client.put(dir, &name).await;
    }
    let beside = many(8).into_iter().find(|name| volume.where_is(&format!("d/{name}")).0 == [1 - old_place]);
    let replaced = beside.expect("names spread");
    client.rename((dir, "f"), (dir, &replaced)).await.unwrap();
    assert_eq!(volume.where_is(&format!("d/{replaced}")), (vec![old_place], vec![1 - old_place]));
    assert_eq!(volume.client().content(dir, &replaced).await.unwrap(), "f");
}

/// A lookup by gfid no longer finds the removed file.
#[tokio::test]
async fn an_open_file_that_another_client_removed_can_be_changed_through_its_descriptor() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    volume.client().unlink(mover.dir, "f").await.unwrap();
    let lookup = Lookup { gfid: mover.gfid, parent: Gfid::NULL, flags: 0, name: "".into(), xdata: None };
    assert_eq!(client.fop(lookup).await.unwrap_err().errno, Errno::ENOENT);
    let stat = Iatt { mode: 0o600, ..Iatt::default() };
    let chmod = Fsetattr { gfid: mover.gfid, fd, stat, valid: setattr_valid::MODE, xdata: None };
    assert_eq!(client.fop(chmod).await.unwrap().post.mode & 0o7777, 0o600);
}

/// A client that was cut off in the middle of replacing a directory leaves the replaced one on some subvolumes.
#[tokio::test]
async fn a_replaced_directory_that_was_left_on_a_subvolume_makes_room_for_the_right_one() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(3);
    let client = volume.client();
    client.mkdir(ROOT, "d").await.unwrap();
    let home = (0..3).find(|at| volume.bricks[*at].xattr("d", "trusted.glusterfs.dht.mds").is_some()).unwrap();
    let new = client.mkdir(ROOT, "new").await.unwrap();
    let rename =
        Rename { old_parent: ROOT, new_parent: ROOT, old_name: "new".into(), new_name: "d".into(), xdata: None };
    let at_home: &dyn Fops = &*client.connections[home];
    at_home.fop(&client.ctx, rename).await.unwrap();
    let other = volume.client();
    assert_eq!(other.lookup(ROOT, "d").await.unwrap().stat.gfid, new);
    for name in many(9) {
        other.put(new, &name).await;
    }
    for brick in &volume.bricks {
        assert_eq!(brick.xattr("d", "trusted.gfid").unwrap(), new.0);
    }
}

/// A client that was cut off in the middle of renaming a directory leaves it under its old name on some subvolumes.
#[tokio::test]
async fn a_directory_that_was_moved_on_some_subvolumes_follows_with_its_files() {
    if !can_run() {
        return;
    }
    for first in ["old", "new"] {
        let volume = Volume::new(3);
        let client = volume.client();
        let dir = client.mkdir(ROOT, "old").await.unwrap();
        for name in many(9) {
            client.put(dir, &name).await;
        }
        client.mkdir(ROOT, "new").await.unwrap();
        let home = (0..3).find(|at| volume.bricks[*at].xattr("new", "trusted.glusterfs.dht.mds").is_some()).unwrap();
        client.rmdir(ROOT, "new").await.unwrap();
        let rename =
            Rename { old_parent: ROOT, new_parent: ROOT, old_name: "old".into(), new_name: "new".into(), xdata: None };
        let at_home: &dyn Fops = &*client.connections[home];
        at_home.fop(&client.ctx, rename).await.unwrap();
        let other = volume.client();
        assert_eq!(other.lookup(ROOT, first).await.is_ok(), first == "new", "a directory has one name");
        assert_eq!(other.lookup(ROOT, "new").await.unwrap().stat.gfid, dir);
        let mut found = other.list(dir).await;
        found.sort();
        assert_eq!(found, many(9), "after a lookup of {first}");
        assert_eq!(other.list(ROOT).await, ["new"]);
    }
}

#[tokio::test]
async fn a_replaced_directory_with_files_gets_a_name_of_its_own() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let old = client.mkdir(ROOT, "d").await.unwrap();
    let home = (0..2).find(|at| volume.bricks[*at].xattr("d", "trusted.glusterfs.dht.mds").is_some()).unwrap();
    for name in many(9) {
        client.put(old, &name).await;
        if !volume.where_is(&format!("d/{name}")).0.contains(&(1 - home)) {
            client.unlink(old, &name).await.unwrap();
        }
    }
    let kept = client.list(old).await.len();
    assert!(kept > 0);
    let new = client.mkdir(ROOT, "new").await.unwrap();
    let at_home: &dyn Fops = &*client.connections[home];
    let rename =
        Rename { old_parent: ROOT, new_parent: ROOT, old_name: "new".into(), new_name: "d".into(), xdata: None };
    at_home.fop(&client.ctx, rename).await.unwrap();
    let other = volume.client();
    assert_eq!(other.lookup(ROOT, "d").await.unwrap().stat.gfid, new);
    let beside = format!("d.{old}");
    assert_eq!(other.list(ROOT).await, ["d", &beside]);
    assert_eq!(other.lookup(ROOT, &beside).await.unwrap().stat.gfid, old);
    let names = other.list(old).await;
    assert_eq!(names.len(), kept);
    for name in names {
        other.unlink(old, &name).await.unwrap();
    }
    other.rmdir(ROOT, &beside).await.unwrap();
    other.rmdir(ROOT, "d").await.unwrap();
    assert!(other.list(ROOT).await.is_empty());
}

/// A client that was cut off in the middle of removing directories leaves them where no listing shows them.
#[tokio::test]
async fn directories_that_no_listing_shows_do_not_keep_their_parent() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(3);
    let client = volume.client();
    let outer = client.mkdir(ROOT, "outer").await.unwrap();
    let inner = client.mkdir(outer, "inner").await.unwrap();
    let deep = client.mkdir(inner, "deep").await.unwrap();
    for (path, parent, name) in [("outer/inner/deep", inner, "deep"), ("outer/inner", outer, "inner")] {
        let home = (0..3).find(|at| volume.bricks[*at].xattr(path, "trusted.glusterfs.dht.mds").is_some()).unwrap();
        let at_home: &dyn Fops = &*client.connections[home];
        at_home.fop(&client.ctx, Rmdir { parent, flags: 1, name: name.into(), xdata: None }).await.unwrap();
    }
    let _ = deep;
    let other = volume.client();
    other.lookup(ROOT, "outer").await.unwrap();
    assert!(other.list(outer).await.is_empty());
    other.rmdir(ROOT, "outer").await.unwrap();
    assert!(volume.bricks.iter().all(|brick| brick.mode("outer").is_none()));
}

/// `inner` was removed where its name belongs, and `file` or the directories in it are elsewhere.
#[tokio::test]
async fn what_is_in_an_unlisted_directory_is_shown_if_it_is_a_file_and_goes_if_it_is_a_directory() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    for (outer, has_file) in [("empty", false), ("full", true)] {
        let dir = client.mkdir(ROOT, outer).await.unwrap();
        let inner = client.mkdir(dir, "inner").await.unwrap();
        let path = format!("{outer}/inner");
        let home = (0..2).find(|at| volume.bricks[*at].xattr(&path, "trusted.glusterfs.dht.mds").is_some()).unwrap();
        for name in many(9) {
            client.mkdir(inner, &name).await.unwrap();
        }
        let at_home: &dyn Fops = &*client.connections[home];
        at_home.fop(&client.ctx, Rmdir { parent: dir, flags: 1, name: "inner".into(), xdata: None }).await.unwrap();
        if has_file {
            let elsewhere: &dyn Fops = &*client.connections[1 - home];
            let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())));
            let file = Mknod { parent: inner, dev: 0, mode: 0o100_644, umask: 0, name: "file".into(), xdata };
            elsewhere.fop(&client.ctx, file).await.unwrap();
        }
        let other = volume.client();
        other.lookup(ROOT, outer).await.unwrap();
        if has_file {
            assert_eq!(other.list(dir).await, ["inner"]);
            assert_eq!(other.lookup(dir, "inner").await.unwrap().stat.gfid, inner);
            assert!(other.list(inner).await.contains(&"file".to_owned()));
            assert_eq!(other.rmdir(ROOT, outer).await.unwrap_err().errno, Errno::ENOTEMPTY);
        } else {
            assert!(other.list(dir).await.is_empty());
            other.rmdir(ROOT, outer).await.unwrap();
        }
    }
}

/// As when a brick dies just after a rename: the rename is done, but the client gets no reply.
#[tokio::test]
async fn a_file_is_found_whose_rename_was_done_but_not_answered() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(ROOT, "d").await.unwrap();
    for name in many(9) {
        client.put(ROOT, &name).await;
        let at = &client.connections[volume.where_is(&name).0[0]];
        at.cut_before_answer_to(FopKind::Rename);
        client.rename((ROOT, &name), (dir, &name)).await.unwrap_err();
        at.mend();
        assert_eq!(volume.client().content(dir, &name).await.unwrap(), name);
    }
}

#[tokio::test]
async fn a_file_that_shares_a_directory_s_name_gets_one_of_its_own() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.put(ROOT, "file").await;
    let at = volume.where_is("file").0[0];
    // Names that belong to the other subvolume.
    let dirs: Vec<String> = many(20).iter().map(|name| format!("dir-{name}")).collect();
    let mut taken = None;
    for name in &dirs {
        client.mkdir(ROOT, name).await.unwrap();
        let home = (0..2).find(|at| volume.bricks[*at].xattr(name, "trusted.glusterfs.dht.mds").is_some()).unwrap();
        if home != at {
            taken = Some(name.clone());
            break;
        }
        client.rmdir(ROOT, name).await.unwrap();
    }
    let taken = taken.expect("one of twenty names belongs to the other subvolume");
    let there: &dyn Fops = &*client.connections[at];
    there.fop(&client.ctx, Rmdir { parent: ROOT, flags: 0, name: taken.clone().into(), xdata: None }).await.unwrap();
    let rename = Rename {
        old_parent: ROOT,
        new_parent: ROOT,
        old_name: "file".into(),
        new_name: taken.clone().into(),
        xdata: None,
    };
    there.fop(&client.ctx, rename).await.unwrap();
    let other = volume.client();
    assert!(other.lookup(ROOT, &taken).await.unwrap().stat.is_dir());
    let beside = format!("{taken}.{file}");
    assert_eq!(other.lookup(ROOT, &beside).await.unwrap().stat.gfid, file);
    assert_eq!(volume.client().lookup(ROOT, &beside).await.unwrap().stat.gfid, file);
    other.unlink(ROOT, &beside).await.unwrap();
    other.rmdir(ROOT, &taken).await.unwrap();
    assert!(volume.client().list(ROOT).await.is_empty());
}

#[tokio::test]
async fn a_full_directory_is_refused_without_looking_at_all_that_is_in_it() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(3);
    let client = volume.client();
    let full = client.mkdir(ROOT, "full").await.unwrap();
    for name in many(60) {
        client.mkdir(full, &name).await.unwrap();
    }
    client.clear_logs();
    assert_eq!(client.rmdir(ROOT, "full").await.unwrap_err().errno, Errno::ENOTEMPTY);
    let asked: usize = client.logs().iter().map(Vec::len).sum();
    assert!(asked < 40, "{asked} requests");
}

/// The rmdir must not fail with ENOENT or ESTALE: a mount reports both as ENOENT, which `rm -f` takes for success.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_goes_while_another_client_removes_what_was_left_in_it() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let (client, other) = (volume.client(), volume.client());
    for fops in 1..60 {
        let outer = client.mkdir(ROOT, "outer").await.unwrap();
        let inner = client.mkdir(outer, "inner").await.unwrap();
        client.mkdir(inner, "deep").await.unwrap();
        let is_home = |at: &usize| volume.bricks[*at].xattr("outer/inner", "trusted.glusterfs.dht.mds").is_some();
        let home = (0..2).find(is_home).unwrap();
        let remove_at = |at: usize| {
            let (brick, ctx) = (other.connections[at].clone(), other.ctx.clone());
            let tree = Rmdir { parent: outer, flags: 1, name: "inner".into(), xdata: None };
            async move { drop(brick.call(&ctx, tree.into()).await) }
        };
        remove_at(home).await;
        client.connections[1 - home].interpose(fops, remove_at(1 - home));
        assert_eq!(client.rmdir(ROOT, "outer").await.map(drop), Ok(()), "after {fops} fops");
        assert!(volume.bricks.iter().all(|brick| brick.mode("outer").is_none()));
    }
}

/// The client loses the old file's subvolume at each step of the rename, and never comes back.
#[tokio::test]
async fn a_replaced_file_does_not_return_when_the_new_one_is_removed() {
    if !can_run() {
        return;
    }
    let (volume, mut interrupted) = (Volume::new(2), 0);
    for fops in 0..12 {
        let (client, other, folder) = (volume.client(), volume.client(), format!("d{fops}"));
        let dir = client.mkdir(ROOT, &folder).await.unwrap();
        let files = |name: &str| volume.where_is(&format!("{folder}/{name}")).0;
        for name in many(12) {
            client.put(dir, &name).await;
        }
        let [here, there] =
            [0, 1].map(|at| many(12).into_iter().filter(|name| files(name) == [at]).collect::<Vec<_>>());
        let (name, new, old) = (&here[0], &here[1], &there[0]);
        client.rename((dir, old), (dir, name)).await.unwrap();
        client.connections[1].cut_after(fops);
        let wanted = if client.rename((dir, new), (dir, name)).await.is_ok() { new } else { old };
        client.connections[1].cut();
        interrupted += files(name).len() - 1;
        assert_eq!(&other.content(dir, name).await.unwrap(), wanted, "after {fops} fops");
        other.unlink(dir, name).await.unwrap();
        assert!(!other.list(dir).await.contains(name), "after {fops} fops");
    }
    assert!(interrupted > 0, "no rename has left two files");
}

/// The client loses either subvolume at each step of the rename, and another one first lists, or looks up either name.
#[tokio::test]
async fn a_rename_over_a_file_on_another_subvolume_is_made_wholly_or_not_at_all() {
    if !can_run() {
        return;
    }
    cov_mark::check!(lookup_removes_the_old_name);
    cov_mark::check!(listing_finishes_a_rename);
    let volume = Volume::new(2);
    for case in 0..96 {
        let (client, other, folder) = (volume.client(), volume.client(), format!("d{case}"));
        let dir = client.mkdir(ROOT, &folder).await.unwrap();
        let files = |name: &str| volume.where_is(&format!("{folder}/{name}")).0;
        for name in many(12) {
            client.put(dir, &name).await;
        }
        let [old, new] = [0, 1].map(|at| many(12).into_iter().find(|name| files(name) == [at]).unwrap());
        client.connections[usize::from(case & 1 == 1)].cut_after(case / 6);
        let _ = client.rename((dir, &old), (dir, &new)).await;
        client.connections.iter().for_each(|connection| connection.cut());
        let listed = if case % 3 == 0 { Some(other.list(dir).await) } else { None };
        let _ = other.content(dir, if case % 3 == 1 { &old } else { &new }).await;
        let is_made = files(&old).is_empty();
        assert!(listed.is_none_or(|names| names.contains(&old) != is_made), "case {case}");
        assert_eq!(files(&new), [usize::from(!is_made)], "case {case}");
        assert_eq!(other.content(dir, &new).await.unwrap(), if is_made { old } else { new }, "case {case}");
    }
}

/// Power cuts can leave a directory so that the subvolume of each of its two names has the other one.
#[tokio::test]
async fn a_directory_whose_names_point_to_each_other_keeps_one_with_all_files() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let mut homes = [None, None];
    for name in many(16) {
        client.mkdir(ROOT, &name).await.unwrap();
        let home = usize::from(volume.bricks[1].xattr(&name, keys::XATTR_DHT_MDS).is_some());
        client.rmdir(ROOT, &name).await.unwrap();
        homes[home] = Some(name);
    }
    let [first, second] = homes.map(Option::unwrap);
    let dir = client.mkdir(ROOT, &first).await.unwrap();
    for name in many(9) {
        client.put(dir, &name).await;
    }
    let (old_name, new_name) = (first.clone().into(), second.into());
    let rename = Rename { old_parent: ROOT, new_parent: ROOT, old_name, new_name, xdata: None };
    (&*client.connections[0] as &dyn Fops).fop(&client.ctx, rename).await.unwrap();
    let other = volume.client_with(mortar_distribute::Options { lookup_optimize: false, ..Default::default() });
    assert_eq!(other.lookup(ROOT, &first).await.unwrap().stat.gfid, dir);
    assert_eq!((other.list(ROOT).await, other.list(dir).await.len()), (vec![first], 9));
}
