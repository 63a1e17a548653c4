//! Pieces belong to root, whom bricks may squash.

use mortar_types::FopKind;

use crate::volume::{Loss, Volume, eventually};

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
