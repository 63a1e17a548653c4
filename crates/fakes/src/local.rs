//! Real bricks of this process, in temporary directories, and connections to them. A connection logs its fops and can
//! be cut, immediately or after a number of fops.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use async_trait::async_trait;
use futures::future::BoxFuture;
use mortar_brick::locks::Locks;
use mortar_brick::server::perform_all;
use mortar_brick::store::{Store, StoreOptions};
use mortar_types::fop::StatfsReply;
use mortar_types::{
    Abilities, ClientId, Context, Errno, FopKind, Fops, Gfid, Outcome, Reply, Request, Statvfs, Upcall, UpcallSink,
    keys,
};
use parking_lot::Mutex;

pub const VOLUME_ID: Gfid =
    Gfid([0x4e, 0x63, 0xd1, 0xed, 0x60, 0x9e, 0x42, 0x5d, 0xaa, 0xec, 0xf6, 0x8c, 0xff, 0x7c, 0x60, 0x74]);

/// A store with locks, as a brick process has them.
pub struct DirectoryBrick {
    pub root: PathBuf,
    name: String,
    locks: Arc<Locks>,
    _dir: Option<tempfile::TempDir>,
}

impl DirectoryBrick {
    /// An empty brick.
    pub fn new(at: usize) -> Self {
        let (dir, root) = empty_brick(VOLUME_ID);
        Self { _dir: Some(dir), ..Self::open(&root, at, VOLUME_ID) }
    }

    /// A directory that is a brick already.
    pub fn open(root: &Path, at: usize, volume_id: Gfid) -> Self {
        let (root, name, locks) = (root.to_owned(), format!("v-client-{at}"), locks_over(root, at, volume_id));
        Self { root, name, locks, _dir: None }
    }

    pub fn connect(&self) -> Arc<DirectConnection> {
        DirectConnection::new(&self.name, &self.locks, &PretendedSpace::default())
    }
}

static CLIENTS: AtomicU64 = AtomicU64::new(1);

/// What STATFS answers instead of the truth.
pub type PretendedSpace = Arc<Mutex<Option<Statvfs>>>;

/// The layers of a brick process over the directory `root`, of the node numbered `at`.
pub fn locks_over(root: &Path, at: usize, volume_id: Gfid) -> Arc<Locks> {
    Locks::new(
        store_in(root, at, volume_id),
        format!("host:{}", root.display()),
        &mortar_logic::locks::Config::default(),
    )
}

/// The store below [`locks_over`].
pub fn store_in(root: &Path, at: usize, volume_id: Gfid) -> Arc<Store> {
    let mut options = StoreOptions::new(root, volume_id);
    options.node_uuid = Some(Gfid([at as u8 + 1; 16]));
    options.health_check_interval = std::time::Duration::ZERO;
    options.landfill_purge_interval = None;
    Store::open(options).unwrap()
}

/// A directory that is to be an empty brick of `volume_id`.
pub fn empty_brick(volume_id: Gfid) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("brick");
    std::fs::create_dir(&root).unwrap();
    // Set the mode explicitly: a store in another test's thread clears the umask of the whole process.
    std::fs::set_permissions(&root, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let flags = rustix::fs::XattrFlags::empty();
    rustix::fs::lsetxattr(&root, "trusted.glusterfs.volume-id", &volume_id.0, flags).unwrap();
    (dir, root)
}

pub struct DirectConnection {
    name: String,
    locks: Arc<Locks>,
    space: PretendedSpace,
    client: ClientId,
    up: AtomicBool,
    cuts: AtomicU64,
    compounds: AtomicBool,
    /// The connection is cut after this many more fops.
    fops_left: AtomicI64,
    /// The next fop of this kind is performed, and the connection is cut before its reply.
    unanswered: Mutex<Option<FopKind>>,
    /// A number of fops, and the work that runs after that many more.
    interposed: Mutex<Option<(usize, BoxFuture<'static, ()>)>>,
    sink: Mutex<Option<Arc<dyn UpcallSink>>>,
    log: Mutex<Vec<FopKind>>,
}

struct DirectRelay(std::sync::Weak<DirectConnection>);

impl UpcallSink for DirectRelay {
    fn upcall(&self, upcall: Upcall) {
        if let Some(connection) = self.0.upgrade() {
            connection.tell(upcall);
        }
    }
}

impl DirectConnection {
    pub fn new(name: &str, locks: &Arc<Locks>, space: &PretendedSpace) -> Arc<Self> {
        let client = ClientId(CLIENTS.fetch_add(1, Ordering::Relaxed));
        let connection = Arc::new(Self {
            name: name.to_owned(),
            locks: Arc::clone(locks),
            space: Arc::clone(space),
            client,
            up: AtomicBool::new(true),
            cuts: AtomicU64::new(0),
            compounds: AtomicBool::new(false),
            fops_left: AtomicI64::new(i64::MAX),
            unanswered: Mutex::new(None),
            interposed: Mutex::new(None),
            sink: Mutex::new(None),
            log: Mutex::new(Vec::new()),
        });
        locks.connect(client, 100_000, Arc::new(DirectRelay(Arc::downgrade(&connection))));
        connection
    }

