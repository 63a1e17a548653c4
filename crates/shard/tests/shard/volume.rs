//! A volume of two subvolumes whose bricks promise recalls, and clients of it.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_brick::locks::Locks;
use mortar_brick::upcall::{Newcomer, PromiseLayer, UpcallOptions};
use mortar_distribute::Distribute;
use mortar_fakes::local::{VOLUME_ID, empty_brick, store_in};
use mortar_logic::locks::Config;
use mortar_shard::{Options, Shard, format};
use mortar_types::fop::*;
use mortar_types::open_flags::O_RDWR;
use mortar_types::{
    Abilities, Along, Belief, ClientId, Context, Dict, Errno, Exclusivity, Fop, Fops, Gfid, Iatt, LockTerm, Outcome,
    PROMISED_FOR, RecallGuard, Recalled, Upcall, UpcallSink, Value, keys,
};
use parking_lot::Mutex;

/// The bytes of a piece.
pub(crate) const PIECE: u64 = 8192;

static CLIENTS: AtomicU64 = AtomicU64::new(1);

struct Brick {
    root: PathBuf,
    locks: Arc<Locks>,
    top: Arc<PromiseLayer>,
    _dir: tempfile::TempDir,
}

pub(crate) struct Volume([Brick; 2]);

impl Volume {
    /// `None` where the test cannot run.
    pub(crate) fn new() -> Option<Self> {
        let brick = |at| {
            let (dir, root) = empty_brick(VOLUME_ID);
            let store = store_in(&root, at, VOLUME_ID);
            let locks = Locks::new(store.clone(), format!("host:{}", root.display()), &Config::default());
            let top = PromiseLayer::new(&locks, store, UpcallOptions::default());
            Brick { root, locks, top, _dir: dir }
        };
        mortar_testkit::needs::trusted_xattrs().then(|| Self([0, 1].map(brick)))
    }

    pub(crate) fn client(&self) -> Client {
        self.connect(true)
    }

    /// A client to which the bricks promise nothing, like GlusterFS's bricks.
    pub(crate) fn unpromised_client(&self) -> Client {
        self.connect(false)
    }

    fn connect(&self, is_promised: bool) -> Client {
        let line = Arc::new(Line {
            log: Mutex::default(),
            losses: Mutex::default(),
            may_claim: AtomicBool::new(false),
            is_squashed: AtomicBool::new(false),
            lock_gate: tokio::sync::Mutex::default(),
            unlink_gate: tokio::sync::Mutex::default(),
            fops_left: AtomicI64::new(i64::MAX),
        });
        let links: Vec<_> = (0..2).map(|at| Link::new(&self.0[at], at, &line, is_promised)).collect();
        let children = links.iter().map(|link| Arc::clone(link) as Arc<dyn Fops>).collect();
        let below: Arc<dyn Fops> = Distribute::new("v-dht", children, mortar_distribute::Options::default());
        Client::over(below, line, links, PIECE, None)
    }

    /// The paths on the bricks at which `path` exists.
    pub(crate) fn on_bricks(&self, path: &str) -> Vec<PathBuf> {
        self.0.iter().map(|brick| brick.root.join(path)).filter(|path| path.exists()).collect()
    }

    /// The index and size of each piece of a file in `/.shard`.
    pub(crate) fn pieces(&self, base: Gfid) -> Vec<(u64, u64)> {
        let piece = |entry: std::fs::DirEntry| {
            let (of, index) = format::parse_piece_name(entry.file_name().as_encoded_bytes())?;
            (of == base).then_some((index, entry.metadata().ok()?.len()))
        };
        let mut pieces: Vec<_> = self.entries(".shard").filter_map(piece).collect();
        pieces.sort_unstable();
        pieces
    }

    pub(crate) fn markers(&self) -> usize {
        self.entries(".shard/.remove_me").count()
    }

    /// Waits until the file has no pieces, and no marker is left.
    pub(crate) async fn swept(&self, base: Gfid) {
        eventually("the sweep", || self.pieces(base).is_empty() && self.markers() == 0).await;
    }

    fn entries(&self, path: &str) -> impl Iterator<Item = std::fs::DirEntry> {
        self.on_bricks(path).into_iter().flat_map(|dir| std::fs::read_dir(dir).unwrap()).flatten()
    }
}

