//! Clients work while heals run: nothing acknowledged is lost, and at the end both bricks are the same.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mortar_heal::sweep::{Progress, index_sweep, index_sweep_sparing};
use mortar_heal::under_way::UnderWay;
use mortar_set::SetLayer as _;
use mortar_types::{ChildSet, Fops, Gfid, SubvolId, keys};
use tokio::sync::oneshot;

use mortar_fakes::local::DirectoryBrick;

use crate::bricks::{Client, Cluster};
use crate::files::Files;
use crate::scenarios::{NET_RAW, assert_healed, heal};
use crate::tree::xattr;

const FILE_BYTES: usize = 5 << 20;

/// Writes pieces all over the file. Returns the contents that the file must have.
async fn scribble(client: &Client, mut content: Vec<u8>) -> Vec<u8> {
    let files = Files(&client.top);
    for round in 0..60usize {
        let offset = (round * 7919 * 1009) % (FILE_BYTES - 70_000);
        let len = 100 + (round * 31) % 60_000;
        let data = vec![round as u8 + 100; len];
        files.write_at("busy", offset as u64, &data).await.unwrap();
        content[offset..offset + len].copy_from_slice(&data);
    }
    content
}

#[tokio::test]
async fn a_writer_and_a_heal_of_the_same_file() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.create("busy", b"").await.unwrap();
    files.write_at("busy", 0, &vec![1; FILE_BYTES]).await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    let content: Vec<u8> = (0..FILE_BYTES).map(|at| (at / 1000) as u8).collect();
    files.write_at("busy", 0, &content).await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.up(1);

    let set = cluster.set();
    let progress = Progress::default();
    let (swept, expected) =
        tokio::join!(index_sweep(&set, ChildSet::all(2), &progress), scribble(&cluster.client, content));
    swept.unwrap();
    cluster.client.replicate.quiesce().await;
    heal(&cluster).await;
    assert_healed(&cluster);
    assert!(std::fs::read(cluster.bricks[1].root.join("busy")).unwrap() == expected, "an acknowledged write is lost");
}

/// After a brick's restart the healer is connected again sooner than GlusterFS's clients are. No copy of a dirty file is
/// accused, so such a client may write to the sink alone.
#[tokio::test]
async fn a_write_that_misses_the_source_of_a_running_heal_is_kept() {
    const SIZE: usize = 3 << 20;
    if !crate::can_run() {
        return;
    }
    for missed in 0..2 {
        for fops in 0.. {
            let cluster = Cluster::new(2);
            let dead = cluster.another_client();
            Files(&dead.top).create("image", &vec![1; SIZE]).await.unwrap();
            dead.connections.iter().for_each(|connection| connection.cut());
            cluster.down(missed);
            let (top, (begin, begun)) = (Arc::clone(&cluster.client.top), oneshot::channel());
            let (end, ended) = oneshot::channel::<()>();
            let writer = tokio::spawn(async move {
                begun.await.ok()?;
                Files(&top).write_at("image", SIZE as u64 - 3, b"new").await.unwrap();
                drop(end);
                Some(())
            });
            cluster.healer[0].interpose(fops, async move {
                begin.send(()).unwrap();
                // The write may have to wait for the healer's lock.
                let _ = tokio::time::timeout(Duration::from_millis(50), ended).await;
            });
            index_sweep(&cluster.set(), ChildSet::only(SubvolId(0)), &Progress::default()).await.unwrap();
            cluster.healer[0].interpose(usize::MAX, async {});
            if writer.await.unwrap().is_none() {
                assert!(fops > 10, "the file was not healed block by block");
                break;
            }
            cluster.client.replicate.quiesce().await;
            cluster.up(missed);
            heal(&cluster).await;
            assert_healed(&cluster);
            let content = std::fs::read(cluster.bricks[missed].root.join("image")).unwrap();
            assert!(content.ends_with(b"new"), "lost: the write without brick {missed} after {fops} fops of the heal");
        }
    }
}

