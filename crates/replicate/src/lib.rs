//! Replication: GlusterFS's AFR on the wire and on disk, with kept locks.
//!
//! Every change reads top to bottom: order among own operations, lock, mark, do, judge, record which copies missed it, answer.
//! [`mortar_logic::replicate`] makes the decisions. Locks are kept over many operations and given back when another client wants
//! them ([`mortar_set::locks::kept`]), so a change usually takes one parallel round trip.
//!
//! Invariants: an acknowledged change is on a good copy (a quorum, if configured), and the copies that have it accuse all that
//! missed it; a child accused of missing contents is not read; a dirty mark stands only under a lock or until a heal; no guard of a
//! blocking mutex is held over an await.
//!
//! The layer is made of parts with few fields, each of which knows only the parts that it uses ([`Replicate::new`] connects them):
//!
//! ```text
//!   dispatch ─▶ change::{names, data, attributes, open}   read::{lookup, list, split_brain}   locks::posix
//!                  │            │                               │
//!                  ▼            ▼                               ▼
//!               change::unsynced   locks::kept            read (Reader) ─▶ read::copies
//!                  │                  │                                        │
//!                  └──────▶ changelogs ◀─────────────────────────────────────┘
//!                               │
//!                               ▼
//!                           children, fds, inodes, fence
//! ```
//!
//! `children`, `fds` and `locks` are those of [`mortar_set`].
#![forbid(unsafe_code)]

mod accounts;
mod change;
mod changelogs;
mod data_marks;
mod dispatch;
mod events;
pub mod fence;
mod filling;
mod healer;
mod informed;
mod inode;
mod missed;
mod newcomers;
mod options;
mod read;
mod returned;
mod scheme;
#[cfg(test)]
mod tests;
pub mod witness;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use futures::future::join_all;
use mortar_client::unbroken::Unbroken;
use mortar_logic::replicate::outage::Outage;
use mortar_set::children::Children;
use mortar_set::locks::Locker;
use mortar_set::locks::kept::{LockKind, Times};
use mortar_set::settled::Settled;
use mortar_set::{Quiet, SetLayer};
use mortar_types::{
    Abilities, Belief, Context, Errno, Exclusivity, Failure, Fops, Gfid, Moment, Outcome, Reply, Request, SubvolId,
    UpcallSink,
};
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio::time::Instant;

use change::led::{Caller, RepeatId};
use change::unsynced::Unsynced;
use changelogs::Changelogs;
use data_marks::DataMarks;
use dispatch::{Dispatch, is_change};
use events::{Connections, Upcalls, Upwards};
use fence::Fences;
use healer::Healer;
use inode::Inodes;
use read::copies::Copies;
use read::pending::IndexStatus;
use read::{Preference, Reader};
use scheme::{Fds, KeptLocks};

pub use fence::{WithinReach, Witness};
pub use healer::HealHook;
pub use newcomers::Newcomers;
pub use options::{Options, OptionsError};
pub use read::split_brain::SplitBrain;
pub use returned::Returned;

/// After a power cut, clients avoid a brick at least this long if another copy can serve. Until all clients have recorded what the brick
/// may have forgotten, its copy looks as good as the others. Clients look for their bricks every 250 ms, and give each attempt
/// 600 ms.
const OTHERS_TELL: std::time::Duration = std::time::Duration::from_secs(2);

/// Limits the attempts of a change that all copies refuse because they have evicted this client. Each further refusal
/// needs another second of silence from this client.
const EVICTED_MAX: u32 = 8;

/// In a failure of a replica set, also from its lead: see [`may_have_met_itself`].
const REPEAT_REFUSED: &str = "mortar.repeat-refused";

/// Whether a change of a name was refused when it was sent again. Bricks that have restarted or were healed since do not
/// know that the first attempt was made.
pub fn may_have_met_itself(failure: &Failure) -> bool {
    failure.xdata.as_ref().is_some_and(|xdata| xdata.contains(REPEAT_REFUSED))
}

