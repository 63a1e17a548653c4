//! The replica set that a heal works on: its bricks, the names of its marks and locks, and calls to several at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::join_all;
use mortar_client::path;
use mortar_logic::heal::Resolve;
use mortar_logic::heal::blocks::Algorithm;
use mortar_logic::replicate::changelog::Keys;
use mortar_replicate::Returned;
use mortar_types::fop::Releasedir;
use mortar_types::{
    ChildSet, Context, Errno, Fd, Fop, FopKind, Fops, Gfid, LkOwner, Outcome, Pid, Reply, Request, SubvolId, SubvolMap,
    keys,
};
use mortar_volume::pace::Slots;
use mortar_wire::fop::Sequence;

use crate::Error;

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
    /// Names that changed are in the index (`cluster.granular-entry-heal`); otherwise directories are compared whole.
    pub granular: bool,
    pub algorithm: Algorithm,
    /// `cluster.favorite-child-policy`.
    pub policy: Resolve,
    /// Tracks the bricks that are back after a power cut.
    pub returned: Arc<Returned>,
    /// How many inodes sweeps heal at once.
    pub slots: Arc<Slots>,
}

impl ReplicaSet {
    pub fn all(&self) -> ChildSet {
        ChildSet::all(self.children.len())
    }

    pub fn up(&self) -> ChildSet {
        self.all().filter(|child| self.children[child].is_up())
    }

    pub fn are_all_up(&self) -> bool {
        self.children.iter().all(|(_, child)| child.is_up())
    }

    /// The bricks that can heal each other now. `None`: too many are away. An acknowledged change is on a quorum of
    /// bricks, which accuse the ones that missed it. As long as fewer bricks are away than that, one of those that are up
    /// has it.
    pub fn healable(&self) -> Option<ChildSet> {
        let up = self.up();
        let away = self.children.len() - up.len();
        let know_enough = away == 0 || self.quorum.is_some_and(|quorum| away < quorum);
        (know_enough && up.len() >= PARTICIPANTS_MIN.min(self.children.len())).then_some(up)
    }

    /// Whether a heal may begin: enough bricks are up, and clients have recorded what one may have forgotten in a power
    /// cut.
    pub async fn is_ready(&self) -> bool {
        if self.healable().is_some() {
            self.returned.clients_have_told(&self.children).await;
        }
        self.healable().is_some()
    }

    pub fn is_arbiter(&self, child: SubvolId) -> bool {
        self.arbiter == Some(child)
    }

    /// The directory in the root where moved or removed inodes wait (`.glusterfs-anonymous-inode-VOLUME-ID`,
    /// `AFR_ANON_DIR_PREFIX`); hidden from clients by GlusterFS from 9 on and by Mortar.
    pub fn parking_name(&self) -> Bytes {
        format!("{}{}", keys::PARKING_PREFIX, Gfid(self.volume_id)).into()
    }

    /// The parking directory's gfid on every brick: the volume's id with the lowest bit of the first byte flipped.
    pub fn parking_gfid(&self) -> Gfid {
        let mut bytes = self.volume_id;
        bytes[0] ^= 1;
        Gfid(bytes)
    }

    /// Whether the name is the parking directory or lies in it. Such a name is never healed: a parked inode is stale, and
    /// a copy of it on another brick would look like a good one.
    pub fn is_private(&self, parent: Gfid, name: &[u8]) -> bool {
        parent == self.parking_gfid() || parent.is_root() && name == &self.parking_name()[..]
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
            granular: self.granular,
            algorithm: self.algorithm,
            policy,
            returned: Arc::clone(&self.returned),
            slots: Arc::clone(&self.slots),
        }
    }
}

/// One heal at work: the set, and the identity that the bricks see. Every session has a lock owner of its own, so that
/// two heals of one process exclude each other like those of two processes.
pub struct Session<'a> {
    pub set: &'a ReplicaSet,
    pub ctx: Context,
    /// The children that take part from its beginning to its end. Nothing is asked of the others, and their accusations stand.
    pub there: ChildSet,
    /// The [`Fops::connection`] of each child at its beginning.
    connections: SubvolMap<u64>,
}

static OWNERS: AtomicU64 = AtomicU64::new(1);

impl<'a> Session<'a> {
    /// A session with the bricks that are up. If they are too few, its calls fail.
    pub fn new(set: &'a ReplicaSet) -> Self {
        Self { there: set.healable().unwrap_or_else(|| set.all()), ..Self::with_pid(set, Pid::SELF_HEAL_DAEMON) }
    }

    /// Whether every brick of the set takes part.
    pub fn is_complete(&self) -> bool {
        self.there == self.set.all()
    }

