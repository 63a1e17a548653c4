//! Open regular files. The layer gives out the fds of its child, which are those of the bases.

use std::collections::HashMap;
use std::sync::Arc;

use mortar_types::Fd;
use parking_lot::RwLock;

use super::file::File;

#[derive(Clone)]
pub(crate) struct OpenFile {
    /// `None` for a plain file.
    pub(crate) file: Option<Arc<File>>,
    /// The flags that the caller gave. The base of a sharded file is open without `O_APPEND`.
    pub(crate) flags: u32,
}

#[derive(Default)]
pub(crate) struct Fds(RwLock<HashMap<Fd, OpenFile>>);

impl Fds {
    pub(crate) fn insert(&self, fd: Fd, open: OpenFile) {
        if fd.is_anonymous() {
            return;
        }
        if let Some(file) = &open.file {
            file.memory.lock().opens += 1;
        }
        self.0.write().insert(fd, open);
    }

    pub(crate) fn get(&self, fd: Fd) -> Option<OpenFile> {
        self.0.read().get(&fd).cloned()
    }

    /// Returns the file if it is sharded and this was its last fd.
    pub(crate) fn remove(&self, fd: Fd) -> Option<Arc<File>> {
        let file = self.0.write().remove(&fd)?.file?;
        let is_last = {
            let mut memory = file.memory.lock();
            memory.opens -= 1;
            memory.opens == 0
        };
        is_last.then_some(file)
    }
}
