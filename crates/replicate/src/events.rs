//! Handles the upcalls of the children: bricks that go down or come up, lock contention, recalls.

use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use mortar_logic::replicate::outage::{Next, Outage};
use mortar_set::children::Children;
use mortar_set::locks::METADATA_START;
use mortar_set::locks::kept::LockKind;
use mortar_set::settled::Settled;
use mortar_types::fop::Getxattr;
use mortar_types::{ChildSet, Context, Gfid, RecallGuard, Recalled, SubvolId, Upcall, UpcallSink, keys};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::change::unsynced::Unsynced;
use crate::inode::Inodes;
use crate::read::Reader;
use crate::scheme::KeptLocks;
use crate::{OTHERS_TELL, accounts};

/// How long operations wait for the other children when the first one is back after all were down.
const RESETTLE_MAX: Duration = Duration::from_secs(1);

struct Sink(Arc<dyn UpcallSink>);

/// Reports to the layer above.
pub(crate) struct Upwards {
    sink: ArcSwapOption<Sink>,
    /// Whether the layer was reported as up. Held while reporting, so that Up and Down arrive in order.
    told_up: Mutex<bool>,
}

impl Upwards {
    pub(crate) fn new(is_up: bool) -> Self {
        Self { sink: ArcSwapOption::empty(), told_up: Mutex::new(is_up) }
    }

    pub(crate) fn connect(&self, sink: Arc<dyn UpcallSink>) {
        self.sink.store(Some(Arc::new(Sink(sink))));
    }

    pub(crate) fn tell(&self, upcall: Upcall) {
        if let Some(sink) = &*self.sink.load() {
            sink.0.upcall(upcall);
        }
    }

    /// Reports whether any child is up, if that has changed.
    fn tell_state(&self, children: &Children) {
        let mut told_up = self.told_up.lock();
        let now_up = children.any_up();
        if *told_up != now_up {
            *told_up = now_up;
            self.tell(if now_up { Upcall::Up } else { Upcall::Down });
        }
    }
}

/// Children that come and go, and what must be done before one is used again.
pub(crate) struct Connections {
    pub(crate) children: Arc<Children>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) unsynced: Arc<Unsynced>,
    pub(crate) upwards: Arc<Upwards>,
    /// True when every child has reported whether it is up, or the wait for that is over.
    pub(crate) settled: Settled,
    /// The longest time that operations wait for `settled`.
    pub(crate) settle_max: Duration,
    /// The children that were lost, and those that are back and not used yet.
    pub(crate) outage: Mutex<Outage>,
    /// The instant from which the times in `outage` are measured.
    pub(crate) began: Instant,
    /// Prefer the child on this node for reads.
    pub(crate) choose_local: bool,
    /// See [`crate::Options::can_split`].
    pub(crate) can_split: bool,
    pub(crate) runtime: tokio::runtime::Handle,
}

impl Connections {
    /// To be called once, when the layer is made.
    pub(crate) fn begin(self: &Arc<Self>) {
        for id in self.children.ids() {
            if self.children.is_up(id) {
                self.find_local(id);
            } else if self.children.get(id).is_up() {
                self.child_event(id, true);
            }
        }
        if !self.settled.is_so() {
            self.hold_for(self.settle_max);
        }
        self.tell_accounted();
    }

    fn tell_accounted(&self) {
        self.runtime.spawn(accounts::tell(Arc::clone(&self.children)));
    }

    /// Holds operations back for at most `time`.
    fn hold_for(self: &Arc<Self>, time: Duration) {
        let (connections, hold) = (Arc::downgrade(self), self.settled.hold());
        self.runtime.spawn(async move {
            tokio::time::sleep(time).await;
            if let Some(connections) = connections.upgrade() {
                connections.settled.end(hold);
            }
        });
    }

    /// Handles a child that has come up or gone down.
    pub(crate) fn child_event(self: &Arc<Self>, id: SubvolId, up: bool) {
        if !up {
            {
                let mut outage = self.outage.lock();
                outage.lost(id, self.began.elapsed());
                self.unsynced.child_is_lost(id);
                self.children.set_down(id);
            }
            self.children_changed();
            return;
        }
        let has_lost_power = self.children.may_have_forgotten(id);
        let owes_accusations = has_lost_power || self.unsynced.owes_accusations();
        let epoch = self.children.epoch(id);
        if !owes_accusations && !self.children.awaits_others(id) {
            self.child_is_accused(id, epoch);
            self.child_is_back(id, epoch, None);
            return;
        }
        // The other children serve requests until this one has been accused.
        let connections = Arc::clone(self);
        self.runtime.spawn(async move {
            let Self { children, unsynced, .. } = &*connections;
            if owes_accusations {
                unsynced.accuse_returned(id).await;
            }
            connections.child_is_accused(id, epoch);
            let told = has_lost_power.then(|| Instant::now() + OTHERS_TELL);
            let back = async {
                if children.awaits_others(id) {
                    accounts::wait_for_others(children, id, epoch).await;
                }
                connections.child_is_back(id, epoch, told);
            };
            futures::future::join(back, unsynced.sync_accusers()).await;
        });
    }

