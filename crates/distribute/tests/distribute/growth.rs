//! Subvolumes come and go under a client that works.

use std::collections::BTreeSet;
use std::sync::Arc;

use mortar_distribute::Options;
use mortar_types::fop::{Fsyncdir, Lookup, Mkdir, Mknod, Opendir, Readdirp, Setattr, Setxattr, setattr_valid};
use mortar_types::{Context, Dict, Errno, FopKind, Fops, Gfid, Iatt, TimeFlags, Timespec, Value, keys};

use crate::bricks::{Brick, Client, Volume, many};
use crate::can_run;

const ROOT: Gfid = Gfid::ROOT;

/// Lets the client work with all of the volume's bricks.
fn grow(volume: &Volume, client: &mut Client) {
    for at in client.connections.len()..volume.bricks.len() {
        client.connections.push(volume.bricks[at].connect(&format!("v-client-{at}")));
    }
    let subvolumes = client.connections.iter().map(|connection| Arc::clone(connection) as Arc<dyn Fops>).collect();
    client.layer.reconfigure(subvolumes, Options::default());
}

#[tokio::test]
async fn a_second_subvolume_is_taken_in_while_files_and_listings_are_open() {
    if !can_run() {
        return;
    }
    let mut volume = Volume::new(1);
    let mut client = volume.client();
    let dir = client.mkdir(ROOT, "d").await.unwrap();
    let names = many(30);
    for name in &names {
        client.put(dir, name).await;
    }
    let (gfid, fd) = client.create(dir, "open").await.unwrap();
    client.write((gfid, fd), 0, "before").await.unwrap();
    let listing = client.fop(Opendir { gfid: dir, xdata: None }).await.unwrap().fd;
    let page = client.fop(Readdirp { gfid: dir, fd: listing, offset: 0, size: 500, xdata: None }).await.unwrap();
    assert!(!page.eof);
    volume.bricks.push(Brick::new(1));
    grow(&volume, &mut client);
    client.write((gfid, fd), 6, " after").await.unwrap();
    assert_eq!(client.read((gfid, fd)).await.unwrap(), "before after");
    client.release((gfid, fd)).await;
    let mut listed: BTreeSet<String> =
        page.entries.iter().map(|entry| String::from_utf8(entry.entry.name.to_vec()).unwrap()).collect();
    let rest = client.list_from(dir, listing, page.entries.last().unwrap().entry.offset).await;
    listed.extend(rest);
    assert_eq!(listed.len(), 31, "{listed:?}");
    for name in &names {
        assert_eq!(client.content(dir, name).await.unwrap(), *name);
    }
    // A lookup makes the directory on the new subvolume. Files go there once the layout gives it a part.
    client.lookup(ROOT, "d").await.unwrap();
    assert!(volume.bricks[1].mode("d").is_some());
    assert!(client.layer.fix_layout(&client.ctx, dir).await.unwrap());
    assert!(!client.layer.fix_layout(&client.ctx, dir).await.unwrap());
    for name in &names {
        client.put(dir, &format!("new-{name}")).await;
        assert_eq!(client.content(dir, name).await.unwrap(), *name);
    }
    assert!(std::fs::read_dir(volume.bricks[1].root.join("d")).unwrap().count() > 5);
    assert!(volume.census("d").values().all(|(data, links)| *data == 1 && *links <= 1));
    assert_eq!(client.list(dir).await.len(), 61);
}

#[tokio::test]
async fn a_working_directory_is_made_on_a_new_subvolume_without_a_lookup_of_its_name() {
    if !can_run() {
        return;
    }
    for old in [1, 2] {
        let mut volume = Volume::new(old);
        let first = volume.client();
        let dir = first.mkdir(first.mkdir(ROOT, "above").await.unwrap(), "d").await.unwrap();
        volume.bricks.push(Brick::new(old));
        let decommissioned = (0..old).map(|at| format!("v-client-{at}")).collect();
        // As after a change of the graph, this client knows the directory by its gfid alone.
        let client = volume.client_with(Options { decommissioned, ..Options::default() });
        let new = client.mkdir(dir, "new").await.unwrap();
        assert!(volume.bricks[old].mode("above/d/new").is_some(), "grown from {old}");
        client.put(new, "f").await;
        assert_eq!(volume.where_is("above/d/new/f").0, [old]);
    }
}

