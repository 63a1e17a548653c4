//! Translates each request of the kernel to fops, and their results to its answer.
//!
//! [`Bridge`] owns the parts of a mount. `dispatch` hands an operation to the function that performs it, together with
//! the parts that this function needs:
//!
//! | part | holds |
//! |---|---|
//! | `Volume` | the volume's `Fops` and the background tasks; with a caller's context it is a `Call` |
//! | `Callers` | what requests leave out about their callers, such as groups |
//! | `Inodes` | nodes and open files, and how long the kernel may cache their names and attributes (`Trust`) |
//! | `Memory` | recent changes, cached names, and what has to be invalidated in the kernel |
//! | `Locks` | file locks of this mount's processes |
//! | `Walker` | entries fetched ahead of lookups |
//! | `Pages` | the FUSE device, to invalidate the kernel's pages and attributes |
//! | `Settling` | the layer that answers changes before the bricks have them |
//!
//! Nothing here waits except for the volume; no lock is held while it does.

mod attributes;
mod by_gfid;
mod callers;
mod changes;
mod config;
mod counters;
mod directory;
mod dispatch;
mod entries;
mod exported;
mod files;
pub mod gfids;
pub mod handles;
mod inodes;
pub mod kernel_attr;
pub mod listing;
mod locking;
mod lookup;
mod mappings;
mod memory;
mod opening;
mod pages;
mod response;
mod set_id;
mod settling;
mod timeouts;
mod volume;
mod walk;
mod xattrs;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use mortar_api::metrics::Counted;
use mortar_observe::metrics::Operations;
use mortar_observe::trace;
use mortar_types::fop::Lookup;
use mortar_types::{Context, Errno, Fops, Gfid, Pid, TraceId};

use self::callers::Callers;
use self::changes::{change_by, made_by};
use self::counters::{Counters, label};
use self::inodes::Inodes;
use self::locking::Locks;
use self::memory::Memory;
use self::pages::Pages;
use self::settling::Settling;
use self::volume::Volume;
use self::walk::Walker;
use crate::kernel::device::Device;
use crate::kernel::request::{HandleId, Header, Operation, Request};
use crate::nodes::{NameInDirectory, NodeId, NodeTable};
pub use config::{Config, DirectIo};
pub use locking::Interrupted;
pub use response::{Grant, Response};
pub use settling::AnswersEarly;

/// The adapter of one mount.
pub struct Bridge {
    config: Config,
    volume: Volume,
    callers: Callers,
    inodes: Inodes,
    memory: Memory,
    locks: Arc<Locks>,
    walker: Arc<Walker>,
    pages: Pages,
    settling: Settling,
    counters: Counters,
}

impl std::fmt::Debug for Bridge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bridge").field("volume", &self.volume.fops.name()).finish_non_exhaustive()
    }
}

impl Bridge {
    /// Serves `volume` from its inode `root` on.
    pub fn new(volume: Arc<dyn Fops>, root: Gfid, config: Config) -> Self {
        let (inodes, memory) = (Inodes::new(root, Arc::clone(&volume), &config), Memory::default());
        let volume = Volume::new(volume);
        Self {
            callers: Callers::new(&config),
            locks: Locks::new(volume.clone()),
            walker: Walker::new(volume.clone(), inodes.trust.clone(), Arc::clone(&memory.changes)),
            pages: Pages::default(),
            settling: Settling::default(),
            counters: Counters::default(),
            config,
            volume,
            inodes,
            memory,
        }
    }

    /// Sets the FUSE device through which the kernel's caches are invalidated.
    pub fn attach(&self, kernel: Arc<Device>) {
        self.pages.attach(kernel);
    }

    /// Sets whether the kernel can mmap files that bypass its page cache.
    pub(crate) fn map_all(&self, maps_all: bool) {
        self.inodes.map_all(maps_all);
    }

    /// Sets the layer of the volume that answers changes before the bricks have them.
    pub fn attach_ahead(&self, ahead: Arc<dyn AnswersEarly>) {
        self.settling.attach(ahead);
    }

    pub(crate) const fn nodes(&self) -> &NodeTable {
        &self.inodes.nodes
    }

    /// The caches to invalidate when other clients make changes.
    pub(crate) const fn memory(&self) -> &Memory {
        &self.memory
    }

    /// Whether the bricks say that the inode has no name any more.
    pub(crate) async fn is_removed(&self, gfid: Gfid) -> bool {
        let lookup = Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
        match self.volume.asked_by(&Context::default()).ask(lookup).await {
            Ok(found) => found.stat.nlink == 0,
            Err(errno) => matches!(errno, Errno::ENOENT | Errno::ESTALE),
        }
    }

    /// What the mount has counted since it began.
    pub fn counted(&self) -> Counted {
        self.counters.read(self.known_inodes())
    }

    /// How many inodes the kernel knows.
    pub fn known_inodes(&self) -> usize {
        self.inodes.nodes.count()
    }

