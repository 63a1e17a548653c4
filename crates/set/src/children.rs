//! The subvolumes (children) of a set: which are up, the quorum, and concurrent requests to several of them.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{OptionFuture, join_all};
use mortar_logic::liveness::Latency;
use mortar_logic::replicate::outage::is_of_the_network;
use mortar_logic::replicate::quorum::Quorum;
use mortar_logic::replicate::read_child::Load;
use mortar_logic::replicate::unsynced::Sessions;
use mortar_types::{
    ChildSet, Context, DiskSession, Errno, Failure, Fops, Gfid, Moment, Outcome, Reply, Request, SubvolId, SubvolMap,
    Value,
};
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use crate::all_children::Replies;

/// How long after a power cut copies may have different names although none is accused. Within this time clients mark
/// what may be lost, and a heal follows.
const UNEVEN_FOR: Duration = Duration::from_secs(60);

/// The polling interval while waiting for a child to come back.
const LOOK: Duration = Duration::from_millis(20);

/// The children of the layer.
pub struct Children {
    all: SubvolMap<Child>,
    /// The children that are used. One set, so that several can come into use at the same moment.
    up: RwLock<ChildSet>,
    /// Incremented whenever a child comes up, goes down or revokes locks. State cached under an older generation may be
    /// stale.
    generation: AtomicU64,
    /// When a child was last found to have lost its power.
    power_cut: Mutex<Option<Instant>>,
    /// When a child has last revoked this client's locks.
    revoked_at: Mutex<Option<Moment>>,
    /// Which children must be up for the set to work.
    pub quorum: Quorum,
    /// Children without contents.
    pub arbiters: Option<ChildSet>,
    /// The layer's name, which is also the domain of its locks.
    pub layer: String,
    /// A child has told of a limit of quota.
    pub has_limits: AtomicBool,
    /// A child that has found a limit reached before the others, and until when that counts.
    pub strict: Mutex<Option<(SubvolId, Instant)>>,
}

/// The generation of the children at some moment, if all were up.
#[derive(Clone, Copy)]
pub struct Attendance(Option<u64>);

struct Child {
    fops: Arc<dyn Fops>,
    /// Whether the child has reported up or down since the last time that all children were down.
    heard_of: AtomicBool,
    /// How often the child went down. Marks belong to one epoch.
    epoch: AtomicU64,
    /// When the child last came into use; `None` if it has been in use from the beginning.
    came_up: Mutex<Option<Moment>>,
    /// When the child last went down.
    went_down: Mutex<Option<Instant>>,
    /// How often the child has given this client's locks to others because this client did not answer.
    revocations: AtomicU64,
    /// The name of the child's current disk session; `disk_sessions` counts how often it has changed.
    disk_session: Mutex<Option<DiskSession>>,
    disk_sessions: AtomicU64,
    /// The disk session has changed, and the child has not been accused of what it may have forgotten.
    awaits_accusations: AtomicBool,
    /// The disk session is new to this client, and other mounts may not have accused the child yet.
    awaits_others: AtomicBool,
    reads_pending: AtomicU32,
    /// How long the child takes to answer a read.
    latency: Mutex<Latency>,
}

impl Children {
    /// `layer`: the name of the layer. The last `arbiter_count` children keep no contents.
    pub fn new(layer: String, quorum: Quorum, arbiter_count: usize, subvolumes: Vec<Arc<dyn Fops>>) -> Self {
        let child = |fops: Arc<dyn Fops>| Child {
            heard_of: AtomicBool::new(fops.is_up()),
            epoch: AtomicU64::new(0),
            came_up: Mutex::default(),
            went_down: Mutex::default(),
            revocations: AtomicU64::new(0),
            disk_session: Mutex::new(fops.abilities().disk_session),
            disk_sessions: AtomicU64::new(0),
            awaits_accusations: AtomicBool::new(false),
            awaits_others: AtomicBool::new(false),
            reads_pending: AtomicU32::new(0),
            latency: Mutex::default(),
            fops,
        };
        let all: SubvolMap<Child> = subvolumes.into_iter().map(child).collect::<Vec<_>>().into();
        let arbiters = (arbiter_count > 0).then(|| {
            let first = all.len().saturating_sub(arbiter_count);
            all.select(|id, _| id.0 >= first)
        });
        let up = RwLock::new(all.select(|_, child| child.heard_of.load(Ordering::Acquire)));
        let (power_cut, revoked_at, has_limits, strict) = Default::default();
        Self {
            all,
            up,
            generation: AtomicU64::new(1),
            power_cut,
            revoked_at,
            quorum,
            arbiters,
            layer,
            has_limits,
            strict,
        }
    }

