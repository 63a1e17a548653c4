//! Three replicas, lost marks, and what waits in the parking directory.

use std::sync::Arc;

use mortar_heal::Healable as _;
use mortar_heal::sweep::{Progress, full_sweep, index_sweep};
use mortar_logic::replicate::changelog::Changelog;
use mortar_set::SetLayer as _;
use mortar_types::fop::{Link, Mknod, Readlink, Symlink, Xattrop, XattropOp};
use mortar_types::{
    Abilities, ChildSet, Context, Dict, Errno, Fops, Gfid, Outcome, Pid, Reply, Request, SubvolId, Value, keys,
};

use crate::bricks::Cluster;
use crate::files::Files;
use crate::scenarios::{assert_healed, heal};
use crate::tree::{assert_same, index, xattr};

#[tokio::test]
async fn two_of_three_replicas_missed_different_things() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(3);
    let files = Files(&cluster.client.top);
    files.create("a", b"a").await.unwrap();
    files.create("b", b"b").await.unwrap();
    files.mkdir("d").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.append("a", b" without one").await.unwrap();
    files.create("d/one", b"1").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    cluster.down(2);
    files.append("b", b" without two").await.unwrap();
    files.create("d/two", b"2").await.unwrap();
    files.chmod("a", 0o100_600).await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(2);
    heal(&cluster).await;
    assert_healed(&cluster);
    assert_eq!(std::fs::read(cluster.bricks[1].root.join("a")).unwrap(), b"a without one");
    assert_eq!(std::fs::read(cluster.bricks[2].root.join("b")).unwrap(), b"b without two");
}

#[tokio::test]
async fn a_full_heal_finds_what_no_index_names() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.mkdir("d").await.unwrap();
    files.create("d/f", b"content").await.unwrap();
    files.create("g", b"g").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.create("d/new", b"new").await.unwrap();
    files.mkdir("d/sub").await.unwrap();
    files.create("d/sub/deep", b"deep").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    // A crash of brick 0 that lost its index.
    for entry in index(&cluster.bricks[0].root) {
        let path = cluster.bricks[0].root.join(".glusterfs/indices").join(entry);
        if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }.unwrap();
    }
    let summary = index_sweep(&cluster.set(), ChildSet::all(2), &Progress::default()).await.unwrap();
    assert_eq!(summary.healed, 0);
    let progress = Progress::default();
    let summary = full_sweep(&cluster.set(), &progress).await.unwrap();
    assert!(summary.left.is_empty(), "{:?}", summary.left);
    heal(&cluster).await;
    assert_same(&cluster.bricks[0].root, &cluster.bricks[1].root);
    assert!(progress.tally().healed_entries > 0 && !progress.tally().running);
}

#[tokio::test]
async fn a_full_sweep_of_equal_copies_only_lists_them_and_still_finds_each_kind_of_difference() {
    use std::os::unix::fs::PermissionsExt as _;
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    cluster.healer.iter().for_each(|connection| connection.take_compounds());
    let files = Files(&cluster.client.top);
    for dir in ["marks", "mode", "name", "size", "xattr"] {
        files.mkdir(dir).await.unwrap();
        for number in 0..20 {
            files.create(&format!("{dir}/{number}"), b"old").await.unwrap();
        }
    }
    cluster.client.replicate.quiesce().await;
    let sweep = async || assert_eq!(full_sweep(&cluster.set(), &Progress::default()).await.unwrap().left, []);
    sweep().await;
    let calls = cluster.healer[0].take_kinds().len();
    assert!(calls <= 6 * 4, "{calls} calls for six directories");

    let [good, stale] = [0, 1].map(|at| &cluster.bricks[at].root);
    cluster.down(1);
    files.write_at("marks/7", 0, b"new").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    std::fs::set_permissions(stale.join("mode/7"), std::fs::Permissions::from_mode(0o600)).unwrap();
    std::fs::remove_file(stale.join("name/7")).unwrap();
    std::fs::write(stale.join("size/7"), "o").unwrap();
    rustix::fs::setxattr(stale.join("xattr/7"), "user.a", b"b", rustix::fs::XattrFlags::empty()).unwrap();
    sweep().await;
    let read = |path: &str| std::fs::read_to_string(stale.join(path)).unwrap();
    assert_eq!(["marks/7", "name/7", "size/7"].map(read), ["new", "old", "old"]);
    let [one, other] = [good, stale].map(|root| {
        (
            std::fs::metadata(root.join("mode/7")).unwrap().permissions(),
            crate::tree::xattr(&root.join("xattr/7"), "user.a"),
        )
    });
    assert_eq!(one, other);
}

