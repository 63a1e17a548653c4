//! Small files in one round trip (GlusterFS's `performance/quick-read` and `performance/open-behind`).
//!
//! A lookup also fetches the contents of a small file, and this layer then answers its open, read and close. The file
//! is opened on the bricks only when needed: for a lock, for a read after the cache has expired, or before a name is
//! removed, because it could not be opened afterwards. It is also opened when another client could remove it without a
//! recall to this client ([`deferred`]).
//!
//! The cache is valid until the bricks recall it or their promise ends. With bricks that promise nothing, it is valid
//! for `cache-timeout`. A change by this client always invalidates it.

mod cache;
mod deferred;
mod names;
mod options;
mod requests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use bytes::Bytes;
use mortar_observe::metrics::CACHE;
use mortar_types::fop::{
    AckReply, Create, CreateReply, Fstat, Lk, LockCmd, LockType, Lookup, Open, OpenReply, Read, ReadReply, Readdirp,
    Release, Stat, StatReply,
};
use mortar_types::open_flags::{O_DIRECT, O_EXCL};
use mortar_types::{
    Abilities, Context, Dict, Exclusivity, Fd, Fops, Gfid, Iatt, Outcome, PROMISED_FOR, RecallGuard, Recalled, Remarks,
    Reply, Request, Upcall, UpcallSink, Value, keys,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use cache::Cache;
use deferred::{Fds, Opener, is_own};
use names::{Hint, NameHints};
pub use options::Options;

/// The quick-read layer.
pub struct QuickRead {
    core: Arc<QuickReadCore>,
}

struct QuickReadCore {
    child: Arc<dyn Fops>,
    options: Options,
    cache: Cache,
    names: NameHints,
    fds: Arc<Fds>,
    locked: Locked,
    /// The child's fds that were opened with O_DIRECT.
    direct: Mutex<HashSet<Fd>>,
    sink: ArcSwapOption<QuickReadAbove>,
}

/// The layer above, to which upcalls are forwarded.
struct QuickReadAbove(Arc<dyn UpcallSink>);

impl QuickRead {
    /// To be used within a tokio runtime: opens below run as tasks.
    pub fn new(options: Options, child: Arc<dyn Fops>) -> Arc<Self> {
        let core = Arc::new(QuickReadCore {
            cache: Cache::new(options.cache_bytes_max),
            names: NameHints::default(),
            fds: Fds::new(Arc::clone(&child)),
            locked: Locked::default(),
            direct: Mutex::default(),
            sink: ArcSwapOption::empty(),
            child,
            options,
        });
        core.child.subscribe(Arc::new(QuickReadBelow(Arc::downgrade(&core))));
        Arc::new(Self { core })
    }
}

#[async_trait]
impl Fops for QuickRead {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let core = &self.core;
        match request {
            Request::Lookup(request) => core.lookup(ctx, request).await,
            Request::Stat(request) => core.stat(ctx, request).await,
            Request::Readdirp(request) => core.readdirp(ctx, request).await,
            Request::Open(request) if requests::may_wait(request.flags) => core.open(ctx, request).await,
            Request::Open(request) if request.flags & O_DIRECT != 0 => core.open_direct(ctx, request).await,
            Request::Read(request) if core.may_serve(request.fd) => core.read(ctx, request).await,
            Request::Fstat(request) if is_own(request.fd) => core.fstat(ctx, request).await,
            Request::Flush(request) if core.fds.is_waiting(request.fd) && !core.locked.contains(request.gfid) => {
                Ok(AckReply { xdata: None }.into())
            }
            Request::Release(request) if is_own(request.fd) => core.release(ctx, request).await,
            request => core.pass(ctx, request).await,
        }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.core.sink.store(Some(Arc::new(QuickReadAbove(sink))));
    }

    fn is_up(&self) -> bool {
        self.core.child.is_up()
    }

    fn sole(&self) -> Exclusivity {
        self.core.child.sole()
    }

    async fn claim(&self, inodes: Arc<[Gfid]>) -> Vec<bool> {
        self.core.child.claim(inodes).await
    }

    fn abilities(&self) -> Abilities {
        self.core.child.abilities()
    }

    fn name(&self) -> &str {
        &self.core.options.name
    }
}