    #[expect(clippy::len_without_is_empty, reason = "a set has at least one child")]
    pub const fn len(&self) -> usize {
        self.all.len()
    }

    pub fn ids(&self) -> impl Iterator<Item = SubvolId> + use<> {
        (0..self.all.len()).map(SubvolId)
    }

    pub fn get(&self, id: SubvolId) -> &Arc<dyn Fops> {
        &self.all[id].fops
    }

    /// See [`mortar_types::Abilities::root_gfid`]. A child that has never been connected does not know it.
    pub fn root_gfid(&self) -> Gfid {
        self.ids().map(|id| self.get(id).abilities().root_gfid).find(|gfid| !gfid.is_root()).unwrap_or(Gfid::ROOT)
    }

    pub fn everybody(&self) -> ChildSet {
        ChildSet::all(self.len())
    }

    /// Those of `some` that store contents, not only names and attributes.
    pub fn with_contents(&self, some: ChildSet) -> ChildSet {
        self.arbiters.map_or(some, |arbiters| some.minus(arbiters))
    }

    pub fn is_arbiter(&self, id: SubvolId) -> bool {
        self.arbiters.is_some_and(|arbiters| arbiters[id])
    }

    pub fn is_quorum(&self, members: ChildSet) -> bool {
        self.quorum.is_met(members, self.len())
    }

    pub fn check_quorum(&self, members: ChildSet) -> Outcome<()> {
        if self.is_quorum(members) { Ok(()) } else { Err(Quorum::ERRNO.into()) }
    }

    /// To be noted before a step whose failure may be due to an absent child: that child may be back at its end.
    pub fn attendance(&self) -> Attendance {
        let generation = self.generation();
        let are_all_up = self.connected() == self.everybody();
        Attendance(are_all_up.then_some(generation))
    }

    /// Whether a child was away, or has revoked locks, at any time since `before`.
    pub fn was_any_away(&self, before: Attendance) -> bool {
        before.0.is_none() || before.0 != self.attendance().0
    }

    /// As [`Self::up`], without the children whose connection knows of its end before this layer does.
    pub fn connected(&self) -> ChildSet {
        self.up().filter(|id| self.get(id).is_up())
    }

    /// Whether one of `members` has been down at any time since `moment`.
    pub fn was_any_down(&self, members: ChildSet, moment: Moment) -> bool {
        !members.minus(self.connected().and(self.up_since(moment))).is_empty()
    }

    /// Marks an EIO that a child which was away might have avoided ([`Failure::lacks_a_copy`]).
    pub fn explain(&self, mut failure: Failure, before: Attendance) -> Failure {
        if failure.errno == Errno::EIO && self.was_any_away(before) {
            failure.xdata.get_or_insert_default().set(mortar_types::keys::COPY_AWAY, Value::Int(1));
        }
        failure
    }

    /// The children that are up, if they are a quorum.
    pub fn up_quorum(&self) -> Outcome<ChildSet> {
        let up = self.up();
        self.check_quorum(up)?;
        Ok(up)
    }

    pub fn up(&self) -> ChildSet {
        *self.up.read()
    }

    /// The children that have been in use from `moment` until now.
    pub fn up_since(&self, moment: Moment) -> ChildSet {
        self.up().filter(|id| *self.all[id].came_up.lock() < Some(moment))
    }

    /// Fails if the locks that a change relies on may have ended ([`Context::locked_at`], [`Context::internal_locks_at`]).
    pub fn check_locks(&self, ctx: &Context) -> Outcome<()> {
        // One eviction counts for all children: those of the others may still be on their way.
        if ctx.internal_locks_at.is_some_and(|locked| *self.revoked_at.lock() > Some(locked)) {
            cov_mark::hit!(evicted_client_stops_its_steps);
            return Err(Errno::ENOTCONN.into());
        }
        ctx.locked_since().map_or(Ok(()), |moment| self.check_quorum(self.up_since(moment)))
    }

    pub fn any_up(&self) -> bool {
        !self.up().is_empty()
    }

    /// Whether no child is still making its first connection.
    pub fn all_heard_of(&self) -> bool {
        self.all.iter().all(|(_, child)| child.heard_of.load(Ordering::Acquire))
    }

    /// Whether some child has neither connected nor failed to.
    pub fn is_any_connecting(&self) -> bool {
        self.all.iter().any(|(_, child)| !child.heard_of.load(Ordering::Acquire) && !child.fops.is_up())
    }

    pub fn is_up(&self, id: SubvolId) -> bool {
        self.up()[id]
    }

    pub fn epoch(&self, id: SubvolId) -> u64 {
        self.all[id].epoch.load(Ordering::Acquire)
    }

