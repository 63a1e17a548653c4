//! Names whose creation or removal a brick has missed.

use super::*;
use mortar_set::SetLayer as _;

/// A file whose removal the second brick has missed, and a client that has not seen it yet.
async fn removed_while_away(replicas: usize) -> (Volume, Client, Gfid) {
    let volume = Volume::new(replicas);
    let (client, other) = (volume.client(), volume.client());
    let file = client.file("a").await;
    client.release(file).await;
    client.layer.quiesce().await;
    volume.bricks[1].set_up(false);
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    assert!(volume.bricks[1].at(&["a"]).is_some());
    (volume, other, file.0)
}

#[tokio::test(start_paused = true)]
async fn a_removed_file_is_not_found_by_its_gfid_where_a_brick_has_missed_that() {
    for replicas in [2, 3] {
        let (_volume, other, gfid) = removed_while_away(replicas).await;
        let lookup = Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
        assert_eq!(other.fop(lookup).await.unwrap_err().errno, Errno::ENOENT, "{replicas} copies");
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_file_is_not_opened_where_a_brick_has_missed_that() {
    cov_mark::check!(stale_copy_alone_opens_no_removed_file);
    let (_volume, other, gfid) = removed_while_away(2).await;
    assert_eq!(other.open(gfid, 0).await.unwrap_err().errno, Errno::ESTALE);
}

#[tokio::test(start_paused = true)]
async fn a_name_that_a_brick_has_missed_is_counted_although_the_file_has_changed_since() {
    for preferred in 0..2 {
        let volume = Volume::new(2);
        let client = volume.client_with(|options| options.read_subvolume = Some(SubvolId(preferred)));
        let (gfid, _) = client.file("a").await;
        client.layer.quiesce().await;
        volume.bricks[1].set_up(false);
        client.link(gfid, Gfid::ROOT, "b").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[1].set_up(true);
        client.chmod(gfid, 0o600).await.unwrap();
        idle().await;
        let reply = client.fop(Stat { gfid, xdata: None }).await.unwrap();
        assert_eq!(reply.stat.nlink, 2, "read from {preferred}");
    }
}
