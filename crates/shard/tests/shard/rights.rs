//! Pieces belong to root, whom bricks may squash.

use std::os::unix::fs::MetadataExt as _;

use mortar_types::fop::{Getxattr, Setattr, Setxattr, setattr_valid};
use mortar_types::open_flags::O_RDWR;
use mortar_types::{Dict, Errno, FopKind, Iatt, Value, keys};

use crate::volume::{Loss, PIECE, Volume, eventually};

#[tokio::test]
async fn only_a_client_that_can_make_pieces_may_answer_early() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    client.allow_claims();
    let file = client.create("f").await;
    eventually("the permit", || client.may_answer_early()).await;
    client.squash_root();
    client.despite(&[Loss::Before(FopKind::Fsync)], client.fsync(file)).await.unwrap_err();
    assert!(!client.may_answer_early());
    client.take_log();
    client.write(file, 0, b"x").await.unwrap();
    eventually("the question", || client.take_kinds().contains(&FopKind::Access)).await;
    client.close(file).await;
    assert!(!client.may_answer_early());
}

#[tokio::test]
async fn a_write_to_a_piece_moves_the_time_although_root_is_squashed() {
    let Some(volume) = Volume::new() else { return };
    for uid in [1000, 0] {
        let client = volume.client();
        let file @ (gfid, _) = client.open(client.put(&uid.to_string(), 2).await, O_RDWR).await;
        let stat = Iatt { uid, mode: if uid == 0 { 0o666 } else { 0o600 }, ..Iatt::default() };
        let valid = setattr_valid::UID | setattr_valid::MODE | setattr_valid::MTIME;
        client.fop(Setattr { gfid, stat, valid, xdata: None }).await.unwrap();
        client.squash_root();
        client.write(file, PIECE, b"x").await.unwrap();
        client.close(file).await;
        assert!(volume.client().stat(gfid).await.mtime > stat.mtime, "of {uid}");
    }
}

#[tokio::test]
async fn pieces_follow_the_permissions_of_their_file() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let (gfid, stat) = (client.put("f", 2).await, Iatt { mode: 0o4700, ..Iatt::default() });
    client.fop(Setattr { gfid, stat, valid: setattr_valid::MODE, xdata: None }).await.unwrap();
    assert_eq!(volume.on_bricks(&format!(".shard/{gfid}.1"))[0].metadata().unwrap().mode(), 0o100_700);
}

#[tokio::test]
async fn a_write_to_a_piece_removes_the_capabilities_of_the_file() {
    let Some(volume) = Volume::new() else { return };
    let (owner, writer) = (volume.client(), volume.client());
    let gfid = owner.put("ping", 2).await;
    let file = writer.open(gfid, O_RDWR).await;
    let net_raw = [0x0200_0000_u32, 1 << 13, 0, 0, 0].map(u32::to_le_bytes).concat();
    let dict = Some(Dict::new().with(keys::XATTR_CAPABILITY, Value::ptr(net_raw)));
    owner.fop(Setxattr { gfid, flags: 0, dict, xdata: None }).await.unwrap();
    writer.despite(&[Loss::Before(FopKind::Removexattr)], writer.write(file, PIECE, b"x")).await.unwrap_err();
    writer.write(file, PIECE, b"x").await.unwrap();
    let left = owner.fop(Getxattr { gfid, name: Some(keys::XATTR_CAPABILITY.into()), xdata: None }).await;
    assert_eq!(left.err().map(|failure| failure.errno), Some(Errno::ENODATA));
}
