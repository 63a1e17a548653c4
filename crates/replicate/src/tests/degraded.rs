//! With children missing: how the others record it, and which copies may still be read.

use super::*;
use mortar_fakes::Fault;
use mortar_set::SetLayer as _;

/// A volume whose second brick is down, after `prepare` ran with both up.
async fn degraded<T>(prepare: impl AsyncFnOnce(&Client) -> T) -> (Volume, Client, T) {
    let volume = Volume::new(2);
    let client = volume.client();
    let prepared = prepare(&client).await;
    client.layer.quiesce().await;
    volume.bricks[1].set_up(false);
    volume.clear_logs();
    (volume, client, prepared)
}

fn pending(volume: &Volume, path: &[&str]) -> String {
    volume.counters(0, path, PENDING[1])
}

#[tokio::test(start_paused = true)]
async fn an_overwritten_file_has_two_data_counts() {
    let (volume, client, (gfid, _)) = degraded(async |client| client.file("a").await).await;
    let fd = client.open(gfid, 0o1002).await.unwrap();
    client.write((gfid, fd), 0, "new").await.unwrap();
    assert_eq!(pending(&volume, &["a"]), "00000002 00000000 00000000");
    idle().await;
    assert_eq!(pending(&volume, &["a"]), "00000002 00000000 00000000");
    assert_eq!(volume.counters(0, &["a"], "trusted.afr.dirty"), "00000000 00000000 00000000");
}

async fn create_as(client: &Client, name: &'static str, gfid: Gfid) -> CreateReply {
    let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)));
    let (parent, along) = (Gfid::ROOT, Along::NOTHING);
    client.fop(Create { parent, flags: 2, mode: 0o644, umask: 0, name: name.into(), along, xdata }).await.unwrap()
}

