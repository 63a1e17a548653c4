//! The past: what a brick saves before it changes something, so that its snapshots stay as they were (ADR 33).
//!
//! A snapshot begins an epoch. Before the first change of a thing in an epoch, the epoch gets a record of it. So a thing
//! was at a snapshot as the first record says, in that epoch or a later one, and without a record as it is now.
//!
//! ```text
//! epoch     one epoch's folder, and its four kinds of records
//! record    the record of an inode, and its bytes
//! saving    the steps before a change
//! reading   a thing as it was at a snapshot
//! merging   what becomes of the records of a deleted snapshot
//! telling   answers about the time between two snapshots; `links` finds an inode's names for them
//! healing   copies a snapshot from another brick
//! saved_files  the files that hold saved contents, for scrubs and repairs
//! space     what deleting a snapshot would free
//! ```
//!
//! All records of an inode, and of the names in a directory, are made, moved and read under [`Inode::past`]. That lock
//! comes after the inode's other locks, and two are never held together. While a reader holds it, a thing without a
//! record cannot change.
//!
//! [`Inode::past`]: crate::tree::inode::Inode::past

mod epoch;
mod healing;
mod links;
mod merging;
mod reading;
mod record;
mod saved_files;
mod saving;
mod space;
mod telling;

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use mortar_logic::snapshot::SnapshotTerms;
use mortar_sys::brick_state::DISCARDED;
use mortar_sys::file_system::Order;
use mortar_sys::{Result, at, dirents, file};
use mortar_types::{Errno, Gfid};
use parking_lot::Mutex;

use crate::tree::sums::Sums;
use epoch::Epoch;

pub(crate) use healing::heal;
pub(crate) use links::LinkFinder;
pub(crate) use merging::merge_deleted;
pub(crate) use reading::Moment;
pub(crate) use record::{InodeRecord, is_saved_xattr};
pub(crate) use saved_files::SavedFile;
pub(crate) use saving::Saved;
pub(crate) use space::{measure, measured_bytes};
pub(crate) use telling::Teller;

const FOLDER: &[u8] = b".glusterfs/mortar/past";
/// A symbolic link whose text is the format's number and the volume's id.
const LABEL: &[u8] = b".glusterfs/mortar/past/label";
/// The epoch that a heal is filling.
const INCOMING: &[u8] = b".glusterfs/mortar/past/incoming";
const FORMAT: &str = "1";
/// Ends the name of an epoch whose snapshot is on the disk, and not deleted.
const HELD: &str = ".held";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Standing {
    /// The state at its beginning is not on the disk yet. A restart deletes it.
    Begun,
    Held,
    /// Its records are about to be merged into the epoch before it.
    Deleted,
}

/// The epochs, the oldest first.
#[derive(Clone, Default)]
struct Chain {
    epochs: Vec<(Arc<Epoch>, Standing)>,
}

impl Chain {
    /// The place of the epoch that gets new records.
    fn current(&self) -> Option<usize> {
        self.epochs.iter().rposition(|(_, standing)| *standing != Standing::Deleted)
    }

    /// The epochs from the last one before `number` up to `until`; `None` unless all are held, and `number` is missing.
    fn around(&self, number: u64, until: u64) -> Option<Vec<Arc<Epoch>>> {
        let next = self.epochs.partition_point(|(epoch, _)| epoch.number < number);
        let last = self.epochs.iter().position(|(epoch, _)| epoch.number == until).filter(|last| *last >= next)?;
        let around = self.epochs[next.saturating_sub(1)..=last].iter();
        around
            .map(|(it, standing)| (*standing == Standing::Held && it.number != number).then(|| Arc::clone(it)))
            .collect()
    }

    fn standing(&self, number: u64) -> Option<Standing> {
        self.epochs.iter().find(|(epoch, _)| epoch.number == number).map(|(_, standing)| *standing)
    }
}

/// A brick's epochs. Without any, a change costs one atomic load here.
pub(crate) struct Past {
    root: Arc<OwnedFd>,
    volume: Gfid,
    order: Order,
    chain: ArcSwap<Chain>,
    /// Held while the chain and the names of its folders change.
    changing: Mutex<()>,
    is_merging: AtomicBool,
    space: space::SpaceBook,
    pub(super) sums: Arc<Sums>,
}

