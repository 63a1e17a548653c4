//! Mounts of the volume and of a subdirectory wait for locks in one order. With two orders, each could hold what the
//! other waits for.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use mortar_distribute::{Distribute, Options};
use mortar_types::fop::{EntrylkCmd, LockCmd, LockType};
use mortar_types::{Abilities, Context, Errno, Fops, Gfid, LkOwner, Outcome, Reply, Request, UpcallSink};
use parking_lot::Mutex;

use crate::bricks::{Client, Volume, many};
use crate::can_run;

/// For each lock owner, the directories whose layout or names it has waited for, in order.
type Waits = Arc<Mutex<BTreeMap<LkOwner, Vec<Gfid>>>>;

/// A subvolume on which every lock must be waited for.
struct Contended {
    inner: Arc<dyn Fops>,
    /// The volume's gfid of the mounted directory. It is only reported: requests are not translated.
    root: Gfid,
    waits: Waits,
}

#[async_trait]
impl Fops for Contended {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let lock = match &request {
            Request::Inodelk(lock) if lock.kind != LockType::Unlock => {
                Some((lock.gfid, &lock.domain, lock.cmd == LockCmd::SetWait))
            }
            Request::Entrylk(lock) if lock.cmd != EntrylkCmd::Unlock => {
                Some((lock.gfid, &lock.domain, lock.cmd == EntrylkCmd::Lock))
            }
            _ => None,
        };
        match lock {
            Some((_, _, false)) => return Err(Errno::EAGAIN.into()),
            Some((gfid, domain, true)) if domain == "dht.layout.heal" || domain == "dht.entry.sync" => {
                self.waits.lock().entry(ctx.lk_owner.clone()).or_default().push(gfid);
            }
            _ => {}
        }
        self.inner.call(ctx, request).await
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.inner.subscribe(sink);
    }

    fn is_up(&self) -> bool {
        self.inner.is_up()
    }

    fn abilities(&self) -> Abilities {
        Abilities { root_gfid: self.root, ..Abilities::NONE }
    }

    fn name(&self) -> &str {
        self.inner.name()
    }
}

fn mount(volume: &Volume, root: Gfid, waits: &Waits) -> Client {
    let connections: Vec<_> =
        volume.bricks.iter().enumerate().map(|(at, brick)| brick.connect(&format!("v-client-{at}"))).collect();
    let subvolumes = connections.iter().map(|connection| {
        let inner = Arc::clone(connection) as Arc<dyn Fops>;
        Arc::new(Contended { inner, root, waits: Arc::clone(waits) }) as Arc<dyn Fops>
    });
    let layer = Distribute::new("v-dht", subvolumes.collect(), Options::default());
    Client { connections, fops: Arc::clone(&layer) as Arc<dyn Fops>, layer, ctx: Context::default() }
}

/// A free name that belongs on the first subvolume. `prefix` is the directory's path, with its slash.
async fn name_on_first(volume: &Volume, client: &Client, dir: Gfid, prefix: &str) -> String {
    for name in many(64) {
        client.put(dir, &name).await;
        let (real, _) = volume.where_is(&format!("{prefix}{name}"));
        client.unlink(dir, &name).await.unwrap();
        if real == [0] {
            return name;
        }
    }
    panic!("no name belongs on the first subvolume");
}

#[tokio::test]
async fn a_mount_of_a_subdirectory_waits_in_the_order_of_the_volumes_gfids() {
    if !can_run() {
        return;
    }
    for (root, is_root_first) in [(Gfid::ROOT, true), (Gfid([0xff; 16]), false)] {
        let (volume, waits) = (Volume::new(2), Waits::default());
        let client = mount(&volume, root, &waits);
        let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
        // Gfids decide the order only among the locks of one subvolume.
        let outer = name_on_first(&volume, &client, Gfid::ROOT, "").await;
        let inner = name_on_first(&volume, &client, dir, "d/").await;
        client.mkdir(Gfid::ROOT, &outer).await.unwrap();
        let (outer, inner) = ((Gfid::ROOT, &outer[..]), (dir, &inner[..]));
        let (first, second) = if is_root_first { (Gfid::ROOT, dir) } else { (dir, Gfid::ROOT) };
        for (old, new) in [(outer, inner), (inner, outer)] {
            client.rename(old, new).await.unwrap();
            let mut orders: Vec<Vec<Gfid>> = std::mem::take(&mut *waits.lock()).into_values().collect();
            orders.retain(|order| order.contains(&first) && order.contains(&second));
            assert_eq!(orders, [[first, first, second, second]], "the layout and the name of each directory");
        }
    }
}
