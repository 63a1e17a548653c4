//! Bytes that pieces have beyond the size of their file.

use futures::future::join_all;
use mortar_types::Fd;
use mortar_types::fop::Fallocate;
use mortar_types::open_flags::O_RDWR;

use crate::volume::{PIECE, Volume, eventually};

#[tokio::test]
async fn they_do_not_appear_however_the_file_grows() {
    const END: u64 = 5 * PIECE;
    let Some(volume) = Volume::new() else { return };
    let grow = async |(way, size): (&str, u64)| {
        let (writer, client) = (volume.client(), volume.client());
        let gfid = writer.put(way, 4).await;
        writer.set_totals(gfid, size.cast_signed(), 1).await;
        let file @ (_, fd) = client.open(gfid, O_RDWR).await;
        let grown = match way {
            "truncate" => client.truncate(file, END).await.map(drop),
            "write" => client.write(file, END - 1, &[0]).await.map(drop),
            _ => client.fop(Fallocate { gfid, fd, flags: 0, offset: 0, size: END, xdata: None }).await.map(drop),
        };
        grown.unwrap();
        let mut expected = vec![7; size as usize];
        expected.resize(END as usize, 0);
        assert!(client.read(file, 0, END).await.unwrap() == expected, "{way}");
    };
    join_all([("truncate", 9), ("write", PIECE + 9), ("allocate", 2 * PIECE)].map(grow)).await;
}

#[tokio::test]
async fn a_slow_write_that_was_taken_for_one_is_not_lost() {
    overtake_a_slow_write(false, &[(3, 3)]).await;
}

#[tokio::test]
async fn a_slow_write_is_not_taken_for_one_while_its_client_has_the_file_open() {
    overtake_a_slow_write(true, &[(1, 4), (3, 3)]).await;
}

async fn overtake_a_slow_write(is_open: bool, pieces_meanwhile: &[(u64, u64)]) {
    let Some(volume) = Volume::new() else { return };
    let (slow, other) = (volume.client(), volume.client());
    let mut file @ (gfid, _) = slow.create("f").await;
    if !is_open {
        slow.close(file).await;
        file.1 = Fd::ANONYMOUS;
    }
    let stall = slow.stall_sizes().await;
    let overtake = async {
        eventually("the write of the piece", || volume.pieces(gfid) == [(1, 4)]).await;
        other.write(other.open(gfid, O_RDWR).await, 3 * PIECE, b"far").await.unwrap();
        assert_eq!(volume.pieces(gfid), pieces_meanwhile);
        drop(stall);
    };
    tokio::join!(slow.write(file, PIECE, b"slow"), overtake).0.unwrap();
    assert_eq!(other.read(other.open(gfid, O_RDWR).await, PIECE, 4).await.unwrap(), "slow");
}

#[tokio::test]
async fn they_go_with_the_file_also_behind_a_hole_or_a_damaged_size() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.unpromised_client();
    for (size, leftover) in [(PIECE.cast_signed(), 1), (PIECE.cast_signed() + 1, 9), (-512, 9)] {
        let file = client.create("f").await;
        client.write(file, leftover * PIECE, b"x").await.unwrap();
        client.close(file).await;
        client.set_totals(file.0, size, 1).await;
        client.unlink("f").await.unwrap();
        volume.swept(file.0).await;
    }
}
