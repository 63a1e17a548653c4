//! The one interface between layers: a fop goes in, its outcome comes back.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use crate::fop::{EntrylkType, Flock};
use crate::{Context, Dict, Errno, FopKind, Gfid, Iatt, Reply, Request};

/// A fop that failed. Error replies carry xdata too (`link-count` on ENOENT, `glusterfs.preop.check.failed` on EIO).
#[derive(Clone, PartialEq, thiserror::Error)]
#[error("{errno}")]
pub struct Failure {
    pub errno: Errno,
    pub xdata: Option<Dict>,
}

impl std::fmt::Debug for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Failure({:?})", self.errno)
    }
}

impl From<Errno> for Failure {
    fn from(errno: Errno) -> Self {
        Self { errno, xdata: None }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Errno::from_io(&error).into()
    }
}

/// What became of a fop.
pub type Outcome<T> = Result<T, Failure>;

/// The reply has another shape than the request asks for: a layer's bug or a peer's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the reply's shape does not fit the request")]
pub struct UnexpectedReply;

impl From<UnexpectedReply> for Failure {
    fn from(_: UnexpectedReply) -> Self {
        Errno::EPROTO.into()
    }
}

/// A typed request: knows its kind and the shape of its reply.
pub trait Fop: Into<Request> + Send {
    const KIND: FopKind;
    type Reply: TryFrom<Reply, Error = UnexpectedReply> + Into<Reply> + Send;
}

/// What a brick reports to a client unasked, and a layer to the one above.
// Rare beside fops, and moved once: the three iatts of an invalidation need no box.
#[allow(clippy::large_enum_variant)]
#[derive(Clone, Debug)]
pub enum Upcall {
    /// The subvolume serves; fds have been opened again.
    Up,
    /// The subvolume serves no more; calls under way have failed with ENOTCONN and its locks are lost.
    Down,
    /// Another client waits for an inodelk that this client holds (GF_CBK_INODELK_CONTENTION).
    InodelkContention { gfid: Gfid, flock: Flock, domain: bytes::Bytes },
    /// Another client waits for an entrylk that this client holds (GF_CBK_ENTRYLK_CONTENTION). `name` `None`: the lock on
    /// the whole directory.
    EntrylkContention { gfid: Gfid, kind: EntrylkType, name: Option<bytes::Bytes>, domain: bytes::Bytes },
    /// Another client changed the inode (GF_CBK_CACHE_INVALIDATION). `flags`: UP_* bits of `upcall-utils.h`.
    CacheInvalidation { gfid: Gfid, flags: u32, stat: Iatt, parent: Iatt, old_parent: Iatt, xdata: Option<Dict> },
    /// A lease must be given back (GF_CBK_RECALL_LEASE).
    RecallLease { gfid: Gfid, kind: u32, id: [u8; 16] },
    /// The brick takes back its promise that nothing of this changes. It answers the change when every clone of `release` is
    /// gone, so a cache keeps one until it has dropped what it held. `id`: how the brick calls the recall, 0 when it does not
    /// wait for it.
    Recall { id: u64, what: Arc<[Recalled]>, release: RecallGuard },
}

/// How long a cache believes a reply of bricks that promise to recall it. A cache above may take over data that is nearly
/// as old in one below, so bricks remember for twice as long which clients have it.
pub const PROMISED_FOR: Duration = Duration::from_secs(10);

/// Where a client may answer changes itself, because the bricks ask it for what is on its way ([`Recalled::SOLE`]) before anybody else
/// hears of what it has changed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum Sole {
    /// Nowhere, or it is not known yet.
    #[default]
    Nowhere,
    /// With the inodes that it has claimed ([`Fops::claim`]).
    Claimed,
    /// Everywhere: nobody else works on any of the bricks.
    Everywhere,
}

impl Sole {
    /// Of the inodes that several bricks were asked for, those that each of them has given.
    pub fn given_by_all(inodes: usize, answers: &[Vec<bool>]) -> Vec<bool> {
        let is_given = |at| !answers.is_empty() && answers.iter().all(|given| given.get(at) == Some(&true));
        (0..inodes).map(is_given).collect()
    }
}

/// Something that caches must drop.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recalled {
    /// The inode. Null: everything that the sender has ever reported, or all inodes where the flags say [`Self::SOLE`].
    pub gfid: Gfid,
    /// UP_* bits as in [`Upcall::CacheInvalidation`], or [`Self::NAME_GOES`].
    pub flags: u32,
    /// The name in the directory `gfid` that leads elsewhere, or nowhere, after the change.
    pub name: Option<bytes::Bytes>,
}

impl Recalled {
    /// The inode is about to lose a name, perhaps its last one: what is open only here must be opened on the bricks now.
    pub const NAME_GOES: u32 = 0x8000_0000;

    /// Another client asks for a lock on the inode: locks that no process needs any more are given back.
    pub const LOCKS: u32 = 0x2000_0000;

    /// Another client comes: changes that were answered before the brick had them are to be there before it is served ([`Sole`]).
    pub const SOLE: u32 = 0x1000_0000;