/// Each kind of heal copies the times, and its lock leaves another kind of change free.
#[tokio::test]
async fn a_heal_does_not_undo_the_times_of_a_change_beside_it() {
    if !crate::can_run() {
        return;
    }
    for healed in ["contents", "attributes", "names"] {
        cov_mark::check!(times_change_while_they_are_copied);
        for fops in 0.. {
            let cluster = Cluster::new(2);
            let files = Files(&cluster.client.top);
            files.mkdir("dir").await.unwrap();
            files.create("file", &vec![1; 2 << 20]).await.unwrap();
            cluster.client.replicate.quiesce().await;
            cluster.down(1);
            match healed {
                "contents" => files.write_at("file", 0, b"missed").await.unwrap(),
                "attributes" => files.chmod("dir", 0o700).await.unwrap(),
                _ => files.fifo("dir/missed").await.unwrap(),
            }
            cluster.client.replicate.quiesce().await;
            cluster.up(1);
            // Setting the modification time would wait for the heal's lock.
            let change = move |top: Arc<dyn Fops>| async move {
                let files = Files(&top);
                match healed {
                    "contents" => files.set_atime("file", 1000).await.unwrap(),
                    "attributes" => files.fifo("dir/new").await.unwrap(),
                    _ => files.set_atime("dir", 1000).await.unwrap(),
                }
            };
            if !heal_meets(&cluster, fops, change).await {
                break;
            }
        }
    }
}

/// Creates, renames and removes names in a directory.
async fn churn(client: &Client) {
    let files = Files(&client.top);
    for round in 0..40 {
        files.create(&format!("d/c{round}"), format!("{round}").as_bytes()).await.unwrap();
        if round % 3 == 0 {
            files.rename(&format!("d/c{round}"), &format!("d/renamed{round}")).await.unwrap();
        } else if round % 4 == 1 {
            files.unlink(&format!("d/c{round}")).await.unwrap();
        }
    }
}

#[tokio::test]
async fn names_that_change_while_their_directory_is_healed() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.mkdir("d").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    for at in 0..80 {
        files.create(&format!("d/missed{at}"), b"missed").await.unwrap();
    }
    cluster.client.replicate.quiesce().await;
    cluster.up(1);

    let set = cluster.set();
    let other = cluster.another_client();
    let progress = Progress::default();
    let (swept, ()) = tokio::join!(index_sweep(&set, ChildSet::all(2), &progress), churn(&other));
    swept.unwrap();
    other.replicate.quiesce().await;
    cluster.client.replicate.quiesce().await;
    heal(&cluster).await;
    assert_healed(&cluster);
    let names = std::fs::read_dir(cluster.bricks[1].root.join("d")).unwrap().count();
    assert_eq!(names, 80 + 40 - 7, "names are missing or came back");
}

#[tokio::test]
async fn two_healers_at_once() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let files = Files(&cluster.client.top);
    files.create("big", b"").await.unwrap();
    cluster.client.replicate.quiesce().await;
    cluster.down(1);
    files.write_at("big", 0, &vec![5; 3 << 20]).await.unwrap();
    for at in 0..20 {
        files.mkdir(&format!("d{at}")).await.unwrap();
        files.create(&format!("d{at}/f"), b"f").await.unwrap();
    }
    cluster.client.replicate.quiesce().await;
    cluster.up(1);
    let (one, other) = (cluster.set(), cluster.set());
    let (first, second) = (Progress::default(), Progress::default());
    let (a, b) = tokio::join!(
        index_sweep(&one, ChildSet::only(SubvolId(0)), &first),
        index_sweep(&other, ChildSet::all(2), &second)
    );
    a.unwrap();
    b.unwrap();
    heal(&cluster).await;
    assert_healed(&cluster);
}

