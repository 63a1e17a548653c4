//! Tests over a real brick that can be blocked. Needs trusted xattrs below the temporary directory, so it needs root.

mod away;
mod failing;
mod syncing;

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use mortar_fakes::local::{DirectConnection, DirectoryBrick};
use mortar_types::fop::{
    Create, Fsync, Fsyncdir, Lookup, Mkdir, Open, Opendir, Read, Readdirp, Rename, Rmdir, Setattr, Stat, Unlink, Write,
    setattr_valid,
};
use mortar_types::open_flags::{O_CREAT, O_RDWR};
use mortar_types::{Along, Dict, Errno, Fd, FopKind, Gfid, Iatt, Pid, RecallGuard, Value, keys};
use mortar_wire::fop::{send_first_contents, tell_first_contents};
use proptest::prelude::*;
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
    /// Requests for this file hang, as on a stalled disk.
    stalled: Mutex<Option<Gfid>>,
    flows: Notify,
    /// The brick has read a directory. The reply waits for `flows`.
    listed: Notify,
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
        let sent_along = send_first_contents(&mut request, self.takes_sequences.load(Ordering::SeqCst));
        if self.fails.load(Ordering::SeqCst) {
            return Err(Errno::ENOSPC.into());
        }
        if matches!(request, Request::Write(_)) && self.refuses_writes.load(Ordering::SeqCst) {
            return Err(Errno::EFBIG.into());
        }
        if matches!(request, Request::Rename(_)) && self.refuses_next_rename.swap(false, Ordering::SeqCst) {
            return Err(Errno::EDQUOT.into());
        }
        let mut reply = self.connection.call(ctx, request).await?;
        if matches!(reply, Reply::ReaddirpReply(_)) {
            self.listed.notify_one();
            self.flows.notified().await;
        }
        if let Some(sent) = sent_along {
            tell_first_contents(&mut reply, sent);
        }
        Ok(reply)
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.connection.subscribe(sink);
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
            stalled: Mutex::default(),
            flows: Notify::new(),
            listed: Notify::new(),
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
    setting.write(full, b"more than the window").await.unwrap();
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
    assert_eq!(setting.slow.connection.take_kinds(), [FopKind::Create, FopKind::Setattr]);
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

/// One step of an application, on few names.
#[derive(Clone, Debug)]
enum Step {
    Create(usize, usize, bool),
    Mkdir(usize, usize),
    Write(usize, u64, u8),
    Append(usize, u8),
    Chmod(usize, u32),
    Rename((usize, usize), (usize, usize)),
    Unlink(usize, usize),
    Rmdir(usize, usize),
    Look(usize, usize),
    Sync,
}

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

fn step() -> impl Strategy<Value = Step> {
    let place = || (0..3_usize, 0..NAMES.len());
    prop_oneof![
        4 => (place(), any::<bool>()).prop_map(|((at, name), private)| Step::Create(at, name, private)),
        1 => place().prop_map(|(at, name)| Step::Mkdir(at, name)),
        4 => (0..8_usize, 0..3_u64, 1..200_u8).prop_map(|(file, at, bytes)| Step::Write(file, at * 100, bytes)),
        2 => (0..8_usize, 1..200_u8).prop_map(|(file, bytes)| Step::Append(file, bytes)),
        2 => (0..8_usize, 0..0o1000_u32).prop_map(|(file, mode)| Step::Chmod(file, mode)),
        3 => (place(), place()).prop_map(|(old, new)| Step::Rename(old, new)),
        2 => place().prop_map(|(at, name)| Step::Unlink(at, name)),
        1 => place().prop_map(|(at, name)| Step::Rmdir(at, name)),
        2 => place().prop_map(|(at, name)| Step::Look(at, name)),
        1 => Just(Step::Sync),
    ]
}

/// An application and its kernel. Like a kernel, it sends no change that it knows to be impossible.
struct Application {
    volume: Arc<dyn Fops>,
    directories: Vec<Gfid>,
    files: Vec<(Gfid, Fd)>,
    names: HashMap<(Gfid, Bytes), (Gfid, bool)>,
    /// For each inode: the attributes in the reply to its last change.
    told: HashMap<Gfid, Iatt>,
}

