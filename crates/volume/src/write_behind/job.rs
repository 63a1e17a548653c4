//! A change that the application believes done, and that the bricks still have to do.

use mortar_logic::changes::Change;
use mortar_types::{Context, Errno, Fd, Gfid, Request};
use tokio::sync::oneshot;

use super::numbers::ChangeNumber;

/// The fsync calls that travel with a change. Each names the last change that it must cover, and receives whether the
/// bricks synced the file.
pub(super) type Fsyncs = Vec<(ChangeNumber, oneshot::Sender<bool>)>;

/// A request that was answered early.
pub(super) struct Job {
    pub(super) ctx: Context,
    pub(super) request: Request,
    pub(super) change: Change,
    pub(super) kind: JobKind,
    pub(super) fate: Fate,
    pub(super) fsyncs: Fsyncs,
}

/// What the queue keeps for one kind of request, in addition to the request.
pub(super) enum JobKind {
    /// A CREATE, with the fd that the application already uses.
    NewFile {
        fd: Fd,
    },
    /// An OPEN, with the same.
    Open {
        fd: Fd,
    },
    /// A WRITE.
    Contents {
        /// How many bytes count against the window.
        bytes: usize,
        /// The write goes to the end of the file, whatever its offset says.
        appends: bool,
    },
    /// A RENAME to the name of another file.
    Replacement,
    Other,
}

/// What becomes of a change when it has its turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    Sent,
    /// It travels with its file's CREATE, whose reply decides.
    Carried,
    /// It is sent because that CREATE has not confirmed it. An earlier attempt may have made it all the same.
    Repeated,
    /// The bricks have its effect already, or it has none.
    Needless,
    /// It relies on a change that has failed.
    Fails(Errno),
}

impl Job {
    pub(super) const fn new(ctx: Context, request: Request, change: Change, kind: JobKind) -> Self {
        Self { ctx, request, change, kind, fate: Fate::Sent, fsyncs: Vec::new() }
    }

    /// For a CREATE: the new file, and the fd that the application has for it.
    pub(super) fn new_file(&self) -> Option<(Gfid, Fd)> {
        let JobKind::NewFile { fd } = self.kind else { return None };
        Some((self.change.inodes[0]?, fd))
    }
}

impl JobKind {
    /// Bytes of file contents that the job carries.
    pub(super) const fn bytes(&self) -> usize {
        if let Self::Contents { bytes, .. } = self { *bytes } else { 0 }
    }
}
