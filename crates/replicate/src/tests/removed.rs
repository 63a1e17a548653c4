//! Names whose creation or removal a brick has missed.

use super::*;
use mortar_fakes::Fault;
use mortar_set::SetLayer as _;

/// A file whose removal the second brick has missed, and a client that has not seen it yet.
async fn removed_while_away(replicas: usize) -> (Volume, Client, Gfid) {
    let volume = Volume::new(replicas);
    let (client, other) = (volume.client(), volume.client());
    let file = client.file("a").await;
    client.release(file).await;
    client.layer.quiesce().await;
    volume.bricks[1].set_up(false);
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    assert!(volume.bricks[1].at(&["a"]).is_some());
    (volume, other, file.0)
}

#[tokio::test(start_paused = true)]
async fn a_removed_file_is_not_found_by_its_gfid_where_a_brick_has_missed_that() {
    for replicas in [2, 3] {
        let (_volume, other, gfid) = removed_while_away(replicas).await;
        let lookup = Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
        assert_eq!(other.fop(lookup).await.unwrap_err().errno, Errno::ENOENT, "{replicas} copies");
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_file_is_not_opened_where_a_brick_has_missed_that() {
    cov_mark::check!(stale_copy_alone_opens_no_removed_file);
    let (_volume, other, gfid) = removed_while_away(2).await;
    assert_eq!(other.open(gfid, 0).await.unwrap_err().errno, Errno::ESTALE);
}

#[tokio::test(start_paused = true)]
async fn a_name_that_a_brick_has_missed_is_counted_although_the_file_has_changed_since() {
    for preferred in 0..2 {
        let volume = Volume::new(2);
        let client = volume.client_with(|options| options.read_subvolume = Some(SubvolId(preferred)));
        let (gfid, _) = client.file("a").await;
        client.layer.quiesce().await;
        volume.bricks[1].set_up(false);
        client.link(gfid, Gfid::ROOT, "b").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[1].set_up(true);
        client.chmod(gfid, 0o600).await.unwrap();
        idle().await;
        let reply = client.fop(Stat { gfid, xdata: None }).await.unwrap();
        assert_eq!(reply.stat.nlink, 2, "read from {preferred}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_its_good_copy_has_removed_is_not_opened_on_the_unhealed_one() {
    cov_mark::check!(good_copies_have_removed_an_opened_file);
    let volume = Volume::new(2);
    let (client, other) = (volume.client(), volume.client());
    let file = client.file("a").await;
    volume.bricks[1].set_up(false);
    client.write(file, 0, "new").await.unwrap();
    client.release(file).await;
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    other.lookup(Gfid::ROOT, "a").await.unwrap();
    let good = volume.bricks[0].connect() as Arc<dyn Fops>;
    good.fop(&client.ctx, Unlink { parent: Gfid::ROOT, name: "a".into(), flags: 0, xdata: None }).await.unwrap();
    assert_eq!(other.open(file.0, 0).await.unwrap_err().errno, Errno::ESTALE);
}

fn mkdir_as(gfid: Gfid) -> Mkdir {
    let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)));
    Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0, name: "d".into(), xdata }
}

