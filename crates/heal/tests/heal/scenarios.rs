//! What was missed while a brick was away, kind by kind, and everything at once.

use std::time::Duration;

use mortar_heal::sweep::{Progress, full_sweep, index_sweep};
use mortar_set::SetLayer as _;
use mortar_types::fop::Lookup;
use mortar_types::{ChildSet, Context, Dict, Gfid, Value, key, keys};

use crate::bricks::Cluster;
use crate::files::Files;
use crate::tree::{assert_same, index, visible, xattr};

/// Sweeps until nothing is left (or for so long that something must be wrong).
pub(crate) async fn heal(cluster: &Cluster) {
    let set = cluster.set();
    let mut left = Vec::new();
    for _ in 0..20 {
        let summary = index_sweep(&set, ChildSet::all(cluster.bricks.len()), &Progress::default()).await.unwrap();
        left = summary.left;
        if left.is_empty() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    panic!("not healed: {left:?}");
}

#[track_caller]
pub(crate) fn assert_healed(cluster: &Cluster) {
    for brick in &cluster.bricks[1..] {
        assert_same(&cluster.bricks[0].root, &brick.root);
    }
    for brick in &cluster.bricks {
        assert_eq!(index(&brick.root), Vec::<String>::new(), "the index of {}", brick.root.display());
    }
}

/// `before` with both bricks, `during` with brick 1 away, then heal: brick 1 is as brick 0 was. By bricks that take compounds and
/// by others.
async fn check(
    before: impl AsyncFn(&Files<'_>) -> crate::files::Result<()>,
    during: impl AsyncFn(&Files<'_>) -> crate::files::Result<()>,
) {
    if crate::can_run() {
        check_over(&Cluster::new(2), &before, &during).await;
        let cluster = Cluster::new(2);
        cluster.healer.iter().for_each(|connection| connection.take_compounds());
        check_over(&cluster, &before, &during).await;
    }
}

async fn check_over(
    cluster: &Cluster,
    before: impl AsyncFn(&Files<'_>) -> crate::files::Result<()>,
    during: impl AsyncFn(&Files<'_>) -> crate::files::Result<()>,
) {
    let files = Files(&cluster.client.top);
    before(&files).await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    during(&files).await.unwrap();
    cluster.client.replicate.quiesce().await;
    let truth = visible(&cluster.bricks[0].root);
    assert_ne!(truth, visible(&cluster.bricks[1].root), "the scenario changes nothing");
    cluster.up(1);
    heal(cluster).await;
    assert_healed(cluster);
    assert_eq!(visible(&cluster.bricks[0].root), truth, "the source changed");
}

/// The number of messages determines how long a heal takes.
#[tokio::test]
async fn a_small_file_takes_two_messages_to_each_brick() {
    if !crate::can_run() {
        return;
    }
    // 64 KiB is the largest content that the lookup itself returns.
    for size in [5, 64 << 10] {
        let cluster = Cluster::new(2);
        let files = Files(&cluster.client.top);
        files.create("a", &vec![b'a'; size - 4]).await.unwrap();
        cluster.client.replicate.quiesce().await;
        cluster.down(1);
        files.append("a", b"more").await.unwrap();
        cluster.client.replicate.quiesce().await;
        cluster.up(1);
        cluster.healer.iter().for_each(|connection| connection.take_compounds());
        heal(&cluster).await;
        assert_healed(&cluster);
        let of_file = |brick: usize| -> Vec<_> {
            let of_index = ["OPENDIR", "READDIR", "RELEASEDIR", "GETXATTR"];
            cluster.healer[brick].take_log().into_iter().filter(|kind| !of_index.contains(kind)).collect()
        };
        assert_eq!([of_file(0), of_file(1)], [vec!["LOOKUP", "XATTROP"], vec!["LOOKUP", "SETATTR"]]);
    }
}

#[tokio::test]
async fn a_name_that_a_power_cut_took_comes_back() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.create("a", b"one\n").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.append("a", b"two\n").await.unwrap();
    cluster.client.replicate.quiesce().await;
    // No directory has a mark of this.
    let root = &cluster.bricks[1].root;
    let gfid = Gfid(xattr(&root.join("a"), "trusted.gfid").unwrap().try_into().unwrap()).to_string();
    std::fs::remove_file(root.join("a")).unwrap();
    std::fs::remove_file(root.join(".glusterfs").join(&gfid[..2]).join(&gfid[2..4]).join(&gfid)).unwrap();
    cluster.up(1);
    heal(&cluster).await;
    assert_healed(&cluster);
}

/// A volume is made over a directory with data. GlusterFS adopts the files that are looked up, and people rely on that.
#[tokio::test]
async fn what_lay_in_a_brick_before_the_volume_comes_to_all() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    std::fs::create_dir(cluster.bricks[0].root.join("old")).unwrap();
    std::fs::write(cluster.bricks[0].root.join("old/file"), "data").unwrap();
    // A brick gives no gfid to a younger inode, because its creation may still be running.
    tokio::time::sleep(Duration::from_millis(2_100)).await;
    let look = async |parent, name: &'static str| {
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())));
        let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.into(), xdata };
        cluster.client.top.fop(&Context::default(), lookup).await.unwrap().stat.gfid
    };
    let dir = look(Gfid::ROOT, "old").await;
    assert_eq!((look(Gfid::ROOT, "old").await, look(dir, "file").await), (dir, look(dir, "file").await));
    cluster.client.replicate.quiesce().await;
    full_sweep(&cluster.set(), &Progress::default()).await.unwrap();
    heal(&cluster).await;
    assert_healed(&cluster);
    assert_eq!(std::fs::read(cluster.bricks[1].root.join("old/file")).unwrap(), b"data");
}

