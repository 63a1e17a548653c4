//! The replica set that a heal works on: its bricks, and the names of its marks and locks.

use std::ops::Deref;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_logic::heal::blocks::Algorithm;
use mortar_logic::heal::{Resolve, SLOTS};
use mortar_logic::replicate::changelog::{Changelog, Keys, Slot};
use mortar_replicate::{Newcomers, Returned};
use mortar_types::{ChildSet, Dict, Fops, Gfid, Pid, SubvolId, SubvolMap, Timespec, Value, keys};
use mortar_volume::pace::Slots;

use crate::healable::{Judgement, Survey, SweepKind};
use crate::look::CopyState;
use crate::progress::Job;
use crate::small::messages;
use crate::{Calls, Error, HealOutcome, Healable, Healed, inode, judge, parking, stand_in};

/// A single copy cannot be healed.
const PARTICIPANTS_MIN: usize = 2;

/// A replica set. The children are the bricks themselves (or the connections to them), below any replicate layer.
pub struct ReplicaSet {
    /// The replicate layer's name in the volfile (`imap0-replicate-0`): its lock domain.
    pub name: String,
    pub children: SubvolMap<Arc<dyn Fops>>,
    /// Names of the changelog xattrs, in child order.
    pub keys: Keys,
    pub volume_id: [u8; 16],
    /// The child that keeps names and attributes but no content.
    pub arbiter: Option<SubvolId>,
    /// How many copies an acknowledged change is on, with a client quorum.
    pub quorum: Option<usize>,
    /// The pool is the witness of the two copies.
    pub is_witnessed: bool,
    /// Names that changed are in the index (`cluster.granular-entry-heal`); otherwise directories are compared whole.
    pub granular: bool,
    pub algorithm: Algorithm,
    /// `cluster.favorite-child-policy`.
    pub policy: Resolve,
    /// Tracks the bricks that are back after a power cut.
    pub returned: Arc<Returned>,
    /// What the new bricks have said.
    pub newcomers: Arc<Newcomers>,
    /// How many inodes sweeps heal at once.
    pub slots: Arc<Slots>,
}

impl ReplicaSet {
    pub fn is_arbiter(&self, child: SubvolId) -> bool {
        self.arbiter == Some(child)
    }

    /// Whether a child that has missed some changes may be the only one with the contents of others.
    pub(crate) const fn sinks_may_be_ahead(&self) -> bool {
        self.arbiter.is_some() || !self.is_witnessed && matches!(self.quorum, None | Some(1))
    }

    /// The directory in the root where moved or removed inodes wait (`.glusterfs-anonymous-inode-VOLUME-ID`,
    /// `AFR_ANON_DIR_PREFIX`); hidden from clients by GlusterFS from 9 on and by Mortar.
    pub fn parking_name(&self) -> Bytes {
        format!("{}{}", keys::PARKING_PREFIX, Gfid(self.volume_id)).into()
    }

    pub fn parking_gfid(&self) -> Gfid {
        mortar_logic::heal::parking_gfid(Gfid(self.volume_id))
    }

    /// Whether the name is the parking directory or lies in it. Such a name is never healed: a parked inode is stale, and
    /// a copy of it on another brick would look like a good one.
    pub fn is_private(&self, parent: Gfid, name: &[u8]) -> bool {
        parent == self.parking_gfid() || parent.is_root() && name == &self.parking_name()[..]
    }

    /// Waits as [`Healable::is_ready`] does, and fails unless the inode's marks say all that its copies have missed.
    pub(crate) async fn ready_for(&self, gfid: Gfid) -> Result<(), Error> {
        if !self.is_ready().await {
            return Err(Error::NotAllUp);
        }
        if self.returned.is_unmarked(gfid).await { Err(Error::Unmarked) } else { Ok(()) }
    }

    /// The same bricks, with another rule for split-brain.
    pub fn with_policy(&self, policy: Resolve) -> Self {
        Self {
            name: self.name.clone(),
            children: self.children.map(|_, child| Arc::clone(child)),
            keys: self.keys.clone(),
            volume_id: self.volume_id,
            arbiter: self.arbiter,
            quorum: self.quorum,
            is_witnessed: self.is_witnessed,
            granular: self.granular,
            algorithm: self.algorithm,
            policy,
            returned: Arc::clone(&self.returned),
            newcomers: Arc::clone(&self.newcomers),
            slots: Arc::clone(&self.slots),
        }
    }
}

#[async_trait]
impl Healable for ReplicaSet {
    fn name(&self) -> &str {
        &self.name
    }

    fn children(&self) -> &SubvolMap<Arc<dyn Fops>> {
        &self.children
    }

