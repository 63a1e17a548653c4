//! What many small changes cost when they are healed together, by bricks that take compounds.

use crate::bricks::Cluster;
use crate::files::Files;
use crate::scenarios::{assert_healed, heal};
use mortar_set::SetLayer as _;

fn own_bricks() -> Cluster {
    let cluster = Cluster::new(2);
    cluster.healer.iter().for_each(|connection| connection.take_compounds());
    cluster
}

#[tokio::test]
async fn a_returned_brick_gets_all_names_of_a_directory_in_one_message_and_syncs_once_for_all_files() {
    if !crate::can_run() {
        return;
    }
    let cluster = own_bricks();
    let files = Files(&cluster.client.top);
    files.mkdir("d").await.unwrap();
    for number in 0..12 {
        for kind in ["old", "gone", "changed"] {
            files.create(&format!("d/{kind}{number}"), b"before").await.unwrap();
        }
    }
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    for number in 0..12 {
        files.create(&format!("d/new{number}"), b"new").await.unwrap();
        files.append(&format!("d/changed{number}"), b"more").await.unwrap();
        files.rename(&format!("d/old{number}"), &format!("d/renamed{number}")).await.unwrap();
        files.unlink(&format!("d/gone{number}")).await.unwrap();
    }
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    cluster.healer[1].take_log();
    heal(&cluster).await;
    assert_healed(&cluster);
    let log = cluster.healer[1].take_log();
    let count = |label| log.iter().filter(|seen| **seen == label).count();
    // The log lacks requests that travel inside another's message. The last request of a batch carries the message.
    let alone = ["MKNOD", "WRITE", "SETATTR", "LINK", "UNLINK"].map(count);
    assert_eq!(alone, [0, 0, 1, 0, 1], "SETATTR: the directory's times; {log:?}");
    // One listing replaces the lookups of the names. Each changed file takes one lookup; the others are for
    // directories.
    assert_eq!(count("READDIRP"), 1, "{log:?}");
    assert!(count("LOOKUP") < 12 + 12, "{log:?}");
    assert_eq!(count("FSYNC"), 2, "the new files, and then the changed ones; {log:?}");
}

#[tokio::test]
async fn a_change_that_turns_out_not_to_be_plain_keeps_no_other_from_healing() {
    if !crate::can_run() {
        return;
    }
    let cluster = own_bricks();
    let files = Files(&cluster.client.top);
    for dir in ["a", "b"] {
        files.mkdir(dir).await.unwrap();
    }
    for name in ["a/moved", "b/old", "b/gone"] {
        files.create(name, name.as_bytes()).await.unwrap();
    }
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    // The file is accused like a new one, but the returned brick has it in another directory.
    files.append("a/moved", b"more").await.unwrap();
    files.chmod("a/moved", 0o100_600).await.unwrap();
    files.rename("a/moved", "b/moved").await.unwrap();
    files.create("b/new", b"new").await.unwrap();
    files.rename("b/old", "b/renamed").await.unwrap();
    files.unlink("b/gone").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    heal(&cluster).await;
    assert_healed(&cluster);
}
