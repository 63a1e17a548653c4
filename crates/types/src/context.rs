//! The caller: the credential that travels with every fop.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::fop::Flock;
use crate::{Belief, Gfid, LockTerm, Moment, Timespec};

#[expect(clippy::disallowed_types, reason = "only carried: the layers above read the clock")]
type Deadline = std::time::Instant;

/// The owner of a lock: opaque bytes chosen by the client; two requests belong together when they are equal.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Debug)]
pub struct LkOwner(pub SmallVec<[u8; 16]>);

impl LkOwner {
    /// The longest that `gf_lkowner_t` holds.
    pub const BYTES_MAX: usize = 1024;
    const DELEGATION: [u8; 8] = *b"delegate";

    pub fn from_u64(owner: u64) -> Self {
        Self(SmallVec::from_slice(&owner.to_le_bytes()))
    }

    /// The inverse of [`Self::from_u64`].
    pub fn as_u64(&self) -> Option<u64> {
        self.0[..].try_into().ok().map(u64::from_le_bytes)
    }

    /// The owner of a delegation: a POSIX lock that conflicts only with the locks of other mounts.
    pub fn of_delegation(number: u64) -> Self {
        Self(Self::DELEGATION.into_iter().chain(number.to_le_bytes()).collect())
    }

    pub fn is_delegation(&self) -> bool {
        self.0.len() == 16 && self.0.starts_with(&Self::DELEGATION)
    }

