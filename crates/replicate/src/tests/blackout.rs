//! Syncs after a power cut that the client has survived.

use super::lost::lose_power;
use super::*;
use mortar_set::SetLayer as _;

fn errno<T>(outcome: Outcome<T>) -> Option<Errno> {
    outcome.err().map(|failure| failure.errno)
}

async fn sync_root(client: &Client) -> Option<Errno> {
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    errno(client.fop(Fsyncdir { gfid: Gfid::ROOT, fd, datasync: 0, xdata: None }).await)
}

#[tokio::test(start_paused = true)]
async fn each_open_file_is_told_once_of_a_write_that_all_copies_have_lost() {
    let volume = Volume::new(2);
    let client = volume.client();
    let (synced, file) = (client.file("synced").await, client.file("a").await);
    let other = (file.0, client.open(file.0, 2).await.unwrap());
    client.write(synced, 0, "kept").await.unwrap();
    client.fsync(synced).await.unwrap();
    client.write(file, 0, "lost").await.unwrap();
    lose_power(&volume, &[0, 1]).await;
    assert_eq!(client.read(file).await.unwrap(), "");
    assert_eq!(errno(client.fsync(synced).await), None);
    for open in [file, other] {
        assert_eq!(errno(client.fsync(open).await), Some(Errno::EIO));
        assert_eq!(errno(client.fsync(open).await), None);
    }
    let later = (file.0, client.open(file.0, 2).await.unwrap());
    assert_eq!(errno(client.fsync(later).await), None);
}

#[tokio::test(start_paused = true)]
async fn the_sync_within_a_rename_leaves_a_loss_to_the_application() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.fsync(file).await.unwrap();
    client.write(file, 0, "lost").await.unwrap();
    lose_power(&volume, &[0, 1]).await;
    let xdata = Some(Dict::new().with(keys::INTERNAL_FOP, Value::str("yes")));
    assert_eq!(errno(client.fop(Fsync { gfid: file.0, fd: Fd::ANONYMOUS, datasync: 0, xdata }).await), None);
    let later = (file.0, client.open(file.0, 2).await.unwrap());
    assert_eq!(errno(client.fsync(later).await), Some(Errno::EIO));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_one_copy_has_lost_survives_a_blackout_or_is_reported() {
    for can_sync in [true, false] {
        let volume = Volume::new(2);
        let client = volume.client();
        let file = client.file("a").await;
        client.write(file, 0, "mail").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[1].set_plan(move |call| match call.request.kind() {
            FopKind::Fsyncdir if !can_sync => mortar_fakes::Fault::Fail(Errno::EIO),
            _ => mortar_fakes::Fault::None,
        });
        lose_power(&volume, &[0]).await;
        lose_power(&volume, &[0, 1]).await;
        let seen = (client.read(file).await.unwrap() == "mail", errno(client.fsync(file).await));
        assert_eq!(seen, (can_sync, (!can_sync).then_some(Errno::EIO)));
    }
}

