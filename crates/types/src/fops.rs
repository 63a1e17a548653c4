//! The one interface between layers: a fop goes in, its outcome comes back.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use crate::fop::{EntrylkType, Flock};
use crate::{Abilities, Context, Dict, Errno, FopKind, Gfid, Iatt, Remarks, Reply, Request};

/// A fop that failed. Error replies carry xdata too (`link-count` on ENOENT, `glusterfs.preop.check.failed` on EIO).
#[derive(Clone, PartialEq, thiserror::Error)]
#[error("{errno}")]
pub struct Failure {
    pub errno: Errno,
    pub xdata: Option<Dict>,
}

impl Failure {
    /// Whether the request has failed with EIO because no good copy was there.
    pub fn lacks_a_copy(&self) -> bool {
        self.xdata.as_ref().is_some_and(|xdata| xdata.contains(crate::keys::COPY_AWAY))
    }

    /// See [`Self::lacks_a_copy`].
    pub fn without_good_copy() -> Self {
        Self { errno: Errno::EIO, xdata: Some(Dict::new().with(crate::keys::COPY_AWAY, crate::Value::Int(1))) }
    }

    /// See [`Context::takes_volfiles`].
    pub fn outdated() -> Self {
        let mut xdata = None;
        Remarks::of_mut(&mut xdata).is_outdated = true;
        Self { errno: Errno::ESTALE, xdata }
    }

    pub fn is_outdated(&self) -> bool {
        Remarks::of(self.xdata.as_ref()).is_outdated
    }

    /// Whether the request may succeed when a brick is back. A mount then repeats it.
    pub fn lacks_a_brick(&self) -> bool {
        self.errno == Errno::ENOTCONN || self.lacks_a_copy()
    }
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

/// An event that a brick sends to a client without a request, or a layer to the one above.
// Rare beside fops, and moved once: the three iatts of an invalidation need no box.
#[allow(clippy::large_enum_variant)]
#[derive(Clone, Debug)]
pub enum Upcall {
    /// The subvolume serves; fds have been opened again.
    Up,
    /// The subvolume no longer serves. Calls under way have failed with ENOTCONN, and its locks are lost.
    Down,
    /// Within a client: a brick below has come or gone, whether or not the subvolume serves. POSIX locks must be reclaimed.
    BricksChanged,
    /// Another client waits for an inodelk that this client holds (GF_CBK_INODELK_CONTENTION).
    InodelkContention { gfid: Gfid, flock: Flock, domain: bytes::Bytes },
    /// Another client waits for an entrylk that this client holds (GF_CBK_ENTRYLK_CONTENTION). `name` `None`: the lock on
    /// the whole directory.
    EntrylkContention { gfid: Gfid, kind: EntrylkType, name: Option<bytes::Bytes>, domain: bytes::Bytes },
    /// Another client changed the inode (GF_CBK_CACHE_INVALIDATION). `flags`: UP_* bits of `upcall-utils.h`.
    CacheInvalidation { gfid: Gfid, flags: u32, stat: Iatt, parent: Iatt, old_parent: Iatt, xdata: Option<Dict> },
    /// A lease must be given back (GF_CBK_RECALL_LEASE).
    RecallLease { gfid: Gfid, kind: u32, id: [u8; 16] },
    /// The brick recalls its promise for `what`. It answers the change when every clone of `release` is dropped, so a
    /// cache keeps one until it has invalidated its entries. `id`: the brick's number for the recall, 0 if the brick
    /// does not wait for it.
    Recall { id: u64, what: Arc<[Recalled]>, release: RecallGuard },
    /// The brick has evicted the client that runs in `process`. A mount passes this on to all bricks of the volume
    /// ([`crate::keys::IPC_SILENT`]), so that they do not wait for that client one after the other.
    Silent { process: bytes::Bytes },
    /// The brick's disk may still lack changes up to this age, so the client must not forget them ([`crate::Backlog`]).
    Backlog { age: Duration },
}

/// How long a cache trusts a reply of bricks that promise to recall it. An upper cache may take over data that is
/// nearly this old from a lower one, so bricks remember for twice as long which clients have it.
pub const PROMISED_FOR: Duration = Duration::from_secs(10);

/// Where a client may answer changes itself. There the bricks recall its pending changes ([`Recalled::SOLE`]) before
/// they let another client see the inodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum Exclusivity {
    /// Nowhere, or it is not known yet.
    #[default]
    Nowhere,
    /// On the inodes that the client has claimed ([`Fops::claim`]).
    Claimed,
    /// Everywhere: no other client works on any of the bricks.
    Everywhere,
}

impl Exclusivity {
    /// Combines the bricks' replies to a claim: for each inode, whether every brick has granted it.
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
    /// The inode is about to lose a name, perhaps its last. A file that is open only in the client must be opened on
    /// the bricks now.
    pub const NAME_GOES: u32 = 0x8000_0000;

    /// Another client needs the inode. The client must send the changes that it has answered early before the brick
    /// serves the other one ([`Exclusivity`]).
    pub const SOLE: u32 = 0x1000_0000;