pub(crate) async fn eventually(what: &str, mut is_so: impl FnMut() -> bool) {
    for _ in 0..4000 {
        if is_so() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("{what} did not happen");
}

/// When a brick loses touch with the client, at the next request of a kind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The request is refused.
    Before(FopKind),
    /// The request is done, and its reply is lost.
    After(FopKind),
    /// The request reaches only a copy that lacks the inode.
    Stale(FopKind),
    /// The sync reports an earlier power cut.
    Reported(FopKind),
}

/// What a client's connections share.
struct Line {
    log: Mutex<Vec<Request>>,
    losses: Mutex<VecDeque<Loss>>,
    /// The locks of the shard layer pass this on their way.
    lock_gate: tokio::sync::Mutex<()>,
    /// Unlinks pass this when they are in the log.
    unlink_gate: tokio::sync::Mutex<()>,
    may_claim: AtomicBool,
    is_squashed: AtomicBool,
    /// The client dies after this many more fops.
    fops_left: AtomicI64,
}

/// A client's connection to one brick.
struct Link {
    name: String,
    client: ClientId,
    locks: Arc<Locks>,
    top: Arc<PromiseLayer>,
    line: Arc<Line>,
    is_promised: bool,
    sink: Mutex<Option<Arc<dyn UpcallSink>>>,
}

impl Link {
    fn new(brick: &Brick, at: usize, line: &Arc<Line>, is_promised: bool) -> Arc<Self> {
        let client = ClientId(CLIENTS.fetch_add(1, Ordering::Relaxed));
        let (locks, top, line) = (Arc::clone(&brick.locks), Arc::clone(&brick.top), Arc::clone(line));
        let name = format!("v-client-{at}");
        let link = Arc::new(Self { name, client, locks, top, line, is_promised, sink: Mutex::default() });
        let relay = Arc::new(Relay(Arc::downgrade(&link)));
        link.locks.connect(client, 100_000, Arc::clone(&relay) as Arc<dyn UpcallSink>);
        let believes = is_promised.then_some(2 * PROMISED_FOR);
        link.top.connect(client, relay, &Newcomer { believes, ..Newcomer::default() });
        link
    }

    fn ctx(&self, ctx: &Context) -> Context {
        let mut ctx = Context { client: self.client, ..ctx.clone() };
        if ctx.uid == 0 && self.line.is_squashed.load(Ordering::SeqCst) {
            (ctx.uid, ctx.gid) = (65_534, 65_534);
        }
        ctx
    }

    /// Takes the loss if it is the next one.
    fn is_due(&self, loss: Loss) -> bool {
        let mut losses = self.line.losses.lock();
        losses.front() == Some(&loss) && losses.pop_front().is_some()
    }

    /// Recalls everything from the client if this is the next loss.
    fn suffers(&self, loss: Loss) -> bool {
        let is_due = self.is_due(loss);
        if is_due {
            self.recall_everything();
        }
        is_due
    }

    fn recall_everything(&self) {
        let (sink, what) = (self.sink.lock().clone(), [Recalled::everything()].into());
        sink.inspect(|sink| sink.upcall(Upcall::Recall { id: 0, what, release: RecallGuard::default() }));
    }
}

#[async_trait]
impl Fops for Link {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        // Other tasks get their turn, as they do while a message travels.
        tokio::task::yield_now().await;
        if self.line.fops_left.fetch_sub(1, Ordering::SeqCst) <= 0 {
            return Err(Errno::ENOTCONN.into());
        }
        if matches!(&request, Request::Entrylk(lock) if lock.domain == "v-shard") {
            drop(self.line.lock_gate.lock().await);
        }
        let kind = request.kind();
        let is_late = kind.is_change() && ctx.lock_term.as_ref().is_some_and(LockTerm::has_ended);
        if is_late || self.suffers(Loss::Before(kind)) {
            return Err(Belief::EVICTED.into());
        }
        if self.suffers(Loss::Stale(kind)) {
            return Err(Errno::ESTALE.into());
        }
        if self.is_due(Loss::Reported(kind)) {
            return Err(Errno::EIO.into());
        }
        self.line.log.lock().push(request.clone());
        if kind == FopKind::Unlink {
            drop(self.line.unlink_gate.lock().await);
        }
        let outcome = self.top.call(&self.ctx(ctx), request).await;
        if self.suffers(Loss::After(kind)) { Err(Errno::ENOTCONN.into()) } else { outcome }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        *self.sink.lock() = Some(sink);
    }

    fn sole(&self) -> Exclusivity {
        if self.line.may_claim.load(Ordering::SeqCst) { Exclusivity::Claimed } else { Exclusivity::Nowhere }
    }

    fn abilities(&self) -> Abilities {
        Abilities { promises: self.is_promised, ..Abilities::NONE }
    }

    fn name(&self) -> &str {
        &self.name
    }
}

