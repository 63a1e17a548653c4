//! A client that has not been told of a new subvolume yet meets directories that are spread over it, too.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_client::getspec::{self, VolfileServer};
use mortar_rpc::Endpoint;
use mortar_rpc::server::{Connection, IncomingCall, Listener, Options, Program, Response, Server, Service, Session};
use mortar_types::fop::{Create, Lookup, Mkdir};
use mortar_types::{Along, Context, Dict, Gfid, Value, keys};
use mortar_wire::handshake::GetspecReply;
use mortar_wire::message::Message as _;
use mortar_wire::programs;
use mortar_wire::volfile::{Volfile, VolfileVolume};
use mortar_wire::xdr::Writer;
use parking_lot::Mutex;

use super::bricks::{Client, Local, volfile};

/// A volfile server that replies to requests but never announces a change.
#[derive(Clone)]
struct Silent(Arc<Mutex<Volfile>>);

impl Service for Silent {
    fn connected(&self, _connection: Arc<Connection>) -> Arc<dyn Session> {
        Arc::new(self.clone())
    }
}

#[async_trait]
impl Session for Silent {
    fn programs(&self) -> &[Program] {
        &[programs::GLUSTERD_HANDSHAKE, programs::PORTMAP]
    }

    async fn handle(&self, _call: IncomingCall) -> Response {
        let spec = self.0.lock().print().unwrap();
        let mut out = Writer::new();
        GetspecReply { op_ret: spec.len() as i32, op_errno: 0, spec, ..GetspecReply::default() }.encode(&mut out);
        Response::success(out.into_inner())
    }

    fn disconnected(&self) {}
}

impl Silent {
    /// A client that takes its volfile from here.
    async fn client(&self) -> (Client, Server) {
        let listener = Listener::bind_tcp("127.0.0.1:0".parse().unwrap()).unwrap();
        let endpoint = Endpoint::Address(listener.local_address().unwrap());
        let server = listener.serve(Arc::new(self.clone()), Options::default());
        let newest = self.0.lock().clone();
        let client = Client::new(&newest).await;
        let follows = VolfileServer::connect(getspec::GetspecOptions::new(vec![endpoint], "/v")).await.unwrap();
        tokio::spawn(Arc::clone(&client.switch).follow(follows));
        (client, server)
    }
}

/// A volfile that distributes over `bricks`.
fn spread(bricks: &[&Local]) -> Volfile {
    let mut spread = volfile(&bricks[..1], &[]);
    let clients = bricks.iter().enumerate().map(|(at, brick)| {
        let mut client = volfile(&[brick], &[]).volumes.remove(0);
        client.name = format!("v-client-{at}");
        client
    });
    let clients: Vec<VolfileVolume> = clients.collect();
    let names: Vec<String> = clients.iter().map(|client| client.name.clone()).collect();
    spread.volumes.splice(..1, clients);
    let distribute = spread.volumes.iter_mut().find(|volume| volume.kind == "cluster/distribute").unwrap();
    distribute.subvolumes = names;
    // How full the machine is must not decide where files go.
    distribute.options.extend(["min-free-disk", "min-free-inodes"].map(|key| (key.to_owned(), "0%".to_owned())));
    spread
}

fn new() -> Option<Dict> {
    Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())))
}

async fn create(client: &Client, parent: Gfid, name: &str) {
    let name = Bytes::copy_from_slice(name.as_bytes());
    let create = Create { parent, flags: 0o102, mode: 0o644, umask: 0, name, along: Along::NOTHING, xdata: new() };
    client.top.fop(&Context::default(), create).await.unwrap();
}

async fn find(client: &Client, parent: Gfid, name: &str) -> Gfid {
    let name = Bytes::copy_from_slice(name.as_bytes());
    let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None };
    client.top.fop(&Context::default(), lookup).await.unwrap().stat.gfid
}

fn files(brick: &Local) -> Vec<String> {
    let entries = std::fs::read_dir(brick.path().join("d")).unwrap().map(Result::unwrap);
    let files = entries.filter(|entry| entry.metadata().unwrap().len() > 0 || !is_link(&entry.path()));
    files.map(|entry| entry.file_name().into_string().unwrap()).collect()
}

fn is_link(path: &std::path::Path) -> bool {
    rustix::fs::lgetxattr(path, "trusted.glusterfs.dht.linkto", &mut [0_u8; 64][..]).is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_fetches_the_volfile_instead_of_taking_their_layouts_for_torn() {
    let Some([old, beside, added]) = Local::several() else { return };
    let glusterd = Silent(Arc::new(Mutex::new(spread(&[&old, &beside]))));
    let (client, _server) = glusterd.client().await;
    let grown = spread(&[&old, &beside, &added]);
    glusterd.0.lock().clone_from(&grown);
    let other = Client::new(&grown).await;
    let mkdir = Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0, name: "d".into(), xdata: new() };
    let dir = other.top.fop(&Context::default(), mkdir).await.unwrap().stat.gfid;
    let layout = || {
        let mut value = [0_u8; 16];
        rustix::fs::lgetxattr(old.path().join("d"), "trusted.glusterfs.dht", &mut value[..]).unwrap();
        value
    };
    let before = layout();
    assert_eq!(find(&client, Gfid::ROOT, "d").await, dir);
    for number in 0..16 {
        create(&client, dir, &format!("f{number}")).await;
    }
    assert_eq!(layout(), before);
    let found = [&old, &beside, &added].map(files);
    assert!(found.iter().all(|names| !names.is_empty()), "{found:?}");
}

/// If no newer volfile exists, the layout is healed for the subvolumes that the client has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_layout_that_is_torn_is_healed_when_the_volfile_is_the_newest() {
    let Some([old, beside, gone]) = Local::several() else { return };
    let both = Client::new(&spread(&[&old, &beside, &gone])).await;
    let mkdir = Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0, name: "d".into(), xdata: new() };
    let dir = both.top.fop(&Context::default(), mkdir).await.unwrap().stat.gfid;
    let glusterd = Silent(Arc::new(Mutex::new(spread(&[&old, &beside]))));
    let (client, _server) = glusterd.client().await;
    assert_eq!(find(&client, Gfid::ROOT, "d").await, dir);
    for number in 0..16 {
        create(&client, dir, &format!("f{number}")).await;
    }
    assert_eq!(files(&old).len() + files(&beside).len(), 16);
}
