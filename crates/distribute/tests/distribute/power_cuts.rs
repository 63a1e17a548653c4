//! Subvolumes that a power cut takes back to different moments.

use std::sync::Arc;

use mortar_logic::distribute::crashed::Crashed;
use mortar_types::fop::{Fsync, Fsyncdir, Mkdir, Mknod, Opendir, Rename, Setxattr, Unlink};
use mortar_types::{Context, Dict, Errno, Fd, Fops, Gfid, Outcome, Remarks, Reply, Request, Value, keys};

use crate::bricks::{Client, Volume, many};
use crate::can_run;

const ROOT: Gfid = Gfid::ROOT;

/// For each of two subvolumes, a free name that belongs there.
async fn homes(volume: &Volume, client: &Client, dir: Gfid, path: &str) -> [String; 2] {
    let mut homes = [None, None];
    for name in many(32) {
        client.put(dir, &name).await;
        let home = volume.where_is(&format!("{path}{name}")).0[0];
        client.unlink(dir, &name).await.unwrap();
        homes[home] = Some(name);
    }
    homes.map(Option::unwrap)
}

/// Changes one brick behind the layer's back.
async fn on(client: &Client, brick: usize, request: impl Into<Request>) {
    client.connections[brick].call(&client.ctx, request.into()).await.unwrap();
}

fn with_gfid(gfid: Gfid) -> Option<Dict> {
    Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)))
}

fn file(name: &str, gfid: Gfid) -> Mknod {
    Mknod { parent: ROOT, dev: 0, mode: 0o100_644, umask: 0, name: name.to_owned().into(), xdata: with_gfid(gfid) }
}

fn directory(name: &str, gfid: Gfid) -> Mkdir {
    Mkdir { parent: ROOT, mode: 0o755, umask: 0, name: name.to_owned().into(), xdata: with_gfid(gfid) }
}

/// Syncs a file, and returns how many directories each brick has synced for it.
async fn sync(client: &Client, gfid: Gfid) -> Vec<usize> {
    client.clear_logs();
    client.fop(Fsync { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: None }).await.unwrap();
    client.logs().iter().map(|log| log.iter().filter(|kind| **kind == "FSYNCDIR").count()).collect()
}

#[tokio::test]
async fn the_sync_of_a_file_reaches_its_new_directory_and_its_link_file_once() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let [top, _] = homes(&volume, &client, ROOT, "").await;
    let dir = client.mkdir(ROOT, &top).await.unwrap();
    let [first, second] = homes(&volume, &client, dir, &format!("{top}/")).await;
    let gfid = client.put(dir, &second).await;
    assert_eq!([sync(&client, gfid).await, sync(&client, gfid).await], [[1, 0], [0, 0]]);
    client.rename((dir, &second), (dir, &first)).await.unwrap();
    assert_eq!([sync(&client, gfid).await, sync(&client, gfid).await], [[1, 0], [0, 0]]);
}

#[tokio::test]
async fn the_sync_of_a_file_makes_its_lost_link_file_again() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let [first, second] = homes(&volume, &client, ROOT, "").await;
    let gfid = client.put(ROOT, &second).await;
    client.rename((ROOT, &second), (ROOT, &first)).await.unwrap();
    on(&client, 0, Unlink { parent: ROOT, name: first.clone().into(), flags: 0, xdata: None }).await;
    sync(&client, gfid).await;
    assert_eq!(volume.where_is(&first), (vec![1], vec![0]));
}

#[tokio::test]
async fn a_file_behind_another_one_of_its_name_is_listed_under_its_own() {
    if !can_run() {
        return;
    }
    for is_marked in [false, true] {
        cov_mark::check!(hidden_file_gets_its_own_name);
        let volume = Volume::new(2);
        let (client, hidden) = (volume.client(), Gfid::random());
        let [name, _] = homes(&volume, &client, ROOT, "").await;
        let (shown, own) = (client.put(ROOT, &name).await, format!("{name}.{hidden}"));
        // A rename that was to replace the file has got no further than its mark.
        if is_marked {
            let mark = Value::ptr([&shown.0[..], &ROOT.0, name.as_bytes()].concat());
            let dict = Some(Dict::new().with("trusted.glusterfs.dht.replaced", mark));
            on(&client, 0, Setxattr { gfid: shown, flags: 0, dict, xdata: None }).await;
        }
        on(&client, 1, file(&name, hidden)).await;
        assert_eq!(client.list(ROOT).await, [name.as_str(), &own]);
        for (name, gfid) in [(name, shown), (own, hidden)] {
            assert_eq!(volume.client().lookup(ROOT, &name).await.unwrap().stat.gfid, gfid);
        }
    }
}

#[tokio::test]
async fn a_directory_whose_two_names_are_both_taken_gets_its_own_with_all_files() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let [first, second] = homes(&volume, &client, ROOT, "").await;
    let dir = client.mkdir(ROOT, &first).await.unwrap();
    for name in many(32) {
        client.put(dir, &name).await;
    }
    let (old_name, new_name) = (first.clone().into(), second.clone().into());
    on(&client, 0, Rename { old_parent: ROOT, new_parent: ROOT, old_name, new_name, xdata: None }).await;
    on(&client, 0, directory(&first, Gfid::random())).await;
    on(&client, 1, directory(&second, Gfid::random())).await;
    let other = volume.client();
    other.lookup(ROOT, &first).await.unwrap();
    assert_eq!(other.lookup(ROOT, &format!("{first}.{dir}")).await.unwrap().stat.gfid, dir);
    assert_eq!((other.list(ROOT).await.len(), other.list(dir).await.len()), (3, 32));
}

