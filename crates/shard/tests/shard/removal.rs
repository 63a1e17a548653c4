//! The pieces of a file go when its last name and its last fd have gone, and not before.

use std::time::Duration;

use mortar_types::fop::{Link, Rename};
use mortar_types::open_flags::O_RDWR;
use mortar_types::{Gfid, Request};

use crate::volume::{PIECE, Volume, bytes, eventually};

const ROOT: Gfid = Gfid::ROOT;
/// Long enough for a sweep and its first repetition.
const SWEEPS: Duration = Duration::from_millis(400);

#[tokio::test]
async fn a_rename_removes_the_pieces_of_the_file_that_it_replaces() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let (old, new) = (client.put("old", 3).await, client.put("new", 2).await);
    let (old_name, new_name) = (bytes("new"), bytes("old"));
    client.fop(Rename { old_parent: ROOT, new_parent: ROOT, old_name, new_name, xdata: None }).await.unwrap();
    volume.swept(old).await;
    assert_eq!(volume.pieces(new), [(1, PIECE)]);
}

#[tokio::test]
async fn the_pieces_go_with_the_last_of_several_names() {
    let Some(volume) = Volume::new() else { return };
    let (one, other) = (volume.client(), volume.client());
    let gfid = one.put("a", 3).await;
    for name in ["b", "c"] {
        one.fop(Link { gfid, new_parent: ROOT, new_name: bytes(name), xdata: None }).await.unwrap();
    }
    one.unlink("a").await.unwrap();
    tokio::time::sleep(SWEEPS).await;
    assert_eq!((volume.pieces(gfid).len(), volume.markers()), (2, 0));
    tokio::try_join!(one.unlink("b"), other.unlink("c")).unwrap();
    volume.swept(gfid).await;
}

#[tokio::test]
async fn a_rename_succeeds_although_another_client_removes_what_it_replaces() {
    let Some(volume) = Volume::new() else { return };
    cov_mark::check!(victim_has_gone);
    let (renamer, remover) = (volume.unpromised_client(), volume.unpromised_client());
    let (old, new) = (remover.put("a", 3).await, renamer.put("new", 2).await);
    remover.fop(Link { gfid: old, new_parent: ROOT, new_name: bytes("b"), xdata: None }).await.unwrap();
    renamer.take_log();
    let stalled = renamer.stall_sizes().await;
    let removal = async {
        // The renamer has seen both names when it looks for the directory of the markers.
        let is_for_markers = |request: &Request| matches!(request, Request::Lookup(r) if r.name == ".remove_me");
        eventually("the renamer's lookup", || renamer.take_log().iter().any(is_for_markers)).await;
        for name in ["a", "b"] {
            remover.unlink(name).await.unwrap();
        }
        volume.swept(old).await;
        drop(stalled);
    };
    let rename =
        Rename { old_parent: ROOT, new_parent: ROOT, old_name: bytes("new"), new_name: bytes("a"), xdata: None };
    tokio::join!(renamer.fop(rename), removal).0.unwrap();
    assert_eq!(remover.lookup("a").await.unwrap().stat.gfid, new);
}

#[tokio::test]
async fn a_file_that_grows_during_its_removal_leaves_no_piece() {
    let Some(volume) = Volume::new() else { return };
    cov_mark::check!(another_file_was_removed);
    let (writer, remover) = (volume.unpromised_client(), volume.unpromised_client());
    let gfid = writer.put("f", 0).await;
    let stalled = remover.stall_unlinks().await;
    let growth = async {
        eventually("the unlink", || remover.take_log().iter().any(|request| matches!(request, Request::Unlink(_))))
            .await;
        let file = writer.open(gfid, O_RDWR).await;
        writer.write(file, 0, &[7; 2 * PIECE as usize]).await.unwrap();
        writer.close(file).await;
        assert_eq!(volume.pieces(gfid), [(1, PIECE)]);
        drop(stalled);
    };
    tokio::join!(remover.unlink("f"), growth).0.unwrap();
    volume.swept(gfid).await;
}

#[tokio::test]
async fn a_file_that_is_open_elsewhere_keeps_its_pieces_and_may_grow() {
    for pieces in [1, 3] {
        let Some(volume) = Volume::new() else { return };
        let (user, remover) = (volume.client(), volume.client());
        let file = user.open(user.put("f", pieces).await, O_RDWR).await;
        remover.unlink("f").await.unwrap();
        user.write(file, 9 * PIECE, b"far").await.unwrap();
        tokio::time::sleep(SWEEPS).await;
        assert_eq!(volume.markers(), 1, "in case the user dies");
        assert_eq!(user.read(file, pieces * PIECE - 1, 2).await.unwrap(), [7, 0][..]);
        assert_eq!(user.read(file, 9 * PIECE, 9).await.unwrap(), "far");
        user.close(file).await;
        volume.swept(file.0).await;
    }
}

#[tokio::test]
async fn a_removed_file_that_grows_and_shrinks_leaves_no_marker() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file = client.create("f").await;
    client.unlink("f").await.unwrap();
    tokio::time::sleep(SWEEPS).await;
    client.write(file, 2 * PIECE, b"far").await.unwrap();
    client.truncate(file, 0).await.unwrap();
    assert_eq!(volume.markers(), 1);
    client.close(file).await;
    volume.swept(file.0).await;
}

#[tokio::test]
async fn a_failed_write_to_a_removed_file_leaves_no_piece() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file = client.create("f").await;
    client.unlink("f").await.unwrap();
    tokio::time::sleep(SWEEPS).await;
    let across = client.write(file, 0, &[7; PIECE as usize + 1]);
    client.despite(&[crate::volume::Loss::Stale(mortar_types::FopKind::Write)], across).await.unwrap_err();
    assert_eq!(volume.pieces(file.0), [(1, 1)]);
    client.close(file).await;
    volume.swept(file.0).await;
}

/// The clients have no promises: for clients that have them, a brick keeps each removed file for a while.
#[tokio::test]
async fn wherever_a_client_dies_the_next_one_leaves_the_whole_file_or_nothing() {
    let Some(volume) = Volume::new() else { return };
    for fops in 0.. {
        let (client, name) = (volume.unpromised_client(), format!("f{fops}"));
        let gfid = client.put(&name, 4).await;
        client.cut_after(fops);
        let is_removed = client.unlink(&name).await.is_ok();
        eventually("the cut or the sweep", || client.is_cut() || volume.markers() == 0).await;
        let is_finished = is_removed && volume.markers() == 0;
        client.die();
        let next = volume.unpromised_client();
        next.stat(ROOT).await;
        if next.lookup(&name).await.is_ok() {
            eventually("the removal of the marker", || volume.markers() == 0).await;
            assert_eq!(volume.pieces(gfid).len(), 3, "after {fops} fops");
        } else {
            volume.swept(gfid).await;
        }
        if is_finished {
            return;
        }
    }
}

#[tokio::test]
async fn pieces_that_a_dead_client_has_left_beyond_the_size_go_too() {
    let Some(volume) = Volume::new() else { return };
    let owner = volume.unpromised_client();
    let gfid = owner.put("f", 2).await;
    for fops in 0.. {
        let client = volume.unpromised_client();
        client.stat(gfid).await;
        client.cut_after(fops);
        client.write((gfid, mortar_types::Fd::ANONYMOUS), 2 * PIECE, b"x").await.unwrap_err();
        client.die();
        if volume.pieces(gfid).len() == 2 {
            break;
        }
    }
    owner.unlink("f").await.unwrap();
    volume.swept(gfid).await;
}
