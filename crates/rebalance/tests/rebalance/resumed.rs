//! A job that goes on after its process has died.

use std::sync::Arc;

use mortar_api::rebalance::{Mode, RebalanceState};
use mortar_distribute::{Distribute, Options};
use mortar_logic::pace::throttle::Level;
use mortar_logic::rebalance::checkpoint::{Checkpoint, Directory};
use mortar_rebalance::crawl::{Job, JobControl, run};
use mortar_rebalance::{CheckpointFile, Subvolume, Volume};
use mortar_types::{Gfid, SubvolId, keys};
use uuid::Uuid;

use crate::fixture::{self, SOURCE, Stack, TARGET};

/// More fops than a move takes, on one connection.
const FOPS_MAX: i64 = 40;

/// The bricks of the first subvolume leave, and an earlier process has begun with the root.
async fn go_on(stack: &Stack, node: Uuid) {
    go_on_at(stack, node, Directory::root()).await;
}

async fn go_on_at(stack: &Stack, node: Uuid, left: Directory) {
    let subvolumes: Vec<Subvolume> = stack.subvolumes.iter().map(|(_, subvolume)| subvolume.clone()).collect();
    let decommissioned = [subvolumes[0].name().to_owned()].into();
    let children = subvolumes.iter().map(|subvolume| Arc::clone(&subvolume.fops)).collect();
    let layer = Distribute::new("v-dht", children, Options { decommissioned, ..Options::default() });
    let (task, desk) = (Uuid::from_u128(0x7a5c_0000 << 96), JobControl::new(Mode::Decommission, false));
    let checkpoint = Checkpoint::new(task.to_string(), vec![left], desk.progress());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), serde_json::to_vec(&checkpoint).unwrap()).unwrap();
    let checkpoint = Arc::new(CheckpointFile::new(file.path()));
    let job =
        Job { mode: Mode::Decommission, task, node, path: None, dry_run: false, checkpoint, level: Level::Aggressive };
    run(job, Volume { layer, subvolumes: subvolumes.into() }, Arc::clone(&desk)).await;
    let progress = desk.progress();
    assert_eq!((progress.state, progress.failures), (RebalanceState::Completed, 0), "{progress:?}");
}

/// The brick that is read has lost the name, the other brick still has the file, and neither accuses the other.
#[tokio::test]
async fn what_a_dead_mover_took_from_one_brick_only_leaves_the_other_too() {
    let volume = fixture::Volume::replicated();
    for after in 0..FOPS_MAX {
        let file = volume.stack().create(&format!("f{after}"), b"content", 0o640).await;
        let mover = volume.stack();
        for connections in &mover.connections {
            connections[0].cut_after(after + 1);
            connections[1].cut_after(after);
        }
        drop(mover.migrate(&file).await);
    }
    volume.forget_missed_names();
    let is_left = |after: &i64| {
        let [first, second] = [0, 1].map(|brick| volume.on_brick(SOURCE, brick, &format!("f{after}")));
        first.is_none() && second.is_some()
    };
    assert!((0..FOPS_MAX).any(|after| is_left(&after)), "no mover died between the two");
    for node in [1, 2] {
        go_on(&volume.stack_reading(Some(SubvolId(0))), Uuid::from_bytes([node; 16])).await;
    }
    for after in 0..FOPS_MAX {
        assert_eq!(volume.assert_moved(&format!("f{after}")).content, b"content");
    }
}

/// A client's rename can bring a file to its place after its mover has died. No mark is left by which a listing would show it.
#[tokio::test]
async fn a_pointer_left_on_a_file_in_its_place_goes() {
    let volume = fixture::Volume::replicated();
    let file = volume.stack().create("f", b"content", 0o640).await;
    volume.stack().migrate(&file).await.unwrap();
    for brick in 0..2 {
        let path = volume.path(TARGET, brick, "f");
        let flags = rustix::fs::XattrFlags::empty();
        rustix::fs::setxattr(path, keys::XATTR_DHT_LINKTO, b"v-replicate-0\0", flags).unwrap();
    }
    go_on(&volume.stack(), Uuid::from_bytes([1; 16])).await;
    assert_eq!(volume.assert_moved("f").content, b"content");
}

/// A rename can bring a file into a directory that the earlier process has finished.
#[tokio::test]
async fn a_resumed_removal_walks_the_whole_tree_once_more() {
    let volume = fixture::Volume::replicated();
    volume.stack().create("f", b"content", 0o640).await;
    for node in [1, 2] {
        let last = Directory::new(Gfid::random(), "/gone".to_owned());
        go_on_at(&volume.stack(), Uuid::from_bytes([node; 16]), last).await;
    }
    assert_eq!(volume.assert_moved("f").content, b"content");
}