    fn slots(&self) -> &Arc<Slots> {
        &self.slots
    }

    /// An acknowledged change is on a quorum of bricks, which accuse the ones that missed it. As long as fewer bricks are
    /// away than that, one of those that are up has it, unless that one has been exchanged since.
    fn healable(&self) -> Option<ChildSet> {
        let up = self.up();
        let away = self.children.len() - up.len();
        let know_enough =
            away == 0 || self.quorum.is_some_and(|quorum| away < quorum) && self.newcomers.allow(&self.children, up);
        (know_enough && up.len() >= PARTICIPANTS_MIN.min(self.children.len())).then_some(up)
    }

    /// What a brick may have forgotten in a power cut must be recorded first.
    async fn is_ready(&self) -> bool {
        if !self.are_all_up() {
            self.newcomers.ask(&self.children, &self.keys).await;
        }
        let stand_in = || Box::pin(stand_in::for_silent_mounts(self));
        self.healable().is_some()
            && self.returned.are_accused(&self.children, stand_in).await
            && self.healable().is_some()
    }

    async fn heal(&self, gfid: Gfid, found: SweepKind, job: Job<'_>) -> Result<HealOutcome, Error> {
        inode::heal_found(self, gfid, found, job).await
    }

    fn batch_max(&self) -> usize {
        if Session::new(self).may_heal_together() { messages::files_max(self) } else { 1 }
    }

    async fn heal_batch(&self, files: &[Gfid]) -> Vec<Option<Healed>> {
        for gfid in files {
            if self.returned.is_unmarked(*gfid).await {
                return vec![None; files.len()];
            }
        }
        messages::heal(&Session::new(self), files).await
    }

    async fn survey_if_equal(&self, dir: Gfid) -> Option<Survey> {
        Survey::of_equal_copies(&Session::new(self), dir).await
    }

    async fn survey(&self, dir: Gfid) -> Result<Survey, Error> {
        Survey::by_lookups(&Session::new(self), dir).await
    }

    async fn judge(&self, gfid: Gfid, lister: SubvolId) -> Option<Judgement> {
        judge::judge(&Session::with_pid(self, Pid::HEAL_INFO), gfid, ChildSet::only(lister)).await
    }

    /// Every copy must have one mark and one lock.
    async fn written_at(&self, gfid: Gfid) -> Option<Timespec> {
        let count_locks = Dict::new().with(keys::INODELK_DOM_COUNT, Value::str(self.name.clone()));
        let session = Session::new(self);
        let looks = session.look_asking(gfid, session.there, count_locks).await;
        let is_in_use = |copy: &CopyState| {
            copy.counters.dirty == Changelog::in_slot(Slot::Data, 1)
                && copy.xattrs.get_i64(keys::INODELK_COUNT).is_some_and(|locks| locks > 0)
        };
        let is_written = session.there.iter().all(|child| looks.get(child).is_some_and(is_in_use));
        looks.first().filter(|_| is_written).map(|copy| copy.stat.mtime)
    }

    async fn doubted(&self) -> ChildSet {
        self.newcomers.ask(&self.children, &self.keys).await;
        self.newcomers.doubted(&self.children, self.up())
    }

    async fn misses_nothing(&self, witnesses: ChildSet, filling: ChildSet) -> bool {
        let session = Session::new(self);
        let looks = session.look(Gfid::ROOT).await;
        let accuses = |witness| {
            filling.iter().any(|child| SLOTS.iter().any(|slot| looks.matrix(*slot).count(witness, child) != 0))
        };
        witnesses.or(filling).minus(session.there).is_empty()
            && looks.complete().is_ok()
            && !witnesses.iter().any(accuses)
    }

    async fn tidy(&self) -> Result<(), Error> {
        parking::empty(self).await
    }
}

/// One heal at work on a replica set.
pub struct Session<'a> {
    pub set: &'a ReplicaSet,
    /// Whether a file counts as there that has no name left and is still open.
    pub(crate) sees_removed: bool,
    calls: Calls<'a>,
}

impl<'a> Session<'a> {
    /// See [`Calls::new`].
    pub fn new(set: &'a ReplicaSet) -> Self {
        Self { set, sees_removed: false, calls: Calls::new(set) }
    }

    /// See [`Calls::with_pid`].
    pub fn with_pid(set: &'a ReplicaSet, pid: Pid) -> Self {
        Self { set, sees_removed: false, calls: Calls::with_pid(set, pid) }
    }
}

impl<'a> Deref for Session<'a> {
    type Target = Calls<'a>;

    fn deref(&self) -> &Calls<'a> {
        &self.calls
    }
}