    /// On a recall of everything: the client did not answer, so the brick has let others go on without it. Its inodelks
    /// and entrylks there are lost, and the brick refuses its changes ([`crate::Belief::EVICTED`]) until they carry the
    /// number of this recall.
    pub const EVICTED: u32 = 0x0800_0000;

    /// The file has moved to another subvolume. A client that has it open must open it there, while it has a name.
    pub const MOVED: u32 = 0x0400_0000;

    /// A snapshot is being cut. The mount answers when none of its operations is under way, and begins none until
    /// [`Self::resume`].
    pub const PAUSE: u32 = 0x0200_0000;

    /// Stands for the cut in such recalls. No inode has this gfid, so no cache drops anything.
    const CUT: Gfid = Gfid(*b"mortar snapshots");

    /// A copy is known to have missed a change of the inode.
    pub const ACCUSED: u32 = 0x4000_0000;

    /// `UP_NLINK`: a name of the inode came or went.
    pub const NLINK: u32 = 1;

    /// `UP_SIZE`: the contents of a file have changed.
    pub const SIZE: u32 = 8;
    /// `UP_TIMES`: for a directory, its names have changed.
    pub const TIMES: u32 = 0x10;
    /// `UP_FORGET`: the brick no longer remembers which clients have cached the inode.
    pub const FORGET: u32 = 0x100;

    /// Whether the brick will send no further recalls for the inode, nor for new names in it if it is a directory.
    pub const fn is_forgotten(&self) -> bool {
        self.flags & Self::FORGET != 0
    }

    pub const fn is_of_contents(&self) -> bool {
        self.flags & Self::SIZE != 0
    }

    pub const fn everything() -> Self {
        Self { gfid: Gfid::NULL, flags: 0, name: None }
    }

    /// The recall of everything by a brick that has evicted this client.
    pub const fn evicted() -> Self {
        Self { gfid: Gfid::NULL, flags: Self::EVICTED, name: None }
    }

    /// See [`Self::PAUSE`].
    pub fn pause(cut: u64) -> Self {
        Self { flags: Self::PAUSE, ..Self::resume(cut) }
    }

    pub fn resume(cut: u64) -> Self {
        Self { gfid: Self::CUT, flags: 0, name: Some(cut.to_string().into()) }
    }

    /// The number of the cut, if this is a pause or its end.
    pub fn cut(&self) -> Option<u64> {
        std::str::from_utf8(self.name.as_ref().filter(|_| self.gfid == Self::CUT)?).ok()?.parse().ok()
    }

    pub const fn is_evicted(&self) -> bool {
        self.flags & Self::EVICTED != 0
    }

    pub const fn is_everything(&self) -> bool {
        self.gfid.is_null() && self.flags & Self::SOLE == 0
    }
}

/// Held while a cache may still serve something that was recalled. The wrapped value is dropped with the last clone.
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

    /// Within a brick: ends the connection that the upcalls go to.
    fn disconnect(&self) {}
}

/// A layer: takes any fop, answers it, and may call fops of its subvolumes on the way. It gives out its own fds, and
/// maps them to those of its subvolumes.
///
/// Dropping the returned future stops waiting; what was sent is not taken back. A layer that must finish what it began
/// (post-op, unlock) runs it in a task of its own.
#[async_trait]
pub trait Fops: Send + Sync + 'static {
    /// Performs the fop as `ctx`. Requests identify inodes by gfid; names are raw bytes that the brick checks.
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply>;

    /// Registers the layer above. A layer without events need not keep it; the latest registration counts.
    fn subscribe(&self, _sink: Arc<dyn UpcallSink>) {}

    /// Whether the layer can serve now. [`Upcall::Up`] and [`Upcall::Down`] report changes.
    fn is_up(&self) -> bool {
        true
    }

    /// What the bricks behind this layer can do now.
    fn abilities(&self) -> Abilities {
        Abilities::NONE
    }

    /// A number that changes when the connection to the brick behind this layer is replaced. The brick has then dropped
    /// this client's inodelks and entrylks, and may have restarted.
    fn connection(&self) -> u64 {
        0
    }

    /// How long ago the brick behind this layer was last silent for half of its timeout. `None`: never.
    fn silent_ago(&self) -> Option<std::time::Duration> {
        None
    }

    /// For how long the brick behind this layer may have been dead. A client that is idle or stands still notices late.
    fn unproven_for(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// Whether the brick's daemon has said that the brick does not run. A brick that is merely down may serve other clients.
    fn is_stopped(&self) -> bool {
        false
    }

    /// Whether other clients may be changing copies that this one cannot reach, with no quorum or witness to stop either side.
    fn may_be_split(&self) -> bool {
        false
    }

    /// Whether this layer has a delegation for the file, and so answers most requests for POSIX locks on it by itself.
    fn has_delegation(&self, _gfid: Gfid) -> bool {
        false
    }

    /// Where this client is the sole client on every brick behind this layer. If that is not known yet, the result is
    /// [`Exclusivity::Nowhere`] and the bricks are asked.
    fn sole(&self) -> Exclusivity {
        Exclusivity::Nowhere
    }

    /// Asks the bricks to make this client the sole client of these inodes. Returns for each inode whether the claim
    /// was granted. It holds until a brick recalls it ([`Recalled::SOLE`]). An inode that another client uses is not
    /// granted.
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