impl Application {
    fn new(volume: Arc<dyn Fops>) -> Self {
        let (files, names, told) = (Vec::new(), HashMap::new(), HashMap::new());
        Self { volume, directories: vec![Gfid::ROOT], files, names, told }
    }

    fn place(&self, at: usize, name: usize) -> (Gfid, Bytes) {
        (self.directories[at % self.directories.len()], Bytes::from_static(NAMES[name].as_bytes()))
    }

    /// Runs a step. Returns what the application sees, without the values that differ between volumes.
    async fn step(&mut self, step: &Step) -> Outcome<Option<(u32, u64)>> {
        let ctx = ctx();
        let seen = |stat: &Iatt| Some((stat.mode, if stat.is_dir() { 0 } else { stat.size }));
        match *step {
            Step::Create(at, name, private) => {
                let (parent, name) = self.place(at, name);
                if self.names.contains_key(&(parent, name.clone())) {
                    return Ok(None);
                }
                let (mode, flags) = (if private { 0o600 } else { 0o666 }, O_RDWR | O_CREAT);
                let request = Create {
                    parent,
                    flags,
                    mode,
                    umask: 0o22,
                    name: name.clone(),
                    along: Along::NOTHING,
                    xdata: fresh(),
                };
                let reply = self.volume.fop(&ctx, request).await?;
                self.names.insert((parent, name), (reply.stat.gfid, false));
                self.files.push((reply.stat.gfid, reply.fd));
                self.told.insert(reply.stat.gfid, reply.stat);
                Ok(seen(&reply.stat))
            }
            Step::Mkdir(at, name) => {
                let (parent, name) = self.place(at, name);
                if self.names.contains_key(&(parent, name.clone())) {
                    return Ok(None);
                }
                let request = Mkdir { parent, mode: 0o777, umask: 0o22, name: name.clone(), xdata: fresh() };
                let reply = self.volume.fop(&ctx, request).await?;
                self.names.insert((parent, name), (reply.stat.gfid, true));
                self.directories.push(reply.stat.gfid);
                Ok(seen(&reply.stat))
            }
            Step::Write(file, offset, bytes) if !self.files.is_empty() => {
                let (gfid, fd) = self.files[file % self.files.len()];
                let data = Bytes::from(vec![bytes; bytes.into()]);
                self.told.remove(&gfid);
                let reply = self.volume.fop(&ctx, Write::new(gfid, fd, offset, data)).await?;
                Ok(Some((reply.written, 0)))
            }
            Step::Append(file, bytes) if !self.files.is_empty() => {
                let (gfid, _) = self.files[file % self.files.len()];
                let Ok(reply) = self.volume.fop(&ctx, Stat { gfid, xdata: None }).await else { return Ok(None) };
                let fd = self.volume.fop(&ctx, Open { gfid, flags: O_RDWR, xdata: None }).await?.fd;
                let (offset, data) = (reply.stat.size, Bytes::from(vec![bytes; bytes.into()]));
                let read = Read { gfid, fd, offset: 0, size: 4096, flags: 0, xdata: None };
                assert_eq!(self.volume.fop(&ctx, read).await?.data.len() as u64, offset);
                self.told.remove(&gfid);
                self.volume.fop(&ctx, Write::new(gfid, fd, offset, data)).await?;
                self.volume.fop(&ctx, Release { gfid, fd, xdata: None }).await?;
                Ok(seen(&reply.stat))
            }
            Step::Chmod(file, mode) if !self.files.is_empty() => {
                let (gfid, _) = self.files[file % self.files.len()];
                if !self.names.values().any(|(named, _)| *named == gfid) {
                    return Ok(None);
                }
                let stat = Iatt { mode, ..Iatt::default() };
                let request = Setattr { gfid, stat, valid: setattr_valid::MODE, xdata: None };
                let reply = self.volume.fop(&ctx, request).await?;
                self.told.insert(gfid, reply.post);
                Ok(seen(&reply.post))
            }
            Step::Rename(old, new) => {
                let (old, new) = (self.place(old.0, old.1), self.place(new.0, new.1));
                let is_file = |place| self.names.get(place).map(|(_, is_directory)| !is_directory);
                if old == new || is_file(&old) != Some(true) || is_file(&new) == Some(false) {
                    return Ok(None);
                }
                let request = Rename {
                    old_parent: old.0,
                    new_parent: new.0,
                    old_name: old.1.clone(),
                    new_name: new.1.clone(),
                    xdata: None,
                };
                self.volume.fop(&ctx, request).await?;
                let moved = self.names.remove(&old).unwrap();
                self.told.remove(&moved.0);
                self.names.insert(new, moved);
                Ok(None)
            }
            Step::Unlink(at, name) => {
                let (parent, name) = self.place(at, name);
                if self.names.get(&(parent, name.clone())).is_none_or(|(_, is_directory)| *is_directory) {
                    return Ok(None);
                }
                self.volume.fop(&ctx, Unlink { parent, name: name.clone(), flags: 0, xdata: None }).await?;
                self.names.remove(&(parent, name));
                Ok(None)
            }
            Step::Rmdir(at, name) => {
                let (parent, name) = self.place(at, name);
                let Some((gfid, true)) = self.names.get(&(parent, name.clone())).copied() else { return Ok(None) };
                self.volume.fop(&ctx, Rmdir { parent, flags: 0, name: name.clone(), xdata: None }).await?;
                self.names.remove(&(parent, name));
                self.directories.retain(|known| *known != gfid);
                Ok(None)
            }
            Step::Look(at, name) => {
                let (parent, name) = self.place(at, name);
                let request = Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None };
                Ok(seen(&self.volume.fop(&ctx, request).await?.stat))
            }
            Step::Sync => {
                let request = Fsyncdir { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
                let _ = self.volume.fop(&ctx, request).await;
                Ok(None)
            }
            Step::Write(..) | Step::Append(..) | Step::Chmod(..) => Ok(None),
        }
    }

