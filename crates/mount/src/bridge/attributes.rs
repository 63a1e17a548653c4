//! Attributes: getattr, setattr, access, statfs.

use std::time::{Duration, Instant};

use mortar_types::fop::{Access, Fsetattr, Ftruncate, Setattr, Stat, Statfs, Truncate, setattr_valid};
use mortar_types::{Errno, Fd, Gfid, Iatt, Timespec};

use super::entries::is_led;
use super::inodes::Inode;
use super::pages::Pages;
use super::response::{Response, Result};
use super::set_id;
use super::volume::Call;
use crate::caches::directories::Directories;
use crate::kernel::abi::fattr;
use crate::kernel::reply::Body;
use crate::kernel::request;

/// How long after a CREATE a GETATTR of the same thread counts as part of that open(2). A later one may belong to
/// another system call.
const OPEN_RETURNS_WITHIN: Duration = Duration::from_millis(10);
/// How often a GETATTR asks again for a size that was overtaken.
const FETCHES_AGAIN: usize = 3;

pub(super) async fn getattr(
    call: Call<'_>,
    inode: Inode<'_>,
    directories: &Directories,
    pages: &Pages,
    handle: Option<request::HandleId>,
) -> Result<Response> {
    let Inode { node, gfid, known } = inode;
    // If the file is open, use its fd, even for stat(2): a brick that missed the removal of the file's last name would
    // return stale attributes, and the other bricks find the file only by its fd.
    let file = match handle {
        Some(handle) => known.handles.file(handle),
        None => inode.any_open(),
    };
    let (timeout, asked) = (known.trust.now().attributes, Instant::now());
    if let Some((stat, age)) = directories.find(gfid, Instant::now(), timeout) {
        known.nodes.tell(node, &stat, asked);
        return Ok(inode.attributes(&stat, timeout - age));
    }
    if let Some(created) = file.as_ref().and_then(|file| file.created.lock().take())
        && created.thread == call.ctx.pid
        && created.at.elapsed() < OPEN_RETURNS_WITHIN
    {
        pages.prepare(inode, &created.stat, created.at, created.thread, false).await;
        return Ok(inode.attributes(&created.stat, Duration::ZERO));
    }
    let (changes, fd) = (directories.changes(), file.map(|file| file.fd));
    let (mut stat, mut asked) = (fetch(call, inode, fd, handle.is_some()).await?, asked);
    for _ in 0..FETCHES_AGAIN {
        if known.nodes.with_size(node, |size| size.is_worth_asking_again(stat.size, asked)) != Some(true) {
            break;
        }
        asked = Instant::now();
        stat = fetch(call, inode, fd, handle.is_some()).await?;
    }
    directories.note(&stat, asked, changes);
    let is_newest = pages.prepare(inode, &stat, asked, call.ctx.pid, directories.is_changing(gfid)).await;
    Ok(inode.attributes(&stat, if is_newest { timeout } else { Duration::ZERO }))
}

/// `is_named`: the caller has named `fd`, which is otherwise borrowed from another.
async fn fetch(call: Call<'_>, inode: Inode<'_>, fd: Option<Fd>, is_named: bool) -> Result<Iatt> {
    let opened = match fd {
        Some(fd) => Some(call.fstat(inode.gfid, fd).await),
        None => None,
    };
    match opened.filter(|stat| *stat != Err(Errno::EBADF) || is_named) {
        Some(stat) => stat,
        // The file is not open, or the borrowed fd was closed meanwhile.
        None => match call.ask(Stat { gfid: inode.gfid, xdata: None }).await {
            Ok(reply) => Ok(reply.stat),
            Err(errno) => call.fstat(inode.gfid, inode.open_file(errno)?.fd).await,
        },
    }
}

pub(super) async fn setattr(
    call: Call<'_>,
    inode: Inode<'_>,
    directories: &Directories,
    pages: &Pages,
    change: &request::Setattr,
) -> Result<Response> {
    let Inode { node, gfid, known } = inode;
    let file = if change.valid & fattr::FH != 0 { known.handles.file(change.fh) } else { None };
    let fd = file.map(|file| file.fd);
    // The kernel drops the pages itself when the size changes.
    if known.nodes.with_size(node, |size| change.valid & fattr::SIZE == 0 || size.bytes() == change.size) == Some(true)
    {
        pages.drop_unpromised(inode).await;
    }
    let (mut stat, asked) = (None, Instant::now());
    if change.valid & fattr::SIZE != 0 {
        let mut post = truncate(call, inode, fd, change.size).await?;
        known.nodes.with_size(node, |size| size.truncated(change.size, Instant::now()));
        if change.valid & fattr::KILL_SUIDGID != 0 {
            post = set_id::clear(call, gfid, fd, &post).await?.unwrap_or(post);
        }
        stat = Some(post);
    }
    let (wanted, valid) = changes(change, std::time::SystemTime::now().into());
    if valid != 0 {
        stat = Some(set_fields(call, inode, fd, wanted, valid).await?);
    }
    let Some(mut stat) = stat else { return getattr(call, inode, directories, pages, None).await };
    let is_true = known.nodes.tell_along(node, &mut stat, asked);
    let valid = if is_true { known.trust.now().attributes } else { Duration::ZERO };
    Ok(inode.attributes(&stat, valid))
}

