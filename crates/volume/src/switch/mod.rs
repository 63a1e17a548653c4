//! Changes a mount over to another graph while applications keep running (docs/adr/0006).
//!
//! Each operation passes a gate and goes to the current graph. To change over, the switch closes the gate, waits for
//! the running operations, opens all files and takes all locks in the new graph, and opens the gate again. Only one
//! graph works at a time, and an application only sees one operation that takes a little longer. The switch does not
//! wait for blocked POSIX lock requests: they stay in the old graph and are carried over when they end.
//!
//! Callers must not drop an operation's future before it has ended: its remaining work would run outside the gate.

mod absence;
mod files;
mod follow;
mod gate;
mod listing;
mod locks;
mod moved;
mod pause;
mod renewal;
mod takeover;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use async_trait::async_trait;
use mortar_logic::locks::Book;
use mortar_types::fop::{AckReply, Fsync, Fsyncdir, Getxattr, LockCmd, LockType};
use mortar_types::{
    Abilities, Context, Effect, Errno, Exclusivity, Fd, Fops, Gfid, Outcome, Reply, Request, Upcall, UpcallSink, keys,
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use crate::graph::{BrickSet, Graph};
use files::{Binding, File, Files};
use gate::Gate;

pub use takeover::{Limits, TakeError, Taken};

/// Operations wait no longer than this for a newer volfile that they may need.
const NEWEST_WITHIN: Duration = Duration::from_secs(3);

/// The layer above all graphs of a volume.
pub struct Switch {
    core: Arc<SwitchCore>,
    /// Held during a change of the graph, so that only one runs at a time.
    taking: tokio::sync::Mutex<()>,
    limits: Limits,
    heal: HealOnAccess,
}

/// Connects a healer to replica sets that applications begin to use ([`mortar_replicate::Replicate::set_heal_hook`]).
pub type HealOnAccess = fn(&[BrickSet]);

struct SwitchCore {
    name: String,
    graph: ArcSwap<Graph>,
    gate: Gate,
    /// The number of the last cut of a snapshot that has ended.
    resumed: watch::Sender<u64>,
    absences: absence::Absences,
    files: Files,
    /// The POSIX locks that applications hold, by the fds of this layer.
    locks: Mutex<Book>,
    sink: ArcSwapOption<SwitchAbove>,
    /// The channel for refresh requests; set once [`Switch::follow`] runs.
    refreshes: ArcSwapOption<mpsc::Sender<follow::Refresh>>,
    /// Counts graphs. Only the upcalls of the latest graph are forwarded.
    serial: AtomicU64,
}

struct SwitchAbove(Arc<dyn UpcallSink>);

impl Switch {
    /// `heal` is called with the replica sets of `graph` now, and with those that each later graph adds.
    pub fn new(graph: Graph, limits: Limits, heal: HealOnAccess) -> Arc<Self> {
        heal(graph.sets());
        let core = Arc::new(SwitchCore {
            name: graph.top.name().to_owned(),
            graph: ArcSwap::from_pointee(graph),
            gate: Gate::default(),
            resumed: watch::Sender::new(0),
            absences: absence::Absences::default(),
            files: Files::default(),
            locks: Mutex::default(),
            sink: ArcSwapOption::empty(),
            refreshes: ArcSwapOption::empty(),
            serial: AtomicU64::new(0),
        });
        core.listen_to(&core.graph.load().top);
        Arc::new(Self { core, taking: tokio::sync::Mutex::default(), limits, heal })
    }

    /// [`Graph::window_bytes`] of the current graph.
    pub fn window_bytes(&self) -> usize {
        self.core.graph.load().window_bytes()
    }

    /// The current graph.
    pub fn graph(&self) -> Arc<Graph> {
        self.core.graph.load_full()
    }
}

#[async_trait]
impl Fops for Switch {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        self.be_current(&request).await?;
        match request {
            Request::Lk(lk) if lk.cmd == LockCmd::SetWait && lk.kind != LockType::Unlock => {
                self.core.wait_for_lock(ctx, lk).await
            }
            Request::Getxattr(Getxattr { name: Some(name), .. }) if &name[..] == keys::REFRESH.as_bytes() => {
                self.core.refresh().await
            }
            request if finds_names(&request) && self.core.refreshes.load().is_some() => {
                let asking = Context { takes_volfiles: true, ..ctx.clone() };
                match self.core.pass(&asking, request.clone()).await {
                    Err(failure) if failure.is_outdated() => {
                        // Retry even if the refresh fails. The old graph then works as if the volume had not grown.
                        drop(tokio::time::timeout(NEWEST_WITHIN, self.core.refresh()).await);
                        self.core.pass(ctx, request).await
                    }
                    outcome => outcome,
                }
            }
            request if request.effect() == Effect::Contents => self.change_contents(ctx, request).await,
            request => self.core.pass(ctx, request).await,
        }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.core.sink.store(Some(Arc::new(SwitchAbove(sink))));
    }

    fn is_up(&self) -> bool {
        self.core.graph.load().top.is_up()
    }

    fn sole(&self) -> Exclusivity {
        self.core.graph.load().top.sole()
    }

    async fn claim(&self, inodes: Arc<[Gfid]>) -> Vec<bool> {
        let graph = self.core.graph.load_full();
        graph.top.claim(inodes).await
    }

    fn abilities(&self) -> Abilities {
        self.core.graph.load().top.abilities()
    }

    fn name(&self) -> &str {
        &self.core.name
    }
}

/// Whether the request looks up or changes names, and so needs a new volfile if the volume has grown.
const fn finds_names(request: &Request) -> bool {
    matches!(request, Request::Lookup(_)) || request.effect().changes_names()
}