impl Past {
    /// The past of an earlier volume is discarded. EPROTO: a newer program has written it.
    pub(crate) fn open(root: Arc<OwnedFd>, volume: Gfid, order: Order, sums: Arc<Sums>) -> Result<Self> {
        let mut chain = Chain::default();
        match unless_missing(at::readlink(root.as_fd(), LABEL))? {
            None => {}
            Some(found) if found == label(volume) => {
                let folder = at::open_dir(root.as_fd(), FOLDER)?;
                for name in dirents::names(folder.as_fd())? {
                    let text = String::from_utf8_lossy(&name);
                    let Ok(number) = text.trim_end_matches(HELD).parse() else { continue };
                    let standing = if text.ends_with(HELD) { Standing::Held } else { Standing::Deleted };
                    let epoch = Epoch::new(number, at::open_dir(folder.as_fd(), &name)?, order, Arc::clone(&sums));
                    chain.epochs.push((Arc::new(epoch), standing));
                }
                chain.epochs.sort_by_key(|(epoch, _)| epoch.number);
                if at::stat(root.as_fd(), INCOMING).is_ok() {
                    // Otherwise the next heal removes it.
                    let _ = throw_away(root.as_fd(), INCOMING);
                }
            }
            Some(found) if found.starts_with(format!("{FORMAT} ").as_bytes()) => discard(root.as_fd())?,
            Some(_) => return Err(Errno::EPROTO),
        }
        let (changing, is_merging, space) = Default::default();
        Ok(Self { root, volume, order, chain: ArcSwap::from_pointee(chain), changing, is_merging, space, sums })
    }

    /// Whether changes must be saved.
    pub(crate) fn is_saving(&self) -> bool {
        self.chain.load().current().is_some()
    }

    /// The numbers of the snapshots that can be read.
    pub(crate) fn held(&self) -> Vec<u64> {
        let chain = self.chain.load();
        chain.epochs.iter().filter(|(_, standing)| *standing == Standing::Held).map(|(epoch, _)| epoch.number).collect()
    }

    pub(crate) fn holds(&self, number: u64) -> bool {
        self.chain.load().standing(number) == Some(Standing::Held)
    }

    /// Begins an epoch. No change may be under way. EEXIST: there is a later one.
    pub(crate) fn begin(&self, number: u64) -> Result<()> {
        let (_changing, root) = (self.changing.lock(), self.root.as_fd());
        let mut chain = Chain::clone(&self.chain.load());
        if chain.epochs.last().is_some_and(|(newest, _)| newest.number >= number) {
            return Err(Errno::EEXIST);
        }
        unless_there(at::mkdir(root, FOLDER, 0o700))?;
        unless_there(at::symlink(&label(self.volume), root, LABEL))?;
        let folder = path(number, Standing::Begun);
        at::mkdir(root, &folder, 0o700)?;
        let epoch = Epoch::make(number, at::open_dir(root, &folder)?, self.order, Arc::clone(&self.sums))?;
        if self.order != Order::Kept {
            file::fsync(at::open_dir(root, FOLDER)?.as_fd())?;
        }
        chain.epochs.push((Arc::new(epoch), Standing::Begun));
        self.chain.store(Arc::new(chain));
        Ok(())
    }

    /// Brings all that the brick had at the epoch's beginning to the disk, which makes it a snapshot.
    pub(crate) fn hold(&self, number: u64) -> Result<()> {
        file::sync_file_system(self.root.as_fd())?;
        self.set_standing(number, Standing::Held)
    }

    /// Deletes the snapshots that the pool no longer has. [`merge_deleted`] frees their space.
    pub(crate) fn follow(&self, terms: &SnapshotTerms) {
        for number in self.held().into_iter().filter(|number| terms.is_deleted(*number)) {
            self.delete(number);
        }
    }

    pub(crate) fn delete(&self, number: u64) {
        match self.set_standing(number, Standing::Deleted) {
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(errno) => {
                tracing::warn!(number, %errno, "cannot delete a snapshot; the brick's next start tries again");
            }
        }
    }

