//! Files that were made here and not yet on the bricks: what is open as one number is another below, once it is made.

use std::collections::HashMap;

use mortar_types::open_flags::{O_APPEND, O_DIRECT, O_DSYNC};
use mortar_types::{Errno, Fd, Outcome, Request};

/// The first own number, which no layer below reaches by counting.
const OWN: i64 = mortar_distribute::FDS_END + (1 << 61);

/// How writes to an open file are done, where that is not in any order and some time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Writes {
    /// Each is to be waited for.
    Waited,
    /// At the end of the file, wherever that is then.
    Appended,
}

impl Writes {
    /// `flags`: of open(2).
    pub(super) const fn with(flags: u32) -> Option<Self> {
        match flags {
            _ if flags & (O_DSYNC | O_DIRECT) != 0 => Some(Self::Waited),
            _ if flags & O_APPEND != 0 => Some(Self::Appended),
            _ => None,
        }
    }
}

#[derive(Default)]
pub(super) struct Files {
    last: i64,
    /// Empty: the bricks have not made it yet.
    own: HashMap<Fd, Option<Outcome<Fd>>>,
    writes: HashMap<Fd, Writes>,
}

impl Files {
    pub(super) fn answer(&mut self, flags: u32) -> Fd {
        let fd = Fd(OWN + self.last);
        self.last += 1;
        self.own.insert(fd, None);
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

    /// The bricks have made it, or have refused to.
    pub(super) fn made(&mut self, fd: Fd, outcome: Outcome<Fd>) {
        if let Some(own) = self.own.get_mut(&fd) {
            debug_assert!(own.is_none(), "an early fd is opened on the bricks once");
            *own = Some(outcome);
        }
    }

    /// Puts the fds of the layer below in the place of own ones. To be called when the request's turn has come.
    pub(super) fn translate(&mut self, request: &mut Request) -> Outcome<()> {
        let is_closed = matches!(request, Request::Release(_));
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