/// Takes the last subvolume out, and stops its brick.
fn shrink(client: &mut Client) {
    let removed = client.connections.pop().unwrap();
    let subvolumes = client.connections.iter().map(|connection| Arc::clone(connection) as Arc<dyn Fops>).collect();
    client.layer.reconfigure(subvolumes, Options::default());
    removed.cut();
}

#[tokio::test]
async fn an_open_directory_is_synced_and_listed_on_a_subvolume_that_was_added() {
    if !can_run() {
        return;
    }
    for before in 1..=2 {
        let mut volume = Volume::new(before);
        let mut client = volume.client();
        let dir = client.mkdir(ROOT, "d").await.unwrap();
        let fd = client.fop(Opendir { gfid: dir, xdata: None }).await.unwrap().fd;
        volume.bricks.push(Brick::new(before));
        grow(&volume, &mut client);
        client.lookup(ROOT, "d").await.unwrap();
        assert!(client.layer.fix_layout(&client.ctx, dir).await.unwrap());
        for (number, name) in many(30).iter().enumerate() {
            let made = if number % 2 == 0 { client.mkdir(dir, name).await } else { Ok(client.put(dir, name).await) };
            made.unwrap();
        }
        client.connections[before].cut();
        let unsynced = client.fop(Fsyncdir { gfid: dir, fd, datasync: 0, xdata: None }).await;
        assert_eq!(unsynced.unwrap_err().errno, Errno::ENOTCONN, "the new subvolume has names and is away");
        client.connections[before].mend();
        client.clear_logs();
        client.fop(Fsyncdir { gfid: dir, fd, datasync: 0, xdata: None }).await.unwrap();
        assert!(client.logs().iter().all(|log| log.contains(&"FSYNCDIR")), "{:?}", client.logs());
        assert_eq!(client.list_from(dir, fd, 0).await, many(30));
    }
}

#[tokio::test]
async fn an_open_directory_is_synced_and_listed_without_a_subvolume_that_was_removed() {
    if !can_run() {
        return;
    }
    // The files are made while the layout leaves the last subvolume out, as it does after `remove-brick start`.
    let mut volume = Volume::new(2);
    let mut client = volume.client();
    let dir = client.mkdir(ROOT, "d").await.unwrap();
    for name in many(30) {
        client.put(dir, &name).await;
    }
    volume.bricks.push(Brick::new(2));
    grow(&volume, &mut client);
    client.lookup(ROOT, "d").await.unwrap();
    let fd = client.fop(Opendir { gfid: dir, xdata: None }).await.unwrap().fd;
    let page = client.fop(Readdirp { gfid: dir, fd, offset: 0, size: 500, xdata: None }).await.unwrap();
    assert!(!page.eof);

    shrink(&mut client);
    client.fop(Fsyncdir { gfid: dir, fd, datasync: 0, xdata: None }).await.unwrap();
    let mut listed = client.list_from(dir, fd, page.entries.last().unwrap().entry.offset).await;
    listed.extend(page.entries.iter().map(|entry| String::from_utf8(entry.entry.name.to_vec()).unwrap()));
    listed.retain(|name| !name.starts_with('.'));
    listed.sort();
    assert_eq!(listed, many(30));
    assert_eq!(client.list_from(dir, fd, 0).await, many(30));
}

#[tokio::test]
async fn a_client_with_an_old_layout_is_stopped_by_the_brick() {
    if !can_run() {
        return;
    }
    let mut volume = Volume::new(2);
    let mut old = volume.client();
    let dir = old.mkdir(ROOT, "d").await.unwrap();
    volume.bricks.push(Brick::new(2));
    let new = volume.client();
    new.lookup(ROOT, "d").await.unwrap();
    grow(&volume, &mut old);
    // This client caches the layout from before the fix.
    old.lookup(ROOT, "d").await.unwrap();
    assert!(new.layer.fix_layout(&new.ctx, dir).await.unwrap());
    for name in many(30) {
        old.put(dir, &name).await;
        assert_eq!(new.content(dir, &name).await.unwrap(), name);
    }
    assert!(volume.census("d").values().all(|counts| *counts == (1, 0)), "{:?}", volume.census("d"));
}