impl QuickReadCore {
    async fn lookup(&self, ctx: &Context, mut request: Lookup) -> Outcome<Reply> {
        if request.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::CONTENT)) {
            // The caller asks for the contents itself, so the reply must keep them.
            return self.child.call(ctx, request.into()).await;
        }
        let sent = self.cache.sent(Instant::now());
        let name = (!request.name.is_empty()).then(|| (request.parent, request.name.clone()));
        if self.wants_contents(&request) {
            request.xdata.get_or_insert_default().set(keys::CONTENT, Value::Uint(self.options.file_bytes_max));
        }
        let mut reply = match self.child.fop(ctx, request).await {
            Ok(reply) => reply,
            Err(failure) => {
                if let Some((parent, name)) = &name {
                    self.names.forget(*parent, name);
                }
                return Err(failure);
            }
        };
        if let Some((parent, name)) = &name {
            self.note_name(*parent, name, &reply.stat);
        }
        self.learn(&reply.stat, reply.xdata.as_mut(), sent);
        Ok(reply.into())
    }

    /// If the caller sets [`keys::CONTENT`], the listing also fetches the contents of small files. This layer sets the
    /// size limit, caches the contents and removes them from the reply.
    async fn readdirp(&self, ctx: &Context, mut request: Readdirp) -> Outcome<Reply> {
        if let Some(xdata) = request.xdata.as_mut().filter(|xdata| xdata.contains(keys::CONTENT)) {
            if self.options.file_bytes_max == 0 {
                xdata.remove(keys::CONTENT);
            } else {
                xdata.set(keys::CONTENT, Value::Uint(self.options.file_bytes_max));
            }
        }
        let (sent, dir) = (self.cache.sent(Instant::now()), request.gfid);
        let mut reply = self.child.fop(ctx, request).await?;
        for entry in &mut reply.entries {
            if entry.stat.is_regular() {
                self.note_name(dir, &entry.entry.name, &entry.stat);
            }
            self.learn(&entry.stat, entry.xdata.as_mut(), sent);
        }
        Ok(reply.into())
    }

    /// Remembers where the name leads. This also lets a removal of the name drop the cached contents.
    fn note_name(&self, parent: Gfid, name: &Bytes, stat: &Iatt) {
        let fits = stat.is_regular() && stat.size <= self.options.file_bytes_max;
        self.names.note(parent, name, Hint { gfid: stat.gfid, fits });
    }

    /// How long cached contents are valid without asking the bricks.
    fn believed_for(&self) -> Duration {
        if self.child.abilities().promises { PROMISED_FOR } else { self.options.cache_timeout }
    }

    /// Whether the lookup should fetch the contents. It does not if they are cached: the attributes in the reply then
    /// show whether they are current.
    fn wants_contents(&self, request: &Lookup) -> bool {
        if self.options.file_bytes_max == 0 {
            return false;
        }
        if request.name.is_empty() {
            return !self.cache.contains(request.gfid);
        }
        let hint = self.names.get(request.parent, &request.name);
        hint.is_none_or(|hint| hint.fits && !self.cache.contains(hint.gfid))
    }

    fn learn(&self, stat: &Iatt, xdata: Option<&mut Dict>, sent: cache::RequestTime) {
        let lacks_quorum = Remarks::of(xdata.as_deref()).lacks_quorum;
        let content = xdata.and_then(|xdata| xdata.remove(keys::CONTENT));
        if !stat.is_regular() || stat.gfid.is_null() {
            return;
        }
        if lacks_quorum {
            // A deferred open could not be made up for before another client removes the file.
            return self.cache.forget(stat.gfid, Instant::now());
        }
        match content.as_ref().and_then(Value::as_bytes) {
            Some(data) if data.len() as u64 <= self.options.file_bytes_max => {
                self.cache.keep(stat, data, sent);
            }
            _ => self.cache.confirm(stat, sent, self.child.abilities().promises),
        }
    }

    async fn stat(&self, ctx: &Context, request: Stat) -> Outcome<Reply> {
        let sent = self.cache.sent(Instant::now());
        let mut reply = self.child.fop(ctx, request).await?;
        self.learn(&reply.stat, reply.xdata.as_mut(), sent);
        Ok(reply.into())
    }

    async fn open(&self, ctx: &Context, request: Open) -> Outcome<Reply> {
        if self.options.lazy_open
            && let Some(stat) = self.known_to_open(ctx, request.gfid).await
            && may_read(ctx, &stat)
        {
            let Open { gfid, flags, xdata } = request.clone();
            if let Some(fd) = self.fds.defer(Opener { ctx: ctx.clone(), gfid, flags, xdata }) {
                // A recall that came just before `defer` did not see this fd, so check the cache again.
                let is_promised = self.cache.peek(gfid, Instant::now(), self.believed_for()).is_some();
                if !is_promised && let Err(failure) = self.fds.resolve(fd).await {
                    self.release(ctx, Release { gfid, fd, xdata: None }).await?;
                    return Err(failure);
                }
                return Ok(OpenReply { fd, xdata: None }.into());
            }
        }
        self.child.call(ctx, request.into()).await
    }

    /// The attributes that are needed to answer an open here; `None` if they are not available.
    async fn known_to_open(&self, ctx: &Context, gfid: Gfid) -> Option<Iatt> {
        let peek = || self.cache.peek(gfid, Instant::now(), self.believed_for());
        let known = peek();
        if known.is_some() || !self.child.abilities().promises {
            return known;
        }
        // The kernel still knows the name, and may still have the contents: this client wrote them. One lookup serves this open, its
        // reads and the next ones.
        self.learn_anew(ctx, gfid).await;
        peek()
    }

    /// Asks for the attributes and, if they are not too long, the contents.
    async fn learn_anew(&self, ctx: &Context, gfid: Gfid) {
        let lookup = Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
        // Ignore a failure: the request that follows meets it again.
        let _ = self.lookup(ctx, lookup).await;
    }

    /// Whether reads through this fd may be served from the cache. Without lazy opens, all fds are the child's. With
    /// lazy opens, a child's fd was not opened for plain reading, or was opened before anything was cached.
    fn may_serve(&self, fd: Fd) -> bool {
        is_own(fd) || !self.options.lazy_open && !self.direct.lock().contains(&fd)
    }

    /// Opens with O_DIRECT. Reads through such an fd bypass the cache.
    async fn open_direct(&self, ctx: &Context, request: Open) -> Outcome<Reply> {
        let mut reply = self.pass(ctx, request.into()).await?;
        if let Reply::OpenReply(reply) = &mut reply {
            self.direct.lock().insert(reply.fd);
        }
        Ok(reply)
    }

    async fn read(&self, ctx: &Context, mut request: Read) -> Outcome<Reply> {
        let gfid = if is_own(request.fd) { self.fds.gfid(request.fd)? } else { request.gfid };
        let kept = || self.cache.read(gfid, Instant::now(), self.believed_for());
        let mut found = kept();
        if found.is_none() && is_own(request.fd) && self.fds.is_waiting(request.fd) {
            let stat = self.cache.peek(gfid, Instant::now(), self.believed_for());
            if stat.is_some_and(|stat| stat.size <= self.options.file_bytes_max) {
                // One lookup instead of opening it on the bricks, reading and closing.
                self.learn_anew(ctx, gfid).await;
                found = kept();
            }
        }
        if let Some((contents, stat)) = found {
            CACHE.hit();
            let start = usize::try_from(request.offset).unwrap_or(usize::MAX).min(contents.len());
            let end = start.saturating_add(request.size as usize).min(contents.len());
            let eof = end == contents.len();
            return Ok(ReadReply { stat, data: contents.slice(start..end), eof, xdata: None }.into());
        }
        CACHE.miss();
        request.fd = self.fds.resolve(request.fd).await?;
        self.child.call(ctx, request.into()).await
    }

    async fn fstat(&self, ctx: &Context, mut request: Fstat) -> Outcome<Reply> {
        let gfid = self.fds.gfid(request.fd)?;
        let sent = self.cache.sent(Instant::now());
        if self.fds.is_waiting(request.fd) {
            if let Some(stat) = self.cache.attributes(gfid, Instant::now(), self.believed_for()) {
                return Ok(StatReply { stat, xdata: None }.into());
            }
            // A deferred open is performed before the file loses a name, so a stat by gfid still finds the inode.
            return self.stat(ctx, Stat { gfid, xdata: request.xdata }).await;
        }
        request.fd = self.fds.resolve(request.fd).await?;
        let reply = self.child.fop(ctx, request).await?;
        self.cache.confirm(&reply.stat, sent, self.child.abilities().promises);
        Ok(reply.into())
    }

    async fn release(&self, ctx: &Context, mut request: Release) -> Outcome<Reply> {
        let Some(opening) = self.fds.remove(request.fd)? else { return Ok(AckReply { xdata: None }.into()) };
        match opening.await {
            Ok(fd) => {
                request.fd = fd;
                self.locked.forget(&request);
                self.child.call(ctx, request.into()).await
            }
            // The open failed, so there is nothing to close.
            Err(_) => Ok(AckReply { xdata: None }.into()),
        }
    }

    /// Passes a request down with the child's fds, and invalidates what it changes.
    async fn pass(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        for (fd, _) in request.fds_mut().into_iter().flatten() {
            *fd = self.fds.resolve(*fd).await?;
        }
        if requests::removes_a_file(&request) {
            return self.remove(ctx, request).await;
        }
        match &request {
            Request::Lk(request) => self.locked.note(request),
            // Forget the fd before the child can reuse its number.
            Request::Release(request) => {
                self.direct.lock().remove(&request.fd);
                self.locked.forget(request);
            }
            _ => {}
        }
        let Some(gfid) = requests::changed_by(&request) else {
            let created = match &request {
                Request::Create(create) => Some((create.clone(), self.cache.sent(Instant::now()))),
                _ => None,
            };
            let reply = self.child.call(ctx, request).await;
            if let (Some((create, sent)), Ok(Reply::CreateReply(reply))) = (created, &reply) {
                self.created(&create, reply, sent);
            }
            return reply;
        };
        let change = ChangeGuard::begin(&self.cache, [Some(gfid), None]);
        let reply = self.child.call(ctx, request).await;
        change.end();
        reply
    }

    /// Caches the contents that have travelled with a CREATE: the kernel keeps no page that was written in part.
    fn created(&self, request: &Create, reply: &CreateReply, sent: cache::RequestTime) {
        self.note_name(request.parent, &request.name, &reply.stat);
        if request.flags & O_DIRECT != 0 {
            self.direct.lock().insert(reply.fd);
        }
        let is_whole = request.flags & O_EXCL != 0 && reply.done.has_contents;
        match request.along.contents.as_ref().filter(|_| is_whole && reply.stat.size <= self.options.file_bytes_max) {
            Some(contents) => self.cache.keep(&reply.stat, &contents.data, sent),
            // The CREATE may have truncated an existing file.
            None => self.cache.forget(reply.stat.gfid, Instant::now()),
        }
    }

    /// Removes a name, and perhaps its inode. All deferred opens are performed first, because only the bricks know
    /// which inode the name leads to now.
    async fn remove(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let _none_waits = self.fds.open_all().await;
        let touched = match &request {
            Request::Unlink(r) => [Some((r.parent, r.name.clone())), None],
            Request::Rename(r) => [Some((r.old_parent, r.old_name.clone())), Some((r.new_parent, r.new_name.clone()))],
            Request::Put(r) => [Some((r.parent, r.name.clone())), None],
            _ => [None, None],
        };
        let [moved, replaced] =
            touched.each_ref().map(|place| place.as_ref().and_then(|(dir, name)| self.names.get(*dir, name)));
        let gfids = [moved.map(|hint| hint.gfid).or(ctx.subject), replaced.map(|hint| hint.gfid)];
        let change = ChangeGuard::begin(&self.cache, gfids);
        self.cache.names_changed();
        let reply = self.child.call(ctx, request).await;
        self.cache.names_changed();
        change.end();
        for (parent, name) in touched.iter().flatten() {
            self.names.forget(*parent, name);
        }
        // The next removal must find the file, or its open would be deferred when it is gone.
        if let (Ok(_), Some(hint), [_, Some((parent, name))]) = (&reply, moved, &touched) {
            self.names.note(*parent, name, hint);
        }
        reply
    }

    fn recall(&self, recalled: &Recalled, release: &RecallGuard) {
        if recalled.is_everything() {
            self.cache.clear();
            return self.open_before(None, release);
        }
        self.cache.forget(recalled.gfid, Instant::now());
        if recalled.flags & !Recalled::SOLE != 0 {
            // The brick sends no further recalls for the file, and the next change may remove it.
            self.open_before(Some(recalled.gfid), release);
        }
    }

    /// Performs the deferred opens of one inode, or of all, before the recall is answered.
    fn open_before(&self, gfid: Option<Gfid>, release: &RecallGuard) {
        if let Some(opened) = self.fds.open_waiting(gfid) {
            let release = release.clone();
            tokio::spawn(async move {
                opened.await;
                drop(release);
            });
        }
    }

    fn upcall(&self, upcall: Upcall) {
        match &upcall {
            Upcall::Recall { what, release, .. } => {
                for recalled in what.iter() {
                    self.recall(recalled, release);
                }
            }
            Upcall::CacheInvalidation { gfid, .. } => self.cache.forget(*gfid, Instant::now()),
            Upcall::Down => self.cache.clear(),
            Upcall::Up => {
                self.cache.clear();
                self.open_before(None, &RecallGuard::default());
            }
            Upcall::InodelkContention { .. }
            | Upcall::EntrylkContention { .. }
            | Upcall::RecallLease { .. }
            | Upcall::BricksChanged
            | Upcall::Silent { .. }
            | Upcall::Backlog { .. } => {}
        }
        if let Some(above) = &*self.sink.load() {
            above.0.upcall(upcall);
        }
    }
}

