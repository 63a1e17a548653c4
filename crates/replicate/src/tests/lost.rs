//! Children lost between the lock of a change and the change: it is made where a quorum still is.

use super::*;
use crate::OTHERS_TELL;
use mortar_fakes::{Call, Fault};
use mortar_logic::replicate::outage::ABSENT_MAX;
use mortar_set::SetLayer as _;

const LOCKS: [FopKind; 3] = [FopKind::Inodelk, FopKind::Finodelk, FopKind::Entrylk];

/// Three replicas and a file. The last brick dies of the first lock or mark that it is asked for from now on. The middle
/// one does, too, but it is back before the first one has answered.
async fn flapping(compounds: bool, marks: bool) -> (Volume, Client, (Gfid, Fd)) {
    let volume = Volume::new(3);
    volume.bricks.iter().for_each(|brick| brick.set_compounds(compounds));
    let client = volume.client_with(|options| options.optimistic_change_log = !marks);
    let file = client.file("a").await;
    client.layer.quiesce().await;
    let wanted = move |kind: FopKind| {
        let is_mark = matches!(kind, FopKind::Xattrop | FopKind::Fxattrop);
        if marks { is_mark } else { is_mark || LOCKS.contains(&kind) }
    };
    volume.bricks[0].set_delay(|| Duration::from_millis(20));
    let (mut died, brick) = (false, Arc::downgrade(&volume.bricks[1]));
    volume.bricks[1].set_plan(move |call| {
        if died || !wanted(call.request.kind()) {
            return Fault::None;
        }
        died = true;
        let brick = std::sync::Weak::clone(&brick);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            brick.upgrade().expect("the test holds it").set_up(true);
        });
        Fault::DieAfter
    });
    volume.bricks[2].set_plan(move |call| if wanted(call.request.kind()) { Fault::Die } else { Fault::None });
    (volume, client, file)
}

const CASES: [(bool, bool); 4] = [(false, false), (false, true), (true, false), (true, true)];

