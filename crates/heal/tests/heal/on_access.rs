//! The heals that a mount makes when an application meets unequal copies.

use std::sync::Arc;
use std::time::Duration;

use mortar_heal::ReplicaSet;
use mortar_heal::hook::Healer;
use mortar_logic::heal::Resolve;
use mortar_set::SetLayer as _;
use mortar_types::fop::Lookup;
use mortar_types::{Context, Dict, Errno, Fops, Gfid, Value, keys};
use mortar_volume::utime::Utime;

use crate::bricks::Cluster;
use crate::files::Files;
use crate::split_brain::data_split_brain;
use crate::tree::xattr;

/// A brick gives no gfid to a younger inode.
const SETTLED: Duration = Duration::from_millis(1_100);

fn attach(cluster: &Cluster, policy: Resolve) {
    let set = ReplicaSet { policy, ..cluster.set_over(&cluster.client.connections) };
    cluster.client.replicate.set_heal_hook(Healer::spawn(set));
}

async fn look(cluster: &Cluster, name: &'static str) -> Result<Gfid, Errno> {
    let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())));
    let lookup = Lookup { gfid: Gfid::NULL, parent: Gfid::ROOT, flags: 0, name: name.into(), xdata };
    let found = cluster.client.top.fop(&Context::default(), lookup).await;
    found.map(|reply| reply.stat.gfid).map_err(|failure| failure.errno)
}

#[tokio::test]
async fn a_lookup_returns_when_all_copies_have_the_gfid_or_fails_for_two_types() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    let path = |brick: usize, name| cluster.bricks[brick].root.join(name);
    for name in ["file", "two types"] {
        files.create(name, b"").await.unwrap();
        cluster.client.replicate.quiesce().await;
        let gfid = look(&cluster, name).await.unwrap().to_string();
        std::fs::remove_file(path(1, name)).unwrap();
        std::fs::remove_file(path(1, ".glusterfs").join(&gfid[..2]).join(&gfid[2..4]).join(&gfid)).unwrap();
    }
    std::fs::write(path(1, "file"), "").unwrap();
    std::fs::create_dir(path(1, "two types")).unwrap();
    std::fs::write(path(1, "on one brick"), "").unwrap();
    tokio::time::sleep(SETTLED).await;
    attach(&cluster, Resolve::Leave);
    for name in ["file", "on one brick"] {
        let gfid = Some(look(&cluster, name).await.unwrap().0.to_vec());
        assert_eq!([0, 1].map(|brick| xattr(&path(brick, name), "trusted.gfid")), [gfid.clone(), gfid], "{name}");
    }
    assert_eq!(look(&cluster, "two types").await, Err(Errno::EIO));
    assert!(path(0, "two types").is_file() && path(1, "two types").is_dir());
}

#[tokio::test]
async fn the_first_read_of_a_split_brain_gets_the_copy_that_the_policy_chooses() {
    if !crate::can_run() {
        return;
    }
    let cluster = data_split_brain(b"short", b"the bigger one").await;
    cluster.up(1);
    attach(&cluster, Resolve::Size);
    assert_eq!(Files(&cluster.client.top).read("sb").await.as_deref(), Ok(&b"the bigger one"[..]));
}

#[tokio::test]
async fn what_could_not_be_healed_is_tried_again_as_soon_as_the_brick_is_back() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.create("f", b"old").await.unwrap();
    cluster.client.replicate.quiesce().await;
    attach(&cluster, Resolve::Leave);
    cluster.down(1);
    files.append("f", b" and more").await.unwrap();
    cluster.client.replicate.quiesce().await;
    files.stat("f").await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    cluster.up(1);
    files.stat("f").await.unwrap();
    for _ in 0..100 {
        if std::fs::read(cluster.bricks[1].root.join("f")).unwrap() == b"old and more" {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("not healed by access");
}

#[tokio::test]
async fn a_rename_that_a_dying_client_has_sent_to_one_copy_is_completed_by_a_lookup() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.create("f", b"old").await.unwrap();
    files.create("draft", b"new").await.unwrap();
    cluster.client.replicate.quiesce().await;
    let one_copy: Arc<dyn Fops> =
        Utime::new("utime".to_owned(), false, Arc::clone(&cluster.healer[0]) as Arc<dyn Fops>);
    Files(&one_copy).rename("draft", "f").await.unwrap();
    attach(&cluster, Resolve::Leave);
    assert_eq!(files.read("f").await.as_deref(), Ok(&b"new"[..]));
    assert_eq!(look(&cluster, "draft").await, Err(Errno::ENOENT));
}