    /// A session with all bricks, whether they are up or not.
    pub fn with_pid(set: &'a ReplicaSet, pid: Pid) -> Self {
        // A brick distinguishes owners by connection and bytes, so a counter is enough within a process.
        let owner = OWNERS.fetch_add(1, Ordering::Relaxed);
        let connections = set.children.map(|_, child| child.connection());
        Self { set, connections, ctx: Context::internal(pid).with_owner(LkOwner::from_u64(owner)), there: set.all() }
    }

    /// The child, unless it has reconnected. The session's locks there are then gone, clients may have changed what it
    /// has read, and a power cut may have taken what it has written.
    fn child(&self, child: SubvolId) -> Outcome<&Arc<dyn Fops>> {
        let brick = &self.set.children[child];
        if brick.connection() == self.connections[child] { Ok(brick) } else { Err(Errno::ENOTCONN.into()) }
    }

    /// One call to one child.
    pub async fn call<F: Fop>(&self, child: SubvolId, request: F) -> Outcome<F::Reply> {
        self.child(child)?.fop(&self.ctx, request).await
    }

    /// Closes a directory, also on a child that was lost: its connection would open it again. A failure does not matter.
    pub(super) async fn close_directory(&self, child: SubvolId, gfid: Gfid, fd: Fd) {
        drop(self.set.children[child].fop(&self.ctx, Releasedir { gfid, fd, xdata: None }).await);
    }

    /// Sends a request with a sequence of others before and after it, in one message. Only for Mortar's bricks.
    pub(super) async fn send(&self, child: SubvolId, sequence: Sequence, mut request: Request) -> Outcome<Reply> {
        request.xdata_mut().get_or_insert_default().set(keys::SEQUENCE, sequence.encode());
        self.child(child)?.call(&self.ctx, request).await
    }

    /// Sends `requests` to one of Mortar's bricks in one message. The brick performs them in order until one fails.
    /// Returns true if all succeeded.
    pub(super) async fn perform_all(&self, child: SubvolId, mut requests: Vec<Request>) -> bool {
        let Some(last) = requests.pop() else { return true };
        self.send(child, Sequence::before(requests), last).await.is_ok()
    }

    /// As [`Self::call`], but returns a failure as an [`Error`].
    pub async fn must<F: Fop>(&self, child: SubvolId, request: F) -> Result<F::Reply, Error> {
        self.call(child, request).await.map_err(|failure| Error::fop(child, F::KIND, failure.errno))
    }

    /// As [`Self::must`], but with the context `ctx`, whose time new inodes get.
    pub async fn must_as<F: Fop>(&self, ctx: &Context, child: SubvolId, request: F) -> Result<F::Reply, Error> {
        let answer = async { self.child(child)?.fop(ctx, request).await }.await;
        answer.map_err(|failure| Error::fop(child, F::KIND, failure.errno))
    }

    /// As [`path::path`], from one child.
    pub(super) async fn path(&self, child: SubvolId, gfid: Gfid) -> Option<Bytes> {
        path::path(&self.ctx, &*self.set.children[child], gfid).await
    }

    /// The parent and name by which the child has an inode now; `None` if it cannot tell.
    pub(super) async fn place(&self, child: SubvolId, gfid: Gfid) -> Result<Option<(Gfid, Bytes)>, Error> {
        let Some(path) = self.path(child, gfid).await else { return Ok(None) };
        let steps = path::steps(&self.ctx, &*self.set.children[child], gfid, &path).await;
        let steps = steps.map_err(|failure| Error::fop(child, FopKind::Lookup, failure.errno))?;
        Ok(steps.and_then(|mut steps| steps.pop()))
    }

    /// Sends one kind of request to several children concurrently. The result has `None` for the other children.
    pub async fn each<F: Fop>(
        &self,
        children: ChildSet,
        request: impl Fn(SubvolId) -> F,
    ) -> SubvolMap<Option<Outcome<F::Reply>>> {
        let calls = children.iter().map(|child| {
            let request = request(child);
            async move { (child, self.call(child, request).await) }
        });
        let mut answers = SubvolMap::from_fn(self.set.children.len(), |_| None);
        for (child, outcome) in join_all(calls).await {
            answers[child] = Some(outcome);
        }
        answers
    }

    /// As [`Self::each`]; the children that failed, each with the reason of its failure.
    pub async fn failures<F: Fop>(
        &self,
        children: ChildSet,
        request: impl Fn(SubvolId) -> F,
    ) -> Vec<(SubvolId, Error)> {
        let answers = self.each(children, request).await;
        let failed = answers.iter().filter_map(|(child, answer)| match answer {
            Some(Err(failure)) => Some((child, Error::fop(child, F::KIND, failure.errno))),
            _ => None,
        });
        failed.collect()
    }
}
