//! A volume of one real brick in a temporary directory. What the mount asks of it is recorded, and the brick can be changed
//! behind the mount's back, as another client would.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_brick::store::initialise;
use mortar_fakes::local::{DirectConnection, locks_over};
use mortar_types::fop::{Create, Link, Lookup, Open, Release, Rename, Truncate, Write};
use mortar_types::open_flags::O_DSYNC;
use mortar_types::{
    Abilities, Along, Context, Dict, Errno, Fd, Fop, FopKind, Fops, Gfid, Outcome, RecallGuard, Recalled, Reply,
    Request, Upcall, UpcallSink, Value, keys,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;

const O_RDWR: u32 = 2;

pub(crate) struct Volume {
    /// The mount's connection to the brick.
    connection: Arc<DirectConnection>,
    /// A second connection, for changes that tests make as another client.
    other: Arc<dyn Fops>,
    runtime: Handle,
    directory: tempfile::TempDir,
    promises: AtomicBool,
    /// The next FSYNC is answered with ENOSYS.
    pub(crate) lacks_fsync: AtomicBool,
    /// Requests for this inode are answered with ESTALE. A single brick would keep a removed inode for a while.
    pub(crate) gone: Mutex<Option<Gfid>>,
    /// Writes that are to be on the disk when they are answered.
    synchronous_writes: AtomicUsize,
    /// The first is notified when the MKDIR of `slow` has begun; the second lets it finish.
    slow: (Notify, Notify),
    /// For each of the next lookups by name, the name in the root whose lookup gives the answer.
    answers: Mutex<VecDeque<&'static str>>,
}

impl Volume {
    /// Fails where the temporary directory takes no trusted xattrs.
    pub(crate) fn new(runtime: Handle) -> Result<Arc<Self>, Errno> {
        let (directory, id) = (tempfile::tempdir().unwrap(), Gfid::random());
        initialise(directory.path(), id)?;
        let _entered = runtime.enter();
        let locks = locks_over(directory.path(), 0, id);
        let connect = || DirectConnection::new("test", &locks, &Arc::default());
        Ok(Arc::new(Self {
            connection: connect(),
            other: connect(),
            runtime: runtime.clone(),
            directory,
            promises: AtomicBool::new(false),
            lacks_fsync: AtomicBool::new(false),
            gone: Mutex::default(),
            synchronous_writes: AtomicUsize::new(0),
            slow: Default::default(),
            answers: Mutex::default(),
        }))
    }

    /// Makes the volume promise recalls from now on.
    pub(crate) fn promise(&self) {
        self.promises.store(true, Ordering::Relaxed);
    }

    /// Where the brick keeps its files.
    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The fops that the mount has sent since the last call.
    pub(crate) fn take_calls(&self) -> Vec<FopKind> {
        self.connection.take_kinds()
    }

    pub(crate) fn synchronous_writes(&self) -> usize {
        self.synchronous_writes.load(Ordering::Relaxed)
    }

    pub(crate) fn upcall(&self, upcall: Upcall) {
        self.connection.tell(upcall);
    }

    /// Returns when the mount has answered the recall.
    pub(crate) fn recall(&self, recalled: Recalled) {
        let (guard, answered) = std::sync::mpsc::channel::<()>();
        self.upcall(Upcall::Recall { id: 1, what: [recalled].into(), release: RecallGuard::new(guard) });
        answered.recv().unwrap_err();
    }

    fn fop<F: Fop>(&self, request: F) -> F::Reply {
        self.runtime.block_on(self.other.fop(&Context::default(), request)).unwrap()
    }

    pub(crate) fn child_of_root(&self, name: &str) -> Gfid {
        let (parent, name) = (Gfid::ROOT, Bytes::from(name.to_owned()));
        self.fop(Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None }).stat.gfid
    }

    pub(crate) fn make_file(&self, name: &str, data: &[u8]) {
        let (parent, name) = (Gfid::ROOT, Bytes::from(name.to_owned()));
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random())));
        let made =
            self.fop(Create { parent, flags: O_RDWR, mode: 0o100_644, umask: 0, name, along: Along::NOTHING, xdata });
        self.write(made.stat.gfid, made.fd, data);
    }

    /// Gives a file in the root a second name there.
    pub(crate) fn make_link(&self, name: &str, second: &str) {
        let (new_parent, new_name) = (Gfid::ROOT, Bytes::from(second.to_owned()));
        self.fop(Link { gfid: self.child_of_root(name), new_parent, new_name, xdata: None });
    }

    pub(crate) fn rename(&self, old: &'static str, new: &'static str) {
        let (old_parent, new_parent) = (Gfid::ROOT, Gfid::ROOT);
        self.fop(Rename { old_parent, new_parent, old_name: old.into(), new_name: new.into(), xdata: None });
    }

    /// Answers the next lookups with what these names lead to, as if another client moved files between them.
    pub(crate) fn answer_lookups_as(&self, names: &[&'static str]) {
        self.answers.lock().extend(names);
    }

    /// Does `work` while the mount makes a directory `slow`, for which the kernel has locked its parent.
    pub(crate) fn during_slow_mkdir<T>(&self, work: impl FnOnce() -> T) -> T {
        self.runtime.block_on(self.slow.0.notified());
        let result = work();
        self.slow.1.notify_one();
        result
    }

    pub(crate) fn overwrite(&self, gfid: Gfid, data: &[u8]) {
        self.fop(Truncate { gfid, offset: 0, xdata: None });
        let fd = self.fop(Open { gfid, flags: O_RDWR, xdata: None }).fd;
        self.write(gfid, fd, data);
    }

    fn write(&self, gfid: Gfid, fd: Fd, data: &[u8]) {
        self.fop(Write::new(gfid, fd, 0, Bytes::copy_from_slice(data)));
        self.fop(Release { gfid, fd, xdata: None });
    }
}

#[async_trait]
impl Fops for Volume {
    async fn call(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        if let Request::Lookup(lookup) = &mut request
            && !lookup.name.is_empty()
            && let Some(name) = self.answers.lock().pop_front()
        {
            lookup.name = name.into();
        }
        match &request {
            Request::Lookup(lookup) if lookup.name == "panic" => panic!("on purpose"),
            Request::Mkdir(mkdir) if mkdir.name == "slow" => {
                self.slow.0.notify_one();
                self.slow.1.notified().await;
            }
            request if self.gone.lock().is_some_and(|gone| request.gfid() == Some(gone)) => {
                return Err(Errno::ESTALE.into());
            }
            Request::Fsync(_) if self.lacks_fsync.swap(false, Ordering::Relaxed) => return Err(Errno::ENOSYS.into()),
            Request::Write(write) if write.flags & O_DSYNC != 0 => {
                self.synchronous_writes.fetch_add(1, Ordering::Relaxed);
            }
            // As over a network: a prefetch is in flight for a while.
            Request::Readdir(_) | Request::Readdirp(_) => tokio::time::sleep(Duration::from_millis(1)).await,
            _ => {}
        }
        self.connection.call(ctx, request).await
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.connection.subscribe(sink);
    }

    fn abilities(&self) -> Abilities {
        Abilities { promises: self.promises.load(Ordering::Relaxed), ..Abilities::NONE }
    }
}
