//! A client that loses the lock of a file's size in the middle of its turn.

use mortar_types::fop::FopKind::{Ftruncate, Fxattrop, Mknod, Read, Unlink, Write};
use mortar_types::open_flags::{O_APPEND, O_RDWR};

use crate::volume::Loss::{After, Before};
use crate::volume::{Loss, PIECE, Volume};

#[tokio::test]
async fn an_append_is_in_the_file_once() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file = client.open(client.put("f", 0).await, O_RDWR | O_APPEND).await;
    let cases: [&[Loss]; 5] =
        [&[Before(Write)], &[After(Write)], &[Before(Fxattrop)], &[After(Fxattrop)], &[After(Fxattrop), After(Read)]];
    for (line, losses) in (b'a'..).zip(cases) {
        client.despite(losses, client.write(file, 0, &[line; 2])).await.unwrap();
    }
    assert_eq!(client.read(file, 0, PIECE).await.unwrap(), "aabbccddee");
}

#[tokio::test]
async fn a_truncation_is_completed() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    for (at, loss) in [Unlink, Ftruncate, Fxattrop].into_iter().flat_map(|kind| [Before(kind), After(kind)]).enumerate()
    {
        let file = client.open(client.put(&format!("f{at}"), 3).await, O_RDWR).await;
        client.despite(&[loss], client.truncate(file, 2)).await.unwrap();
        assert_eq!((volume.client().stat(file.0).await.size, volume.pieces(file.0)), (2, vec![]), "case {at}");
        client.truncate(file, 4).await.unwrap();
        assert_eq!(client.read(file, 0, PIECE).await.unwrap(), [7, 7, 0, 0][..], "case {at}");
    }
}

#[tokio::test]
async fn a_refused_size_loses_no_blocks() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let (plain, file) = (client.put("plain", 1).await, client.create("f").await);
    client.despite(&[Before(Fxattrop)], client.write(file, 0, &[7; PIECE as usize])).await.unwrap();
    client.close(file).await;
    let other = volume.client();
    assert_eq!(other.stat(file.0).await.blocks, other.stat(plain).await.blocks);
}

/// The first change may have reached only the copy that the client reads.
#[tokio::test]
async fn a_size_whose_reply_was_lost_is_stored_again() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    for flags in [O_RDWR, O_RDWR | O_APPEND] {
        let file = client.open(client.put(&format!("f{flags}"), 0).await, flags).await;
        client.take_kinds();
        client.despite(&[After(Fxattrop)], client.write(file, 0, b"x")).await.unwrap();
        assert_eq!(client.take_kinds().into_iter().filter(|kind| *kind == Fxattrop).count(), 2);
    }
}

#[tokio::test]
async fn a_piece_that_only_a_stale_copy_calls_gone_is_synced_again() {
    use mortar_types::fop::{FopKind, Fsync};
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file = client.open(client.put("f", 0).await, O_RDWR).await;
    client.write(file, PIECE, b"old").await.unwrap();
    client.fsync(file).await.unwrap();
    client.write(file, PIECE, b"new").await.unwrap();
    client.take_kinds();
    let sync = client.fop(Fsync { gfid: file.0, fd: file.1, datasync: 1, xdata: None });
    client.despite(&[Loss::Stale(FopKind::Fsync)], sync).await.unwrap();
    assert_eq!(client.take_kinds().last(), Some(&FopKind::Fsync));
}

/// The caller would append the rest in another turn, after the lines of other hosts.
#[tokio::test]
async fn an_append_across_two_pieces_is_never_short() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file = client.open(client.put("f", 0).await, O_RDWR | O_APPEND).await;
    client.write(file, 0, &[7; PIECE as usize - 2]).await.unwrap();
    client.despite(&[Loss::Reported(Mknod)], client.write(file, 0, b"torn")).await.unwrap_err();
    client.despite(&[After(Mknod)], client.write(file, 0, b"line")).await.unwrap();
    assert_eq!(client.read(file, PIECE - 2, PIECE).await.unwrap(), "line");
}
