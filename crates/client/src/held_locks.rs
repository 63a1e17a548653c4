//! The POSIX locks that this client holds on one brick, and those that it gave back while there was no connection.

use mortar_logic::locks::Book;
use mortar_types::fop::{AckReply, Flock, Flush, LkReply, LockCmd, LockType, Release, Releasedir};
use mortar_types::{Context, Fd, Gfid, Reply, Request};

/// The POSIX locks of this client on one brick.
#[derive(Default)]
pub(super) struct Locks {
    /// What the brick has granted, to be taken again on the next connection.
    pub(super) book: Book,
    /// The unlocks and FLUSHes that were answered while there was no connection. Each removed a lock from `book`.
    pub(super) given_back: Vec<(Context, Request)>,
}

impl Locks {
    /// Applies an unlock or a FLUSH to `book`. Returns whether it released any lock, and the reply for the caller.
    pub(super) fn forget(&mut self, ctx: &Context, request: &Request) -> (bool, Reply) {
        debug_assert!(unlocked_through(request).is_some(), "only an unlock or a FLUSH is answered without the brick");
        match request {
            Request::Lk(lk) => {
                let flock = Flock { kind: lk.kind, ..lk.flock.clone() };
                let had_some = self.book.has(lk.gfid, &flock);
                self.book.set(lk.gfid, lk.fd, &flock);
                (had_some, LkReply { flock, xdata: None }.into())
            }
            request => {
                let (gfid, owner) = (gfid_of(request), ctx.lk_owner.clone());
                let all = Flock { kind: LockType::Unlock, whence: 0, start: 0, len: 0, pid: 0, owner };
                let had_some = self.book.has(gfid, &all);
                self.book.flush(gfid, &ctx.lk_owner);
                (had_some, AckReply { xdata: None }.into())
            }
        }
    }

    /// Whether no unlock remains to be sent on the new connection.
    pub(super) const fn are_told(&self) -> bool {
        self.given_back.is_empty()
    }

    /// Begins a new connection. It retakes only what is in `book`, so earlier unlocks need not be sent.
    pub(super) fn begin(&mut self) {
        self.given_back.clear();
    }
}

/// The inode and fd of an unlock or a FLUSH; `None` for other requests.
pub(super) const fn unlocked_through(request: &Request) -> Option<(Gfid, Fd)> {
    match request {
        Request::Lk(lk) if !matches!(lk.cmd, LockCmd::Get) && matches!(lk.kind, LockType::Unlock) => {
            Some((lk.gfid, lk.fd))
        }
        Request::Flush(flush) => Some((flush.gfid, flush.fd)),
        _ => None,
    }
}

/// The inode of a RELEASE, RELEASEDIR or FLUSH; the null gfid for other requests.
pub(super) const fn gfid_of(request: &Request) -> Gfid {
    match request {
        Request::Release(Release { gfid, .. })
        | Request::Releasedir(Releasedir { gfid, .. })
        | Request::Flush(Flush { gfid, .. }) => *gfid,
        _ => Gfid::NULL,
    }
}
