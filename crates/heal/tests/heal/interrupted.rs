//! A heal may lose its bricks after any fop; the next one finishes what it began.

use mortar_heal::sweep::{Progress, empty_parking, index_sweep};
use mortar_types::ChildSet;
use proptest::prelude::*;

use crate::bricks::Cluster;
use crate::files::{Files, Result};
use crate::scenarios::{assert_healed, heal};
use crate::tree::{visible, xattr};

async fn before(f: &Files<'_>) -> Result<()> {
    for name in ["data", "meta", "gone", "moved", "linked"] {
        f.create(name, name.as_bytes()).await?;
    }
    f.mkdir("from").await?;
    f.mkdir("to").await?;
    f.mkdir("from/sub").await?;
    f.create("from/sub/file", b"file").await
}

async fn during(f: &Files<'_>) -> Result<()> {
    f.append("data", &[3; 5000]).await?;
    f.chmod("meta", 0o100_600).await?;
    f.setxattr("meta", "user.k", b"v").await?;
    f.unlink("gone").await?;
    f.rename("moved", "to/moved").await?;
    f.link("linked", "to/link").await?;
    f.rename("from/sub", "to/sub").await?;
    f.create("to/sub/new", b"new").await?;
    f.mkdir("newdir").await?;
    f.create("newdir/in", b"in").await?;
    f.symlink("newdir/sym", "in").await?;
    f.create("gone", b"another inode").await
}

fn accuses(cluster: &Cluster, witness: usize, accused: usize) -> bool {
    let value = xattr(&cluster.bricks[witness].root.join("a"), &format!("trusted.afr.v-client-{accused}"));
    value.is_some_and(|value| value.iter().any(|byte| *byte != 0))
}

/// Otherwise the healed copy could take writes while alone with the arbiter, and accuse the good copy, which still
/// accuses it: a split-brain.
#[tokio::test]
async fn an_arbiter_does_not_forgive_before_the_good_copy_does() {
    if !crate::can_run() {
        return;
    }
    let mut cluster = Cluster::new(3);
    cluster.arbiters = 1;
    let files = Files(&cluster.client.top);
    files.create("a", b"a").await.unwrap();
    for fops in 0..120 {
        if fops == 60 {
            cluster.healer.iter().for_each(|connection| connection.take_compounds());
        }
        cluster.client.replicate.quiesce().await;
        cluster.down(1);
        files.append("a", b"more").await.unwrap();
        cluster.client.replicate.quiesce().await;
        cluster.up(1);
        cluster.healer[0].cut_after(fops % 60);
        let _ = index_sweep(&cluster.set(), ChildSet::all(3), &Progress::default()).await;
        cluster.healer[0].mend();
        assert!(!accuses(&cluster, 0, 1) || accuses(&cluster, 2, 1), "cut after {fops} fops");
        heal(&cluster).await;
    }
}

fn check(fops: i64, brick: usize, compounds: bool) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let cluster = Cluster::new(2);
        let files = Files(&cluster.client.top);
        before(&files).await.unwrap();
        cluster.client.replicate.quiesce().await;
        cluster.down(1);
        during(&files).await.unwrap();
        cluster.client.replicate.quiesce().await;
        let truth = visible(&cluster.bricks[0].root);
        cluster.up(1);

        if compounds {
            cluster.healer.iter().for_each(|connection| connection.take_compounds());
        }
        cluster.healer[brick].cut_after(fops);
        let set = cluster.set();
        // The sweep may fail or succeed, depending on when the connection is cut.
        let _ = index_sweep(&set, ChildSet::all(2), &Progress::default()).await;
        cluster.healer[brick].mend();
        heal(&cluster).await;
        // As the daemon does after a sweep that left nothing. This removes the parked name that a healer leaves if it
        // dies between linking an inode into its directory and unparking it.
        empty_parking(&set).await.unwrap();
        assert_healed(&cluster);
        assert_eq!(visible(&cluster.bricks[0].root), truth, "the source changed");
    });
}

proptest! {
    // Other cases at every run; a failing one is printed, and its seed kept below proptest-regressions.
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn an_interrupted_heal_is_finished_by_the_next(fops in 0i64..500, brick in 0usize..2, compounds: bool) {
        if crate::can_run() {
            check(fops, brick, compounds);
        }
    }
}
