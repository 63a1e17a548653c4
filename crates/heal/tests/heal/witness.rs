//! Beside a witness, a heal restores what a power cut has taken from a brick that is not fenced. A client may use that
//! brick alone at any step.

use std::sync::Arc;

use mortar_heal::ReplicaSet;
use mortar_heal::sweep::{Progress, full_sweep};
use mortar_logic::replicate::changelog::{Changelog, Slot, TENTATIVE};
use mortar_set::SetLayer as _;
use mortar_types::fop::{Xattrop, XattropOp};
use mortar_types::{Context, Fops, Gfid, SubvolMap};

use crate::bricks::Cluster;
use crate::files::Files;

const TEXT: &[u8] = b"synced, and not synced";

/// What the second brick has lost.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Lost {
    File,
    End,
    Mode,
}

/// Leaves `file` whole on the first brick only, with the dirty marks that a crash leaves.
async fn cut_power(cluster: &Cluster, lost: Lost) {
    let first: Arc<dyn Fops> = cluster.bricks[0].connect();
    if lost == Lost::File {
        Files(&first).create("file", TEXT).await.unwrap();
    } else {
        Files(&cluster.client.top).create("file", if lost == Lost::End { &TEXT[..6] } else { TEXT }).await.unwrap();
        cluster.client.replicate.quiesce().await;
        Files(&first).write_at("file", 0, TEXT).await.unwrap();
    }
    if lost == Lost::Mode {
        Files(&first).chmod("file", 0o100_600).await.unwrap();
    }
    let file = Files(&first).stat("file").await.unwrap().gfid;
    let slot = if lost == Lost::Mode { Slot::Metadata } else { Slot::Data };
    for (gfid, slot) in [(Gfid::ROOT, Slot::Data), (file, slot)] {
        let clean = SubvolMap::filled(2, Changelog::CLEAN);
        let dict = Some(cluster.set().keys.xattrop(&clean, Changelog::in_slot(slot, 1)));
        let request = Xattrop { gfid, op: XattropOp::AddArray, dict, xdata: None };
        first.call(&Context::default(), request.into()).await.unwrap();
    }
}

/// Returns whether the heal was interrupted.
async fn check(lost: Lost, fops: i64) -> bool {
    let cluster = Cluster::new(2);
    let set = ReplicaSet { is_witnessed: true, ..cluster.set() };
    cut_power(&cluster, lost).await;
    cluster.healer[1].cut_after(fops);
    let swept = full_sweep(&set, &Progress::default()).await;
    let was_cut = !swept.is_ok_and(|summary| summary.left.is_empty());
    cluster.healer[1].mend();

    let client = cluster.another_client();
    client.connections[0].cut();
    let (files, case) = (Files(&client.top), format!("{lost:?}, cut after {fops} fops"));
    if let Ok(read) = files.read("file").await {
        assert!(TEXT.starts_with(&read), "{case}: {read:?}");
    }
    let changed = match lost {
        Lost::Mode => files.chmod("file", 0o100_640).await,
        Lost::File | Lost::End => files.write_at("file", 0, b"S").await,
    };
    client.replicate.quiesce().await;
    let left = full_sweep(&set, &Progress::default()).await.unwrap().left;
    assert!(left.is_empty(), "{case}: {left:?}");
    for brick in &cluster.bricks {
        let (brick, is_changed): (Arc<dyn Fops>, _) = (brick.connect(), changed.is_ok());
        let (stat, read) = (Files(&brick).stat("file").await.unwrap(), Files(&brick).read("file").await.unwrap());
        let has_change = if lost == Lost::Mode { stat.mode == 0o100_640 } else { read.starts_with(b"S") };
        assert_eq!(has_change, is_changed, "{case}");
    }
    was_cut
}

#[tokio::test]
async fn a_client_that_uses_the_brick_alone_reads_no_zeros_and_splits_nothing() {
    if !crate::can_run() {
        return;
    }
    for lost in [Lost::File, Lost::End, Lost::Mode] {
        let mut fops = 0;
        while check(lost, fops).await {
            fops += 1;
        }
        assert!(fops > 5, "{lost:?}: the heal was interrupted at {fops} steps");
    }
}

#[tokio::test]
async fn a_name_that_is_removed_on_the_brick_alone_stays_away() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let set = ReplicaSet { is_witnessed: true, ..cluster.set() };
    let (files, first): (_, Arc<dyn Fops>) = (Files(&cluster.client.top), cluster.bricks[0].connect());
    files.create("removed", TEXT).await.unwrap();
    Files(&first).create("lost", TEXT).await.unwrap();
    let pending = vec![Changelog::CLEAN, Changelog([TENTATIVE, 0, TENTATIVE])].into();
    let dict = Some(set.keys.xattrop(&pending, Changelog::CLEAN));
    first
        .fop(&Context::default(), Xattrop { gfid: Gfid::ROOT, op: XattropOp::AddArray, dict, xdata: None })
        .await
        .unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(0);
    files.unlink("removed").await.unwrap();
    cluster.client.replicate.quiesce().await;
    assert_eq!(full_sweep(&set, &Progress::default()).await.unwrap().left, []);
    for brick in &cluster.bricks {
        let brick: Arc<dyn Fops> = brick.connect();
        assert!(Files(&brick).stat("removed").await.is_err());
        assert_eq!(Files(&brick).read("lost").await.unwrap(), TEXT);
    }
}
