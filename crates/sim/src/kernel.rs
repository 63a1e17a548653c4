//! The kernel above a mount. It caches names and contents until they are recalled or the bricks' promise expires.
//!
//! [`Kernel::above`] puts it, and the mount's own cache of small files, on top of a client's layers.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_logic::changes::{Change, Changes};
use mortar_types::fop::{Fstat, Lookup, Read};
use mortar_types::{
    Context, Errno, Fops, Gfid, Iatt, Outcome, PROMISED_FOR, Recalled, Reply, Request, Upcall, UpcallSink,
};
use mortar_volume::quick_read::{Options, QuickRead};
use mortar_volume::write_behind::WriteBehind;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The write-behind window: how many bytes of a file's changes may be outstanding.
const WINDOW_BYTES: usize = 64;
/// The delay with which a mount's threads invalidate the kernel's caches.
const TELLING: Duration = Duration::from_millis(1);

pub(crate) struct Kernel {
    volume: Arc<dyn Fops>,
    write_behind: Arc<WriteBehind>,
    caches: Arc<Caches>,
}

#[derive(Default)]
struct Caches {
    known: Mutex<KernelCache>,
    /// Recent changes. A reply that a change has overtaken is not cached.
    changes: Arc<Changes>,
}

#[derive(Default)]
struct KernelCache {
    names: HashMap<(Gfid, Bytes), CacheEntry<Outcome<Reply>>>,
    /// Replies to reads, by inode, offset and size.
    contents: HashMap<Gfid, HashMap<(u64, u32), CacheEntry<Reply>>>,
    /// The size of each file at its last FSTAT.
    sizes: HashMap<Gfid, u64>,
}

struct CacheEntry<T> {
    what: T,
    at: Instant,
}

impl<T> CacheEntry<T> {
    fn is_believed(&self) -> bool {
        self.at.elapsed() < PROMISED_FOR
    }
}

impl Kernel {
    /// A mount of `volume`.
    pub(crate) fn above(volume: Arc<dyn Fops>) -> Arc<Self> {
        Self::with_top(volume, |top| top)
    }

    /// A mount of `volume` with the layer that `top` puts above write-behind.
    pub(crate) fn with_top(volume: Arc<dyn Fops>, top: impl FnOnce(Arc<dyn Fops>) -> Arc<dyn Fops>) -> Arc<Self> {
        let write_behind = WriteBehind::new(QuickRead::new(Options::new("v-quick-read"), volume), || WINDOW_BYTES);
        let volume = top(Arc::clone(&write_behind) as Arc<dyn Fops>);
        let caches = Arc::new(Caches::default());
        volume.subscribe(Arc::new(RecallSink(Arc::downgrade(&caches))));
        Arc::new(Self { volume, write_behind, caches })
    }

    /// Waits until the bricks have every change that was answered.
    pub(crate) async fn all_done(&self) {
        self.write_behind.all_done().await;
    }

    async fn lookup(&self, ctx: &Context, request: Lookup) -> Outcome<Reply> {
        let key = (request.parent, request.name.clone());
        if let Some(told) = self.caches.known.lock().names.get(&key).filter(|told| told.is_believed()) {
            return told.what.clone();
        }
        let (watch, at) = (self.caches.changes.watch(), Instant::now());
        let what = self.volume.call(ctx, request.into()).await;
        let stat = match &what {
            Ok(Reply::LookupReply(reply)) => reply.stat,
            // A cached ENOENT is invalidated by any recall of its directory.
            Err(failure) if failure.errno == Errno::ENOENT => Iatt { gfid: key.0, ..Iatt::default() },
            _ => return what,
        };
        let look = watch.look();
        if self.volume.abilities().promises && !look.is_stale(key.0, &key.1, &stat) {
            self.caches.known.lock().names.insert(key, CacheEntry { what: what.clone(), at });
        }
        what
    }

