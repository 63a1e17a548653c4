//! The split-brain of a sharded file ends with one brick's version of all of it.

use std::num::NonZeroU64;
use std::sync::Arc;

use mortar_heal::resolve::{Failure, Target, settle, sharded};
use mortar_heal::sweep::{Progress, index_sweep};
use mortar_logic::heal::Resolve;
use mortar_set::SetLayer as _;
use mortar_shard::{Options, Shard};
use mortar_types::{ChildSet, Fops, Gfid, SubvolId};
use mortar_volume::utime::Utime;

use crate::bricks::{Client, Cluster};
use crate::files::Files;
use crate::scenarios::heal;

fn with_shards(client: &Client) -> Arc<dyn Fops> {
    let options =
        Options { name: "v-shard".to_owned(), block_bytes: NonZeroU64::MIN, is_subdir: false, new_gfid: Gfid::random };
    Utime::new("v-utime", false, Shard::new(options, Arc::clone(&client.replicate) as Arc<dyn Fops>, None))
}

/// Writes the letters of `text` to their places in a file, without the brick `away`. A piece has one byte.
async fn write(cluster: &Cluster, away: Option<usize>, name: &str, text: &str) {
    let client = cluster.another_client();
    away.inspect(|away| client.connections[*away].cut());
    let files = Files(&with_shards(&client));
    if files.stat(name).await.is_err() {
        files.create(name, b"").await.unwrap();
    }
    for (offset, letter) in (0..).zip(text.bytes()).filter(|(_, letter)| *letter != b' ') {
        files.write_at(name, offset, &[letter]).await.unwrap();
    }
    client.replicate.quiesce().await;
}

/// A file `f` has `---`. Then each brick alone takes writes to `name`, and a healer does what it can.
async fn diverge(name: &str, texts: [&str; 2]) -> Cluster {
    let cluster = Cluster::new(2);
    write(&cluster, None, "f", "---").await;
    write(&cluster, Some(1), name, texts[0]).await;
    write(&cluster, Some(0), name, texts[1]).await;
    index_sweep(&cluster.set(), ChildSet::all(2), &Progress::default()).await.unwrap();
    cluster
}

async fn assert_healed_to(cluster: &Cluster, name: &str, text: &str, pieces: usize) {
    heal(cluster).await;
    for (at, brick) in cluster.bricks.iter().enumerate() {
        let client = cluster.another_client();
        client.connections[1 - at].cut();
        assert_eq!(Files(&with_shards(&client)).read(name).await.unwrap(), text);
        assert_eq!(std::fs::read_dir(brick.root.join(".shard")).unwrap().count(), pieces);
    }
}

#[tokio::test]
async fn one_command_or_the_policy_keeps_one_version_of_all_pieces() {
    if !crate::can_run() {
        return;
    }
    for (texts, rule, kept, is_policy) in [
        (["aa a", "b bbb"], Resolve::Child(SubvolId(0)), "aa-a", false),
        (["a", "bb b"], Resolve::Child(SubvolId(0)), "a--", false),
        (["aa aa", "b bb"], Resolve::Mtime, "b-bb", false),
        (["aa aa", "b bb"], Resolve::Mtime, "b-bb", true),
        ([" a aa", "  bb"], Resolve::Size, "-a-aa", false),
        ([" aa", " bb"], Resolve::Mtime, "-bb", false),
    ] {
        let cluster = diverge("f", texts).await;
        if is_policy {
            index_sweep(&cluster.set().with_policy(rule), ChildSet::all(2), &Progress::default()).await.unwrap();
        } else {
            let settled = settle(&cluster.set(), &Target::Path("/f".into()), rule).await.unwrap();
            assert_eq!(settled.outcome, Ok(()), "{texts:?}");
        }
        assert_healed_to(&cluster, "f", kept, kept.len() - 1).await;
    }
}

#[tokio::test]
async fn a_file_of_one_piece_gets_contents_and_size_from_the_same_copy() {
    if !crate::can_run() {
        return;
    }
    let cluster = Cluster::new(2);
    write(&cluster, None, "f", "-").await;
    for away in [0, 1] {
        let client = cluster.another_client();
        client.connections[away].cut();
        Files(&with_shards(&client)).truncate("f", 0).await.unwrap();
        client.replicate.quiesce().await;
    }
    write(&cluster, Some(1), "f", "b").await;
    let settled = settle(&cluster.set(), &Target::Path("/f".into()), Resolve::Size).await.unwrap();
    assert_eq!(settled.outcome, Ok(()));
    heal(&cluster).await;
    let client = cluster.another_client();
    client.connections[0].cut();
    assert_eq!(Files(&with_shards(&client)).read("f").await.unwrap(), "b");
}

#[tokio::test]
async fn of_two_files_with_one_name_the_loser_leaves_no_pieces() {
    if !crate::can_run() {
        return;
    }
    let cluster = diverge("g", ["aaa", "bbbb"]).await;
    let settle = async |rule| sharded::settle(&[cluster.set().with_policy(rule)], &Target::Path("/g".into())).await;
    assert_eq!(settle(Resolve::Leave).await.unwrap().outcome, Err(Failure::PiecesLeft("v-replicate-0".to_owned())));
    assert_eq!(settle(Resolve::Size).await.unwrap().outcome, Ok(()));
    assert_healed_to(&cluster, "g", "bbbb", 2 + 3).await;
}

#[tokio::test]
async fn a_script_may_name_one_piece_after_the_other() {
    if !crate::can_run() {
        return;
    }
    let cluster = diverge("f", ["aaaaa", "bbb"]).await;
    let base = Files(&cluster.client.top).stat("f").await.unwrap().gfid;
    let settle = async |rule, index| {
        let piece = Target::Path(format!("/.shard/{base}.{index}").into());
        sharded::settle(&[cluster.set().with_policy(rule)], &piece).await.unwrap().outcome
    };
    assert!(settle(Resolve::Leave, 1).await.is_err(), "the command names a brick of another set");
    for index in 1..5 {
        assert_eq!(settle(Resolve::Mtime, index).await, Ok(()));
    }
    assert_healed_to(&cluster, "f", "bbb", 2).await;
}
