//! Heal while a brick of the set is down: the others heal each other, and keep their accusations against it.

use mortar_heal::info::info;
use mortar_heal::sweep::{Progress, Summary, full_sweep, index_sweep};
use mortar_heal::{Error, Healable as _};
use mortar_logic::replicate::changelog::Changelog;
use mortar_set::SetLayer as _;
use mortar_types::{ChildSet, SubvolId};

use crate::bricks::Cluster;
use crate::files::Files;
use crate::scenarios::{assert_healed, heal};
use crate::tree::{visible, xattr};

async fn sweep(cluster: &Cluster) -> Summary {
    index_sweep(&cluster.set(), ChildSet::all(cluster.bricks.len()), &Progress::default()).await.unwrap()
}

/// Disconnects a brick from both the client and the healer.
fn away(cluster: &Cluster, brick: usize) {
    cluster.down(brick);
    cluster.healer[brick].cut();
}

fn back(cluster: &Cluster, brick: usize) {
    cluster.healer[brick].mend();
    cluster.up(brick);
}

fn accusation(cluster: &Cluster, witness: usize, path: &str, accused: usize) -> Changelog {
    let key = format!("trusted.afr.v-client-{accused}");
    let value = xattr(&cluster.bricks[witness].root.join(path), &key);
    value.and_then(|value| Changelog::from_bytes(&value)).unwrap_or_default()
}

/// Three bricks: the second has missed some changes and is back, and the third is down.
async fn two_of_three(takes_compounds: bool) -> Cluster {
    let cluster = Cluster::new(3);
    if takes_compounds {
        cluster.healer.iter().for_each(|connection| connection.take_compounds());
    }
    let files = Files(&cluster.client.top);
    files.mkdir("d").await.unwrap();
    files.create("a", b"one").await.unwrap();
    files.create("gone", b"x").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.append("a", b" two").await.unwrap();
    files.unlink("gone").await.unwrap();
    files.create("d/new", b"new").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    away(&cluster, 2);
    cluster
}

#[tokio::test]
async fn the_others_heal_each_other_and_the_one_that_is_away_when_it_is_back() {
    if !crate::can_run() {
        return;
    }
    for takes_compounds in [false, true] {
        let cluster = two_of_three(takes_compounds).await;
        let files = Files(&cluster.client.top);
        assert_eq!(sweep(&cluster).await.left, []);
        assert_eq!(visible(&cluster.bricks[0].root), visible(&cluster.bricks[1].root));
        // Both are good, so a quorum can write.
        files.append("a", b" three").await.unwrap();
        files.create("d/later", b"later").await.unwrap();
        files.unlink("d/new").await.unwrap();
        cluster.client.replicate.quiesce().await;
        assert_eq!(sweep(&cluster).await.left, []);
        assert_ne!(accusation(&cluster, 0, "a", 2), Changelog::CLEAN, "the accusation stands");
        let told = info(&cluster.set()).await;
        assert!(told[0].entries.iter().all(|entry| entry.why == Some(Error::NotAllUp)), "{told:?}");
        back(&cluster, 2);
        heal(&cluster).await;
        assert_healed(&cluster);
        assert_eq!(std::fs::read(cluster.bricks[2].root.join("a")).unwrap(), b"one two three");
    }
}

#[tokio::test]
async fn a_healed_brick_can_heal_the_one_that_was_away_alone() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(3);
    let files = Files(&cluster.client.top);
    files.mkdir("d").await.unwrap();
    files.create("a", b"one").await.unwrap();
    files.create("d/gone", b"x").await.unwrap();
    cluster.client.replicate.quiesce().await;
    // The third brick misses these changes. The second will lack them too, once it is replaced.
    away(&cluster, 2);
    files.append("a", b" two").await.unwrap();
    files.unlink("d/gone").await.unwrap();
    files.create("d/new", b"new").await.unwrap();
    cluster.client.replicate.quiesce().await;
    // Replace the second brick by an empty one.
    let empty = mortar_fakes::local::DirectoryBrick::new(1);
    let first = mortar_fakes::local::DirectoryBrick::open(&cluster.bricks[0].root, 0, mortar_fakes::local::VOLUME_ID);
    let third = mortar_fakes::local::DirectoryBrick::open(&cluster.bricks[2].root, 2, mortar_fakes::local::VOLUME_ID);
    let exchanged = Cluster::over("v", mortar_fakes::local::VOLUME_ID, vec![first, empty, third]);
    away(&exchanged, 2);
    exchanged.accuse(0, 1).await;
    assert_eq!(sweep(&exchanged).await.left, []);
    assert_eq!(visible(&exchanged.bricks[0].root), visible(&exchanged.bricks[1].root));
    let shared = |path| {
        accusation(&exchanged, 0, path, 2) != Changelog::CLEAN && accusation(&exchanged, 1, path, 2) != Changelog::CLEAN
    };
    assert!(shared("a") && shared("d"), "the new brick knows what the third misses");

    // The first one is lost, and the third comes back.
    let truth = visible(&exchanged.bricks[1].root);
    away(&exchanged, 0);
    back(&exchanged, 2);
    assert_eq!(sweep(&exchanged).await.left, []);
    assert_eq!(visible(&exchanged.bricks[2].root), truth);
    back(&exchanged, 0);
    heal(&exchanged).await;
    assert_healed(&exchanged);
}