#[tokio::test]
async fn append() {
    check(async |f| f.create("h1", b"one\n").await, async |f| f.append("h1", b"two\n").await).await;
}

#[tokio::test]
async fn overwrite() {
    check(async |f| f.create("h2", b"one is long\n").await, async |f| f.overwrite("h2", b"two\n").await).await;
}

#[tokio::test]
async fn mode_owner_and_xattrs() {
    check(
        async |f| {
            f.create("h3", b"x").await?;
            f.setxattr("h3", "user.gone", b"1").await?;
            f.mkdir("hd2").await
        },
        async |f| {
            f.chmod("h3", 0o100_600).await?;
            f.chown("h3", 7, 8).await?;
            f.setxattr("h3", "user.k", b"v").await?;
            f.setxattr("h3", &key::of_bytes(b"user.gr\xf6\xdfe"), b"latin 1").await?;
            f.setxattr("h3", "security.selinux", b"system_u:object_r:httpd_sys_content_t:s0").await?;
            f.removexattr("h3", "user.gone").await?;
            f.chmod("hd2", 0o040_751).await?;
            f.setxattr("hd2", "user.dk", b"dv").await
        },
    )
    .await;
}

#[tokio::test]
async fn times() {
    check(async |f| f.create("t", b"x").await, async |f| f.set_mtime("t", 1_000_000).await).await;
}

#[tokio::test]
async fn setuid_survives() {
    check(
        async |f| f.create("s", b"x").await,
        async |f| {
            f.write_at("s", 0, b"yy").await?;
            f.chown("s", 5, 6).await?;
            f.chmod("s", 0o104_755).await
        },
    )
    .await;
}

pub(crate) const NET_RAW: [u8; 20] = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// The kernel drops `security.capability` with every change of owner, and a heal sets the owner.
#[tokio::test]
async fn a_capability_that_both_have_survives() {
    check(
        async |f| {
            f.create("ping", b"x").await?;
            f.setxattr("ping", "security.capability", &NET_RAW).await
        },
        async |f| f.chmod("ping", 0o100_755).await,
    )
    .await;
}

/// The stale copy is the first one, which wins among equals.
#[tokio::test]
async fn capabilities_follow_the_copy_with_the_good_contents() {
    const KEY: &str = "security.capability";
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    for name in ["written", "capable"] {
        files.create(name, b"x").await.unwrap();
    }
    files.setxattr("written", KEY, &NET_RAW).await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(0);
    for name in ["written", "capable"] {
        files.write_at(name, 0, b"yy").await.unwrap();
    }
    cluster.client.replicate.quiesce().await;
    // What is left if it is set on both copies, and a heal then writes to the stale one.
    let good = cluster.bricks[1].root.join("capable");
    rustix::fs::setxattr(good, KEY, &NET_RAW, rustix::fs::XattrFlags::empty()).unwrap();
    cluster.up(0);
    heal(&cluster).await;
    assert_healed(&cluster);
    let on_first = |name| xattr(&cluster.bricks[0].root.join(name), KEY);
    assert_eq!((on_first("written"), on_first("capable")), (None, Some(NET_RAW.to_vec())));
}

#[tokio::test]
async fn create() {
    check(
        async |f| f.mkdir("hd1").await,
        async |f| {
            f.create("hd1/new", b"new\n").await?;
            f.create("hd1/empty", b"").await?;
            f.chown("hd1/new", 11, 12).await
        },
    )
    .await;
}

#[tokio::test]
async fn new_directories_with_content() {
    check(
        async |f| f.mkdir("hd1").await,
        async |f| {
            f.mkdir("hd1/newdir").await?;
            f.create("hd1/newdir/nn", b"nn\n").await?;
            f.mkdir("hd1/newdir/deep").await?;
            f.mkdir("hd1/newdir/deep/deeper").await?;
            f.create("hd1/newdir/deep/deeper/file", &[7; 300_000]).await?;
            f.chown("hd1/newdir/deep", 3, 4).await
        },
    )
    .await;
}

