//! What all fops share that make an entry: the checks before, the new inode's xattrs, the answer after.

use std::os::fd::AsFd;
use std::sync::Arc;

use mortar_sys::xattr::{self, SetMode};
use mortar_sys::{Loc, Result, at};
use mortar_types::keys::{
    ENTRYLK_COUNT, FORCE_REPLACE, GFID_REQ, GFIDLESS_LOOKUP, INODELK_COUNT, INODELK_DOM_COUNT, INTERNAL_FOP,
    PARENT_ENTRYLK, POSIXLK_COUNT, PREOP_CHECK_FAILED, PREOP_PARENT_KEY, XATTR_ACL_ACCESS, XATTR_ACL_DEFAULT,
    XATTR_DHT_LINKTO, XATTR_GFID, XATTR_MDATA,
};
use mortar_types::{Context, Dict, EntryName, Errno, Failure, Gfid, Iatt, Mdata, Outcome, Pid, Value, key};
use parking_lot::RwLockWriteGuard;
use rustix::fs::Stat;

use crate::intents::{Intents, Stamp};
use crate::store::changes::{Caller, Changes, NameChange};
use crate::tree::Tree;
use crate::tree::attributes::has_xattr_namespace;
use crate::tree::inode::{Cached, Fresh, Inode};
use crate::tree::modes::ModeRule;
use crate::tree::permission::Want;
use crate::tree::resolve::{Parent, is_dir};
use crate::tree::{attributes, gfid2path, permission, resolve};

const S_ISGID: u32 = 0o2000;

/// setuid and setgid.
const S_ISUGID: u32 = 0o6000;

/// An entry about to be made.
pub(crate) struct Creation<'a> {
    pub(crate) ctx: &'a Context,
    pub(crate) parent: Parent,
    pub(crate) name: EntryName,
    pub(crate) parent_stat: Stat,
    pub(crate) preparent: Iatt,
    /// The new inode, not yet on disk.
    pub(crate) inode: Arc<Inode>,
    xdata: Option<&'a Dict>,
    preop_key: Option<&'a str>,
    uid: u32,
    gid: u32,
}

impl Creation<'_> {
    pub(crate) fn gfid(&self) -> Gfid {
        self.inode.gfid
    }

    pub(crate) const fn caller(&self) -> Caller<'_> {
        Caller { ctx: self.ctx, xdata: self.xdata }
    }

    /// The file was made and has no contents yet. `stamp`: from before it was made.
    pub(crate) fn note_fresh(&self, stamp: Stamp) {
        let (parent, name) = (self.parent.gfid(), self.name.clone());
        self.inode.memory().fresh = Some(Fresh { parent, name, size: 0, stamp });
    }

    /// Where the new entry is to point, if it is a link file.
    pub(crate) fn link_target(&self) -> Option<Vec<u8>> {
        stored_value(self.xdata?.get(XATTR_DHT_LINKTO)?)
    }

    pub(crate) fn is_internal(&self) -> bool {
        self.xdata.is_some_and(|xdata| xdata.contains(INTERNAL_FOP))
    }
}

/// What all fops share that make an entry.
pub(crate) struct Creations<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) changes: Changes<'a>,
    pub(crate) intents: &'a Intents,
}