/// The absent copy may be the only good one, and an accusation would split the file.
#[tokio::test(start_paused = true)]
async fn a_create_that_only_opens_a_file_accuses_no_copy_of_missing_it() {
    let (volume, client, _) = degraded(async |client| client.file("old").await).await;
    for (name, is_new) in [("old", false), ("new", true)] {
        create_as(&client, name, Gfid::random()).await;
        assert_eq!(pending(&volume, &[name]).starts_with("00000001 00000001"), is_new, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_create_that_only_opens_a_file_believes_no_stale_copy() {
    for (stale, is_repeat) in [(0, false), (1, false), (0, true), (1, true)] {
        let volume = Volume::new(2);
        let writer = volume.client();
        let file = writer.file("a").await;
        writer.layer.quiesce().await;
        volume.bricks[stale].set_up(false);
        writer.write(file, 0, "new").await.unwrap();
        writer.layer.quiesce().await;
        volume.bricks[stale].set_up(true);
        let late = volume.client_with(|options| options.read_subvolume = Some(SubvolId(stale)));
        let asked = if is_repeat { file.0 } else { Gfid::random() };
        let opened = create_as(&late, "a", asked).await;
        assert_eq!(late.read((file.0, opened.fd)).await.unwrap(), "new");
        assert_eq!(opened.stat.size, 3);
    }
}

#[tokio::test(start_paused = true)]
async fn no_copy_keeps_a_new_file_after_enospc() {
    for (third, errno) in [(Fault::None, Errno::ENOSPC), (Fault::Die, Errno::ENOTCONN)] {
        let volume = Volume::new(3);
        let client = volume.client();
        for (brick, fault) in volume.bricks.iter().zip([Fault::Fail(Errno::ENOSPC), Fault::Fail(Errno::ENOSPC), third])
        {
            brick.set_plan(move |call| if call.request.kind() == FopKind::Create { fault } else { Fault::None });
        }
        assert_eq!(client.create(Gfid::ROOT, "a").await.unwrap_err().errno, errno);
        assert!(errno != Errno::ENOSPC || volume.bricks[2].at(&["a"]).is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_writes_counts_once() {
    let (volume, client, file) = degraded(async |client| client.file("a").await).await;
    for at in 0..5 {
        client.write(file, at, "x").await.unwrap();
    }
    assert_eq!(pending(&volume, &["a"]), "00000001 00000000 00000000");
}

#[tokio::test(start_paused = true)]
async fn changed_attributes_count_each() {
    let (volume, client, (gfid, _)) = degraded(async |client| client.file("a").await).await;
    client.chmod(gfid, 0o600).await.unwrap();
    client.setxattr(gfid, "user.x").await.unwrap();
    assert_eq!(pending(&volume, &["a"]), "00000000 00000002 00000000");
    assert_eq!(volume.counters(0, &["a"], "trusted.afr.dirty"), "00000000 00000000 00000000");
}

#[tokio::test(start_paused = true)]
async fn a_new_file_with_data_is_marked_as_missing_altogether() {
    let (volume, client, ()) = degraded(async |client| {
        client.file("a").await;
    })
    .await;
    let file = client.file("b").await;
    client.write(file, 0, "data").await.unwrap();
    assert_eq!(pending(&volume, &["b"]), "00000002 00000001 00000000");
    assert_eq!(pending(&volume, &[]), "00000000 00000000 00000001");
    assert_eq!(volume.counters(0, &[], "trusted.afr.dirty"), "00000000 00000000 00000000");
    assert_eq!(volume.bricks[0].indexed_names(Gfid::ROOT), ["b"]);
}

#[tokio::test(start_paused = true)]
async fn fifos_symlinks_and_links_are_marked_as_on_real_bricks() {
    let (volume, client, (old, _)) = degraded(async |client| client.file("old").await).await;
    let parent = Gfid::ROOT;
    let (fifo, symlink) = (Bytes::from_static(b"fifo"), Bytes::from_static(b"symlink"));
    client.fop(Mknod { parent, dev: 0, mode: 0o010_644, umask: 0, name: fifo, xdata: None }).await.unwrap();
    let target = Bytes::from_static(b"x");
    client.fop(Symlink { parent, name: symlink, umask: 0, target, xdata: None }).await.unwrap();
    client.link(old, parent, "link").await.unwrap();
    assert_eq!(pending(&volume, &["fifo"]), "00000000 00000001 00000000");
    assert_eq!(pending(&volume, &["symlink"]), "-");
    assert_eq!(pending(&volume, &["link"]), "-");
    assert_eq!(pending(&volume, &[]), "00000000 00000000 00000003");
}

#[tokio::test(start_paused = true)]
async fn a_new_directory_with_a_file_asks_for_a_full_crawl() {
    let (volume, client, ()) = degraded(async |client| {
        client.file("a").await;
    })
    .await;
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.create(dir, "x").await.unwrap();
    assert_eq!(pending(&volume, &["d"]), "00000001 00000001 00000002");
}

#[tokio::test(start_paused = true)]
async fn a_rename_counts_once_on_each_parent() {
    let (volume, client, dir) = degraded(async |client| {
        client.file("a").await;
        client.mkdir(Gfid::ROOT, "d").await.unwrap()
    })
    .await;
    client.rename((Gfid::ROOT, "a"), (dir, "b")).await.unwrap();
    assert_eq!(pending(&volume, &[]), "00000000 00000000 00000001");
    assert_eq!(pending(&volume, &["d"]), "00000000 00000000 00000001");
}

#[tokio::test(start_paused = true)]
async fn a_refused_change_accuses_nobody() {
    let (volume, client, ()) = degraded(async |client| {
        client.file("a").await;
    })
    .await;
    assert_eq!(client.mkdir(Gfid::ROOT, "a").await.unwrap_err().errno, Errno::EEXIST);
    assert_eq!(volume.counters(0, &[], PENDING[1]), "-");
    assert_eq!(volume.counters(0, &[], "trusted.afr.dirty"), "00000000 00000000 00000000");
}

#[tokio::test(start_paused = true)]
async fn a_child_that_dies_in_a_write_is_accused_before_the_caller_hears() {
    for fault in [Fault::Die, Fault::DieAfter] {
        let volume = Volume::new(2);
        let client = volume.client();
        let file = client.file("a").await;
        client.write(file, 0, "one").await.unwrap();
        volume.bricks[1].set_plan(move |call| if call.request.kind() == FopKind::Write { fault } else { Fault::None });
        client.write(file, 3, "two").await.unwrap();
        assert_eq!(pending(&volume, &["a"]), "00000001 00000000 00000000");
        idle().await;
        assert_eq!(volume.counters(0, &["a"], "trusted.afr.dirty"), "00000000 00000000 00000000");
        assert_eq!(client.read(file).await.unwrap(), "onetwo");
    }
}

#[tokio::test(start_paused = true)]
async fn a_child_that_dies_in_a_create_is_accused_before_the_caller_hears() {
    let volume = Volume::new(2);
    let client = volume.client();
    client.file("a").await;
    volume.bricks[0].set_plan(|call| if call.request.kind() == FopKind::Create { Fault::Die } else { Fault::None });
    client.create(Gfid::ROOT, "b").await.unwrap();
    assert_eq!(volume.counters(1, &[], PENDING[0]), "00000000 00000000 00000001");
    assert_eq!(volume.counters(1, &["b"], PENDING[0]), "00000001 00000001 00000000");
}

#[tokio::test(start_paused = true)]
async fn a_child_lost_with_unflushed_data_is_accused_at_the_end_of_the_burst() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "one").await.unwrap();
    volume.bricks[1].set_up(false);
    idle().await;
    assert_eq!(pending(&volume, &["a"]), "00000001 00000000 00000000");
    assert_eq!(volume.counters(0, &["a"], "trusted.afr.dirty"), "00000000 00000000 00000000");
}

/// As when a server is cut off with a client on it.
#[tokio::test(start_paused = true)]
async fn a_client_that_is_left_with_one_of_three_copies_accuses_nobody() {
    let volume = Volume::new(3);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "one").await.unwrap();
    volume.bricks[1..].iter().for_each(|brick| brick.set_up(false));
    idle().await;
    assert_eq!(volume.counters(0, &["a"], "trusted.afr.dirty"), "00000001 00000000 00000000");

    volume.bricks[0].set_up(false);
    volume.bricks[1..].iter().for_each(|brick| brick.set_up(true));
    let other = volume.client();
    other.write((file.0, other.open(file.0, 2).await.unwrap()), 0, "two").await.unwrap();
    other.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    assert_eq!(volume.client().read((file.0, Fd::ANONYMOUS)).await.unwrap(), "two");
}

#[tokio::test(start_paused = true)]
async fn an_accusation_that_no_quorum_has_recorded_does_not_stop_the_last_good_copy() {
    for is_arbiter_up in [true, false] {
        let volume = Volume::new(3);
        let client = || volume.client_with(|options| options.arbiter_count = 1);
        let (first, one) = (client(), Bytes::from_static(&[0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0]));
        let file = first.file("a").await;
        first.write(file, 0, "one").await.unwrap();
        first.layer.quiesce().await;
        for (accuser, accused) in [(0, 1), (1, 0), (2, 0)] {
            volume.bricks[accuser].plant_xattr(file.0, PENDING[accused], one.clone());
        }
        // While it is away, the arbiter may be the second accuser.
        volume.bricks[2].set_up(is_arbiter_up);
        let (client, file) = (client(), (file.0, Fd::ANONYMOUS));
        assert_eq!(client.write(file, 0, "two").await.is_ok(), is_arbiter_up);
        assert_eq!(client.read(file).await.ok(), is_arbiter_up.then(|| "two".to_owned()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_fsync_accuses_its_child() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "one").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1]
        .set_plan(|call| if call.request.kind() == FopKind::Fsync { Fault::Fail(Errno::EIO) } else { Fault::None });
    client.fsync(file).await.unwrap();
    assert_eq!(pending(&volume, &["a"]), "00000001 00000000 00000000");
}

#[tokio::test(start_paused = true)]
async fn what_fsync_acknowledged_survives_a_power_cut_of_all() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "mail").await.unwrap();
    client.fsync(file).await.unwrap();
    for brick in &volume.bricks {
        brick.set_up(false);
        brick.lose_unsynced();
        brick.set_up(true);
    }
    let again = volume.client();
    let file = (file.0, again.open(file.0, 0).await.unwrap());
    assert_eq!(again.read(file).await.unwrap(), "mail");
}

#[tokio::test(start_paused = true)]
async fn an_accused_child_is_never_read() {
    let (volume, client, file) = degraded(async |client| {
        let file = client.file("a").await;
        client.write(file, 0, "old").await.unwrap();
        file
    })
    .await;
    client.write(file, 0, "new").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    for reader in [&client, &volume.client_with(|options| options.read_subvolume = Some(SubvolId(1)))] {
        let file = (file.0, reader.open(file.0, 0).await.unwrap());
        assert_eq!(reader.read(file).await.unwrap(), "new");
    }
    volume.bricks[0].set_up(false);
    let stale = volume.client();
    volume.bricks[0].set_up(true);
    assert_eq!(stale.read((file.0, Fd::ANONYMOUS)).await.unwrap(), "new");
}

#[tokio::test(start_paused = true)]
async fn mutual_accusation_can_be_looked_at_but_not_opened() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "x").await.unwrap();
    client.layer.quiesce().await;
    let one = Bytes::from_static(&[0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0]);
    volume.bricks[0].plant_xattr(file.0, PENDING[1], one.clone());
    volume.bricks[1].plant_xattr(file.0, PENDING[0], one);
    let other = volume.client();
    assert_eq!(other.lookup(Gfid::ROOT, "a").await.unwrap().stat.size, 1);
    assert_eq!(other.open(file.0, 0).await.unwrap_err().errno, Errno::EIO);
    assert_eq!(other.truncate(file.0, 0).await.unwrap_err().errno, Errno::EIO);
}

