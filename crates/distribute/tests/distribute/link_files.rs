//! Files that are found only through a link file.

use mortar_logic::shard::{PIECES, PIECES_NAME};
use mortar_types::fop::{Mkdir, Unlink};
use mortar_types::{Dict, Fops as _, Gfid, Value, keys};

use crate::bricks::{Volume, many};
use crate::can_run;

/// Makes a file with a link file in a directory. Returns its name and the brick of the link file.
async fn misplaced(volume: &Volume, dir: Gfid, path: &str) -> (String, usize) {
    let client = volume.client();
    for name in many(64) {
        client.put(dir, "new").await;
        client.rename((dir, "new"), (dir, &name)).await.unwrap();
        if let [link] = volume.where_is(&format!("{path}/{name}")).1[..] {
            return (name, link);
        }
    }
    panic!("all names belong to one subvolume");
}

/// The removal of bricks renumbers the subvolumes that follow them.
#[tokio::test]
async fn a_link_file_with_a_former_target_is_never_missing_while_it_is_corrected() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let dir = volume.client().mkdir(Gfid::ROOT, "d").await.unwrap();
    let (name, link) = misplaced(&volume, dir, "d").await;
    let (brick, path, client) = (&volume.bricks[link], format!("d/{name}"), volume.client());
    let right = brick.xattr(&path, keys::XATTR_DHT_LINKTO);
    brick.set_xattr(&path, keys::XATTR_DHT_LINKTO, b"v-client-2\0");
    client.lookup(dir, &name).await.unwrap();
    assert_eq!(brick.xattr(&path, keys::XATTR_DHT_LINKTO), right);
    assert!(!client.logs()[link].contains(&"UNLINK"), "{:?}", client.logs());
}

#[tokio::test]
async fn a_piece_of_a_sharded_file_is_found_without_its_link_file() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let (client, xdata) = (volume.client(), Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(PIECES))));
    client.fop(Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0, name: PIECES_NAME.into(), xdata }).await.unwrap();
    let (name, link) = misplaced(&volume, PIECES, PIECES_NAME).await;
    let unlink = Unlink { parent: PIECES, name: name.clone().into(), flags: 0, xdata: None };
    client.connections[link].call(&client.ctx, unlink.into()).await.unwrap();
    assert_eq!(volume.client().content(PIECES, &name).await.unwrap(), "new");
}

/// A power cut can keep the removal of a link file, and undo that of the file.
#[tokio::test]
async fn a_listed_file_is_found_and_gets_its_link_file_back() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    let (name, link) = misplaced(&volume, dir, "d").await;
    let unlink = Unlink { parent: dir, name: name.clone().into(), flags: 0, xdata: None };
    client.connections[link].call(&client.ctx, unlink.into()).await.unwrap();
    assert!(client.list(dir).await.contains(&name));
    assert_eq!(client.content(dir, &name).await.unwrap(), "new");
    assert_eq!(volume.where_is(&format!("d/{name}")).1, [link]);
}
