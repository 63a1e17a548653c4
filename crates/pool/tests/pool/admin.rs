//! What an admin relies on around the daemon: its files, the hook scripts, commands that another member answers.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use mortar_api::ErrorKind;
use mortar_api::peer::List;
use mortar_api::pool::Save;
use mortar_api::volume::Start;

use crate::cluster::{Node, replica_2};

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).expect("exists").permissions().mode() & 0o777
}

#[tokio::test(flavor = "multi_thread")]
async fn what_holds_secrets_is_taken_from_other_users() {
    let mut node = Node::up("127.78.13.1", 34250).await;
    let data = node.options().data_dir;
    let secrets = ["pool.redb", "node.json", "vols"].map(|name| data.join(name));
    for secret in &secrets {
        assert_eq!(mode(secret) & 0o077, 0, "{}", secret.display());
    }
    // Give the files the open mode that earlier versions left.
    node.stop().await;
    for secret in &secrets {
        std::fs::set_permissions(secret, std::fs::Permissions::from_mode(0o755)).expect("changes");
    }
    node.start().await;
    for secret in &secrets {
        assert_eq!(mode(secret) & 0o077, 0, "{}", secret.display());
    }
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_runs_its_hooks() {
    let first = Node::up("127.78.14.1", 34260).await;
    let second = Node::up("127.78.14.2", 34260).await;
    first.probe(&second).await;
    for node in [&first, &second] {
        for step in ["pre", "post"] {
            let hooks = node.options().data_dir.join("hooks/1/start").join(step);
            std::fs::create_dir_all(&hooks).expect("makes");
            let script = hooks.join("S10note");
            let log = node.dir.path().join("hooks.log");
            std::fs::write(&script, format!("#!/bin/sh\necho {step} $1 $2 >>{}\n", log.display())).expect("writes");
            std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).expect("changes");
        }
    }
    first.must(&replica_2("imap0", [first.brick("b"), second.brick("b")])).await;
    first.must(&Start { name: "imap0".to_owned(), force: false }).await;
    for node in [&first, &second] {
        let log = node.dir.path().join("hooks.log");
        let both = "pre --volname=imap0 --first=yes\npost --volname=imap0 --first=yes\n";
        crate::cluster::wait_for("the hooks", std::time::Duration::from_secs(10), async || {
            std::fs::read_to_string(&log).is_ok_and(|text| text == both)
        })
        .await;
    }
    first.end().await;
    second.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_member_answers_when_it_is_named() {
    let first = Node::up("127.78.15.1", 34270).await;
    let second = Node::up("127.78.15.2", 34270).await;
    first.probe(&second).await;
    let theirs = first.ask_member("127.78.15.2", &List {}).await.expect("answers");
    assert_eq!(theirs.local, second.members().await.local);
    let error = first.ask_member("127.78.15.2", &Save {}).await.map(drop).expect_err("its keys stay with it");
    assert!(error.message.ends_with("Run 'mortar pool save' on 127.78.15.2 itself."), "{error}");
    second.must(&Save {}).await;
    let error = first.ask_member("127.78.15.9", &List {}).await.expect_err("is no member");
    assert_eq!(error.kind, ErrorKind::Unreachable);
    assert!(error.message.contains("no member of this node's pool"), "{error}");
    first.end().await;
    second.end().await;
}