impl Creations<'_> {
    /// Checks a request that makes `name`, and reads the parent.
    pub(crate) fn prepare<'a>(
        &self,
        ctx: &'a Context,
        parent: Gfid,
        name: bytes::Bytes,
        xdata: Option<&'a Dict>,
    ) -> Outcome<Creation<'a>> {
        let name = resolve::entry_name(parent, name)?;
        let parent = self.tree.parent(parent)?;
        let gfid = xdata.and_then(|xdata| xdata.get_gfid(GFID_REQ)).filter(|gfid| !gfid.is_null());
        let gfid = gfid.ok_or(Errno::EINVAL)?;
        let parent_stat = parent.loc().stat()?;
        permission::permit(ctx, parent.loc(), &parent_stat, Want::CHANGE_ENTRIES)?;
        let preop_key = check_preop(&parent, xdata)?;
        let preparent = self.tree.attributes().iatt_from(&parent.inode, parent.loc(), &parent_stat);
        let gid = new_group(ctx, &parent_stat);
        let inode = self.tree.inodes.get(gfid);
        Ok(Creation { ctx, parent, name, parent_stat, preparent, inode, xdata, preop_key, uid: ctx.uid, gid })
    }

    /// Locks the directory, and begins the change of the name. The caller keeps the result until the entry is made.
    pub(crate) fn begin<'a>(
        &'a self,
        creation: &'a Creation<'_>,
    ) -> Result<(NameChange<'a>, RwLockWriteGuard<'a, ()>)> {
        let entries = creation.parent.inode.lock_entries();
        Ok((self.changes.new_name(creation.caller(), (&creation.parent, &creation.name), &creation.inode)?, entries))
    }

    /// The mode to create with. The kernel, whose umask for this process is 0, lets a default ACL of the parent take
    /// the umask's place; without one the caller's umask counts. `rule` is the volume's rule for this type of entry.
    pub(crate) fn mode(&self, creation: &Creation<'_>, mode: u32, umask: u32, rule: ModeRule) -> Result<u32> {
        let is_masked = umask & 0o777 != 0 && !has_default_acl(&creation.parent)?;
        let mode = if is_masked { mode & !(umask & 0o777) } else { mode };
        // Link files of distribute are known by their mode, and heal copies that of another brick.
        let is_copy = creation.is_internal() || creation.ctx.pid.is_internal();
        Ok(if is_copy { mode } else { rule.apply(mode) })
    }

    /// Gives the new inode its gfid, owner, times, note of its name and what the request wants stored. `mode` is the one
    /// it was created with.
    pub(crate) fn dress(&self, creation: &Creation<'_>, loc: Loc<'_>, mode: u32, is_dir: bool) -> Result<()> {
        // Heals and moves give a removed file's gfid to a new inode, into which no replay may write.
        if self.intents.holds(creation.gfid()) {
            self.intents.checkpoint()?;
        }
        creation.inode.forget();
        self.tree.sums.begin_file(creation.gfid(), loc)?;
        xattr::set(loc, XATTR_GFID.as_bytes(), creation.gfid().as_bytes(), SetMode::Create)?;
        // The brick's process is root, so a new inode is 0:0, or has the group of its setgid parent.
        let made_with_gid = if creation.parent_stat.st_mode & S_ISGID != 0 { creation.parent_stat.st_gid } else { 0 };
        if creation.uid != 0 || creation.gid != made_with_gid {
            at::chown(loc, Some(creation.uid), Some(creation.gid))?;
        }
        if mode & S_ISUGID != 0 {
            // mkdir(2) ignores these bits, and a change of owner clears a file's.
            let now = loc.stat()?.st_mode;
            at::chmod(loc, (now & 0o7777) | (mode & S_ISUGID))?;
        }
        if creation.is_internal() || [Pid::SELF_HEAL_DAEMON, Pid::REBALANCE].contains(&creation.ctx.pid) {
            disinherit(creation, loc, mode, is_dir)?;
        }
        if !is_dir && self.tree.settings.get().gfid2path {
            gfid2path::add(loc, creation.parent.gfid(), &creation.name)?;
        }
        let times = self.tree.attributes().born_mdata(creation.ctx);
        if let Some(times) = &times {
            attributes::set_mdata(&creation.inode, loc, times)?;
        }
        store_request_keys(creation, loc, times.as_ref())
    }

    /// Links a file that [`Self::dress`] has prepared: first its handle, then its name, so that the file appears
    /// complete.
    pub(crate) fn publish(&self, creation: &Creation<'_>, file: std::os::fd::BorrowedFd<'_>) -> Result<()> {
        self.tree
            .handles()
            .make_new(&creation.inode, |path| at::link_fd(file, self.tree.root_fd(), path.as_bytes()))?;
        let named = at::link_fd(file, creation.parent.fd.as_fd(), creation.name.as_bytes());
        match named {
            // Set this now, so that the attributes that are read next are cached.
            Ok(()) => creation.inode.memory().handle_checked = true,
            Err(_) => self.tree.handles().retire(&creation.inode)?,
        }
        named
    }

    /// Updates the parent's times and builds the reply.
    pub(crate) fn finish(&self, creation: &Creation<'_>, stat: Iatt) -> Result<mortar_types::fop::EntryReply> {
        let parent = &creation.parent;
        creation.inode.memory().handle_checked = true;
        self.tree.attributes().touch_parent(creation.ctx, &parent.inode, parent.loc());
        let postparent = self.tree.attributes().iatt(&parent.inode, parent.loc())?;
        Ok(mortar_types::fop::EntryReply { stat, preparent: creation.preparent, postparent, xdata: None })
    }
}

/// The group of an inode that the caller makes in a directory.
pub(crate) const fn new_group(ctx: &Context, parent: &Stat) -> u32 {
    if parent.st_mode & S_ISGID != 0 { parent.st_gid } else { ctx.gid }
}

/// Takes from the copy of an inode what the kernel has given it from its directory. The original may be older than that
/// default ACL or set-group-ID bit, or have come from elsewhere.
fn disinherit(creation: &Creation<'_>, loc: Loc<'_>, mode: u32, is_dir: bool) -> Result<()> {
    let has_group_bit = is_dir && creation.parent_stat.st_mode & S_ISGID != 0;
    if !has_group_bit && !has_default_acl(&creation.parent)? || resolve::is_symlink(&loc.stat()?) {
        return Ok(());
    }
    for key in [XATTR_ACL_ACCESS].into_iter().chain(is_dir.then_some(XATTR_ACL_DEFAULT)) {
        match xattr::remove(loc, key.as_bytes()) {
            Err(Errno::ENODATA | Errno::EOPNOTSUPP) => {}
            removed => removed?,
        }
    }
    at::chmod(loc, mode & 0o7777)
}