    /// Records that this client has accused a returned child, unless that has gone down again.
    fn child_is_accused(&self, id: SubvolId, epoch: u64) {
        let _outage = self.outage.lock();
        if self.children.epoch(id) == epoch {
            self.unsynced.child_is_told(id);
            self.children.note_accused(id);
            self.tell_accounted();
        }
    }

    /// Records that all mounts have accused a returned child, as far as the bricks know. `told`: after a power cut, the
    /// time that is left to the mounts of which they know nothing.
    fn child_is_back(self: &Arc<Self>, id: SubvolId, epoch: u64, told: Option<Instant>) {
        let there = {
            let mut outage = self.outage.lock();
            // The child may have gone down again.
            if self.children.epoch(id) != epoch {
                return;
            }
            self.children.note_accused_by_others(id);
            let now = self.began.elapsed();
            outage.back(id, told.map_or(now, |told| told - self.began), now);
            outage.waiting().or(self.children.up())
        };
        if told.is_some() {
            // Mark doubtful changes now, so that other clients see the marks before they use the child.
            self.settle_doubts(there);
        }
        if let Some(again) = self.use_returned() {
            if !self.children.any_up() {
                // The other children usually return a moment later. After this wait, operations fail because no child
                // is up.
                self.hold_for(self.settle_max);
            }
            let (connections, began) = (Arc::downgrade(self), self.began);
            self.runtime.spawn(async move {
                let mut next = Some(again);
                while let Some(at) = next {
                    tokio::time::sleep_until(began + at).await;
                    next = connections.upgrade().and_then(|connections| connections.use_returned());
                }
            });
        }
    }

    /// Starts using the returned children that need not wait any longer. Returns when to call again if some still wait,
    /// measured from `began`.
    fn use_returned(self: &Arc<Self>) -> Option<Duration> {
        // Operations wait for the children that are still making their first connection.
        let has_served = self.settled.is_so() || self.children.all_heard_of();
        let (back, is_first) = {
            let mut outage = self.outage.lock();
            let back = match outage.next(self.began.elapsed()) {
                Next::Nothing => return None,
                Next::Wait(at) => return Some(at),
                Next::Use(back) => back,
            };
            let is_first = !self.children.any_up();
            self.children.set_up(back);
            (back, is_first)
        };
        for id in back.iter() {
            self.find_local(id);
        }
        if self.can_split && has_served && !is_first {
            self.recall_everything();
        }
        if is_first && self.settled.is_so() && self.children.up() != self.children.everybody() {
            // All were down: the others come back in a moment, and must not be taken for dead meanwhile.
            self.children.expect_all_again();
            self.hold_for(self.settle_max.min(RESETTLE_MAX));
        }
        self.children_changed();
        // Other returned children may have to wait longer.
        self.use_returned()
    }

    /// Other clients may have changed a returned child alone, and the children that were up could not recall that.
    fn recall_everything(&self) {
        self.reader.fds.drop_spares();
        let what = [Recalled::everything()].into();
        self.upwards.tell(Upcall::Recall { id: 0, what, release: RecallGuard::default() });
    }

    /// If all children are in `there`, holds operations back and marks the copies that may differ. Returns whether it
    /// started such marking.
    fn settle_doubts(self: &Arc<Self>, there: ChildSet) -> bool {
        if there != self.children.everybody() || !self.unsynced.has_doubts() {
            return false;
        }
        let (connections, hold) = (Arc::clone(self), self.settled.hold());
        self.runtime.spawn(async move {
            connections.unsynced.settle_doubts().await;
            connections.settled.end(hold);
        });
        true
    }

    fn children_changed(self: &Arc<Self>) {
        if !self.settle_doubts(self.children.up()) && self.children.all_heard_of() {
            self.settled.set();
        }
        self.upwards.tell_state(&self.children);
        self.upwards.tell(Upcall::BricksChanged);
    }

    /// Prefers the child for reads if the host in its pathinfo is this node (`afr/afr-common.c`
    /// afr_local_discovery_cbk).
    pub(crate) fn find_local(self: &Arc<Self>, id: SubvolId) {
        if !self.choose_local || self.reader.preference.local.get().is_some() {
            return;
        }
        let connections = Arc::clone(self);
        self.runtime.spawn(async move {
            let name = Some(Bytes::from_static(keys::PATHINFO.as_bytes()));
            let request = Getxattr { gfid: Gfid::ROOT, name, xdata: None };
            let Ok(reply) = connections.children.get(id).fop(&Context::default(), request).await else { return };
            let Some(info) = reply.dict.as_ref().and_then(|dict| dict.get_str(keys::PATHINFO)) else { return };
            if pathinfo_host(info).is_some_and(|host| Some(host) == own_host().as_deref()) {
                // The first local child stays the choice.
                connections.reader.preference.local.get_or_init(|| id);
            }
        });
    }
}

