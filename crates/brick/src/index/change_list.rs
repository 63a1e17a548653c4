//! The inodes whose names, rights or xattrs have changed lately, kept on the disk.
//!
//! Such a change leaves no mark while every copy takes part. If bricks die together with the client, or lose their
//! power, some copies may have it and others not. So `.glusterfs/mortar/changed/` has an entry for each directory or file
//! that has changed in this way in the last minute, and a brick that finds entries at its start asks for a comparison of
//! these inodes (ADR 20).
//!
//! Invariant: the entry is made before the change. A change
//! that survives a power cut has its entry, by the file system's order or by [`ChangeList::sync`].

use std::collections::HashMap;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_sys::file_system::Order;
use mortar_sys::{Result, at, dirents};
use mortar_types::fop::{Fsetattr, Setattr, setattr_valid};
use mortar_types::{COMMITTED_AFTER, Context, Effect, Errno, Gfid, Pid, Request};
use parking_lot::Mutex;

use super::folder::Folder;
use crate::tree::handle_path::{gfid_text, parse_gfid};

const NAME: &str = "changed";
/// How often entries are checked for their age.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Whether a change of attributes or xattrs is listed. Copies may differ in their times, and a heal has its marks.
pub fn lists_attributes(ctx: &Context, request: &Request) -> bool {
    let is_compared = match request {
        Request::Setattr(Setattr { valid, .. }) | Request::Fsetattr(Fsetattr { valid, .. }) => {
            valid & (setattr_valid::MODE | setattr_valid::UID | setattr_valid::GID) != 0
        }
        _ => request.effect() == Effect::Xattrs,
    };
    is_compared && ctx.pid != Pid::SELF_HEAL_DAEMON
}

/// The dirty mark for a listed inode. On a directory, the counter for contents stands for all of its names: clients would
/// take a copy with a higher counter for names to know more than the others. Any mark has the attributes compared.
pub fn dirty_mark(is_dir: bool) -> Changelog {
    Changelog::in_slot(if is_dir { Slot::Data } else { Slot::Metadata }, 1)
}

pub(crate) struct ChangeList {
    /// `None` if the folder cannot be made, as on a disk that is full or can only be read.
    folder: Option<Folder>,
    /// The time of the last change for each entry that this process has made.
    last_change: Mutex<HashMap<Gfid, Instant>>,
}

/// Ends the thread that removes old entries when dropped.
pub(crate) struct Expiry {
    _stop: mpsc::Sender<()>,
}

impl ChangeList {
    /// Opens the list below a brick's `.glusterfs`. A brick is served without the list, too.
    pub(crate) fn open_at(hidden: BorrowedFd<'_>, order: Order) -> Self {
        let folder =
            at::open_dir(hidden, b"mortar").and_then(|own| match at::mkdir(own.as_fd(), NAME.as_bytes(), 0o700) {
                Ok(()) | Err(Errno::EEXIST) => Folder::open(own.as_fd(), NAME, order),
                Err(errno) => Err(errno),
            });
        let folder = folder.inspect_err(|errno| {
            tracing::warn!(%errno, "cannot list changes: after a crash, run `volume heal VOLUME full`");
        });
        Self { folder: folder.ok(), last_change: Mutex::default() }
    }

    /// To be called before the change. A failure does not stop the change: removals must work on a full disk.
    pub(crate) fn note(&self, gfid: Gfid) {
        let Some(folder) = &self.folder else { return };
        let mut last_change = self.last_change.lock();
        if !last_change.contains_key(&gfid)
            && let Err(errno) = folder.link(&gfid_text(gfid))
        {
            tracing::debug!(%gfid, %errno, "a change is not listed");
            return;
        }
        last_change.insert(gfid, Instant::now());
    }

    /// To be called before a sync of a file or directory.
    pub(crate) fn sync(&self) -> Result<()> {
        self.folder.as_ref().map_or(Ok(()), Folder::sync)
    }

    /// Hands each listed inode to `take`, and removes its entry if that succeeds. Returns how many were taken. To be
    /// called before the brick is served.
    pub(crate) fn drain(&self, take: impl Fn(Gfid) -> Result<()>) -> Result<usize> {
        let Some(folder) = &self.folder else { return Ok(0) };
        let inodes: Vec<Gfid> = dirents::names(folder.fd())?.iter().filter_map(|name| parse_gfid(name)).collect();
        for gfid in &inodes {
            take(*gfid)?;
            self.last_change.lock().remove(gfid);
            folder.unlink(&gfid_text(*gfid))?;
        }
        Ok(inodes.len())
    }

    /// Removes the entries of inodes that have not changed for `age`.
    pub(crate) fn forget_older_than(&self, age: Duration) {
        let Some(folder) = &self.folder else { return };
        let is_old = |last: &Instant| last.elapsed() >= age;
        let old: Vec<Gfid> =
            self.last_change.lock().iter().filter(|(_, last)| is_old(last)).map(|(gfid, _)| *gfid).collect();
        for gfid in old {
            // The lock covers the removal, so that a new change finds the entry and the table in agreement.
            let mut last_change = self.last_change.lock();
            if last_change.get(&gfid).is_some_and(is_old) && folder.unlink(&gfid_text(gfid)).is_ok() {
                last_change.remove(&gfid);
            }
        }
    }

    /// Starts the thread that removes an entry once every copy has committed the inode's last change.
    pub(crate) fn expire(self: &Arc<Self>) -> Option<Expiry> {
        let (list, (stop, stopped)) = (Arc::downgrade(self), mpsc::channel());
        let started = std::thread::Builder::new().name(NAME.to_owned()).spawn(move || {
            while stopped.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                let Some(list) = Weak::upgrade(&list) else { return };
                list.forget_older_than(COMMITTED_AFTER);
            }
        });
        if let Err(error) = started {
            tracing::warn!(%error, "the list of changes grows until the brick ends");
            return None;
        }
        Some(Expiry { _stop: stop })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(hidden: BorrowedFd<'_>) -> Vec<Gfid> {
        let folder = at::open_dir(hidden, b"mortar/changed").expect("it was made");
        let mut dirs: Vec<Gfid> =
            dirents::names(folder.as_fd()).expect("it lists").iter().filter_map(|name| parse_gfid(name)).collect();
        dirs.sort();
        dirs
    }

    #[test]
    fn an_entry_lasts_from_the_last_change_and_is_made_again_by_the_next() {
        let dir = tempfile::tempdir().expect("the temporary directory is writable");
        std::fs::create_dir(dir.path().join("mortar")).expect("it is new");
        let hidden = std::fs::File::open(dir.path()).expect("it opens");
        let list = ChangeList::open_at(hidden.as_fd(), Order::Kept);
        let (quiet, busy, age) = (Gfid([1; 16]), Gfid([2; 16]), Duration::from_secs(2));
        for dir in [quiet, busy] {
            list.note(dir);
            *list.last_change.lock().get_mut(&dir).expect("it was noted") -= age;
        }
        list.note(busy);
        list.forget_older_than(age);
        assert_eq!(listed(hidden.as_fd()), [busy]);
        list.note(quiet);
        assert_eq!(listed(hidden.as_fd()), [quiet, busy]);
    }
}