impl SwitchCore {
    /// Passes the gate and performs one operation in the current graph.
    async fn pass(self: &Arc<Self>, ctx: &Context, request: Request) -> Outcome<Reply> {
        loop {
            let pass = self.gate.enter().await;
            let Some(until) = self.absences.delays(&request) else { return self.perform(ctx, request).await };
            cov_mark::hit!(new_directory_waits_for_other_mounts);
            drop(pass);
            tokio::time::sleep_until(until).await;
        }
    }

    fn top(&self) -> Arc<dyn Fops> {
        Arc::clone(&self.graph.load().top)
    }

    /// To be called inside the gate.
    async fn perform(self: &Arc<Self>, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        debug_assert!(self.gate.is_entered(), "operations reach a graph only through the gate");
        let top = self.top();
        match request {
            Request::Open(ref r) => {
                let (gfid, flags) = (r.gfid, Some(r.flags));
                let mut reply = top.call(ctx, request).await?;
                if let Reply::OpenReply(reply) = &mut reply {
                    reply.fd = self.opened(&top, gfid, flags, reply.fd);
                }
                Ok(reply)
            }
            Request::Opendir(ref r) => {
                let gfid = r.gfid;
                let mut reply = top.call(ctx, request).await?;
                if let Reply::OpenReply(reply) = &mut reply {
                    reply.fd = self.opened(&top, gfid, None, reply.fd);
                }
                Ok(reply)
            }
            Request::Create(ref r) => {
                let flags = Some(r.flags);
                let mut reply = top.call(ctx, request).await?;
                if let Reply::CreateReply(reply) = &mut reply {
                    reply.fd = self.opened(&top, reply.stat.gfid, flags, reply.fd);
                }
                Ok(reply)
            }
            Request::Release(r) => self.close(ctx, r.gfid, r.fd).await,
            Request::Releasedir(r) => self.close(ctx, r.gfid, r.fd).await,
            Request::Readdir(ref r) => self.list(&top, ctx, r.fd, request).await,
            Request::Readdirp(ref r) => self.list(&top, ctx, r.fd, request).await,
            Request::Lk(r) => self.lock(&top, ctx, r).await,
            Request::Fsync(Fsync { fd, .. }) | Request::Fsyncdir(Fsyncdir { fd, .. }) => {
                self.translate(&top, &mut request).await?;
                self.files.synced(fd, top.call(ctx, request).await)
            }
            Request::Flush(ref r) => {
                let gfid = r.gfid;
                self.translate(&top, &mut request).await?;
                let outcome = top.call(ctx, request).await;
                self.locks.lock().flush(gfid, &ctx.lk_owner);
                outcome
            }
            _ => {
                self.translate(&top, &mut request).await?;
                top.call(ctx, request).await
            }
        }
    }

    fn opened(&self, top: &Arc<dyn Fops>, gfid: Gfid, flags: Option<u32>, fd: Fd) -> Fd {
        self.files.insert(File::opened(top, gfid, flags, fd))
    }

    async fn close(&self, ctx: &Context, gfid: Gfid, fd: Fd) -> Outcome<Reply> {
        let file = self.files.remove(fd).ok_or(Errno::EBADF)?;
        self.locks.lock().release(gfid, fd);
        let binding = file.binding();
        drop(file);
        binding.close(ctx).await?;
        Ok(AckReply { xdata: None }.into())
    }

    async fn list(
        self: &Arc<Self>,
        top: &Arc<dyn Fops>,
        ctx: &Context,
        fd: Fd,
        mut request: Request,
    ) -> Outcome<Reply> {
        self.translate(top, &mut request).await?;
        match self.files.get(fd) {
            Some(file) => listing::list(&file.listed, top, ctx, request).await,
            None => top.call(ctx, request).await,
        }
    }

    /// Replaces this layer's fds in the request with those of the graph.
    async fn translate(self: &Arc<Self>, top: &Arc<dyn Fops>, request: &mut Request) -> Outcome<()> {
        for (fd, _) in request.fds_mut().into_iter().flatten().filter(|(fd, _)| !fd.is_anonymous()) {
            *fd = self.binding(top, *fd).await?.fd;
        }
        Ok(())
    }

    /// The binding of one of this layer's fds in the graph of `top`. Opens the file now if the change of the graph did
    /// not.
    async fn binding(self: &Arc<Self>, top: &Arc<dyn Fops>, fd: Fd) -> Outcome<Arc<Binding>> {
        let file = self.files.get(fd).ok_or(Errno::EBADF)?;
        let binding = file.binding();
        if binding.is_in(top) { Ok(binding) } else { self.take_over(top, fd, &file).await }
    }

    fn listen_to(self: &Arc<Self>, top: &Arc<dyn Fops>) {
        let serial = self.serial.fetch_add(1, Ordering::AcqRel) + 1;
        top.subscribe(Arc::new(SwitchBelow { core: Arc::downgrade(self), serial }));
    }

    fn tell(self: &Arc<Self>, upcall: Upcall) {
        if self.heed_cut(&upcall) {
            return;
        }
        if matches!(upcall, Upcall::Down) {
            self.absences.note();
        }
        self.follow_moved_files(&upcall);
        if let Some(above) = &*self.sink.load() {
            above.0.upcall(upcall);
        }
    }
}

/// Receives the upcalls of one graph.
struct SwitchBelow {
    core: Weak<SwitchCore>,
    serial: u64,
}

impl UpcallSink for SwitchBelow {
    fn upcall(&self, upcall: Upcall) {
        if let Some(core) = self.core.upgrade()
            && core.serial.load(Ordering::Acquire) == self.serial
        {
            core.tell(upcall);
        }
    }
}
