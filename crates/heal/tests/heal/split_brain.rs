//! Split-brain: it is detected, reported with a reason, and left unchanged until a rule or a person chooses.

use std::sync::Arc;
use std::time::Duration;

use mortar_fakes::local::{DirectoryBrick, VOLUME_ID};
use mortar_heal::entry::heal_name;
use mortar_heal::info::{Pending, info};
use mortar_heal::resolve::{Failure, Target, settle, settle_all};
use mortar_heal::sweep::{Progress, full_sweep, index_sweep};
use mortar_heal::{Error, Healable as _, ReplicaSet, Session, SplitBrain};
use mortar_logic::heal::Resolve;
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_set::SetLayer as _;
use mortar_types::fop::{Xattrop, XattropOp};
use mortar_types::{ChildSet, Context, Dict, Errno, Fops, Gfid, SubvolId, SubvolMap, Value, keys};
use mortar_volume::utime::Utime;

use crate::bricks::Cluster;
use crate::files::{Files, Result};
use crate::scenarios::{assert_healed, heal};
use crate::tree::{visible, xattr};

/// `one` is seen by brick 0 alone, `other` by brick 1 alone.
async fn diverge(
    before: impl AsyncFnOnce(&Files<'_>) -> Result<()>,
    one: impl AsyncFnOnce(&Files<'_>) -> Result<()>,
    other: impl AsyncFnOnce(&Files<'_>) -> Result<()>,
) -> Cluster {
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    before(&files).await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    one(&files).await.unwrap();
    cluster.client.replicate.quiesce().await;
    // Another client, so that nothing is remembered of what brick 0 said.
    let second = cluster.another_client();
    second.connections[0].cut();
    other(&Files(&second.top)).await.unwrap();
    second.replicate.quiesce().await;
    cluster
}

async fn sweep(set: &ReplicaSet) -> Vec<Error> {
    let summary = index_sweep(set, ChildSet::all(2), &Progress::default()).await.unwrap();
    summary.left.into_iter().map(|(_, error)| error).collect()
}

async fn told(set: &ReplicaSet) -> Vec<Pending> {
    let bricks = info(set).await;
    assert!(bricks.iter().all(|brick| brick.connected));
    bricks[0].entries.clone()
}

#[tokio::test]
async fn data_is_left_alone_until_somebody_chooses() {
    if !crate::can_run() {
        return;
    }
    let cluster = diverge(
        async |f| f.create("sb", b"common").await,
        async |f| f.write_at("sb", 0, b"ONE").await,
        async |f| f.write_at("sb", 0, b"OTHER AND LONGER").await,
    )
    .await;
    let mut set = cluster.set();
    let before = (visible(&cluster.bricks[0].root), visible(&cluster.bricks[1].root));
    assert_eq!(sweep(&set).await, [Error::SplitBrain(SplitBrain::Data)]);
    let after = (visible(&cluster.bricks[0].root), visible(&cluster.bricks[1].root));
    assert!(before == after, "a copy in split-brain was changed");

    let [pending] = &told(&set).await[..] else { panic!("one entry") };
    assert!(pending.verdict.is_split_brain());
    assert_eq!(pending.path.as_deref(), Some(&b"/sb"[..]));
    assert_eq!(pending.why, Some(Error::SplitBrain(SplitBrain::Data)));

    set.policy = Resolve::Size;
    assert_eq!(sweep(&set).await, []);
    assert_healed(&cluster);
    assert_eq!(std::fs::read(cluster.bricks[0].root.join("sb")).unwrap(), b"OTHER AND LONGER");
}

#[tokio::test]
async fn metadata_is_left_alone() {
    if !crate::can_run() {
        return;
    }
    let cluster = diverge(
        async |f| f.create("sb", b"x").await,
        async |f| f.chmod("sb", 0o100_600).await,
        async |f| f.chmod("sb", 0o100_640).await,
    )
    .await;
    let set = cluster.set();
    assert_eq!(sweep(&set).await, [Error::SplitBrain(SplitBrain::Metadata)]);
    let pending = told(&set).await;
    assert!(pending.iter().any(|entry| entry.verdict.is_split_brain() && entry.why.is_some()), "{pending:?}");
}

#[tokio::test]
async fn contents_are_healed_beside_metadata_in_split_brain() {
    if !crate::can_run() {
        return;
    }
    let cluster = diverge(
        async |f| f.create("sb", b"old").await,
        async |f| {
            f.write_at("sb", 0, b"new").await?;
            f.chmod("sb", 0o100_600).await
        },
        async |f| f.chmod("sb", 0o100_640).await,
    )
    .await;
    assert_eq!(sweep(&cluster.set()).await, [Error::SplitBrain(SplitBrain::Metadata)]);
    assert_eq!(std::fs::read(cluster.bricks[1].root.join("sb")).unwrap(), b"new");
}

#[tokio::test]
async fn names_that_exist_once_are_united_and_the_two_faced_ones_left_alone() {
    if !crate::can_run() {
        return;
    }
    let cluster = diverge(
        async |f| {
            f.mkdir("dir").await?;
            f.create("dir/keep", b"keep").await
        },
        async |f| {
            f.create("dir/only0", b"0").await?;
            f.create("dir/two", b"first").await?;
            f.mkdir("dir/kind").await
        },
        async |f| {
            f.create("dir/only1", b"1").await?;
            f.create("dir/two", b"second").await?;
            f.create("dir/kind", b"file").await
        },
    )
    .await;
    let set = cluster.set();
    let left = sweep(&set).await;
    let names = |error: &Error| match error {
        Error::SplitBrain(SplitBrain::Names(names)) => names.len(),
        _ => 0,
    };
    assert!(left.iter().any(|error| names(error) == 2), "{left:?}");
    for brick in &cluster.bricks {
        assert_eq!(std::fs::read(brick.root.join("dir/only0")).unwrap(), b"0");
        assert_eq!(std::fs::read(brick.root.join("dir/only1")).unwrap(), b"1");
    }
    assert_eq!(std::fs::read(cluster.bricks[0].root.join("dir/two")).unwrap(), b"first");
    assert_eq!(std::fs::read(cluster.bricks[1].root.join("dir/two")).unwrap(), b"second");
    let pending = told(&set).await;
    let dir = pending.iter().find(|entry| entry.path.as_deref() == Some(b"/dir")).unwrap();
    assert!(dir.verdict.is_split_brain());
    assert!(dir.why.as_ref().is_some_and(|why| why.to_string().contains("two")), "{:?}", dir.why);
}

#[tokio::test]
async fn deletions_on_one_side_and_additions_on_the_other_keep_everything() {
    if !crate::can_run() {
        return;
    }
    let cluster = diverge(
        async |f| {
            f.create("old", b"old").await?;
            f.create("other", b"other").await
        },
        async |f| f.unlink("old").await,
        async |f| f.create("new", b"new").await,
    )
    .await;
    heal(&cluster).await;
    assert_healed(&cluster);
    assert!(["old", "other", "new"].iter().all(|name| cluster.bricks[0].root.join(name).exists()));
}

pub(crate) async fn data_split_brain(one: &'static [u8], other: &'static [u8]) -> Cluster {
    diverge(
        async |f| f.create("sb", b"common").await,
        async |f| f.write_at("sb", 0, one).await,
        async |f| f.write_at("sb", 0, other).await,
    )
    .await
}

fn content(cluster: &Cluster, name: &str) -> [Vec<u8>; 2] {
    [0, 1].map(|brick: usize| std::fs::read(cluster.bricks[brick].root.join(name)).unwrap())
}

async fn settle_path(cluster: &Cluster, path: &'static str, rule: Resolve) -> std::result::Result<(), Failure> {
    settle(&cluster.set(), &Target::Path(path.into()), rule).await.and_then(|settled| settled.outcome)
}

#[tokio::test]
async fn each_command_keeps_the_copy_that_it_names() {
    if !crate::can_run() {
        return;
    }
    for (rule, kept) in [
        (Resolve::Size, &b"OTHER AND LONGER"[..]),
        (Resolve::Mtime, b"OTHER AND LONGER"),
        (Resolve::Child(SubvolId(0)), b"ONEmon"),
        (Resolve::Child(SubvolId(1)), b"OTHER AND LONGER"),
    ] {
        let cluster = data_split_brain(b"ONE", b"OTHER AND LONGER").await;
        assert_eq!(settle_path(&cluster, "/sb", rule).await, Ok(()), "{rule:?}");
        assert_eq!(content(&cluster, "sb"), [kept, kept], "{rule:?}");
        assert_eq!(settle_path(&cluster, "/sb", rule).await, Err(Failure::NotInSplitBrain));
        heal(&cluster).await;
        assert_healed(&cluster);
    }
}

/// A client that got EIO has cached the split-brain, and gets no upcall when an admin settles it.
#[tokio::test]
async fn a_client_that_was_refused_reads_what_was_settled() {
    if !crate::can_run() {
        return;
    }
    let cluster = data_split_brain(b"ONE", b"OTHER AND LONGER").await;
    let client = cluster.another_client();
    let files = Files(&client.top);
    assert_eq!(files.read("sb").await.unwrap_err(), Errno::EIO);
    assert_eq!(settle_path(&cluster, "/sb", Resolve::Child(SubvolId(0))).await, Ok(()));
    assert_eq!(files.read("sb").await.unwrap(), &b"ONEmon"[..]);
}

#[tokio::test]
async fn a_command_that_cannot_choose_says_why_and_changes_nothing() {
    if !crate::can_run() {
        return;
    }
    let cluster = data_split_brain(b"ONE", b"TWO").await;
    assert_eq!(settle_path(&cluster, "/sb", Resolve::Size).await, Err(Failure::NoBiggerFile));
    assert_eq!(settle_path(&cluster, "/nosuch", Resolve::Size).await, Err(Failure::Lookup(Errno::ENOENT)));
    assert_eq!(settle_path(&cluster, "/", Resolve::Size).await, Err(Failure::NotForDirectories));
    assert_eq!(settle_path(&cluster, "/", Resolve::Mtime).await, Err(Failure::NotInSplitBrain));
    assert_eq!(content(&cluster, "sb"), [b"ONEmon", b"TWOmon"]);
    cluster.healer[1].cut();
    assert_eq!(settle_path(&cluster, "/sb", Resolve::Mtime).await, Err(Failure::Heal(Error::NotAllUp)));
}

#[tokio::test]
async fn metadata_is_settled_by_gfid_too() {
    if !crate::can_run() {
        return;
    }
    let cluster = diverge(
        async |f| f.create("sb", b"x").await,
        async |f| f.chmod("sb", 0o100_600).await,
        async |f| f.chmod("sb", 0o100_640).await,
    )
    .await;
    let set = cluster.set();
    let gfid = told(&set).await[0].gfid;
    let settled = settle(&set, &Target::Gfid(gfid), Resolve::Child(SubvolId(1))).await.unwrap();
    assert_eq!(settled.outcome, Ok(()));
    heal(&cluster).await;
    assert_healed(&cluster);
    let mode = std::os::unix::fs::MetadataExt::mode(&std::fs::metadata(cluster.bricks[0].root.join("sb")).unwrap());
    assert_eq!(mode & 0o777, 0o640);
}

/// `dir/two`: two inodes of one kind; `dir/kind`: a directory and a file.
async fn two_faced() -> Cluster {
    diverge(
        async |f| {
            f.mkdir("dir").await?;
            f.create("dir/keep", b"keep").await
        },
        async |f| {
            f.create("dir/two", b"first").await?;
            f.mkdir("dir/kind").await
        },
        async |f| {
            f.create("dir/two", b"second").await?;
            f.create("dir/kind", b"file").await
        },
    )
    .await
}

#[tokio::test]
async fn a_name_that_is_two_inodes_becomes_one() {
    if !crate::can_run() {
        return;
    }
    for (rule, kept) in [(Resolve::Size, &b"second"[..]), (Resolve::Child(SubvolId(0)), b"first")] {
        let cluster = two_faced().await;
        sweep(&cluster.set()).await;
        assert_eq!(settle_path(&cluster, "/dir/two", rule).await, Ok(()), "{rule:?}");
        assert_eq!(content(&cluster, "dir/two"), [kept, kept], "{rule:?}");
        // A directory is not thrown away for a file; the other way round it may be.
        let refused = settle_path(&cluster, "/dir/kind", Resolve::Child(SubvolId(1))).await;
        assert!(matches!(refused, Err(Failure::Heal(Error::SplitBrain(SplitBrain::Names(_))))), "{refused:?}");
        assert_eq!(settle_path(&cluster, "/dir/kind", Resolve::Child(SubvolId(0))).await, Ok(()));
        heal(&cluster).await;
        assert_healed(&cluster);
        assert!(cluster.bricks[1].root.join("dir/kind").is_dir());
    }
}

#[tokio::test]
async fn of_two_directories_with_one_name_the_loser_gets_another() {
    if !crate::can_run() {
        return;
    }
    let cluster = diverge(
        async |f| f.mkdir("dir").await,
        async |f| {
            f.mkdir("dir/both").await?;
            f.create("dir/both/first", b"first").await
        },
        async |f| {
            f.mkdir("dir/both").await?;
            f.create("dir/both/second", b"second").await
        },
    )
    .await;
    sweep(&cluster.set()).await;
    let loser = Gfid(xattr(&cluster.bricks[0].root.join("dir/both"), "trusted.gfid").unwrap().try_into().unwrap());
    assert_eq!(settle_path(&cluster, "/dir/both", Resolve::Child(SubvolId(1))).await, Ok(()));
    heal(&cluster).await;
    assert_healed(&cluster);
    assert_eq!(content(&cluster, "dir/both/second"), [b"second"; 2]);
    assert_eq!(content(&cluster, &format!("dir/both.{loser}/first")), [b"first"; 2]);
}

#[tokio::test]
async fn with_a_witness_a_client_wins_against_the_heal_of_what_a_power_cut_has_taken() {
    if !crate::can_run() {
        return;
    }
    for (is_witnessed, has_crashed) in [(true, true), (true, false), (false, true)] {
        let cluster = Cluster::new(2);
        let set = ReplicaSet { is_witnessed, ..cluster.set() };
        let first: Arc<dyn Fops> = cluster.bricks[0].connect();
        Files(&first).create("file", b"first").await.unwrap();
        Files(&first).mkdir("dir").await.unwrap();
        Files(&first).create("dir/both", b"first").await.unwrap();
        let crash = Changelog::in_slot(Slot::Data, has_crashed.into());
        let dict = Some(set.keys.xattrop(&SubvolMap::filled(2, Changelog::CLEAN), crash));
        let request = Xattrop { gfid: Gfid::ROOT, op: XattropOp::AddArray, dict, xdata: None };
        first.call(&Context::default(), request.into()).await.unwrap();
        // This makes both inodes on the second brick, and does not fill them yet.
        mortar_heal::inode::heal(&set, Gfid::ROOT, mortar_heal::entry::Scope::All).await.unwrap();

        let client = cluster.another_client();
        client.connections[0].cut();
        Files(&client.top).write_at("file", 0, b"second").await.unwrap();
        Files(&client.top).create("dir/both", b"second").await.unwrap();
        client.replicate.quiesce().await;
        sweep(&set).await;
        let on_first = if is_witnessed && has_crashed { &b"second"[..] } else { b"first" };
        for name in ["file", "dir/both"] {
            assert_eq!(content(&cluster, name), [on_first, b"second"], "{name}: {is_witnessed}, {has_crashed}");
        }
    }
}

#[tokio::test]
async fn a_whole_brick_can_be_chosen() {
    if !crate::can_run() {
        return;
    }
    let cluster = diverge(
        async |f| {
            f.create("a", b"common").await?;
            f.create("b", b"common").await?;
            f.create("pending", b"common").await
        },
        async |f| {
            f.write_at("a", 0, b"A0").await?;
            f.write_at("b", 0, b"B0").await?;
            f.write_at("pending", 0, b"P0").await
        },
        async |f| {
            f.write_at("a", 0, b"A1").await?;
            f.write_at("b", 0, b"B1").await
        },
    )
    .await;
    let settled = settle_all(&cluster.set(), Some(SubvolId(0)), Resolve::Child(SubvolId(0))).await.unwrap();
    assert_eq!(settled.iter().filter(|one| one.outcome.is_ok()).count(), 2, "{settled:?}");
    assert_eq!(settled.iter().filter(|one| one.outcome == Err(Failure::NotInSplitBrain)).count(), 1);
    assert_eq!(content(&cluster, "a")[1], b"A0mmon");
    assert_eq!(content(&cluster, "b")[1], b"B0mmon");
    heal(&cluster).await;
    assert_healed(&cluster);
}

#[tokio::test]
async fn the_volumes_policy_settles_names_in_the_sweep() {
    if !crate::can_run() {
        return;
    }
    let cluster = two_faced().await;
    let mut set = cluster.set();
    set.policy = Resolve::Mtime;
    let left = sweep(&set).await;
    assert_eq!(content(&cluster, "dir/two"), [b"second", b"second"]);
    // The directory and the file are still both there: no policy chooses between kinds.
    assert!(left.iter().any(|error| matches!(error, Error::SplitBrain(SplitBrain::Names(names)) if names.len() == 1)));
}

#[tokio::test]
async fn a_directory_that_the_majority_has_not_goes_if_it_is_empty_and_gets_another_name_if_not() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(3);
    let files = Files(&cluster.client.top);
    for name in ["empty", "full"] {
        files.mkdir(name).await.unwrap();
    }
    cluster.client.replicate.quiesce().await;
    let first: Arc<dyn Fops> = cluster.bricks[0].connect();
    let alone = Files(&first);
    for name in ["empty", "full"] {
        alone.rmdir(name).await.unwrap();
        alone.mkdir(name).await.unwrap();
    }
    alone.create("full/only", b"only here").await.unwrap();
    let gfid = |brick: usize, name: &str| xattr(&cluster.bricks[brick].root.join(name), "trusted.gfid").unwrap();
    let other = Gfid(gfid(0, "full").try_into().unwrap());
    // The dirty marks that a client leaves if it dies while it changes this name.
    for brick in 0..3 {
        mark(&cluster, brick, [0; 3], 1, "full").await;
    }
    let pending = told(&cluster.set()).await;
    assert!(pending.iter().all(|pending| !pending.verdict.is_split_brain()), "{pending:?}");

    let left = full_sweep(&cluster.set(), &Progress::default()).await.unwrap().left;
    assert!(left.is_empty(), "{left:?}");
    for brick in 0..3 {
        let apart = cluster.bricks[brick].root.join(format!("full.{other}/only"));
        assert_eq!(std::fs::read(apart).unwrap(), b"only here", "brick {brick}");
        assert_eq!(["empty", "full"].map(|name| gfid(brick, name)), ["empty", "full"].map(|name| gfid(1, name)));
    }
}

/// The state after a power cut of both bricks that has lost more changes on the first one.
#[tokio::test]
async fn of_two_inodes_with_one_name_the_newer_one_has_it_where_nobody_missed_a_change() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.create("file", b"old").await.unwrap();
    for name in ["empty", "full"] {
        files.mkdir(name).await.unwrap();
    }
    files.create("full/only", b"only here").await.unwrap();
    files.create("before", b"moved").await.unwrap();
    cluster.client.replicate.quiesce().await;
    let gfid = |brick: usize, name: &str| xattr(&cluster.bricks[brick].root.join(name), "trusted.gfid").unwrap();
    let replaced = Gfid(gfid(0, "full").try_into().unwrap());
    // The clock of a file system has steps of some milliseconds.
    tokio::time::sleep(Duration::from_millis(20)).await;
    // With a client's clock, as applications have it.
    let second = Utime::new("utime".to_owned(), false, cluster.bricks[1].connect()) as Arc<dyn Fops>;
    let alone = Files(&second);
    alone.unlink("file").await.unwrap();
    alone.create("file", b"new").await.unwrap();
    alone.unlink("full/only").await.unwrap();
    alone.rename("before", "after").await.unwrap();
    for name in ["empty", "full"] {
        alone.rmdir(name).await.unwrap();
        alone.mkdir(name).await.unwrap();
    }
    let newer = ["file", "empty", "full"].map(|name| gfid(1, name));

    let left = full_sweep(&cluster.set(), &Progress::default()).await.unwrap().left;
    assert!(left.is_empty(), "{left:?}");
    for (brick, root) in cluster.bricks.iter().map(|brick| &brick.root).enumerate() {
        assert_eq!(["file", "empty", "full"].map(|name| gfid(brick, name)), newer, "brick {brick}");
        assert_eq!(std::fs::read(root.join("file")).unwrap(), b"new", "brick {brick}");
        assert_eq!(std::fs::read(root.join("after")).unwrap(), b"moved", "brick {brick}");
        assert!(!root.join("before").exists(), "brick {brick}");
        let apart = root.join(format!("full.{replaced}/only"));
        assert_eq!(std::fs::read(apart).unwrap(), b"only here", "brick {brick}");
    }
}

/// Marks the root on one brick: operations on names that it accuses each brick of having missed, and those under way.
async fn mark(cluster: &Cluster, brick: usize, accused: [u32; 3], dirty: u32, name: &'static str) {
    let names = |count| Changelog::in_slot(Slot::Entry, count);
    let pending = SubvolMap::from_fn(3, |child| names(accused[child.0]));
    let dict = Some(cluster.set().keys.xattrop(&pending, names(dirty)));
    let xdata = Some(Dict::new().with(keys::XATTROP_ENTRY_CREATE, Value::str(name)));
    let request = Xattrop { gfid: Gfid::ROOT, op: XattropOp::AddArray, dict, xdata };
    let brick: Arc<dyn Fops> = cluster.bricks[brick].connect();
    brick.call(&Context::default(), request.into()).await.unwrap();
}

#[tokio::test]
async fn a_directory_gets_another_name_where_the_arbiter_names_a_file_that_is_gone() {
    if !crate::can_run() {
        return;
    }
    let mut cluster = Cluster::new(3);
    cluster.arbiters = 1;
    let connections: Vec<Arc<dyn Fops>> = cluster.bricks.iter().map(|brick| brick.connect() as Arc<dyn Fops>).collect();
    Files(&connections[1]).mkdir("name").await.unwrap();
    Files(&connections[1]).create("name/only", b"only here").await.unwrap();
    Files(&connections[2]).create("name", b"").await.unwrap();
    let gfid = Gfid(xattr(&cluster.bricks[1].root.join("name"), "trusted.gfid").unwrap().try_into().unwrap());
    // All are accused, the arbiter by the fewest: its names count.
    for (brick, accused) in [[0, 1, 1], [1, 0, 0], [1, 1, 0]].into_iter().enumerate() {
        mark(&cluster, brick, accused, 0, "name").await;
    }
    heal(&cluster).await;
    for brick in [0, 1] {
        let apart = cluster.bricks[brick].root.join(format!("name.{gfid}/only"));
        assert_eq!(std::fs::read(apart).unwrap(), b"only here");
    }
}

#[tokio::test]
async fn a_user_of_a_mount_can_look_at_both_copies_and_choose_one() {
    if !crate::can_run() {
        return;
    }
    let cluster = data_split_brain(b"one way", b"another").await;
    cluster.up(1);
    let set = cluster.set_over(&cluster.client.connections);
    cluster.client.replicate.set_heal_hook(mortar_heal::hook::Healer::spawn(set));
    let files = Files(&cluster.client.top);
    files.create("healthy", b"x").await.unwrap();
    let status = async |path| files.getxattr(path, "replica.split-brain-status").await;
    let told = "data-split-brain:yes    metadata-split-brain:no    Choices:v-client-0,v-client-1";
    assert_eq!(status("sb").await.as_deref(), Ok(told.as_bytes()));
    let healthy = "The file is not under data or metadata split-brain";
    assert_eq!(status("healthy").await.as_deref(), Ok(healthy.as_bytes()));
    assert_eq!(files.read("sb").await, Err(Errno::EIO));
    for (child, content) in [(&b"v-client-0"[..], &b"one way"[..]), (b"v-client-1", b"another")] {
        files.setxattr("sb", "replica.split-brain-choice", child).await.unwrap();
        assert_eq!(files.read("sb").await.as_deref(), Ok(content));
    }
    files.setxattr("sb", "replica.split-brain-choice", b"none").await.unwrap();
    assert_eq!(files.read("sb").await, Err(Errno::EIO));
    let choose = async |path, child: &[u8]| files.setxattr(path, "replica.split-brain-choice", child).await;
    assert_eq!(choose("sb", b"nobody").await, Err(Errno::EINVAL));
    assert_eq!(choose("healthy", b"v-client-0").await, Err(Errno::EINVAL));
    files.setxattr("sb", "replica.split-brain-heal-finalize", b"v-client-1").await.unwrap();
    assert_eq!(files.read("sb").await.as_deref(), Ok(&b"another"[..]));
    assert_eq!(content(&cluster, "sb"), [b"another", b"another"]);
}

#[tokio::test]
async fn the_heal_of_attributes_does_not_hide_which_contents_are_newer() {
    if !crate::can_run() {
        return;
    }
    for is_mode_split in [true, false] {
        let cluster = diverge(
            async |f| f.create("sb", b"common").await,
            async |f| f.write_at("sb", 0, b"OLD").await.and(f.chmod("sb", 0o100_600).await),
            async |f| {
                f.write_at("sb", 0, b"NEW").await?;
                if is_mode_split { f.chmod("sb", 0o100_640).await } else { Ok(()) }
            },
        )
        .await;
        sweep(&cluster.set()).await;
        let settled = settle(&cluster.set(), &Target::Path("/sb".into()), Resolve::Mtime).await.unwrap();
        assert_eq!(settled.outcome, Ok(()));
        assert_eq!(content(&cluster, "sb")[0], b"NEWmon");
        assert_healed(&cluster);
    }
}

/// Two copies of `sb` in split-brain, and a third brick that has just joined.
async fn split_beside_a_new_brick() -> Cluster {
    let two = diverge(
        async |f| f.create("sb", b"old").await,
        async |f| f.write_at("sb", 0, b"one").await,
        async |f| f.write_at("sb", 0, b"two").await,
    )
    .await;
    let old = (0..2).map(|at| DirectoryBrick::open(&two.bricks[at].root, at, VOLUME_ID));
    let three = Cluster::over("v", VOLUME_ID, old.chain([DirectoryBrick::new(2)]).collect()).keeping(two);
    three.accuse(0, 2).await;
    three
}

async fn make_empty_copy(set: ReplicaSet) {
    assert!(heal_name(&Session::new(&set), Gfid::ROOT, &"sb".into()).await.unwrap().changed);
}

fn versions(cluster: &Cluster) -> Vec<String> {
    cluster.bricks.iter().map(|brick| std::fs::read_to_string(brick.root.join("sb")).unwrap()).collect()
}

#[tokio::test]
async fn an_empty_copy_that_is_made_during_a_heal_is_not_its_source() {
    if !crate::can_run() {
        return;
    }
    let cluster = split_beside_a_new_brick().await;
    let gfid = Gfid(xattr(&cluster.bricks[0].root.join("sb"), keys::XATTR_GFID).unwrap().try_into().unwrap());
    cluster.healer.iter().for_each(|connection| connection.take_compounds());
    let other = cluster.set_over(&cluster.bricks.iter().map(DirectoryBrick::connect).collect::<Vec<_>>());
    cluster.healer[2].interpose(0, async move {
        // The old copies are read meanwhile.
        tokio::time::sleep(Duration::from_millis(200)).await;
        make_empty_copy(other).await;
    });
    ReplicaSet { quorum: None, ..cluster.set() }.heal_batch(&[gfid]).await;
    assert_eq!(versions(&cluster), ["one", "two", ""]);
}

#[tokio::test]
async fn the_empty_copy_of_a_new_brick_cannot_be_chosen() {
    if !crate::can_run() {
        return;
    }
    let cluster = split_beside_a_new_brick().await;
    make_empty_copy(cluster.set()).await;
    let (set, target) = (ReplicaSet { quorum: None, ..cluster.set() }, Target::Path("/sb".into()));
    let chosen = settle(&set, &target, Resolve::Child(SubvolId(2))).await.unwrap();
    assert_eq!(chosen.outcome, Err(Failure::NoContents));
    assert_eq!(versions(&cluster), ["one", "two", ""]);
    assert_eq!(settle(&set, &target, Resolve::Mtime).await.unwrap().outcome, Ok(()));
    assert_eq!(versions(&cluster), ["two"; 3]);
}
