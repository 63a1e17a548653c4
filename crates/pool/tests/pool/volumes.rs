//! Volumes and the processes that serve them.

use std::path::Path;
use std::time::Duration;

use mortar_api::heal::{GetHealProgress, Heal, HealAction};
use mortar_api::volume::{
    Create, Delete, Get, GetVolumeStatus, Info, Layout, Names, ProcessKind, Reset, Set, Start, Stop, VolumePhase,
    VolumeStatus,
};

use crate::cluster::{Node, replica_2, wait_for};

fn start(name: &str) -> Start {
    Start { name: name.to_owned(), force: false }
}

fn stop(name: &str) -> Stop {
    Stop { name: name.to_owned(), force: false }
}

async fn status(node: &Node) -> VolumeStatus {
    let request = GetVolumeStatus { name: Some("imap0".to_owned()), brick: None, detail: false, clients: false };
    node.must(&request).await.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_lives() {
    let first = Node::up("127.78.11.1", 34210).await;
    let second = Node::up("127.78.11.2", 34210).await;
    first.probe(&second).await;
    let created = second.must(&replica_2("imap0", [first.brick("b"), second.brick("b")])).await;
    let marked = first.must(&Info { name: Some("imap0".to_owned()) }).await.volumes.remove(0);
    assert_eq!((marked.id, marked.state), (created.id, VolumePhase::Created));
    assert!(Path::new(&first.brick("b").path).join(".glusterfs").is_dir());
    let newest_first: Vec<&str> = marked.options.iter().map(|(key, _)| key.as_str()).collect();
    assert_eq!(newest_first.first(), Some(&"cluster.granular-entry-heal"));
    assert_eq!(newest_first.last(), Some(&"performance.client-io-threads"));

    let started = first.must(&start("imap0")).await;
    let door =
        "For 60 minutes, hosts in private networks may mount it and stay in. Later ones need: mortar client admit";
    assert_eq!(started.warnings, [door]);
    // A start waits for the bricks, not for the heal daemons.
    assert!(status(&first).await.processes[..2].iter().all(|process| process.online));
    wait_for("the heal daemons", Duration::from_secs(10), async || {
        status(&first).await.processes.iter().all(|process| process.online)
    })
    .await;
    let running = status(&first).await;
    let kinds: Vec<_> = running.processes.iter().map(|process| (process.kind, process.host.as_str())).collect();
    assert_eq!(
        kinds,
        [
            (ProcessKind::Brick, "127.78.11.1"),
            (ProcessKind::Brick, "127.78.11.2"),
            (ProcessKind::SelfHealDaemon, "localhost"),
            (ProcessKind::SelfHealDaemon, "127.78.11.2"),
        ]
    );
    assert_eq!(second.refused(&start("imap0")).await.message, "Volume imap0 already started");

    first.must(&Heal { volume: "imap0".to_owned(), action: HealAction::Full }).await;
    let progress = first.must(&GetHealProgress { volume: "imap0".to_owned() }).await;
    let mut shown: Vec<_> = progress.iter().map(|node| (node.host.as_str(), node.running)).collect();
    shown.sort_unstable();
    assert_eq!(shown, [("127.78.11.1", true), ("127.78.11.2", true)]);

    // The fake bricks accept no connections, so the check for pending heals fails.
    let switch = |action| Heal { volume: "imap0".to_owned(), action };
    first.must(&switch(HealAction::GranularEnable)).await;
    first.must(&switch(HealAction::GranularDisable)).await;
    let error = first.refused(&switch(HealAction::GranularEnable)).await;
    assert!(error.message.starts_with("One or more bricks could be down."), "{error:?}");

    let delete = Delete { name: "imap0".to_owned() };
    let error = first.refused(&delete).await;
    assert_eq!(error.message, "Volume imap0 has been started.Volume needs to be stopped before deletion.");
    first.must(&stop("imap0")).await;
    let pid = running.processes[0].pid.expect("ran");
    wait_for("the brick to be gone", Duration::from_secs(2), async || !Path::new(&format!("/proc/{pid}")).exists())
        .await;
    first.must(&delete).await;
    assert!(second.must(&Names {}).await.is_empty());
    assert!(Path::new(&first.brick("b").path).join(".glusterfs").is_dir(), "the data stays");
    first.end().await;
    second.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_left_of_a_volume_that_one_node_refuses() {
    let first = Node::up("127.78.12.1", 34220).await;
    let second = Node::up("127.78.12.2", 34220).await;
    first.probe(&second).await;
    let mut away = second.brick("b");
    away.path = second.dir.path().join("missing/b").display().to_string();
    let error = first.refused(&replica_2("imap0", [first.brick("b"), away.clone()])).await;
    assert_eq!(
        error.message,
        format!(
            "Pre Validation failed on 127.78.12.2. Failed to create brick directory for brick 127.78.12.2:{}. Reason : No \
             such file or directory ",
            away.path
        )
    );
    assert!(!Path::new(&first.brick("b").path).exists());
    assert!(first.must(&Names {}).await.is_empty());
    first.end().await;
    second.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_brick_must_be_there_at_start() {
    let node = Node::up("127.78.13.1", 34230).await;
    node.must(&replica_2("imap0", [node.brick("a"), node.brick("b")])).await;
    std::fs::remove_dir_all(&node.brick("b").path).expect("removes");
    let error = node.refused(&start("imap0")).await;
    assert_eq!(
        error.message,
        format!(
            "Failed to find brick directory {} for volume imap0. Reason : No such file or directory",
            node.brick("b").path
        )
    );
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_brick_comes_back_on_its_port() {
    let node = Node::up("127.78.14.1", 34240).await;
    node.must(&replica_2("imap0", [node.brick("a"), node.brick("b")])).await;
    node.must(&start("imap0")).await;
    let before = status(&node).await.processes[0].clone();
    let pid = before.pid.and_then(|pid| i32::try_from(pid).ok()).and_then(rustix::process::Pid::from_raw);
    rustix::process::kill_process(pid.expect("ran"), rustix::process::Signal::KILL).expect("kills");
    wait_for("another process", Duration::from_secs(5), async || {
        let now = status(&node).await.processes[0].clone();
        now.online && now.pid != before.pid && now.port == before.port
    })
    .await;
    node.end().await;
}

async fn all_online(node: &Node) -> VolumeStatus {
    wait_for("all to be online", Duration::from_secs(6), async || {
        status(node).await.processes.iter().all(|process| process.online)
    })
    .await;
    status(node).await
}

#[tokio::test(flavor = "multi_thread")]
async fn bricks_outlive_the_daemon_and_are_found_again() {
    let mut node = Node::up("127.78.15.1", 34250).await;
    node.must(&replica_2("imap0", [node.brick("a"), node.brick("b")])).await;
    node.must(&start("imap0")).await;
    // The heal daemon is started after the volume.
    let before = all_online(&node).await;
    node.stop().await;
    node.start().await;
    let after = all_online(&node).await;
    for (old, new) in before.processes.iter().zip(&after.processes) {
        assert_eq!((old.pid, old.port), (new.pid, new.port));
    }
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn options_are_set_told_and_reset() {
    let node = Node::up("127.78.16.1", 34260).await;
    node.must(&replica_2("imap0", [node.brick("a"), node.brick("b")])).await;
    let set =
        |key: &str, value: &str| Set { name: "imap0".to_owned(), options: vec![(key.to_owned(), value.to_owned())] };
    node.must(&set("quorum-type", "auto")).await;
    let get = |key: &str| Get { name: "imap0".to_owned(), key: key.to_owned() };
    let value = node.must(&get("cluster.quorum-type")).await.remove(0);
    assert_eq!((value.value.as_str(), value.default), ("auto", false));
    let error = node.refused(&set("no.such", "1")).await;
    assert_eq!(error.message, "option : no.such does not exist\nDid you mean nfs.acl or ...drc?");
    let error = node.refused(&get("no.such")).await;
    assert_eq!(error.message, "Option no.such does not exist\nDid you mean nfs.acl or ...drc?");
    let reset = Reset { name: "imap0".to_owned(), key: Some("cluster.quorum-type".to_owned()), force: false };
    node.must(&reset).await;
    let value = node.must(&get("cluster.quorum-type")).await.remove(0);
    assert_eq!((value.value.as_str(), value.default), ("none", true));
    node.end().await;
}

/// Compares all options of a new replicated volume with `fixtures/volume-get-all.txt`.
#[tokio::test(flavor = "multi_thread")]
async fn all_options_but_the_checksums_are_those_of_glusterfs() {
    let node = Node::up("127.78.17.1", 34270).await;
    node.must(&replica_2("imap0", [node.brick("a"), node.brick("b")])).await;
    let all = node.must(&Get { name: "imap0".to_owned(), key: "all".to_owned() }).await;
    let ours: Vec<String> = all
        .iter()
        .map(|option| {
            let value = if option.default { format!("{} (DEFAULT)", option.value) } else { option.value.clone() };
            format!("{:<40} {value:<39}", option.key)
        })
        .collect();
    let golden = include_str!("../fixtures/volume-get-all.txt");
    let theirs: Vec<&str> = golden.lines().skip(2).filter(|line| !line.is_empty()).collect();
    let differing = ours.iter().zip(&theirs).filter(|(ours, theirs)| ours != *theirs);
    let differing: Vec<Vec<&str>> = differing.map(|(ours, _)| ours.split_whitespace().collect()).collect();
    assert_eq!(differing, [["features.bitrot", "on", "(DEFAULT)"]]);
    assert_eq!(ours.len(), theirs.len());
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_stands_for_its_options() {
    let node = Node::up("127.78.18.1", 34280).await;
    node.must(&replica_2("imap0", [node.brick("a"), node.brick("b")])).await;
    let set = |name: &str| Set { name: "imap0".to_owned(), options: vec![("group".to_owned(), name.to_owned())] };
    let get = |key: &str| Get { name: "imap0".to_owned(), key: key.to_owned() };
    node.must(&set("mail")).await;
    let value = node.must(&get("cluster.extra-hash-regex")).await.remove(0).value;
    assert!(value.starts_with("^([0-9]+[.]"), "{value}");
    let groups = node.dir.path().join("data/groups");
    std::fs::create_dir_all(&groups).expect("makes");
    std::fs::write(groups.join("virt"), "network.ping-timeout=7\n").expect("writes");
    node.must(&set("virt")).await;
    assert_eq!(node.must(&get("network.ping-timeout")).await.remove(0).value, "7", "the admin's own counts");
    for name in ["nosuch", "../node", ""] {
        assert!(node.refused(&set(name)).await.message.starts_with("Unable to open file"), "{name}");
    }
    std::fs::write(groups.join("bad"), "network.ping-timeout=7\nrubbish\n").expect("writes");
    let message = node.refused(&set("bad")).await.message;
    assert!(message.ends_with("groups/bad: line 2 is not KEY=VALUE: rubbish"), "{message}");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn options_that_protect_nothing_are_refused_and_left_out_of_groups() {
    let node = Node::up("127.78.19.1", 34290).await;
    node.must(&replica_2("imap0", [node.brick("a"), node.brick("b")])).await;
    let set = |key: &str, value: &str| Set {
        name: "imap0".to_owned(),
        options: vec![("network.ping-timeout".to_owned(), "9".to_owned()), (key.to_owned(), value.to_owned())],
    };
    let options = async || node.must(&Info { name: None }).await.volumes.remove(0).options;
    let before = options().await;
    for (key, value, why) in [
        ("features.leases", "on", "Mortar grants no leases"),
        ("features.trash", "enable", "Mortar deletes what is deleted"),
        ("network.tcp-window-size", "1MB", "mounts hang with it"),
        ("server.keepalive-time", "soon", "which is not a number"),
    ] {
        let error = node.refused(&set(key, value)).await;
        assert!(error.message.contains(why), "{key}: {error}");
    }
    assert_eq!(options().await, before);

    let group = Set { name: "imap0".to_owned(), options: vec![("group".to_owned(), "virt".to_owned())] };
    let warnings = node.must(&group).await.warnings;
    let is_left_out = |text: &String| text.starts_with("Left out of group virt: cluster.server-quorum-type");
    assert!(warnings.iter().any(is_left_out), "{warnings:?}");
    let now = options().await;
    assert!(now.contains(&("network.ping-timeout".to_owned(), "20".to_owned())));
    assert!(now.contains(&("features.shard".to_owned(), "on".to_owned())));
    assert!(!now.iter().any(|(key, _)| key == "cluster.server-quorum-type"));
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sharding_stays_on_once_the_volume_has_run() {
    let node = Node::up("127.78.144.1", 34441).await;
    node.must(&replica_2("vm", [node.brick("a"), node.brick("b")])).await;
    let set = |value: &str| Set { name: "vm".to_owned(), options: vec![("shard".to_owned(), value.to_owned())] };
    let reset = |key: Option<&str>, force| Reset { name: "vm".to_owned(), key: key.map(str::to_owned), force };
    for value in ["on", "off", "on"] {
        node.must(&set(value)).await;
    }
    node.must(&start("vm")).await;
    node.must(&stop("vm")).await;
    let refusals = [node.refused(&set("disable")).await, node.refused(&reset(Some("features.shard"), false)).await];
    node.must(&Set { name: "vm".to_owned(), options: vec![("network.ping-timeout".to_owned(), "7".to_owned())] }).await;
    // The second reset finds nothing but sharding.
    for _ in 0..2 {
        let warnings = node.must(&reset(None, true)).await.warnings;
        assert!(warnings.iter().any(|text| text.starts_with("features.shard stays on")), "{warnings:?}");
        let options = node.must(&Info { name: None }).await.volumes.remove(0).options;
        let is_set = |wanted: &str| options.iter().any(|(key, _)| key == wanted);
        assert!(is_set("features.shard") && !is_set("network.ping-timeout"), "{options:?}");
    }
    assert!(refusals.iter().all(|error| error.message.starts_with("features.shard stays on")), "{refusals:?}");
    let warnings = node.must(&reset(Some("features.shard"), true)).await.warnings;
    assert!(warnings.iter().any(|text| text.contains("volume set vm features.shard on")), "{warnings:?}");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dispersed_volume_is_not_created() {
    let node = Node::up("127.78.20.1", 34295).await;
    let bricks = ["a", "b", "c"].map(|name| node.brick(name)).to_vec();
    let layout = Layout::Disperse { data: 2, redundancy: 1 };
    let create = Create { name: "disp".to_owned(), layout, bricks, force: true };
    let message = node.refused(&create).await.message;
    assert!(message.contains("no erasure coding") && message.contains("replica 3"), "{message}");
    assert!(!Path::new(&node.brick("a").path).exists());
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bricks_whose_marks_cannot_be_placed_stay_with_their_volume() {
    const GFID: &str = "ab120000-0000-4000-8000-000000000001";
    const VOLUME_ID: &str = "trusted.glusterfs.volume-id";
    let node = Node::up("127.78.43.1", 34431).await;
    let bricks = ["a", "b", "c"].map(|name| node.brick(name)).to_vec();
    // Only the arbiter has a mark, against one of the other two.
    let arbiter = Path::new(&bricks[2].path).to_owned();
    for folder in ["ab/12", "indices/xattrop"] {
        std::fs::create_dir_all(arbiter.join(".glusterfs").join(folder)).expect("makes it");
        std::fs::write(arbiter.join(".glusterfs").join(folder).join(GFID), "").expect("writes");
    }
    let set =
        |path: &Path, name, value: &[u8]| rustix::fs::setxattr(path, name, value, rustix::fs::XattrFlags::empty());
    set(&arbiter.join(".glusterfs/ab/12").join(GFID), "trusted.afr.old-client-4", &[1; 12]).expect("marks");
    set(&arbiter, VOLUME_ID, &[7; 16]).expect("sets");

    let layout = Layout::Replicate { replica: 3, arbiter: 1 };
    let message = node.refused(&Create { name: "new".to_owned(), layout, bricks, force: true }).await.message;
    assert!(message.contains("old-client-4") && message.contains("'mortar adopt'"), "{message}");
    let mut id = [0; 16];
    rustix::fs::getxattr(&arbiter, VOLUME_ID, &mut id).expect("reads");
    assert_eq!(id, [7; 16]);
    node.end().await;
}