    /// The epoch that the child's locks belong to. When it changes, the locks that the child had granted are lost.
    pub fn lock_epoch(&self, id: SubvolId) -> u64 {
        // Both counters only grow, so the sum changes whenever either does.
        self.epoch(id) + self.all[id].revocations.load(Ordering::Acquire)
    }

    /// When the child's connection has last ended.
    pub fn went_down(&self, id: SubvolId) -> Option<Instant> {
        *self.all[id].went_down.lock()
    }

    /// Whether the child's connection has ended at `moment` or later.
    pub fn went_down_since(&self, id: SubvolId, moment: Instant) -> bool {
        self.went_down(id).is_some_and(|at| at >= moment)
    }

    /// Records that the child has given this client's locks to others.
    pub fn revoked(&self, id: SubvolId) {
        *self.revoked_at.lock() = Some(Moment::now());
        self.all[id].revocations.fetch_add(1, Ordering::AcqRel);
        self.generation.fetch_add(1, Ordering::AcqRel);
    }

    /// For each child in `targets`, the epoch in which it is asked for a lock.
    pub fn epochs(&self, targets: ChildSet) -> SubvolMap<Option<u64>> {
        self.all.map(|id, _| targets[id].then(|| self.lock_epoch(id)))
    }

    /// The number of the child's current disk session. It may have forgotten unsynced changes of earlier ones.
    pub fn disk_session(&self, id: SubvolId) -> u64 {
        self.all[id].disk_sessions.load(Ordering::Acquire)
    }

    /// Continues the numbers of the disk sessions of the layer that this one replaces. Returns which of that layer's children
    /// each child is.
    pub fn inherit(&self, before: &Self) -> SubvolMap<Option<SubvolId>> {
        *self.power_cut.lock() = *before.power_cut.lock();
        self.all.map(|own_id, child| {
            let (id, same) = before.all.iter().find(|(_, old)| Arc::ptr_eq(&old.fops, &child.fops))?;
            if !before.is_up(id) && (same.heard_of.load(Ordering::Acquire) || before.awaits_others(id)) {
                // Even if it is connected: it may still have to be accused, or to wait for another copy.
                self.set_down(own_id);
            }
            child.disk_session.lock().clone_from(&same.disk_session.lock());
            child.disk_sessions.store(before.disk_session(id), Ordering::Release);
            child.awaits_others.store(before.awaits_others(id), Ordering::Release);
            if same.awaits_accusations.load(Ordering::Acquire) {
                cov_mark::hit!(next_layer_accuses_a_returned_brick);
                child.awaits_accusations.store(true, Ordering::Release);
            }
            Some(id)
        })
    }

    pub fn disk_sessions(&self) -> SubvolMap<u64> {
        self.all.map(|id, _| self.disk_session(id))
    }

    pub fn sessions_of(&self, children: ChildSet) -> Sessions {
        self.all.map(|id, _| children[id].then(|| self.disk_session(id)))
    }

    /// Whether a child that comes back has another session of its disk, and so may have lost unsynced changes. That holds
    /// until [`Self::note_accused`]. A child that reports no sessions, as GlusterFS's bricks, counts as having lost nothing.
    pub fn may_have_forgotten(&self, id: SubvolId) -> bool {
        let child = &self.all[id];
        let Some(now) = child.fops.abilities().disk_session else { return false };
        let mut session = child.disk_session.lock();
        let before = session.replace(now);
        // A brick that has just joined is accused of everything.
        if before != Some(now) && (before.is_some() || !child.fops.abilities().was_filling) {
            child.awaits_others.store(true, Ordering::Release);
        }
        if before.is_some_and(|before| before != now) {
            child.disk_sessions.fetch_add(1, Ordering::AcqRel);
            child.awaits_accusations.store(true, Ordering::Release);
            *self.power_cut.lock() = Some(Instant::now());
        }
        child.awaits_accusations.load(Ordering::Acquire)
    }

    /// Records that a child has been accused of what it may have forgotten.
    pub fn note_accused(&self, id: SubvolId) {
        self.all[id].awaits_accusations.store(false, Ordering::Release);
    }

    /// Whether the child may be back from a power cut of which other mounts have not accused it yet.
    pub fn awaits_others(&self, id: SubvolId) -> bool {
        self.all[id].awaits_others.load(Ordering::Acquire)
    }

    pub fn note_accused_by_others(&self, id: SubvolId) {
        self.all[id].awaits_others.store(false, Ordering::Release);
    }

    /// The sessions of the children's disks, except those of the children that are yet to be accused. `None` unless each
    /// child has told one: a session that this client has never seen would look like a power cut that it has missed.
    pub fn accounted_sessions(&self) -> Option<Vec<DiskSession>> {
        let mut accounted = Vec::new();
        for (_, child) in self.all.iter() {
            let session = child.disk_session.lock();
            accounted.extend((!child.awaits_accusations.load(Ordering::Acquire)).then_some((*session)?));
        }
        Some(accounted)
    }

