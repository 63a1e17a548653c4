//! While the copies of a set may be split, a reader repairs nothing, and still sees each file once.

use std::sync::Arc;

use async_trait::async_trait;
use mortar_distribute::Options;
use mortar_fakes::local::DirectConnection;
use mortar_types::fop::Rename;
use mortar_types::{Context, Errno, Fops, Gfid, Outcome, Reply, Request, keys};

use crate::bricks::{Client, Volume, many};
use crate::can_run;

const ROOT: Gfid = Gfid::ROOT;

/// Two replicas without a witness, of which one is out of reach.
struct Lone(Arc<DirectConnection>);

#[async_trait]
impl Fops for Lone {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        self.0.call(ctx, request).await
    }

    fn may_be_split(&self) -> bool {
        true
    }

    fn name(&self) -> &str {
        self.0.name()
    }
}

fn lone_client(volume: &Volume) -> Client {
    volume.client_over(Options::default(), |connection| Arc::new(Lone(connection)))
}

/// A client loses either subvolume at each step of a rename over a file on the other one.
#[tokio::test]
async fn an_interrupted_rename_looks_finished_and_is_left_to_the_next_change() {
    if !can_run() {
        return;
    }
    let (volume, mut hidden) = (Volume::new(2), 0);
    for case in 0..32 {
        let (client, reader, folder) = (volume.client(), lone_client(&volume), format!("d{case}"));
        let dir = client.mkdir(ROOT, &folder).await.unwrap();
        let files = |name: &str| volume.where_is(&format!("{folder}/{name}")).0;
        for name in many(12) {
            client.put(dir, &name).await;
        }
        let [old, new] = [0, 1].map(|at| many(12).into_iter().find(|name| files(name) == [at]).unwrap());
        client.connections[usize::from(case & 1 == 1)].cut_after(case / 2);
        let _ = client.rename((dir, &old), (dir, &new)).await;
        client.connections.iter().for_each(|connection| connection.cut());

        let before = volume.census(&folder);
        let is_made = reader.content(dir, &new).await.unwrap() == old;
        assert_eq!(reader.list(dir).await.contains(&old), !is_made, "case {case}");
        assert_eq!(reader.lookup(dir, &old).await.is_ok(), !is_made, "case {case}");
        assert_eq!(volume.census(&folder), before, "case {case}");
        hidden += usize::from(is_made && !files(&old).is_empty());

        reader.unlink(dir, &new).await.unwrap();
        let listed = volume.client().list(dir).await;
        assert_eq!((listed.contains(&old), listed.contains(&new)), (!is_made, false), "case {case}");
    }
    assert!(hidden > 0, "no rename has left both names");
}

#[tokio::test]
async fn a_directory_whose_rename_was_interrupted_is_found_under_one_name() {
    if !can_run() {
        return;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let mut on_first = Vec::new();
    for name in many(16) {
        client.mkdir(ROOT, &name).await.unwrap();
        on_first.extend(volume.bricks[0].xattr(&name, keys::XATTR_DHT_MDS).map(|_| name.clone()));
        client.rmdir(ROOT, &name).await.unwrap();
    }
    let (old, new) = (&on_first[0], &on_first[1]);
    let dir = client.mkdir(ROOT, old).await.unwrap();
    let (old_name, new_name) = (old.clone().into(), new.clone().into());
    let rename = Rename { old_parent: ROOT, new_parent: ROOT, old_name, new_name, xdata: None };
    (&*client.connections[0] as &dyn Fops).fop(&client.ctx, rename).await.unwrap();

    let options = Options { lookup_optimize: false, ..Options::default() };
    let reader = volume.client_over(options, |connection| Arc::new(Lone(connection)));
    assert_eq!(reader.lookup(ROOT, old).await.unwrap_err().errno, Errno::ENOENT);
    assert_eq!(reader.lookup(ROOT, new).await.unwrap().stat.gfid, dir);
    assert!(volume.bricks[1].mode(old).is_some(), "the reader has finished the rename");
}