    pub fn cut(&self) {
        if self.up.swap(false, Ordering::SeqCst) {
            self.cuts.fetch_add(1, Ordering::SeqCst);
            self.locks.disconnect(self.client);
            self.tell(Upcall::Down);
        }
    }

    pub fn mend(self: &Arc<Self>) {
        self.fops_left.store(i64::MAX, Ordering::SeqCst);
        if !self.up.swap(true, Ordering::SeqCst) {
            self.locks.connect(self.client, 100_000, Arc::new(DirectRelay(Arc::downgrade(self))));
            self.tell(Upcall::Up);
        }
    }

    /// Makes the connection take compounds and wishes for checksums from now on, as Mortar's bricks do.
    pub fn take_compounds(&self) {
        self.compounds.store(true, Ordering::SeqCst);
    }

    pub fn cut_after(&self, fops: i64) {
        self.fops_left.store(fops, Ordering::SeqCst);
    }

    /// Runs `work`, such as another client's operation, after `fops` more fops and before the next one.
    pub fn interpose(&self, fops: usize, work: impl Future<Output = ()> + Send + 'static) {
        *self.interposed.lock() = Some((fops, Box::pin(work)));
    }

    /// Cuts the connection after the next fop of this kind is performed and before its reply.
    pub fn cut_before_answer_to(&self, kind: FopKind) {
        *self.unanswered.lock() = Some(kind);
    }

    /// The fops that went over the connection since the last call.
    pub fn take_log(&self) -> Vec<&'static str> {
        self.take_kinds().into_iter().map(FopKind::label).collect()
    }

    pub fn take_kinds(&self) -> Vec<FopKind> {
        std::mem::take(&mut self.log.lock())
    }

    pub fn tell(&self, upcall: Upcall) {
        let sink = self.sink.lock().clone();
        if let Some(sink) = sink {
            sink.upcall(upcall);
        }
    }
}

impl DirectConnection {
    /// Performs one fop, which may be part of a compound: the connection can break between any two.
    async fn perform(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let due = self.interposed.lock().take_if(|(fops, _)| std::mem::replace(fops, fops.saturating_sub(1)) == 0);
        if let Some((_, work)) = due {
            work.await;
        }
        if self.fops_left.fetch_sub(1, Ordering::SeqCst) <= 0 {
            self.cut();
        }
        if !self.up.load(Ordering::SeqCst) {
            return Err(Errno::ENOTCONN.into());
        }
        if let (Request::Statfs(_), Some(statfs)) = (&request, *self.space.lock()) {
            return Ok(StatfsReply { statfs, xdata: None }.into());
        }
        if let (Request::Rchecksum(checksum), false) = (&mut request, self.abilities().compounds) {
            checksum.xdata = None;
        }
        let ctx = Context { client: self.client, ..ctx.clone() };
        let is_last = self.unanswered.lock().take_if(|kind| *kind == request.kind()).is_some();
        let outcome = self.locks.call(&ctx, request).await;
        if is_last {
            self.cut();
            return Err(Errno::ENOTCONN.into());
        }
        outcome
    }
}

#[async_trait]
impl Fops for DirectConnection {
    async fn call(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        if self.up.load(Ordering::SeqCst) {
            self.log.lock().push(request.kind());
        }
        let overrides = request.xdata_mut().as_mut().and_then(|xdata| xdata.remove(keys::OVERRIDES_MODE));
        let ctx = &Context { overrides_mode: overrides.is_some(), ..ctx.clone() };
        perform_all(request, |request| self.perform(ctx, request)).await
    }

    fn abilities(&self) -> Abilities {
        let compounds = self.compounds.load(Ordering::SeqCst);
        Abilities { compounds, first_attributes: compounds, ..Abilities::NONE }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        *self.sink.lock() = Some(sink);
    }

    fn is_up(&self) -> bool {
        self.up.load(Ordering::SeqCst)
    }

    fn connection(&self) -> u64 {
        self.cuts.load(Ordering::SeqCst)
    }

    fn name(&self) -> &str {
        &self.name
    }
}
