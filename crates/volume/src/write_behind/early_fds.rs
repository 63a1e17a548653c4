//! Maps the fds of files that were created or opened early to the fds that the layer below gives them later.

use std::collections::{HashMap, HashSet};

use mortar_types::fop::{Lk, LockType};
use mortar_types::open_flags::{O_ACCMODE, O_APPEND, O_DIRECT, O_DSYNC};
use mortar_types::{Errno, Fd, Outcome, Request};

/// The first fd number of this layer. The layers below never count this high.
const OWN: i64 = mortar_distribute::FDS_END + (1 << 61);

/// The kinds of writes that may not be both delayed and reordered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Writes {
    /// Each write waits for the bricks (`O_DSYNC`, `O_DIRECT`).
    Waited,
    /// Each write goes to the current end of the file (`O_APPEND`).
    Appended,
}

impl Writes {
    /// The kind of writes that these open(2) flags ask for; `None` for ordinary writes.
    pub(super) const fn with(flags: u32) -> Option<Self> {
        match flags {
            _ if flags & (O_DSYNC | O_DIRECT) != 0 => Some(Self::Waited),
            _ if flags & O_APPEND != 0 => Some(Self::Appended),
            _ => None,
        }
    }
}

pub(super) const fn closes(request: &Request) -> bool {
    matches!(request, Request::Release(_) | Request::Releasedir(_))
}

/// Whether the request gives up POSIX locks. The process may have them through another fd.
pub(super) const fn ends_locks(request: &Request) -> bool {
    matches!(request, Request::Flush(_) | Request::Lk(Lk { kind: LockType::Unlock, .. }))
}

#[derive(Default)]
pub(super) struct EarlyFds {
    last: i64,
    /// For each early fd: the fd of the layer below or the error; `None` until the bricks have replied.
    own: HashMap<Fd, Option<Outcome<Fd>>>,
    /// Those without a reply that are for reading only. The layers below have a cache for them, which needs the fd.
    readers: HashSet<Fd>,
    writes: HashMap<Fd, Writes>,
}

impl EarlyFds {
    pub(super) fn answer(&mut self, flags: u32) -> Fd {
        let fd = Fd(OWN + self.last);
        self.last += 1;
        self.own.insert(fd, None);
        self.readers.extend((flags & O_ACCMODE == 0).then_some(fd));
        self.opened(fd, flags);
        fd
    }

    pub(super) fn opened(&mut self, fd: Fd, flags: u32) {
        if let Some(writes) = Writes::with(flags) {
            self.writes.insert(fd, writes);
        }
    }

    pub(super) fn writes(&self, fd: Fd) -> Option<Writes> {
        self.writes.get(&fd).copied()
    }

    /// Records the bricks' reply to the CREATE or OPEN of an early fd.
    pub(super) fn made(&mut self, fd: Fd, outcome: Outcome<Fd>) {
        self.readers.remove(&fd);
        if let Some(own) = self.own.get_mut(&fd) {
            debug_assert!(own.is_none(), "an early fd is opened on the bricks once");
            *own = Some(outcome);
        }
    }

    /// Forgets an early fd that was closed before the bricks heard of it.
    pub(super) fn forget(&mut self, fd: Fd) {
        self.own.remove(&fd);
        self.readers.remove(&fd);
        self.writes.remove(&fd);
    }

    pub(super) fn is_open_below(&self, fd: Fd) -> bool {
        self.own.get(&fd).is_none_or(Option::is_some)
    }

    /// `None` if the request's fd is open below. Otherwise whether the anonymous fd serves it as well.
    pub(super) fn goes_without(&self, request: &Request) -> Option<bool> {
        let fd = request.fd().filter(|fd| !self.is_open_below(*fd))?;
        Some(match request {
            Request::Read(_) | Request::Fstat(_) => {
                !self.readers.contains(&fd) && self.writes(fd) != Some(Writes::Waited)
            }
            Request::Fsync(_) | Request::Fsyncdir(_) => true,
            request => ends_locks(request),
        })
    }

    /// Replaces early fds with those of the layer below. Call it only after the request has waited for its
    /// dependencies.
    pub(super) fn translate(&mut self, request: &mut Request) -> Outcome<()> {
        let is_closed = closes(request);
        for (fd, _) in request.fds_mut().into_iter().flatten() {
            if is_closed {
                self.writes.remove(fd);
            }
            if fd.0 < OWN {
                continue;
            }
            let made = if is_closed { self.own.remove(fd) } else { self.own.get(fd).cloned() };
            *fd = made.flatten().unwrap_or_else(|| Err(Errno::EBADF.into()))?;
        }
        Ok(())
    }
}
