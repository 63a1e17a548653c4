//! Classifies requests: which opens may be deferred, and which inodes a request changes.

use mortar_types::fop::LockCmd;
use mortar_types::open_flags::{O_ACCMODE, O_DIRECT, O_TRUNC};
use mortar_types::{Gfid, Request};

/// Whether an open with these flags may be deferred and served from the cache.
pub(super) const fn may_wait(open_flags: u32) -> bool {
    open_flags & (O_ACCMODE | O_TRUNC | O_DIRECT) == 0
}

/// The inode whose contents or attributes a request changes, if the request names it. Taking a POSIX lock counts,
/// because the new holder must see what the previous holder wrote.
pub(super) const fn changed_by(request: &Request) -> Option<Gfid> {
    let locks = matches!(request, Request::Lk(lk) if !matches!(lk.cmd, LockCmd::Get));
    if locks || request.effect().is_change() { request.gfid() } else { None }
}

/// Whether the request may remove the last name of a file whose gfid it does not carry.
pub(super) const fn removes_a_file(request: &Request) -> bool {
    match request {
        Request::Unlink(_) | Request::Rename(_) | Request::Put(_) => true,
        // This flag removes a whole tree.
        Request::Rmdir(r) => r.flags & 1 != 0,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mortar_types::Fd;
    use mortar_types::fop::{CopyFileRange, Open, Read, Rmdir, Write};

    use super::*;

    const GFID: Gfid = Gfid::ROOT;

    #[test]
    fn a_write_changes_and_a_read_does_not() {
        let (fd, xdata) = (Fd(1), None);
        let write = Write::new(GFID, fd, 0, Bytes::new());
        assert_eq!(changed_by(&write.into()), Some(GFID));
        assert_eq!(changed_by(&Read { gfid: GFID, fd, offset: 0, size: 1, flags: 0, xdata }.into()), None);
        let open = |flags| Request::from(Open { gfid: GFID, flags, xdata: None });
        assert_eq!((changed_by(&open(0)), changed_by(&open(O_TRUNC | 1))), (None, Some(GFID)));
    }

    #[test]
    fn a_copy_has_two_fds_and_changes_the_second() {
        let other = Gfid([7; 16]);
        let (fd_in, fd_out) = (Fd(1), Fd(2));
        let mut request: Request = CopyFileRange {
            gfid_in: GFID,
            gfid_out: other,
            fd_in,
            fd_out,
            offset_in: 0,
            offset_out: 0,
            size: 1,
            flags: 0,
            xdata: None,
        }
        .into();
        assert_eq!(changed_by(&request), Some(other));
        let [first, second] = request.fds_mut().map(|place| place.map(|(fd, _)| *fd));
        assert_eq!((first, second), (Some(fd_in), Some(fd_out)));
    }

    #[test]
    fn only_removals_that_can_hit_a_file_count() {
        let rmdir = |flags| Request::from(Rmdir { parent: GFID, flags, name: Bytes::new(), xdata: None });
        assert_eq!((removes_a_file(&rmdir(0)), removes_a_file(&rmdir(1))), (false, true));
    }

    #[test]
    fn only_plain_opens_for_reading_wait() {
        assert!(may_wait(0) && may_wait(0o100_000));
        assert!(!may_wait(1) && !may_wait(2) && !may_wait(O_TRUNC) && !may_wait(O_DIRECT));
    }
}