#[tokio::test(start_paused = true)]
async fn a_new_name_is_refused_only_if_it_can_be_taken_back() {
    cov_mark::check!(refused_name_cannot_be_taken_back);
    for (rmdir, errno) in [(Fault::None, Errno::EEXIST), (Fault::Fail(Errno::EIO), Errno::EIO)] {
        let volume = Volume::new(2);
        let (client, first) = (volume.client(), volume.bricks[0].connect() as Arc<dyn Fops>);
        first.fop(&client.ctx, mkdir_as(Gfid([7; 16]))).await.unwrap();
        volume.bricks[1].set_plan(move |call| if call.request.kind() == FopKind::Rmdir { rmdir } else { Fault::None });
        assert_eq!(client.fop(mkdir_as(Gfid([8; 16]))).await.unwrap_err().errno, errno);
        assert_eq!(volume.bricks[1].at(&["d"]).is_some(), errno == Errno::EIO);
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_is_made_again_without_a_quorum_accuses_its_former_copy() {
    let volume = Volume::new(3);
    let client = volume.client();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.fop(Rmdir { parent: Gfid::ROOT, flags: 0, name: "d".into(), xdata: None }).await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    volume.bricks[1].set_up(false);
    assert_eq!(client.fop(mkdir_as(dir)).await.unwrap_err().errno, Errno::EIO);
    assert_eq!(volume.counters(2, &["d"], PENDING[0]), "00000001 00000001 00000001");
}

/// The fsync of a file also syncs the directory of its new link, and would wait after ENOTCONN.
#[tokio::test(start_paused = true)]
async fn the_sync_of_a_directory_that_most_copies_lack_says_that_it_is_gone() {
    for (replicas, away, errno) in [(2, 0, Errno::ESTALE), (3, 1, Errno::ESTALE), (2, 1, Errno::ENOTCONN)] {
        let volume = Volume::new(replicas);
        let client = volume.client();
        let gfid = client.mkdir(Gfid::ROOT, "d").await.unwrap();
        let lacks = |kind| if kind == FopKind::Fsyncdir { Fault::Fail(Errno::ENOENT) } else { Fault::None };
        volume.bricks.iter().for_each(|brick| brick.set_plan(move |call| lacks(call.request.kind())));
        volume.bricks[replicas - away..].iter().for_each(|brick| brick.set_up(false));
        let synced = client.fop(Fsyncdir { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: None }).await;
        assert_eq!(synced.unwrap_err().errno, errno, "{away} of {replicas} away");
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_file_is_not_read_from_a_sick_disk_that_has_missed_that() {
    let (volume, other, gfid) = removed_while_away(3).await;
    volume.bricks[1].set_plan(|call| match call.request {
        Request::Getxattr(_) => Fault::Fail(Errno::EIO),
        _ => Fault::None,
    });
    assert_eq!(other.read((gfid, Fd::ANONYMOUS)).await.unwrap_err().errno, Errno::ESTALE);
}

/// The file has moved to another replica set. The stale copy would give the new name to the old contents.
#[tokio::test(start_paused = true)]
async fn a_link_file_does_not_revive_the_file_whose_removal_a_brick_has_missed() {
    for replicas in [2, 3] {
        let (volume, other, gfid) = removed_while_away(replicas).await;
        let xdata = Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)).with(keys::INTERNAL_FOP, Value::str("yes"));
        let (parent, name, xdata) = (Gfid::ROOT, Bytes::from_static(b"b"), Some(xdata));
        other.fop(Mknod { parent, dev: 0, mode: 0o101_000, umask: 0, name, xdata }).await.unwrap();
        assert!(volume.bricks[1].at(&["b"]).is_none(), "{replicas} copies");
        assert_eq!(volume.counters(0, &["b"], PENDING[1]), "00000001 00000001 00000000");
    }
}

/// If the client were cut off after one accusation, the heal would keep both names.
#[tokio::test(start_paused = true)]
async fn a_missed_rename_is_recorded_in_both_directories_at_once() {
    let volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.file("a").await;
    client.layer.quiesce().await;
    let refuses = |kind| if kind == FopKind::Rename { Fault::Fail(Errno::ENOTCONN) } else { Fault::None };
    volume.bricks[1].set_plan(move |call| refuses(call.request.kind()));
    volume.bricks[0].set_delay(|| Duration::from_millis(10));
    let is_accused = |path| volume.counters(0, path, PENDING[1]).ends_with('1');
    let first_accusation = async {
        while !is_accused(&["d"]) {
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
        assert!(is_accused(&[]));
    };
    tokio::join!(client.rename((Gfid::ROOT, "a"), (dir, "b")), first_accusation).0.unwrap();
}
