//! Open files and directories of the layer, and where each is open below.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use mortar_types::fop::{Fstat, Open, OpenReply, Opendir, Release, Releasedir};
use mortar_types::open_flags::{O_APPEND, O_CREAT, O_EXCL, O_RDWR, O_SYNC, O_TRUNC};
use mortar_types::{Context, Errno, Fd, Gfid, Outcome, Request};
use parking_lot::Mutex;

use crate::state::listing::Listing;
use crate::state::members::{Members, OWN, is_own};
use crate::state::subvols::Subvol;

/// Layers above may give out fds of their own from this number on, and take them out of what they pass down.
pub const FDS_END: i64 = 1 << 62;

/// An open file or directory. The subvolumes close it when its last user is gone: the table or a request under way.
pub(crate) struct OpenFd {
    pub(crate) gfid: Gfid,
    is_dir: bool,
    flags: u32,
    opener: Context,
    /// A file's [home](Self::home) is the last one.
    at: Mutex<Vec<(Arc<Subvol>, Fd)>>,
    pub(crate) listing: Mutex<Listing>,
    /// The file has no name any more, on any subvolume.
    pub(crate) is_nameless: AtomicBool,
    runtime: tokio::runtime::Handle,
}

impl OpenFd {
    /// The fd on `subvol`. Opens the file there on first use.
    pub(crate) async fn at(&self, subvol: &Arc<Subvol>) -> Outcome<Fd> {
        if let Some(fd) = self.peek(subvol) {
            return Ok(fd);
        }
        let gfid = self.gfid;
        let reply = if self.is_dir {
            subvol.fop(&self.opener, Opendir { gfid, xdata: None }).await?
        } else {
            // The opener's permission was checked when it opened the file. The copy that a move has just made may have
            // another mode.
            let flags = self.flags & !(O_CREAT | O_EXCL | O_TRUNC);
            subvol.fop(&Context::internal(self.opener.pid), Open { gfid, flags, xdata: None }).await?
        };
        let mut at = self.at.lock();
        if let Some((_, first)) = at.iter().find(|(known, _)| Arc::ptr_eq(known, subvol)) {
            self.close(Arc::clone(subvol), reply.fd);
            return Ok(*first);
        }
        at.insert(0, (Arc::clone(subvol), reply.fd));
        Ok(reply.fd)
    }

    pub(crate) const fn appends(&self) -> bool {
        self.flags & O_APPEND != 0
    }

    /// The flags that make each write wait for the disk.
    pub(crate) const fn sync_flags(&self) -> u32 {
        self.flags & O_SYNC
    }

    pub(crate) fn peek(&self, subvol: &Arc<Subvol>) -> Option<Fd> {
        self.at.lock().iter().find(|(known, _)| Arc::ptr_eq(known, subvol)).map(|(_, fd)| *fd)
    }

    /// Notes that `subvol` has answered for the file.
    pub(crate) fn note_home(&self, subvol: &Arc<Subvol>) {
        self.at.lock().sort_by_key(|(known, _)| Arc::ptr_eq(known, subvol));
    }

    /// The subvolume that has last answered for the file. The file may also be open at the target of a move, where it may
    /// be incomplete. Once it is removed, no lookup tells the two apart.
    pub(crate) fn home(&self) -> Option<Arc<Subvol>> {
        self.at.lock().last().map(|(subvol, _)| Arc::clone(subvol))
    }

    /// Whether the inode that is open on `subvol` has no name left.
    pub(crate) async fn is_left_behind(&self, subvol: &Arc<Subvol>) -> bool {
        let Some(fd) = self.peek(subvol) else { return false };
        let found = subvol.fop(&self.opener, Fstat { gfid: self.gfid, fd, xdata: None }).await;
        found.is_ok_and(|found| found.stat.nlink == 0)
    }

    /// Reopens the file on a subvolume where the open inode has no name left, but a lookup of the gfid succeeds.
    /// Returns true if the file has come back there as another inode, whose fd is used from now on. Otherwise keeps the
    /// old fd, which may be the only way to the old inode.
    pub(crate) async fn renew(&self, subvol: &Arc<Subvol>) -> bool {
        let (gfid, ctx) = (self.gfid, Context::internal(self.opener.pid));
        let flags = self.flags & !(O_CREAT | O_EXCL | O_TRUNC);
        let Ok(OpenReply { fd, .. }) = subvol.fop(&ctx, Open { gfid, flags, xdata: None }).await else { return false };
        let stat = subvol.fop(&ctx, Fstat { gfid, fd, xdata: None }).await;
        if stat.is_ok_and(|reply| reply.stat.nlink > 0) {
            self.leave(subvol);
            self.at.lock().push((Arc::clone(subvol), fd));
            return true;
        }
        self.close(Arc::clone(subvol), fd);
        false
    }

