//! Compounds with bricks that take them.

use super::healthy::both;
use super::*;
use mortar_fakes::Fault;
use mortar_set::SetLayer as _;
use mortar_types::{Along, ThenSync};

const DIRTY: &str = "00000001 00000000 00000000";

fn compounds(replicas: usize) -> Volume {
    let volume = Volume::new(replicas);
    for brick in &volume.bricks {
        brick.set_compounds(true);
    }
    volume
}

/// A client that already holds the entry lock of the root.
async fn warm(volume: &Volume) -> Client {
    let client = volume.client();
    client.look_at(Gfid::ROOT).await;
    client.mkdir(Gfid::ROOT, "warm").await.unwrap();
    volume.clear_logs();
    client
}

fn dirty(volume: &Volume, name: &str) -> Vec<String> {
    (0..volume.bricks.len()).map(|brick| volume.counters(brick, &[name], "trusted.afr.dirty")).collect()
}

#[tokio::test(start_paused = true)]
async fn a_small_file_costs_three_round_trips_and_one_behind() {
    let volume = compounds(2);
    let client = warm(&volume).await;
    let file = client.file("a").await;
    client.write(file, 0, "one").await.unwrap();
    client.fop(Flush { gfid: file.0, fd: file.1, xdata: None }).await.unwrap();
    client.release(file).await;
    assert_eq!(both(&volume.kinds()), ["CREATE", "FXATTROP", "WRITE"]);
    assert_eq!(dirty(&volume, "a"), [DIRTY, DIRTY]);
    idle().await;
    let behind = both(&volume.kinds());
    let behind: Vec<_> = behind.into_iter().filter(|kind| *kind != "ENTRYLK").collect();
    assert_eq!(behind, ["FXATTROP", "RELEASE"], "mark and lock go in one message");
    volume.assert_clean(&[&["a"]]);
}

#[tokio::test(start_paused = true)]
async fn mail_delivery_costs_five_round_trips() {
    let volume = compounds(2);
    let client = warm(&volume).await;
    for (temporary, name) in [("tmp", "new"), ("tmp2", "new2")] {
        let file = client.file(temporary).await;
        client.write(file, 0, "mail").await.unwrap();
        client.fsync(file).await.unwrap();
        client.fop(Flush { gfid: file.0, fd: file.1, xdata: None }).await.unwrap();
        client.release(file).await;
        client.rename((Gfid::ROOT, temporary), (Gfid::ROOT, name)).await.unwrap();
        assert_eq!(both(&volume.kinds()), ["CREATE", "FXATTROP", "WRITE", "FSYNC", "RENAME"]);
    }
    idle().await;
    volume.assert_clean(&[&["new"], &["new2"]]);
}

#[tokio::test(start_paused = true)]
async fn a_burst_on_an_old_file_pays_one_message_for_lock_and_mark() {
    let volume = compounds(2);
    let client = warm(&volume).await;
    let file = client.file("a").await;
    idle().await;
    volume.clear_logs();
    client.write(file, 0, "one").await.unwrap();
    client.write(file, 3, "two").await.unwrap();
    assert_eq!(both(&volume.kinds()), ["FXATTROP", "WRITE", "WRITE"]);
    assert_eq!(dirty(&volume, "a"), [DIRTY, DIRTY]);
    idle().await;
    assert_eq!(both(&volume.kinds()), ["FXATTROP"]);
    volume.assert_clean(&[&["a"]]);
}

/// Overwrites the start of a file and asks for a sync with the write. Returns whether the reply reports the sync.
async fn write_then_sync(client: &Client, (gfid, fd): (Gfid, Fd)) -> bool {
    client.fop(Write { then_sync: Some(ThenSync::Data), ..Write::new(gfid, fd, 0, "new") }).await.unwrap().is_synced
}

