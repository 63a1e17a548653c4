//! A heal may lose its bricks after any fop; the next one finishes what it began.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use mortar_heal::Healable as _;
use mortar_heal::sweep::{Progress, full_sweep, index_sweep};
use mortar_logic::pace::throttle::Pace;
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_set::SetLayer as _;
use mortar_types::fop::{Fxattrop, Mkdir, Open, Rename, Unlink, Write, Xattrop, XattropOp};
use mortar_types::open_flags::O_RDWR;
use mortar_types::{
    ChildSet, Context, Dict, FopKind, Fops, Gfid, Pid, SubvolId, SubvolMap, TimeFlags, Timespec, Value, keys,
};
use mortar_volume::utime::Utime;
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

/// Makes a file and parks it on the first brick, as the heal of the other directory of a half-made rename does. That gives
/// it a newer change time there.
async fn parked_mail(cluster: &Cluster) -> Gfid {
    let (files, set) = (Files(&cluster.client.top), cluster.set());
    files.create("mail", b"text").await.unwrap();
    let stat = files.stat("mail").await.unwrap();
    cluster.client.replicate.quiesce().await;
    let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(set.parking_gfid())));
    let parking = Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0, name: set.parking_name(), xdata };
    let (old_name, new_name) = ("mail".into(), stat.gfid.to_string().into());
    let park = Rename { old_parent: Gfid::ROOT, new_parent: set.parking_gfid(), old_name, new_name, xdata: None };
    let time = Some(Timespec::new(stat.ctime.sec + 1, 0));
    let ctx = Context { time, time_flags: TimeFlags::CTIME, ..Context::internal(Pid::SELF_HEAL_DAEMON) };
    for request in [parking.into(), park.into()] {
        Fops::call(&*cluster.healer[0], &ctx, request).await.unwrap();
    }
    stat.gfid
}

#[tokio::test]
async fn a_parked_file_is_not_taken_for_a_renamed_one() {
    if !crate::can_run() {
        return;
    }
    cov_mark::check!(name_that_will_go_is_no_new_name);
    let cluster = Cluster::new(2);
    parked_mail(&cluster).await;
    full_sweep(&cluster.set(), &Progress::default()).await.unwrap();
    for brick in &cluster.bricks {
        assert_eq!(std::fs::read(brick.root.join("mail")).unwrap(), b"text");
    }
}

#[tokio::test]
async fn a_file_that_two_heals_park_gets_a_name_back() {
    if !crate::can_run() {
        return;
    }
    for is_name_taken in [false, true] {
        let cluster = Cluster::new(2);
        let (files, gfid) = (Files(&cluster.client.top), parked_mail(&cluster).await);
        if is_name_taken {
            cluster.down(1);
            files.create("mail", b"another").await.unwrap();
            cluster.client.replicate.quiesce().await;
            cluster.up(1);
        }
        cluster.accuse(0, 1).await;
        heal(&cluster).await;
        let name = if is_name_taken { format!("mail.{gfid}") } else { "mail".to_owned() };
        for brick in &cluster.bricks {
            assert_eq!(std::fs::read(brick.root.join(&name)).unwrap(), b"text");
        }
    }
}

#[tokio::test]
async fn a_removed_file_stays_away_wherever_the_removal_of_its_directory_ends() {
    if !crate::can_run() {
        return;
    }
    for fops in 0..20 {
        let cluster = Cluster::new(2);
        let files = Files(&cluster.client.top);
        files.mkdir("d").await.unwrap();
        files.create("d/mail", b"text").await.unwrap();
        cluster.client.replicate.quiesce().await;
        cluster.down(1);
        files.unlink("d/mail").await.unwrap();
        cluster.client.connections[0].cut_after(fops);
        let removed = files.rmdir("d").await;
        cluster.down(0);
        index_sweep(&cluster.set(), ChildSet::all(2), &Progress::default()).await.unwrap();
        assert!(cluster.bricks.iter().all(|brick| !brick.root.join("d/mail").exists()), "cut after {fops} fops");
        assert!(fops < 19 || removed.is_ok(), "every step was interrupted once");
    }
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

#[tokio::test]
async fn a_heal_that_loses_a_brick_earns_no_rest() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.create("a", b"a").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.append("a", b"more").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    let set = cluster.set();
    set.slots.allow(Pace { parallel: 1, rest: u32::MAX }, Duration::ZERO);
    cluster.healer[1].cut_before_answer_to(FopKind::Write);
    let _ = index_sweep(&set, ChildSet::all(2), &Progress::default()).await;
    assert!(set.slots.were_used() && accuses(&cluster, 0, 1), "the heal was interrupted");
    assert!(set.slots.take().now_or_never().is_some());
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
        set.tidy().await.unwrap();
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

/// The other copy's index names one change. The others were made on one copy by a client that died with the bricks.
#[tokio::test]
async fn a_dirty_directory_is_compared_beyond_the_names_of_its_index() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.create("short", b"short").await.unwrap();
    cluster.down(1);
    files.create("indexed", b"indexed").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    let one_copy: Arc<dyn Fops> = Utime::new("one".to_owned(), false, cluster.bricks[0].connect());
    Files(&one_copy).create("unmarked", b"unmarked").await.unwrap();
    Files(&one_copy).append("short", b" and longer").await.unwrap();

    let dict = cluster.set().keys.xattrop(&SubvolMap::filled(2, Changelog::CLEAN), Changelog::in_slot(Slot::Data, 1));
    let mark = Xattrop { gfid: Gfid::ROOT, op: XattropOp::AddArray, dict: Some(dict), xdata: None };
    Fops::call(&*cluster.healer[1], &Context::default(), mark.into()).await.unwrap();
    heal(&cluster).await;
    assert_healed(&cluster);
    let read = |name: &str| std::fs::read_to_string(cluster.bricks[1].root.join(name)).unwrap();
    assert_eq!(["indexed", "unmarked", "short"].map(read), ["indexed", "unmarked", "short and longer"]);
}