#[tokio::test]
async fn names_made_before_a_fix_are_found_after_it_and_settled_directories_trust_again() {
    if !can_run() {
        return;
    }
    let mut volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(ROOT, "d").await.unwrap();
    for name in many(30) {
        client.put(dir, &name).await;
    }
    volume.bricks.push(Brick::new(2));
    let client = volume.client();
    client.lookup(ROOT, "d").await.unwrap();
    client.layer.set_volume_commit(&client.ctx, 0x5000_0001).await.unwrap();
    client.layer.fix_layout(&client.ctx, ROOT).await.unwrap();
    client.layer.fix_layout(&client.ctx, dir).await.unwrap();
    for name in many(30) {
        let located = client.layer.locate(&client.ctx, dir, name.as_bytes()).await.unwrap();
        assert!(located.cached.is_some_and(|cached| cached.name() != "v-client-2"));
        assert_eq!(volume.client().content(dir, &name).await.unwrap(), name);
    }
    assert_eq!(client.list(dir).await, many(30));
    client.layer.settle(&client.ctx, dir, 0x5000_0001).await.unwrap();
    let client = volume.client();
    client.lookup(ROOT, "d").await.unwrap();
    assert!(client.lookup(dir, "none-1").await.is_err());
    client.clear_logs();
    assert!(client.lookup(dir, "none-2").await.is_err());
    assert_eq!(client.logs().concat(), ["LOOKUP"]);
}

#[tokio::test]
async fn a_torn_layout_and_other_damage_are_healed_by_a_lookup() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(3);
    let client = volume.client();
    let dir = client.mkdir(ROOT, "d").await.unwrap();
    client.setxattr(dir, "user.a", "1").await.unwrap();
    client.chmod(dir, 0o750).await.unwrap();
    let flags = rustix::fs::XattrFlags::empty();
    rustix::fs::lsetxattr(volume.bricks[1].root.join("d"), "trusted.glusterfs.dht", b"0123456789abcdef", flags)
        .unwrap();
    let keeper = (0..3).find(|at| volume.bricks[*at].xattr("d", "trusted.glusterfs.dht.mds").is_some()).unwrap();
    let other = (keeper + 1) % 3;
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(volume.bricks[other].root.join("d"), PermissionsExt::from_mode(0o700)).unwrap();
    let fresh = volume.client();
    assert_eq!(fresh.lookup(ROOT, "d").await.unwrap().stat.mode & 0o7777, 0o750);
    assert_eq!(volume.bricks[other].mode("d"), Some(0o750));
    assert!(fresh.layer.layout(&fresh.ctx, dir).await.unwrap().anomalies().none());
    for name in many(9) {
        fresh.put(dir, &name).await;
    }
}

#[tokio::test]
async fn what_lay_on_the_bricks_before_the_volume_is_taken_in() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(3);
    for at in [0, 1] {
        std::fs::create_dir(volume.bricks[at].root.join("d")).unwrap();
        std::fs::write(volume.bricks[at].root.join(format!("d/{at}")), at.to_string()).unwrap();
    }
    // A brick gives no gfid to a younger inode, because its creation may still be running.
    tokio::time::sleep(std::time::Duration::from_millis(2_100)).await;
    let (one, other) = (volume.client(), volume.client());
    let (found, same) = tokio::join!(one.lookup(ROOT, "d"), other.lookup(ROOT, "d"));
    let dir = found.unwrap().stat.gfid;
    assert_eq!(dir, same.unwrap().stat.gfid);
    for brick in &volume.bricks {
        assert_eq!(brick.xattr("d", "trusted.gfid").unwrap(), dir.0);
    }
    for name in ["0", "1"] {
        assert_eq!(one.content(dir, name).await.unwrap(), name);
    }
}

