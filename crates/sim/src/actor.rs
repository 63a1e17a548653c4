//! An application: random operations on a few names, each noted in the history.

mod burst;
mod drafts;
mod files;
mod listing;
pub(crate) mod log;
mod mail;
mod names;
mod trees;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use mortar_fakes::disk::BLOCK_BYTES;
use mortar_fakes::rng::Rng;
use mortar_types::fop::{Create, Fsyncdir, Open, Opendir, Release, Releasedir};
use mortar_types::open_flags::O_RDWR;
use mortar_types::{Along, Context, Dict, Errno, Fd, Fops, Gfid, Outcome, Pid, Timespec, Value as Xvalue, keys};
use parking_lot::Mutex;

use crate::history::{History, PendingWrite, Register, Value};
use crate::net::Net;
use crate::standstill::Delays;
use crate::trace::Trace;

pub const BLOCKS: u64 = 4;
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
/// Second links get names of their own, so that a rename never meets another link of its inode, which POSIX makes a no-op.
const LINK_NAMES: [&str; 2] = ["l0", "l1"];
const DIR_NAMES: [&str; 2] = ["x", "y"];
/// Limits the files that an actor keeps open.
const FDS_MAX: usize = 3;
/// After a rest, each actor waits a random time below this, so that actors resume at different times.
const RESTED_MS: u64 = 3_000;
const O_CREAT_EXCL_RDWR: u32 = 0o302;

/// What the actors of all clients share.
#[derive(Clone)]
pub struct Stage {
    pub net: Net,
    pub history: History,
    pub trace: Trace,
    /// The slowest operation since `bounded_from`: its duration in ms, and its description.
    pub slowest: Arc<Mutex<(u64, String)>>,
    /// Operations that begin at or after this time (ms) have a time limit.
    pub bounded_from: Arc<Mutex<Option<u64>>>,
    /// The first change that failed with an errno other than an ordinary refusal or ESTALE.
    pub first_error: Arc<Mutex<Option<String>>>,
    /// The change that each actor waits for.
    pub under_way: Arc<Mutex<BTreeMap<String, String>>>,
    pub delays: Delays,
    /// Whether the admin has taken a replica set out of the volume.
    pub has_shrunk: Arc<AtomicBool>,
}

impl Stage {
    pub fn new(net: &Net, trace: &Trace, stale_ms: u64) -> Self {
        Self {
            history: History::new(net, stale_ms),
            net: net.clone(),
            trace: trace.clone(),
            slowest: Arc::default(),
            bounded_from: Arc::default(),
            first_error: Arc::default(),
            under_way: Arc::default(),
            delays: Delays::default(),
            has_shrunk: Arc::default(),
        }
    }
}

pub struct Actor {
    pub name: String,
    pub fops: Arc<dyn Fops>,
    pub rng: Rng,
    pub stage: Stage,
    pub clock_skew: i64,
    /// Works on one file's contents only.
    pub contended: bool,
    /// Works on names of its own.
    pub delivers_mail: bool,
    /// Makes and removes trees of directories.
    pub grows_trees: bool,
    /// Appends to a log.
    pub writes_log: bool,
    /// Writes many files in a row.
    pub bursts: bool,
    /// Renames the files that it has just made.
    pub drafts: bool,
    /// The period (ms) in which the actor does nothing.
    pub rests: Range<u64>,
    /// If this gives the same value before and after an operation, all bricks were reachable throughout.
    pub steadiness: Option<Steadiness>,
    /// The real gfid of the directory that the actor's client mounts as its root.
    home: Gfid,
    dirs: Vec<Gfid>,
    files: Vec<Gfid>,
    open: Vec<(Gfid, Fd)>,
    number: u64,
    letters: Vec<mail::Letter>,
    log: Option<log::Log>,
}

/// Returns a number that identifies the current period without interruption; `None` while a brick is away.
pub type Steadiness = Arc<dyn Fn() -> Option<u64> + Send + Sync>;

impl Actor {
    pub fn new(name: String, fops: Arc<dyn Fops>, rng: Rng, stage: Stage, number: u64) -> Self {
        let (dirs, files, open) = (vec![Gfid::ROOT], Vec::new(), Vec::new());
        Self {
            name,
            fops,
            rng,
            stage,
            clock_skew: 0,
            contended: false,
            delivers_mail: false,
            grows_trees: false,
            writes_log: false,
            bursts: false,
            drafts: false,
            rests: 0..0,
            steadiness: None,
            home: Gfid::ROOT,
            dirs,
            files,
            open,
            number: number << 32,
            letters: Vec::new(),
            log: None,
        }
    }