    /// Everything below the root.
    async fn tree(&self) -> Vec<(Vec<usize>, u32, u64, Bytes)> {
        let (mut tree, mut left) = (Vec::new(), vec![(Gfid::ROOT, Vec::new())]);
        while let Some((parent, path)) = left.pop() {
            for (at, name) in NAMES.iter().enumerate() {
                let name = Bytes::from_static(name.as_bytes());
                let request = Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None };
                let Ok(reply) = self.volume.fop(&ctx(), request).await else { continue };
                let (stat, path) = (reply.stat, [&path[..], &[at]].concat());
                if stat.is_dir() {
                    left.push((stat.gfid, path.clone()));
                    tree.push((path, stat.mode, 0, Bytes::new()));
                    continue;
                }
                let gfid = stat.gfid;
                let fd = self.volume.fop(&ctx(), Open { gfid, flags: 0, xdata: None }).await.unwrap().fd;
                let read = Read { gfid, fd, offset: 0, size: 4096, flags: 0, xdata: None };
                let data = self.volume.fop(&ctx(), read).await.unwrap().data;
                tree.push((path, stat.mode, stat.size, data));
            }
        }
        tree
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    /// Early answers change neither what an application sees nor the resulting tree, and their attributes are right.
    #[test]
    fn answers_are_those_of_the_brick(steps in prop::collection::vec(step(), 1..120), is_alone: bool) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (early, late) = (Setting::new(), Setting::new());
            *early.slow.sole.lock() = if is_alone { Exclusivity::Everywhere } else { Exclusivity::Claimed };
            *late.slow.sole.lock() = Exclusivity::Nowhere;
            let mut one = Application::new(Arc::clone(&early.layer));
            let mut other = Application::new(Arc::clone(&late.layer));
            for step in &steps {
                prop_assert_eq!(one.step(step).await, other.step(step).await, "{:?}", step);
            }
            early.behind.all_done().await;
            prop_assert!(early.behind.core.state.lock().failures.is_empty());
            for (gfid, told) in &one.told {
                let Ok(reply) = early.layer.fop(&ctx(), Stat { gfid: *gfid, xdata: None }).await else { continue };
                let stat = reply.stat;
                prop_assert_eq!(Iatt { atime: told.atime, nlink: told.nlink, ..stat }, *told);
            }
            prop_assert_eq!(one.tree().await, other.tree().await);
            Ok(())
        })?;
    }
}