    /// ENOENT: there is no such epoch, or it is deleted.
    fn set_standing(&self, number: u64, new: Standing) -> Result<()> {
        let (_changing, root) = (self.changing.lock(), self.root.as_fd());
        let mut chain = Chain::clone(&self.chain.load());
        let found = chain.epochs.iter_mut().find(|(epoch, old)| epoch.number == number && *old != Standing::Deleted);
        let old = std::mem::replace(&mut found.ok_or(Errno::ENOENT)?.1, new);
        let renamed = at::rename(root, &path(number, old), root, &path(number, new));
        match renamed.and_then(|()| file::fsync(at::open_dir(root, FOLDER)?.as_fd())) {
            // XFS renames nothing on a full disk. The pool's terms delete the epoch again after a restart.
            Err(Errno::ENOSPC) if new == Standing::Deleted => {}
            stored => stored?,
        }
        self.chain.store(Arc::new(chain));
        Ok(())
    }

    /// Makes [`INCOMING`] the epoch of a snapshot. EAGAIN: the epochs are no longer those `around` it.
    fn insert(&self, number: u64, around: &[Arc<Epoch>]) -> Result<()> {
        let (_changing, root) = (self.changing.lock(), self.root.as_fd());
        let mut chain = Chain::clone(&self.chain.load());
        let numbers = |epochs: &[Arc<Epoch>]| epochs.iter().map(|epoch| epoch.number).collect::<Vec<_>>();
        let now = around.last().and_then(|until| chain.around(number, until.number));
        if now.is_none_or(|now| numbers(&now) != numbers(around)) {
            return Err(Errno::EAGAIN);
        }
        let epoch = Arc::new(Epoch::new(number, at::open_dir(root, INCOMING)?, self.order, Arc::clone(&self.sums)));
        at::rename(root, INCOMING, root, &path(number, Standing::Held))?;
        let place = chain.epochs.partition_point(|(epoch, _)| epoch.number < number);
        chain.epochs.insert(place, (epoch, Standing::Held));
        self.chain.store(Arc::new(chain));
        file::fsync(at::open_dir(root, FOLDER)?.as_fd())
    }

    /// Forgets a deleted epoch, and removes the records that it still has.
    fn remove(&self, number: u64, brick: &std::path::Path) -> Result<()> {
        [Standing::Deleted, Standing::Held].into_iter().try_for_each(|it| remove_folder(brick, &path(number, it)))?;
        let _changing = self.changing.lock();
        let mut chain = Chain::clone(&self.chain.load());
        chain.epochs.retain(|(epoch, _)| epoch.number != number);
        self.chain.store(Arc::new(chain));
        Ok(())
    }
}

/// Throws away the past of a brick that does not run. Its records are of no use without the tree.
pub(crate) fn discard(root: BorrowedFd<'_>) -> Result<()> {
    throw_away(root, FOLDER)
}

fn throw_away(root: BorrowedFd<'_>, folder: &[u8]) -> Result<()> {
    unless_there(at::mkdir(root, DISCARDED, 0o700))?;
    let to = [DISCARDED, b"/", Gfid::random().to_string().as_bytes()].concat();
    unless_missing(at::rename(root, folder, root, &to)).map(drop)
}

fn remove_folder(brick: &std::path::Path, folder: &[u8]) -> Result<()> {
    let removed = std::fs::remove_dir_all(brick.join(&*String::from_utf8_lossy(folder)));
    unless_missing(removed.map_err(|error| Errno::from_io(&error))).map(drop)
}

fn label(volume: Gfid) -> Vec<u8> {
    format!("{FORMAT} {volume}").into_bytes()
}

fn path(number: u64, standing: Standing) -> Vec<u8> {
    [FOLDER, format!("/{number}{}", if standing == Standing::Held { HELD } else { "" }).as_bytes()].concat()
}

fn unless_missing<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Errno::ENOENT) => Ok(None),
        result => result.map(Some),
    }
}

fn unless_there(made: Result<()>) -> Result<()> {
    if made == Err(Errno::EEXIST) { Ok(()) } else { made }
}