#[tokio::test]
async fn symlinks_fifos_and_devices() {
    check(
        async |f| f.mkdir("hd1").await,
        async |f| {
            f.symlink("hd1/newsym", "new").await?;
            f.symlink("hd1/owned", "elsewhere").await?;
            f.chown("hd1/owned", 9, 9).await?;
            f.fifo("hd1/fifo").await?;
            f.mknod("hd1/chr", 0o020_600, 0x103).await?;
            f.mknod("hd1/blk", 0o060_600, 0x10_0812).await
        },
    )
    .await;
}

#[tokio::test]
async fn hard_links() {
    check(
        async |f| {
            f.mkdir("hd1").await?;
            f.create("h6", b"six\n").await
        },
        async |f| {
            f.link("h6", "hd1/h6link").await?;
            f.create("fresh", b"fresh\n").await?;
            f.link("fresh", "hd1/fresh2").await?;
            f.link("fresh", "fresh3").await
        },
    )
    .await;
}

#[tokio::test]
async fn rename_across_directories() {
    check(
        async |f| {
            f.mkdir("hd1").await?;
            f.mkdir("hd2").await?;
            f.create("hd1/mv", b"mv\n").await
        },
        async |f| f.rename("hd1/mv", "hd2/mv2").await,
    )
    .await;
}

#[tokio::test]
async fn rename_within_a_directory() {
    check(
        async |f| {
            f.create("a", b"aaa").await?;
            f.create("b", b"bbb").await?;
            f.create("c", b"ccc").await
        },
        // A circle: no order of single renames on the stale brick would do.
        async |f| {
            f.rename("a", "t").await?;
            f.rename("b", "a").await?;
            f.rename("c", "b").await?;
            f.rename("t", "c").await
        },
    )
    .await;
}

#[tokio::test]
async fn rename_onto_an_existing_file() {
    check(
        async |f| {
            f.create("new", b"new").await?;
            f.create("old", b"old content").await
        },
        async |f| f.rename("new", "old").await,
    )
    .await;
}

#[tokio::test]
async fn moved_directories() {
    check(
        async |f| {
            f.mkdir("a").await?;
            f.mkdir("b").await?;
            f.mkdir("a/sub").await?;
            f.create("a/sub/file", b"content").await?;
            f.mkdir("a/sub/inner").await
        },
        async |f| {
            f.rename("a/sub", "b/moved").await?;
            f.create("b/moved/later", b"later").await?;
            f.rename("b/moved/inner", "top").await
        },
    )
    .await;
}

#[tokio::test]
async fn directories_that_swap_places() {
    check(
        async |f| {
            f.mkdir("a").await?;
            f.mkdir("a/b").await?;
            f.create("a/b/f", b"f").await
        },
        async |f| {
            f.rename("a/b", "b").await?;
            f.rename("a", "b/a").await
        },
    )
    .await;
}

#[tokio::test]
async fn unlink_and_rmdir() {
    check(
        async |f| {
            f.create("gone", b"x").await?;
            f.create("kept", b"k").await?;
            f.link("kept", "second").await?;
            f.mkdir("dir").await?;
            f.mkdir("dir/sub").await?;
            f.create("dir/sub/file", b"y").await
        },
        async |f| {
            f.unlink("gone").await?;
            f.unlink("kept").await?;
            f.unlink("dir/sub/file").await?;
            f.rmdir("dir/sub").await?;
            f.rmdir("dir").await
        },
    )
    .await;
}

#[tokio::test]
async fn another_kind_under_the_same_name() {
    check(
        async |f| {
            f.create("was-file", b"x").await?;
            f.mkdir("was-dir").await?;
            f.create("was-dir/inside", b"y").await
        },
        async |f| {
            f.unlink("was-file").await?;
            f.mkdir("was-file").await?;
            f.create("was-file/in", b"z").await?;
            f.unlink("was-dir/inside").await?;
            f.rmdir("was-dir").await?;
            f.symlink("was-dir", "target").await
        },
    )
    .await;
}

#[tokio::test]
async fn several_blocks_of_which_some_differ() {
    let block = 1 << 20;
    check(
        async |f| {
            f.create("big", b"").await?;
            f.write_at("big", 0, &vec![1; 3 * block + 17]).await
        },
        async |f| {
            f.write_at("big", block as u64 + 5, b"changed").await?;
            f.append("big", &vec![2; block]).await
        },
    )
    .await;
}

