//! Rebalance: directories get layouts over all subvolumes, and files move to where their names belong.
//!
//! [`process`] is the role `mortar rebalance`, one per node and volume while a job runs. [`crawl`] walks the tree, each
//! directory by a [`visit`]. [`migrate`] moves one file so that no data is lost whatever process dies when, and so that
//! clients of GlusterFS and ours follow it; [`quick`] does that in few messages where it can.
//! `mortar_logic::distribute::moves` and `mortar_logic::rebalance` decide which files move, and how many at once.
#![forbid(unsafe_code)]

mod attributes;
mod copy;
pub mod crawl;
mod links;
mod listing;
mod lock;
mod look;
pub mod migrate;
mod orders;
mod own_requests;
mod owners;
pub mod process;
mod quick;
mod saved;
mod special;
mod tally;
mod visit;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mortar_api::rebalance::SkipReason;
use mortar_distribute::Distribute;
use mortar_types::fop::Unlink;
use mortar_types::{
    Context, Dict, Errno, Fop, FopKind, Fops, Gfid, Iatt, LkOwner, Moment, Outcome, Pid, SubvolId, SubvolMap,
};
use mortar_volume::graph::Graph;

pub use saved::{CheckpointFile, CheckpointStore};

/// A subvolume of distribute, as the mover uses it.
#[derive(Clone)]
pub struct Subvolume {
    /// Serves every fop; its name is what link files say (`imap0-replicate-0`).
    pub fops: Arc<dyn Fops>,
    /// How writers are held back while a part of a file is copied. `None` where writers take no locks: plain bricks.
    pub writers: Option<WriterLock>,
}

/// The lock that every writer of a replica set takes on the range that it writes (AFR's data lock). Its holder reads data
/// that no client is changing.
#[derive(Clone)]
pub struct WriterLock {
    /// The replicate layer's name.
    pub domain: Bytes,
    pub bricks: Vec<Arc<dyn Fops>>,
}

/// A volume, as a job works on it.
#[derive(Clone)]
pub struct Volume {
    pub layer: Arc<Distribute>,
    /// The subvolumes, in the same order as in `layer`.
    pub subvolumes: SubvolMap<Subvolume>,
}

impl Volume {
    /// The volume of a graph. `None` if the graph has no distribute layer.
    pub fn of(graph: &Graph) -> Option<Self> {
        let layer = Arc::clone(graph.distribute()?);
        let subvolumes = layer.subvolumes().into_iter().map(|fops| {
            let set = graph.sets().iter().find(|set| set.section.name == fops.name());
            let writers = set.map(|set| WriterLock {
                domain: Bytes::copy_from_slice(set.section.name.as_bytes()),
                bricks: set.children.clone(),
            });
            Subvolume { fops, writers }
        });
        let subvolumes = subvolumes.collect::<Vec<_>>().into();
        Some(Self { layer, subvolumes })
    }

    /// Sends a request through the distribute layer, as clients do.
    async fn ask<F: Fop>(&self, request: F) -> Outcome<F::Reply> {
        let top: &dyn Fops = &*self.layer;
        top.fop(&Mover::new().ctx, request).await
    }

    /// The name of the clients' shard layer, which a mover's graph lacks: `VOLUME-shard` above `VOLUME-dht`.
    fn shard_domain(&self) -> String {
        let name = self.layer.name();
        format!("{}-shard", name.strip_suffix("-dht").unwrap_or(name))
    }

    /// What the job must wait for, in words for its status.
    fn away(&self) -> Option<String> {
        self.subvolumes.iter().find_map(|(_, subvolume)| {
            let (name, fops) = (subvolume.name(), &subvolume.fops);
            if !fops.is_up() {
                return Some(format!("{name}, whose bricks do not answer"));
            }
            fops.may_be_split().then(|| format!("a brick of {name}; without a witness, mounts may still be using it"))
        })
    }

    fn by_name(&self, name: &str) -> Option<SubvolId> {
        by_name(&self.subvolumes, name)
    }
}

/// The subvolume with this name, as link files spell it.
fn by_name(subvolumes: &SubvolMap<Subvolume>, name: &str) -> Option<SubvolId> {
    subvolumes.iter().find(|(_, subvolume)| subvolume.name() == name).map(|(id, _)| id)
}

impl Subvolume {
    pub fn plain(fops: Arc<dyn Fops>) -> Self {
        Self { fops, writers: None }
    }

    pub fn name(&self) -> &str {
        self.fops.name()
    }