#[tokio::test(start_paused = true)]
async fn a_stale_copy_alone_takes_no_writes() {
    let (volume, client, file) = degraded(async |client| client.file("a").await).await;
    client.write(file, 0, "new").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    client.lookup(Gfid::ROOT, "a").await.unwrap();
    volume.bricks[0].set_plan(|call| if call.request.kind() == FopKind::Write { Fault::Die } else { Fault::None });
    assert!(client.write(file, 0, "bad").await.is_err());
    assert_eq!(volume.counters(1, &["a"], PENDING[0]), "-", "must not accuse the only good copy");
}

#[tokio::test(start_paused = true)]
async fn with_all_children_down_everything_says_so() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    for brick in &volume.bricks {
        brick.set_up(false);
    }
    assert_eq!(client.write(file, 0, "x").await.unwrap_err().errno, Errno::ENOTCONN);
    assert_eq!(client.read(file).await.unwrap_err().errno, Errno::ENOTCONN);
    assert_eq!(client.create(Gfid::ROOT, "b").await.unwrap_err().errno, Errno::ENOTCONN);
    assert_eq!(client.lookup(Gfid::ROOT, "a").await.unwrap_err().errno, Errno::ENOTCONN);
    assert!(!client.layer.is_up());
}

#[tokio::test(start_paused = true)]
async fn quorum_lost_stops_writes_and_reads() {
    let volume = Volume::new(3);
    let client = volume.client();
    let file = client.file("a").await;
    volume.bricks[2].set_up(false);
    client.write(file, 0, "ok").await.unwrap();
    volume.bricks[1].set_up(false);
    assert_eq!(client.write(file, 0, "no").await.unwrap_err().errno, Errno::ENOTCONN);
    assert_eq!(client.read(file).await.unwrap_err().errno, Errno::ENOTCONN);
}