/// A removal has reached one brick only, and a client that has the file open then writes to that brick alone.
#[tokio::test]
async fn an_open_copy_that_gets_its_name_back_keeps_its_newer_contents() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.create("a", b"old").await.unwrap();
    let gfid = files.stat("a").await.unwrap().gfid;
    cluster.client.replicate.quiesce().await;

    let (brick, ctx): (&dyn Fops, _) = (&*cluster.healer[1], Context::default());
    let fd = brick.fop(&ctx, Open { gfid, flags: O_RDWR, xdata: None }).await.unwrap().fd;
    brick.fop(&ctx, Unlink { parent: Gfid::ROOT, name: "a".into(), flags: 0, xdata: None }).await.unwrap();
    brick.fop(&ctx, Write::new(gfid, fd, 0, "new")).await.unwrap();
    let mut pending = SubvolMap::filled(2, Changelog::CLEAN);
    pending[SubvolId(0)] = Changelog::in_slot(Slot::Data, 1);
    let dict = Some(cluster.set().keys.xattrop(&pending, Changelog::CLEAN));
    brick.fop(&ctx, Fxattrop { gfid, fd, op: XattropOp::AddArray, dict, xdata: None }).await.unwrap();
    let dict = cluster.set().keys.xattrop(&SubvolMap::filled(2, Changelog::CLEAN), Changelog::in_slot(Slot::Data, 1));
    brick
        .fop(&ctx, Xattrop { gfid: Gfid::ROOT, op: XattropOp::AddArray, dict: Some(dict), xdata: None })
        .await
        .unwrap();

    heal(&cluster).await;
    assert_healed(&cluster);
    assert_eq!(std::fs::read_to_string(cluster.bricks[0].root.join("a")).unwrap(), "new");
}

/// Only the second brick has made a rename. Then the first one misses a change of the old directory, and the second one
/// a change of the new directory.
#[tokio::test]
async fn a_half_made_rename_between_directories_leaves_a_name() {
    if !crate::can_run() {
        return;
    }
    let kinds = [("/in", false), ("", true), ("/in", true), ("", false)];
    let orders: [&[usize]; 3] = [&[0, 1], &[1, 0], &[]];
    for ((inside, replaces), order) in kinds.into_iter().flat_map(|kind| orders.map(|order| (kind, order))) {
        let cluster = Cluster::new(2);
        let files = Files(&cluster.client.top);
        let mut dirs = Vec::new();
        for (dir, is_used) in [("from", true), ("to", replaces)] {
            files.mkdir(dir).await.unwrap();
            dirs.push(files.stat(dir).await.unwrap().gfid);
            if is_used && !inside.is_empty() {
                files.mkdir(&format!("{dir}/x")).await.unwrap();
            }
        }
        files.create(&format!("from/x{inside}"), b"moved").await.unwrap();
        if replaces && inside.is_empty() {
            files.create("to/x", b"replaced").await.unwrap();
        }
        cluster.client.replicate.quiesce().await;
        let one_copy: Arc<dyn Fops> = Utime::new("one".to_owned(), false, cluster.bricks[1].connect());
        Files(&one_copy).rename("from/x", "to/x").await.unwrap();
        let (set, mark) = (cluster.set(), Changelog::in_slot(Slot::Entry, 1));
        for (behind, gfid) in dirs.iter().copied().enumerate() {
            let clean = SubvolMap::filled(2, Changelog::CLEAN);
            let mut pending = clean.clone();
            pending[SubvolId(behind)] = mark;
            for (on, dict) in
                [(1, set.keys.xattrop(&clean, mark)), (1 - behind, set.keys.xattrop(&pending, Changelog::CLEAN))]
            {
                let request = Xattrop { gfid, op: XattropOp::AddArray, dict: Some(dict), xdata: None };
                Fops::call(&*cluster.healer[on], &Context::default(), request.into()).await.unwrap();
            }
        }
        let heal_dir = |at: usize| mortar_heal::inode::heal(&set, dirs[at], mortar_heal::entry::Scope::All);
        for at in order {
            heal_dir(*at).await.unwrap();
        }
        let _ = tokio::join!(heal_dir(0), heal_dir(1));
        heal(&cluster).await;
        set.tidy().await.unwrap();
        let [first, second] = [0, 1].map(|brick| {
            let read = |dir| std::fs::read(cluster.bricks[brick].root.join(format!("{dir}/x{inside}")));
            ["from", "to"].map(|dir| read(dir).is_ok_and(|bytes| bytes == b"moved"))
        });
        assert!(first == second && first.contains(&true), "x{inside}, {replaces}, {order:?}: {first:?} {second:?}");
    }
}

