//! Which part of the layer serves a request.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use mortar_set::all_children::pathinfo_key;
use mortar_set::children::Children;
use mortar_set::locks::passed::pass_lock;
use mortar_types::fop::{AckReply, Getxattr, Lk};
use mortar_types::{Context, Dict, Errno, Fd, Outcome, Reply, Request, keys};

use crate::change::attributes::AttributeChanges;
use crate::change::confirm::confirm;
use crate::change::data::DataChanges;
use crate::change::led::{Caller, Leads};
use crate::change::names::NameChanges;
use crate::change::open::Opens;
use crate::change::syncs::Syncs;
use crate::change::unsynced::Unsynced;
use crate::changelogs::strip_counters;
use crate::events::Upwards;
use crate::filling::Filling;
use crate::options::Options;
use crate::read::Reader;
use crate::read::hints::Hints;
use crate::read::known_names::KnownNames;
use crate::read::list::Listings;
use crate::read::lookup::Lookups;
use crate::read::split_brain::SplitBrains;
use crate::scheme::{Fds, KeptLocks, PosixLocks};

/// The parts that serve requests.
pub(crate) struct Dispatch {
    pub(crate) children: Arc<Children>,
    pub(crate) fds: Arc<Fds>,
    pub(crate) filling: Filling,
    pub(crate) reader: Arc<Reader>,
    pub(crate) lookups: Lookups,
    pub(crate) listings: Listings,
    pub(crate) opens: Opens,
    pub(crate) data: Arc<DataChanges>,
    pub(crate) attributes: AttributeChanges,
    pub(crate) names: NameChanges,
    pub(crate) posix_locks: PosixLocks,
    pub(crate) split_brains: SplitBrains,
}

/// Whether a request must run to its end even when its caller is gone.
pub(crate) const fn is_change(ctx: &Context, request: &Request) -> bool {
    request.kind().is_change()
        || ctx.confirms && matches!(request, Request::Lookup(lookup) if !lookup.name.is_empty())
        || matches!(
            request,
            Request::Open(_)
                | Request::Opendir(_)
                | Request::Fsync(_)
                | Request::Fsyncdir(_)
                | Request::Release(_)
                | Request::Releasedir(_)
                | Request::Inodelk(_)
                | Request::Finodelk(_)
                | Request::Entrylk(_)
                | Request::Fentrylk(_)
        )
}

impl Dispatch {
    pub(crate) fn new(
        options: &Options,
        reader: &Arc<Reader>,
        locks: &Arc<KeptLocks>,
        unsynced: &Arc<Unsynced>,
        upwards: &Arc<Upwards>,
    ) -> Self {
        let (children, fds) = (|| Arc::clone(&reader.children), || Arc::clone(&reader.fds));
        let (copies, inodes) = (|| Arc::clone(&reader.copies), || Arc::clone(&reader.copies.inodes));
        let changelogs = || Arc::clone(&reader.copies.changelogs);
        let hints = Arc::new(Hints::default());
        let leads = Arc::new(Leads::new(children(), options.asks_leads));
        let data = Arc::new(DataChanges {
            copies: Arc::clone(&reader.copies),
            children: children(),
            fds: fds(),
            inodes: inodes(),
            changelogs: changelogs(),
            locks: Arc::clone(locks),
            unsynced: Arc::clone(unsynced),
            leads: Arc::clone(&leads),
        });
        Self {
            children: children(),
            fds: fds(),
            filling: Filling::new(&reader.copies),
            reader: Arc::clone(reader),
            lookups: Lookups {
                children: children(),
                copies: copies(),
                reader: Arc::clone(reader),
                locks: Arc::clone(locks),
                known_names: KnownNames { reader: Arc::clone(reader), locks: Arc::clone(locks) },
                hints: Arc::clone(&hints),
                awaits_name_heals: options.awaits_name_heals,
            },
            listings: Listings { children: children(), fds: fds(), copies: copies(), reader: Arc::clone(reader) },
            opens: Opens {
                children: children(),
                fds: fds(),
                inodes: inodes(),
                copies: copies(),
                locks: Arc::clone(locks),
                data: Arc::clone(&data),
                unsynced: Arc::clone(unsynced),
            },
            data,
            attributes: AttributeChanges {
                children: children(),
                fds: fds(),
                copies: copies(),
                changelogs: changelogs(),
                locks: Arc::clone(locks),
                unsynced: Arc::clone(unsynced),
                is_optimistic: options.optimistic_change_log,
            },
            names: NameChanges::new(reader, locks, &hints, unsynced, &leads, options),
            posix_locks: PosixLocks { children: children(), fds: fds(), kept: Arc::clone(locks) },
            split_brains: SplitBrains::new(
                children(),
                inodes(),
                Arc::clone(&reader.copies.healer),
                Arc::clone(upwards),
            ),
        }
    }

