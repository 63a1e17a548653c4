//! Two clients take turns with random operations on one file. It must behave like a vector of bytes.

use std::ops::Range;
use std::os::unix::fs::MetadataExt;

use mortar_types::fop::*;
use mortar_types::open_flags::{O_APPEND, O_RDWR, O_TRUNC};
use mortar_types::{Errno, Gfid};
use proptest::prelude::*;

use crate::volume::{Client, OpenFile, PIECE, Volume};

#[derive(Clone, Debug)]
enum Step {
    Write(u64, u64, u8),
    Append(u64, u8),
    Truncate(u64),
    Empty,
    Allocate(u64, u64),
    Zero(u64, u64),
    Punch(u64, u64),
    Read(u64, u64),
    Seek(u64),
    Sync,
}

/// Offsets and lengths, half of them at the edge of a piece.
fn position(pieces: u64) -> impl Strategy<Value = u64> {
    let at_edge = (0..=pieces, 0..3_u64).prop_map(|(piece, near)| (piece * PIECE + near).saturating_sub(1));
    prop_oneof![at_edge, 0..pieces * PIECE]
}

fn step() -> impl Strategy<Value = Step> {
    let (offset, length) = (|| position(5), || position(2).prop_map(|length| length.max(1)));
    prop_oneof![
        4 => (offset(), length(), 1..=u8::MAX).prop_map(|(at, length, byte)| Step::Write(at, length, byte)),
        2 => (length(), 1..=u8::MAX).prop_map(|(length, byte)| Step::Append(length, byte)),
        3 => offset().prop_map(Step::Truncate),
        1 => Just(Step::Empty),
        1 => (offset(), length()).prop_map(|(at, length)| Step::Allocate(at, length)),
        1 => (offset(), length()).prop_map(|(at, length)| Step::Zero(at, length)),
        2 => (offset(), length()).prop_map(|(at, length)| Step::Punch(at, length)),
        3 => (offset(), length()).prop_map(|(at, length)| Step::Read(at, length)),
        2 => offset().prop_map(Step::Seek),
        1 => Just(Step::Sync),
    ]
}

/// The part of a range that lies within the model.
fn within(model: &[u8], offset: u64, length: u64) -> Range<usize> {
    model.len().min(offset as usize)..model.len().min((offset + length) as usize)
}

/// Makes the model cover the range, and returns that.
fn grown(model: &mut Vec<u8>, offset: u64, length: u64) -> &mut [u8] {
    model.resize(model.len().max((offset + length) as usize), 0);
    &mut model[offset as usize..(offset + length) as usize]
}

async fn take(step: Step, client: &Client, file @ (gfid, fd): OpenFile, model: &mut Vec<u8>) {
    match step {
        Step::Write(offset, length, byte) => {
            let written = client.write(file, offset, &vec![byte; length as usize]).await.unwrap().written;
            assert_eq!(u64::from(written), length);
            grown(model, offset, length).fill(byte);
        }
        Step::Append(length, byte) => {
            let appending = client.open(gfid, O_RDWR | O_APPEND).await;
            let post = client.write(appending, 0, &vec![byte; length as usize]).await.unwrap().post;
            client.close(appending).await;
            model.resize(model.len() + length as usize, byte);
            assert_eq!(post.size, model.len() as u64);
        }
        Step::Truncate(size) => {
            assert_eq!(client.truncate(file, size).await.unwrap().post.size, size);
            model.resize(size as usize, 0);
        }
        Step::Empty => {
            client.close(client.open(gfid, O_RDWR | O_TRUNC).await).await;
            model.clear();
        }
        Step::Allocate(offset, size) => {
            client.fop(Fallocate { gfid, fd, flags: 0, offset, size, xdata: None }).await.unwrap();
            grown(model, offset, size);
        }
        Step::Zero(offset, size) => {
            client.fop(Zerofill { gfid, fd, offset, size, xdata: None }).await.unwrap();
            grown(model, offset, size).fill(0);
        }
        Step::Punch(offset, size) => {
            client.fop(Discard { gfid, fd, offset, size, xdata: None }).await.unwrap();
            let range = within(model, offset, size);
            model[range].fill(0);
        }
        Step::Read(offset, length) => {
            assert!(client.read(file, offset, length).await.unwrap() == model[within(model, offset, length)]);
        }
        Step::Seek(offset) => seek(client, file, offset, model).await,
        Step::Sync => drop(client.fsync(file).await.unwrap()),
    }
}