/// A brick that lists names but not their attributes, as when one inode of a directory cannot be read.
struct WithoutReaddirp(Arc<dyn Fops>);

#[async_trait::async_trait]
impl Fops for WithoutReaddirp {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        if matches!(request, Request::Readdirp(_)) { Err(Errno::EIO.into()) } else { self.0.call(ctx, request).await }
    }

    fn abilities(&self) -> Abilities {
        Abilities { compounds: true, ..Abilities::NONE }
    }
}

#[tokio::test]
async fn a_full_sweep_goes_on_where_a_listing_with_attributes_fails() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.mkdir("d").await.unwrap();
    files.create("d/f", b"whole").await.unwrap();
    cluster.client.replicate.quiesce().await;
    let stale = cluster.bricks[1].root.join("d/f");
    std::fs::write(&stale, "w").unwrap();
    let mut set = cluster.set();
    set.children = set.children.map(|_, child| Arc::new(WithoutReaddirp(Arc::clone(child))) as Arc<dyn Fops>);
    assert_eq!(full_sweep(&set, &Progress::default()).await.unwrap().left, []);
    assert_eq!(std::fs::read(stale).unwrap(), b"whole");
}

/// A brick that cannot look one name up.
struct WithSickName(Arc<dyn Fops>, &'static str);

#[async_trait::async_trait]
impl Fops for WithSickName {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        match &request {
            Request::Lookup(lookup) if lookup.name == self.1 => Err(Errno::EIO.into()),
            _ => self.0.call(ctx, request).await,
        }
    }
}

#[tokio::test]
async fn a_sink_stays_accused_of_a_name_that_another_sink_cannot_look_up() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(3);
    let files = Files(&cluster.client.top);
    files.create("mail", b"text").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.unlink("mail").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.accuse(0, 2).await;
    let mut set = cluster.set();
    set.children[SubvolId(2)] = Arc::new(WithSickName(Arc::clone(&set.children[SubvolId(2)]), "mail"));
    assert_ne!(index_sweep(&set, ChildSet::all(3), &Progress::default()).await.unwrap().left, []);
    let mark = xattr(&cluster.bricks[0].root, "trusted.afr.v-client-1").unwrap();
    assert!(cluster.bricks[1].root.join("mail").exists() && mark[8..] != [0; 4], "{mark:?}");
    heal(&cluster).await;
    assert_healed(&cluster);
    assert!(!cluster.bricks[0].root.join("mail").exists());
}

#[tokio::test]
async fn an_inode_that_was_removed_after_it_was_parked_is_thrown_away() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    for dir in ["a", "b"] {
        files.mkdir(dir).await.unwrap();
    }
    files.create("a/f", b"f").await.unwrap();
    files.mkdir("a/d").await.unwrap();
    files.create("a/d/inside", b"x").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.rename("a/f", "b/f").await.unwrap();
    files.rename("a/d", "b/d").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);

    // Only the old directory is healed: both inodes are parked. Then they are removed where they live.
    let set = cluster.set();
    let a = files.stat("a").await.unwrap().gfid;
    mortar_heal::inode::heal(&set, a, mortar_heal::entry::Scope::Changed).await.unwrap();
    let parking = cluster.bricks[1].root.join(String::from_utf8(set.parking_name().to_vec()).unwrap());
    assert_eq!(std::fs::read_dir(&parking).unwrap().count(), 2);
    cluster.down(1);
    files.unlink("b/f").await.unwrap();
    files.unlink("b/d/inside").await.unwrap();
    files.rmdir("b/d").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    heal(&cluster).await;
    set.tidy().await.unwrap();
    assert_eq!(std::fs::read_dir(&parking).unwrap().count(), 0);
    assert_healed(&cluster);
}