#[tokio::test]
async fn a_directory_keeps_its_times_when_the_volume_grows() {
    if !can_run() {
        return;
    }
    const MADE: Timespec = Timespec::new(1_500_000_000, 1);
    const TOUCHED: Timespec = Timespec::new(1_400_000_000, 2);
    // Bricks keep the times that clients send apart from the file system's.
    for time in [Some(MADE), None] {
        let mut volume = Volume::new(2);
        let mut client = volume.client();
        client.ctx = Context { time, time_flags: TimeFlags(0x1f), ..Context::default() };
        let dir = client.mkdir(ROOT, "d").await.unwrap();
        client.ctx.time_flags = TimeFlags::CTIME;
        let stat = Iatt { mtime: TOUCHED, ..Iatt::default() };
        client.fop(Setattr { gfid: dir, stat, valid: setattr_valid::MTIME, xdata: None }).await.unwrap();
        let before = client.lookup(ROOT, "d").await.unwrap().stat;
        volume.bricks.push(Brick::new(2));
        let after = volume.client().lookup(ROOT, "d").await.unwrap().stat;
        assert!(volume.bricks[2].mode("d").is_some());
        assert_eq!((before.mtime, after.mtime), (TOUCHED, TOUCHED));
        assert!(time.is_none() || after.ctime == before.ctime, "{:?} {:?}", before.ctime, after.ctime);
    }
}

#[tokio::test]
async fn a_lost_part_of_a_layout_is_given_back_to_its_brick() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(4);
    let client = volume.client();
    let ranges = |name: &str| {
        let layouts = volume.bricks.iter().map(|brick| brick.xattr(name, "trusted.glusterfs.dht").unwrap());
        layouts.map(|layout| layout[8..].to_vec()).collect::<Vec<_>>()
    };
    // Several directories, because a layout that is assigned from scratch is the same by chance in one case of four.
    for name in many(8) {
        client.mkdir(ROOT, &name).await.unwrap();
        let before = ranges(&name);
        rustix::fs::lremovexattr(volume.bricks[2].root.join(&name), "trusted.glusterfs.dht").unwrap();
        volume.client().lookup(ROOT, &name).await.unwrap();
        assert_eq!(ranges(&name), before, "{name}");
    }
}

/// The client's cache says that each directory is inside the other, so the chain of parents never reaches the root.
#[tokio::test]
async fn directories_that_another_client_moved_into_each_other_are_looked_up_on_a_new_subvolume() {
    if !can_run() {
        return;
    }
    let mut volume = Volume::new(1);
    let (mut client, other) = (volume.client(), volume.client());
    let outer = client.mkdir(ROOT, "outer").await.unwrap();
    let inner = client.mkdir(outer, "inner").await.unwrap();
    other.rename((outer, "inner"), (ROOT, "inner")).await.unwrap();
    other.rename((ROOT, "outer"), (inner, "outer")).await.unwrap();
    client.lookup(inner, "outer").await.unwrap();
    volume.bricks.push(Brick::new(1));
    grow(&volume, &mut client);
    let by_gfid = |gfid| Lookup { gfid, parent: Gfid::NULL, flags: 0, name: "".into(), xdata: None };
    for gfid in [inner, outer] {
        assert_eq!(client.fop(by_gfid(gfid)).await.unwrap().stat.gfid, gfid);
    }
    client.lookup(ROOT, "inner").await.unwrap();
    client.lookup(inner, "outer").await.unwrap();
    assert!(volume.bricks[1].mode("inner/outer").is_some());
}

/// Clients exclude each other from a name by a lock on its hashed subvolume, so all must use the current layout.
#[tokio::test]
async fn a_client_with_an_old_layout_locks_a_directory_s_name_where_it_belongs_now() {
    if !can_run() {
        return;
    }
    let mut volume = Volume::new(2);
    let mut old = volume.client();
    let mut places = Vec::new();
    for name in many(40) {
        let parent = old.mkdir(ROOT, &name).await.unwrap();
        old.mkdir(parent, &name).await.unwrap();
        places.push((parent, name));
    }
    volume.bricks.push(Brick::new(2));
    grow(&volume, &mut old);
    let new = volume.client();
    for (parent, name) in places {
        old.lookup(ROOT, &name).await.unwrap();
        old.lookup(parent, &name).await.unwrap();
        new.layer.fix_layout(&new.ctx, parent).await.unwrap();
        tokio::task::yield_now().await;
        old.clear_logs();
        old.rmdir(parent, &name).await.unwrap();
        new.put(parent, &name).await;
        let home = volume.where_is(&format!("{name}/{name}")).0[0];
        assert!(old.connections[home].take_kinds().contains(&FopKind::Entrylk), "{name}");
    }
}