    /// The bricks of the subvolume.
    pub(crate) fn bricks(&self) -> impl Iterator<Item = &Arc<dyn Fops>> {
        match &self.writers {
            Some(writers) => writers.bricks.iter(),
            None => std::slice::from_ref(&self.fops).iter(),
        }
    }
}

/// A file to move, with the name under which the crawl found it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct File {
    pub parent: Gfid,
    pub name: Bytes,
    pub gfid: Gfid,
}

/// What is to move where.
#[derive(Clone, Copy)]
pub struct Migration<'a> {
    pub subvolumes: &'a SubvolMap<Subvolume>,
    /// Locates the file's other names, which move with it. With `None`, no link files are kept or made for those names.
    pub layer: Option<&'a Distribute>,
    pub file: &'a File,
    pub source: SubvolId,
    /// Where the file goes: the hashed subvolume, or another one when that is full. The source itself: the file stays, and an
    /// earlier move of it is finished or undone.
    pub target: SubvolId,
    /// Where lookups look for the name first.
    pub hashed: SubvolId,
    /// Whether a file with several names is moved, with all of them. If not, such a file is skipped.
    pub with_links: bool,
    /// How long the file stays at the source after it has come to the target.
    pub overlap: Duration,
    /// The domain in which clients lock the size of a sharded file.
    pub shard_domain: &'a str,
}

/// The result of a move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moved {
    /// It is at the target now; its size in bytes.
    Moved(u64),
    /// There was nothing to move. Only leftovers of an earlier move were cleaned up: a link file, or marks.
    Link,
    /// The file stays at the source, and the attempt was undone.
    Skipped(SkipReason),
}

/// Why a file could not be moved. The file is where it was, or a later run continues the move.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    #[error("{subvolume}: {fop}: {errno}", fop = kind.label())]
    Fop { subvolume: String, kind: FopKind, errno: Errno },
    #[error("{subvolume} has another file of this name")]
    OtherFile { subvolume: String },
    #[error("{subvolume} has the file too, and neither copy is marked as being moved")]
    TwoFiles { subvolume: String },
    #[error("the file says that it is moving to {0}, which is no subvolume")]
    UnknownTarget(String),
}

impl Error {
    /// The errno of a failed fop.
    pub const fn errno(&self) -> Option<Errno> {
        match self {
            Self::Fop { errno, .. } => Some(*errno),
            _ => None,
        }
    }
}

/// The identity of one move that the bricks see. Each has a lock owner of its own, so that two moves of one process
/// exclude each other like those of two processes. Its requests carry no time, because a move must not change any.
#[derive(Clone, Debug)]
pub(crate) struct Mover {
    pub(crate) ctx: Context,
}

static OWNERS: AtomicU64 = AtomicU64::new(1);

impl Mover {
    pub(crate) fn new() -> Self {
        let owner = OWNERS.fetch_add(1, Ordering::Relaxed);
        // A move that has lost its locks, with its connections or by an eviction, must not go on.
        let (lk_owner, internal_locks_at) = (LkOwner::from_u64(owner), Some(Moment::now()));
        Self { ctx: Context { lk_owner, internal_locks_at, ..Context::internal(Pid::REBALANCE) } }
    }

    pub(crate) async fn must<F: Fop>(&self, at: &Subvolume, request: F) -> Result<F::Reply, Error> {
        let failed = |errno| Error::Fop { subvolume: at.name().to_owned(), kind: F::KIND, errno };
        at.fops.fop(&self.ctx, request).await.map_err(|failure| failed(failure.errno))
    }

    /// A mover whose new inodes get the owner in `stat`.
    pub(crate) fn as_owner_of(&self, stat: &Iatt) -> Self {
        Self { ctx: Context { uid: stat.uid, gid: stat.gid, ..self.ctx.clone() } }
    }

    /// As [`Self::must`]. `None` when the inode or name does not exist.
    pub(crate) async fn find<F: Fop>(&self, at: &Subvolume, request: F) -> Result<Option<F::Reply>, Error> {
        match self.must(at, request).await {
            Ok(reply) => Ok(Some(reply)),
            Err(error) if error.errno().is_some_and(is_absent) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

pub(crate) const fn is_absent(errno: Errno) -> bool {
    matches!(errno, Errno::ENOENT | Errno::ESTALE)
}

/// Removes the file's name on a subvolume. A name that is already missing is no error.
pub(crate) async fn unlink(mover: &Mover, file: &File, at: &Subvolume, xdata: Dict) -> Result<(), Error> {
    let request = Unlink { parent: file.parent, name: file.name.clone(), flags: 0, xdata: Some(xdata) };
    mover.find(at, request).await.map(drop)
}