/// The child's open fds through which a POSIX lock was requested, by inode. Closing any fd of such an inode releases the
/// process's locks, so a flush must reach the bricks even if the fd's open is deferred. A lock ends at the latest with
/// the fd that it was taken through, so the open files bound the set.
#[derive(Default)]
struct Locked(Mutex<BTreeSet<(Gfid, Fd)>>);

impl Locked {
    fn note(&self, request: &Lk) {
        if request.cmd != LockCmd::Get && request.kind != LockType::Unlock {
            self.0.lock().insert((request.gfid, request.fd));
        }
    }

    fn forget(&self, request: &Release) {
        self.0.lock().remove(&(request.gfid, request.fd));
    }

    fn contains(&self, gfid: Gfid) -> bool {
        self.0.lock().range((gfid, Fd(i64::MIN))..=(gfid, Fd(i64::MAX))).next().is_some()
    }
}

/// Guards this client's change of up to two inodes, from before it is sent until its reply.
struct ChangeGuard<'a> {
    cache: &'a Cache,
    gfids: [Option<Gfid>; 2],
}

impl<'a> ChangeGuard<'a> {
    fn begin(cache: &'a Cache, gfids: [Option<Gfid>; 2]) -> Self {
        for gfid in gfids.iter().flatten() {
            cache.begin_change(*gfid);
        }
        Self { cache, gfids }
    }

    fn end(mut self) {
        for gfid in self.gfids.iter_mut().filter_map(Option::take) {
            self.cache.end_change(gfid, Instant::now());
        }
    }
}

impl Drop for ChangeGuard<'_> {
    fn drop(&mut self) {
        for gfid in self.gfids.iter().flatten() {
            self.cache.abandon_change(*gfid, Instant::now());
        }
    }
}

/// Receives the upcalls of the layer below.
struct QuickReadBelow(Weak<QuickReadCore>);

impl UpcallSink for QuickReadBelow {
    fn upcall(&self, upcall: Upcall) {
        if let Some(core) = self.0.upgrade() {
            core.upcall(upcall);
        }
    }
}

/// Whether the mode bits let the caller read; where they do not, the bricks decide.
fn may_read(ctx: &Context, stat: &Iatt) -> bool {
    let bit = if ctx.uid == stat.uid {
        0o400
    } else if ctx.gid == stat.gid || ctx.groups.contains(&stat.gid) {
        0o040
    } else {
        0o004
    };
    ctx.uid == 0 || stat.mode & bit != 0
}
