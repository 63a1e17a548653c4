//! Holds a client to its rights: a folder, reading only, squashed users.
//!
//! The client's program is not trusted to keep to them. It may name any inode, and skip any OPEN.

use std::collections::HashSet;
use std::hash::Hash;

use mortar_api::access::{Rights, SquashedUsers};
use mortar_logic::locks::ClearCommand;
use mortar_logic::protection::Protection;
use mortar_types::fop::{Access, EntrylkCmd, Getxattr, Ipc, LockType, Stat};
use mortar_types::open_flags::{O_ACCMODE, O_RDWR, O_WRONLY};
use mortar_types::{Context, Dict, Errno, Fops, Gfid, Reply, Request, keys};
use parking_lot::Mutex;

use crate::squash::{Squash, SquashWho};
use crate::store::{Store, Whereabouts};

/// How many inodes a connection remembers at least, for each of two purposes.
const REMEMBERED: usize = 1 << 16;

/// The most inodes that one request may name. Each costs a walk up to the folder.
const NAMED_MAX: usize = 4096;

/// What is done with a file's contents, as the mask of ACCESS.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum ContentUse {
    Read = 4,
    Write = 2,
}

/// The rights of one connection that are less than everything.
#[derive(Debug)]
pub(super) struct Limits {
    rights: Rights,
    /// The directory that the client mounts.
    root: Gfid,
    /// Inodes that the client has reached by name. They count as inside while the store cannot tell.
    reached: Mutex<Generations<Gfid>>,
    /// Contents that a squashed client has been permitted to use. As with an open file, a later chmod does not end that.
    permitted: Mutex<Generations<(Gfid, ContentUse)>>,
}

impl Limits {
    /// `None` if the rights limit nothing.
    pub(super) fn of(rights: &Rights, root: Gfid) -> Option<Self> {
        let (reached, permitted) = (Mutex::default(), Mutex::default());
        (!rights.are_all()).then(|| Self { rights: rights.clone(), root, reached, permitted })
    }

    /// Replaces the caller's ids by those of `volume`'s anonymous user, where the rights say so.
    pub(super) fn squash(&self, volume: Squash, ctx: &mut Context) {
        debug_assert!(ctx.is_stranger, "no caller of a limited client is spared");
        let who = match self.rights.squash {
            SquashedUsers::None => return,
            SquashedUsers::Root => SquashWho::Root,
            SquashedUsers::All => SquashWho::Everybody,
        };
        Squash { who, ..volume }.apply(ctx);
    }

    /// Refuses a request that exceeds the rights. Its root and its fds must be the store's already.
    pub(super) async fn check(&self, store: &Store, ctx: &Context, request: &mut Request) -> Result<(), Errno> {
        if self.rights.read_only {
            check_reading(request)?;
        }
        check_xattrs(ctx, request)?;
        if self.rights.folder.is_some() {
            self.check_inodes(store, request)?;
        }
        if self.rights.squash != SquashedUsers::None {
            self.check_contents(store, ctx, request).await?;
        }
        Ok(())
    }

    /// Learns from the reply to a request that [`Self::check`] has let pass. `opened`: the inode and flags of an OPEN.
    pub(super) fn learn(&self, opened: Option<(Gfid, u32)>, reply: &Reply) {
        if self.rights.folder.is_some() {
            let mut reached = self.reached.lock();
            match reply {
                // The attributes of `..` are those of a directory outside, if the root is listed.
                Reply::ReaddirpReply(listing) => {
                    let named = listing.entries.iter().filter(|entry| entry.entry.name != b".."[..]);
                    named.for_each(|entry| reached.insert(entry.stat.gfid));
                }
                Reply::LookupReply(reply) => reached.insert(reply.stat.gfid),
                Reply::EntryReply(reply) => reached.insert(reply.stat.gfid),
                Reply::CreateReply(reply) => reached.insert(reply.stat.gfid),
                _ => {}
            }
        }
        if let Some((gfid, flags)) = opened.filter(|_| self.rights.squash != SquashedUsers::None) {
            let mut permitted = self.permitted.lock();
            if flags & O_ACCMODE != O_WRONLY {
                permitted.insert((gfid, ContentUse::Read));
            }
            if matches!(flags & O_ACCMODE, O_WRONLY | O_RDWR) {
                permitted.insert((gfid, ContentUse::Write));
            }
        }
    }