    /// Closes the fd on a subvolume that the file has left. If the file comes back, it is another inode there.
    pub(crate) fn leave(&self, subvol: &Arc<Subvol>) {
        let mut at = self.at.lock();
        if let Some(place) = at.iter().position(|(known, _)| Arc::ptr_eq(known, subvol)) {
            let (subvol, fd) = at.remove(place);
            self.close(subvol, fd);
        }
    }

    fn close(&self, subvol: Arc<Subvol>, fd: Fd) {
        let gfid = self.gfid;
        let request: Request = if self.is_dir {
            Releasedir { gfid, fd, xdata: None }.into()
        } else {
            Release { gfid, fd, xdata: None }.into()
        };
        let ctx = self.opener.clone();
        self.runtime.spawn(async move {
            // A failure does not matter: a subvolume closes the files of a connection that ends.
            drop(subvol.call(&ctx, request).await);
        });
    }
}

impl Drop for OpenFd {
    fn drop(&mut self) {
        for (subvol, fd) in std::mem::take(&mut *self.at.lock()) {
            self.close(subvol, fd);
        }
    }
}

/// The table of open files and directories.
pub(crate) struct Fds {
    members: Arc<Members>,
    next: AtomicI64,
    table: Mutex<HashMap<Fd, Arc<OpenFd>>>,
    runtime: tokio::runtime::Handle,
}

/// The arguments of [`Fds::register`]: what was opened, by which caller, and the fds on the subvolumes.
pub(crate) struct Opened<'a> {
    pub(crate) ctx: &'a Context,
    pub(crate) gfid: Gfid,
    pub(crate) flags: u32,
    pub(crate) is_dir: bool,
    pub(crate) at: Vec<(Arc<Subvol>, Fd)>,
}

impl Fds {
    pub(crate) fn new(members: Arc<Members>, runtime: tokio::runtime::Handle) -> Self {
        Self { members, next: AtomicI64::new(0), table: Mutex::default(), runtime }
    }

    pub(crate) fn register(&self, opened: Opened<'_>) -> Fd {
        let fd = Fd(OWN | self.next.fetch_add(1, Ordering::Relaxed));
        let open = self.open_file(opened, Listing::default());
        let earlier = self.table.lock().insert(fd, Arc::new(open));
        debug_assert!(earlier.is_none(), "an fd is given out once");
        fd
    }

    fn open_file(&self, opened: Opened<'_>, listing: Listing) -> OpenFd {
        let Opened { ctx, gfid, flags, is_dir, at } = opened;
        OpenFd {
            gfid,
            is_dir,
            flags,
            opener: ctx.clone(),
            at: Mutex::new(at),
            listing: Mutex::new(listing),
            is_nameless: AtomicBool::new(false),
            runtime: self.runtime.clone(),
        }
    }

    /// The open file behind `fd`: `None` for the anonymous fd, EBADF for one that is not open. An fd that was passed
    /// through while the layer had only one subvolume is added to the table; `is_dir` says what it is.
    pub(crate) fn get(&self, ctx: &Context, gfid: Gfid, fd: Fd, is_dir: bool) -> Outcome<Option<Arc<OpenFd>>> {
        if fd.is_anonymous() {
            return Ok(None);
        }
        let mut table = self.table.lock();
        if let Some(open) = table.get(&fd) {
            return Ok(Some(Arc::clone(open)));
        }
        let Some(only) = self.members.only.get().filter(|_| !is_own(fd)) else { return Err(Errno::EBADF.into()) };
        let opened = Opened { ctx, gfid, flags: O_RDWR, is_dir, at: vec![(Arc::clone(only), fd)] };
        let open = Arc::new(self.open_file(opened, Listing::of_only_subvolume()));
        table.insert(fd, Arc::clone(&open));
        Ok(Some(open))
    }

    /// The open files that have no name any more, each with its home.
    pub(crate) fn nameless(&self) -> Vec<(Gfid, Arc<Subvol>)> {
        let table = self.table.lock();
        let nameless = table.values().filter(|open| open.is_nameless.load(Ordering::Relaxed));
        nameless.filter_map(|open| Some((open.gfid, open.home()?))).collect()
    }

    /// Closes a file or directory, without waiting for the bricks, as GlusterFS does. Returns whether the fd was in the
    /// table.
    pub(crate) fn release(&self, fd: Fd) -> bool {
        let closed = self.table.lock().remove(&fd);
        closed.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise quick-read would mistake an fd of this layer for one of its own, which it has yet to open.
    #[test]
    fn this_layers_numbers_are_below_those_of_layers_above() {
        for count in [0, 1, OWN - 1] {
            let fd = Fd(OWN | count);
            assert!(is_own(fd) && fd.0 < FDS_END, "{fd:?}");
        }
        assert!(!is_own(Fd(7)) && !is_own(Fd::ANONYMOUS));
    }
}
