//! What the disk does with each request: the shape of a real brick's answers, and the checks that matter.

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::fop::{
    AckReply, ChangeReply, OpenReply, RchecksumReply, ReadReply, ReadlinkReply, SeekReply, SeekWhat, StatfsReply,
    WriteReply,
};
use mortar_types::open_flags::{O_APPEND, O_DSYNC};
use mortar_types::{
    Context, Dict, Errno, Fd, FileType, Gfid, Iatt, Outcome, Reply, Request, Statvfs, Timespec, Value, keys,
};
use xxhash_rust::xxh64::xxh64;

use super::tree::Node;
use super::{DiskState, Opened};

impl DiskState {
    pub(super) fn perform(&mut self, ctx: &Context, request: Request, time: Timespec, brick: &str) -> Outcome<Reply> {
        self.check_parent_layout(&request)?;
        self.list_change(ctx, &request);
        Ok(self.dispatch(request, time, brick)?)
    }

    fn dispatch(&mut self, request: Request, time: Timespec, brick: &str) -> Result<Reply, Errno> {
        let xdata = request.xdata().cloned();
        let xdata = xdata.as_ref();
        match request {
            Request::Lookup(r) => self.lookup(r.gfid, r.parent, &r.name, xdata),
            Request::Stat(r) => self.stat(r.gfid, xdata),
            Request::Fstat(r) => {
                let gfid = self.opened(r.gfid, r.fd)?;
                self.stat(gfid, xdata)
            }
            Request::Access(r) => self.there_or_removed(r.gfid).map(|_| ack()),
            Request::Readlink(r) => {
                let node = self.tree.get(r.gfid)?;
                Ok(ReadlinkReply { stat: node.iatt(), target: node.target.clone(), xdata: None }.into())
            }
            Request::Create(r) => self.create(r.parent, &r.name, r.flags, r.mode, xdata, time),
            Request::Mkdir(r) => {
                let node = |gfid| Node::new(gfid, FileType::Directory.mode_bits() | (r.mode & 0o7777));
                self.make(r.parent, &r.name, xdata, time, node)
            }
            Request::Mknod(r) => {
                if let Some(gfid) = self.is_second_name(xdata)
                    && [r.mode, self.tree.get(gfid)?.mode].iter().any(|mode| mode & 0o7777 == linkto::MODE)
                {
                    self.make_room(gfid);
                }
                if let Some(gfid) = self.is_second_name(xdata) {
                    let living = self.tree.get(gfid)?.iatt();
                    if xdata.is_some_and(|xdata| linkto::refuses_name(xdata, &living)) {
                        return Err(Errno::EBUSY);
                    }
                    return self.link(gfid, r.parent, &r.name, time);
                }
                // Refuse a gfid that is in use, even by a file that exists only because it is open.
                if xdata.and_then(|xdata| xdata.get_gfid(keys::GFID_REQ)).is_some_and(|gfid| self.tree.is_file(gfid)) {
                    return Err(Errno::EEXIST);
                }
                let bits = if FileType::from_mode(r.mode).is_some() { 0 } else { FileType::Regular.mode_bits() };
                self.make(r.parent, &r.name, xdata, time, |gfid| Node::new(gfid, r.mode | bits))
            }
            Request::Symlink(r) => self.make(r.parent, &r.name, xdata, time, |gfid| Node {
                target: r.target.clone(),
                ..Node::new(gfid, FileType::Symlink.mode_bits() | 0o777)
            }),
            Request::Link(r) => {
                if self.tree.get(r.gfid)?.nlink == 0 {
                    return Err(Errno::ENOENT);
                }
                self.give_way(r.new_parent, &r.new_name, xdata)?;
                self.link(r.gfid, r.new_parent, &r.new_name, time)
            }
            Request::Unlink(r) => {
                self.check_unlink(r.parent, &r.name, xdata)?;
                let gfid = self.tree.child(r.parent, &r.name);
                let victim = gfid.and_then(|gfid| self.tree.get(gfid).cloned());
                let mut reply = self.remove(r.parent, &r.name, false, false, time)?;
                if let Ok(victim) = victim {
                    Self::tell_iatt(&victim, xdata, &mut reply);
                    Self::tell_names(&victim, xdata, &mut reply);
                }
                Ok(reply)
            }
            Request::Rmdir(r) => self.remove(r.parent, &r.name, true, r.flags & 1 != 0, time),
            Request::Rename(r) => self.rename((r.old_parent, &r.old_name), (r.new_parent, &r.new_name), xdata, time),
            Request::Open(r) => Ok(OpenReply { fd: self.open(r.gfid, r.flags)?, xdata: None }.into()),
            Request::Opendir(r) => {
                if self.virtual_of(r.gfid).is_none() {
                    self.tree.dir(r.gfid)?;
                }
                Ok(OpenReply { fd: self.open(r.gfid, 0)?, xdata: None }.into())
            }
            Request::Release(r) => Ok(self.release(r.fd)),
            Request::Releasedir(r) => Ok(self.release(r.fd)),
            Request::Read(r) => {
                let node = self.tree.get(self.opened(r.gfid, r.fd)?)?;
                let data = Bytes::copy_from_slice(range(node, r.offset, r.size));
                let eof = at(r.offset).saturating_add(data.len()) >= node.data.len();
                Ok(ReadReply { stat: node.iatt(), data, eof, xdata: None }.into())
            }
            Request::Seek(r) => {
                let size = self.tree.get(self.opened(r.gfid, r.fd)?)?.data.len() as u64;
                if r.offset >= size {
                    return Err(Errno::ENXIO);
                }
                let offset = if r.what == SeekWhat::Data { r.offset } else { size };
                Ok(SeekReply { offset, xdata: None }.into())
            }
            Request::Rchecksum(r) => {
                let node = self.tree.get(self.opened(r.gfid, r.fd)?)?;
                let data = range(node, r.offset, r.len);
                let sum = xxh64(data, data.len() as u64);
                let strong = Bytes::copy_from_slice(&sum.to_le_bytes());
                Ok(RchecksumReply { flags: 1, weak: 0, strong, xdata: None }.into())
            }
            Request::Write(r) => {
                let gfid = self.opened(r.gfid, r.fd)?;
                let appends = match self.fds.get(&r.fd.0) {
                    Some(open) => open.appends,
                    None => r.flags & O_APPEND != 0,
                };
                let offset = if appends { self.tree.get(gfid)?.data.len() as u64 } else { r.offset };
                let (pre, post) = self.write(gfid, offset, &r.data, time)?;
                let then_syncs = !r.fd.is_anonymous() && r.then_sync.is_some();
                if r.flags & O_DSYNC != 0 || then_syncs {
                    self.sync(gfid)?;
                }
                let asked = xdata.is_some_and(|xdata| xdata.contains(keys::WRITE_IS_APPEND));
                let appends = Value::Uint((offset == pre.size).into());
                let xdata = asked.then(|| Dict::new().with(keys::WRITE_IS_APPEND, appends));
                Ok(WriteReply { written: r.data.len() as u32, pre, post, is_synced: then_syncs, xdata }.into())
            }
            Request::Truncate(r) => self.resize(r.gfid, r.offset, time),
            Request::Ftruncate(r) => {
                let gfid = self.opened(r.gfid, r.fd)?;
                self.resize(gfid, r.offset, time)
            }
            Request::Discard(r) => self.change(r.gfid, |node| {
                let start = at(r.offset).min(node.data.len());
                let end = start.saturating_add(at(r.size)).min(node.data.len());
                node.data[start..end].fill(0);
            }),
            Request::Fsync(r) => {
                let gfid = self.opened(r.gfid, r.fd)?;
                let also = xdata.and_then(|xdata| xdata.get_bytes(keys::SYNC_ALSO)).cloned().unwrap_or_default();
                for other in also.as_chunks().0 {
                    self.sync(Gfid(*other))?;
                }
                self.sync(gfid)?;
                self.change(gfid, |_| ())
            }
            Request::Fsyncdir(_) => {
                if xdata.is_some_and(|xdata| xdata.contains(keys::SYNC_ALSO)) {
                    let all: Vec<Gfid> = self.tree.nodes.keys().copied().collect();
                    all.into_iter().try_for_each(|gfid| self.sync(gfid))?;
                }
                self.commit();
                Ok(ack())
            }
            Request::Flush(_) => Ok(ack()),
            Request::Setattr(r) => self.set_attributes(r.gfid, &r.stat, r.valid, time),
            Request::Fsetattr(r) => self.set_attributes(r.gfid, &r.stat, r.valid, time),
            Request::Setxattr(r) => self.set_xattrs(r.gfid, r.flags, r.dict, xdata, time),
            Request::Fsetxattr(r) => self.set_xattrs(r.gfid, r.flags, r.dict, xdata, time),
            Request::Removexattr(r) => self.remove_xattr(r.gfid, &r.name, xdata, time),
            Request::Fremovexattr(r) => self.remove_xattr(r.gfid, &r.name, xdata, time),
            Request::Getxattr(r) => self.get_xattr(brick, r.gfid, r.name.as_ref()),
            Request::Fgetxattr(r) => self.get_xattr(brick, r.gfid, r.name.as_ref()),
            Request::Xattrop(r) => self.xattrop(r.gfid, r.op, r.dict, xdata),
            Request::Fxattrop(r) => {
                let gfid = self.opened(r.gfid, r.fd)?;
                self.xattrop(gfid, r.op, r.dict, xdata)
            }
            Request::Readdir(r) => self.readdir(r.gfid, r.offset, r.size),
            Request::Readdirp(r) => self.readdirp(r.gfid, r.offset, r.size, xdata),
            Request::Statfs(_) => {
                let statfs =
                    Statvfs { bsize: 4096, frsize: 4096, blocks: 1 << 20, bavail: 1 << 19, ..Statvfs::default() };
                Ok(StatfsReply { statfs, xdata: None }.into())
            }
            _ => Err(Errno::ENOSYS),
        }
    }