    /// Answers a request. `interrupted` is given for requests that may wait for another owner's lock.
    pub async fn respond(&self, request: Request, interrupted: Option<Interrupted>) -> Response {
        let Request { header, operation } = request;
        let (began, trace) = (Operations::begin(), trace::begin());
        let name = if trace.is_traced() { described(&self.inodes.nodes, &header, &operation) } else { String::new() };
        if let Operation::Write { data, .. } = &operation {
            self.counters.written(data.len());
        }
        let response = self.answer(header, operation, interrupted, trace).await;
        self.counters.count(header.opcode, began, &response.answer);
        trace::end(trace, |slow| {
            (slow.operation, slow.path, slow.pid) = (label(header.opcode).to_owned(), name, header.pid);
        });
        response
    }

    async fn answer(
        &self,
        header: Header,
        operation: Operation,
        interrupted: Option<Interrupted>,
        trace: TraceId,
    ) -> Response {
        let (nodes, directories) = (&self.inodes.nodes, &self.memory.directories);
        let change = change_by(header.node, &operation, |node| nodes.gfid(NodeId(node)));
        let changing = change.as_ref().map(|change| directories.change(change.inodes, Instant::now()));
        let (node, place) = (NodeId(header.node), DirectoryUse::of(&operation));
        let thread = Pid(header.pid.cast_signed());
        if self.opens_by_late_name(&operation, node, thread) {
            nodes.repeats_path(node, thread);
            return Response::failed(Errno::ESTALE);
        }
        let held = match operation {
            // The directory that is removed or replaced is known only by name, so any directory may be locked.
            Operation::Rmdir { .. } | Operation::Rename { .. } => Some(Gfid::NULL),
            _ if change.is_none() && place != DirectoryUse::Nothing => nodes.gfid(node),
            _ => None,
        };
        let _held = held.map(|gfid| directories.hold(gfid));
        let is_getattr = matches!(operation, Operation::Getattr { .. });
        let (made, errors) = (made_by(node, &operation), ErrorRules::of(&operation));
        let outcome =
            self.perform(&header, operation, interrupted, trace).await.map_err(|errno| errors.translate(errno));
        drop(changing);
        if let (Some(made), Ok(_)) = (made, &outcome) {
            self.memory.missing.made(&made);
        }
        // Also after a failure: a part of the change may have been made.
        if let Some(change) = change {
            self.memory.changed(&change);
        }
        outcome.unwrap_or_else(|errno| self.fail(errno, node, place, is_getattr, thread))
    }

    /// Records the thread's progress in resolving a path. Returns true if it opens a file by a name that another host
    /// has removed, so that it has to look the path up again.
    fn opens_by_late_name(&self, operation: &Operation, node: NodeId, thread: Pid) -> bool {
        let nodes = &self.inodes.nodes;
        let found_again = match operation {
            Operation::Lookup { .. } => None,
            Operation::Getattr { .. } | Operation::Getxattr { .. } => {
                nodes.asks_attributes(node, thread);
                None
            }
            _ => nodes.ends_path(thread),
        };
        matches!(operation, Operation::Open { .. })
            && (found_again.is_none() || found_again != nodes.gfid(node))
            && self.memory.late_names.is_late(node, thread)
    }

    /// Drops the new name of a rename if another host has replaced the file since the kernel found the old name. The
    /// kernel gives the new name to the file that it knows, and the recall of the old name comes too late for that.
    fn check_moved(&self, place: NameInDirectory, moved: Gfid) {
        let nodes = &self.inodes.nodes;
        let wrong = nodes.leads_to(&place).filter(|known| *known != moved && !moved.is_null());
        if let Some(node) = wrong.and_then(|gfid| nodes.find(gfid)) {
            let forgetting = Arc::default();
            self.memory.late_names.note(node, &forgetting);
            self.pages.drop_name_later(place, forgetting);
        }
    }

    /// The answer to an operation that has failed. If its node is gone, prepares for the kernel's next lookup.
    fn fail(&self, errno: Errno, node: NodeId, place: DirectoryUse, is_getattr: bool, thread: Pid) -> Response {
        let nodes = &self.inodes.nodes;
        let is_gone = matches!((errno, place), (Errno::ESTALE, _) | (Errno::ENOENT, DirectoryUse::Nothing));
        if is_gone && let Some(gfid) = nodes.gfid(node) {
            // The kernel looks the name up once more, perhaps before the recall has arrived.
            self.memory.shared_names.forget(gfid);
            if place == DirectoryUse::Nothing {
                nodes.repeats_path(node, thread);
            }
        }
        let was_told = || nodes.tell_stale(node, thread);
        Response::failed(match errno {
            // The kernel asks for a directory's attributes to check rights, before it uses any name in it.
            _ if is_gone && is_getattr && nodes.is_directory(node) => DirectoryUse::Names.gone(was_told),
            Errno::ESTALE => place.gone(was_told),
            // Another file may have the node's name by now.
            Errno::ENOENT if place == DirectoryUse::Nothing => Errno::ESTALE,
            errno => errno,
        })
    }

