//! What machines do to a pool: disks that fill up or are copied, servers that are installed anew, processes that end.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use mortar_api::peer::{Probe, Probed};
use mortar_api::volume::{GetVolumeStatus, Names, Process, ProcessKind, Set, Start, Stop};
use mortar_testkit::needs::{Need, met};

use crate::cluster::{Node, replica_2, wait_for};

const LONG: Duration = Duration::from_secs(20);

/// A small file system, unmounted on drop.
struct SmallDisk<'a>(&'a Path);

impl<'a> SmallDisk<'a> {
    fn mount(at: &'a Path) -> Self {
        std::fs::create_dir_all(at).expect("makes the directory");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=4m", "tmpfs"]).arg(at).status();
        assert!(mounted.expect("runs mount").success());
        Self(at)
    }

    /// Fills the file system, and returns the path of the file that does so.
    fn fill(&self) -> std::path::PathBuf {
        let filler = self.0.join("filler");
        let mut file = std::fs::File::create(&filler).expect("makes a file");
        // End with single bytes, so that no room at all is left.
        for size in [65536, 1] {
            while std::io::Write::write_all(&mut file, &vec![1; size]).is_ok() {}
        }
        filler
    }
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0).status();
    }
}

fn set(value: &str) -> Set {
    Set { name: "imap0".to_owned(), options: vec![("network.ping-timeout".to_owned(), value.to_owned())] }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_full_disk_takes_part_again_once_there_is_room() {
    if !met("a full disk", &[Need::Root, Need::Program("mount", "mount")]) {
        return;
    }
    let first = Node::up("127.78.9.1", 34210).await;
    let second = Node::up("127.78.9.2", 34210).await;
    let mut third = Node::new("127.78.9.3", 34210);
    let data = third.options().data_dir;
    let disk = SmallDisk::mount(&data);
    third.start().await;
    first.probe(&second).await;
    first.probe(&third).await;
    first.must(&replica_2("imap0", [first.brick("b"), second.brick("b")])).await;

    let filler = disk.fill();
    // Write until the third member fails: changes that fit into its allocated blocks are still stored.
    wait_for("the third to have no part in the log", LONG, async || {
        for value in ["11", "12", "13"] {
            first.must(&set(value)).await;
        }
        !third.members().await.notes.is_empty()
    })
    .await;
    let note = third.members().await.notes.concat();
    assert!(note.contains("cannot write the pool's log") && note.contains("Make room in"), "{note}");
    wait_for("the others to know", LONG, async || !first.members().await.notes.is_empty()).await;

    std::fs::remove_file(filler).expect("makes room");
    wait_for("the third to take part again", LONG, async || {
        third.members().await.notes.is_empty() && first.members().await.notes.is_empty()
    })
    .await;
    // Its vote counts: with one of the others away it makes the majority.
    let mut second = second;
    second.stop().await;
    wait_for("the change by two of three", LONG, async || third.ask(&set("14")).await.is_ok()).await;
    second.start().await;
    for node in [first, second, third] {
        node.end().await;
    }
    drop(disk);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_made_from_anothers_image_gets_an_id_of_its_own() {
    let mut first = Node::up("127.78.10.1", 34220).await;
    first.stop().await;
    let mut copy = Node::new("127.78.10.2", 34220);
    let from = first.options().data_dir;
    std::fs::create_dir_all(copy.options().data_dir).expect("makes the directory");
    for file in ["node.json", "pool.redb"] {
        std::fs::copy(from.join(file), copy.options().data_dir.join(file)).expect("copies");
    }
    first.start().await;
    copy.start().await;
    assert_eq!(first.members().await.local, copy.members().await.local, "the image has the first one's id");
    first.probe(&copy).await;
    let (local, peers) = (first.members().await.local, first.members().await.peers);
    assert!(peers.len() == 1 && peers[0].uuid != local, "{peers:?}");
    assert_eq!(copy.members().await.local, peers[0].uuid);
    first.must(&replica_2("imap0", [first.brick("b"), copy.brick("b")])).await;
    // It keeps its new id.
    copy.stop().await;
    copy.start().await;
    wait_for("the copy to be back", LONG, async || first.members().await.peers[0].connected).await;
    assert_eq!(copy.must(&Names {}).await, ["imap0"]);
    first.end().await;
    copy.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_installed_anew_takes_its_old_place() {
    let first = Node::up("127.78.11.1", 34230).await;
    let mut second = Node::up("127.78.11.2", 34230).await;
    first.probe(&second).await;
    first.must(&replica_2("imap0", [first.brick("b"), second.brick("b")])).await;
    let before = second.members().await.local;
    second.stop().await;
    std::fs::remove_dir_all(second.options().data_dir).expect("forgets everything");
    wait_for("the loss", LONG, async || !first.members().await.peers[0].connected).await;
    second.start().await;
    assert_ne!(second.members().await.local, before);

    let host = second.address.to_string();
    assert_eq!(first.must(&Probe { host }).await, Probed::Added);
    assert_eq!(second.members().await.local, before);
    wait_for("its vote", LONG, async || first.members().await.peers.iter().all(|peer| peer.connected && peer.voter))
        .await;
    assert_eq!(second.must(&Names {}).await, ["imap0"]);
    second.must(&set("15")).await;
    first.end().await;
    second.end().await;
}

fn only_brick(status: &[mortar_api::volume::VolumeStatus], host: &str) -> Process {
    let is_it = |process: &&Process| process.kind == ProcessKind::Brick && process.host == host;
    status[0].processes.iter().find(is_it).expect("the brick").clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_brick_that_was_ended_in_order_waits_for_a_start_with_force() {
    let first = Node::up("127.78.12.1", 34240).await;
    let second = Node::up("127.78.12.2", 34240).await;
    first.probe(&second).await;
    first.must(&replica_2("imap0", [first.brick("b"), second.brick("b")])).await;
    let start = |force| Start { name: "imap0".to_owned(), force };
    first.must(&start(false)).await;
    let host = second.address.to_string();
    let status = GetVolumeStatus { name: Some("imap0".to_owned()), brick: None, detail: false, clients: false };
    let brick = async || only_brick(&first.must(&status).await, &host);
    let signal = async |name: &str| {
        let pid = brick().await.pid.expect("runs").to_string();
        assert!(Command::new("kill").args([name, &pid]).status().expect("runs kill").success());
        pid
    };

    // A brick that died is restarted.
    let died = signal("-KILL").await;
    wait_for("another process", LONG, async || brick().await.pid.is_some_and(|pid| pid.to_string() != died)).await;

    signal("-TERM").await;
    wait_for("its end", LONG, async || !brick().await.online).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!brick().await.online, "stays down");
    first.must(&start(true)).await;
    assert!(brick().await.online);

    // A stopped volume's bricks run again with its next start, too.
    signal("-TERM").await;
    wait_for("its end", LONG, async || !brick().await.online).await;
    first.must(&Stop { name: "imap0".to_owned(), force: true }).await;
    first.must(&start(false)).await;
    assert!(brick().await.online);
    first.end().await;
    second.end().await;
}