/// The replicate layer.
pub struct Replicate {
    options: Arc<Options>,
    children: Arc<Children>,
    inodes: Arc<Inodes>,
    locks: Arc<KeptLocks>,
    fences: Arc<Fences>,
    healer: Arc<Healer>,
    upcalls: Arc<Upcalls>,
    dispatch: Arc<Dispatch>,
    /// Each change holds a read guard; see [`SetLayer::hold_changes`].
    changes: Arc<RwLock<()>>,
    runtime: tokio::runtime::Handle,
}

impl Replicate {
    /// A layer over `subvolumes` (at least one), in the order of the options' keys. Must be called within a tokio runtime: work that
    /// must outlive its caller runs in tasks there.
    ///
    /// # Panics
    ///
    /// When the number of subvolumes is not that of the keys: [`Options::from_volfile`] has checked it.
    pub fn new(options: Options, subvolumes: Vec<Arc<dyn Fops>>) -> Arc<Self> {
        Self::replacing(None, options, subvolumes)
    }

    /// As [`Self::new`]. The layer takes over the unsynced changes of the one `before` it, and waits for the same copies.
    ///
    /// # Panics
    ///
    /// As [`Self::new`].
    pub fn replacing(before: Option<&Self>, options: Options, subvolumes: Vec<Arc<dyn Fops>>) -> Arc<Self> {
        assert_eq!(options.keys.pending.len(), subvolumes.len(), "one pending key per subvolume");
        let runtime = tokio::runtime::Handle::current();
        let children = Arc::new(Children::new(options.name.clone(), options.quorum, options.arbiter_count, subvolumes));
        before.inspect(|before| before.fences.retire());
        let before = before.map(|before| (&before.upcalls.connections, children.inherit(&before.children)));
        let upwards = Arc::new(Upwards::new(children.any_up()));
        let fences = Arc::new(Fences::new(Arc::clone(&children), &options));
        let reader = reader(&options, &children, &fences, &runtime);
        let (inodes, healer) = (Arc::clone(&reader.copies.inodes), Arc::clone(&reader.copies.healer));
        let (fds, changelogs) = (Arc::clone(&reader.fds), Arc::clone(&reader.copies.changelogs));
        let locks = kept_locks(&options, &changelogs, &runtime);
        let unsynced = Unsynced::new(Arc::clone(&children), fds, changelogs, options.granular_entry_heal);
        let dispatch = Dispatch::new(&options, &reader, &locks, &unsynced, &upwards);
        let mut outage = Outage::new(children.len(), children.up(), options.quorum, options.witness);
        if let Some((before, same)) = &before {
            unsynced.inherit(&before.unsynced, same);
            outage.inherit(&before.outage.lock(), same);
        }
        let connections = Arc::new(Connections {
            children: Arc::clone(&children),
            reader,
            unsynced,
            upwards: Arc::clone(&upwards),
            settled: Settled::new(children.all_heard_of()),
            outage: Mutex::new(outage),
            began: before.map_or_else(Instant::now, |(before, _)| before.began),
            settle_max: options.settle,
            choose_local: options.choose_local,
            can_split: options.can_split(),
            runtime: runtime.clone(),
        });
        let upcalls =
            Arc::new(Upcalls { connections, locks: Arc::clone(&locks), inodes: Arc::clone(&inodes), upwards });
        upcalls.subscribe();
        upcalls.connections.begin();
        let (options, dispatch) = (Arc::new(options), Arc::new(dispatch));
        Arc::new(Self {
            options,
            children,
            inodes,
            locks,
            fences,
            healer,
            upcalls,
            dispatch,
            changes: Arc::default(),
            runtime,
        })
    }

    /// Makes the replica sets of a volume known to each other, so that fsync reports what a file has lost before a move.
    pub fn introduce(sets: &[&Self]) {
        let losses = || sets.iter().map(|set| &set.dispatch.data.unsynced.losses);
        for own in losses() {
            own.set_siblings(
                &losses().filter(|other| !Arc::ptr_eq(own, other)).map(Arc::downgrade).collect::<Vec<_>>(),
            );
        }
    }

    /// Connects a healer, replacing an earlier one.
    pub fn set_heal_hook(&self, hook: Arc<dyn HealHook>) {
        self.healer.connect(hook);
    }