#[tokio::test]
async fn what_only_the_one_that_is_away_can_tell_waits_for_it() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(3);
    let files = Files(&cluster.client.top);
    files.create("a", b"one").await.unwrap();
    cluster.client.replicate.quiesce().await;
    for (missing, text) in [(0, " without first"), (1, " without second")] {
        cluster.down(missing);
        files.append("a", text.as_bytes()).await.unwrap();
        cluster.client.replicate.quiesce().await;
        cluster.up(missing);
    }
    away(&cluster, 2);
    let before = visible(&cluster.bricks[0].root);
    let left = sweep(&cluster).await.left;
    assert!(!left.is_empty() && left.iter().all(|(_, error)| *error == Error::NotAllUp), "{left:?}");
    assert_eq!(visible(&cluster.bricks[0].root), before);
    let told = info(&cluster.set()).await;
    assert!(!told[0].entries[0].verdict.is_split_brain(), "{told:?}");
    back(&cluster, 2);
    heal(&cluster).await;
    assert_healed(&cluster);
    assert_eq!(std::fs::read(cluster.bricks[0].root.join("a")).unwrap(), b"one without first without second");
}

#[tokio::test]
async fn of_two_bricks_none_heals_without_the_other_nor_of_three_without_a_quorum() {
    if !crate::can_run() {
        return;
    }
    let pair = Cluster::new(2);
    pair.healer[1].cut();
    assert_eq!(pair.set().healable(), None);
    let three = Cluster::new(3);
    three.healer[1].cut();
    let children = |ids: [usize; 2]| ids.into_iter().map(SubvolId).collect::<ChildSet>();
    assert_eq!(three.set().healable(), Some(children([0, 2])));
    let without_quorum = mortar_heal::ReplicaSet { quorum: None, ..three.set() };
    assert_eq!(without_quorum.healable(), None, "a change may be on the one that is away alone");
    let result = index_sweep(&without_quorum, ChildSet::all(3), &Progress::default()).await;
    assert_eq!(result.err(), Some(Error::NotAllUp));
}

#[tokio::test]
async fn a_full_heal_does_not_wait_either() {
    if !crate::can_run() {
        return;
    }
    let cluster = two_of_three(true).await;
    std::fs::remove_dir_all(cluster.bricks[1].root.join(".glusterfs/indices")).unwrap();
    assert_eq!(full_sweep(&cluster.set(), &Progress::default()).await.unwrap().left, []);
    assert_eq!(visible(&cluster.bricks[0].root), visible(&cluster.bricks[1].root));
}

/// Each brick has missed something else, so the one that still has the removed directory has the file's only good copy.
#[tokio::test]
async fn a_removed_directory_does_not_take_along_what_was_moved_out_of_it() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    for dir in ["from", "from/d", "from/d/e", "from/d/e/sub", "to"] {
        files.mkdir(dir).await.unwrap();
    }
    files.create("from/d/e/sub/f", b"old").await.unwrap();
    let from = files.stat("from").await.unwrap().gfid;
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.write_at("from/d/e/sub/f", 0, b"new").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    cluster.down(0);
    files.rename("from/d/e/sub", "to/sub").await.unwrap();
    files.rmdir("from/d/e").await.unwrap();
    files.rmdir("from/d").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(0);
    mortar_heal::inode::heal(&cluster.set(), from, mortar_heal::entry::Scope::Changed).await.unwrap();
    let thrown_away = visible(&cluster.bricks[0].root.join(".glusterfs/landfill"));
    assert!(!thrown_away.keys().any(|path| path.ends_with("/f")), "{thrown_away:?}");
    heal(&cluster).await;
    assert_healed(&cluster);
    assert_eq!(files.read("to/sub/f").await.unwrap(), "new");
}

/// Admins and scripts take the next server down when all bricks are connected and list nothing.
#[tokio::test]
async fn heal_info_is_not_clean_whenever_the_only_brick_with_marks_stops_answering() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.create("a", b"one").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.append("a", b" two").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    for fops in 0..30 {
        cluster.healer[0].cut_after(fops);
        let told = info(&cluster.set()).await;
        assert!(!told[0].connected || !told[0].entries.is_empty(), "after {fops} fops: {told:?}");
        cluster.healer[0].mend();
    }
}
