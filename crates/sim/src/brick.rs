//! A brick: the simulated disk under the real layers of locks and promises, and the sessions of its clients.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mortar_brick::locks::Locks;
use mortar_brick::server::{CutClient, LeadRole, Root, perform_all};
use mortar_brick::upcall::{self, BACK_WITHIN, Newcomer, PromiseLayer};
use mortar_fakes::disk::Disk;
use mortar_logic::locks::{Config, MountId};
use mortar_types::{
    ClientId, Context, DiskSession, Errno, Fops, Outcome, PROMISED_FOR, Pid, Reply, Request, Upcall, UpcallSink, keys,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::faults::LostReplies;
use crate::lead::{LEADING, Lead};
use crate::link::{LinkOptions, Role};
use crate::quota::Meter;
use crate::snapshots::{Barrier, CutProcess};
use crate::standstill::Standstill;

/// The op-version that clients of GlusterFS 10 announce.
const OP_VERSION: u32 = 100_000;
/// Limits the inodes with promises. It is small, so that promises are also recalled for lack of room.
const PROMISES_MAX: usize = 64;
/// Short enough that a client becomes the sole client between the operations of other clients.
const ALONE_AFTER: Duration = Duration::from_millis(200);
/// Short enough that each client claims the inodes that it changes.
const APART_AFTER: Duration = Duration::from_millis(20);
/// How long clients take to notice that a silent brick is gone.
const FOUND_OUT_AFTER: Duration = Duration::from_secs(1);

pub struct Brick {
    pub id: usize,
    pub disk: Arc<Disk>,
    /// Whether the brick's server is paused.
    pub(crate) standstill: Standstill,
    /// Notified when the mover on the brick's server dies, as it does with the power.
    pub(crate) mover_dies: Notify,
    lists_changes: bool,
    process: Mutex<Option<Process>>,
    next_client: AtomicU64,
    next_mount: AtomicU64,
    has_power: AtomicBool,
    is_in_service: AtomicBool,
    /// The disk had yet to be filled when the last process began.
    pub(crate) was_filling: AtomicBool,
    make_lead: Mutex<Option<MakeLead>>,
    meter: OnceLock<Arc<Meter>>,
    takes_snapshots: AtomicBool,
    /// Set while replies of the lead are lost.
    pub(crate) lost_replies: Mutex<Option<LostReplies>>,
}

fn with_role(lead: Arc<Lead>) -> (Arc<Lead>, Arc<LeadRole>) {
    (Arc::clone(&lead), Arc::new(LeadRole::new(lead)))
}

/// Creates the lead for a new brick process.
type MakeLead = Box<dyn FnMut() -> Arc<Lead> + Send>;

struct Process {
    locks: Arc<Locks>,
    promises: Arc<PromiseLayer>,
    /// The connected clients, which are notified when the process dies.
    sessions: BTreeMap<ClientId, Session>,
    /// The replica set in this process, and the part that passes clients' changes to it.
    lead: Option<(Arc<Lead>, Arc<LeadRole>)>,
    cuts: Option<Arc<CutProcess>>,
}

#[derive(Clone)]
struct Session {
    closed: Closed,
    mount: u64,
    /// The directory that the client mounts.
    root: Root,
    /// Closes when the session ends.
    alive: watch::Sender<()>,
}

/// Tells a client that its connection has ended.
type Closed = Arc<dyn Fn(ClientId) + Send + Sync>;

impl Process {
    /// Disconnects all clients, and returns their sessions so that the caller can notify them.
    fn end(self) -> BTreeMap<ClientId, Session> {
        if let Some((lead, _)) = &self.lead {
            lead.end();
        }
        for client in self.sessions.keys() {
            self.locks.disconnect(*client);
            self.promises.disconnect(*client);
        }
        self.sessions
    }
}

impl Brick {
    pub fn new(id: usize, disk: Arc<Disk>, lists_changes: bool) -> Arc<Self> {
        let (process, has_power) = (Mutex::new(None), AtomicBool::new(true));
        let (next_client, next_mount) = (AtomicU64::new(1), AtomicU64::new(1));
        let brick = Self {
            id,
            disk,
            standstill: Standstill::default(),
            mover_dies: Notify::new(),
            lists_changes,
            process,
            next_client,
            next_mount,
            has_power,
            is_in_service: AtomicBool::new(true),
            was_filling: AtomicBool::new(false),
            make_lead: Mutex::default(),
            meter: OnceLock::new(),
            takes_snapshots: AtomicBool::new(false),
            lost_replies: Mutex::default(),
        };
        brick.start();
        Arc::new(brick)
    }

    /// A new id for a client, which stays the same across its connections.
    pub fn new_mount(&self) -> u64 {
        self.next_mount.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn disk_session(&self) -> DiskSession {
        DiskSession::named(&format!("{} {}", self.id, self.disk.session()))
    }

    pub fn is_running(&self) -> bool {
        self.process.lock().is_some()
    }

    pub(crate) fn answers(&self) -> bool {
        self.is_running() && !self.standstill.is_set()
    }

    /// `reset-brick`: a brick that is out of service does not run.
    pub(crate) fn set_in_service(&self, serves: bool) {
        self.is_in_service.store(serves, Ordering::Relaxed);
        if serves { self.start() } else { self.kill(false) }
    }

    /// A request of the pool's daemon, which no fault of the network strikes.
    pub(crate) async fn call_as_daemon(&self, request: Request) -> Outcome<Reply> {
        let promises = self.process.lock().as_ref().map(|process| Arc::clone(&process.promises));
        let promises = promises.filter(|_| self.answers()).ok_or(Errno::ENOTCONN)?;
        let client = ClientId(self.next_client.fetch_add(1, Ordering::Relaxed));
        let _visit = promises.visit(client);
        promises.call(&Context { client, ..Context::internal(Pid::SELF_HEAL_DAEMON) }, request).await
    }

    pub fn start(&self) {
        let mut process = self.process.lock();
        if process.is_none() && self.has_power.load(Ordering::Relaxed) && self.is_in_service.load(Ordering::Relaxed) {
            self.was_filling.store(self.disk.is_filling(), Ordering::Relaxed);
            if self.lists_changes {
                self.disk.mark_listed_changes();
            }
            let barrier = self.takes_snapshots.load(Ordering::Relaxed).then(|| Barrier::new(&self.disk));
            let inner: Arc<dyn Fops> = match (self.meter.get().inspect(|meter| meter.start()), &barrier) {
                (Some(meter), _) => Arc::clone(meter) as _,
                (None, Some(barrier)) => Arc::clone(barrier) as _,
                (None, None) => Arc::clone(&self.disk) as _,
            };
            let locks = Locks::new(inner, format!("sim:/{}", self.id), &Config::default());
            let options = upcall::UpcallOptions {
                inodes_max: PROMISES_MAX,
                alone_after: ALONE_AFTER,
                apart_after: APART_AFTER,
                is_replica: self.lists_changes,
                ..upcall::UpcallOptions::default()
            };
            let promises = PromiseLayer::new(&locks, Arc::clone(&self.disk) as _, options);
            let lead = self.make_lead.lock().as_mut().map(|make| with_role(make()));
            let cuts = barrier.map(|barrier| CutProcess::new(&promises, &locks, barrier));
            *process = Some(Process { locks, promises, sessions: BTreeMap::new(), lead, cuts });
        }
    }

    /// Gives the running process, and every later process of this brick, a lead made by `make`.
    pub fn leads(&self, mut make: impl FnMut() -> Arc<Lead> + Send + 'static) {
        let mut process = self.process.lock();
        if let Some(process) = process.as_mut() {
            process.lead = Some(with_role(make()));
        }
        *self.make_lead.lock() = Some(Box::new(make));
    }

    /// Starts the brick anew, with quota.
    pub(crate) fn meter(&self, meter: Arc<Meter>) {
        assert!(self.meter.set(meter).is_ok(), "a brick has one meter");
        self.kill(false);
        self.start();
    }

    /// Starts the brick anew, able to take snapshots.
    pub(crate) fn take_snapshots(&self) {
        self.takes_snapshots.store(true, Ordering::Relaxed);
        self.kill(false);
        self.start();
    }

    pub(crate) fn cut_process(&self) -> Option<Arc<CutProcess>> {
        self.process.lock().as_ref()?.cuts.clone()
    }

    /// Ends the brick after a run. This breaks the reference cycle between the brick and its lead.
    pub fn retire(&self) {
        *self.make_lead.lock() = None;
        self.kill(false);
    }

    pub fn lead(&self) -> Option<Arc<Lead>> {
        self.process.lock().as_ref().and_then(|process| process.lead.clone()).map(|(lead, _)| lead)
    }

    /// Kills the process immediately. With `power_cut`, its host loses power too.
    pub fn kill(&self, power_cut: bool) {
        let Some(process) = self.process.lock().take() else { return };
        self.disk.stop(power_cut);
        if power_cut {
            self.mover_dies.notify_waiters();
        }
        process.end().into_iter().for_each(|(client, session)| (session.closed)(client));
    }

    /// Cuts the host's power: the process cannot start until [`Self::restore_power`]. Clients are not notified; they
    /// notice after a timeout.
    pub fn cut_power(&self) {
        self.has_power.store(false, Ordering::Relaxed);
        let process = self.process.lock().take();
        self.disk.stop(true);
        self.mover_dies.notify_waiters();
        let sessions = process.map(Process::end).unwrap_or_default();
        tokio::spawn(async move {
            tokio::time::sleep(FOUND_OUT_AFTER).await;
            sessions.into_iter().for_each(|(client, session)| (session.closed)(client));
        });
    }

    pub fn restore_power(&self) {
        self.has_power.store(true, Ordering::Relaxed);
        self.start();
    }

    /// Assigns an id to a new client, and resolves the path that it wants to mount.
    ///
    /// # Errors
    /// ENOENT if the path does not exist. ENOTCONN if the brick is not running.
    pub async fn find(&self, path: &str) -> Result<(ClientId, Root), Errno> {
        let promises = self.process.lock().as_ref().map(|process| Arc::clone(&process.promises));
        let promises = promises.ok_or(Errno::ENOTCONN)?;
        let client = ClientId(self.next_client.fetch_add(1, Ordering::Relaxed));
        let _visit = promises.visit(client);
        let stack = Arc::clone(&promises) as Arc<dyn Fops>;
        Ok((client, Root::find(&stack, client, path).await?))
    }

    /// Begins a client's session. Returns how many changes had been done when the brick was last in touch with the
    /// mount, or `None` if the brick is not running. `closed` is called when the brick ends the session.
    pub fn connect(
        &self,
        sink: Arc<dyn UpcallSink>,
        options: LinkOptions,
        (mount, owner): (u64, usize),
        (client, root): (ClientId, Root),
        closed: impl Fn(ClientId) + Send + Sync + 'static,
    ) -> Option<u64> {
        self.end_connections_before(mount);
        let mut process = self.process.lock();
        let process = process.as_mut()?;
        let newcomer = Newcomer {
            believes: options.promises.then_some(2 * PROMISED_FOR),
            process: Some(owner.to_string().into()),
            drops_missing: true,
            is_background: options.role != Role::Mount,
            is_mover: options.role == Role::Mover,
            answers_greetings: false,
            mount: Some(mount.to_string()),
        };
        let since = process.promises.connect(client, Arc::clone(&sink), &newcomer);
        process.locks.connect(client, OP_VERSION, sink);
        process.locks.identify(client, MountId(mount));
        if let Some(cuts) = &process.cuts {
            let is_lead = owner == LEADING;
            let pausing_process =
                (options.promises && options.role == Role::Mount && !is_lead).then(|| owner.to_string());
            cuts.connect(CutClient { id: client, changes: 0, pausing_process, is_lead });
        }
        process
            .sessions
            .insert(client, Session { closed: Arc::new(closed), mount, root, alive: watch::Sender::default() });
        Some(since)
    }

    /// Ends the earlier sessions of a mount that connects again.
    fn end_connections_before(&self, mount: u64) {
        let old: Vec<ClientId> = {
            let process = self.process.lock();
            let sessions = process.iter().flat_map(|process| &process.sessions);
            sessions.filter(|(_, session)| session.mount == mount).map(|(client, _)| *client).collect()
        };
        old.into_iter().for_each(|client| self.disconnect(client));
    }

    /// Disconnects a client from the brick's side. The client finds out when the network allows.
    pub fn expel(&self, client: ClientId) {
        let session = self.process.lock().as_ref().and_then(|process| process.sessions.get(&client).cloned());
        if let Some(session) = session {
            self.disconnect(client);
            (session.closed)(client);
        }
    }

    /// The brick notices that a client has gone.
    pub fn disconnect(&self, client: ClientId) {
        let (locks, promises) = {
            let mut process = self.process.lock();
            let Some(process) = process.as_mut() else { return };
            if process.sessions.remove(&client).is_none() {
                return;
            }
            process.cuts.iter().for_each(|cuts| cuts.disconnect(client));
            (Arc::clone(&process.locks), Arc::clone(&process.promises))
        };
        locks.hold_for_return(client);
        locks.disconnect(client);
        promises.lose(client);
        promises.disconnect(client);
        self.disk.close_all_of(client, BACK_WITHIN);
    }

    /// Begins a request of a session; `None` when there is no such session.
    pub fn accept(
        &self,
        client: ClientId,
        mut ctx: Context,
        request: Request,
    ) -> Option<impl Future<Output = Outcome<Reply>> + Send + 'static> {
        let process = self.process.lock();
        let process = process.as_ref()?;
        let session = process.sessions.get(&client)?;
        let (root, alive) = (session.root, session.alive.subscribe());
        ctx.client = client;
        let (promises, set) = (Arc::clone(&process.promises), process.lead.clone().map(|(_, role)| role));
        let cuts = process.cuts.clone();
        Some(async move {
            let (promises, set, ctx, alive, cuts) = (&promises, &set, &ctx, &alive, &cuts);
            let one = |mut request: Request| async move {
                cuts.iter().for_each(|cuts| cuts.count(client, &request));
                match request.xdata_mut().as_mut().is_some_and(|xdata| xdata.remove(keys::LEAD).is_some()) {
                    true => lead(set.as_ref().ok_or(Errno::EOPNOTSUPP)?, ctx, request, alive.clone()).await,
                    false => perform(promises, ctx, root, request).await,
                }
            };
            perform_all(request, one).await
        })
    }

    pub fn has_session(&self, client: ClientId) -> bool {
        self.process.lock().as_ref().is_some_and(|process| process.sessions.contains_key(&client))
    }
}

/// Has the lead make a change. As in `mortar_rpc`, the call is dropped when its connection ends.
async fn lead(role: &LeadRole, ctx: &Context, request: Request, mut alive: watch::Receiver<()>) -> Outcome<Reply> {
    tokio::select! {
        biased;
        outcome = role.lead(ctx, request) => outcome,
        _ = alive.changed() => Err(Errno::ENOTCONN.into()),
    }
}

/// One request of a client that may mount a directory, as `mortar_brick`'s sessions pass it on.
async fn perform(promises: &Arc<PromiseLayer>, ctx: &Context, root: Root, mut request: Request) -> Outcome<Reply> {
    if root.is_whole() {
        return promises.call(ctx, request).await;
    }
    root.enter(&mut request);
    let listed = match &request {
        Request::Readdir(r) => Some(r.gfid),
        Request::Readdirp(r) => Some(r.gfid),
        _ => None,
    };
    let mut reply = promises.call(ctx, request).await?;
    root.leave(listed, &mut reply);
    Ok(reply)
}

/// Carries a brick's upcalls to a link.
pub struct ToLink<F: Fn(Upcall) + Send + Sync>(pub F);

impl<F: Fn(Upcall) + Send + Sync> UpcallSink for ToLink<F> {
    fn upcall(&self, upcall: Upcall) {
        (self.0)(upcall);
    }
}
