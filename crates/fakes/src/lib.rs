//! Bricks for tests of layers: in memory, with faults, and over temporary directories ([`local`]).
//!
//! A [`Brick`] has its [`disk`] in memory, under the lock layer of real bricks; each client has its own [`Connection`] to
//! it, because locks and upcalls belong to one. Nothing here is for production.
#![forbid(unsafe_code)]

mod connection;
pub mod disk;
pub mod local;
pub mod rng;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use mortar_brick::locks::Locks;
use mortar_brick::server::LeadRole;
use mortar_logic::locks::Config;
use mortar_types::fop::Fsyncdir;
use mortar_types::{ClientId, Context, Dict, Errno, Fd, FopKind, Fops, Gfid, Request, Upcall, Value, keys};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use connection::Connection;
use disk::{Disk, Node};
use rng::Rng;

/// The op-version that clients of GlusterFS 10 announce.
const OP_VERSION: u32 = 100_000;

/// What a fault plan says to one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Go on.
    None,
    /// Refuse with this errno, doing nothing.
    Fail(Errno),
    /// The brick dies before it does anything.
    Die,
    /// The brick performs the request and dies before it answers.
    DieAfter,
    /// The brick performs the request and answers with this errno, as after a failed step of a sequence.
    FailAfter(Errno),
}

/// One request as it arrived.
#[derive(Clone, Debug)]
pub struct Call {
    pub client: ClientId,
    pub request: Request,
}

type Plan = Box<dyn FnMut(&Call) -> Fault + Send>;
type Delay = Box<dyn FnMut() -> std::time::Duration + Send>;

/// A brick: one copy of the tree.
pub struct Brick {
    name: String,
    disk: Arc<Disk>,
    state: Mutex<BrickState>,
    next_client: AtomicU64,
}

struct BrickState {
    /// `None` while the brick is down.
    process: Option<Process>,
    /// Whether the brick acts as one of Mortar's, which take compounds.
    compounds: bool,
    /// The gfid that the brick reports for the directory that its clients mount.
    root_gfid: Gfid,
    /// When its clients found it silent.
    silent: Option<tokio::time::Instant>,
    /// The lead, which makes changes on all copies for clients.
    set: Option<Arc<LeadRole>>,
    connections: Vec<Arc<Connection>>,
    log: Vec<Call>,
    /// Every inode that a request has named, since locks may outlive it.
    named: BTreeSet<Gfid>,
    plan: Option<Plan>,
    delay: Option<Delay>,
}

/// The state that is lost with the brick's process.
struct Process {
    locks: Arc<Locks>,
    /// Calls under way end when it is dropped.
    alive: watch::Sender<()>,
}

impl Process {
    fn start(brick: &str, disk: &Arc<Disk>) -> Self {
        let disk = Arc::clone(disk) as Arc<dyn Fops>;
        Self { locks: Locks::new(disk, format!("host:/{brick}"), &Config::default()), alive: watch::Sender::new(()) }
    }

    fn admit(&self, connection: &Arc<Connection>) {
        self.locks.connect(connection.client, OP_VERSION, connection.relay());
    }
}

impl Brick {
    /// An empty brick that is up. `name` is what its connections are called (`v-client-0`).
    pub fn new(name: impl Into<String>) -> Arc<Self> {
        let name = name.into();
        let disk = Disk::new(name.clone(), Rng::new(0), false, false);
        let state = BrickState {
            process: Some(Process::start(&name, &disk)),
            compounds: false,
            root_gfid: Gfid::ROOT,
            silent: None,
            set: None,
            connections: Vec::new(),
            log: Vec::new(),
            named: BTreeSet::new(),
            plan: None,
            delay: None,
        };
        Arc::new(Self { name, disk, state: Mutex::new(state), next_client: AtomicU64::new(1) })
    }

    /// A connection of a new client.
    pub fn connect(self: &Arc<Self>) -> Arc<Connection> {
        let client = ClientId(self.next_client.fetch_add(1, Ordering::Relaxed));
        let connection = Connection::new(Arc::clone(self), client);
        let mut state = self.state.lock();
        if let Some(process) = &state.process {
            process.admit(&connection);
        }
        state.connections.push(Arc::clone(&connection));
        connection
    }

    /// Makes `set` the lead of this brick: it gets the changes that clients send to the lead.
    pub fn lead(&self, set: Arc<dyn Fops>) {
        self.state.lock().set = Some(Arc::new(LeadRole::new(set)));
    }

    /// Stops or starts the brick. Stopping drops all locks; running and later calls fail with ENOTCONN. The clients'
    /// files are open again as soon as the brick is back.
    pub fn set_up(&self, up: bool) {
        let connections = {
            let mut state = self.state.lock();
            if state.process.is_some() == up {
                return;
            }
            state.process = up.then(|| Process::start(&self.name, &self.disk));
            if let Some(process) = &state.process {
                state.connections.iter().for_each(|connection| process.admit(connection));
            }
            state.connections.clone()
        };
        for connection in connections {
            connection.tell(if up { Upcall::Up } else { Upcall::Down });
        }
    }