pub(super) async fn access(call: Call<'_>, gfid: Gfid, mask: u32) -> Result<Response> {
    call.ask(Access { gfid, mask, xdata: None }).await?;
    Ok(Response::empty())
}

pub(super) async fn statfs(call: Call<'_>, gfid: Gfid) -> Result<Response> {
    let reply = call.ask(Statfs { gfid, xdata: None }).await?;
    Ok(Response::body(Body::statfs(&reply.statfs)))
}

async fn truncate(call: Call<'_>, inode: Inode<'_>, fd: Option<Fd>, offset: u64) -> Result<Iatt> {
    let gfid = inode.gfid;
    let fd = match fd {
        Some(fd) => fd,
        None => match call.ask(Truncate { gfid, offset, xdata: None }).await {
            Ok(reply) if is_led(reply.xdata.as_ref()) => return Ok(call.ask(Stat { gfid, xdata: None }).await?.stat),
            Ok(reply) => return Ok(reply.post),
            Err(errno) => inode.open_file(errno)?.fd,
        },
    };
    let reply = call.ask(Ftruncate { gfid, fd, offset, xdata: None }).await?;
    if is_led(reply.xdata.as_ref()) { call.fstat(gfid, fd).await } else { Ok(reply.post) }
}

/// Sets attributes and returns the new ones. `valid`: which fields of `stat` to set.
pub(super) async fn set_fields(
    call: Call<'_>,
    inode: Inode<'_>,
    fd: Option<Fd>,
    stat: Iatt,
    valid: i32,
) -> Result<Iatt> {
    let gfid = inode.gfid;
    let fd = match fd {
        Some(fd) => fd,
        None => match call.ask(Setattr { gfid, stat, valid, xdata: None }).await {
            Ok(reply) => return Ok(reply.post),
            Err(errno) => inode.open_file(errno)?.fd,
        },
    };
    Ok(call.ask(Fsetattr { gfid, fd, stat, valid, xdata: None }).await?.post)
}

/// Converts a SETATTR, except for its size, to attributes and `setattr_valid` bits. "Now" carries this client's clock,
/// so that all copies get the same time. It is still marked as "now", because more callers are permitted to set the
/// current time than a time of their choice.
fn changes(change: &request::Setattr, now: Timespec) -> (Iatt, i32) {
    let mut stat = Iatt { mode: change.mode & 0o7777, uid: change.uid, gid: change.gid, ..Iatt::default() };
    let mut valid = 0;
    let time = |(sec, nsec): (i64, u32)| Timespec::new(sec, nsec);
    for (asked, means) in [
        (fattr::MODE, setattr_valid::MODE),
        (fattr::UID, setattr_valid::UID),
        (fattr::GID, setattr_valid::GID),
        (fattr::ATIME | fattr::ATIME_NOW, setattr_valid::ATIME),
        (fattr::ATIME_NOW, setattr_valid::ATIME_NOW),
        (fattr::MTIME | fattr::MTIME_NOW, setattr_valid::MTIME),
        (fattr::MTIME_NOW, setattr_valid::MTIME_NOW),
        (fattr::CTIME, setattr_valid::CTIME),
    ] {
        if change.valid & asked != 0 {
            valid |= means;
        }
    }
    stat.atime = if change.valid & fattr::ATIME_NOW != 0 { now } else { time(change.atime) };
    stat.mtime = if change.valid & fattr::MTIME_NOW != 0 { now } else { time(change.mtime) };
    stat.ctime = time(change.ctime);
    (stat, valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn now_becomes_one_time_for_all_copies() {
        let now = Timespec::new(5, 6);
        let change = request::Setattr {
            valid: fattr::ATIME | fattr::ATIME_NOW | fattr::MTIME,
            mtime: (1, 2),
            ..Default::default()
        };
        let (stat, valid) = changes(&change, now);
        assert_eq!((stat.atime, stat.mtime), (now, Timespec::new(1, 2)));
        assert_eq!(valid, setattr_valid::ATIME | setattr_valid::ATIME_NOW | setattr_valid::MTIME);
    }

    #[test]
    fn a_size_alone_changes_no_field() {
        let change = request::Setattr { valid: fattr::SIZE | fattr::FH | fattr::LOCKOWNER, ..Default::default() };
        assert_eq!(changes(&change, Timespec::default()).1, 0);
    }
}
