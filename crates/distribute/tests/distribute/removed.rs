//! An open file has lost its last name, and a brick of its replica set that missed the removal is back.

use std::sync::Arc;

use mortar_distribute::{Distribute, Options};
use mortar_fakes::local::DirectConnection;
use mortar_replicate::{self as replicate, Replicate};
use mortar_types::fop::{Lookup, Open};
use mortar_types::open_flags::{O_APPEND, O_RDWR};
use mortar_types::{Context, Fops, Gfid};

use crate::bricks::{Brick, Client};
use crate::can_run;

/// Two replica sets of two bricks.
fn client(bricks: &[Brick]) -> Client {
    let id = |at: usize| format!("v-client-{at}");
    let connections: Vec<Arc<DirectConnection>> =
        bricks.iter().enumerate().map(|(at, brick)| brick.connect(&id(at))).collect();
    let set = |set: usize| {
        let members = [2 * set, 2 * set + 1];
        let children = members.map(|at| Arc::clone(&connections[at]) as Arc<dyn Fops>).to_vec();
        let options = replicate::Options::new(format!("v-replicate-{set}"), members.map(id).to_vec());
        Replicate::new(options, children) as Arc<dyn Fops>
    };
    let layer = Distribute::new("v-dht", vec![set(0), set(1)], Options::default());
    Client { connections, fops: Arc::clone(&layer) as Arc<dyn Fops>, layer, ctx: Context::default() }
}

#[tokio::test]
async fn it_is_read_and_written_as_it_is_where_it_stayed_open() {
    if !can_run() {
        return;
    }
    let bricks: Vec<Brick> = (0..4).map(Brick::new).collect();
    let client = client(&bricks);
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    let gfid = client.put(dir, "old").await;
    let open = async |flags| (gfid, client.fop(Open { gfid, flags, xdata: None }).await.unwrap().fd);
    let (file, log) = (open(O_RDWR).await, open(O_RDWR | O_APPEND).await);
    let home = (0..4).find(|at| bricks[*at].root.join("d/old").exists()).unwrap();
    client.connections[home].cut();
    client.unlink(dir, "old").await.unwrap();
    client.write(file, 0, "new").await.unwrap();
    client.connections[home].mend();
    assert!(bricks[home].root.join("d/old").exists(), "nothing has healed it");
    client.write(log, 0, "er").await.unwrap();
    for open in [file, log] {
        assert_eq!(client.read(open).await.unwrap(), "newer");
    }
}

/// A mount opens a small file on the bricks only when necessary. By then the file may be removed, and another process
/// of the mount may have looked it up in vain.
#[tokio::test]
async fn a_removed_file_that_the_bricks_keep_can_be_opened_by_who_has_found_it() {
    if !can_run() {
        return;
    }
    let bricks: Vec<Brick> = (0..4).map(Brick::new).collect();
    let (writer, reader) = (client(&bricks), client(&bricks));
    let gfid = writer.put(Gfid::ROOT, "f").await;
    reader.lookup(Gfid::ROOT, "f").await.unwrap();
    let _keeps_it = writer.open(gfid).await.unwrap();
    writer.unlink(Gfid::ROOT, "f").await.unwrap();
    reader.fop(Lookup { gfid, parent: Gfid::NULL, flags: 0, name: "".into(), xdata: None }).await.unwrap_err();
    let fd = reader.open(gfid).await.unwrap();
    assert_eq!(reader.read((gfid, fd)).await.unwrap(), "f");
}
