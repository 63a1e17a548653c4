//! A change that the application believes done, and that the bricks still have to do.

use mortar_logic::changes::Change;
use mortar_types::{Context, Fd, Gfid, Request};
use tokio::sync::oneshot;

use super::numbers::ChangeNumber;

/// A request that was answered early.
pub(super) struct Job {
    pub(super) ctx: Context,
    pub(super) request: Request,
    pub(super) change: Change,
    pub(super) kind: JobKind,
}

/// What the queue keeps for one kind of request, in addition to the request.
pub(super) enum JobKind {
    /// A CREATE.
    NewFile {
        /// The fd that the application already uses.
        fd: Fd,
        /// The queued WRITE whose contents travel in the same message.
        first_write: Option<ChangeNumber>,
        /// The fsync calls that wait for the CREATE and that WRITE. Each receives whether the bricks synced the file.
        fsyncs: Vec<oneshot::Sender<bool>>,
    },
    /// An OPEN.
    Open {
        /// The fd that the application already uses.
        fd: Fd,
    },
    /// A WRITE.
    Contents {
        /// How many bytes count against the window, including those that were sent early.
        bytes: usize,
        /// How many of its first bytes travel with the file's CREATE.
        sent_early: usize,
        /// The write goes to the end of the file, whatever its offset says.
        appends: bool,
        /// The fsync call that travels in the same message. It receives whether the bricks synced the file.
        fsync: Option<oneshot::Sender<bool>>,
    },
    Other,
}

impl Job {
    /// For a CREATE: the new file, and the fd that the application has for it.
    pub(super) fn new_file(&self) -> Option<(Gfid, Fd)> {
        let JobKind::NewFile { fd, .. } = self.kind else { return None };
        Some((self.change.inodes[0]?, fd))
    }
}

impl JobKind {
    /// Bytes of file contents that the job carries.
    pub(super) const fn bytes(&self) -> usize {
        if let Self::Contents { bytes, .. } = self { *bytes } else { 0 }
    }
}