    /// Requests that change nothing on the bricks.
    pub(crate) async fn observe(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        match request {
            Request::Lookup(request) => self.lookups.lookup(ctx, request).await,
            Request::Stat(request) => self.lookups.stat(ctx, request).await,
            Request::Fstat(_)
            | Request::Access(_)
            | Request::Readlink(_)
            | Request::Read(_)
            | Request::Seek(_)
            | Request::Rchecksum(_) => self.reader.read(ctx, request).await,
            Request::Getxattr(request) => self.getxattr(ctx, request).await,
            Request::Fgetxattr(ref r) => {
                if r.name.as_ref().is_some_and(|name| is_private_xattr(name)) && !ctx.pid.is_internal() {
                    return Err(Errno::ENODATA.into());
                }
                hide_private(ctx, self.reader.read(ctx, request).await)
            }
            Request::Readdir(ref r) => self.listings.list(ctx, r.gfid, r.fd, r.offset, request).await,
            Request::Readdirp(ref r) => self.listings.list(ctx, r.gfid, r.fd, r.offset, request).await,
            Request::Flush(request) => {
                let inode = self.reader.copies.inodes.get(request.gfid);
                self.posix_locks.flush(ctx, request, &inode.posix_locked).await
            }
            Request::Statfs(_) => self.children.statfs(ctx, &request).await,
            Request::Ipc(_) => self.children.ipc(ctx, &request).await,
            _ => Err(Errno::ENOSYS.into()),
        }
    }

    /// Requests that must be finished once begun.
    pub(crate) async fn change(&self, ctx: &Context, request: Request, caller: &Caller) -> Outcome<Reply> {
        match request {
            Request::Create(_)
            | Request::Mknod(_)
            | Request::Mkdir(_)
            | Request::Symlink(_)
            | Request::Link(_)
            | Request::Unlink(_)
            | Request::Rmdir(_)
            | Request::Rename(_) => self.names.call(ctx, request, caller).await,
            Request::Lookup(request) => Box::pin(confirm(&self.lookups, &self.names, ctx, request)).await,
            Request::Write(ref r) => self.syncs().write(ctx, (r.gfid, r.fd), request, caller).await,
            Request::Truncate(_)
            | Request::Ftruncate(_)
            | Request::Fallocate(_)
            | Request::Discard(_)
            | Request::Zerofill(_) => self.data.call(ctx, request, caller).await,
            // Each brick would read its own copy of the source, which may be stale or in the middle of another client's
            // write. After EXDEV the kernel reads and writes instead.
            Request::CopyFileRange(_) => Err(Errno::EXDEV.into()),
            Request::Fsync(request) => self.syncs().fsync(ctx, request).await,
            Request::Fsyncdir(request) => self.syncs().fsyncdir(ctx, request).await,
            Request::Setxattr(ref r) => {
                if let Some(done) = self.split_brains.command(ctx, r).await? {
                    return Ok(done);
                }
                refuse_private(r.dict.as_ref().into_iter().flat_map(Dict::keys), ctx)?;
                self.attributes.call(ctx, request).await
            }
            Request::Fsetxattr(ref r) => {
                refuse_private(r.dict.as_ref().into_iter().flat_map(Dict::keys), ctx)?;
                self.attributes.call(ctx, request).await
            }
            Request::Removexattr(ref r) => {
                refuse_private(std::str::from_utf8(&r.name).ok().into_iter(), ctx)?;
                self.attributes.call(ctx, request).await
            }
            Request::Fremovexattr(ref r) => {
                refuse_private(std::str::from_utf8(&r.name).ok().into_iter(), ctx)?;
                self.attributes.call(ctx, request).await
            }
            Request::Setattr(_) | Request::Fsetattr(_) | Request::Xattrop(_) | Request::Fxattrop(_) => {
                self.attributes.call(ctx, request).await
            }
            Request::Open(request) => self.opens.open(ctx, request).await,
            Request::Opendir(ref r) => self.opens.opendir(ctx, r.gfid, &request).await,
            Request::Release(r) => self.close(r.fd),
            Request::Releasedir(r) => self.close(r.fd),
            Request::Inodelk(_) | Request::Finodelk(_) | Request::Entrylk(_) | Request::Fentrylk(_) => {
                self.pass_lock(ctx, request).await
            }
            // GlusterFS's AFR does not implement the remaining fops either (ICREATE, NAMELINK, PUT).
            _ => Err(Errno::ENOSYS.into()),
        }
    }

