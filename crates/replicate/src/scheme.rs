//! The open files and locks of [`mortar_set`], with what replication keeps beside them.

use mortar_logic::replicate::burst::Burst;
use mortar_set::all_children::Replies;
use mortar_set::locks::kept::{self, LockKind};
use mortar_set::locks::{self, Locked};
use mortar_set::{Scheme, fds};
use mortar_types::{ChildSet, Context, Gfid, Outcome};
use parking_lot::Mutex;

use crate::data_marks::DataMarks;
use crate::inode::Inode;
use crate::read::known_names::Names;
use crate::read::list::Listing;

pub(crate) type Fds = fds::Fds<DataMarks>;
pub(crate) type OpenFd = fds::OpenFd<DataMarks>;
pub(crate) type LockCall = locks::LockCall<DataMarks>;
pub(crate) type PosixLocks = locks::posix::PosixLocks<DataMarks>;
pub(crate) type KeptLocks = kept::KeptLocks<DataMarks>;
pub(crate) type KeptLock = kept::KeptLock<DataMarks>;
pub(crate) type Grant = kept::Grant<DataMarks>;
pub(crate) type Hold = kept::Hold<DataMarks>;
pub(crate) type NameLock = kept::NameLock<DataMarks>;
pub(crate) type OwnLock = kept::OwnLock<DataMarks>;

/// What is done under one kept lock.
#[derive(Default)]
pub(crate) struct Work {
    /// The state of the dirty mark and of the changes made under it (data locks only).
    pub(crate) burst: Mutex<Burst>,
    /// The cache of the directory's names (entry locks only).
    pub(crate) names: Names,
}

impl From<Burst> for Work {
    fn from(burst: Burst) -> Self {
        Self { burst: Mutex::new(burst), names: Names::default() }
    }
}

impl Scheme for DataMarks {
    type Inode = Inode;
    type Listing = Listing;
    type Work = Work;

    fn gfid(inode: &Inode) -> Gfid {
        inode.gfid
    }

    fn kept(inode: &Inode, kind: LockKind) -> &KeptLock {
        inode.kept(kind)
    }

    fn gone(work: &Work) -> ChildSet {
        work.burst.lock().gone()
    }

    async fn lock_and_begin(&self, inode: &Inode, call: &LockCall, targets: ChildSet) -> Option<(Locked, Work)> {
        let (locked, informed) = self.lock_and_mark(call, targets).await?;
        let burst = self.begin_burst(inode, locked.granted, informed);
        Some((locked, burst.into()))
    }

    async fn begin(&self, inode: &Inode, grant: &Grant) -> Outcome<()> {
        self.raise(inode, grant).await
    }

    async fn finish(&self, inode: &Inode, grant: &Grant) -> ChildSet {
        self.lower(inode, grant).await
    }

    async fn may_believe(&self, replies: &Replies) -> Outcome<()> {
        self.changelogs.fences.fence_silent(replies).await
    }

    async fn outdated(&self, ctx: &Context, vouching: ChildSet) -> Outcome<ChildSet> {
        self.changelogs.fences.outdated(ctx, vouching).await
    }
}
