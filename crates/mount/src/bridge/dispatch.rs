//! Hands each operation to the function that performs it, with only the parts of the bridge that it needs.

use mortar_types::fop::LockType;
use mortar_types::open_flags::{O_DIRECT, O_TRUNC};
use mortar_types::{Errno, Pid, TraceId};

use super::entries::NameOperations;
use super::inodes::Inode;
use super::locking::Interrupted;
use super::opening::Opening;
use super::response::{Response, Result};
use super::xattrs::{Served, Xattrs};
use super::{Bridge, attributes, by_gfid, directory, entries, exported, files, lookup, opening, set_id, settling};
use crate::kernel::abi::fattr;
use crate::kernel::reply::Answer;
use crate::kernel::request::{Header, Operation};
use crate::nodes::{NameInDirectory, NodeId};

impl Bridge {
    pub(super) async fn perform(
        &self,
        header: &Header,
        operation: Operation,
        interrupted: Option<Interrupted>,
        trace: TraceId,
    ) -> Result<Response> {
        let (known, memory) = (&self.inodes, &self.memory);
        let mut ctx = self.callers.context(header, &operation, trace);
        if let Operation::Unlink { name } | Operation::Rmdir { name } | Operation::Rename { name, .. } = &operation {
            ctx.subject = known.nodes.leads_to(&NameInDirectory { parent: NodeId(header.node), name: name.clone() });
        }
        let makes_inode = matches!(
            operation,
            Operation::Create { .. } | Operation::Mknod { .. } | Operation::Mkdir { .. } | Operation::Symlink { .. }
        );
        if self.config.idmap && makes_inode && ctx.uid != 0 {
            let dir = known.nodes.gfid(NodeId(header.node)).ok_or(Errno::ESTALE)?;
            Box::pin(super::callers::map_groups(&mut ctx, &self.volume, dir)).await?;
        }
        let (call, node) = (self.volume.asked_by(&ctx), NodeId(header.node));
        let thread = Pid(header.pid.cast_signed());
        let gfid = known.nodes.gfid(node).ok_or(Errno::ESTALE);
        let inode = gfid.map(|gfid| Inode { node, gfid, known });
        let watch = (makes_inode || matches!(operation, Operation::Link { .. })).then(|| memory.changes.watch());
        let (directories, watch) = (&memory.directories, watch.as_ref());
        let names = || inode.map(|parent| NameOperations { call, parent, directories, watch });
        let xattrs = || inode.map(|inode| Xattrs { call, inode, served: Served::from(&self.config) });
        if self.config.by_gfid && by_gfid::is_concerned(known, node, &operation) {
            return by_gfid::perform(call, known, node, &operation).await;
        }
        let truncates = match &operation {
            Operation::Setattr(change) => change.valid & fattr::SIZE != 0,
            Operation::Open { flags, .. } => flags & O_TRUNC != 0,
            _ => false,
        };
        let _truncation = truncates.then(|| known.nodes.begin_truncation(node, thread));
        match operation {
            Operation::Lookup { name } if matches!(&name[..], b"." | b"..") => {
                exported::lookup(call, known, node, gfid.ok(), &name).await
            }
            Operation::Lookup { name } => {
                lookup::lookup(call, thread, inode?, name, memory, &self.walker, &self.pages).await
            }
            Operation::Getattr { fh } => attributes::getattr(call, inode?, &memory.directories, &self.pages, fh).await,
            Operation::Setattr(change) => {
                attributes::setattr(call, inode?, &memory.directories, &self.pages, &change).await
            }
            Operation::Readlink => entries::readlink(call, gfid?).await,
            Operation::Symlink { name, target } => names()?.symlink(name, target).await,
            Operation::Mknod { mode, rdev, umask, name } => names()?.mknod(name, (mode, umask, rdev)).await,
            Operation::Mkdir { mode, umask, name } => names()?.mkdir(name, (mode, umask)).await,
            Operation::Unlink { name } => names()?.unlink(name).await,
            Operation::Rmdir { name } => names()?.rmdir(name).await,
            Operation::Rename { new_parent, flags, name, new_name } => {
                let place = NameInDirectory { parent: NodeId(new_parent), name: new_name };
                let new_parent = known.nodes.gfid(place.parent).ok_or(Errno::ESTALE)?;
                let moved = names()?.rename(name, place.clone(), new_parent, flags).await?;
                self.check_moved(place, moved);
                Ok(Response::empty())
            }
            Operation::Link { old_node, name } => {
                let old = known.nodes.gfid(NodeId(old_node)).ok_or(Errno::ESTALE)?;
                names()?.link(old, name).await
            }
            Operation::Open { flags, open_flags } => {
                let (config, pages, locks, walker) = (&self.config, &self.pages, &self.locks, &self.walker);
                Opening { config, pages, locks, walker }.open(call, inode?, flags, open_flags).await
            }
            Operation::Create { flags, open_flags, mode, umask, name } => {
                opening::create(names()?, &self.config, name, (flags, open_flags), (mode, umask)).await
            }
            Operation::Read { fh, offset, size, flags, lock_owner } => {
                // A mapping has pages in spite of O_DIRECT. Only a direct read names its owner.
                if flags & O_DIRECT == 0 || lock_owner.is_none() {
                    known.nodes.cached(node);
                }
                files::read(call, &known.nodes, thread, &*known.file(fh)?, offset, size).await
            }
            Operation::Write { fh, offset, write_flags, flags, data, .. } => {
                let (file, config) = (known.file(fh)?, &self.config);
                files::write(call, &known.nodes, &self.pages, config, &file, (offset, data), (flags, write_flags)).await
            }
            Operation::Statfs => {
                self.settling.settle(&self.volume).await;
                attributes::statfs(call, gfid?).await
            }
            Operation::Syncfs => settling::sync_all(call).await,
            Operation::Release { fh, .. } => {
                self.release(fh);
                Ok(Response::empty())
            }
            Operation::Flush { fh, lock_owner } => self.locks.flush(&ctx, &*known.file(fh)?, lock_owner).await,
            Operation::Fsync { fh, datasync } => files::fsync(call, &*known.file(fh)?, datasync).await,
            Operation::Opendir => directory::opendir(call, inode?).await,
            Operation::Readdir { fh, offset, size, plus } => {
                let (dir, wanted) = (known.dir(fh)?, directory::ReaddirWindow { handle: fh, offset, size, plus });
                known.nodes.cached(node);
                let inode = Inode { node, gfid: dir.gfid, known };
                directory::readdir(call, inode, &dir, &memory.changes, &self.walker, &self.pages, wanted).await
            }
            Operation::Releasedir { fh } => {
                self.releasedir(fh);
                Ok(Response::empty())
            }
            Operation::Fsyncdir { fh, datasync } => directory::fsyncdir(call, &*known.dir(fh)?, datasync).await,
            Operation::Setxattr { flags, kill_sgid, name, value } => {
                xattrs()?.set(flags, &name, value).await?;
                if kill_sgid && name != mortar_types::keys::XATTR_ACL_DEFAULT {
                    set_id::clear_group(call, inode?).await
                } else {
                    Ok(Response::empty())
                }
            }
            Operation::Getxattr { size, name } => xattrs()?.get(&name, size).await,
            Operation::Listxattr { size } => xattrs()?.list(size).await,
            Operation::Removexattr { name } => xattrs()?.remove(name).await,
            Operation::Access { mask } => attributes::access(call, gfid?, mask).await,
            Operation::Getlk(lock) => self.locks.test(&ctx, &*known.file(lock.fh)?, &lock).await,
            Operation::Setlk { lock, wait } => {
                let file = known.file(lock.fh)?;
                self.locks.set(&ctx, &file, lock, wait, interrupted).await?;
                self.pages.check(&self.volume, &known.nodes, file.node).await;
                if lock.kind != LockType::Unlock.raw() {
                    Box::pin(self.pages.catch_up(call, known, &file)).await;
                }
                Ok(Response::empty())
            }
            Operation::Fallocate { fh, offset, length, mode } => {
                files::fallocate(call, &known.nodes, &*known.file(fh)?, offset, length, mode).await
            }
            Operation::Lseek { fh, offset, whence } => files::lseek(call, &*known.file(fh)?, offset, whence).await,
            Operation::CopyFileRange { fh_in, offset_in, fh_out, offset_out, length, flags, .. } => {
                let (source, target) = (known.file(fh_in)?, known.file(fh_out)?);
                files::copy_file_range(call, &known.nodes, (&source, offset_in), (&target, offset_out), length, flags)
                    .await
            }
            Operation::Forget { .. }
            | Operation::BatchForget { .. }
            | Operation::Interrupt { .. }
            | Operation::Destroy => Ok(Response::answer(Answer::None)),
            Operation::Ioctl => Err(Errno::ENOTTY),
            Operation::Bmap | Operation::Unknown => Err(Errno::ENOSYS),
        }
    }
}