/// If the healer asked for the file's lock, the client would have to release it, with a message to every brick.
#[tokio::test]
async fn a_file_that_its_client_works_on_is_left_alone_and_one_of_a_dead_client_is_not() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let dead = cluster.another_client();
    Files(&dead.top).create("orphan", b"orphan").await.unwrap();
    dead.connections.iter().for_each(|connection| connection.cut());
    Files(&cluster.client.top).create("busy", b"busy").await.unwrap();
    let is_dirty = |name| {
        let mark = xattr(&cluster.bricks[0].root.join(name), "trusted.afr.dirty");
        mark.is_some_and(|mark| mark.iter().any(|byte| *byte != 0))
    };
    assert!(is_dirty("orphan") && is_dirty("busy"));

    let (set, all, under_way) = (cluster.set(), ChildSet::all(2), UnderWay::default());
    cluster.healer[0].take_log();
    index_sweep_sparing(&set, all, Some(&under_way), &Progress::default()).await.unwrap();
    let log = cluster.healer[0].take_log();
    assert!(!log.contains(&"INODELK"), "{log:?}");
    assert!(is_dirty("orphan"), "that its client is dead is not known yet");

    tokio::time::sleep(Duration::from_millis(2100)).await;
    index_sweep_sparing(&set, all, Some(&under_way), &Progress::default()).await.unwrap();
    assert!(!is_dirty("orphan") && !is_dirty("busy"));
    assert_healed(&cluster);
}