    fn opened(&self, gfid: Gfid, fd: Fd) -> Result<Gfid, Errno> {
        if fd.is_anonymous() { Ok(gfid) } else { self.fds.get(&fd.0).map(|open| open.gfid).ok_or(Errno::EBADF) }
    }

    /// `flags`: of open(2).
    pub(super) fn open(&mut self, gfid: Gfid, flags: u32) -> Result<Fd, Errno> {
        if self.virtual_of(gfid).is_none() {
            self.tree.get(gfid)?;
        }
        let fd = self.next_fd;
        self.next_fd += 1;
        self.fds.insert(fd, Opened { gfid, by: self.client, appends: flags & O_APPEND != 0 });
        Ok(Fd(fd))
    }

    pub(super) fn release(&mut self, fd: Fd) -> Reply {
        if let Some(open) = self.fds.remove(&fd.0) {
            self.forget(&[open.gfid]);
        }
        ack()
    }

    /// Drops those of the inodes that have no name and are not open.
    pub(super) fn forget(&mut self, gfids: &[Gfid]) {
        for gfid in gfids {
            let nameless = self.tree.get(*gfid).is_ok_and(|node| node.nlink == 0);
            if nameless && !self.held.contains_key(gfid) && !self.fds.values().any(|open| open.gfid == *gfid) {
                let node = self.tree.nodes.remove(gfid).filter(|node| node.is_dir());
                self.removed_dirs.extend(node.map(|node| (*gfid, node)));
            }
        }
    }