    /// Connects the witness that decides which child clients may work without.
    pub fn set_witness(&self, witness: Arc<dyn Witness>) {
        self.fences.set_witness(witness);
    }

    /// The options that the layer runs with.
    pub fn options(&self) -> &Options {
        &self.options
    }

    async fn perform(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        let _changing = if request.kind().is_change() { Some(self.changes.read().await) } else { None };
        // Children that are still connecting for the first time must not be taken for dead.
        self.upcalls.connections.settled.wait().await;
        self.fences.fence_missing(ctx, &request).await?;
        let begun = self.dispatch.filling.prepare(ctx, &mut request).await;
        match (self.route(ctx, request).await, begun) {
            (Err(failure), Some(begun)) => Err(self.dispatch.filling.explain(failure, begun)),
            (outcome, _) => outcome,
        }
    }

    async fn route(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        if is_change(ctx, &request) {
            let since = Instant::now();
            for _ in 1..EVICTED_MAX {
                match self.change(ctx, request.clone(), since).await {
                    // No copy made this attempt: all bricks evicted this client while it was silent, and gave its locks to
                    // others. Retry.
                    Err(failure) if failure.errno == Belief::EVICTED => RepeatId::carry_over(failure, &mut request),
                    outcome => return outcome,
                }
            }
            return self.change(ctx, request, since).await;
        }
        if let Request::Lk(request) = request {
            let abandoned = Arc::new(AtomicBool::new(false));
            let _guard = SetOnDrop(Arc::clone(&abandoned));
            let (dispatch, ctx) = (Arc::clone(&self.dispatch), ctx.clone());
            let task = self.runtime.spawn(async move { dispatch.lk(&ctx, request, &abandoned).await });
            return task.await.unwrap_or(Err(Errno::EIO.into()));
        }
        self.dispatch.observe(ctx, request).await
    }

    async fn change(&self, ctx: &Context, request: Request, since: Instant) -> Outcome<Reply> {
        // A change that has begun must be judged and recorded even when its caller is gone.
        let (dispatch, ctx) = (Arc::clone(&self.dispatch), ctx.clone());
        let caller = Caller::waiting_since(since);
        let _guard = SetOnDrop(Arc::clone(&caller.is_gone));
        let change = async move {
            let reply = dispatch.change(&ctx, request, &caller).await?;
            let opened = match &reply {
                Reply::CreateReply(reply) => Some(reply.fd),
                Reply::OpenReply(reply) => Some(reply.fd),
                _ => None,
            };
            // Nobody else would close it, and the file would keep its space after its removal.
            if let Some(fd) = opened.filter(|_| caller.is_gone.load(Ordering::Acquire)) {
                cov_mark::hit!(file_of_a_lost_caller_is_closed);
                dispatch.close(fd)?;
            }
            Ok(reply)
        };
        Unbroken::new(&self.runtime, change).await
    }
}

/// The reader, with the parts that all others use as well: open files, inodes, changelogs and what is known of the copies.
fn reader(
    options: &Options,
    children: &Arc<Children>,
    fences: &Arc<Fences>,
    runtime: &tokio::runtime::Handle,
) -> Arc<Reader> {
    let fds = Fds::new(Arc::clone(children), runtime.clone());
    let changelogs =
        Changelogs { children: Arc::clone(children), fences: Arc::clone(fences), keys: options.keys.clone() };
    let copies = Arc::new(Copies {
        children: Arc::clone(children),
        fds: Arc::clone(&fds),
        inodes: Arc::new(Inodes::default()),
        changelogs: Arc::new(changelogs),
        healer: Arc::new(Healer::default()),
        pending: IndexStatus::default(),
    });
    let preference = Preference {
        configured: options.read_subvolume,
        local: std::sync::OnceLock::new(),
        mode: options.read_hash_mode,
    };
    Arc::new(Reader { children: Arc::clone(children), fds, copies, preference })
}