/// What the layer does with reports of its children.
pub(crate) struct Upcalls {
    pub(crate) connections: Arc<Connections>,
    pub(crate) locks: Arc<KeptLocks>,
    pub(crate) inodes: Arc<Inodes>,
    pub(crate) upwards: Arc<Upwards>,
}

impl Upcalls {
    /// Listens to all children.
    pub(crate) fn subscribe(self: &Arc<Self>) {
        let children = &self.connections.children;
        for id in children.ids() {
            let (upcalls, children) = (Arc::downgrade(self), Arc::downgrade(children));
            self.connections.children.get(id).subscribe(Arc::new(ChildSink { upcalls, children, id }));
        }
    }

    pub(crate) fn upcall(&self, id: SubvolId, upcall: Upcall) {
        match upcall {
            Upcall::Up => self.connections.child_event(id, true),
            Upcall::Down => self.connections.child_event(id, false),
            Upcall::InodelkContention { ref domain, .. } if domain == keys::DELEGATIONS => self.upwards.tell(upcall),
            Upcall::InodelkContention { gfid, flock, domain } => {
                let is_metadata = flock.start == METADATA_START;
                let ours = domain == self.locks.locker.domain
                    || domain.strip_suffix(b":metadata").is_some_and(|domain| domain == &self.locks.locker.domain[..]);
                if ours && let Some(inode) = self.inodes.peek(gfid) {
                    let kind = if is_metadata { LockKind::Metadata } else { LockKind::Data };
                    self.locks.contention(&inode, kind);
                }
            }
            Upcall::EntrylkContention { gfid, domain, .. } => {
                if domain == self.locks.locker.domain
                    && let Some(inode) = self.inodes.peek(gfid)
                {
                    self.locks.contention(&inode, LockKind::Entry);
                }
            }
            Upcall::CacheInvalidation { gfid, ref xdata, .. } => {
                let counters_moved =
                    xdata.as_ref().is_some_and(|dict| dict.keys().any(|key| key.starts_with(keys::XATTR_AFR_PREFIX)));
                if counters_moved && let Some(inode) = self.inodes.peek(gfid) {
                    inode.forget();
                }
                self.upwards.tell(upcall);
            }
            Upcall::Recall { ref what, .. } => {
                if what.iter().any(Recalled::is_evicted) {
                    self.connections.children.revoked(id);
                }
                let fds = &self.connections.reader.fds;
                for recalled in what.iter().filter(|recalled| !recalled.is_of_contents()) {
                    if recalled.gfid.is_null() { fds.drop_spares() } else { fds.drop_spare(recalled.gfid) }
                }
                // These recalls make the cached state of the copies stale: the next reader asks all bricks.
                let concerns_copies = Recalled::ACCUSED | Recalled::NLINK | Recalled::FORGET;
                let changed = |recalled: &&Recalled| !recalled.is_everything() && recalled.flags & concerns_copies != 0;
                for recalled in what.iter().filter(changed) {
                    if let Some(inode) = self.inodes.peek(recalled.gfid) {
                        inode.recall();
                    }
                }
                self.upwards.tell(upcall);
            }
            Upcall::Backlog { age } => self.connections.unsynced.child_has_backlog(id, age),
            Upcall::RecallLease { .. } | Upcall::BricksChanged | Upcall::Silent { .. } => self.upwards.tell(upcall),
        }
    }
}

/// `HOST` of `<POSIX(BRICK):HOST:PATH>`. A brick path may hold colons, a host name does not.
fn pathinfo_host(info: &str) -> Option<&str> {
    info.split_once("):")?.1.split(':').next()
}

fn own_host() -> Option<String> {
    std::fs::read_to_string("/proc/sys/kernel/hostname").ok().map(|name| name.trim().to_owned())
}

/// Receives the upcalls of one child. The references are weak, so that the layer can be dropped while its children live
/// on.
struct ChildSink {
    upcalls: Weak<Upcalls>,
    children: Weak<Children>,
    id: SubvolId,
}

impl UpcallSink for ChildSink {
    fn upcall(&self, upcall: Upcall) {
        if let Some(upcalls) = self.upcalls.upgrade() {
            upcalls.upcall(self.id, upcall);
        } else if let (Some(children), Upcall::Up | Upcall::Down) = (self.children.upgrade(), &upcall) {
            // The layer is gone, but locks that it kept are still being given back.
            match upcall {
                Upcall::Up => children.set_up(ChildSet::only(self.id)),
                _ => children.set_down(self.id),
            }
        }
    }
}