    /// Refuses a request that names an inode outside the folder, as if the brick did not have it. Every request is
    /// checked, because another client may move a directory out of the folder at any moment.
    fn check_inodes(&self, store: &Store, request: &mut Request) -> Result<(), Errno> {
        if is_unlock(request) {
            // The inode may have left the folder since it was locked.
            return Ok(());
        }
        let (named, new) = (named_inodes(request), request.xdata().and_then(|xdata| xdata.get_gfid(keys::GFID_REQ)));
        if named.len() > NAMED_MAX {
            return Err(Errno::EINVAL);
        }
        let asked: Vec<Gfid> = named.iter().copied().chain(new).collect();
        if asked.iter().all(|gfid| *gfid == self.root) {
            return Ok(());
        }
        // Locks and claims do not need their inode: a replica that lacks it takes part all the same.
        let may_be_absent = matches!(request, Request::Inodelk(_) | Request::Entrylk(_) | Request::Ipc(_));
        for (at, gfid) in asked.iter().enumerate() {
            let is_new = at == named.len();
            match store.locate(self.root, *gfid) {
                Whereabouts::Inside => {}
                Whereabouts::Absent if is_new || may_be_absent => {}
                Whereabouts::Unclear if self.reached.lock().touch(*gfid) => {}
                _ if is_new => return Err(Errno::EPERM),
                _ if matches!(request, Request::Lookup(lookup) if lookup.name.is_empty()) => return Err(Errno::ENOENT),
                _ if request.fd().is_some() => return Err(Errno::ENOENT),
                _ => return Err(Errno::ESTALE),
            }
        }
        Ok(())
    }

