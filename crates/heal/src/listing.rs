//! Reading a directory of one child to its end.

use bytes::Bytes;
use mortar_types::fop::{Opendir, Readdir, Releasedir};
use mortar_types::{Errno, Fd, Gfid, SubvolId};

use crate::Error;
use crate::set::Session;

/// One page, in bytes, as GlusterFS's own crawlers ask for.
const PAGE_BYTES: u32 = 128 << 10;

/// All names without `.` and `..`; a directory that does not exist has none.
pub(crate) async fn names(session: &Session<'_>, child: SubvolId, dir: Gfid) -> Result<Vec<Bytes>, Error> {
    if session.set.children[child].compounds() {
        return none_if_gone(read_all(session, child, dir, Fd::ANONYMOUS).await);
    }
    let fd = match session.call(child, Opendir { gfid: dir, xdata: None }).await {
        Ok(reply) => reply.fd,
        Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => return Ok(Vec::new()),
        Err(failure) => return Err(Error::fop(child, mortar_types::FopKind::Opendir, failure.errno)),
    };
    let names = read_all(session, child, dir, fd).await;
    // A failed close does not affect the names that were read.
    let _closed = session.call(child, Releasedir { gfid: dir, fd, xdata: None }).await;
    none_if_gone(names)
}

/// A directory may be removed between its opening and the end of its listing.
fn none_if_gone(names: Result<Vec<Bytes>, Error>) -> Result<Vec<Bytes>, Error> {
    match names {
        Err(Error::Fop { errno: Errno::ENOENT | Errno::ESTALE, .. }) => Ok(Vec::new()),
        names => names,
    }
}

async fn read_all(session: &Session<'_>, child: SubvolId, dir: Gfid, fd: Fd) -> Result<Vec<Bytes>, Error> {
    let (mut names, mut offset) = (Vec::new(), 0);
    loop {
        let request = Readdir { gfid: dir, fd, offset, size: PAGE_BYTES, xdata: None };
        let page = session.must(child, request).await?;
        let Some(last) = page.entries.last() else { return Ok(names) };
        if last.offset == offset {
            return Ok(names);
        }
        offset = last.offset;
        names.extend(page.entries.into_iter().map(|entry| entry.name).filter(|name| !is_dot(name)));
        if page.eof {
            return Ok(names);
        }
    }
}

fn is_dot(name: &[u8]) -> bool {
    matches!(name, b"." | b"..")
}