    /// With everything: the client did not answer, so the brick has let others go on without it. Locks on inodes and names that it had there
    /// are lost, and the brick refuses its changes ([`crate::Belief::FENCED`]) until they tell the number of this recall.
    pub const FENCED: u32 = 0x0800_0000;

    /// A copy is known to have missed a change of the inode.
    pub const ACCUSED: u32 = 0x4000_0000;

    /// `UP_NLINK`: a name of the inode came or went.
    pub const NLINK: u32 = 1;

    /// `UP_SIZE`: the contents of a file have changed.
    pub const SIZE: u32 = 8;
    /// `UP_FORGET`: the brick does not remember any more whom it told of the inode.
    pub const FORGET: u32 = 0x100;

    /// Whether nothing of the inode will be recalled any more, and of a directory no name that appears in it.
    pub const fn is_forgotten(&self) -> bool {
        self.flags & Self::FORGET != 0
    }

    pub const fn is_of_contents(&self) -> bool {
        self.flags & Self::SIZE != 0
    }

    pub const fn everything() -> Self {
        Self { gfid: Gfid::NULL, flags: 0, name: None }
    }

    /// Everything, from a brick that has gone on without this client.
    pub const fn fenced() -> Self {
        Self { gfid: Gfid::NULL, flags: Self::FENCED, name: None }
    }

    pub const fn is_fenced(&self) -> bool {
        self.flags & Self::FENCED != 0
    }

    pub const fn is_everything(&self) -> bool {
        self.gfid.is_null() && self.flags & Self::SOLE == 0
    }
}

/// Held while something that was recalled may still be believed. What it is made of is dropped with the last clone.
#[derive(Clone, Default)]
pub struct RecallGuard(#[allow(dead_code, reason = "only its drop matters")] Option<Arc<dyn Send + Sync>>);

impl RecallGuard {
    pub fn new(on_drop: impl Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(on_drop)))
    }
}

impl std::fmt::Debug for RecallGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RecallGuard")
    }
}

/// Where a layer's upcalls go: the layer above. Called from the connection's reader: must not block or wait.
pub trait UpcallSink: Send + Sync {
    fn upcall(&self, upcall: Upcall);
}

/// A layer: takes any fop, answers it, and may call fops of its subvolumes on the way.
///
/// Dropping the returned future stops waiting; what was sent is not taken back. A layer that must finish what it began
/// (post-op, unlock) runs it in a task of its own.
#[async_trait]
pub trait Fops: Send + Sync + 'static {
    /// Performs the fop as `ctx`. Requests identify inodes by gfid; names are raw bytes that the brick checks.
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply>;

    /// Registers the layer above. A layer without events need not keep it; the latest registration counts.
    fn subscribe(&self, _sink: Arc<dyn UpcallSink>) {}

    /// Whether it can serve now. [`Upcall::Up`] and [`Upcall::Down`] report changes.
    fn is_up(&self) -> bool {
        true
    }

    /// Whether the brick behind it takes the keys of compounds now ([`crate::keys::COMPOUNDS`]).
    fn compounds(&self) -> bool {
        false
    }

    /// The session of the brick's disk. It is another one after a power cut, when the brick may have lost changes that it
    /// had answered and that were not synced. `None`: the brick does not report it ([`crate::keys::DISK_SESSION`]).
    fn disk_session(&self) -> Option<Arc<str>> {
        None
    }

    /// How long ago the brick behind it was last silent for half of the time after which it is given up. `None`: never.
    fn silent_ago(&self) -> Option<std::time::Duration> {
        None
    }

    /// Whether the brick behind it makes changes on all copies for its clients now ([`crate::keys::LEAD`]).
    fn leads(&self) -> bool {
        false
    }

    /// Whether every brick behind it promises to recall what a cache may hold before another client's change is answered
    /// ([`Upcall::Recall`]). Otherwise caches must ask whether they are current when a file is opened or locked.
    fn promises(&self) -> bool {
        false
    }

    /// Where this client is the sole one, as every brick behind it says. Not known yet means nowhere, and has the bricks asked.
    fn sole(&self) -> Sole {
        Sole::Nowhere
    }

    /// Asks the bricks to make this client the sole one of each of these inodes; which of them it is from now on, until a brick takes an inode
    /// back ([`Recalled::SOLE`]). An inode that another client uses is not given.
    async fn claim(&self, inodes: Arc<[Gfid]>) -> Vec<bool> {
        vec![false; inodes.len()]
    }

    /// Its name in the volfile (`imap0-client-0`), for logs and lock domains.
    fn name(&self) -> &str {
        ""
    }
}

impl dyn Fops {
    /// [`Fops::call`] with types: the reply has the shape that belongs to the request.
    pub async fn fop<F: Fop>(&self, ctx: &Context, request: F) -> Outcome<F::Reply> {
        let reply = self.call(ctx, request.into()).await?;
        Ok(F::Reply::try_from(reply)?)
    }
}