/// Two movers meet at a directory: one has made it on the new subvolume, and has yet to give it its owner.
#[tokio::test]
async fn a_directory_keeps_its_owner_whenever_two_heals_of_it_meet() {
    if !can_run() {
        return;
    }
    for step in 0..16 {
        let mut volume = Volume::new(1);
        let old = volume.client();
        let gfid = old.mkdir(ROOT, "user").await.unwrap();
        let stat = Iatt { uid: 96, ..Iatt::default() };
        old.fop(Setattr { gfid, stat, valid: setattr_valid::UID, xdata: None }).await.unwrap();
        volume.bricks.push(Brick::new(1));
        let first = volume.client();
        first.connections[1].cut_after(step);
        drop(first.lookup(ROOT, "user").await);
        assert_eq!(volume.client().lookup(ROOT, "user").await.unwrap().stat.uid, 96, "after step {step}");
    }
}

/// A mover makes a special file at its target without marking the source.
#[tokio::test]
async fn a_fifo_that_is_removed_by_an_old_layout_does_not_stay_at_the_target_of_its_move() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let parent = client.mkdir(ROOT, "d").await.unwrap();
    let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())));
    let fifo = Mknod { parent, dev: 0, mode: 0o010_644, umask: 0, name: "f".into(), xdata };
    client.fop(fifo.clone()).await.unwrap();
    let parts = [1, 0].map(|other| volume.bricks[other].xattr("d", keys::XATTR_DHT).unwrap());
    for (brick, part) in client.connections.iter().zip(parts) {
        let dict = Some(Dict::new().with(keys::XATTR_DHT, Value::ptr(part)));
        brick.call(&client.ctx, Setxattr { gfid: parent, flags: 0, dict, xdata: None }.into()).await.unwrap();
    }
    let target = 1 - volume.where_is("d/f").0[0];
    client.connections[target].call(&client.ctx, fifo.into()).await.unwrap();
    client.unlink(parent, "f").await.unwrap();
    assert_eq!(volume.where_is("d/f"), (vec![], vec![]));
}

#[tokio::test]
async fn new_subvolumes_get_the_modes_and_xattrs_of_the_root_and_of_other_directories() {
    if !can_run() {
        return;
    }
    let xattrs = ["user.a", "trusted.overlay.opaque", "security.NTACL"];
    let mut volume = Volume::new(1);
    let client = volume.client();
    for dir in [ROOT, client.mkdir(ROOT, "d").await.unwrap()] {
        client.chmod(dir, 0o770).await.unwrap();
        for key in xattrs {
            client.setxattr(dir, key, "y").await.unwrap();
        }
    }
    for at in 1..3 {
        volume.bricks.push(Brick::new(at));
        volume.client().lookup(ROOT, "d").await.unwrap();
        for (brick, path) in volume.bricks.iter().flat_map(|brick| [(brick, ""), (brick, "d")]) {
            assert_eq!(brick.mode(path), Some(0o770), "/{path}");
            assert_eq!(xattrs.map(|key| brick.xattr(path, key).is_some()), [true; 3], "/{path}");
        }
    }
}

/// The subvolume may have left the volume while this client stood still, and have a directory that was removed since.
#[tokio::test]
async fn another_directory_on_a_leaving_subvolume_asks_for_the_volfile() {
    if !can_run() {
        return;
    }
    cov_mark::check!(rival_on_a_leaving_subvolume_asks_for_the_volfile);
    let volume = Volume::new(2);
    let mut client =
        volume.client_with(Options { decommissioned: ["v-client-1".to_owned()].into(), ..Options::default() });
    client.lookup(ROOT, "d").await.unwrap_err();
    for connection in &client.connections {
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())));
        let mkdir = Mkdir { parent: ROOT, mode: 0o755, umask: 0, name: "d".into(), xdata };
        connection.call(&client.ctx, mkdir.into()).await.unwrap();
    }
    client.ctx.takes_volfiles = true;
    assert!(client.lookup(ROOT, "d").await.unwrap_err().is_outdated());
}