    /// The last holder of a sharded file's size may have changed it on some copies only. Mortar's bricks recall what this
    /// client knows of the copies then; others do not.
    async fn pass_lock(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let sized = match &request {
            Request::Entrylk(lock) if lock.name.as_deref() == Some(keys::SHARD_SIZE_LOCK.as_bytes()) => Some(lock.gfid),
            _ => None,
        };
        let reply = pass_lock(&self.children, &self.fds, ctx, request).await?;
        if let Some(gfid) =
            sized.filter(|_| self.children.up().iter().any(|id| !self.children.get(id).abilities().promises))
        {
            self.reader.copies.inodes.get(gfid).recall();
        }
        Ok(reply)
    }

    /// LK. `abandoned` becomes true when the caller has stopped waiting.
    pub(crate) async fn lk(&self, ctx: &Context, request: Lk, abandoned: &AtomicBool) -> Outcome<Reply> {
        let inode = self.reader.copies.inodes.get(request.gfid);
        self.posix_locks.lk(ctx, request, &inode.posix_locked, abandoned).await
    }

    fn syncs(&self) -> Syncs<'_> {
        Syncs {
            data: &self.data,
            opens: &self.opens,
            names: &self.names,
            lookups: &self.lookups,
            losses: &self.data.unsynced.losses,
        }
    }

    async fn getxattr(&self, ctx: &Context, request: Getxattr) -> Outcome<Reply> {
        let gfid = request.gfid;
        if let Some(name) = &request.name {
            if let Some(status) = self.split_brains.status(gfid, name).await? {
                return Ok(status);
            }
            if is_private_xattr(name) && !ctx.pid.is_internal() {
                return Err(Errno::ENODATA.into());
            }
            if let Some(key) = pathinfo_key(name) {
                return self.children.pathinfo(ctx, ("REPLICATE", key), &request.into()).await;
            }
            // Any brick may be the one that has the inode or the lock.
            let of_any_brick = ["glusterfs.clrlk.", keys::INTERRUPT_LOCK, keys::INODE_OF_NUMBER];
            if of_any_brick.iter().any(|prefix| name.starts_with(prefix.as_bytes())) {
                return self.children.tell_all(ctx, &request.into()).await;
            }
        }
        hide_private(ctx, self.reader.read(ctx, request.into()).await)
    }

    pub(crate) fn close(&self, fd: Fd) -> Outcome<Reply> {
        self.fds.release(fd);
        Ok(AckReply { xdata: None }.into())
    }
}

/// Removes the counters from a list of xattrs for a user.
fn hide_private(ctx: &Context, outcome: Outcome<Reply>) -> Outcome<Reply> {
    outcome.map(|mut reply| {
        if let Reply::DictReply(reply) = &mut reply
            && !ctx.pid.is_internal()
        {
            strip_counters(&mut reply.dict);
        }
        reply
    })
}

fn refuse_private<'a>(mut names: impl Iterator<Item = &'a str>, ctx: &Context) -> Outcome<()> {
    if !ctx.pid.is_internal() && names.any(|name| is_private_xattr(name.as_bytes())) {
        return Err(Errno::EPERM.into());
    }
    Ok(())
}

/// Whether an xattr is private to this layer and the bricks: applications neither see nor set it (`afr/afr-common.c`
/// afr_is_private_directory, afr_is_xattr_ignorable).
pub(crate) fn is_private_xattr(name: &[u8]) -> bool {
    name.starts_with(keys::XATTR_AFR_PREFIX.as_bytes()) || name.starts_with(b"trusted.glusterfs.afr.")
}
