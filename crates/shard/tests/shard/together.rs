//! Several clients of one file.

use futures::future::join_all;
use mortar_shard::format::Totals;
use mortar_types::fop::{Xattrop, XattropOp};
use mortar_types::open_flags::{O_APPEND, O_RDWR};
use mortar_types::{Context, PROMISED_FOR};

use crate::volume::{PIECE, Volume};

#[tokio::test]
async fn clients_that_grow_a_file_at_the_same_moment_agree_on_its_size() {
    const RECORD: u64 = 3000;
    let Some(volume) = Volume::new() else { return };
    let clients = [volume.client(), volume.client(), volume.unpromised_client()];
    let gfid = clients[0].put("f", 0).await;
    let files = join_all(clients.iter().map(|client| client.open(gfid, O_RDWR))).await;
    for round in 0..10_u64 {
        let records = (6 * round..6 * (round + 1)).map(|record| {
            let (client, file) = (&clients[record as usize % 3], files[record as usize % 3]);
            async move { client.write(file, record * RECORD, &[record as u8; RECORD as usize]).await.unwrap() }
        });
        join_all(records).await;
        assert_eq!(clients[0].stat(gfid).await.size, 6 * (round + 1) * RECORD);
    }
    let expected: Vec<u8> = (0..60).flat_map(|record| [record; RECORD as usize]).collect();
    for (client, file) in clients.iter().zip(files) {
        assert!(client.read(file, 0, 100 * RECORD).await.unwrap() == expected);
    }
}

#[tokio::test]
async fn appends_of_several_clients_do_not_overlap() {
    const RECORD: usize = 3000;
    let Some(volume) = Volume::new() else { return };
    let clients = [volume.client(), volume.client(), volume.unpromised_client()];
    let gfid = clients[0].put("f", 0).await;
    let files = join_all(clients.iter().map(|client| client.open(gfid, O_RDWR | O_APPEND))).await;
    let append = async |record: u8| {
        let at = usize::from(record) % 3;
        clients[at].write(files[at], 0, &[record; RECORD]).await.unwrap();
    };
    join_all((0..30).map(append)).await;
    let all = clients[0].read(files[0], 0, 1 << 20).await.unwrap();
    assert!(all.chunks(RECORD).all(|record| record == [record[0]; RECORD]));
    let mut records: Vec<u8> = all.chunks(RECORD).map(|record| record[0]).collect();
    records.sort_unstable();
    assert_eq!(records, (0..30).collect::<Vec<u8>>());
}

#[tokio::test]
async fn a_change_of_a_piece_or_of_a_hole_is_recalled_as_one_of_the_file() {
    let Some(volume) = Volume::new() else { return };
    let (writer, reader) = (volume.client(), volume.client());
    let written = writer.open(writer.put("f", 2).await, O_RDWR).await;
    writer.truncate(written, 4 * PIECE).await.unwrap();
    let read = reader.open(written.0, O_RDWR).await;
    for offset in [PIECE, 3 * PIECE] {
        reader.read(read, offset, 1).await.unwrap();
        reader.caches.0.lock().clear();
        writer.write(written, offset, b"x").await.unwrap();
        assert!(reader.caches.0.lock().contains(&read.0), "at {offset}");
    }
}

#[tokio::test]
async fn a_size_that_a_client_of_glusterfs_adds_is_recalled() {
    let Some(volume) = Volume::new() else { return };
    let (reader, other) = (volume.client(), volume.unpromised_client());
    let file = reader.open(reader.put("f", 1).await, O_RDWR).await;
    assert_eq!(reader.read(file, PIECE, 9).await.unwrap().len(), 0);
    let dict = Some(Totals { size: 5, blocks: 0 }.to_dict());
    let add = Xattrop { gfid: file.0, op: XattropOp::AddArray64, dict, xdata: None };
    other.below.fop(&Context::default(), add).await.unwrap();
    assert_eq!(reader.read(file, PIECE, 9).await.unwrap(), [0; 5][..]);
}

#[tokio::test]
async fn contents_of_pieces_are_recalled_before_the_promise_ends() {
    let Some(volume) = Volume::new() else { return };
    let (writer, reader) = (volume.client(), volume.client());
    let file = reader.open(writer.put("f", 2).await, O_RDWR).await;
    reader.read(file, PIECE, 1).await.unwrap();
    tokio::task::yield_now().await;
    assert!(reader.caches.0.lock().is_empty());
    tokio::time::pause();
    tokio::time::sleep(PROMISED_FOR + PROMISED_FOR / 10).await;
    assert_eq!(*reader.caches.0.lock(), [file.0]);
}

#[tokio::test]
async fn without_promises_an_open_drops_the_contents_of_pieces() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.unpromised_client();
    let gfid = client.put("f", 2).await;
    assert!(client.caches.0.lock().is_empty());
    client.open(gfid, O_RDWR).await;
    assert_eq!(*client.caches.0.lock(), [gfid]);
}