#[tokio::test(start_paused = true)]
async fn a_write_locks_again() {
    for (compounds, marks) in CASES {
        let (volume, client, file) = flapping(compounds, marks).await;
        client.write(file, 0, "text").await.unwrap_or_else(|failure| panic!("{compounds} {marks} {failure:?}"));
        for brick in &volume.bricks[..2] {
            assert_eq!(brick.at(&["a"]).unwrap().data, b"text", "{compounds} {marks}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_chmod_locks_again() {
    for (compounds, marks) in CASES {
        let (volume, client, (gfid, _)) = flapping(compounds, marks).await;
        client.chmod(gfid, 0o600).await.unwrap_or_else(|failure| panic!("{compounds} {marks} {failure:?}"));
        client.layer.quiesce().await;
        for brick in 0..2 {
            let node = volume.bricks[brick].at(&["a"]).unwrap();
            assert_eq!(node.mode & 0o777, 0o600, "{compounds} {marks}");
            assert_eq!(volume.counters(brick, &["a"], PENDING[2]), "00000000 00000001 00000000");
        }
        assert_eq!(volume.counters(0, &["a"], "trusted.afr.dirty"), "00000000 00000000 00000000");
    }
}

#[tokio::test(start_paused = true)]
async fn a_create_and_an_unlink_lock_again() {
    for (compounds, marks) in CASES {
        let (volume, client, _) = flapping(compounds, marks).await;
        client.create(Gfid::ROOT, "b").await.unwrap_or_else(|failure| panic!("{compounds} {marks} {failure:?}"));
        for brick in 0..2 {
            assert!(volume.bricks[brick].at(&["b"]).is_some(), "{compounds} {marks}");
            assert_eq!(volume.counters(brick, &[], PENDING[2]), "00000000 00000000 00000001");
        }
        let (volume, client, _) = flapping(compounds, marks).await;
        client.unlink(Gfid::ROOT, "a").await.unwrap_or_else(|failure| panic!("{compounds} {marks} {failure:?}"));
        assert!(volume.bricks[..2].iter().all(|brick| brick.at(&["a"]).is_none()), "{compounds} {marks}");
        assert_eq!(volume.counters(0, &[], PENDING[2]), "00000000 00000000 00000001");
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_nothing_goes_round_for_ever() {
    let volume = Volume::new(3);
    let client = volume.client();
    let file = client.file("a").await;
    client.layer.quiesce().await;
    for brick in &volume.bricks[1..] {
        // The brick is dead, and the layer does not know yet.
        brick.set_plan(|_| Fault::Fail(Errno::ENOTCONN));
    }
    assert_eq!(client.write(file, 0, "x").await.unwrap_err().errno, Errno::ENOTCONN);
    assert_eq!(client.chmod(file.0, 0o600).await.unwrap_err().errno, Errno::ENOTCONN);
    assert_eq!(client.unlink(Gfid::ROOT, "a").await.unwrap_err().errno, Errno::ENOTCONN);
    assert!(volume.bricks[0].at(&["a"]).unwrap().data.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_being_removed_is_not_found_rather_than_unreachable() {
    let volume = Volume::new(3);
    let client = volume.client();
    let (gfid, fd) = client.file("a").await;
    client.release((gfid, fd)).await;
    client.layer.quiesce().await;
    // Another client's unlink has reached brick 1 only; brick 2 dies of the change itself.
    volume.bricks[1].set_plan(|call| match call.request.kind() {
        FopKind::Inodelk => Fault::Fail(Errno::ENOENT),
        _ => Fault::None,
    });
    volume.bricks[2].set_plan(|call| match call.request.kind() {
        FopKind::Setattr => Fault::Die,
        _ => Fault::None,
    });
    assert_eq!(client.chmod(gfid, 0o600).await.unwrap_err().errno, Errno::ENOENT);
}

#[tokio::test(start_paused = true)]
async fn a_refused_change_keeps_the_name_of_an_older_miss_in_the_index() {
    let volume = Volume::new(2);
    let client = volume.client();
    volume.bricks[1].set_up(false);
    client.mkdir(Gfid::ROOT, "d").await.unwrap();
    assert_eq!(client.mkdir(Gfid::ROOT, "d").await.unwrap_err().errno, Errno::EEXIST);
    assert_eq!(volume.bricks[0].indexed_names(Gfid::ROOT), ["d"]);
}

/// Cuts the power of `bricks`, and returns when clients use them again.
pub(super) async fn lose_power(volume: &Volume, bricks: &[usize]) {
    bricks.iter().for_each(|brick| volume.bricks[*brick].set_up(false));
    for brick in bricks {
        volume.bricks[*brick].lose_unsynced();
        volume.bricks[*brick].set_up(true);
    }
    tokio::time::sleep(OTHERS_TELL + Duration::from_millis(1)).await;
}

/// The brick lost its power before its disk had the change, and was back before any client asked.
#[tokio::test(start_paused = true)]
async fn who_may_have_forgotten_a_removal_is_accused_of_it_when_the_directory_is_synced() {
    let volume = Volume::new(2);
    let client = volume.client();
    client.file("a").await;
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    let sync = async || client.fop(Fsyncdir { gfid: Gfid::ROOT, fd, datasync: 0, xdata: None }).await;
    sync().await.unwrap();
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    lose_power(&volume, &[1]).await;
    sync().await.unwrap();
    assert_eq!(volume.counters(0, &[], PENDING[1]), "00000000 00000000 00000001");
    assert_eq!(volume.bricks[0].indexed_names(Gfid::ROOT), [Bytes::from("a")]);
    sync().await.unwrap();
    assert_eq!(volume.counters(0, &[], PENDING[1]), "00000000 00000000 00000001", "once is enough");

    client.unlink(Gfid::ROOT, "b").await.unwrap_err();
    client.file("b").await;
    client.layer.quiesce().await;
    lose_power(&volume, &[0, 1]).await;
    for brick in 0..2 {
        assert_eq!(volume.counters(brick, &[], "trusted.afr.dirty"), "00000000 00000000 00000001", "nobody remembers");
    }
}

/// The second brick synced the name, and lost its power before it had synced that the first one lacks it.
#[tokio::test(start_paused = true)]
async fn a_name_that_one_brick_synced_is_compared_if_the_accusation_was_not_synced() {
    let volume = Volume::new(2);
    let client = volume.client();
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    let mut syncs = 0;
    volume.bricks[1].set_plan(move |call| {
        syncs += usize::from(call.request.kind() == FopKind::Fsyncdir);
        if syncs == 2 { Fault::Die } else { Fault::None }
    });
    client.fop(Fsyncdir { gfid: Gfid::ROOT, fd, datasync: 0, xdata: None }).await.unwrap_err();
    volume.bricks[1].clear_plan();
    lose_power(&volume, &[0, 1]).await;
    for brick in 0..2 {
        assert_eq!(volume.counters(brick, &[], "trusted.afr.dirty"), "00000000 00000000 00000001", "brick {brick}");
    }
}

/// The lost brick may have created the name, and a heal must not prefer its inode to the one that caused the EEXIST.
#[tokio::test(start_paused = true)]
async fn a_brick_that_is_lost_while_the_other_one_refuses_a_name_is_accused() {
    let volume = Volume::new(2);
    let client = volume.client();
    client.mkdir(Gfid::ROOT, "d").await.unwrap();
    volume.bricks[1].set_plan(|call| if call.request.kind() == FopKind::Mkdir { Fault::DieAfter } else { Fault::None });
    assert_eq!(client.mkdir(Gfid::ROOT, "d").await.unwrap_err().errno, Errno::EEXIST);
    assert_eq!(volume.counters(0, &[], PENDING[1]), "00000000 00000000 00000001");
    assert_eq!(volume.bricks[0].indexed_names(Gfid::ROOT), ["d"]);
}

/// Either or both bricks made the change, and neither could record that the other may not have.
#[tokio::test(start_paused = true)]
async fn what_all_bricks_were_asked_as_they_died_is_marked_when_they_are_back() {
    let volume = Volume::new(2);
    let client = volume.client();
    let (gfid, _) = client.file("a").await;
    client.layer.quiesce().await;
    volume.bricks[0]
        .set_plan(|call| if call.request.kind() == FopKind::Rename { Fault::DieAfter } else { Fault::None });
    volume.bricks[1].set_plan(|call| if call.request.kind() == FopKind::Rename { Fault::Die } else { Fault::None });
    client.rename((Gfid::ROOT, "a"), (Gfid::ROOT, "b")).await.unwrap_err();
    for brick in &volume.bricks {
        brick.clear_plan();
        brick.set_up(true);
    }
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(volume.bricks[0].at(&["b"]).map(|node| node.gfid), Some(gfid));
    assert_eq!(volume.counters(1, &[], "trusted.afr.dirty"), "00000000 00000000 00000002");
    assert_eq!(volume.bricks[1].indexed_names(Gfid::ROOT), [Bytes::from("a"), Bytes::from("b")]);
}

/// One brick made the change and the other died during it. The first was lost before it could record that.
#[tokio::test(start_paused = true)]
async fn a_miss_that_nobody_could_record_is_marked_when_all_are_back() {
    const RECORDS: [FopKind; 2] = [FopKind::Xattrop, FopKind::Fxattrop];
    for kind in [FopKind::Rename, FopKind::Setattr, FopKind::Write, FopKind::Fsync] {
        let volume = Volume::new(2);
        let client = volume.client();
        let file = client.file("a").await;
        if kind == FopKind::Fsync {
            client.write(file, 0, "early").await.unwrap();
        } else {
            client.layer.quiesce().await;
        }
        volume.bricks[1].set_plan(move |call| if call.request.kind() == kind { Fault::Die } else { Fault::None });
        let mut is_done = false;
        volume.bricks[0].set_plan(move |call| {
            let now = call.request.kind();
            is_done |= now == kind;
            if is_done && RECORDS.contains(&now) { Fault::Die } else { Fault::None }
        });
        match kind {
            FopKind::Rename => drop(client.rename((Gfid::ROOT, "a"), (Gfid::ROOT, "b")).await.unwrap_err()),
            FopKind::Setattr => drop(client.chmod(file.0, 0o600).await.unwrap_err()),
            FopKind::Write => drop(client.write(file, 0, "text").await.unwrap_err()),
            _ => drop(client.fsync(file).await.unwrap_err()),
        }
        for brick in &volume.bricks {
            brick.clear_plan();
            brick.set_up(true);
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
        let (path, slot) = match kind {
            FopKind::Rename => (&[][..], 2),
            FopKind::Setattr => (&["a"][..], 1),
            _ => (&["a"][..], 0),
        };
        for brick in 0..2 {
            let dirty = volume.counters(brick, path, "trusted.afr.dirty");
            let count = dirty.split(' ').nth(slot).unwrap_or_default();
            assert!(!matches!(count, "" | "00000000"), "{kind:?}: {dirty} on brick {brick}");
        }
    }
}

/// Two full disks refuse a change. The copy that made it must be marked, or no heal would look for the difference.
#[tokio::test(start_paused = true)]
async fn a_change_that_too_few_copies_made_is_marked_at_once_or_when_all_are_back() {
    for (kind, can_record) in
        [FopKind::Create, FopKind::Setattr].into_iter().flat_map(|kind| [(kind, true), (kind, false)])
    {
        let volume = Volume::new(3);
        let client = volume.client();
        let (gfid, _) = client.file("a").await;
        client.layer.quiesce().await;
        let refuse = |brick: usize, refused: FopKind, errno| {
            let plan = move |call: &Call| if call.request.kind() == refused { Fault::Fail(errno) } else { Fault::None };
            volume.bricks[brick].set_plan(plan);
        };
        refuse(1, kind, Errno::ENOSPC);
        refuse(2, kind, Errno::ENOSPC);
        if !can_record {
            refuse(0, FopKind::Xattrop, Errno::EIO);
        }
        match kind {
            FopKind::Create => drop(client.create(Gfid::ROOT, "b").await.unwrap_err()),
            _ => drop(client.chmod(gfid, 0o600).await.unwrap_err()),
        }
        volume.bricks.iter().for_each(|brick| brick.clear_plan());
        if !can_record {
            volume.bricks[2].set_up(false);
            volume.bricks[2].set_up(true);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let (path, slot) = if kind == FopKind::Create { (&[][..], 2) } else { (&["a"][..], 1) };
        let dirty = volume.counters(0, path, "trusted.afr.dirty");
        assert_eq!(dirty.split(' ').nth(slot), Some("00000001"), "{kind:?} {can_record}: {dirty}");
    }
}

/// The brick that took the accusation died before it was on its disk.
#[tokio::test(start_paused = true)]
async fn a_miss_that_nobody_could_bring_to_disk_is_marked_when_all_are_back() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "text").await.unwrap();
    let mut syncs = 0;
    volume.bricks[0].set_plan(move |call| {
        syncs += u32::from(call.request.kind() == FopKind::Fsync);
        if syncs == 2 { Fault::Die } else { Fault::None }
    });
    volume.bricks[1].set_plan(|call| if call.request.kind() == FopKind::Fsync { Fault::Die } else { Fault::None });
    client.fsync(file).await.unwrap_err();
    assert_eq!(volume.counters(0, &["a"], PENDING[1]), "00000001 00000000 00000000");
    volume.bricks.iter().for_each(|brick| brick.clear_plan());
    lose_power(&volume, &[0, 1]).await;
    let dirty = volume.counters(1, &["a"], "trusted.afr.dirty");
    assert_eq!(dirty, "00000002 00000000 00000000", "the write's own mark, and the doubt");
}

/// Otherwise the copy that was away would be taken for the good one, and bring back what was removed.
#[tokio::test(start_paused = true)]
async fn only_who_has_a_change_accuses_who_may_have_forgotten_it() {
    let volume = Volume::new(2);
    let client = volume.client();
    let [(gfid, fd), (other, other_fd)] = [client.file("a").await, client.file("b").await];
    for file in [(gfid, fd), (other, other_fd)] {
        client.fsync(file).await.unwrap();
    }
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    client.fop(Fsyncdir { gfid: Gfid::ROOT, fd, datasync: 0, xdata: None }).await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(false);
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    client.chmod(other, 0o600).await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    lose_power(&volume, &[0]).await;
    assert!(volume.bricks[1].node(gfid).is_some());
    for path in [&[][..], &["b"]] {
        let said = volume.counters(1, path, PENDING[0]);
        assert!(matches!(&said[..], "-" | "00000000 00000000 00000000"), "{path:?} {said}");
    }
    assert_eq!(volume.counters(0, &[], PENDING[1]), "00000000 00000000 00000001");
}

/// A brick that dies during a sync is accused, and the accusation must be as durable as the synced data.
#[tokio::test(start_paused = true)]
async fn who_has_missed_a_sync_is_accused_on_disk_before_it_is_answered() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    let dies_of = |kind| {
        volume.bricks[1].set_up(true);
        volume.bricks[1].set_plan(move |call| if call.request.kind() == kind { Fault::Die } else { Fault::None });
        volume.clear_logs();
    };
    let last_two = || volume.bricks[0].take_kinds().last_chunk::<2>().copied();
    dies_of(FopKind::Fsyncdir);
    client.fop(Fsyncdir { gfid: Gfid::ROOT, fd, datasync: 0, xdata: None }).await.unwrap();
    assert_eq!(last_two(), Some([FopKind::Xattrop, FopKind::Fsyncdir]));
    client.layer.quiesce().await;
    dies_of(FopKind::Fsync);
    client.write(file, 0, "text").await.unwrap();
    client.fsync(file).await.unwrap();
    assert_eq!(last_two(), Some([FopKind::Fxattrop, FopKind::Fsync]));
}

/// A copy without a new directory has not seen it removed, and what others moved there must not be undone.
#[tokio::test(start_paused = true)]
async fn who_has_forgotten_a_new_directory_does_not_keep_others_from_working_in_it() {
    let volume = Volume::new(2);
    let client = volume.client();
    let (gfid, _) = client.file("a").await;
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.layer.quiesce().await;
    lose_power(&volume, &[1]).await;
    assert_eq!(volume.counters(0, &["d"], PENDING[1]), "00000000 00000001 00000000");
    volume.bricks[1].set_plan(move |call| match &call.request {
        Request::Lookup(lookup) if lookup.gfid == dir => Fault::Fail(Errno::ENOENT),
        Request::Rename(_) => Fault::Fail(Errno::ESTALE),
        _ => Fault::None,
    });
    client.rename((Gfid::ROOT, "a"), (dir, "a")).await.unwrap();
    assert_eq!(volume.bricks[0].at(&["d", "a"]).map(|node| node.gfid), Some(gfid));
    assert_eq!(volume.counters(1, &[], PENDING[0]), "-", "nobody accuses who did it");
}

/// Otherwise the copy that missed the removal would be taken for the good one.
#[tokio::test(start_paused = true)]
async fn nobody_is_accused_of_having_forgotten_a_directory_that_was_removed() {
    let volume = Volume::new(2);
    let client = volume.client();
    client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(false);
    let name = Bytes::from_static(b"d");
    client.fop(Rmdir { parent: Gfid::ROOT, flags: 0, name, xdata: None }).await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    lose_power(&volume, &[0]).await;
    assert_eq!(volume.counters(1, &["d"], PENDING[0]), "-");
}

/// The second brick took a change alone before it died too, and only its marks say so.
#[tokio::test(start_paused = true)]
async fn after_all_were_away_nothing_is_changed_where_the_last_changes_may_be_missing() {
    for loses_power in [false, true] {
        let volume = Volume::new(2);
        let client = volume.client();
        let file = client.file("a").await;
        client.fsync(file).await.unwrap();
        volume.bricks[0].set_up(false);
        client.write(file, 0, "last").await.unwrap();
        client.fsync(file).await.unwrap();
        volume.bricks[1].set_up(false);
        if loses_power {
            volume.bricks.iter().for_each(|brick| brick.lose_unsynced());
        }
        volume.bricks[0].set_up(true);
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(client.write(file, 4, "!").await.unwrap_err().errno, Errno::ENOTCONN);
        volume.bricks[1].set_up(true);
        tokio::time::sleep(OTHERS_TELL + Duration::from_millis(1)).await;
        client.write(file, 4, "!").await.unwrap();
        client.layer.quiesce().await;
        assert_eq!(volume.bricks[1].at(&["a"]).unwrap().data, b"last!");
        let said = volume.counters(0, &["a"], PENDING[1]);
        assert!(matches!(&said[..], "-" | "00000000 00000000 00000000"), "accuses the good copy: {said}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_brick_that_comes_back_serves_after_a_while() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    volume.bricks.iter().for_each(|brick| brick.set_up(false));
    volume.bricks[0].set_up(true);
    tokio::time::sleep(ABSENT_MAX + Duration::from_secs(2)).await;
    client.write(file, 0, "text").await.unwrap();
}

/// The file `a` on two replicas: "12" is synced, and two zeros after it are not.
async fn with_unsynced_zeros() -> (Volume, Client, (Gfid, Fd)) {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "12").await.unwrap();
    client.fsync(file).await.unwrap();
    client.write(file, 2, "\0\0").await.unwrap();
    client.layer.quiesce().await;
    (volume, client, file)
}

/// The disks have the size after an append, but zeros instead of its contents. The test simulates this by syncing zeros
/// without the client's knowledge.
#[tokio::test(start_paused = true)]
async fn zeros_that_a_power_cut_leaves_at_the_end_of_a_file_are_cut_off() {
    for (loses_power, left) in [(true, "12"), (false, "12\0\0")] {
        let (volume, _client, file) = with_unsynced_zeros().await;
        for brick in &volume.bricks {
            let disk = brick.connect() as Arc<dyn Fops>;
            let sync = Fsync { gfid: file.0, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
            disk.fop(&Context::default(), sync).await.unwrap();
        }
        volume.bricks.iter().for_each(|brick| brick.set_up(false));
        if loses_power {
            volume.bricks.iter().for_each(|brick| brick.lose_unsynced());
        }
        volume.bricks.iter().for_each(|brick| brick.set_up(true));
        tokio::time::sleep(OTHERS_TELL + Duration::from_millis(1)).await;
        for brick in &volume.bricks {
            assert_eq!(brick.at(&["a"]).unwrap().data, left.as_bytes(), "{loses_power}");
        }
    }
}

/// The append is synchronous and its answers are lost, or the fsync after it is refused.
#[tokio::test(start_paused = true)]
async fn zeros_are_cut_off_after_a_sync_that_has_failed() {
    use mortar_types::open_flags::{O_APPEND, O_DSYNC};
    for (flags, kind, fault) in
        [(O_DSYNC, FopKind::Write, Fault::DieAfter), (0, FopKind::Fsync, Fault::Fail(Errno::EIO))]
    {
        let volume = Volume::new(2);
        let client = volume.client();
        let (gfid, fd) = client.file("a").await;
        client.write((gfid, fd), 0, "12").await.unwrap();
        client.fsync((gfid, fd)).await.unwrap();
        for brick in &volume.bricks {
            brick.set_plan(move |call| if call.request.kind() == kind { fault } else { Fault::None });
        }
        let (ctx, flags) = (Context::default(), flags | O_APPEND);
        let append =
            mortar_types::fop::Write { gfid, fd, offset: 2, flags, data: "\0\0".into(), then_sync: None, xdata: None };
        let is_written = client.layer.call(&ctx, append.into()).await.is_ok();
        assert!(!is_written || client.fsync((gfid, fd)).await.is_err());
        for brick in &volume.bricks {
            brick.clear_plan();
            brick.set_up(true);
            let sync = Fsync { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
            (brick.connect() as Arc<dyn Fops>).fop(&ctx, sync).await.unwrap();
            brick.set_up(false);
            brick.lose_unsynced();
        }
        volume.bricks.iter().for_each(|brick| brick.set_up(true));
        tokio::time::sleep(OTHERS_TELL + Duration::from_millis(1)).await;
        for brick in &volume.bricks {
            assert_eq!(brick.at(&["a"]).unwrap().data, b"12", "{kind:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn zeros_that_a_heal_has_copied_from_the_brick_that_returned_later_are_cut_off() {
    let (volume, _client, file) = with_unsynced_zeros().await;
    let disk = |brick: usize| volume.bricks[brick].connect() as Arc<dyn Fops>;
    let (ctx, gfid, fd) = (Context::default(), file.0, Fd::ANONYMOUS);
    disk(1).fop(&ctx, Fsync { gfid, fd, datasync: 0, xdata: None }).await.unwrap();
    volume.bricks.iter().for_each(|brick| brick.set_up(false));
    volume.bricks.iter().for_each(|brick| brick.lose_unsynced());
    volume.bricks[0].set_up(true);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let copied = mortar_types::fop::Write::new(gfid, fd, 2, "\0\0");
    disk(0).fop(&ctx, copied).await.unwrap();
    volume.bricks[1].set_up(true);
    tokio::time::sleep(OTHERS_TELL + Duration::from_millis(1)).await;
    for brick in &volume.bricks {
        assert_eq!(brick.at(&["a"]).unwrap().data, b"12");
    }
}

/// The servers are away for longer than it takes a file system to commit by itself.
#[tokio::test(start_paused = true)]
async fn what_a_brick_may_have_forgotten_is_remembered_as_long_as_it_is_away() {
    let volume = Volume::new(2);
    let client = volume.client();
    client.file("a").await;
    client.layer.quiesce().await;
    volume.bricks[1].set_up(false);
    volume.bricks[1].lose_unsynced();
    tokio::time::sleep(Duration::from_secs(600)).await;
    volume.bricks[1].set_up(true);
    tokio::time::sleep(OTHERS_TELL).await;
    assert_eq!(volume.counters(0, &[], PENDING[1]), "00000000 00000000 00000001");
}

/// After a power cut of both, each may have kept what the other one has lost, and no mark tells which names were synced.
#[tokio::test(start_paused = true)]
async fn a_name_that_one_of_two_equal_copies_has_exists() {
    let volume = Volume::new(2);
    let client = volume.client();
    let ctx = Context::default();
    for (brick, name) in ["a", "b"].into_iter().enumerate() {
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())));
        let mkdir = Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0, name: name.into(), xdata };
        let disk = volume.bricks[brick].connect() as Arc<dyn Fops>;
        disk.fop(&ctx, mkdir).await.unwrap();
    }
    assert_eq!(client.mkdir(Gfid::ROOT, "a").await.unwrap_err().errno, Errno::EEXIST);
    assert!(volume.bricks[1].at(&["a"]).is_none(), "what was made in vain is taken back");
    client.fop(Rmdir { parent: Gfid::ROOT, flags: 0, name: "b".into(), xdata: None }).await.unwrap();
    for (brick, other) in [(0, 1), (1, 0)] {
        let accusation = volume.counters(brick, &[], PENDING[other]);
        assert!(["-", "00000000 00000000 00000000"].contains(&accusation.as_str()), "{accusation} on brick {brick}");
        assert_eq!(volume.counters(brick, &[], "trusted.afr.dirty"), "00000000 00000000 00000001", "brick {brick}");
        assert!(volume.bricks[brick].indexed_names(Gfid::ROOT).contains(&"a".into()), "brick {brick}");
    }
}

/// The client that had appended is gone, and each disk has kept a different amount of the unsynced data.
#[tokio::test(start_paused = true)]
async fn a_copy_that_a_power_cut_left_shorter_misses_the_next_write_until_it_is_healed() {
    let volume = Volume::new(2);
    let (gfid, _) = volume.client().file("a").await;
    for (brick, data) in ["12345", "12"].into_iter().enumerate() {
        let disk = volume.bricks[brick].connect() as Arc<dyn Fops>;
        let write = Write::new(gfid, Fd::ANONYMOUS, 0, data);
        disk.fop(&Context::default(), write).await.unwrap();
    }
    let client = volume.client();
    client.lookup(Gfid::ROOT, "a").await.unwrap();
    let file = (gfid, client.open(gfid, 2).await.unwrap());
    client.write(file, 5, "678").await.unwrap();
    client.layer.quiesce().await;
    assert_eq!(volume.bricks[0].at(&["a"]).unwrap().data, b"12345678");
    assert_eq!(volume.bricks[1].at(&["a"]).unwrap().data, b"12", "no hole hides what is missing");
    assert_eq!(volume.counters(0, &["a"], PENDING[1]), "00000001 00000000 00000000");
}

#[tokio::test(start_paused = true)]
async fn short_copies_that_the_quorum_needs_are_accused_even_if_the_long_one_refuses_the_write() {
    let volume = Volume::new(3);
    let (gfid, _) = volume.client().file("a").await;
    let disk = volume.bricks[2].connect() as Arc<dyn Fops>;
    disk.fop(&Context::default(), Write::new(gfid, Fd::ANONYMOUS, 0, "12345")).await.unwrap();
    volume.bricks[2]
        .set_plan(|call| if call.request.kind() == FopKind::Write { Fault::Fail(Errno::ENOSPC) } else { Fault::None });
    let client = volume.client();
    client.lookup(Gfid::ROOT, "a").await.unwrap();
    let file = (gfid, client.open(gfid, 2).await.unwrap());
    assert_eq!(client.write(file, 5, "678").await.unwrap_err().errno, Errno::ENOSPC);
    client.layer.quiesce().await;
    let accusations = PENDING.map(|key| volume.counters(0, &["a"], key).starts_with("00000001"));
    assert_eq!(accusations, [true, true, false], "the heal does not follow a copy with a hole");
}

/// No lookup has shown the sizes: the file was open all the time.
#[tokio::test(start_paused = true)]
async fn a_copy_that_a_write_finds_shorter_is_accused_before_the_answer() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.layer.quiesce().await;
    let disk = volume.bricks[1].connect() as Arc<dyn Fops>;
    let write = Write::new(file.0, Fd::ANONYMOUS, 0, "12345");
    disk.fop(&Context::default(), write).await.unwrap();
    client.write(file, 5, "678").await.unwrap();
    assert_eq!(volume.counters(1, &["a"], PENDING[0]), "00000001 00000000 00000000");
}

#[tokio::test(start_paused = true)]
async fn an_absent_brick_is_accused_of_unsynced_changes_if_it_stays_away_or_the_client_ends() {
    use mortar_types::HANDED_OVER_AFTER;
    for (away, ends, is_accused) in [
        (HANDED_OVER_AFTER / 2, false, false),
        (HANDED_OVER_AFTER / 2, true, true),
        (HANDED_OVER_AFTER * 2, false, true),
    ] {
        let volume = Volume::new(2);
        let client = volume.client();
        client.write(client.file("a").await, 0, "text").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[1].set_up(false);
        tokio::time::sleep(away).await;
        if ends {
            client.layer.hand_over().await;
        }
        volume.bricks[1].set_up(true);
        tokio::time::sleep(HANDED_OVER_AFTER).await;
        assert_eq!(volume.bricks[0].indexed_names(Gfid::ROOT) == ["a"], is_accused, "{away:?} {ends}");
        if is_accused {
            volume.bricks[0].lose_unsynced();
            assert_eq!(volume.bricks[0].at(&["a"]).unwrap().data, b"text");
            assert!(volume.counters(0, &["a"], PENDING[1]).starts_with("00000001"));
        }
    }
}
