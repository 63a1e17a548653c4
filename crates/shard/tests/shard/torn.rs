//! Appends whose bytes a power cut has taken, while their size has stayed.

use mortar_types::Errno;
use mortar_types::open_flags::{O_APPEND, O_RDWR};

use crate::volume::{Client, OpenFile, PIECE, Volume};

const SYNCED: u64 = PIECE + 100;

/// A log with synced bytes, and an append over two pieces of which a power cut has left `kept` bytes.
async fn torn_log(volume: &Volume, client: &Client, kept: u64) -> OpenFile {
    let log @ (gfid, _) = client.open(client.create("log").await.0, O_RDWR | O_APPEND).await;
    client.write(log, 0, &[b'a'; SYNCED as usize]).await.unwrap();
    client.fsync(log).await.unwrap();
    client.write(log, SYNCED, &[b'b'; PIECE as usize]).await.unwrap();
    for (index, size) in [(1, 100 + kept), (2, 0)] {
        let path = &volume.on_bricks(&format!(".shard/{gfid}.{index}"))[0];
        std::fs::File::options().write(true).open(path).unwrap().set_len(size).unwrap();
    }
    client.reconnect();
    log
}

#[tokio::test]
async fn the_next_append_follows_the_last_stored_byte() {
    for kept in [0, 3] {
        let Some(volume) = Volume::new() else { return };
        let client = volume.client();
        let log = torn_log(&volume, &client, kept).await;
        client.write(log, SYNCED + PIECE, b"c").await.unwrap();
        let expected = format!("a{}c", "b".repeat(kept as usize));
        assert_eq!(client.read(log, SYNCED - 1, 2 * PIECE).await.unwrap(), expected);
    }
}

#[tokio::test]
async fn an_fsync_reports_the_loss_once_and_leaves_no_zeros() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let log = torn_log(&volume, &client, 0).await;
    assert_eq!(client.fsync(log).await.unwrap_err().errno, Errno::EIO);
    assert_eq!(volume.client().stat(log.0).await.size, SYNCED);
    client.fsync(log).await.unwrap();
}

#[tokio::test]
async fn a_hole_that_another_client_has_made_at_the_end_stays() {
    for size in [4 * PIECE, 2 * PIECE] {
        let Some(volume) = Volume::new() else { return };
        let (client, other) = (volume.client(), volume.client());
        let log = torn_log(&volume, &client, 0).await;
        let theirs = other.open(log.0, O_RDWR).await;
        other.truncate(theirs, 0).await.unwrap();
        other.truncate(theirs, size).await.unwrap();
        other.close(theirs).await;
        assert_eq!(client.write(log, 0, b"c").await.unwrap().post.size, size + 1);
    }
}
