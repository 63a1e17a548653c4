//! One folder of the index: hard links of an empty base file.

use std::collections::BTreeSet;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use mortar_sys::at::{self, OpenFlags};
use mortar_sys::file_system::Order;
use mortar_sys::{Result, dirents, file};
use mortar_types::{Errno, Gfid};
use parking_lot::Mutex;

use crate::tree::handle_path::parse_gfid;

pub(super) struct Folder {
    name: &'static str,
    fd: OwnedFd,
    /// The base file that new entries are links of; created on first use, and again when it has as many links as the
    /// file system allows (65 000 on ext4).
    base: Mutex<Option<Vec<u8>>>,
    order: Order,
    /// The directories with new entries that another inode's sync could overtake: this one as `.`, and those in it.
    unsynced: Mutex<BTreeSet<Vec<u8>>>,
    /// Held while they are synced, so that no caller returns before another one's sync has ended.
    syncing: Mutex<()>,
}

impl Folder {
    pub(super) fn open(parent: BorrowedFd<'_>, name: &'static str, order: Order) -> Result<Self> {
        let fd = at::open_dir(parent, name.as_bytes())?;
        let folder =
            Self { name, fd, base: Mutex::new(None), order, unsynced: Mutex::default(), syncing: Mutex::default() };
        folder.tidy()?;
        Ok(folder)
    }

    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    /// How many entries (in `entry-changes`: folders) are named by gfids.
    pub(super) fn count(&self) -> Result<u64> {
        let names = dirents::names(self.fd())?;
        Ok(names.iter().filter(|name| parse_gfid(name).is_some()).count() as u64)
    }

    /// Drops base files of earlier starts that have no links left, as listing does in GlusterFS.
    fn tidy(&self) -> Result<()> {
        for name in dirents::names(self.fd())? {
            if name.starts_with(self.name.as_bytes()) && at::stat(self.fd(), &name)?.st_nlink == 1 {
                at::unlink(self.fd(), &name)?;
            }
        }
        Ok(())
    }

    /// Whether the entry exists. Also true if its stat fails with another error than ENOENT.
    pub(super) fn has(&self, entry: &[u8]) -> bool {
        !matches!(at::stat(self.fd(), entry), Err(Errno::ENOENT))
    }

    /// Makes an entry. Returns whether it is new.
    pub(super) fn link(&self, entry: &[u8]) -> Result<bool> {
        let mut base = self.base.lock();
        // The base file may have too many links, or an admin may have removed it: retry once with a new one.
        for _ in 0..2 {
            let name = match base.as_ref() {
                Some(name) => name,
                None => base.insert(self.make_base()?),
            };
            match at::link(self.fd(), name, self.fd(), entry) {
                linked @ (Ok(()) | Err(Errno::EEXIST)) => {
                    self.note_unsynced(entry);
                    return Ok(linked.is_ok());
                }
                Err(Errno::EMLINK) => *base = None,
                Err(Errno::ENOENT) if at::stat(self.fd(), name).is_err() => *base = None,
                Err(error) => return Err(error),
            }
        }
        Err(Errno::EMLINK)
    }

    fn note_unsynced(&self, entry: &[u8]) {
        if self.order == Order::ByInode {
            let inner = entry.iter().position(|byte| *byte == b'/').map(|slash| &entry[..slash]);
            self.unsynced.lock().extend(inner.into_iter().chain([&b"."[..]]).map(<[u8]>::to_vec));
        }
    }

    /// Brings new entries to the disk, unless the file system does that before any later change.
    pub(super) fn sync(&self) -> Result<()> {
        let _one = self.syncing.lock();
        let dirs = std::mem::take(&mut *self.unsynced.lock());
        let synced = dirs.iter().try_for_each(|dir| match at::open_dir(self.fd(), dir) {
            Err(Errno::ENOENT) => Ok(()),
            opened => file::fsync(opened?.as_fd()),
        });
        synced.inspect_err(|_| self.unsynced.lock().extend(dirs))
    }

    fn make_base(&self) -> Result<Vec<u8>> {
        let name = format!("{}-{}", self.name, Gfid::random()).into_bytes();
        at::open(self.fd(), &name, OpenFlags::WRONLY | OpenFlags::CREATE | OpenFlags::EXCL, 0)?;
        Ok(name)
    }

    /// Removes an entry. Returns whether it was there.
    pub(super) fn unlink(&self, entry: &[u8]) -> Result<bool> {
        match at::unlink(self.fd(), entry) {
            Ok(()) => Ok(true),
            Err(Errno::ENOENT) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