    /// Whether a recent power cut may have left a name on one copy only, with no mark and no quorum to say which copy
    /// is right. Such a name counts as existing.
    pub fn may_be_uneven(&self) -> bool {
        !self.quorum.is_configured() && self.lost_power_lately()
    }

    /// Whether a child has lately come back from a power cut.
    pub fn lost_power_lately(&self) -> bool {
        self.power_cut.lock().is_some_and(|at| at.elapsed() < UNEVEN_FOR)
    }

    /// Whether to wait for the children in `lacking`, because the network as a whole has just failed briefly. A lock
    /// that they did not grant is then given back and taken again.
    pub fn are_awaited(&self, lacking: ChildSet) -> bool {
        !lacking.is_empty() && is_of_the_network(self.quorum, self.all.iter().map(|(_, child)| child.fops.silent_ago()))
    }

    /// Waits until all children are up, or no longer [awaited](Self::are_awaited).
    pub async fn wait_for_all(&self) {
        loop {
            tokio::time::sleep(LOOK).await;
            if !self.are_awaited(self.everybody().minus(self.up())) {
                return;
            }
        }
    }

    /// Waits until `generation` is over, but not beyond `until`.
    pub async fn wait_for_change(&self, generation: u64, until: Instant) {
        while self.generation() == generation && Instant::now() < until {
            tokio::time::sleep(LOOK).await;
        }
    }

    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub fn load(&self) -> SubvolMap<Load> {
        self.all.map(|_, child| Load {
            reads_pending: child.reads_pending.load(Ordering::Relaxed),
            latency_us: child.latency.lock().mean_us(),
        })
    }

    /// Records that children are used from now on.
    pub fn set_up(&self, back: ChildSet) {
        back.iter().for_each(|id| self.all[id].heard_of.store(true, Ordering::Release));
        back.minus(self.up()).iter().for_each(|id| *self.all[id].came_up.lock() = Some(Moment::now()));
        let mut up = self.up.write();
        *up = up.or(back);
        drop(up);
        self.generation.fetch_add(1, Ordering::AcqRel);
    }

    /// Records that a child is gone.
    pub fn set_down(&self, id: SubvolId) {
        self.all[id].heard_of.store(true, Ordering::Release);
        *self.all[id].went_down.lock() = Some(Instant::now());
        self.all[id].epoch.fetch_add(1, Ordering::AcqRel);
        self.up.write().remove(id);
        self.generation.fetch_add(1, Ordering::AcqRel);
    }

    /// Calls `ask` concurrently for every child in `targets` and waits for all results.
    pub async fn each<T, F>(&self, targets: ChildSet, mut ask: impl FnMut(SubvolId) -> F) -> SubvolMap<Option<T>>
    where
        F: Future<Output = T>,
    {
        let asked = self.all.ids().map(|id| OptionFuture::from(targets[id].then(|| ask(id))));
        join_all(asked).await.into()
    }

    /// Sends the same request to every child in `targets`.
    pub async fn broadcast(&self, ctx: &Context, targets: ChildSet, request: &Request) -> Replies {
        self.each(targets, |id| self.get(id).call(ctx, request.clone())).await
    }

    /// To be called when the first child is back after all were down: the others may be on their way back, too.
    pub fn expect_all_again(&self) {
        let up = self.up();
        for (id, child) in self.all.iter() {
            child.heard_of.store(up[id], Ordering::Release);
        }
    }

    /// Records how long a child took to answer a read.
    pub fn answered(&self, id: SubvolId, took: Duration) {
        self.all[id].latency.lock().record(took);
    }

    /// After how long an answer to a read counts as late.
    pub fn late_after(&self, id: SubvolId) -> Duration {
        self.all[id].latency.lock().late_after()
    }

    /// Sends a request to one child, and counts it in the child's load while it runs.
    pub async fn read(&self, ctx: &Context, id: SubvolId, request: Request) -> Outcome<Reply> {
        let _pending = ReadInFlight::new(&self.all[id].reads_pending);
        self.get(id).call(ctx, request).await
    }

    /// Whether all of `targets` take several fops in one message.
    pub fn takes_compounds(&self, targets: ChildSet) -> bool {
        !targets.is_empty() && targets.iter().all(|id| self.get(id).abilities().compounds)
    }
}

struct ReadInFlight<'a>(&'a AtomicU32);

impl<'a> ReadInFlight<'a> {
    fn new(counter: &'a AtomicU32) -> Self {
        counter.fetch_add(1, Ordering::Relaxed);
        Self(counter)
    }
}

impl Drop for ReadInFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