/// Hands a brick's upcalls to the client, and answers recalls.
struct Relay(Weak<Link>);

impl UpcallSink for Relay {
    fn upcall(&self, mut upcall: Upcall) {
        let Some(link) = self.0.upgrade() else { return };
        if let Upcall::Recall { id, release, .. } = &mut upcall {
            let (held, dropped) = tokio::sync::oneshot::channel::<()>();
            *release = RecallGuard::new(held);
            let xdata = Some(Dict::new().with(keys::RECALLED, Value::Int(id.cast_signed())));
            let link = Arc::clone(&link);
            tokio::spawn(async move {
                let _ = dropped.await;
                let answer = Ipc { op: keys::IPC_RECALLED, xdata };
                link.top.call(&link.ctx(&Context::default()), answer.into()).await.unwrap();
            });
        }
        let sink = link.sink.lock().clone();
        sink.inspect(|sink| sink.upcall(upcall));
    }
}

/// The inodes whose contents were recalled from the layers above.
#[derive(Default)]
pub(crate) struct Caches(pub(crate) Mutex<Vec<Gfid>>);

impl UpcallSink for Caches {
    fn upcall(&self, upcall: Upcall) {
        if let Upcall::Recall { what, .. } = upcall {
            self.0.lock().extend(what.iter().filter(|recalled| recalled.is_of_contents()).map(|it| it.gfid));
        }
    }
}

pub(crate) type OpenFile = (Gfid, Fd);

pub(crate) struct Client {
    shard: Arc<Shard>,
    /// The volume without the shard layer.
    pub(crate) below: Arc<dyn Fops>,
    pub(crate) caches: Arc<Caches>,
    line: Arc<Line>,
    links: Vec<Arc<Link>>,
}

impl Client {
    fn over(below: Arc<dyn Fops>, line: Arc<Line>, links: Vec<Arc<Link>>, piece: u64, before: Option<&Shard>) -> Self {
        let block_bytes = NonZeroU64::new(piece).unwrap();
        let options = Options { name: "v-shard".to_owned(), block_bytes, is_subdir: false, new_gfid: Gfid::random };
        let (shard, caches) = (Shard::new(options, Arc::clone(&below), before), Arc::<Caches>::default());
        shard.subscribe(Arc::clone(&caches) as Arc<dyn UpcallSink>);
        Self { shard, below, caches, line, links }
    }

    /// The client after its graph has changed to another block size.
    pub(crate) fn with_block_size(self, piece: u64) -> Self {
        Self::over(self.below, self.line, self.links, piece, Some(&self.shard))
    }

    /// No request reaches a brick after this many more.
    pub(crate) fn cut_after(&self, fops: i64) {
        self.line.fops_left.store(fops, Ordering::SeqCst);
    }

    /// Runs `work`, during which all these losses must happen, in their order.
    pub(crate) async fn despite<T>(&self, losses: &[Loss], work: impl Future<Output = T>) -> T {
        self.line.losses.lock().extend(losses);
        let outcome = work.await;
        assert!(self.line.losses.lock().is_empty(), "a loss did not happen");
        outcome
    }

    /// Keeps the client from changing a size until the guard is dropped.
    pub(crate) async fn stall_sizes(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.line.lock_gate.lock().await
    }

    pub(crate) async fn stall_unlinks(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.line.unlink_gate.lock().await
    }

    /// The bricks allow early answers from now on.
    pub(crate) fn allow_claims(&self) {
        self.line.may_claim.store(true, Ordering::SeqCst);
    }

    /// The bricks take root for nobody from now on, in all requests.
    pub(crate) fn squash_root(&self) {
        self.line.is_squashed.store(true, Ordering::SeqCst);
    }

    /// Tells the client what the end of a connection does.
    pub(crate) fn reconnect(&self) {
        self.links.iter().for_each(|link| link.recall_everything());
    }