#[tokio::test]
async fn holes_stay_holes_and_reserved_room_stays_reserved() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.create("old", &[9; 200_000]).await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.create("sparse", b"start").await.unwrap();
    files.write_at("sparse", 40 << 20, b"end").await.unwrap();
    files.truncate("old", 0).await.unwrap();
    files.truncate("old", 8 << 20).await.unwrap();
    files.create("zeros", &[0; 2 << 20]).await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    heal(&cluster).await;
    assert_healed(&cluster);
    for (name, expected) in [("sparse", 0..2048), ("old", 0..2048), ("zeros", 4096..8192)] {
        use std::os::unix::fs::MetadataExt;
        let blocks = std::fs::metadata(cluster.bricks[1].root.join(name)).unwrap().blocks();
        assert!(expected.contains(&blocks), "{name} takes {blocks} blocks");
    }
}

#[tokio::test]
async fn the_heal_of_a_thin_image_sends_what_has_changed_and_fills_no_hole() {
    use std::os::unix::fs::MetadataExt;
    const MIB: u64 = 1 << 20;
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.create("image", &vec![1; MIB as usize]).await.unwrap();
    files.write_at("image", 3 * MIB, &vec![1; 256 << 10]).await.unwrap();
    files.truncate("image", 32 * MIB).await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    // What the sink has at 3 MiB becomes a hole.
    files.truncate("image", MIB).await.unwrap();
    files.truncate("image", 32 * MIB).await.unwrap();
    for block in (0..32).step_by(2) {
        files.write_at("image", block * MIB + 8192, &[2; 4096]).await.unwrap();
    }
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    cluster.healer.iter().for_each(|connection| connection.take_compounds());
    let progress = Progress::default();
    assert_eq!(index_sweep(&cluster.set(), ChildSet::all(2), &progress).await.unwrap().left, []);
    assert_healed(&cluster);
    assert_eq!(progress.tally().bytes_copied, (64 << 10) + 15 * 4096);
    let [source, sink] = [0, 1].map(|at| std::fs::metadata(cluster.bricks[at].root.join("image")).unwrap().blocks());
    // The file system may need a few more blocks for its own records.
    assert!(sink <= source + 32, "the sink takes {sink} blocks, the source {source}");
}

#[tokio::test]
async fn everything_of_the_fixture_at_once() {
    check(
        async |f| {
            for name in ["h1", "h2", "h3", "h4", "h5", "h6"] {
                f.create(name, format!("{name} old\n").as_bytes()).await?;
            }
            f.mkdir("hd1").await?;
            f.mkdir("hd2").await?;
            f.create("hd1/in", b"in\n").await?;
            f.create("hd1/mv", b"mv\n").await?;
            f.create("hd1/rm", b"rm\n").await
        },
        async |f| {
            f.append("h1", b"more\n").await?;
            f.overwrite("h2", b"overwritten").await?;
            f.chmod("h3", 0o100_600).await?;
            f.setxattr("h3", "user.k", b"v").await?;
            f.chown("h4", 7, 8).await?;
            f.append("h5", b"more").await?;
            f.chmod("h5", 0o100_640).await?;
            f.create("hd1/new", b"new\n").await?;
            f.mkdir("hd1/newdir").await?;
            f.create("hd1/newdir/nn", b"nn\n").await?;
            f.symlink("hd1/newsym", "new").await?;
            f.link("h6", "hd1/h6link").await?;
            f.rename("hd1/mv", "hd2/mv2").await?;
            f.unlink("hd1/rm").await?;
            f.fifo("hd1/fifo").await?;
            f.chmod("hd2", 0o040_751).await?;
            f.setxattr("hd2", "user.dk", b"dv").await
        },
    )
    .await;
}

#[tokio::test]
async fn many_names() {
    check(
        async |f| {
            f.mkdir("d").await?;
            for at in 0..60 {
                f.create(&format!("d/old{at}"), b"x").await?;
            }
            Ok(())
        },
        async |f| {
            for at in 0..60 {
                f.create(&format!("d/new{at}"), format!("{at}").as_bytes()).await?;
                f.unlink(&format!("d/old{at}")).await?;
            }
            Ok(())
        },
    )
    .await;
}

#[tokio::test]
async fn all_bricks_have_the_parking_directory_as_soon_as_one_needs_it() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    for dir in ["from", "to", "from/moves"] {
        files.mkdir(dir).await.unwrap();
    }
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.rename("from/moves", "to/moves").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    let (set, from) = (cluster.set(), files.stat("from").await.unwrap().gfid);
    mortar_heal::inode::heal(&set, from, mortar_heal::entry::Scope::Changed).await.unwrap();
    let name = String::from_utf8(set.parking_name().to_vec()).unwrap();
    assert!(cluster.bricks.iter().all(|brick| brick.root.join(&name).is_dir()));
}