    pub(super) fn there_or_removed(&self, gfid: Gfid) -> Result<&Node, Errno> {
        self.tree.get(gfid).or_else(|errno| self.removed_dirs.get(&gfid).map(|node| &**node).ok_or(errno))
    }

    /// Writes `data`, and returns the attributes before and after.
    fn write(&mut self, gfid: Gfid, offset: u64, data: &[u8], time: Timespec) -> Result<(Iatt, Iatt), Errno> {
        let node = self.tree.get_mut(gfid)?;
        let pre = node.iatt();
        if !self.is_arbiter {
            put(node, offset, data);
        }
        (node.mtime, node.ctime) = (time, time);
        Ok((pre, node.iatt()))
    }

    fn resize(&mut self, gfid: Gfid, size: u64, time: Timespec) -> Result<Reply, Errno> {
        self.remember();
        let size = if self.is_arbiter { 0 } else { size };
        self.change(gfid, |node| {
            node.data.resize(at(size), 0);
            // A truncation is journalled, so it also shortens the synced contents.
            node.synced.truncate(at(size));
            (node.mtime, node.ctime) = (time, time);
        })
    }

    fn sync(&mut self, gfid: Gfid) -> Result<(), Errno> {
        let node = self.tree.get_mut(gfid)?;
        node.synced = node.data.clone();
        self.commit();
        Ok(())
    }

    pub(super) fn change(&mut self, gfid: Gfid, change: impl FnOnce(&mut Node)) -> Result<Reply, Errno> {
        let node = self.tree.get_mut(gfid)?;
        let pre = node.iatt();
        change(node);
        Ok(ChangeReply { pre, post: node.iatt(), xdata: None }.into())
    }
}

pub(super) fn ack() -> Reply {
    AckReply { xdata: None }.into()
}

pub(super) fn at(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}

/// The contents in the range, cut off at the end of the file.
fn range(node: &Node, offset: u64, size: u32) -> &[u8] {
    let start = at(offset).min(node.data.len());
    let end = start.saturating_add(size as usize).min(node.data.len());
    &node.data[start..end]
}

fn put(node: &mut Node, offset: u64, data: &[u8]) {
    let start = at(offset);
    let end = start + data.len();
    if node.data.len() < end {
        node.data.resize(end, 0);
    }
    node.data[start..end].copy_from_slice(data);
}