    /// FORGET and BATCH_FORGET: the only requests that neither need the volume nor have a reply.
    pub fn forget(&self, request: &Request) {
        let nodes = &self.inodes.nodes;
        match &request.operation {
            Operation::Forget { lookups } => nodes.forget(NodeId(request.header.node), *lookups),
            Operation::BatchForget { nodes: forgotten } => {
                forgotten.iter().for_each(|(node, lookups)| nodes.forget(NodeId(*node), *lookups));
            }
            _ => {}
        }
    }

    /// Undoes the grant of an answer that the kernel did not receive.
    pub fn revoke(&self, grant: Grant) {
        let forget = |node| self.inodes.nodes.forget(node, 1);
        match grant {
            Grant::Nothing => {}
            Grant::Lookup(node) => forget(node),
            Grant::Lookups(nodes) => nodes.into_iter().for_each(forget),
            Grant::File(handle) => self.release(handle),
            Grant::Dir(handle) => self.releasedir(handle),
            Grant::Created(node, handle) => {
                self.release(handle);
                forget(node);
            }
        }
    }

    /// Closes all open handles and waits for the background tasks. To be called when the mount is gone: umount(8) does
    /// not wait for the kernel's last RELEASE, which may be lost with the mount.
    pub async fn finish(&self) {
        let (files, directories) = self.inodes.handles.all();
        files.into_iter().for_each(|handle| self.release(handle));
        directories.into_iter().for_each(|handle| self.releasedir(handle));
        self.volume.finish().await;
    }

    fn release(&self, handle: HandleId) {
        if let Some(file) = self.inodes.close(handle) {
            self.locks.close(handle, file);
        }
    }

    fn releasedir(&self, handle: HandleId) {
        if let Some(dir) = self.inodes.handles.remove_dir(handle) {
            directory::release(&self.volume, &dir);
        }
    }
}

/// The path that an operation is about, as far as the node table knows it.
fn described(nodes: &NodeTable, header: &Header, operation: &Operation) -> String {
    let mut path = nodes.path(NodeId(header.node));
    if let Some(name) = operation.name() {
        if !path.ends_with('/') {
            path.push('/');
        }
        path.push_str(&String::from_utf8_lossy(name));
    }
    path
}

/// Which errors of an operation would mislead the kernel.
#[derive(Clone, Copy)]
struct ErrorRules {
    /// On a removed file the operation uses any open handle, whose owner may close it meanwhile.
    may_borrow: bool,
    /// Whether ENOSYS may be passed on. It makes the kernel never send the operation again, which is safe only where
    /// the kernel has a fallback: an fsync would succeed without being done.
    may_be_unknown: bool,
}

impl ErrorRules {
    const fn of(operation: &Operation) -> Self {
        let may_borrow = matches!(
            operation,
            Operation::Getattr { fh: None }
                | Operation::Setattr(_)
                | Operation::Getxattr { .. }
                | Operation::Listxattr { .. }
                | Operation::Setxattr { .. }
                | Operation::Removexattr { .. }
        );
        let may_be_unknown = matches!(
            operation,
            Operation::Lseek { .. } | Operation::CopyFileRange { .. } | Operation::Bmap | Operation::Unknown
        );
        Self { may_borrow, may_be_unknown }
    }

    const fn translate(self, errno: Errno) -> Errno {
        match errno {
            Errno::EBADF if self.may_borrow => Errno::ESTALE,
            Errno::ENOSYS if !self.may_be_unknown => Errno::EOPNOTSUPP,
            _ => errno,
        }
    }
}

/// What an operation does inside the directory that it names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DirectoryUse {
    Names,
    /// Reads an open directory. The kernel does not resolve a path again for that.
    Listing,
    Nothing,
}

impl DirectoryUse {
    const fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Lookup { .. }
            | Operation::Symlink { .. }
            | Operation::Mknod { .. }
            | Operation::Mkdir { .. }
            | Operation::Create { .. }
            | Operation::Link { .. }
            | Operation::Rename { .. }
            | Operation::Unlink { .. }
            | Operation::Rmdir { .. }
            | Operation::Opendir => Self::Names,
            Operation::Readdir { .. } => Self::Listing,
            _ => Self::Nothing,
        }
    }

    /// The error for a directory that the volume no longer knows. ESTALE makes the kernel resolve the path again, where
    /// another directory may have the name by now. If it comes back to the same node (`was_told`), its caller has the
    /// removed directory open and gets ENOENT, as `rm -rf` on two hosts expects.
    fn gone(self, was_told: impl FnOnce() -> bool) -> Errno {
        match self {
            Self::Listing => Errno::ENOENT,
            Self::Names if was_told() => Errno::ENOENT,
            Self::Names | Self::Nothing => Errno::ESTALE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_is_gone_is_stale_once_and_then_empty() {
        assert_eq!([false, true].map(|told| DirectoryUse::Names.gone(|| told)), [Errno::ESTALE, Errno::ENOENT]);
        assert_eq!(DirectoryUse::Listing.gone(|| false), Errno::ENOENT);
        assert_eq!(DirectoryUse::Nothing.gone(|| true), Errno::ESTALE);
    }
}
