//! What the daemon, its sweeps and `heal info` need of a set of bricks, however the contents lie on them.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use mortar_logic::heal::HealVerdict;
use mortar_types::{ChildSet, Fops, Gfid, SubvolId, SubvolMap, Timespec};
use mortar_volume::pace::Slots;

use crate::progress::Job;
use crate::{Error, HealOutcome, Healed, entry::Scope};

/// How a sweep found the inodes that it heals.
#[derive(Clone, Copy)]
pub enum SweepKind {
    /// From an index: the inode most likely needs a heal.
    ByIndex,
    /// By walking the tree: most inodes need nothing.
    ByWalk(Scope),
}

/// What a walk of the tree finds in one directory: the directories below it, and the other inodes that may need a heal.
#[derive(Default)]
pub struct Survey {
    pub directories: BTreeSet<Gfid>,
    pub files: BTreeSet<Gfid>,
}

/// A verdict and what keeps the inode from healing.
pub type Judgement = (HealVerdict, Option<Error>);

/// A set of bricks whose inodes can be healed. [`crate::ReplicaSet`] is one.
#[async_trait]
pub trait Healable: Send + Sync + 'static {
    /// The name of the set's layer in the volfile.
    fn name(&self) -> &str;

    fn children(&self) -> &SubvolMap<Arc<dyn Fops>>;

    /// How many inodes sweeps heal at once.
    fn slots(&self) -> &Arc<Slots>;

    /// The bricks that can heal each other now. `None`: too many are away.
    fn healable(&self) -> Option<ChildSet>;

    /// Whether a heal may begin. May wait for what clients have yet to record.
    async fn is_ready(&self) -> bool;

    /// Heals one inode. [`Error::MissingOn`] only if its name cannot be healed either.
    async fn heal(&self, gfid: Gfid, found: SweepKind, job: Job<'_>) -> Result<HealOutcome, Error>;

    /// How many files of an index [`Self::heal_batch`] takes now.
    fn batch_max(&self) -> usize;

    /// Heals several files in few messages. `None` for a file that must be healed alone.
    async fn heal_batch(&self, files: &[Gfid]) -> Vec<Option<Healed>>;

    /// A quick survey, if the bricks agree on the directory's entries.
    async fn survey_if_equal(&self, dir: Gfid) -> Option<Survey>;

    /// All inodes that the directory names on any brick.
    async fn survey(&self, dir: Gfid) -> Result<Survey, Error>;

    /// Looks at an inode of the index of `lister`, without a lock. `None`: it is healthy, or gone from every brick.
    async fn judge(&self, gfid: Gfid, lister: SubvolId) -> Option<Judgement>;

    /// The file's modification time, if a client that holds its lock accounts for all of its marks.
    async fn written_at(&self, gfid: Gfid) -> Option<Timespec>;

    /// Asks the new bricks which others may have been behind when they joined.
    async fn doubted(&self) -> ChildSet;

    /// Whether none of `witnesses` says that one of `filling` has missed anything of the root.
    async fn misses_nothing(&self, witnesses: ChildSet, filling: ChildSet) -> bool;

    /// Removes what heals have left behind, after a sweep that leaves nothing pending.
    async fn tidy(&self) -> Result<(), Error>;

    fn all(&self) -> ChildSet {
        ChildSet::all(self.children().len())
    }

    fn up(&self) -> ChildSet {
        self.children().select(|_, child| child.is_up())
    }

    fn are_all_up(&self) -> bool {
        self.up() == self.all()
    }
}
