//! A replica set of real bricks in temporary directories, with a client and a healer.

use std::sync::Arc;

use mortar_heal::ReplicaSet;
use mortar_logic::heal::Resolve;
use mortar_logic::heal::blocks::Algorithm;
use mortar_logic::replicate::changelog::{Changelog, Keys};
use mortar_replicate::{self as replicate, Replicate};
use mortar_types::fop::{Xattrop, XattropOp};
use mortar_types::{Context, Fops, Gfid, Pid, SubvolId, SubvolMap};
use mortar_volume::pace::Slots;
use mortar_volume::utime::Utime;

use mortar_fakes::local::{DirectConnection, DirectoryBrick, VOLUME_ID};

/// A replica set of empty bricks, one client on it, and a healer's own connections.
pub(crate) struct Cluster {
    pub(crate) bricks: Vec<DirectoryBrick>,
    pub(crate) client: Client,
    pub(crate) healer: Vec<Arc<DirectConnection>>,
    /// The number of arbiters, which are the last children.
    pub(crate) arbiters: usize,
    volume: String,
    volume_id: Gfid,
    /// An earlier cluster whose temporary directories this one still uses.
    _before: Option<Box<Self>>,
}

/// A client's stack over its own connections.
pub(crate) struct Client {
    pub(crate) connections: Vec<Arc<DirectConnection>>,
    pub(crate) replicate: Arc<Replicate>,
    pub(crate) top: Arc<dyn Fops>,
}

impl Cluster {
    pub(crate) fn new(count: usize) -> Self {
        Self::over("v", VOLUME_ID, (0..count).map(DirectoryBrick::new).collect())
    }

    pub(crate) fn over(volume: &str, volume_id: Gfid, bricks: Vec<DirectoryBrick>) -> Self {
        let client = Client::new(volume, &bricks);
        let healer = bricks.iter().map(DirectoryBrick::connect).collect();
        Self { bricks, client, healer, arbiters: 0, volume: volume.to_owned(), volume_id, _before: None }
    }

    /// Keeps the directories of another cluster, of which this one has bricks.
    pub(crate) fn keeping(self, before: Self) -> Self {
        Self { _before: Some(Box::new(before)), ..self }
    }

    /// Accuses a brick of lacking everything, on the witness's root, as the pool does for a new brick.
    pub(crate) async fn accuse(&self, witness: usize, accused: usize) {
        let mut pending = SubvolMap::filled(self.bricks.len(), Changelog::CLEAN);
        pending[SubvolId(accused)] = Changelog([1; 3]);
        let dict = Some(self.set().keys.xattrop(&pending, Changelog::CLEAN));
        let request = Xattrop { gfid: Gfid::ROOT, op: XattropOp::AddArray, dict, xdata: None };
        let healer = Context::internal(Pid::SELF_HEAL_DAEMON);
        let marked = Fops::call(&*self.healer[witness], &healer, request.into()).await;
        marked.expect("takes the mark");
    }

    pub(crate) fn another_client(&self) -> Client {
        Client::new(&self.volume, &self.bricks)
    }

    /// What a heal works on, over the healer's connections.
    pub(crate) fn set(&self) -> ReplicaSet {
        self.set_over(&self.healer)
    }

    pub(crate) fn set_over(&self, connections: &[Arc<DirectConnection>]) -> ReplicaSet {
        let children: Vec<Arc<dyn Fops>> =
            connections.iter().map(|connection| Arc::clone(connection) as Arc<dyn Fops>).collect();
        ReplicaSet {
            name: format!("{}-replicate-0", self.volume),
            keys: Keys::new(brick_ids(&self.volume, self.bricks.len())),
            children: children.into(),
            volume_id: self.volume_id.0,
            arbiter: (self.arbiters > 0).then(|| SubvolId(self.bricks.len() - 1)),
            quorum: (self.bricks.len() > 2).then(|| self.bricks.len() / 2 + 1),
            is_witnessed: false,
            granular: true,
            algorithm: Algorithm::Auto,
            policy: Resolve::Leave,
            returned: Arc::default(),
            newcomers: Arc::default(),
            slots: Slots::unthrottled(),
        }
    }

    /// Takes one brick away from the client.
    pub(crate) fn down(&self, brick: usize) {
        self.client.connections[brick].cut();
    }

    pub(crate) fn up(&self, brick: usize) {
        self.client.connections[brick].mend();
    }
}

impl Client {
    fn new(volume: &str, bricks: &[DirectoryBrick]) -> Self {
        let connections: Vec<_> = bricks.iter().map(DirectoryBrick::connect).collect();
        let children = connections.iter().map(|connection| Arc::clone(connection) as Arc<dyn Fops>).collect();
        let mut options = replicate::Options::new(format!("{volume}-replicate-0"), brick_ids(volume, bricks.len()));
        options.granular_entry_heal = true;
        let replicate = Replicate::new(options, children);
        let top = Utime::new(format!("{volume}-utime"), false, Arc::clone(&replicate) as Arc<dyn Fops>);
        Self { connections, replicate, top }
    }
}

fn brick_ids(volume: &str, count: usize) -> Vec<String> {
    (0..count).map(|at| format!("{volume}-client-{at}")).collect()
}
