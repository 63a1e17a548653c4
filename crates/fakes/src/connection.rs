//! One client's connection to a brick in memory.

use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use mortar_brick::locks::Locks;
use mortar_brick::server::perform_all;
use mortar_types::fop::{EntrylkCmd, LockType};
use mortar_types::{
    Abilities, ClientId, Context, DiskSession, Errno, Fops, Outcome, Reply, Request, Upcall, UpcallSink, keys,
};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Brick, Call, Fault};

pub struct Connection {
    brick: Arc<Brick>,
    pub(super) client: ClientId,
    sink: Mutex<Option<Arc<dyn UpcallSink>>>,
}

/// A call that has arrived.
struct Arrived {
    locks: Arc<Locks>,
    /// Closed when the brick's process ends.
    process: watch::Receiver<()>,
    fault: Fault,
    /// The delay in each direction.
    delay: Option<Duration>,
}

/// Passes the brick's upcalls to a connection.
struct Relay(Weak<Connection>);

impl UpcallSink for Relay {
    fn upcall(&self, upcall: Upcall) {
        if let Some(connection) = self.0.upgrade() {
            connection.tell(upcall);
        }
    }
}

impl Connection {
    pub(super) fn new(brick: Arc<Brick>, client: ClientId) -> Arc<Self> {
        Arc::new(Self { brick, client, sink: Mutex::new(None) })
    }

    pub(super) fn relay(self: &Arc<Self>) -> Arc<dyn UpcallSink> {
        Arc::new(Relay(Arc::downgrade(self)))
    }

    pub(super) fn tell(&self, upcall: Upcall) {
        let sink = self.sink.lock().clone();
        if let Some(sink) = sink {
            sink.upcall(upcall);
        }
    }

    fn arrive(&self, call: &Call) -> Result<Arrived, Errno> {
        let mut state = self.brick.state.lock();
        let state = &mut *state;
        let process = state.process.as_ref().ok_or(Errno::ENOTCONN)?;
        let (locks, process) = (Arc::clone(&process.locks), process.alive.subscribe());
        state.log.push(call.clone());
        let made = call.request.xdata().and_then(|xdata| xdata.get_gfid(keys::GFID_REQ));
        state.named.extend(call.request.gfid().into_iter().chain(made));
        let fault = state.plan.as_mut().map_or(Fault::None, |plan| plan(call));
        Ok(Arrived { locks, process, fault, delay: state.delay.as_mut().map(|delay| delay()) })
    }

    /// `false` for a lock on an inode that a GlusterFS brick does not have. Mortar's bricks also lock missing inodes.
    fn finds_what_is_to_be_locked(&self, request: &Request) -> bool {
        let gfid = match request {
            Request::Inodelk(r) if r.kind != LockType::Unlock => r.gfid,
            Request::Finodelk(r) if r.kind != LockType::Unlock => r.gfid,
            Request::Entrylk(r) if r.cmd != EntrylkCmd::Unlock => r.gfid,
            Request::Fentrylk(r) if r.cmd != EntrylkCmd::Unlock => r.gfid,
            _ => return true,
        };
        self.abilities().compounds || self.brick.disk.has(gfid)
    }

    async fn perform(
        &self,
        ctx: &Context,
        mut request: Request,
        locks: &Locks,
        fault: Fault,
        delay: Option<Duration>,
    ) -> Outcome<Reply> {
        let wait = async || {
            if let Some(delay) = delay {
                tokio::time::sleep(delay).await;
            }
        };
        let die = || {
            self.brick.set_up(false);
            Err(Errno::ENOTCONN.into())
        };
        wait().await;
        match fault {
            Fault::Fail(errno) => return Err(errno.into()),
            Fault::Die => return die(),
            Fault::None | Fault::DieAfter | Fault::FailAfter(_) => {}
        }
        if !self.finds_what_is_to_be_locked(&request) {
            return Err(Errno::ESTALE.into());
        }
        let ctx = Context { client: self.client, ..ctx.clone() };
        let set = self.brick.state.lock().set.clone();
        let is_led =
            |request: &mut Request| request.xdata_mut().as_mut().and_then(|xdata| xdata.remove(keys::LEAD)).is_some();
        let outcome = match set {
            Some(set) if is_led(&mut request) => perform_all(request, |request| set.lead(&ctx, request)).await,
            _ => perform_all(request, |request| locks.call(&ctx, request)).await,
        };
        if fault == Fault::DieAfter {
            return die();
        }
        wait().await;
        if let Fault::FailAfter(errno) = fault { Err(errno.into()) } else { outcome }
    }
}

#[async_trait]
impl Fops for Connection {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        if matches!(&request, Request::Ipc(ipc) if matches!(ipc.op, keys::IPC_ACCOUNTED | keys::IPC_ACCOUNTS)) {
            // These bricks keep no accounts, and tests that count or fail calls do not mean these.
            return Err(Errno::EOPNOTSUPP.into());
        }
        let call = Call { client: self.client, request };
        let Arrived { locks, mut process, fault, delay } = self.arrive(&call)?;
        tokio::select! {
            // Check for the brick's death first, so that a call which waited for a lock does nothing afterwards.
            biased;
            _ = process.changed() => Err(Errno::ENOTCONN.into()),
            outcome = self.perform(ctx, call.request, &locks, fault, delay) => outcome,
        }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        *self.sink.lock() = Some(sink);
    }

    fn is_up(&self) -> bool {
        self.brick.state.lock().process.is_some()
    }

    fn abilities(&self) -> Abilities {
        let disk_session = Some(DiskSession(self.brick.disk.session().into()));
        let state = self.brick.state.lock();
        let (compounds, leads, root_gfid) = (state.compounds, state.set.is_some(), state.root_gfid);
        Abilities {
            compounds,
            first_attributes: compounds,
            leads,
            disk_session,
            root_gfid,
            was_filling: self.brick.disk.is_filling(),
            ..Abilities::NONE
        }
    }

    fn silent_ago(&self) -> Option<std::time::Duration> {
        self.brick.state.lock().silent.map(|at| at.elapsed())
    }

    fn name(&self) -> &str {
        &self.brick.name
    }
}