fn kept_locks(options: &Options, changelogs: &Arc<Changelogs>, runtime: &tokio::runtime::Handle) -> Arc<KeptLocks> {
    let marks = DataMarks {
        children: Arc::clone(&changelogs.children),
        changelogs: Arc::clone(changelogs),
        locker: Arc::new(Locker::new(Arc::clone(&changelogs.children))),
        ensure_durability: options.ensure_durability,
    };
    let times =
        Times { idle: options.keep_idle, age_max: options.keep_age_max, contended_max: options.contended_for_max };
    let locker = Arc::clone(&marks.locker);
    KeptLocks::new(marks, locker, options.eager_lock, times, runtime.clone())
}

#[async_trait]
impl Fops for Replicate {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        // The EIO of a sync may report a loss, which no repeat must hide.
        let is_sync = matches!(request, Request::Fsync(_) | Request::Fsyncdir(_));
        let lists = matches!(request, Request::Opendir(_) | Request::Readdir(_) | Request::Readdirp(_));
        let (before, listers) = (self.children.attendance(), lists.then(|| (self.children.up(), Moment::now())));
        let has_lost_a_lister = || listers.is_some_and(|(up, began)| self.children.was_any_down(up, began));
        self.perform(ctx, request).await.map_err(|failure| match failure.errno {
            _ if is_sync => failure,
            // The lost child may have been the only one with the directory, which the layer above would list as empty.
            Errno::ENOENT | Errno::ESTALE if has_lost_a_lister() => Errno::ENOTCONN.into(),
            _ => self.children.explain(failure, before),
        })
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.upcalls.upwards.connect(sink);
    }

    fn is_up(&self) -> bool {
        self.children.any_up()
    }

    fn may_be_split(&self) -> bool {
        let lost = || self.children.everybody().minus(self.children.connected());
        self.options.can_split() && lost().iter().any(|id| !self.children.get(id).is_stopped())
    }

    /// Compounds need every brick. Promises need those that are up: a change that this client must see reaches at least
    /// one of them. Where it may not, because the set can split, a child's return recalls everything.
    fn abilities(&self) -> Abilities {
        let up = self.children.up();
        let compounds = up == self.children.everybody();
        let mut all = Abilities { compounds, first_attributes: compounds, promises: !up.is_empty(), ..Abilities::NONE };
        for id in self.children.ids() {
            let child = self.children.get(id).abilities();
            all.compounds &= child.compounds;
            all.first_attributes &= child.first_attributes;
            all.promises &= child.promises || !up.contains(id);
            all.root_gfid = if all.root_gfid.is_root() { child.root_gfid } else { all.root_gfid };
        }
        all
    }

    /// This client is never sole while a brick is away: it cannot know what that brick will serve to other clients
    /// after its return. Changes then wait for the bricks.
    fn sole(&self) -> Exclusivity {
        let children = &self.children;
        // `min` calls `sole` on every child, even after one has said no.
        let sole = children.ids().map(|id| children.get(id).sole()).min().unwrap_or_default();
        if children.up() == children.everybody() { sole } else { Exclusivity::Nowhere }
    }

    async fn claim(&self, inodes: Arc<[Gfid]>) -> Vec<bool> {
        let claims = self.children.ids().map(|id| self.children.get(id).claim(Arc::clone(&inodes)));
        Exclusivity::given_by_all(inodes.len(), &join_all(claims).await)
    }

    fn name(&self) -> &str {
        &self.options.name
    }
}

#[async_trait]
impl SetLayer for Replicate {
    async fn quiesce(&self) -> Quiet {
        self.dispatch.fds.drop_spares();
        for inode in self.inodes.all() {
            for kind in [LockKind::Data, LockKind::Metadata, LockKind::Entry] {
                if !inode.kept(kind).is_free() {
                    self.locks.give_back_now(&inode, kind).await;
                }
            }
        }
        self.dispatch.data.unsynced.accusations_done().await
    }

    async fn hold_changes(&self) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.changes).write_owned().await
    }

    async fn hand_over(&self) {
        self.dispatch.data.unsynced.leave().await;
    }

    fn uses(&self, brick: SubvolId) -> bool {
        self.children.is_up(brick)
    }
}

struct SetOnDrop(Arc<AtomicBool>);

impl Drop for SetOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}