/// After ESTALE, a write that was answered would be given up and not sent again.
#[tokio::test(start_paused = true)]
async fn a_file_that_one_copy_has_missed_is_not_gone_while_another_is_away() {
    let volume = Volume::new(3);
    let client = volume.client();
    volume.bricks[1].set_up(false);
    let file = client.file("a").await;
    volume.bricks[1].set_up(true);
    idle().await;
    volume.bricks[2].set_up(false);
    assert_eq!(client.write(file, 0, "no").await.unwrap_err().errno, Errno::ENOTCONN);
}

#[tokio::test(start_paused = true)]
async fn quorum_lost_in_a_create_leaves_the_dirty_mark() {
    let volume = Volume::new(3);
    let client = volume.client();
    for brick in &volume.bricks[1..] {
        brick.set_plan(
            |call| if call.request.kind() == FopKind::Create { Fault::Fail(Errno::ENOSPC) } else { Fault::None },
        );
    }
    assert_eq!(client.create(Gfid::ROOT, "a").await.unwrap_err().errno, Errno::ENOSPC);
    assert_eq!(volume.counters(0, &[], "trusted.afr.dirty"), "00000000 00000000 00000001");
}

#[tokio::test(start_paused = true)]
async fn a_removed_name_does_not_come_back_with_its_brick() {
    let (volume, client, ()) = degraded(async |client| {
        client.file("a").await;
    })
    .await;
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    for reader in [&client, &volume.client()] {
        assert_eq!(reader.lookup(Gfid::ROOT, "a").await.unwrap_err().errno, Errno::ENOENT);
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_is_opened_late_where_its_brick_came_late() {
    let (volume, client, gfid) = degraded(async |client| client.file("a").await.0).await;
    let fd = client.open(gfid, 2).await.unwrap();
    volume.bricks[1].set_up(true);
    client.write((gfid, fd), 0, "both").await.unwrap();
    assert_eq!(volume.bricks[1].at(&["a"]).unwrap().data, b"both");
    client.layer.quiesce().await;
    volume.assert_clean(&[&["a"]]);
}

#[tokio::test(start_paused = true)]
async fn the_layer_waits_for_children_that_are_still_connecting() {
    let volume = Volume::new(2);
    volume.bricks[1].set_up(false);
    let client = volume.client();
    let brick = Arc::clone(&volume.bricks[1]);
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(100)).await;
        brick.set_up(true);
    });
    client.file("a").await;
    assert!(volume.bricks[1].at(&["a"]).is_some());
    assert_eq!(volume.counters(0, &[], PENDING[1]), "-");
}