#[tokio::test]
async fn two_heals_do_not_move_a_directory_in_opposite_directions() {
    cross_heals(async |files| files.mkdir("from/x").await.unwrap(), 0).await;
}

/// The heal of the old parent follows the copy without the rename, and links the file.
#[tokio::test]
async fn a_heal_does_not_link_a_name_that_another_one_has_moved_away() {
    cross_heals(async |files| files.create("from/x", b"mail").await.unwrap(), 1).await;
}

/// `from/x` is renamed on the second copy only, which has `missed` other changes of `from`. The heal of the new parent runs
/// between any two requests that the heal of the old one sends to that copy.
async fn cross_heals(make: impl AsyncFn(&Files<'_>), missed: u32) {
    if !crate::can_run() {
        return;
    }
    for fops in 0.. {
        let cluster = Cluster::new(2);
        let files = Files(&cluster.client.top);
        for dir in ["from", "to"] {
            files.mkdir(dir).await.unwrap();
        }
        make(&files).await;
        let (from, to) = (files.stat("from").await.unwrap().gfid, files.stat("to").await.unwrap().gfid);
        cluster.client.replicate.quiesce().await;
        let one_copy: Arc<dyn Fops> = Utime::new("one".to_owned(), false, cluster.bricks[1].connect());
        Files(&one_copy).rename("from/x", "to/x").await.unwrap();
        let mark = Value::ptr(Changelog::in_slot(Slot::Entry, missed).to_bytes().to_vec());
        let dict = Some(Dict::new().with("trusted.afr.v-client-1", mark));
        let accuse = Xattrop { gfid: from, op: XattropOp::AddArray, dict, xdata: None };
        Fops::call(&*cluster.healer[0], &Context::default(), accuse.into()).await.unwrap();
        let other = cluster.set_over(&[0, 1].map(|at| cluster.bricks[at].connect()));
        let (met, mut has_met) = tokio::sync::oneshot::channel();
        cluster.healer[1].interpose(fops, async move {
            mortar_heal::entry::heal_name(&mortar_heal::Session::new(&other), to, &"x".into()).await.unwrap();
            met.send(()).unwrap();
        });
        let _ = mortar_heal::entry::heal_name(&mortar_heal::Session::new(&cluster.set()), from, &"x".into()).await;
        if has_met.try_recv().is_err() {
            assert!(fops > 0);
            break;
        }
        let places = [0, 1].map(|at| ["from/x", "to/x"].map(|path| cluster.bricks[at].root.join(path).exists()));
        assert!(places[0] == places[1] && places[0].contains(&true), "after {fops} requests: {places:?}");
    }
}

/// A brick that starts after a crash marks the directories that it has changed last, and a new brick lacks this one.
#[tokio::test]
async fn a_dirty_parking_directory_that_one_brick_lacks_leaves_the_index() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let (set, brick) = (cluster.set(), &*cluster.healer[0]);
    let (ctx, gfid) = (Context::internal(Pid::SELF_HEAL_DAEMON), set.parking_gfid());
    let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)));
    let mkdir = Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0, name: set.parking_name(), xdata };
    Fops::call(brick, &ctx, mkdir.into()).await.unwrap();
    let dict = Some(set.keys.xattrop(&SubvolMap::filled(2, Changelog::CLEAN), Changelog::in_slot(Slot::Data, 1)));
    Fops::call(brick, &ctx, Xattrop { gfid, op: XattropOp::AddArray, dict, xdata: None }.into()).await.unwrap();
    heal(&cluster).await;
    assert_healed(&cluster);
}