#[tokio::test]
async fn a_new_directory_leaves_no_older_one_under_its_name() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let parent = client.mkdir(ROOT, "d").await.unwrap();
    let [name, _] = homes(&volume, &client, parent, "d/").await;
    on(&client, 1, Mkdir { parent, ..directory(&name, Gfid::random()) }).await;
    let made = client.mkdir(parent, &name).await.unwrap();
    assert_eq!(volume.bricks[1].xattr(&format!("d/{name}"), "trusted.gfid").unwrap(), made.0);
}

/// A replica set that has lost power after the removal of `a` and `b`, and lacks both.
struct WithoutRemoved(Arc<dyn Fops>);

#[async_trait::async_trait]
impl Fops for WithoutRemoved {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let is_sync = matches!(request, Request::Fsyncdir(_));
        let mut reply = self.0.call(ctx, request).await?;
        if is_sync {
            Remarks::of_mut(reply.xdata_mut()).still_removed = vec!["a".into(), "b".into()];
        }
        Ok(reply)
    }
}

#[tokio::test]
async fn the_sync_of_a_directory_fails_if_a_removed_file_has_come_back_and_moved() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    volume.bricks.iter().for_each(|brick| brick.set_xattr("", "trusted.glusterfs.dht.commithash", b"7\0"));
    let client = volume.client();
    let mut subvolumes = client.layer.subvolumes();
    subvolumes[0] = Arc::new(WithoutRemoved(Arc::clone(&subvolumes[0])));
    client.layer.reconfigure(subvolumes, client.layer.options());
    let fd = client.fop(Opendir { gfid: ROOT, xdata: None }).await.unwrap().fd;
    let sync = Fsyncdir { gfid: ROOT, fd, datasync: 0, xdata: None };
    client.fop(sync.clone()).await.unwrap();
    on(&client, 1, file("b", Gfid::random())).await;
    assert_eq!(client.fop(sync).await.unwrap_err().errno, Errno::EIO);
}

#[tokio::test]
async fn after_a_crash_files_are_found_without_link_files_until_a_listing_has_made_those() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let parent = client.mkdir(ROOT, "d").await.unwrap();
    let [name, _] = homes(&volume, &client, parent, "d/").await;
    on(&client, 1, Mknod { parent, ..file(&name, Gfid::random()) }).await;
    assert_eq!(volume.client().lookup(parent, &name).await.unwrap_err().errno, Errno::ENOENT);
    on(&client, 1, Setxattr { gfid: parent, flags: 0, dict: Crashed::Healed.added_to(None), xdata: None }).await;
    volume.client().lookup(parent, &name).await.unwrap();
    on(&client, 0, Unlink { parent, name: name.clone().into(), flags: 0, xdata: None }).await;
    volume.client().list(parent).await;
    assert_eq!(volume.bricks[1].xattr("d", keys::XATTR_DHT_CRASHED), Some(vec![0]));
    volume.client().lookup(parent, &name).await.unwrap();
}

#[tokio::test]
async fn a_renamed_directory_is_synced_on_all_subvolumes() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    client.mkdir(ROOT, "a").await.unwrap();
    client.rename((ROOT, "a"), (ROOT, "b")).await.unwrap();
    assert!(client.logs().iter().all(|log| log.contains(&"FSYNCDIR")));
}

#[tokio::test]
async fn a_file_that_an_earlier_rename_has_left_does_not_block_later_ones() {
    if !can_run() {
        return;
    }
    cov_mark::check!(rename_replaces_a_hidden_file);
    let volume = Volume::new(2);
    let client = volume.client();
    let [new, old] = homes(&volume, &client, ROOT, "").await;
    client.put(ROOT, &new).await;
    let gfid = client.put(ROOT, &old).await;
    on(&client, 1, file(&new, Gfid::random())).await;
    client.rename((ROOT, &old), (ROOT, &new)).await.unwrap();
    assert_eq!(volume.client().lookup(ROOT, &new).await.unwrap().stat.gfid, gfid);
}

#[tokio::test]
async fn a_new_name_is_synced_before_the_file_that_it_replaces_goes_on_another_subvolume() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let [first, second] = homes(&volume, &client, ROOT, "").await;
    let steps = |brick: usize| {
        let log = client.logs().swap_remove(brick).into_iter();
        log.filter(|kind| ["LINK", "RENAME", "FSYNCDIR", "UNLINK"].contains(kind)).collect::<Vec<_>>()
    };
    client.put(ROOT, &first).await;
    client.put(ROOT, &second).await;
    client.clear_logs();
    client.rename((ROOT, &second), (ROOT, &first)).await.unwrap();
    assert_eq!(steps(1), ["LINK", "FSYNCDIR", "UNLINK"]);

    // The name now leads through a link file to the second subvolume.
    let dir = client.mkdir(ROOT, "d").await.unwrap();
    let [beside, _] = homes(&volume, &client, dir, "d/").await;
    client.put(dir, &beside).await;
    client.clear_logs();
    client.rename((dir, &beside), (ROOT, &first)).await.unwrap();
    assert_eq!(steps(0), ["RENAME", "FSYNCDIR"]);
}