/// What SEEK_DATA skips must be zeros, and SEEK_HOLE must end the data that it finds.
async fn seek(client: &Client, (gfid, fd): OpenFile, from: u64, model: &[u8]) {
    let seek = async |offset, what| client.fop(Seek { gfid, fd, offset, what, xdata: None }).await;
    let size = model.len() as u64;
    let data = match seek(from, SeekWhat::Data).await {
        Ok(reply) => reply.offset,
        Err(failure) => {
            assert_eq!(failure.errno, Errno::ENXIO);
            size.max(from)
        }
    };
    assert!(model[within(model, from, data - from)].iter().all(|byte| *byte == 0));
    if data < size {
        let hole = seek(data, SeekWhat::Hole).await.unwrap().offset;
        assert!(data < hole && hole <= size && model.get(hole as usize).is_none_or(|byte| *byte == 0));
    }
}

/// The size of the base and of each other piece, with the blocks that a brick reports for it.
fn stored(volume: &Volume, name: &str, gfid: Gfid) -> Vec<(u64, u64, u64)> {
    let names = volume.pieces(gfid).into_iter().map(|(index, _)| (index, format!(".shard/{gfid}.{index}")));
    let facts = |(index, path): (u64, String)| {
        let stat = volume.on_bricks(&path)[0].metadata().unwrap();
        (index, stat.len(), stat.blocks().min(stat.len().div_ceil(512)))
    };
    [(0, name.to_owned())].into_iter().chain(names).map(facts).collect()
}

async fn run(volume: &Volume, steps: Vec<(bool, Step)>) {
    let name = Gfid::random().to_string();
    let clients = [volume.client(), volume.client()];
    let first = clients[0].create(&name).await;
    let (gfid, mut model) = (first.0, Vec::new());
    let files = [first, clients[1].open(gfid, O_RDWR).await];
    for (is_second, step) in steps {
        let at = usize::from(is_second);
        take(step, &clients[at], files[at], &mut model).await;
        for (index, bytes, _) in stored(volume, &name, gfid) {
            let is_inside = bytes <= PIECE && index * PIECE + bytes <= model.len() as u64;
            assert!(is_inside, "piece {index} has {bytes} bytes in a file of {}", model.len());
        }
    }
    for (client, file) in clients.iter().zip(files) {
        assert!(client.read(file, 0, 100 * PIECE).await.unwrap() == model);
        assert_eq!(client.stat(gfid).await.size, model.len() as u64);
        client.close(file).await;
    }
    clients[1].fop(Truncate { gfid, offset: 0, xdata: None }).await.unwrap();
    assert_eq!(volume.pieces(gfid), []);
    clients.into_iter().for_each(Client::die);
}

#[test]
fn a_sharded_file_is_a_vector_of_bytes() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let Some(volume) = runtime.block_on(async { Volume::new() }) else { return };
    let steps = prop::collection::vec((any::<bool>(), step()), 1..30);
    proptest!(ProptestConfig::with_cases(32), |(steps in steps)| runtime.block_on(run(&volume, steps)));
}

#[tokio::test]
async fn a_seek_does_not_ask_a_piece_that_another_client_has_replaced() {
    let Some(volume) = Volume::new() else { return };
    let steps = vec![
        (false, Step::Write(0, PIECE + 9, 1)),
        (true, Step::Truncate(PIECE)),
        (true, Step::Write(PIECE, PIECE, 2)),
        (false, Step::Seek(0)),
    ];
    run(&volume, steps).await;
}

#[tokio::test]
async fn the_blocks_of_a_file_are_those_of_its_pieces() {
    let Some(volume) = Volume::new() else { return };
    let (client, mut model) = (volume.client(), Vec::new());
    let file = client.create("f").await;
    let steps = [
        Step::Write(100, 3 * PIECE, 1),
        Step::Write(9 * PIECE, 5, 2),
        Step::Punch(PIECE, PIECE),
        Step::Truncate(2 * PIECE + 9),
    ];
    for step in steps {
        take(step, &client, file, &mut model).await;
        let blocks: u64 = stored(&volume, "f", file.0).iter().map(|(_, _, blocks)| blocks).sum();
        assert_eq!(client.stat(file.0).await.blocks, blocks);
    }
    let own = client.stat(file.0).await;
    client.close(file).await;
    let seen = volume.client().stat(file.0).await;
    assert_eq!((seen.blocks, seen.mtime), (own.blocks, own.mtime));
}