    /// Performs `count` operations with pauses of up to `pause_ms`, then closes its files.
    pub async fn run(mut self, count: usize, pause_ms: u64) {
        for _ in 0..count {
            let pause = self.rng.below(pause_ms.max(1));
            if pause > 0 {
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
            if self.rests.contains(&self.stage.net.now_ms()) {
                let rest = self.rests.end - self.stage.net.now_ms() + self.rng.below(RESTED_MS);
                tokio::time::sleep(Duration::from_millis(rest)).await;
            }
            let began = self.stage.net.now_ms();
            let what = self.step().await;
            let took = self.stage.net.now_ms() - began;
            if !self.bursts && !self.drafts {
                self.stage.delays.note(&self.name, what, began, took);
            }
            if self.stage.bounded_from.lock().is_some_and(|from| began >= from) {
                let mut slowest = self.stage.slowest.lock();
                if took > slowest.0 {
                    *slowest = (took, format!("{} {what} at {began} ms", self.name));
                }
            }
        }
        for (gfid, fd) in std::mem::take(&mut self.open) {
            self.release(gfid, fd).await;
        }
    }

    async fn step(&mut self) -> &'static str {
        if self.contended {
            return self.contended_step().await;
        }
        if self.delivers_mail {
            return self.mail_step().await;
        }
        if self.grows_trees {
            return self.tree_step().await;
        }
        if self.writes_log {
            return self.log_step().await;
        }
        if self.bursts {
            return self.burst_step().await;
        }
        if self.drafts {
            return self.draft_step().await;
        }
        match self.rng.below(100) {
            0..14 => self.create().await,
            14..22 => self.lookup().await,
            22..48 => self.write().await,
            48..54 => self.fsync().await,
            54..66 => self.read().await,
            66..74 => self.rename().await,
            74..80 => self.unlink().await,
            80..83 => self.link().await,
            83..87 => self.mkdir().await,
            87..89 => self.rmdir().await,
            89..92 => self.setattr().await,
            92..94 => self.setxattr().await,
            94..96 => self.truncate().await,
            96..98 => self.list().await,
            _ => self.close_one().await,
        }
    }