#[tokio::test(start_paused = true)]
async fn servers_that_restart_in_turn_fail_no_sync() {
    for in_turn in [&[0][..], &[0, 1]] {
        let volume = Volume::new(2);
        let client = volume.client();
        let file = client.file("a").await;
        for brick in in_turn {
            lose_power(&volume, &[*brick]).await;
        }
        assert_eq!(errno(client.fsync(file).await), None, "{in_turn:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_sync_of_a_directory_fails_only_if_a_name_is_wrong() {
    for is_lost in [false, true] {
        let volume = Volume::new(2);
        let client = volume.client();
        client.file("removed").await;
        assert_eq!(sync_root(&client).await, None);
        client.unlink(Gfid::ROOT, "removed").await.unwrap();
        client.file("made").await;
        client.layer.quiesce().await;
        // The fake keeps names through a power cut, so the loss is made behind the client's back.
        for brick in volume.bricks.iter().filter(|_| is_lost) {
            let unlink = Unlink { parent: Gfid::ROOT, name: "made".into(), flags: 0, xdata: None };
            (brick.connect() as Arc<dyn Fops>).fop(&Context::default(), unlink).await.unwrap();
        }
        lose_power(&volume, &[0, 1]).await;
        assert_eq!(sync_root(&client).await, is_lost.then_some(Errno::EIO));
        assert_eq!(sync_root(&client).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn the_sync_of_a_directory_waits_a_while_for_the_only_copy_that_made_a_change() {
    for comes_back in [true, false] {
        let volume = Volume::new(2);
        let client = volume.client();
        volume.bricks[0].set_up(false);
        client.mkdir(Gfid::ROOT, "made").await.unwrap();
        volume.bricks[0].set_up(true);
        idle().await;
        volume.bricks[1].set_up(false);
        assert_eq!(sync_root(&client).await, Some(Errno::ENOTCONN), "a mount repeats it");
        volume.bricks[1].set_up(comes_back);
        tokio::time::sleep(crate::missed::AWAITED_FOR).await;
        assert_eq!(sync_root(&client).await, (!comes_back).then_some(Errno::EIO));
        assert_eq!(sync_root(&client).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn the_sync_of_a_directory_does_not_vouch_for_a_file_that_only_the_arbiter_has() {
    for is_back in [true, false] {
        let volume = Volume::new(3);
        let client = volume.client_with(|options| options.arbiter_count = 1);
        volume.bricks[0].set_up(false);
        client.create(Gfid::ROOT, "made").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[0].set_up(true);
        idle().await;
        if is_back {
            // The loss and the heal are made behind the client's back.
            for brick in &volume.bricks[1..] {
                let unlink = Unlink { parent: Gfid::ROOT, name: "made".into(), flags: 0, xdata: None };
                (brick.connect() as Arc<dyn Fops>).fop(&Context::default(), unlink).await.unwrap();
            }
            lose_power(&volume, &[1]).await;
        } else {
            volume.bricks[1].set_up(false);
        }
        assert_eq!(sync_root(&client).await, Some(if is_back { Errno::EIO } else { Errno::ENOTCONN }));
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_reported_although_a_later_write_survives_another_power_cut() {
    let volume = Volume::new(3);
    let client = volume.client();
    let file = client.file("a").await;
    client.fsync(file).await.unwrap();
    client.write(file, 0, "lost").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[2].set_up(false);
    lose_power(&volume, &[0, 1]).await;
    client.write(file, 4, "kept").await.unwrap();
    client.layer.quiesce().await;
    lose_power(&volume, &[1]).await;
    assert_eq!(errno(client.fsync(file).await), Some(Errno::EIO));
}

#[tokio::test(start_paused = true)]
async fn a_create_that_only_opens_a_file_does_not_vouch_for_an_absent_copy() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "unsynced").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(false);
    client.create(Gfid::ROOT, "a").await.unwrap();
    lose_power(&volume, &[1]).await;
    assert!(volume.counters(0, &["a"], PENDING[1]).starts_with("00000001"));
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_reported_after_a_change_of_the_graph() {
    for power_cut in ["before", "while the old layer is quiet", "after"] {
        let volume = Volume::new(2);
        let old = volume.client();
        let file = old.file("a").await;
        old.write(file, 0, "lost").await.unwrap();
        old.layer.quiesce().await;
        if power_cut == "before" {
            lose_power(&volume, &[0, 1]).await;
        }
        let quiet = old.layer.quiesce().await;
        if power_cut == "while the old layer is quiet" {
            lose_power(&volume, &[0, 1]).await;
        }
        let connections = old.layer.children.ids().map(|id| Arc::clone(old.layer.children.get(id))).collect();
        let layer = Replicate::replacing(Some(&old.layer), old.layer.options().clone(), connections);
        let new = Client { fops: Arc::clone(&layer) as Arc<dyn Fops>, layer, ctx: Context::default() };
        drop(quiet);
        if power_cut == "after" {
            lose_power(&volume, &[0, 1]).await;
        }
        tokio::time::sleep(2 * crate::OTHERS_TELL).await;
        let fd = new.open(file.0, 2).await.unwrap();
        assert_eq!(errno(new.fsync((file.0, fd)).await), Some(Errno::EIO), "{power_cut}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_sync_of_a_file_fails_once_if_its_rename_is_lost() {
    let rename = |old: &'static str, new: &'static str| Rename {
        old_parent: Gfid::ROOT,
        new_parent: Gfid::ROOT,
        old_name: old.into(),
        new_name: new.into(),
        xdata: None,
    };
    // The directory remembers 256 names.
    for (is_lost, other_names) in [(false, 0), (true, 0), (false, 300), (true, 300)] {
        let volume = Volume::new(2);
        let client = volume.client();
        for _ in 0..other_names / 2 {
            client.file("other").await;
            client.unlink(Gfid::ROOT, "other").await.unwrap();
        }
        let file = client.file("tmp").await;
        client.fsync(file).await.unwrap();
        client.fop(rename("tmp", "new")).await.unwrap();
        client.layer.quiesce().await;
        for brick in volume.bricks.iter().filter(|_| is_lost) {
            (brick.connect() as Arc<dyn Fops>).fop(&Context::default(), rename("new", "tmp")).await.unwrap();
        }
        lose_power(&volume, &[0, 1]).await;
        assert_eq!(errno(client.fsync(file).await), is_lost.then_some(Errno::EIO));
        assert_eq!(errno(client.fsync(file).await), None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_rename_is_reported_after_the_file_has_moved() {
    for (is_lost, has_left) in [(false, false), (true, false), (false, true), (true, true)] {
        let (from, to) = (Volume::new(2), Volume::new(2));
        let (old, new) = (from.client(), to.client());
        Replicate::introduce(&[&old.layer, &new.layer]);
        let file = old.file("tmp").await;
        old.fsync(file).await.unwrap();
        old.rename((Gfid::ROOT, "tmp"), (Gfid::ROOT, "new")).await.unwrap();
        old.layer.quiesce().await;
        if is_lost {
            from.client().rename((Gfid::ROOT, "new"), (Gfid::ROOT, "tmp")).await.unwrap();
        }
        lose_power(&from, &[0, 1]).await;

        let name = if is_lost { "tmp" } else { "new" }.into();
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(file.0)));
        let moved = Create { parent: Gfid::ROOT, flags: 2, mode: 0o644, umask: 0, name, along: Along::NOTHING, xdata };
        to.client().fop(moved).await.unwrap();
        if has_left {
            Replicate::introduce(&[&new.layer]);
        }
        let file = (file.0, new.open(file.0, 2).await.unwrap());
        assert_eq!(errno(new.fsync(file).await), is_lost.then_some(Errno::EIO), "{has_left}");
        assert_eq!(errno(new.fsync(file).await), None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_was_healed_of_a_change_helps_to_sync_it_without_another() {
    for is_healed in [true, false] {
        let volume = Volume::new(3);
        let client = volume.client();
        volume.bricks[2].set_up(false);
        client.mkdir(Gfid::ROOT, "made").await.unwrap();
        volume.bricks[2].set_up(true);
        idle().await;
        for brick in volume.bricks[..2].iter().filter(|_| is_healed) {
            let dict = Some(Dict::new().with(PENDING[2], Value::ptr([0, 0, -1].map(i32::to_be_bytes).concat())));
            let excuse = Xattrop { gfid: Gfid::ROOT, op: XattropOp::AddArray, dict, xdata: None };
            (brick.connect() as Arc<dyn Fops>).fop(&Context::default(), excuse).await.unwrap();
        }
        volume.bricks[1].set_up(false);
        assert_eq!(sync_root(&client).await, (!is_healed).then_some(Errno::ENOTCONN));
    }
}

#[tokio::test(start_paused = true)]
async fn the_sync_of_a_directory_accuses_a_copy_whose_disk_has_failed() {
    let volume = Volume::new(2);
    let client = volume.client();
    client.mkdir(Gfid::ROOT, "made").await.unwrap();
    volume.bricks[1].set_plan(|_| mortar_fakes::Fault::Fail(Errno::EIO));
    assert_eq!(sync_root(&client).await, None);
    assert_eq!(volume.bricks[0].indexed_names(Gfid::ROOT), ["made"]);
    volume.bricks[0].set_plan(|call| match call.request {
        Request::Fsyncdir(_) => mortar_fakes::Fault::Fail(Errno::EIO),
        _ => mortar_fakes::Fault::None,
    });
    assert_ne!(sync_root(&client).await, None, "no copy has synced");
}

#[tokio::test(start_paused = true)]
async fn a_brick_that_returns_from_a_power_cut_during_a_change_of_the_graph_is_not_read() {
    cov_mark::check!(next_layer_accuses_a_returned_brick);
    let volume = Volume::new(2);
    let children: Vec<_> = volume.bricks.iter().map(|brick| brick.connect() as Arc<dyn Fops>).collect();
    let client_after = |before: Option<&Replicate>| {
        let options = Options::new("v-replicate-0", ["v-client-0", "v-client-1"].map(str::to_owned));
        let options = Options { choose_local: false, read_subvolume: Some(SubvolId(0)), ..options };
        let layer = Replicate::replacing(before, options, children.clone());
        Client { fops: Arc::clone(&layer) as Arc<dyn Fops>, layer, ctx: Context::default() }
    };
    let old = client_after(None);
    let file = old.file("a").await;
    old.fsync(file).await.unwrap();
    old.chmod(file.0, 0o600).await.unwrap();
    old.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    volume.bricks[0].lose_unsynced();
    volume.bricks[0].set_up(true);
    let new = client_after(Some(&old.layer));
    for _ in 0..2 {
        assert_eq!(new.lookup(Gfid::ROOT, "a").await.unwrap().stat.mode & 0o777, 0o600);
        tokio::time::sleep(crate::OTHERS_TELL * 2).await;
    }
}