#[tokio::test(start_paused = true)]
async fn a_write_with_its_sync_leaves_nothing_to_flush_before_the_mark_is_cleared() {
    let volume = compounds(2);
    let client = warm(&volume).await;
    let file = client.file("a").await;
    client.write(file, 0, "one two").await.unwrap();
    client.write(file, 4, "six").await.unwrap();
    volume.clear_logs();
    assert!(write_then_sync(&client, file).await);
    assert_eq!(both(&volume.kinds()), ["WRITE"]);
    for brick in &volume.bricks {
        assert_eq!(brick.at(&["a"]).unwrap().synced, b"new six");
    }
    idle().await;
    assert!(!both(&volume.kinds()).contains(&"FSYNC"));
    volume.assert_clean(&[&["a"]]);
}

#[tokio::test(start_paused = true)]
async fn a_write_reports_its_sync_only_if_every_copy_has_synced() {
    let troubles: [fn(&Brick); 3] = [
        |brick| brick.set_compounds(false),
        |brick| brick.set_up(false),
        |brick| {
            let fails = |kind| if kind == FopKind::Write { Fault::Fail(Errno::EIO) } else { Fault::None };
            brick.set_plan(move |call| fails(call.request.kind()));
        },
    ];
    for trouble in troubles {
        let volume = compounds(3);
        let client = warm(&volume).await;
        let file = client.file("a").await;
        trouble(&volume.bricks[2]);
        assert!(!write_then_sync(&client, file).await);
    }
}

/// Far more than a tick of the clock.
const ROUND_TRIP: Duration = Duration::from_millis(100);

#[tokio::test(start_paused = true)]
async fn an_append_to_an_old_file_takes_two_round_trips() {
    let volume = compounds(2);
    let other = volume.client();
    let (gfid, _) = other.file("a").await;
    other.layer.quiesce().await;
    let client = warm(&volume).await;
    idle().await;
    volume.clear_logs();
    // The delay applies in each direction.
    volume.bricks.iter().for_each(|brick| brick.set_delay(|| ROUND_TRIP / 2));
    let before = tokio::time::Instant::now();
    let file = (gfid, client.open(gfid, 1).await.unwrap());
    client.write(file, 0, "more").await.unwrap();
    assert_eq!(before.elapsed().as_millis() / ROUND_TRIP.as_millis(), 2);
    let mut kinds = both(&volume.kinds());
    kinds.sort_unstable();
    assert_eq!(kinds, ["OPEN", "WRITE", "XATTROP"], "the lock comes beside the OPEN");
    // The reply to the lock shows that no copy is accused, so an fdatasync is not upgraded to an fsync.
    client.fop(Fsync { gfid, fd: file.1, datasync: 1, xdata: None }).await.unwrap();
    for brick in &volume.bricks {
        let log = brick.take_log();
        let synced = log.iter().map(|call| matches!(&call.request, Request::Fsync(fsync) if fsync.datasync == 1));
        assert_eq!(synced.collect::<Vec<_>>(), [true]);
    }
    idle().await;
    volume.assert_clean(&[&["a"]]);
}

#[tokio::test(start_paused = true)]
async fn attributes_come_with_what_is_asked_about_the_copies() {
    let volume = compounds(2);
    let client = warm(&volume).await;
    let (gfid, _) = client.file("a").await;
    idle().await;
    volume.clear_logs();
    let stat = async || client.fop(Stat { gfid, xdata: None }).await.unwrap().stat.gfid;
    assert_eq!(stat().await, gfid);
    assert_eq!(both(&volume.kinds()), ["LOOKUP"]);
    assert_eq!(stat().await, gfid);
    assert_eq!(volume.kinds().concat(), ["STAT"], "one good copy will do for a second");
}