#[tokio::test]
async fn a_file_that_is_written_without_a_pause_is_left_alone_unless_it_has_a_dead_clients_mark() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    let (dead, files) = (cluster.another_client(), Files(&cluster.client.top));
    Files(&dead.top).create("taken-over", b"image").await.unwrap();
    dead.connections.iter().for_each(|connection| connection.cut());
    files.create("busy", b"image").await.unwrap();
    let (set, under_way) = (cluster.set(), UnderWay::default());
    let write = async {
        loop {
            for name in ["busy", "taken-over"] {
                files.write_at(name, 0, b"I").await.unwrap();
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let look_twice = async {
        let gfid =
            |name| Gfid::from_slice(&xattr(&cluster.bricks[0].root.join(name), "trusted.gfid").unwrap()).unwrap();
        let dirty = BTreeSet::from([gfid("busy"), gfid("taken-over")]);
        assert_eq!(under_way.among(&set, dirty.clone()).await, dirty);
        tokio::time::sleep(Duration::from_millis(2100)).await;
        // A look may fall between two locks of the client.
        let mut spared = BTreeSet::new();
        for _ in 0..3 {
            spared.extend(under_way.among(&set, dirty.clone()).await);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(spared, BTreeSet::from([gfid("busy")]));
    };
    tokio::select! {
        () = write => {}
        () = look_twice => {}
    }
}

/// Only the marks on the root show that a new brick lacks everything.
#[tokio::test]
async fn a_client_works_in_old_directories_beside_a_new_brick() {
    if !crate::can_run() {
        return;
    }
    let mut cluster = Cluster::new(2);
    for dir in ["d", "e"] {
        Files(&cluster.client.top).mkdir(dir).await.unwrap();
        Files(&cluster.client.top).create(&format!("{dir}/old"), b"old").await.unwrap();
    }
    cluster.client.replicate.quiesce().await;
    cluster.bricks[1] = DirectoryBrick::new(1);
    let client = cluster.another_client();
    let files = Files(&client.top);
    for name in ["d/new", "d/next"] {
        files.create(name, b"new").await.unwrap();
    }
    files.rename("d/old", "d/renamed").await.unwrap();
    files.unlink("d/renamed").await.unwrap();
    files.link("e/old", "d/link").await.unwrap();
    client.replicate.quiesce().await;
    assert_eq!(std::fs::read_dir(cluster.bricks[0].root.join("d")).unwrap().count(), 3);
}

/// The sink drops the healer's lock with the connection, so a client that reaches only the sink can write there.
#[tokio::test]
async fn a_heal_does_not_write_to_a_sink_that_has_reconnected() {
    if !crate::can_run() {
        return;
    }
    for fops in 0.. {
        let cluster = Cluster::new(2);
        let files = Files(&cluster.client.top);
        files.create("f", b"old").await.unwrap();
        cluster.client.replicate.quiesce().await;
        cluster.down(1);
        files.write_at("f", 0, b"new").await.unwrap();
        cluster.client.replicate.quiesce().await;
        let gfid = files.stat("f").await.unwrap().gfid;
        let (sink, copy) = (Arc::clone(&cluster.healer[1]), cluster.bricks[1].root.join("f"));
        let (written, (done, mut is_done)) = (copy.clone(), oneshot::channel());
        cluster.healer[0].interpose(fops, async move {
            sink.cut();
            std::fs::write(written, "own").unwrap();
            sink.mend();
            done.send(()).unwrap();
        });
        let _ = mortar_heal::inode::heal(&cluster.set(), gfid, mortar_heal::entry::Scope::Changed).await;
        if is_done.try_recv().is_err() {
            break;
        }
        assert_eq!(std::fs::read_to_string(copy).unwrap(), "own", "after {fops} fops");
    }
}

#[tokio::test]
async fn the_heal_of_a_link_does_not_undo_an_earlier_time_that_is_set_meanwhile() {
    if !crate::can_run() {
        return;
    }
    for fops in 0..30 {
        let cluster = Cluster::new(2);
        let files = Files(&cluster.client.top);
        files.create("a", b"").await.unwrap();
        cluster.client.replicate.quiesce().await;
        cluster.down(1);
        files.link("a", "b").await.unwrap();
        cluster.client.replicate.quiesce().await;
        cluster.up(1);
        let bricks = [0, 1].map(|brick: usize| cluster.bricks[brick].connect() as Arc<dyn Fops>);
        let copies = bricks.clone();
        cluster.healer[1].interpose(fops, async move {
            for copy in &copies {
                Files(copy).set_mtime("a", 1000).await.unwrap();
            }
        });
        heal(&cluster).await;
        let (source, sink) = (Files(&bricks[0]).stat("b").await.unwrap(), Files(&bricks[1]).stat("b").await.unwrap());
        assert_eq!(sink.mtime, source.mtime, "after {fops} fops");
    }
}

#[tokio::test]
async fn a_write_beside_the_heal_of_a_capability_removes_it_from_all_copies() {
    if !crate::can_run() {
        return;
    }
    for fops in 0.. {
        let cluster = Cluster::new(2);
        let files = Files(&cluster.client.top);
        files.create("ping", b"old").await.unwrap();
        cluster.client.replicate.quiesce().await;
        cluster.down(1);
        files.setxattr("ping", keys::XATTR_CAPABILITY, &NET_RAW).await.unwrap();
        cluster.client.replicate.quiesce().await;
        cluster.up(1);
        if !heal_meets(&cluster, fops, |top| async move { Files(&top).write_at("ping", 0, b"new").await.unwrap() })
            .await
        {
            break;
        }
        assert_eq!(xattr(&cluster.bricks[1].root.join("ping"), keys::XATTR_CAPABILITY), None, "at fop {fops}");
    }
}

/// Heals brick 1, while another client makes a change before the healer's request number `fops` to it. Returns false if
/// there are fewer requests. Otherwise the copies must end up equal.
async fn heal_meets<F>(cluster: &Cluster, fops: usize, change: impl FnOnce(Arc<dyn Fops>) -> F + Send + 'static) -> bool
where
    F: Future<Output = ()> + Send,
{
    let (client, (begin, begun)) = (cluster.another_client(), oneshot::channel());
    let (end, ended) = oneshot::channel::<()>();
    let changer = tokio::spawn(async move {
        begun.await.ok()?;
        change(Arc::clone(&client.top)).await;
        client.replicate.quiesce().await;
        drop(end);
        Some(())
    });
    cluster.healer[1].interpose(fops, async move {
        begin.send(()).unwrap();
        // The change may have to wait for the healer's lock.
        let _ = tokio::time::timeout(Duration::from_millis(50), ended).await;
    });
    index_sweep(&cluster.set(), ChildSet::only(SubvolId(0)), &Progress::default()).await.unwrap();
    cluster.healer[1].interpose(usize::MAX, async {});
    let has_met = changer.await.unwrap().is_some();
    if has_met {
        heal(cluster).await;
        assert_healed(cluster);
    }
    has_met
}