    /// Checks the permission for contents that are used without an open file, which the store leaves to clients.
    async fn check_contents(
        &self,
        store: &(dyn Fops + 'static),
        ctx: &Context,
        request: &mut Request,
    ) -> Result<(), Errno> {
        if let Some(xdata) = request.xdata_mut() {
            // The first would send contents with attributes. The second would give a new file privileges.
            xdata.retain(|key, _| key != keys::CONTENT && key != "security.capability");
        }
        for (gfid, wanted) in uses_without_fd(request).into_iter().flatten() {
            if self.permitted.lock().touch((gfid, wanted)) {
                continue;
            }
            // As with NFS, the owner may always: a program writes to a file that it has created read-only.
            let found = store.fop(ctx, Stat { gfid, xdata: None }).await;
            let stat =
                found.map_err(|failure| if failure.errno == Errno::ESTALE { Errno::ENOENT } else { failure.errno });
            if stat?.stat.uid != ctx.uid {
                let access = Access { gfid, mask: wanted as u32, xdata: None };
                store.fop(ctx, access).await.map_err(|failure| failure.errno)?;
            }
            self.permitted.lock().insert((gfid, wanted));
        }
        Ok(())
    }
}

fn check_reading(request: &Request) -> Result<(), Errno> {
    match request {
        _ if Protection::ReadOnly.refuses(request) => Err(Errno::EROFS),
        // A sole client answers changes itself, so it would report success for them.
        Request::Ipc(Ipc { op: keys::IPC_SOLE | keys::IPC_CLAIM, .. }) => Err(Errno::EROFS),
        _ => Ok(()),
    }
}

/// Refuses the xattrs that would take other clients' locks, or change permissions without a check.
fn check_xattrs(ctx: &Context, request: &Request) -> Result<(), Errno> {
    let is_mark = |dict: &Option<Dict>| dict.iter().flat_map(Dict::keys).all(|key| key.starts_with("trusted."));
    let clears_locks = |name: &[u8]| {
        ClearCommand::parse(name, ctx.client, ctx.pid).is_some_and(|it| it.is_ok_and(|it| !it.is_interrupt()))
    };
    let is_refused = match request {
        Request::Xattrop(request) => !is_mark(&request.dict),
        Request::Fxattrop(request) => !is_mark(&request.dict),
        Request::Getxattr(Getxattr { name: Some(name), .. }) => clears_locks(name),
        Request::Fgetxattr(request) => request.name.as_deref().is_some_and(clears_locks),
        _ => false,
    };
    if is_refused { Err(Errno::EPERM) } else { Ok(()) }
}

fn is_unlock(request: &Request) -> bool {
    match request {
        Request::Inodelk(lock) => lock.kind == LockType::Unlock && lock.flock.kind == LockType::Unlock,
        Request::Entrylk(lock) => lock.cmd == EntrylkCmd::Unlock,
        _ => false,
    }
}

/// The existing inodes that a request names, except open files: those stay usable wherever they are moved.
fn named_inodes(request: &mut Request) -> Vec<Gfid> {
    if let Request::Lookup(lookup) = request {
        // The other field is only a hint.
        *(if lookup.name.is_empty() { &mut lookup.parent } else { &mut lookup.gfid }) = Gfid::NULL;
    }
    let mut named = Vec::new();
    match request.fds_mut() {
        [None, None] => request.for_each_gfid(|gfid| named.extend(Some(*gfid).filter(|gfid| !gfid.is_null()))),
        fds => named.extend(fds.into_iter().flatten().filter(|(fd, _)| fd.is_anonymous()).map(|(_, gfid)| *gfid)),
    }
    for list in [keys::CLAIM, keys::SYNC_ALSO].iter().filter_map(|key| request.xdata()?.get_bytes(key)) {
        named.extend(list.as_chunks().0.iter().map(|gfid| Gfid(*gfid)));
    }
    named
}

/// The contents that a request uses by the anonymous fd.
fn uses_without_fd(request: &Request) -> [Option<(Gfid, ContentUse)>; 2] {
    use Request as R;
    let of = |gfid, fd: mortar_types::Fd, wanted| fd.is_anonymous().then_some((gfid, wanted));
    let wanted = match request {
        R::CopyFileRange(copy) => {
            return [of(copy.gfid_in, copy.fd_in, ContentUse::Read), of(copy.gfid_out, copy.fd_out, ContentUse::Write)];
        }
        R::Read(_) | R::Rchecksum(_) | R::Seek(_) => ContentUse::Read,
        R::Write(_) | R::Ftruncate(_) | R::Fallocate(_) | R::Discard(_) | R::Zerofill(_) => ContentUse::Write,
        _ => return [None, None],
    };
    [request.gfid().zip(request.fd()).and_then(|(gfid, fd)| of(gfid, fd, wanted)), None]
}

/// A set that forgets what has not been touched while [`REMEMBERED`] other items came.
#[derive(Debug)]
struct Generations<T> {
    young: HashSet<T>,
    old: HashSet<T>,
}

impl<T> Default for Generations<T> {
    fn default() -> Self {
        Self { young: HashSet::new(), old: HashSet::new() }
    }
}

impl<T: Copy + Eq + Hash> Generations<T> {
    fn insert(&mut self, item: T) {
        if self.young.len() >= REMEMBERED {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(item);
    }

    /// Whether the set has the item, which then stays for longer.
    fn touch(&mut self, item: T) -> bool {
        let is_old = !self.young.contains(&item) && self.old.contains(&item);
        if is_old {
            self.insert(item);
        }
        self.young.contains(&item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_in_use_is_remembered_and_the_rest_is_bounded() {
        let mut set = Generations::default();
        for item in 0..3 * REMEMBERED {
            set.insert(item);
            assert!(item % 1000 != 0 || set.touch(0));
        }
        assert!(!set.touch(1) && set.young.len() + set.old.len() <= 2 * REMEMBERED);
    }
}
