//! Tests over a real brick that can be blocked. Needs trusted xattrs below the temporary directory, so it needs root.

mod applications;
mod away;
mod batches;
mod failing;
mod syncing;

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use mortar_fakes::local::{DirectConnection, DirectoryBrick};
use mortar_types::fop::{
    Create, Fsync, Fsyncdir, Link, Lookup, Mkdir, Open, Opendir, Read, Readdirp, Rename, Rmdir, Setattr, Stat, Unlink,
    Write, setattr_valid,
};
use mortar_types::open_flags::{O_CREAT, O_RDWR};
use mortar_types::{Along, Dict, Errno, Fd, FopKind, Gfid, Iatt, Pid, RecallGuard, Value, keys};
use mortar_wire::fop::{send_first_contents, tell_first_contents};
use tokio::sync::{Semaphore, oneshot};

use super::*;
use crate::utime::Utime;

/// A brick that can be blocked and made to fail.
struct Slow {
    connection: Arc<DirectConnection>,
    gate: Semaphore,
    sole: Mutex<Exclusivity>,
    fails: AtomicBool,
    /// Writes fail with EFBIG, and other requests succeed.
    refuses_writes: AtomicBool,
    refuses_next_rename: AtomicBool,
    loses_next_lookup: AtomicBool,
    /// The next READ does not find its file.
    misses_next_read: AtomicBool,
    /// Requests for this file hang, as on a stalled disk.
    stalled: Mutex<Option<Gfid>>,
    flows: Notify,
    /// The brick has read a directory. The reply waits for `flows`.
    listed: Notify,
    /// A CREATE makes the file, and then fails to write its contents.
    drops_contents: AtomicBool,
    /// A CREATE writes its contents, but its reply does not say so.
    hides_contents: AtomicBool,
    /// The brick accepts contents with a CREATE, as Mortar's own bricks do.
    takes_sequences: AtomicBool,
}

#[async_trait]
impl Fops for Slow {
    async fn call(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let _pass = self.gate.acquire().await;
        while self.stalled.lock().is_some_and(|stalled| request.gfid() == Some(stalled)) {
            self.flows.notified().await;
        }
        if let Request::Create(create) = &mut request
            && self.drops_contents.load(Ordering::SeqCst)
        {
            create.along.contents = None;
            return self.connection.call(ctx, request).await.and_then(|_| Err(Errno::EDQUOT.into()));
        }
        let sent_along = send_first_contents(&mut request, [self.abilities()]);
        if self.fails.load(Ordering::SeqCst) {
            return Err(Errno::ENOSPC.into());
        }
        if matches!(request, Request::Write(_)) && self.refuses_writes.load(Ordering::SeqCst) {
            return Err(Errno::EFBIG.into());
        }
        if matches!(request, Request::Rename(_)) && self.refuses_next_rename.swap(false, Ordering::SeqCst) {
            return Err(Errno::EDQUOT.into());
        }
        if matches!(request, Request::Lookup(_)) && self.loses_next_lookup.swap(false, Ordering::SeqCst) {
            return Err(Errno::ENOTCONN.into());
        }
        if matches!(request, Request::Read(_)) && self.misses_next_read.swap(false, Ordering::SeqCst) {
            return Err(Errno::ENOENT.into());
        }
        let mut reply = self.connection.call(ctx, request).await?;
        if matches!(reply, Reply::ReaddirpReply(_)) {
            self.listed.notify_one();
            self.flows.notified().await;
        }
        if let Some(sent) = sent_along.filter(|_| !self.hides_contents.load(Ordering::SeqCst)) {
            tell_first_contents(&mut reply, &sent);
        }
        Ok(reply)
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.connection.subscribe(sink);
    }

    fn abilities(&self) -> Abilities {
        let compounds = self.takes_sequences.load(Ordering::SeqCst);
        Abilities { compounds, first_attributes: compounds, ..Abilities::NONE }
    }

    fn sole(&self) -> Exclusivity {
        *self.sole.lock()
    }