#[tokio::test(start_paused = true)]
async fn two_gfids_under_one_name_are_refused_and_reported() {
    #[derive(Default)]
    struct Hook(parking_lot::Mutex<Vec<Bytes>>);
    impl crate::HealHook for Hook {
        fn suspect(&self, _gfid: Gfid, _parent: Gfid, name: &Bytes) {
            self.0.lock().push(name.clone());
        }
    }
    let volume = with_two_files_under_one_name().await;
    let client = volume.client();
    let hook = Arc::new(Hook::default());
    client.layer.set_heal_hook(Arc::clone(&hook) as _);
    assert_eq!(client.lookup(Gfid::ROOT, "a").await.unwrap_err().errno, Errno::EIO);
    assert!(hook.0.lock().contains(&Bytes::from_static(b"a")));
}

#[tokio::test(start_paused = true)]
async fn after_an_outage_of_all_the_first_one_back_is_not_alone() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.layer.quiesce().await;
    for brick in &volume.bricks {
        brick.set_up(false);
    }
    volume.bricks[0].set_up(true);
    let brick = Arc::clone(&volume.bricks[1]);
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(50)).await;
        brick.set_up(true);
    });
    client.write(file, 0, "x").await.unwrap();
    client.layer.quiesce().await;
    volume.assert_clean(&[&["a"]]);
}

#[tokio::test(start_paused = true)]
async fn a_listing_goes_on_when_its_child_dies() {
    let volume = Volume::new(2);
    let client = volume.client();
    for name in ["a", "b", "c", "d"] {
        client.file(name).await;
    }
    client.layer.quiesce().await;
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    let list = async |offset| {
        // Room for two entries.
        let size = 2 * (200 + 1);
        client.fop(Readdirp { gfid: Gfid::ROOT, fd, offset, size, xdata: None }).await.unwrap().entries
    };
    volume.clear_logs();
    let first = list(0).await;
    let lister = volume.kinds().iter().position(|kinds| kinds.contains(&"READDIRP")).unwrap();
    volume.bricks[lister].set_up(false);
    let mut names: Vec<_> = first.iter().map(|entry| entry.entry.name.clone()).collect();
    let mut offset = first.last().unwrap().entry.offset;
    assert_eq!(names.len(), 2);
    loop {
        let page = list(offset).await;
        let Some(last) = page.last() else { break };
        offset = last.entry.offset;
        names.extend(page.iter().map(|entry| entry.entry.name.clone()));
    }
    assert_eq!(names, ["a", "b", "c", "d"]);
}