/// As when one healer links the inode into its new directory while another parks the old name.
#[tokio::test]
async fn a_file_at_its_place_leaves_no_second_name_parked() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    for dir in ["a", "b"] {
        files.mkdir(dir).await.unwrap();
    }
    files.create("a/f", b"f").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.rename("a/f", "b/f").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    let set = cluster.set();
    let (a, b) = (files.stat("a").await.unwrap().gfid, files.stat("b").await.unwrap().gfid);
    let gfid = files.stat("b/f").await.unwrap().gfid;
    mortar_heal::inode::heal(&set, a, mortar_heal::entry::Scope::Changed).await.unwrap();
    let link = Link { gfid, new_parent: b, new_name: "f".into(), xdata: None };
    set.children[SubvolId(1)].fop(&Context::internal(Pid::SELF_HEAL_DAEMON), link).await.unwrap();
    let parking = cluster.bricks[1].root.join(String::from_utf8(set.parking_name().to_vec()).unwrap());
    assert_eq!(std::fs::read_dir(&parking).unwrap().count(), 1);
    heal(&cluster).await;
    set.tidy().await.unwrap();
    assert_eq!(std::fs::read_dir(&parking).unwrap().count(), 0);
    // The name and the handle.
    let links = std::os::unix::fs::MetadataExt::nlink(&std::fs::metadata(cluster.bricks[1].root.join("b/f")).unwrap());
    assert_eq!(links, 2);
}

#[tokio::test]
async fn a_client_heals_what_it_comes_across() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.mkdir("d").await.unwrap();
    files.create("d/old", b"old").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.append("d/old", b" and more").await.unwrap();
    files.create("d/new", b"new").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    // Over the client's own connections, as in a mount.
    let set = cluster.set_over(&cluster.client.connections);
    cluster.client.replicate.set_heal_hook(mortar_heal::hook::Healer::spawn(set));
    for _ in 0..100 {
        for path in ["d", "d/old", "d/new"] {
            files.stat(path).await.unwrap();
        }
        let healed = |name: &str, content: &[u8]| {
            std::fs::read(cluster.bricks[1].root.join(name)).is_ok_and(|found| found == content)
        };
        if healed("d/old", b"old and more") && healed("d/new", b"new") {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    panic!("not healed by access");
}

#[tokio::test]
async fn a_file_opens_although_one_copy_has_missed_it_and_another_is_away() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(3);
    let files = Files(&cluster.client.top);
    cluster.down(0);
    files.create("mail", b"text").await.unwrap();
    let gfid = files.stat("mail").await.unwrap().gfid;
    cluster.client.replicate.quiesce().await;
    cluster.up(0);
    cluster.down(1);
    let set = cluster.set_over(&cluster.client.connections);
    cluster.client.replicate.set_heal_hook(mortar_heal::hook::Healer::spawn(set));
    let open = mortar_types::fop::Open { gfid, flags: 0, xdata: None };
    cluster.client.top.fop(&mortar_types::Context::default(), open).await.unwrap();
    assert_eq!(files.read("mail").await.unwrap(), "text");
}

