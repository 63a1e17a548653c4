//! Changes that a brick would refuse are not answered early. Needs trusted xattrs below the temporary directory, so it
//! needs root.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use mortar_fakes::local::{DirectConnection, DirectoryBrick};
use mortar_logic::protection::Protection;
use mortar_types::fop::{Create, Lookup, Mkdir, Open, Rename, Setattr, Stat, Unlink, Write, setattr_valid};
use mortar_types::open_flags::{O_CREAT, O_RDWR};
use mortar_types::{Along, Errno, Exclusivity, Fops, Outcome, Pid, TimeFlags, UpcallSink, Value};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::*;
use crate::utime::Utime;
use crate::write_behind::WriteBehind;

const NOBODY: u32 = 65_534;
const USER: u32 = 1000;
const STICKY: u32 = 0o1777;
const PASSES: usize = 64;

/// A brick that squashes root to the user `nobody`, and can protect existing files.
struct Judge {
    connection: Arc<DirectConnection>,
    protection: Mutex<Protection>,
    gate: Semaphore,
}

#[async_trait]
impl Fops for Judge {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let _pass = self.gate.acquire().await;
        if self.protection.lock().refuses(&request) {
            return Err(Errno::EROFS.into());
        }
        let taken_for = |id: u32| if id == 0 { NOBODY } else { id };
        let ctx = Context { uid: taken_for(ctx.uid), gid: taken_for(ctx.gid), ..ctx.clone() };
        self.connection.call(&ctx, request).await
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.connection.subscribe(sink);
    }

    fn sole(&self) -> Exclusivity {
        Exclusivity::Everywhere
    }
}

struct Setting {
    judge: Arc<Judge>,
    window_bytes: Arc<AtomicUsize>,
    volume: Arc<dyn Fops>,
    _brick: DirectoryBrick,
}

fn user(uid: u32) -> Context {
    Context { uid, gid: uid, pid: Pid(7), ..Context::default() }
}

fn fresh() -> Option<Dict> {
    Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())))
}

impl Setting {
    /// A volume whose root directory every user may write to.
    async fn new() -> Self {
        let brick = DirectoryBrick::new(0);
        let connection = brick.connect();
        let stat = Iatt { mode: 0o777, ..Iatt::default() };
        let open = Setattr { gfid: Gfid::ROOT, stat, valid: setattr_valid::MODE, xdata: None };
        (Arc::clone(&connection) as Arc<dyn Fops>).fop(&Context::default(), open).await.unwrap();
        let judge = Arc::new(Judge { connection, protection: Mutex::default(), gate: Semaphore::new(PASSES) });
        let window_bytes = Arc::new(AtomicUsize::new(1 << 20));
        let (utime, window) =
            (Utime::new("utime", false, Arc::clone(&judge) as Arc<dyn Fops>), Arc::clone(&window_bytes));
        let volume = WriteBehind::new(utime, move || window.load(Ordering::SeqCst));
        Self { judge, window_bytes, volume, _brick: brick }
    }

    async fn mkdir(&self, uid: u32, name: &'static str, mode: u32) -> Gfid {
        let request = Mkdir { parent: Gfid::ROOT, mode, umask: 0, name: name.into(), xdata: fresh() };
        self.volume.fop(&user(uid), request).await.unwrap().stat.gfid
    }

    async fn create(&self, uid: u32, parent: Gfid, name: &'static str) -> (Gfid, Fd) {
        let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.into(), xdata: None };
        assert_eq!(self.volume.fop(&user(uid), lookup).await.map(drop), Err(Errno::ENOENT.into()));
        let flags = O_RDWR | O_CREAT;
        let request =
            Create { parent, flags, mode: 0o644, umask: 0, name: name.into(), along: Along::NOTHING, xdata: fresh() };
        let reply = self.volume.fop(&user(uid), request).await.unwrap();
        (reply.stat.gfid, reply.fd)
    }

    async fn unlink(&self, uid: u32, parent: Gfid, name: &'static str) -> Outcome<()> {
        let request = Unlink { parent, name: name.into(), flags: 0, xdata: None };
        self.volume.fop(&user(uid), request).await.map(drop)
    }

    async fn rename(&self, uid: u32, parent: Gfid, old: &'static str, new: &'static str) -> Outcome<()> {
        let (old_name, new_name) = (old.into(), new.into());
        let request = Rename { old_parent: parent, new_parent: parent, old_name, new_name, xdata: None };
        self.volume.fop(&user(uid), request).await.map(drop)
    }

    async fn write(&self, (gfid, fd): (Gfid, Fd), offset: u64, flags: u32) -> Outcome<u32> {
        let request = Write { gfid, fd, offset, flags, data: "x".into(), then_sync: None, xdata: None };
        self.volume.fop(&user(USER), request).await.map(|reply| reply.written)
    }

    /// Blocks the brick until the returned value is dropped.
    async fn hold_up(&self) -> impl Drop + use<'_> {
        self.judge.gate.acquire_many(PASSES as u32).await.unwrap()
    }
}

async fn is_waiting<T>(future: impl Future<Output = T>) -> bool {
    tokio::time::timeout(Duration::from_millis(30), future).await.is_err()
}

#[tokio::test]
async fn in_a_sticky_directory_each_keeps_his_files() {
    let setting = Setting::new().await;
    let directory = setting.mkdir(USER, "d", STICKY).await;
    for name in ["theirs", "theirs too", "another"] {
        setting.create(USER, directory, name).await;
    }
    for name in ["mine", "mine too", "mine as well"] {
        setting.create(0, directory, name).await;
    }
    setting.unlink(0, directory, "mine").await.unwrap();
    for outcome in [
        setting.unlink(0, directory, "theirs").await,
        setting.rename(0, directory, "theirs too", "taken").await,
        setting.rename(0, directory, "mine too", "another").await,
    ] {
        assert_eq!(outcome, Err(Errno::EACCES.into()));
    }
    // After the refusals, changes with a certain result are still answered early.
    setting.create(0, directory, "last").await;
    let _held_up = setting.hold_up().await;
    assert!(!is_waiting(setting.unlink(0, directory, "mine as well")).await, "it is his own");
}