    /// Makes the brick act as one of Mortar's, which take compounds, or as one of GlusterFS's (the default).
    pub fn set_compounds(&self, takes: bool) {
        self.state.lock().compounds = takes;
    }

    /// Reports to clients that they mount a subdirectory with this gfid. Requests are not translated.
    pub fn set_root_gfid(&self, gfid: Gfid) {
        self.state.lock().root_gfid = gfid;
    }

    /// Makes the connections report that the brick was silent just now.
    pub fn was_silent(&self) {
        self.state.lock().silent = Some(tokio::time::Instant::now());
    }

    /// Gives the brick an empty disk, which doubts no other brick.
    pub fn exchange(&self) {
        self.disk.exchange(&[]);
    }

    /// Loses what was not synced, as a power cut does to file contents.
    pub fn lose_unsynced(&self) {
        self.disk.lose_unsynced();
    }

    /// Asks `plan` about every request from now on.
    pub fn set_plan(&self, plan: impl FnMut(&Call) -> Fault + Send + 'static) {
        self.state.lock().plan = Some(Box::new(plan));
    }

    pub fn clear_plan(&self) {
        self.state.lock().plan = None;
    }

    /// Sets a function that gives the delay of each request, which applies in both directions.
    pub fn set_delay(&self, delay: impl FnMut() -> std::time::Duration + Send + 'static) {
        self.state.lock().delay = Some(Box::new(delay));
    }

    /// The requests since the last call.
    pub fn take_log(&self) -> Vec<Call> {
        std::mem::take(&mut self.state.lock().log)
    }

    /// The kinds of the requests since the last call.
    pub fn take_kinds(&self) -> Vec<FopKind> {
        self.take_log().iter().map(|call| call.request.kind()).collect()
    }

    /// A copy of an inode.
    pub fn node(&self, gfid: Gfid) -> Option<Node> {
        self.disk.tree().get(gfid).ok().cloned()
    }

    /// The inode at a path of names from the root.
    pub fn at(&self, path: &[&str]) -> Option<Node> {
        let tree = self.disk.tree();
        let mut node = tree.get(Gfid::ROOT).ok()?;
        for name in path {
            node = tree.get(*node.entries.get(name.as_bytes())?).ok()?;
        }
        Some(node.clone())
    }

    /// How often an inode is open.
    pub fn open_count(&self, gfid: Gfid) -> u64 {
        self.disk.open_count(gfid)
    }

    /// A 12-byte counter value in hex words as `getfattr -e hex` users write them; `None` when the key is not there.
    pub fn counter(&self, path: &[&str], key: &str) -> Option<String> {
        let value = self.at(path)?.xattrs.get(key)?.clone();
        let words: Vec<String> =
            value.chunks(4).map(|word| word.iter().map(|byte| format!("{byte:02x}")).collect::<String>()).collect();
        Some(words.join(" "))
    }

    /// Sets an xattr directly, without any client.
    pub fn plant_xattr(&self, gfid: Gfid, key: &str, value: impl Into<Bytes>) {
        self.disk.plant_xattr(gfid, key, value);
    }

    /// How many locks are held or waited for, over all inodes.
    pub fn locks_count(&self) -> usize {
        let state = self.state.lock();
        let Some(process) = &state.process else { return 0 };
        state.named.iter().map(|gfid| count_locks(&process.locks, *gfid)).sum()
    }

    /// Names in the index of a directory's changes (`indices/entry-changes`).
    pub fn indexed_names(&self, gfid: Gfid) -> Vec<Bytes> {
        self.disk.tree().changes.get(&gfid).map(|names| names.iter().cloned().collect()).unwrap_or_default()
    }
}

/// Counts the locks on an inode by asking as a client does. It uses FSYNCDIR, which the disk answers immediately for
/// any inode, even a removed one.
fn count_locks(locks: &Locks, gfid: Gfid) -> usize {
    const COUNTS: [&str; 3] = [keys::INODELK_COUNT, keys::ENTRYLK_COUNT, keys::POSIXLK_COUNT];
    let asked = COUNTS.into_iter().fold(Dict::new(), |dict, key| dict.with(key, Value::Int(1)));
    let question = Fsyncdir { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: Some(asked) };
    let answer =
        locks.call(&Context::default(), question.into()).now_or_never().expect("a disk in memory does not wait");
    let counts = answer.expect("a directory is synced").xdata_mut().take().expect("counts were asked for");
    COUNTS.iter().map(|key| counts.get_i64(key).expect("a count") as usize).sum()
}