    async fn claim(&self, inodes: Arc<[Gfid]>) -> Vec<bool> {
        vec![true; inodes.len()]
    }
}

struct Setting {
    slow: Arc<Slow>,
    layer: Arc<dyn Fops>,
    behind: Arc<WriteBehind>,
    _brick: DirectoryBrick,
}

const WINDOW_BYTES: usize = 4 << 10;
const PASSES: usize = 64;
/// The timeout that turns a hang into a test failure.
const PATIENCE: Duration = Duration::from_secs(5);

impl Setting {
    fn new() -> Self {
        let brick = DirectoryBrick::new(0);
        let slow = Arc::new(Slow {
            connection: brick.connect(),
            gate: Semaphore::new(PASSES),
            sole: Mutex::new(Exclusivity::Everywhere),
            fails: AtomicBool::new(false),
            refuses_writes: AtomicBool::new(false),
            refuses_next_rename: AtomicBool::new(false),
            loses_next_lookup: AtomicBool::new(false),
            misses_next_read: AtomicBool::new(false),
            stalled: Mutex::default(),
            flows: Notify::new(),
            listed: Notify::new(),
            drops_contents: AtomicBool::new(false),
            hides_contents: AtomicBool::new(false),
            takes_sequences: AtomicBool::new(true),
        });
        let behind = WriteBehind::new(Utime::new("utime", false, Arc::clone(&slow) as Arc<dyn Fops>), || WINDOW_BYTES);
        Self { slow, layer: Arc::clone(&behind) as Arc<dyn Fops>, behind, _brick: brick }
    }

    /// Blocks the brick until the returned value is dropped.
    async fn hold_up(&self) -> impl Drop + use<'_> {
        self.slow.gate.acquire_many(PASSES as u32).await.unwrap()
    }

    async fn create(&self, name: &'static str) -> Outcome<(Gfid, Fd)> {
        let ctx = ctx();
        let request = self.layer.fop(&ctx, create(Gfid::ROOT, name, 0o644));
        let reply = tokio::time::timeout(PATIENCE, request).await.expect("it is answered")?;
        Ok((reply.stat.gfid, reply.fd))
    }

    async fn write(&self, (gfid, fd): (Gfid, Fd), data: &'static [u8]) -> Outcome<u32> {
        let request = Write::new(gfid, fd, 0, Bytes::from_static(data));
        self.layer.fop(&ctx(), request).await.map(|reply| reply.written)
    }

    async fn lookup(&self, name: &'static str) -> Outcome<Iatt> {
        let name = Bytes::from_static(name.as_bytes());
        let request = Lookup { gfid: Gfid::NULL, parent: Gfid::ROOT, flags: 0, name, xdata: None };
        self.layer.fop(&ctx(), request).await.map(|reply| reply.stat)
    }

    /// Makes the first change of each kind, which is never answered early. Looks up the names that the tests will
    /// create, as the kernel does.
    async fn warm_up(&self) {
        let file = self.create("first").await.unwrap();
        self.write(file, b"1").await.unwrap();
        for name in ["a", "b"] {
            assert_eq!(self.lookup(name).await, Err(Errno::ENOENT.into()));
        }
    }

    /// Lets the layer see that the brick stores the mode 0600 as it is.
    async fn warm_up_mode(&self) {
        let (gfid, stat) = (self.create("private").await.unwrap().0, Iatt { mode: 0o600, ..Iatt::default() });
        self.layer.fop(&ctx(), Setattr { gfid, stat, valid: setattr_valid::MODE, xdata: None }).await.unwrap();
    }
}

fn ctx() -> Context {
    Context { pid: Pid(7), ..Context::default() }
}

fn fresh() -> Option<Dict> {
    Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())))
}

fn create(parent: Gfid, name: &'static str, mode: u32) -> Create {
    let (name, flags) = (Bytes::from_static(name.as_bytes()), O_RDWR | O_CREAT);
    Create { parent, flags, mode, umask: 0o22, name, along: Along::NOTHING, xdata: fresh() }
}