#[tokio::test(start_paused = true)]
async fn a_file_only_read_or_already_there_brings_no_lock() {
    let volume = compounds(2);
    let client = warm(&volume).await;
    let name = Bytes::from_static(b"r");
    let create =
        Create { parent: Gfid::ROOT, flags: 0, mode: 0o644, umask: 0, name, along: Along::NOTHING, xdata: None };
    client.fop(create).await.unwrap();
    // Without O_EXCL the bricks open the existing file, which has another gfid than the requested one.
    client.create(Gfid::ROOT, "r").await.unwrap();
    for brick in &volume.bricks {
        assert_eq!(brick.locks_count(), 1, "the entry lock alone");
    }
    assert_eq!(dirty(&volume, "r"), ["-", "-"]);
}

#[tokio::test(start_paused = true)]
async fn one_brick_without_compounds_and_no_key_is_sent() {
    let volume = compounds(2);
    volume.bricks[1].set_compounds(false);
    let client = warm(&volume).await;
    let file = client.file("a").await;
    client.write(file, 0, "one").await.unwrap();
    idle().await;
    for brick in &volume.bricks {
        for call in brick.take_log() {
            let has_key = call.request.xdata().is_some_and(|xdata| xdata.keys().any(|key| key.starts_with("mortar.")));
            assert!(!has_key, "{:?}", call.request);
        }
    }
    volume.assert_clean(&[&["a"]]);
}

#[tokio::test(start_paused = true)]
async fn a_created_files_lock_is_given_to_who_wants_it() {
    let volume = compounds(2);
    let (one, two) = (volume.client(), volume.client());
    let file = one.file("a").await;
    let other = (file.0, two.open(file.0, 2).await.unwrap());
    let before = tokio::time::Instant::now();
    two.write(other, 0, "two").await.unwrap();
    assert!(before.elapsed() < Duration::from_millis(10), "waited {:?}", before.elapsed());
    one.write(file, 3, "one").await.unwrap();
    assert_eq!(volume.bricks[1].at(&["a"]).unwrap().data, b"twoone");
    idle().await;
    idle().await;
    volume.assert_clean(&[&["a"]]);
}

#[tokio::test(start_paused = true)]
async fn a_lock_granted_by_one_brick_only_is_taken_back_with_its_mark() {
    let volume = compounds(2);
    let (one, two) = (volume.client(), volume.client());
    let file = one.file("a").await;
    let other = (file.0, two.open(file.0, 2).await.unwrap());
    one.layer.quiesce().await;
    two.write(other, 0, "two").await.unwrap();
    // The second brick has lost its locks and is back: only the first one refuses.
    volume.bricks[1].set_up(false);
    volume.bricks[1].set_up(true);
    volume.clear_logs();
    one.write(file, 3, "one").await.unwrap();
    for _ in 0..3 {
        idle().await;
    }
    for brick in &volume.bricks {
        assert_eq!(brick.locks_count(), 0);
    }
    assert_eq!(volume.bricks[0].at(&["a"]).unwrap().data, b"twoone");
    let marks = volume.bricks[0].counter(&["a"], "trusted.afr.dirty");
    assert_eq!(marks.as_deref(), Some("00000000 00000000 00000000"));
}

#[tokio::test(start_paused = true)]
async fn a_brick_that_fails_to_raise_the_mark_keeps_no_lock() {
    let volume = compounds(2);
    let client = warm(&volume).await;
    let file = client.file("a").await;
    idle().await;
    volume.bricks[1].set_plan(|call| match call.request {
        Request::Fxattrop(_) => Fault::FailAfter(Errno::EIO),
        _ => Fault::None,
    });
    client.write(file, 0, "one").await.unwrap();
    assert_eq!(volume.bricks[1].locks_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_brick_that_dies_in_a_create_leaves_its_lock_to_nobody() {
    let volume = compounds(2);
    let client = warm(&volume).await;
    volume.bricks[1].set_plan(|call| match call.request {
        Request::Create(_) => Fault::DieAfter,
        _ => Fault::None,
    });
    let file = client.file("a").await;
    client.write(file, 0, "one").await.unwrap();
    idle().await;
    assert_eq!(volume.bricks[0].locks_count(), 0);
    assert_ne!(volume.counters(0, &["a"], PENDING[1]), "-", "the dead one is accused");
}