    pub fn from_slice(bytes: &[u8]) -> Self {
        Self(SmallVec::from_slice(bytes))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Process ids below zero that mark internal callers (`libglusterfs/src/glusterfs/glusterfs.h`, `GF_CLIENT_PID_*`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct Pid(pub i32);

impl Pid {
    pub const REBALANCE: Self = Self(-3);
    /// Applications of a mount on which bricks must not squash root.
    pub const NO_ROOT_SQUASH: Self = Self(-4);
    pub const SELF_HEAL_DAEMON: Self = Self(-6);
    pub const HEAL_INFO: Self = Self(-7);
    pub const SET_UTIME: Self = Self(-13);

    /// Whether the caller is a process on the client's host. The client's own requests have pid 0.
    pub const fn is_application(self) -> bool {
        self.0 > 0
    }

    /// Whether the pid claims an internal caller. Any client can claim that: check privileges with
    /// [`Context::is_internal`].
    pub const fn is_internal(self) -> bool {
        self.0 < 0 && self.0 != Self::NO_ROOT_SQUASH.0
    }
}

/// The connection a request came by, as a brick numbers them; locks and leases belong to it. 0 where there is none (in
/// a client's own layers, inside a brick).
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default, Debug)]
pub struct ClientId(pub u64);

/// The id of a traced operation within its process. 0: not traced.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct TraceId(pub u64);

impl TraceId {
    pub const fn is_traced(self) -> bool {
        self.0 != 0
    }
}

/// Which times the client's clock in [`Context::time`] moves (`libglusterfs/src/glusterfs/stack.h`, `MDATA_*`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct TimeFlags(pub u32);

impl TimeFlags {
    pub const CTIME: Self = Self(1);
    pub const MTIME: Self = Self(2);
    pub const ATIME: Self = Self(4);
    pub const PARENT_CTIME: Self = Self(8);
    pub const PARENT_MTIME: Self = Self(0x10);
    pub const PARENT_ATIME: Self = Self(0x20);

    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// The caller of a fop: what the AUTH_GLUSTERFS credential carries.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Context {
    pub client: ClientId,
    pub pid: Pid,
    pub uid: u32,
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Arc<[u32]>,
    pub lk_owner: LkOwner,
    /// The client's clock at the fop; `None` from clients that send none (auth v2).
    pub time: Option<Timespec>,
    pub time_flags: TimeFlags,
    /// Within a brick: the request came from a client that does not know the volume's password. Its process id is then only a
    /// claim.
    pub is_stranger: bool,
    /// Within a client: the call is that of an application that runs as root. Any other request of uid 0 is a step of the
    /// client's own, which a brick's root squash is not meant for.
    pub is_root_user: bool,
    /// Within a brick: the mode of an inode that the caller owns does not bind it, as with NFS. The owner could change the
    /// mode anyway.
    pub overrides_mode: bool,
    /// Within a client: the caller can load a newer volfile and retry. A layer that finds signs of one reports it by
    /// [`crate::Failure::is_outdated`], before it has changed anything.
    pub takes_volfiles: bool,
    /// Beside [`Self::takes_volfiles`]: no layout and no lock of distribute shows this change that the volume has grown.
    pub is_unguarded: bool,
    /// Within a client: the operation that the call belongs to.
    pub trace: TraceId,
    /// Within a client: no application waits for the reply, so the call may be batched with others.
    pub is_unhurried: bool,
    /// Within a client: when the change was answered, if that was before the bricks had done it.
    pub answered: Option<Moment>,
    /// Within a client: the term of a lock or claim that the change needs. Once the term has ended, the change is not sent
    /// and fails with [`Belief::EVICTED`].
    pub lock_term: Option<LockTerm>,
    /// Within a client: when the POSIX locks that the request relies on were known to be held. Locks end with their
    /// connection, so a change fails with ENOTCONN, unsent, unless a quorum of its connections is older.
    pub locked_at: Option<Moment>,
    /// Within a client, beside `locked_at`: a witness that has passed those locks on without a brick cannot have lifted
    /// that brick's fence before this time. `None`: at any time.
    pub locks_safe_until: Option<Deadline>,
    /// Within a client: as `locked_at`, for the inodelks and entrylks of a layer above the sets. An eviction ends those too.
    pub internal_locks_at: Option<Moment>,
    /// Within a client: when the replica set's own lock for this change was known to be held. A brick that has lost touch
    /// with the client since has revoked it, so the change is not sent there and fails with [`Belief::EVICTED`].
    pub granted_at: Option<Moment>,
    /// Within a client, on LK: the POSIX locks that the owner has on the file. A request that fails restores them.
    pub held: Option<Arc<[Flock]>>,
    /// Within a client: the thread of the application that made the call, if the kernel has named it.
    pub thread: Option<Pid>,
    /// Within a client: the inode that the name of an UNLINK, RMDIR or RENAME led to when the application made the call.
    pub subject: Option<Gfid>,
    /// Within a client, on a LOOKUP of a name: the caller will acknowledge a change because of the answer. The answer must
    /// then last as a change does, so that no heal takes it back.
    pub confirms: bool,
    /// Within a client: the caller changes nothing. A change with this mark is a repair that can wait, and must not split
    /// the copies.
    pub only_reads: bool,
    /// Within a client, on a change of attributes: the caller has the lock that `replicate` takes for it, on every brick.
    pub has_lock: bool,
    /// Within a brick, on STATFS: report no free space unless some is set aside for changes that are answered early.
    pub needs_spare_room: bool,
    /// Within a brick: what the client knew of the brick when it sent the request.
    pub belief: Belief,
}

impl Context {
    /// Root, for work that no user asked for (heal, brick start, pool).
    pub fn internal(pid: Pid) -> Self {
        Self { pid, ..Self::default() }
    }

    /// The moment since which connections must have lasted for all locks that the request relies on.
    pub fn locked_since(&self) -> Option<Moment> {
        self.locked_at.into_iter().chain(self.internal_locks_at).min()
    }

    /// Whether the caller is exempt from the rules for ordinary callers: heal, rebalance, a brick's own work.
    pub const fn is_internal(&self) -> bool {
        self.pid.is_internal() && !self.is_stranger
    }

    #[must_use]
    pub fn with_owner(&self, lk_owner: LkOwner) -> Self {
        Self { lk_owner, ..self.clone() }
    }
}