async fn is_waiting<T>(future: &mut (impl Future<Output = T> + Unpin)) -> bool {
    tokio::time::timeout(Duration::from_millis(30), future).await.is_err()
}

#[tokio::test]
async fn a_sole_client_is_answered_while_the_brick_is_held_up() {
    let setting = Setting::new();
    setting.warm_up().await;
    let held_up = setting.hold_up().await;
    let file = setting.create("a").await.unwrap();
    assert_eq!(setting.write(file, b"hello").await, Ok(5));
    assert_eq!(setting.create("b").await.map(drop), Ok(()));
    assert_eq!(setting.lookup("a").await.unwrap().size, 5);
    let (layer, ctx) = (&setting.layer, ctx());
    assert_eq!(layer.fop(&ctx, Stat { gfid: file.0, xdata: None }).await.unwrap().stat.size, 5);
    let read = Read { gfid: file.0, fd: file.1, offset: 0, size: 9, flags: 0, xdata: None };
    let mut reads = Box::pin(layer.fop(&ctx, read));
    assert!(is_waiting(&mut reads).await);
    drop(held_up);
    assert_eq!(&reads.await.unwrap().data[..], b"hello");
    let nameless = Lookup { gfid: file.0, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
    assert_eq!(layer.fop(&ctx, nameless).await.unwrap().stat.size, 5);
}

/// An open with `O_TRUNC` of the old name would empty the renamed file.
#[tokio::test]
async fn a_listing_that_a_rename_overtakes_brings_no_name_back() {
    let setting = Setting::new();
    setting.warm_up().await;
    let (layer, ctx, gfid) = (&setting.layer, ctx(), Gfid::ROOT);
    // No rename is answered early before the bricks have allowed a removal.
    layer.fop(&ctx, Unlink { parent: gfid, name: "first".into(), flags: 0, xdata: None }).await.unwrap();
    let (file, _) = setting.create("a").await.unwrap();
    setting.behind.all_done().await;
    let fd = layer.fop(&ctx, Opendir { gfid, xdata: None }).await.unwrap().fd;
    let renames = async {
        setting.slow.listed.notified().await;
        let (old_name, new_name) = ("a".into(), "b".into());
        layer.fop(&ctx, Rename { old_parent: gfid, new_parent: gfid, old_name, new_name, xdata: None }).await.unwrap();
        setting.slow.flows.notify_one();
    };
    let (listed, ()) =
        tokio::join!(layer.fop(&ctx, Readdirp { gfid, fd, offset: 0, size: 4096, xdata: None }), renames);
    assert!(listed.unwrap().entries.iter().any(|it| it.entry.name == "a"));
    assert_eq!(setting.lookup("a").await, Err(Errno::ENOENT.into()));
    assert_eq!(setting.lookup("b").await.unwrap().gfid, file);
}

/// The kernel caches a reply until a brick recalls it, but after a while bricks forget which clients know an inode.
#[tokio::test]
async fn the_bricks_are_asked_again_when_their_promises_have_ended() {
    let setting = Setting::new();
    setting.warm_up().await;
    setting.create("a").await.unwrap();
    setting.behind.all_done().await;
    let lookups = async || {
        setting.slow.connection.take_kinds();
        assert!(setting.lookup("b").await.is_err() && setting.lookup("a").await.is_ok());
        setting.slow.connection.take_kinds().into_iter().filter(|kind| *kind == FopKind::Lookup).count()
    };
    assert_eq!(lookups().await, 0);
    tokio::time::pause();
    tokio::time::advance(mortar_types::PROMISED_FOR).await;
    assert_eq!(lookups().await, 2);
}

#[tokio::test]
async fn what_a_file_has_on_its_way_fits_into_the_window() {
    static WINDOW: [u8; WINDOW_BYTES] = [1; WINDOW_BYTES];
    let setting = Setting::new();
    setting.warm_up().await;
    let held_up = setting.hold_up().await;
    let (full, other) = (setting.create("a").await.unwrap(), setting.create("b").await.unwrap());
    setting.write(full, &WINDOW).await.unwrap();
    let beyond = Write::new(full.0, full.1, WINDOW_BYTES as u64, "more than the window");
    setting.layer.fop(&ctx(), beyond).await.unwrap();
    let mut more = Box::pin(setting.write(full, b"more"));
    assert!(is_waiting(&mut more).await);
    setting.write(other, b"another file").await.unwrap();
    drop(held_up);
    assert_eq!(more.await, Ok(4));
}

#[tokio::test]
async fn a_new_file_goes_to_the_bricks_with_its_contents_and_their_fsync() {
    for takes_sequences in [true, false] {
        let setting = Setting::new();
        setting.slow.takes_sequences.store(takes_sequences, Ordering::SeqCst);
        setting.warm_up().await;
        setting.behind.all_done().await;
        setting.slow.connection.take_kinds();
        let (gfid, fd) = setting.create("a").await.unwrap();
        for (offset, data) in [(0, "one "), (4, "two")] {
            let request = Write::new(gfid, fd, offset, Bytes::from(data));
            setting.layer.fop(&ctx(), request).await.unwrap();
        }
        let fsync = || Fsync { gfid, fd, datasync: 0, xdata: None };
        setting.layer.fop(&ctx(), fsync()).await.unwrap();
        let more: &[FopKind] = if takes_sequences { &[] } else { &[FopKind::Write, FopKind::Fsync] };
        assert_eq!(setting.slow.connection.take_kinds(), [&[FopKind::Create], more].concat());
        setting.layer.fop(&ctx(), fsync()).await.unwrap();
        assert_eq!(setting.slow.connection.take_kinds(), [FopKind::Fsync], "what comes later has one of its own");
        let read = Read { gfid, fd, offset: 0, size: 9, flags: 0, xdata: None };
        let reply = setting.layer.fop(&ctx(), read).await.unwrap();
        assert_eq!((&reply.data[..], reply.stat.size), (&b"one two"[..], 7));
    }
}

#[tokio::test]
async fn a_file_that_was_there_takes_contents_before_they_are_answered_early() {
    let setting = Setting::new();
    setting.warm_up().await;
    let brick = Arc::clone(&setting.slow.connection) as Arc<dyn Fops>;
    let gfid = brick.fop(&ctx(), create(Gfid::ROOT, "old", 0o644)).await.unwrap().stat.gfid;
    let fd = setting.layer.fop(&ctx(), Open { gfid, flags: O_RDWR, xdata: None }).await.unwrap().fd;
    let held_up = setting.hold_up().await;
    let mut first = Box::pin(setting.write((gfid, fd), b"first"));
    assert!(is_waiting(&mut first).await, "its copies may be in a split-brain");
    drop(held_up);
    first.await.unwrap();
    let _held_up = setting.hold_up().await;
    assert_eq!(setting.write((gfid, fd), b"again").await, Ok(5));
}

#[tokio::test]
async fn the_contents_that_a_new_file_brings_overtake_nothing() {
    let setting = Setting::new();
    setting.warm_up().await;
    let held_up = setting.hold_up().await;
    let (gfid, fd) = setting.create("a").await.unwrap();
    for (offset, data) in [(4, "old"), (0, "all new")] {
        let request = Write::new(gfid, fd, offset, Bytes::from(data));
        setting.layer.fop(&ctx(), request).await.unwrap();
    }
    drop(held_up);
    let read = Read { gfid, fd, offset: 0, size: 9, flags: 0, xdata: None };
    assert_eq!(&setting.layer.fop(&ctx(), read).await.unwrap().data[..], b"all new");
}

#[tokio::test]
async fn changes_of_a_file_that_wait_become_one() {
    let setting = Setting::new();
    setting.warm_up().await;
    setting.warm_up_mode().await;
    let held_up = setting.hold_up().await;
    let (gfid, fd) = setting.create("a").await.unwrap();
    for (offset, data) in [(0, "one "), (4, "two "), (8, "three")] {
        let request = Write::new(gfid, fd, offset, Bytes::from(data));
        setting.layer.fop(&ctx(), request).await.unwrap();
    }
    for (mode, mtime, valid) in [(0, 5, setattr_valid::MTIME), (0o600, 0, setattr_valid::MODE)] {
        let stat = Iatt { mode, mtime: Timespec::new(mtime, 0), ..Iatt::default() };
        setting.layer.fop(&ctx(), Setattr { gfid, stat, valid, xdata: None }).await.unwrap();
    }
    setting.slow.connection.take_kinds();
    drop(held_up);
    setting.behind.all_done().await;
    assert_eq!(setting.slow.connection.take_kinds(), [FopKind::Create]);
    let stat = setting.lookup("a").await.unwrap();
    assert_eq!((stat.size, stat.mode & 0o777, stat.mtime.sec), (13, 0o600, 5));
    let read = Read { gfid, fd, offset: 0, size: 99, flags: 0, xdata: None };
    assert_eq!(&setting.layer.fop(&ctx(), read).await.unwrap().data[..], b"one two three");
}

#[tokio::test]
async fn others_are_served_when_all_is_done_and_then_changes_are_waited_for() {
    let setting = Setting::new();
    setting.warm_up().await;
    let held_up = setting.hold_up().await;
    setting.create("a").await.unwrap();
    *setting.slow.sole.lock() = Exclusivity::Nowhere;
    let (tell, mut told) = oneshot::channel::<()>();
    let what = [Recalled { gfid: Gfid::NULL, flags: Recalled::SOLE, name: None }].into();
    setting.slow.connection.tell(Upcall::Recall { id: 1, what, release: RecallGuard::new(Mutex::new(tell)) });
    assert!(is_waiting(&mut told).await);
    let mut creates = Box::pin(setting.create("b"));
    assert!(is_waiting(&mut creates).await);
    drop(held_up);
    assert!(told.await.is_err(), "the guard was dropped");
    creates.await.unwrap();
}

#[tokio::test]
async fn among_others_a_client_answers_where_it_has_claimed_and_sends_all_before_it_is_taken_back() {
    let setting = Setting::new();
    *setting.slow.sole.lock() = Exclusivity::Claimed;
    setting.warm_up().await;
    // The second change of a directory or of a file makes the client claim it.
    let (old, _) = setting.create("old").await.unwrap();
    setting.lookup("c").await.unwrap_err();
    tokio::task::yield_now().await;
    let held_up = setting.hold_up().await;
    let (new, fd) = setting.create("a").await.unwrap();
    setting.write((new, fd), b"hello").await.unwrap();
    let take_back = |gfid| {
        let (tell, told) = oneshot::channel::<()>();
        let what = [Recalled { gfid, flags: Recalled::SOLE, name: None }].into();
        setting.slow.connection.tell(Upcall::Recall { id: 1, what, release: RecallGuard::new(Mutex::new(tell)) });
        told
    };
    // Each brick sends its own recall.
    for _ in 0..2 {
        assert!(!is_waiting(&mut take_back(old)).await, "nothing of it is on its way");
    }
    tokio::time::timeout(PATIENCE, setting.create("c")).await.expect("the directory is still its own").unwrap();
    let mut told = take_back(Gfid::ROOT);
    assert!(is_waiting(&mut told).await);
    let mut creates = Box::pin(setting.create("b"));
    assert!(is_waiting(&mut creates).await);
    drop(held_up);
    assert!(told.await.is_err(), "the guard was dropped");
    creates.await.unwrap();
}

#[tokio::test]
async fn a_caller_that_the_brick_has_not_judged_yet_waits() {
    let setting = Setting::new();
    setting.warm_up().await;
    let held_up = setting.hold_up().await;
    let other = Context { uid: 1000, gid: 1000, ..ctx() };
    let mut creates = setting.layer.fop(&other, create(Gfid::ROOT, "b", 0o644)).boxed();
    assert!(is_waiting(&mut creates).await);
    drop(held_up);
    assert_eq!(creates.await.map(drop), Err(Errno::EACCES.into()));
}