    pub(crate) fn may_answer_early(&self) -> bool {
        self.shard.sole() != Exclusivity::Nowhere
    }

    pub(crate) fn is_cut(&self) -> bool {
        self.line.fops_left.load(Ordering::SeqCst) < 0
    }

    /// The bricks notice that the client is gone.
    pub(crate) fn die(self) {
        self.cut_after(0);
        for link in &self.links {
            link.top.disconnect(link.client);
            link.locks.disconnect(link.client);
        }
    }

    /// The requests that reached the bricks since the last call.
    pub(crate) fn take_log(&self) -> Vec<Request> {
        std::mem::take(&mut self.line.log.lock())
    }

    pub(crate) fn take_kinds(&self) -> Vec<FopKind> {
        self.take_log().iter().map(Request::kind).collect()
    }

    pub(crate) async fn fop<F: Fop>(&self, request: F) -> Outcome<F::Reply> {
        self.fop_as(&Context::default(), request).await
    }

    pub(crate) async fn fop_as<F: Fop>(&self, ctx: &Context, request: F) -> Outcome<F::Reply> {
        (&*self.shard as &dyn Fops).fop(ctx, request).await
    }

    pub(crate) async fn create(&self, name: &str) -> OpenFile {
        let reply = self.fop(creation(name, O_RDWR)).await.unwrap();
        (reply.stat.gfid, reply.fd)
    }

    /// Makes a file of this many full pieces, and closes it.
    pub(crate) async fn put(&self, name: &str, pieces: u64) -> Gfid {
        let file = self.create(name).await;
        self.write(file, 0, &vec![7; (pieces * PIECE) as usize]).await.unwrap();
        self.close(file).await;
        file.0
    }

    pub(crate) async fn open(&self, gfid: Gfid, flags: u32) -> OpenFile {
        (gfid, self.fop(Open { gfid, flags, xdata: None }).await.unwrap().fd)
    }

    pub(crate) async fn close(&self, (gfid, fd): OpenFile) {
        self.fop(Release { gfid, fd, xdata: None }).await.unwrap();
    }

    pub(crate) async fn write(&self, (gfid, fd): OpenFile, offset: u64, data: &[u8]) -> Outcome<WriteReply> {
        self.fop(Write::new(gfid, fd, offset, Bytes::copy_from_slice(data))).await
    }

    pub(crate) async fn read(&self, (gfid, fd): OpenFile, offset: u64, size: u64) -> Outcome<Bytes> {
        Ok(self.fop(Read { gfid, fd, offset, size: size as u32, flags: 0, xdata: None }).await?.data)
    }

    pub(crate) async fn truncate(&self, (gfid, fd): OpenFile, offset: u64) -> Outcome<ChangeReply> {
        self.fop(Ftruncate { gfid, fd, offset, xdata: None }).await
    }

    pub(crate) async fn fsync(&self, (gfid, fd): OpenFile) -> Outcome<ChangeReply> {
        self.fop(Fsync { gfid, fd, datasync: 1, xdata: None }).await
    }

    pub(crate) async fn stat(&self, gfid: Gfid) -> Iatt {
        self.fop(Stat { gfid, xdata: None }).await.unwrap().stat
    }

    /// Replaces the size xattr, and leaves the pieces as they are.
    pub(crate) async fn set_totals(&self, gfid: Gfid, size: i64, blocks: i64) {
        let dict = Some(format::Totals { size, blocks }.to_dict());
        let set = Xattrop { gfid, op: XattropOp::GetAndSet, dict, xdata: None };
        self.below.fop(&Context::default(), set).await.unwrap();
    }

    pub(crate) async fn lookup(&self, name: &str) -> Outcome<LookupReply> {
        self.fop(Lookup { gfid: Gfid::NULL, parent: Gfid::ROOT, flags: 0, name: bytes(name), xdata: None }).await
    }

    pub(crate) async fn unlink(&self, name: &str) -> Outcome<ChangeReply> {
        self.fop(Unlink { parent: Gfid::ROOT, name: bytes(name), flags: 0, xdata: None }).await
    }
}

pub(crate) fn creation(name: &str, flags: u32) -> Create {
    let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())));
    Create { parent: Gfid::ROOT, flags, mode: 0o644, umask: 0, name: bytes(name), along: Along::NOTHING, xdata }
}

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::from(text.to_owned())
}