/// Both copies of the root are right again, but the client still remembers the second as one that missed a name.
async fn healed_unnoticed() -> (Volume, Client) {
    let (volume, client, ()) = degraded(async |client| {
        client.file("a").await;
    })
    .await;
    client.create(Gfid::ROOT, "b").await.unwrap();
    volume.bricks[1].set_up(true);
    let root = Lookup { gfid: Gfid::ROOT, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
    client.fop(root).await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].plant_xattr(Gfid::ROOT, PENDING[1], Bytes::from_static(&[0; 12]));
    (volume, client)
}

fn dies_of(volume: &Volume, wanted: FopKind) {
    volume.bricks[0].set_plan(move |call| if call.request.kind() == wanted { Fault::Die } else { Fault::None });
}

#[tokio::test(start_paused = true)]
async fn a_healed_copy_takes_over_in_the_middle_of_a_rename() {
    let (volume, client) = healed_unnoticed().await;
    dies_of(&volume, FopKind::Rename);
    client.rename((Gfid::ROOT, "a"), (Gfid::ROOT, "c")).await.unwrap();
    assert!(volume.bricks[1].at(&["c"]).is_some());
    assert_eq!(volume.counters(1, &[], PENDING[0]), "00000000 00000000 00000002");
}

#[tokio::test(start_paused = true)]
async fn a_healed_copy_is_believed_when_it_alone_says_that_a_name_is_absent() {
    let (volume, client) = healed_unnoticed().await;
    dies_of(&volume, FopKind::Lookup);
    assert_eq!(client.lookup(Gfid::ROOT, "c").await.unwrap_err().errno, Errno::ENOENT);
}

