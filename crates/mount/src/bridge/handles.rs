//! Open files and directories: the kernel's file handle numbers and what we know behind them.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use mortar_types::{Fd, Gfid};
use parking_lot::{Mutex, RwLock};
use tokio::sync::OnceCell;

use super::listing::Listing;
use crate::kernel::request::HandleId;
use crate::nodes::{CacheUse, FileHandle, SharedListed};

/// An open directory.
#[derive(Debug)]
pub struct DirHandle {
    pub gfid: Gfid,
    /// The volume's fd; unset as long as the kernel lists the directory from its own cache.
    pub fd: OnceCell<Fd>,
    /// [`NodeTable::recalls`](crate::nodes::NodeTable::recalls) when it was opened.
    pub recalls: u32,
    /// Set if the kernel uses its cached listing for this open directory.
    pub reading: Option<Arc<CacheUse>>,
    /// Set when the kernel has begun to add this directory's entries to that listing.
    pub filling: OnceLock<Arc<CacheUse>>,
    /// Entries that were fetched and that the kernel has not read yet.
    pub listing: Mutex<Listing>,
    pub listed: SharedListed,
    /// The kernel's cached listing at the time of the open.
    pub cached: Option<SharedListed>,
}

/// What a handle number stands for.
#[derive(Clone, Debug)]
enum Handle {
    File(Arc<FileHandle>),
    Dir(Arc<DirHandle>),
}

/// All open handles of a mount.
#[derive(Debug, Default)]
pub struct HandleTable {
    next: AtomicU64,
    open: RwLock<HashMap<HandleId, Handle>>,
}

impl HandleTable {
    pub fn insert_file(&self, handle: FileHandle) -> HandleId {
        self.insert(Handle::File(Arc::new(handle)))
    }

    pub fn insert_dir(
        &self,
        gfid: Gfid,
        fd: Option<Fd>,
        recalls: u32,
        reading: Option<Arc<CacheUse>>,
        cached: Option<SharedListed>,
    ) -> HandleId {
        self.insert(Handle::Dir(Arc::new(DirHandle {
            gfid,
            fd: OnceCell::new_with(fd),
            recalls,
            reading,
            filling: OnceLock::new(),
            listing: Mutex::default(),
            listed: Arc::default(),
            cached,
        })))
    }

    /// The numbers of all open files, and of all open directories.
    pub fn all(&self) -> (Vec<HandleId>, Vec<HandleId>) {
        let open = self.open.read();
        let numbers = |wanted: fn(&Handle) -> bool| {
            open.iter().filter(|(_, handle)| wanted(handle)).map(|(number, _)| *number).collect()
        };
        (numbers(|handle| matches!(handle, Handle::File(_))), numbers(|handle| matches!(handle, Handle::Dir(_))))
    }

    /// One handle for each file that is open.
    pub fn one_of_each_file(&self) -> Vec<Arc<FileHandle>> {
        let (open, mut nodes) = (self.open.read(), HashSet::new());
        let first = |handle: &Handle| match handle {
            Handle::File(file) if nodes.insert(file.node) => Some(Arc::clone(file)),
            _ => None,
        };
        open.values().filter_map(first).collect()
    }

    pub fn file(&self, number: HandleId) -> Option<Arc<FileHandle>> {
        match self.open.read().get(&number) {
            Some(Handle::File(handle)) => Some(Arc::clone(handle)),
            _ => None,
        }
    }

    pub fn dir(&self, number: HandleId) -> Option<Arc<DirHandle>> {
        match self.open.read().get(&number) {
            Some(Handle::Dir(handle)) => Some(Arc::clone(handle)),
            _ => None,
        }
    }

    pub fn remove_file(&self, number: HandleId) -> Option<Arc<FileHandle>> {
        match self.open.write().remove(&number) {
            Some(Handle::File(handle)) => Some(handle),
            _ => None,
        }
    }

    pub fn remove_dir(&self, number: HandleId) -> Option<Arc<DirHandle>> {
        match self.open.write().remove(&number) {
            Some(Handle::Dir(handle)) => Some(handle),
            _ => None,
        }
    }

    pub fn len(&self) -> usize {
        self.open.read().len()
    }

    pub fn is_empty(&self) -> bool {
        self.open.read().is_empty()
    }

    fn insert(&self, handle: Handle) -> HandleId {
        let number = HandleId(self.next.fetch_add(1, Ordering::Relaxed) + 1);
        let replaced = self.open.write().insert(number, handle);
        debug_assert!(replaced.is_none(), "the number of a handle is never used again");
        number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_not_used_again() {
        let handles = HandleTable::default();
        let first = handles.insert_dir(Gfid::ROOT, None, 0, None, None);
        assert!(handles.remove_dir(first).is_some());
        assert_ne!(handles.insert_dir(Gfid::ROOT, None, 0, None, None), first);
    }

    #[test]
    fn a_directory_is_no_file() {
        let handles = HandleTable::default();
        let number = handles.insert_dir(Gfid::ROOT, None, 0, None, None);
        assert!(handles.file(number).is_none());
        assert!(handles.dir(number).is_some());
    }
}