    /// Drops a file's contents when its size has changed, as Linux does. The recall may still be on its way.
    async fn fstat(&self, ctx: &Context, request: Fstat) -> Outcome<Reply> {
        let gfid = request.gfid;
        let reply = self.volume.call(ctx, request.into()).await?;
        let Reply::StatReply(reply) = reply else { return Err(Errno::EPROTO.into()) };
        let before = self.caches.known.lock().sizes.insert(gfid, reply.stat.size);
        if before != Some(reply.stat.size) {
            let change = Change { inodes: [Some(gfid), None, None], names: [None, None], links: false };
            self.caches.changes.note(change.clone());
            self.caches.forget(&change);
        }
        Ok(Reply::StatReply(reply))
    }

    async fn read(&self, ctx: &Context, request: Read) -> Outcome<Reply> {
        let (gfid, part) = (request.gfid, (request.offset, request.size));
        let known = |known: &KernelCache| {
            known.contents.get(&gfid)?.get(&part).filter(|told| told.is_believed())?.what.clone().into()
        };
        if let Some(reply) = known(&self.caches.known.lock()) {
            return Ok(reply);
        }
        let (watch, at) = (self.caches.changes.watch(), Instant::now());
        let what = self.volume.call(ctx, request.into()).await?;
        let stat = Iatt { gfid, ..Iatt::default() };
        let look = watch.look();
        if self.volume.abilities().promises && !look.is_stale(Gfid::NULL, &Bytes::new(), &stat) {
            let told = CacheEntry { what: what.clone(), at };
            self.caches.known.lock().contents.entry(gfid).or_default().insert(part, told);
        }
        Ok(what)
    }
}

impl Caches {
    fn forget(&self, change: &Change) {
        let mut known = self.known.lock();
        for gfid in change.inodes.iter().flatten() {
            known.contents.remove(gfid);
            known
                .names
                .retain(|_, told| !matches!(&told.what, Ok(Reply::LookupReply(reply)) if reply.stat.gfid == *gfid));
        }
        for name in change.names.iter().flatten() {
            known.names.remove(name);
        }
    }

    /// Drops the cached ENOENTs of a directory, because the brick will not report further new names in it.
    fn forget_missing(&self, directory: Gfid) {
        self.known.lock().names.retain(|(parent, _), told| *parent != directory || told.what.is_ok());
    }

    fn forget_all(&self) {
        *self.known.lock() = KernelCache::default();
    }
}

#[async_trait]
impl Fops for Kernel {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        match request {
            Request::Lookup(request) if !request.name.is_empty() => self.lookup(ctx, request).await,
            Request::Read(request) => self.read(ctx, request).await,
            Request::Fstat(request) => self.fstat(ctx, request).await,
            request => {
                let Some(change) = Change::of(&request) else { return self.volume.call(ctx, request).await };
                self.caches.forget(&change);
                let reply = self.volume.call(ctx, request).await;
                self.caches.changes.note(change.clone());
                self.caches.forget(&change);
                reply
            }
        }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.volume.subscribe(sink);
    }

    fn is_up(&self) -> bool {
        self.volume.is_up()
    }

    fn name(&self) -> &str {
        self.volume.name()
    }
}

/// Receives recalls and invalidates the caches.
struct RecallSink(Weak<Caches>);

impl UpcallSink for RecallSink {
    fn upcall(&self, upcall: Upcall) {
        let Some(caches) = self.0.upgrade() else { return };
        let Upcall::Recall { what, release, .. } = upcall else { return };
        if what.iter().any(Recalled::is_everything) {
            caches.changes.note_all();
        }
        let changes: Vec<Change> = what.iter().map(change_recalled).collect();
        changes.iter().for_each(|change| caches.changes.note(change.clone()));
        tokio::spawn(async move {
            tokio::time::sleep(TELLING).await;
            if what.iter().any(Recalled::is_everything) {
                caches.forget_all();
            }
            changes.iter().for_each(|change| caches.forget(change));
            what.iter()
                .filter(|recalled| recalled.is_forgotten() || recalled.name.is_some())
                .for_each(|recalled| caches.forget_missing(recalled.gfid));
            drop(release);
        });
    }
}

fn change_recalled(recalled: &Recalled) -> Change {
    let name = recalled.name.clone().map(|name| (recalled.gfid, name));
    Change { inodes: [Some(recalled.gfid), None, None], names: [name, None], links: false }
}