fn has_default_acl(parent: &Parent) -> Result<bool> {
    let mut memory = parent.inode.memory();
    if let Cached::Known(known) = memory.default_acl {
        return Ok(known);
    }
    let found = match xattr::get(parent.loc(), XATTR_ACL_DEFAULT.as_bytes()) {
        Ok(value) => value.is_some(),
        Err(Errno::EOPNOTSUPP) => false,
        Err(error) => return Err(error),
    };
    memory.default_acl = Cached::Known(found);
    Ok(found)
}

/// Sets the request's keys as xattrs of the new inode: disperse, shard and distribute create their xattrs in this way.
/// After the first key that is refused only ACLs are still set, and the fop does not fail (`posix-helpers.c:
/// posix_entry_create_xattr_set`). It does fail for a full or broken disk: no mark would tell that this copy lacks a key.
fn store_request_keys(creation: &Creation<'_>, loc: Loc<'_>, times: Option<&Mdata>) -> Result<()> {
    let Some(xdata) = creation.xdata else { return Ok(()) };
    let store = |key: &str, value: &[u8], mode| match xattr::set(loc, &key::to_bytes(key), value, mode) {
        Ok(()) => Ok(true),
        Err(errno @ (Errno::ENOSPC | Errno::EDQUOT | Errno::EIO | Errno::EROFS)) => Err(errno),
        Err(errno) => {
            tracing::debug!(gfid = %creation.gfid(), key, %errno, "a key of the request cannot be stored");
            Ok(false)
        }
    };
    let acl = |key: &str| matches!(key, XATTR_ACL_ACCESS | XATTR_ACL_DEFAULT);
    let wanted = |key: &str| {
        is_stored_key(key)
            && Some(key) != creation.preop_key
            // Times made from the request's clock win over a copy in the request.
            && !(key == XATTR_MDATA && times.is_some())
    };
    let plain = xdata.iter().filter(|(key, _)| wanted(key) && !acl(key));
    let acls = xdata.iter().filter(|(key, _)| wanted(key) && acl(key));
    for (key, value) in plain {
        let Some(value) = stored_value(value) else { continue };
        if !store(key, &value, SetMode::Create)? {
            break;
        }
    }
    for (key, value) in acls {
        let Some(value) = stored_value(value) else { continue };
        store(key, &value, SetMode::Any)?;
    }
    Ok(())
}

/// The guard of distribute: the parent's layout must be what the client thinks it is. Returns the guarding key, which is
/// not stored with the new entry.
fn check_preop<'a>(parent: &Parent, xdata: Option<&'a Dict>) -> Outcome<Option<&'a str>> {
    let Some(xdata) = xdata else { return Ok(None) };
    let Some(key) = xdata.get_str(PREOP_PARENT_KEY) else { return Ok(None) };
    let Some(expected) = xdata.get_bytes(key) else { return Ok(Some(key)) };
    match xattr::get(parent.loc(), key.as_bytes())? {
        Some(found) if found == expected[..] => Ok(Some(key)),
        Some(_) => Err(Failure { errno: Errno::EIO, xdata: Some(Dict::new().with(PREOP_CHECK_FAILED, Value::Int(1))) }),
        None => Err(Errno::ENODATA.into()),
    }
}

/// Whether a creation request's key is stored as an xattr.
fn is_stored_key(key: &str) -> bool {
    const OWN: [&str; 11] = [
        GFID_REQ,
        XATTR_GFID,
        INTERNAL_FOP,
        ENTRYLK_COUNT,
        INODELK_COUNT,
        INODELK_DOM_COUNT,
        POSIXLK_COUNT,
        PARENT_ENTRYLK,
        GFIDLESS_LOOKUP,
        FORCE_REPLACE,
        PREOP_PARENT_KEY,
    ];
    !OWN.contains(&key) && has_xattr_namespace(key)
}

/// A dict value as GlusterFS's bricks store it: text with its NUL, numbers as decimal text.
pub(crate) fn stored_value(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::Ptr(bytes) | Value::Old(bytes) => Some(bytes.to_vec()),
        Value::Str(text) => Some([&text[..], b"\0"].concat()),
        Value::Int(number) => Some(format!("{number}\0").into_bytes()),
        Value::Uint(number) => Some(format!("{number}\0").into_bytes()),
        Value::Gfid(gfid) => Some(gfid.0.to_vec()),
        Value::Double(_) | Value::Iatt(_) | Value::Mdata(_) => None,
    }
}

/// The error for opening an existing entry of this type as a file; `None` for a regular file.
pub(crate) fn existing_file_error(stat: &Stat) -> Option<Errno> {
    if is_dir(stat) {
        return Some(Errno::EISDIR);
    }
    (!resolve::is_regular(stat)).then_some(Errno::EEXIST)
}
