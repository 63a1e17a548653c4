//! Files that are found only through a link file.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use mortar_distribute::Options;
use mortar_logic::distribute::linkto;
use mortar_logic::shard::{PIECES, PIECES_NAME};
use mortar_types::fop::{Mkdir, Mknod, Unlink};
use mortar_types::open_flags::{O_EXCL, O_RDWR};
use mortar_types::{Context, Dict, FileType, Fops, Gfid, Outcome, Reply, Request, Upcall, UpcallSink, Value, keys};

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

/// A mount that dies in a rename leaves one, also where the name does not belong.
#[tokio::test]
async fn a_link_file_that_leads_nowhere_is_in_the_way_of_no_new_name() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    let linked = client.put(dir, "linked").await;
    let ways = ["link", "mkdir", "move", "create", "create-new"];
    let cases = ways.into_iter().cycle().zip(many(40)).flat_map(|case| [(case.clone(), 0), (case, 1)]);
    for ((way, name), at) in cases {
        let target = linkto::value(client.connections[1 - at].name());
        let xdata = Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())).with(keys::XATTR_DHT_LINKTO, target);
        let mode = FileType::Regular.mode_bits() | linkto::MODE;
        let link = Mknod { parent: dir, dev: 0, mode, umask: 0, name: name.clone().into(), xdata: Some(xdata) };
        client.connections[at].call(&client.ctx, link.into()).await.unwrap();
        let made = match way {
            "link" => client.link(linked, dir, &name).await.map(drop),
            "mkdir" => client.mkdir(dir, &name).await.map(drop),
            "move" => {
                client.mkdir(dir, "moved").await.unwrap();
                client.rename((dir, "moved"), (dir, &name)).await.map(drop)
            }
            "create" => client.create_with(dir, &name, O_RDWR).await.map(drop),
            _ => client.create_with(dir, &name, O_RDWR | O_EXCL).await.map(drop),
        };
        assert_eq!(made, Ok(()), "{way} {name} {at}");
        let is_dir = client.lookup(dir, &name).await.unwrap().stat.is_dir();
        let removed = if is_dir { client.rmdir(dir, &name).await } else { client.unlink(dir, &name).await };
        assert_eq!(removed.map(drop), Ok(()), "{way} {name} {at}");
        // Not every way meets the link file.
        let unlink = Unlink { parent: dir, name: name.into(), flags: 0, xdata: None };
        drop(client.connections[at].call(&client.ctx, unlink.into()).await);
    }
}

#[derive(Default)]
struct RecalledNames(Mutex<Vec<(Gfid, Bytes)>>);

impl UpcallSink for RecalledNames {
    fn upcall(&self, upcall: Upcall) {
        if let Upcall::Recall { what, .. } = upcall {
            self.0.lock().unwrap().extend(what.iter().filter_map(|it| Some((it.gfid, it.name.clone()?))));
        }
    }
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
    let heard = Arc::new(RecalledNames::default());
    client.fops.subscribe(Arc::clone(&heard) as _);
    assert!(client.list(dir).await.contains(&name));
    assert_eq!(*heard.0.lock().unwrap(), [(dir, name.clone().into())], "a cache may say that the name is missing");
    assert_eq!(client.content(dir, &name).await.unwrap(), "new");
    assert_eq!(volume.where_is(&format!("d/{name}")).1, [link]);
}

/// A file is made on another subvolume than its name's, after its link file.
#[tokio::test]
async fn a_lookup_does_not_take_the_link_file_of_a_file_that_is_being_made() {
    if !can_run() {
        return;
    }
    let leaving = Options { decommissioned: ["v-client-1".to_owned()].into(), ..Options::default() };
    for (options, free) in [(Options::default(), 3), (leaving, 50)] {
        let volume = Volume::new(2);
        let dir = volume.client().mkdir(Gfid::ROOT, "d").await.unwrap();
        volume.bricks[1].pretend_free(free);
        for (number, name) in many(64).into_iter().enumerate() {
            let (maker, looker, asked) = (volume.client_with(options.clone()), volume.client(), name.clone());
            maker.connections[0].interpose(number % 8, async move {
                let lookup = tokio::spawn(async move { looker.lookup(dir, &asked).await });
                // The lookup may wait for the maker.
                drop(tokio::time::timeout(Duration::from_millis(50), lookup).await);
            });
            maker.put(dir, &name).await;
            assert_eq!(volume.client().content(dir, &name).await.as_ref(), Ok(&name));
        }
        assert!(volume.census("d").values().any(|(_, links)| *links == 1));
    }
}

/// Lists files as a replica set does from a doubted copy that has missed the end of their moves.
struct StaleListing(Arc<dyn Fops>);

#[async_trait::async_trait]
impl Fops for StaleListing {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let mut reply = self.0.call(ctx, request).await?;
        if let Reply::ReaddirpReply(page) = &mut reply {
            for entry in page.entries.iter_mut().filter(|entry| entry.stat.is_regular()) {
                (entry.stat.gfid, entry.stat.mode) = (Gfid::NULL, entry.stat.mode & !0o7777 | linkto::MODE);
                entry.xdata = Some(Dict::new().with(keys::XATTR_DHT_LINKTO, linkto::value("v-client-0")));
            }
        }
        Ok(reply)
    }

    fn is_up(&self) -> bool {
        self.0.is_up()
    }

    fn name(&self) -> &str {
        self.0.name()
    }
}

#[tokio::test]
async fn a_copy_that_has_missed_a_move_hides_no_name() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    for name in many(16) {
        client.put(dir, &name).await;
    }
    assert!(many(16).iter().any(|name| volume.where_is(&format!("d/{name}")).0 == [1]));
    let mut subvolumes = client.layer.subvolumes();
    subvolumes[1] = Arc::new(StaleListing(Arc::clone(&subvolumes[1])));
    client.layer.reconfigure(subvolumes, client.layer.options());
    assert_eq!(client.list(dir).await.len(), 16);
}

#[tokio::test]
async fn a_removed_file_that_is_still_open_does_not_stand_in_for_its_link_file() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(1);
    let client = volume.client();
    let (gfid, _open) = client.create(Gfid::ROOT, "old").await.unwrap();
    client.unlink(Gfid::ROOT, "old").await.unwrap();
    let xdata = Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)).with(keys::INTERNAL_FOP, Value::str("yes"));
    let xdata = Some(xdata.with(keys::XATTR_DHT_LINKTO, linkto::value("v-client-1")));
    let mode = 0o100_000 | linkto::MODE;
    client.fop(Mknod { parent: Gfid::ROOT, dev: 0, mode, umask: 0, name: "new".into(), xdata }).await.unwrap();
    assert!(volume.bricks[0].is_link_file("new"));
}