#[tokio::test]
async fn the_owner_of_a_sticky_directory_may_remove_everything_in_it() {
    let setting = Setting::new().await;
    let directory = setting.mkdir(USER, "d", STICKY).await;
    setting.create(0, directory, "theirs").await;
    for name in ["mine", "mine too"] {
        setting.create(USER, directory, name).await;
    }
    setting.unlink(USER, directory, "mine").await.unwrap();
    let _held_up = setting.hold_up().await;
    assert!(!is_waiting(setting.unlink(USER, directory, "theirs")).await);
}

#[tokio::test]
async fn a_directory_that_its_owner_has_closed_is_closed_for_others() {
    let setting = Setting::new().await;
    let directory = setting.mkdir(USER, "d", 0o777).await;
    for name in ["a", "b"] {
        setting.create(USER, directory, name).await;
        setting.create(0, directory, if name == "a" { "c" } else { "d" }).await;
    }
    let stat = Iatt { mode: 0o755, ..Iatt::default() };
    let close = Setattr { gfid: directory, stat, valid: setattr_valid::MODE, xdata: None };
    setting.volume.fop(&user(USER), close).await.unwrap();
    assert_eq!(setting.unlink(0, directory, "c").await, Err(Errno::EACCES.into()));
}

#[tokio::test]
async fn a_volume_that_keeps_what_it_has_says_so() {
    let setting = Setting::new().await;
    *setting.judge.protection.lock() = Protection::Worm;
    let directory = setting.mkdir(USER, "d", 0o755).await;
    for name in ["a", "b", "c"] {
        setting.create(USER, directory, name).await;
    }
    let (gfid, _) = setting.create(USER, directory, "d").await;
    let refused = Err(Errno::EROFS.into());
    assert_eq!(setting.unlink(USER, directory, "a").await, refused);
    assert_eq!(setting.rename(USER, directory, "b", "e").await, refused);
    let open = Open { gfid, flags: O_RDWR, xdata: None };
    assert_eq!(setting.volume.fop(&user(USER), open).await.map(drop), refused);
}

#[tokio::test]
async fn without_a_window_nothing_is_answered_early() {
    let setting = Setting::new().await;
    let directory = setting.mkdir(USER, "d", 0o755).await;
    for name in ["a", "b"] {
        setting.create(USER, directory, name).await;
    }
    setting.unlink(USER, directory, "a").await.unwrap();
    let (gfid, _) = setting.create(USER, directory, "c").await;
    let caller = user(USER);
    let stat = || setting.volume.fop(&caller, Stat { gfid, xdata: None });
    let open = || setting.volume.fop(&caller, Open { gfid, flags: O_RDWR, xdata: None });
    let look = |name: &'static str| {
        let lookup = Lookup { gfid: Gfid::NULL, parent: directory, flags: 0, name: name.into(), xdata: None };
        setting.volume.fop(&caller, lookup)
    };
    for window_bytes in [1 << 20, 0] {
        setting.window_bytes.store(window_bytes, Ordering::SeqCst);
        let _held_up = setting.hold_up().await;
        let waits = [
            is_waiting(look("none")).await,
            is_waiting(look("c")).await,
            is_waiting(stat()).await,
            is_waiting(open()).await,
        ];
        assert_eq!(waits, [window_bytes == 0; 4]);
    }
}

#[tokio::test]
async fn a_write_waits_for_the_disk_and_for_a_refusal() {
    for (offset, flags) in [(3, O_DSYNC), (FILE_BYTES_MAX, 0)] {
        let setting = Setting::new().await;
        let file = setting.create(USER, Gfid::ROOT, "a").await;
        setting.write(file, 0, 0).await.unwrap();
        let _held_up = setting.hold_up().await;
        assert!(!is_waiting(setting.write(file, 1, 0)).await);
        assert!(is_waiting(setting.write(file, offset, flags)).await);
    }
}

#[tokio::test]
async fn changes_wait_for_a_file_that_a_host_with_a_later_clock_has_written() {
    for lead_seconds in [0, 3600] {
        let setting = Setting::new().await;
        let file = setting.create(USER, Gfid::ROOT, "a").await;
        setting.create(USER, Gfid::ROOT, "b").await;
        setting.unlink(USER, Gfid::ROOT, "b").await.unwrap();
        let time = Some(Timespec::new(utime::now().sec + lead_seconds, 0));
        let ctx = Context { time, time_flags: TimeFlags::CTIME.or(TimeFlags::MTIME), ..user(USER) };
        let judge = Arc::clone(&setting.judge) as Arc<dyn Fops>;
        judge.fop(&ctx, Write::new(file.0, Fd::ANONYMOUS, 0, "x")).await.unwrap();
        setting.write(file, 1, O_DSYNC).await.unwrap();
        let lookup = Lookup { gfid: Gfid::NULL, parent: Gfid::ROOT, flags: 0, name: "a".into(), xdata: None };
        setting.volume.fop(&user(USER), lookup).await.unwrap();
        let _held_up = setting.hold_up().await;
        assert_eq!(is_waiting(setting.write(file, 2, 0)).await, lead_seconds > 0);
        assert_eq!(is_waiting(setting.unlink(USER, Gfid::ROOT, "a")).await, lead_seconds > 0);
    }
}