/// As after a power cut of all: one copy has kept a rename, one has lost it, and one has lost the file.
#[tokio::test]
async fn a_former_name_goes_although_a_third_copy_lacks_the_file() {
    if !crate::can_run() {
        return;
    }
    cov_mark::check!(former_name_goes_although_a_copy_lacks_the_file);
    let cluster = Cluster::new(3);
    Files(&cluster.client.top).create("old", b"mail").await.unwrap();
    cluster.client.replicate.quiesce().await;
    let bricks = [0, 1, 2].map(|at| cluster.bricks[at].connect() as Arc<dyn Fops>);
    Files(&bricks[0]).rename("old", "new").await.unwrap();
    Files(&bricks[2]).unlink("old").await.unwrap();
    assert_eq!(full_sweep(&cluster.set(), &Progress::default()).await.unwrap().left, []);
    for brick in &bricks {
        assert!(Files(brick).stat("old").await.is_err());
        assert_eq!(Files(brick).read("new").await.unwrap(), "mail");
    }
}

/// As when a process tries for a lock file, with a file that it has made while a brick was away.
#[tokio::test]
async fn a_taken_name_is_refused_as_such_although_a_copy_lacks_the_file() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(3);
    let files = Files(&cluster.client.top);
    for directory in ["locks", "own"] {
        files.mkdir(directory).await.unwrap();
    }
    files.create("locks/lock", b"theirs").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(2);
    files.create("own/file", b"ours").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(2);
    assert_eq!(files.link("own/file", "locks/lock").await, Err(Errno::EEXIST));
}

/// A symlink moves to the replica set that has its link file, or away from it, while a copy is down.
#[tokio::test]
async fn a_symlink_and_its_link_file_replace_each_other() {
    if !crate::can_run() {
        return;
    }
    for (stale, arrives) in [(0, true), (2, true), (0, false)] {
        let cluster = Cluster::new(3);
        let (top, ctx, gfid) = (&cluster.client.top, &Context::internal(Pid::REBALANCE), Gfid::random());
        let make = async |is_symlink| {
            let (parent, name, umask) = (Gfid::ROOT, "s".into(), 0);
            let xdata = Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)).with(keys::INTERNAL_FOP, Value::str("yes"));
            let request: Request = if is_symlink {
                Symlink { parent, name, umask, target: "target".into(), xdata: Some(xdata) }.into()
            } else {
                let xdata = Some(xdata.with(keys::XATTR_DHT_LINKTO, Value::str("v-replicate-1")));
                Mknod { parent, dev: 0, mode: 0o101_000, umask, name, xdata }.into()
            };
            top.call(ctx, request).await.unwrap();
            cluster.client.replicate.quiesce().await;
        };
        make(!arrives).await;
        cluster.down(stale);
        Files(top).unlink("s").await.unwrap();
        make(arrives).await;
        cluster.up(stale);
        if arrives {
            let read = cluster.another_client().top.fop(ctx, Readlink { gfid, size: 99, xdata: None }).await;
            assert_eq!(read.unwrap().target, "target");
        }
        heal(&cluster).await;
        assert_healed(&cluster);
        assert_eq!(cluster.bricks[stale].root.join("s").is_symlink(), arrives);
    }
}

/// The mark would stay in the index, and keep a witness from lifting the copy's fence.
#[tokio::test]
async fn a_symlink_loses_a_mark_for_the_contents_of_its_link_file() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.symlink("s", "target").await.unwrap();
    cluster.client.replicate.quiesce().await;
    let (gfid, pending) = (files.stat("s").await.unwrap().gfid, vec![Changelog::CLEAN, Changelog([1, 0, 0])]);
    let dict = Some(cluster.set().keys.xattrop(&pending.into(), Changelog::CLEAN));
    let mark = Xattrop { gfid, op: XattropOp::AddArray, dict, xdata: None };
    Fops::call(&*cluster.healer[0], &Context::internal(Pid::SELF_HEAL_DAEMON), mark.into()).await.unwrap();
    heal(&cluster).await;
    assert_healed(&cluster);
}
