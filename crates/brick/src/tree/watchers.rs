//! Who is told of the changes of a brick: a step before each change, and a record after it.
//!
//! A record is what the disk had before and has afterwards. So it is also right for a change that fails halfway, and
//! it does not matter who made the change: a client, a heal, a replay or the brick's upkeep.

use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use mortar_sys::{Loc, Result, at};
use mortar_types::{EntryName, Gfid, Iatt};

use crate::tree::attributes::backend_iatt;
use crate::tree::resolve::gfid_of;

/// What changes on a brick.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change<'a> {
    /// Bytes of a file. The range of a truncation ends at [`u64::MAX`].
    Contents { gfid: Gfid, range: Range<u64> },
    /// What a name leads to. A directory's name takes all names below it along.
    Name { parent: Gfid, name: &'a EntryName },
    /// An inode other than a directory comes to the brick, or is freed. One that is open without a name is still there.
    Inode { gfid: Gfid },
}

/// Follows the changes of a brick. It is called under the lock of the inode or the directory that changes.
pub trait Watcher: Send + Sync {
    /// The change is about to be made. `now`: the inode that it concerns, if there is one.
    ///
    /// # Errors
    /// The change is not made, and fails with this error.
    fn before(&self, change: &Change<'_>, now: Option<&Iatt>) -> Result<()>;

    /// The change has ended. Not called if a name or an inode has stayed as it was.
    fn after(&self, change: &Change<'_>, before: Option<&Iatt>, after: Option<&Iatt>);
}

/// The watchers of one brick. Without any, a change costs no system call here.
#[derive(Clone, Default)]
pub struct Watchers(pub Vec<Arc<dyn Watcher>>);

/// A change under way. Its record is made when this is dropped.
#[must_use]
pub(crate) struct Watched<'a> {
    watchers: &'a Watchers,
    change: Change<'a>,
    loc: Loc<'a>,
    before: Option<Sighting>,
}

/// An inode, with its number on the brick's file system.
type Sighting = (u64, Iatt);

impl Watchers {
    /// The step before a change of what is at `loc`.
    pub(crate) fn begin<'a>(&'a self, change: Change<'a>, loc: Loc<'a>) -> Result<Watched<'a>> {
        let before = self.look(&change, loc);
        self.0.iter().try_for_each(|watcher| watcher.before(&change, attributes(&before)))?;
        Ok(Watched { watchers: self, change, loc, before })
    }

    /// Removes the last link of an inode, which is below `.glusterfs`.
    pub(crate) fn free(&self, gfid: Gfid, dir: BorrowedFd<'_>, path: &[u8]) -> Result<()> {
        let _watched = self.begin(Change::Inode { gfid }, Loc::At(dir, path))?;
        at::unlink(dir, path)
    }

    fn look(&self, change: &Change<'_>, loc: Loc<'_>) -> Option<Sighting> {
        self.0.first()?;
        // A file without links is still being made, and comes to the brick with its contents.
        let stat = loc.stat().ok().filter(|stat| stat.st_nlink > 0)?;
        let gfid = match change {
            Change::Contents { gfid, .. } | Change::Inode { gfid } => *gfid,
            Change::Name { .. } => gfid_of(loc).ok().flatten().unwrap_or(Gfid::NULL),
        };
        Some((stat.st_ino, backend_iatt(gfid, &stat)))
    }
}

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        let after = self.watchers.look(&self.change, self.loc);
        let [was, is] = [&self.before, &after].map(|seen| seen.as_ref().map(|(number, _)| *number));
        if was != is || is.is_some() && matches!(self.change, Change::Contents { .. }) {
            for watcher in &self.watchers.0 {
                watcher.after(&self.change, attributes(&self.before), attributes(&after));
            }
        }
    }
}

fn attributes(seen: &Option<Sighting>) -> Option<&Iatt> {
    seen.as_ref().map(|(_, stat)| stat)
}