    async fn contended_step(&mut self) -> &'static str {
        if self.open.is_empty() {
            let name = Bytes::from_static(b"a");
            let Some(stat) = self.look_up(Gfid::ROOT, name.clone()).await else { return "lookup" };
            let open = Open { gfid: stat.gfid, flags: O_RDWR, xdata: None };
            if let Ok(reply) = self.fops.fop(&self.ctx(), open).await {
                self.open.push((stat.gfid, reply.fd));
            }
            return "open";
        }
        match self.rng.below(10) {
            0..6 => self.write().await,
            6..9 => self.read().await,
            _ => self.fsync().await,
        }
    }

    /// Makes the actor work in the directory `home`. `is_mounted`: the actor's client has mounted `home` as its root.
    pub fn settle_in(&mut self, home: Gfid, is_mounted: bool) {
        if is_mounted {
            self.home = home;
        } else if !home.is_root() {
            self.dirs = vec![home];
        }
    }

    /// Makes a directory in the volume's root, which others may mount.
    pub async fn make_home(mut self, name: &'static str) -> Option<Gfid> {
        // A mount answers a mkdir itself only after it has seen a few.
        for name in ["w0", "w1", "w2", "w3"] {
            self.make_dir(Gfid::ROOT, Bytes::from_static(name.as_bytes())).await?;
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        let home = self.make_dir(Gfid::ROOT, Bytes::from_static(name.as_bytes())).await?;
        // Sync the name: a client that mounts a directory which a power cut has removed would wait for ever.
        let opened = self.fops.fop(&self.ctx(), Opendir { gfid: Gfid::ROOT, xdata: None }).await.ok()?;
        let fsync = Fsyncdir { gfid: Gfid::ROOT, fd: opened.fd, datasync: 0, xdata: None };
        self.sync(Gfid::ROOT, fsync.into()).await;
        drop(self.fops.fop(&self.ctx(), Releasedir { gfid: Gfid::ROOT, fd: opened.fd, xdata: None }).await);
        Some(home)
    }

    /// Makes the one file of a contended run.
    pub async fn make_shared_file(&mut self) {
        let (parent, name, gfid) = (Gfid::ROOT, Bytes::from_static(b"a"), self.rng.gfid());
        let writes = vec![(Register::Name(parent, name.clone()), Value::Inode(gfid))];
        let begun = self.begin(|| format!("create the shared file {gfid}"), writes);
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Xvalue::Gfid(gfid)));
        let create =
            Create { parent, flags: O_CREAT_EXCL_RDWR, mode: 0o644, umask: 0, name, along: Along::NOTHING, xdata };
        let outcome = self.fops.fop(&self.ctx(), create).await;
        if self.end(begun, &outcome, |_| None)
            && let Ok(reply) = outcome
        {
            self.open.push((gfid, reply.fd));
        }
    }

    fn ctx(&self) -> Context {
        let seconds = 1_000_000 + i64::try_from(self.stage.net.now_ms() / 1000).unwrap_or(0) + self.clock_skew;
        let nsec = u32::try_from(self.stage.net.now_ms() % 1000 * 1_000_000).unwrap_or(0);
        Context { pid: Pid(1000), time: Some(Timespec::new(seconds, nsec)), ..Context::default() }
    }

    fn dir(&mut self) -> Gfid {
        self.rng.pick(&self.dirs).copied().unwrap_or(Gfid::ROOT)
    }

    fn name_of(&mut self, names: &[&'static str]) -> Bytes {
        Bytes::from_static(names[self.rng.index(names.len())].as_bytes())
    }

    /// The real gfid of a directory: translates the root of a mounted folder.
    fn place(&self, gfid: Gfid) -> Gfid {
        if gfid.is_root() { self.home } else { gfid }
    }

    fn name_in(&self, parent: Gfid, name: Bytes) -> Register {
        Register::Name(self.place(parent), name)
    }

    fn begin(&self, text: impl FnOnce() -> String, writes: Vec<(Register, Value)>) -> PendingWrite {
        let text = format!("{:>7} {}: {}", self.stage.net.now_ms(), self.name, text());
        self.stage.under_way.lock().insert(self.name.clone(), text.clone());
        self.stage.trace.step(&[30, writes.len() as u64], || text);
        self.stage.history.begin(&self.name, writes)
    }

    /// Records how a change ended. Returns whether it was acknowledged.
    fn end<T>(&self, begun: PendingWrite, outcome: &Outcome<T>, known: impl FnOnce(&T) -> Option<Value>) -> bool {
        let errno = outcome.as_ref().err().map(|failure| failure.errno);
        let fact = errno.map_or(0, |errno| u64::from(errno.0.unsigned_abs()));
        self.stage.trace.step(&[31, fact], || format!("{:>7} {}: ends {errno:?}", self.stage.net.now_ms(), self.name));
        let begun_as = self.stage.under_way.lock().remove(&self.name).unwrap_or_default();
        if let Some(errno) = errno.filter(|errno| !is_refusal(*errno) && *errno != Errno::ESTALE) {
            self.stage
                .first_error
                .lock()
                .get_or_insert_with(|| format!("{} fails with {errno}", begun_as.trim_start()));
        }
        match outcome {
            Ok(reply) => {
                self.stage.history.acknowledge(begun, known(reply));
                true
            }
            Err(failure) if is_refusal(failure.errno) => {
                self.stage.history.refuse(begun);
                false
            }
            Err(_) => false,
        }
    }

    fn know_file(&mut self, gfid: Gfid) {
        if !self.files.contains(&gfid) {
            self.files.push(gfid);
        }
    }

    async fn keep_open(&mut self, gfid: Gfid, fd: Fd) {
        self.open.push((gfid, fd));
        if self.open.len() > FDS_MAX {
            let (gfid, fd) = self.open.remove(0);
            self.release(gfid, fd).await;
        }
    }

    async fn release(&self, gfid: Gfid, fd: Fd) {
        // Closing cannot fail in a way that an application sees.
        drop(self.fops.fop(&self.ctx(), Release { gfid, fd, xdata: None }).await);
    }

    async fn close_one(&mut self) -> &'static str {
        if !self.open.is_empty() {
            let (gfid, fd) = self.open.remove(0);
            self.release(gfid, fd).await;
        }
        "close"
    }
}

/// The number in each block of a file's contents; 0 for a missing block.
pub fn numbers(data: &[u8]) -> Vec<u64> {
    let block = |at: u64| {
        let start = at as usize * BLOCK_BYTES;
        let bytes = data.get(start..start + BLOCK_BYTES).and_then(|bytes| bytes.try_into().ok());
        bytes.map_or(0, u64::from_le_bytes)
    };
    (0..BLOCKS).map(block).collect()
}

/// Whether an errno means that the change was not made and never will be.
pub(crate) const fn is_refusal(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::EEXIST
            | Errno::ENOENT
            | Errno::ENOTDIR
            | Errno::EISDIR
            | Errno::ENOTEMPTY
            | Errno::EINVAL
            | Errno::EPERM
    )
}