#[tokio::test(start_paused = true)]
async fn a_healed_copy_is_read_when_the_other_dies_of_the_read() {
    let (volume, client) = healed_unnoticed().await;
    dies_of(&volume, FopKind::Stat);
    client.fop(Stat { gfid: Gfid::ROOT, xdata: None }).await.unwrap();
    let (volume, client) = healed_unnoticed().await;
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    dies_of(&volume, FopKind::Readdir);
    let list = Readdir { gfid: Gfid::ROOT, fd, offset: 0, size: 4096, xdata: None };
    assert!(!client.fop(list).await.unwrap().entries.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_copy_healed_a_while_ago_takes_a_change_that_the_other_dies_of() {
    for kind in [FopKind::Write, FopKind::Setattr] {
        let (volume, client, file) = degraded(async |client| {
            let file = client.file("a").await;
            client.write(file, 0, "one").await.unwrap();
            file
        })
        .await;
        client.write(file, 0, "two").await.unwrap();
        client.chmod(file.0, 0o600).await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[1].set_up(true);
        client.lookup(Gfid::ROOT, "a").await.unwrap();
        volume.bricks[0].plant_xattr(file.0, PENDING[1], Bytes::from_static(&[0; 12]));
        tokio::time::sleep(Duration::from_millis(200)).await;
        dies_of(&volume, kind);
        let outcome = match kind {
            FopKind::Write => client.write(file, 0, "six").await.map(drop),
            _ => client.chmod(file.0, 0o640).await.map(drop),
        };
        outcome.unwrap_or_else(|failure| panic!("{kind:?}: {failure:?}"));
    }
}

/// Otherwise the heal of the directory would skip the name, and the file would stay missing.
#[tokio::test(start_paused = true)]
async fn a_refused_change_leaves_the_name_to_the_heal_that_waits_for_it() {
    let volume = Volume::new(2);
    let client = volume.client_with(|options| options.optimistic_change_log = false);
    volume.bricks[1].set_up(false);
    client.file("missed").await;
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    assert_eq!(client.rename((Gfid::ROOT, "no"), (Gfid::ROOT, "missed")).await.unwrap_err().errno, Errno::ENOENT);
    assert!(volume.bricks[0].indexed_names(Gfid::ROOT).contains(&"missed".into()));
}

/// Otherwise both copies would be accused, although the volume never lost its quorum.
#[tokio::test(start_paused = true)]
async fn a_stale_copy_does_not_accuse_the_good_one_that_is_lost_after_a_write() {
    for arbiters in [0, 1] {
        let volume = Volume::new(2 + arbiters);
        let client = volume.client_with(|options| options.arbiter_count = arbiters);
        let file = client.file("a").await;
        client.layer.quiesce().await;
        volume.bricks[0].set_up(false);
        client.write(file, 0, "one").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[0].set_up(true);
        client.write(file, 0, "two").await.unwrap();
        volume.bricks[1].set_up(false);
        client.layer.quiesce().await;
        for brick in (0..volume.bricks.len()).filter(|brick| *brick != 1) {
            let accuses = volume.counters(brick, &["a"], PENDING[1]);
            assert!(accuses == "-" || accuses.starts_with("00000000"), "brick {brick} {accuses}, {arbiters} arbiters");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_directory_that_is_open_can_be_looked_at_for_longer_than_copies_are_believed() {
    let volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.fop(Rmdir { parent: Gfid::ROOT, flags: 0, name: "d".into(), xdata: None }).await.unwrap();
    for _ in 0..2 {
        let stat = client.fop(Stat { gfid: dir, xdata: None }).await.unwrap().stat;
        assert_eq!((stat.gfid, stat.nlink), (dir, 0));
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_is_synced_where_it_is() {
    let volume = Volume::new(3);
    let client = volume.client();
    volume.bricks[2].set_up(false);
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[2].set_up(true);
    let fd = client.fop(Opendir { gfid: dir, xdata: None }).await.unwrap().fd;
    client.fop(Fsyncdir { gfid: dir, fd, datasync: 0, xdata: None }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_directory_is_synced_without_a_brick_that_could_not_open_it_again() {
    let volume = Volume::new(3);
    let client = volume.client();
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    client.file("a").await;
    volume.bricks[2].set_plan(|call| {
        if call.request.kind() == FopKind::Fsyncdir { Fault::Fail(Errno::EBADFD) } else { Fault::None }
    });
    client.fop(Fsyncdir { gfid: Gfid::ROOT, fd, datasync: 0, xdata: None }).await.unwrap();
    assert_ne!(volume.counters(0, &[], PENDING[2]), "-", "the name may not be on its disk");
}

#[tokio::test(start_paused = true)]
async fn a_change_that_is_held_back_skips_no_brick_that_connects_anew() {
    let volume = Volume::new(2);
    let client = volume.client();
    let (file, _) = client.file("a").await;
    let held = client.layer.hold_changes().await;
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    let reconnects = async {
        idle().await;
        volume.bricks[0].set_up(true);
        idle().await;
        drop(held);
    };
    tokio::join!(client.chmod(file, 0o600), reconnects).0.unwrap();
    idle().await;
    volume.assert_clean(&[&["a"]]);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_opened_late_is_closed_though_nobody_waited_for_it() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.release(file).await;
    volume.bricks[1].set_up(false);
    let open = (file.0, client.open(file.0, 0).await.unwrap());
    volume.bricks[1].set_up(true);
    idle().await;
    volume.clear_logs();
    volume.bricks[1].set_delay(|| Duration::from_secs(3));
    let fd = client.layer.dispatch.fds.get(open.1).unwrap().unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(1), fd.at(SubvolId(1))).await.is_err());
    drop(fd);
    client.release(open).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(volume.bricks[1].take_kinds(), [FopKind::Open, FopKind::Release]);
}

/// Makes the bricks in `silent` silent, with the second brick down for two seconds. Returns how many seconds a write
/// and a create wait, and whether that brick is accused of missing each.
async fn after_silence(silent: &[usize]) -> (u64, [bool; 2]) {
    let (volume, client, file) = degraded(async |client| client.file("a").await).await;
    silent.iter().for_each(|brick| volume.bricks[*brick].was_silent());
    let began = tokio::time::Instant::now();
    let changes = async {
        tokio::join!(client.write(file, 0, "x"), client.file("b")).0.unwrap();
        began.elapsed().as_secs()
    };
    let returns = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        volume.bricks[1].set_up(true);
    };
    let (waited, ()) = tokio::join!(changes, returns);
    let is_accused = |path: &[&str]| pending(&volume, path).contains('1');
    (waited, [is_accused(&["a"]), is_accused(&[])])
}

/// Another client may have lost the first brick instead: going on without one could cause a split-brain.
#[tokio::test(start_paused = true)]
async fn a_brick_that_was_lost_in_a_short_outage_of_the_network_is_waited_for() {
    assert_eq!(after_silence(&[0, 1]).await, (2, [false, false]));
    assert_eq!(after_silence(&[1]).await, (0, [true, true]), "it is the brick that has failed");
}

/// The other copy may be one that a heal has just made.
#[tokio::test(start_paused = true)]
async fn a_brick_that_has_evicted_this_client_is_not_left_out() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    idle().await;
    let mut refusals = 1..2;
    volume.bricks[1]
        .set_plan(move |_| refusals.next().map_or(Fault::None, |_| Fault::Fail(mortar_types::Belief::EVICTED)));
    client.write(file, 0, "x").await.unwrap();
    assert!(!pending(&volume, &["a"]).contains('1'), "{}", pending(&volume, &["a"]));
    assert_eq!(volume.bricks[1].at(&["a"]).unwrap().data, b"x");
}

/// A name that leads to two inodes is looked at again under its lock.
#[tokio::test(start_paused = true)]
async fn a_lookup_that_is_dropped_at_any_moment_leaves_the_directory_usable() {
    for after in 1..12 {
        let volume = with_two_files_under_one_name().await;
        let client = volume.client();
        volume.bricks.iter().for_each(|brick| brick.set_delay(|| Duration::from_millis(1)));
        drop(tokio::time::timeout(Duration::from_millis(after), client.lookup(Gfid::ROOT, "a")).await);
        let made = tokio::time::timeout(Duration::from_secs(60), client.mkdir(Gfid::ROOT, "d")).await;
        assert!(made.is_ok(), "mkdir hangs after a lookup that was dropped after {after} ms");
    }
}

/// Two bricks, each of which has another file under the name `a`.
async fn with_two_files_under_one_name() -> Volume {
    let volume = Volume::new(2);
    for brick in [0, 1] {
        volume.bricks[1 - brick].set_up(false);
        let alone = volume.client_with(|options| options.settle = Duration::ZERO);
        alone.file("a").await;
        alone.layer.quiesce().await;
        volume.bricks[1 - brick].set_up(true);
    }
    volume
}

#[tokio::test(start_paused = true)]
async fn a_file_that_a_new_brick_lacks_is_not_gone_when_an_old_brick_dies_during_a_change() {
    cov_mark::check!(new_brick_does_not_call_a_file_gone);
    for (victim, last_call) in [0, 1].into_iter().flat_map(|victim| (1..5).map(move |call| (victim, call))) {
        for kind in [FopKind::Write, FopKind::Setattr, FopKind::Open] {
            let volume = Volume::new(3);
            let writer = volume.client();
            let (gfid, _) = writer.file("a").await;
            writer.layer.quiesce().await;
            volume.bricks[2].exchange();
            let client = volume.client();
            let open = || client.fop(Open { gfid, flags: 2, xdata: None });
            let fd = open().await.unwrap().fd;
            client.layer.fences.ask_newcomers().await;
            let mut calls = 0;
            volume.bricks[victim].set_plan(move |_| {
                calls += 1;
                if calls == last_call { Fault::Die } else { Fault::None }
            });
            let failure = match kind {
                FopKind::Write => client.write((gfid, fd), 0, "x").await.err(),
                FopKind::Setattr => client.chmod(gfid, 0o600).await.err(),
                _ => open().await.err(),
            };
            let errno = failure.map(|failure| failure.errno);
            assert!(
                matches!(errno, None | Some(Errno::ENOTCONN)),
                "{kind:?} fails with {errno:?} if brick {victim} dies at its call {last_call}"
            );
        }
    }
}
