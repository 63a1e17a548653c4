//! Reading a directory of one child to its end.

use bytes::Bytes;
use mortar_types::fop::{DirentPlus, Opendir, Readdir, Readdirp};
use mortar_types::{Dict, Errno, Fd, Gfid, SubvolId};

use crate::Calls;
use crate::Error;

/// One page, in bytes, as GlusterFS's own crawlers ask for.
const PAGE_BYTES: u32 = 128 << 10;

/// All names without `.` and `..`; a directory that does not exist has none.
pub(crate) async fn names(session: &Calls<'_>, child: SubvolId, dir: Gfid) -> Result<Vec<Bytes>, Error> {
    let Some(fd) = open(session, child, dir).await? else { return Ok(Vec::new()) };
    let names = read_names(session, child, dir, fd).await;
    close(session, child, dir, fd).await;
    none_if_gone(names)
}

/// Calls `each` for all entries except `.` and `..`, with their attributes and the answers to `questions`.
pub(crate) async fn with_attributes(
    session: &Calls<'_>,
    child: SubvolId,
    dir: Gfid,
    questions: Option<Dict>,
    each: impl FnMut(DirentPlus),
) -> Result<(), Error> {
    let Some(fd) = open(session, child, dir).await? else { return Ok(()) };
    let read = read_attributes(session, child, dir, fd, questions, each).await;
    close(session, child, dir, fd).await;
    none_if_gone(read)
}

/// `None`: the directory does not exist.
async fn open(session: &Calls<'_>, child: SubvolId, dir: Gfid) -> Result<Option<Fd>, Error> {
    if session.children[child].abilities().compounds {
        return Ok(Some(Fd::ANONYMOUS));
    }
    none_if_gone(session.must(child, Opendir { gfid: dir, xdata: None }).await.map(|reply| Some(reply.fd)))
}

async fn close(session: &Calls<'_>, child: SubvolId, dir: Gfid, fd: Fd) {
    if fd != Fd::ANONYMOUS {
        session.close_directory(child, dir, fd).await;
    }
}

/// A directory may be removed at any time before the end of its listing.
fn none_if_gone<T: Default>(result: Result<T, Error>) -> Result<T, Error> {
    match result {
        Err(Error::Fop { errno: Errno::ENOENT | Errno::ESTALE, .. }) => Ok(T::default()),
        result => result,
    }
}

async fn read_names(session: &Calls<'_>, child: SubvolId, dir: Gfid, fd: Fd) -> Result<Vec<Bytes>, Error> {
    let (mut names, mut offset) = (Vec::new(), 0);
    loop {
        let page = session.must(child, Readdir { gfid: dir, fd, offset, size: PAGE_BYTES, xdata: None }).await?;
        let Some(last) = page.entries.last().filter(|last| last.offset != offset) else { return Ok(names) };
        offset = last.offset;
        names.extend(page.entries.into_iter().map(|entry| entry.name).filter(|name| !is_dot(name)));
        if page.eof {
            return Ok(names);
        }
    }
}

async fn read_attributes(
    session: &Calls<'_>,
    child: SubvolId,
    dir: Gfid,
    fd: Fd,
    questions: Option<Dict>,
    mut each: impl FnMut(DirentPlus),
) -> Result<(), Error> {
    let mut offset = 0;
    loop {
        let request = Readdirp { gfid: dir, fd, offset, size: PAGE_BYTES, xdata: questions.clone() };
        let page = session.must(child, request).await?;
        let Some(last) = page.entries.last().filter(|last| last.entry.offset != offset) else { return Ok(()) };
        offset = last.entry.offset;
        page.entries.into_iter().filter(|listed| !is_dot(&listed.entry.name)).for_each(&mut each);
        if page.eof {
            return Ok(());
        }
    }
}

fn is_dot(name: &[u8]) -> bool {
    matches!(name, b"." | b"..")
}
