//! SETXATTR, GETXATTR, REMOVEXATTR and their fd forms, for xattrs that are stored. Names with other answers are in
//! [`crate::store::fops::virtual_xattrs`].

use std::path::Path;
use std::sync::LazyLock;

use mortar_logic::distribute::linkto;
use mortar_sys::xattr::{self, SetMode};
use mortar_sys::{Loc, Result};
use mortar_types::fop::{AckReply, DictReply, Fgetxattr, Fremovexattr, Fsetxattr, Getxattr, Removexattr, Setxattr};
use mortar_types::keys::{
    FILLING, IATT_IN_XATTR, SET_CTIME_MDATA, XATTR_ACL_ACCESS, XATTR_ACL_DEFAULT, XATTR_GFID, XATTR_GFID2PATH_PREFIX,
    XATTR_MDATA, XATTR_VOLUME_ID,
};
use mortar_types::keys::{XATTR_SELINUX, XATTR_SELINUX_KEPT};
use mortar_types::{Context, Dict, Errno, Iatt, Mdata, Outcome, Pid, Value, key};

use crate::store::fops::former_contents::OldFiles;
use crate::store::fops::new_entry::stored_value;
use crate::store::fops::remove::is_linkto;
use crate::store::fops::virtual_xattrs::VirtualXattrs;
use crate::store::fops::xattr_room;
use crate::store::upkeep::space::Room;
use crate::tree::Tree;
use crate::tree::attributes::has_xattr_namespace;
use crate::tree::inode::{Cached, Inode};
use crate::tree::permission::{Want, is_privileged};
use crate::tree::{acl_text, attributes, mdata, permission};

const IO_STATS_DUMP: &str = "trusted.io-stats-dump";

const FLAG_CREATE: u32 = 1;
const FLAG_REPLACE: u32 = 2;

/// The inode's attributes around a change of its xattrs, as replies carry them (`posix_set_iatt_in_dict`).
const POSTSTAT_KEYS: [&str; 2] = [IATT_IN_XATTR, "virt-gf-poststat"];
const PRESTAT_KEY: &str = "virt-gf-prestat";

/// Reads and changes xattrs.
pub(crate) struct Xattrs<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) room: &'a Room,
    pub(crate) virtual_xattrs: VirtualXattrs<'a>,
    pub(crate) old_files: OldFiles<'a>,
}

impl Xattrs<'_> {
    pub(crate) fn setxattr(&self, ctx: &Context, request: &Setxattr) -> Outcome<AckReply> {
        let node = self.tree.node(request.gfid)?;
        self.set_all(ctx, &node.inode, node.loc(), request.flags, request.dict.as_ref(), request.xdata.as_ref())
    }

    pub(crate) fn fsetxattr(&self, ctx: &Context, request: &Fsetxattr) -> Outcome<AckReply> {
        self.tree.files().opened(request.gfid, request.fd)?.with(|inode, loc| {
            self.set_all(ctx, inode, loc, request.flags, request.dict.as_ref(), request.xdata.as_ref())
        })
    }

    fn set_all(
        &self,
        ctx: &Context,
        inode: &Inode,
        loc: Loc<'_>,
        flags: u32,
        dict: Option<&Dict>,
        xdata: Option<&Dict>,
    ) -> Outcome<AckReply> {
        let dict = dict.ok_or(Errno::EINVAL)?;
        self.room.check(ctx, xdata)?;
        let mode = match flags {
            FLAG_CREATE => SetMode::Create,
            FLAG_REPLACE => SetMode::Replace,
            _ => SetMode::Any,
        };
        // The brick's own keys are skipped in a dict with several keys, as in GlusterFS. Such a key alone is refused.
        let is_taken = |key: &str| !is_own_key(key) || dict.len() == 1;
        for key in dict.keys().filter(|key| is_taken(key)) {
            permit_xattr(ctx, loc, key)?;
        }
        let pre = self.tree.attributes().iatt(inode, loc)?;
        self.drop_other_xattrs(ctx, inode, loc, dict, xdata)?;
        let serial = inode.serialise();
        for (key, value) in dict.iter().filter(|(key, _)| is_taken(key)) {
            self.set_one(inode, loc, key, value, mode)?;
        }
        drop(serial);
        self.tree.attributes().touch_self(ctx, inode, loc);
        Ok(AckReply { xdata: Some(with_iatts(&pre, &self.tree.attributes().iatt(inode, loc)?)) })
    }

    /// Sets one key of a dict: an xattr, or what has a meaning of its own. The caller holds the inode's lock, so that no
    /// chmod comes between the steps of an ACL.
    pub(crate) fn set_one(&self, inode: &Inode, loc: Loc<'_>, key: &str, value: &Value, mode: SetMode) -> Result<()> {
        match (kept_name(key), value) {
            (SET_CTIME_MDATA | XATTR_MDATA, Value::Mdata(times)) => self.merge_mdata(inode, loc, times),
            (XATTR_MDATA, value) => {
                let times = value.as_bytes().and_then(|bytes| mdata::decode(bytes)).ok_or(Errno::EINVAL)?;
                self.merge_mdata(inode, loc, &times)
            }
            (SET_CTIME_MDATA, _) => Err(Errno::EINVAL),
            (acl_text::ACCESS_KEY, value) => set_access_acl(loc, &acl_of_text(value)?),
            (XATTR_ACL_ACCESS, value) => set_access_acl(loc, &stored_value_of_set(value).ok_or(Errno::EINVAL)?),
            (acl_text::DEFAULT_KEY, value) => {
                inode.memory().default_acl = Cached::Unknown;
                xattr::set(loc, XATTR_ACL_DEFAULT.as_bytes(), &acl_of_text(value)?, SetMode::Any)
            }
            // A command to the statistics translator, which Mortar replaces by other reports. It is accepted and not
            // stored.
            (IO_STATS_DUMP, _) => Ok(()),
            _ if is_own_key(key) => Err(Errno::EPERM),
            _ if key.starts_with(XATTR_GFID2PATH_PREFIX) => Err(Errno::EOPNOTSUPP),
            _ => {
                if key == XATTR_ACL_DEFAULT {
                    inode.memory().default_acl = Cached::Unknown;
                }
                if !has_xattr_namespace(key) {
                    // Commands to other translators arrive as xattrs without a name space. This brick has no such
                    // translators.
                    return Err(Errno::EOPNOTSUPP);
                }
                let value = stored_value_of_set(value).ok_or(Errno::EINVAL)?;
                xattr_room::set(loc, &key::to_bytes(kept_name(key)), &value, mode)
            }
        }
    }

    /// Stores the later of the kept and the given times. They are given by a replica, or by a client that has just
    /// found an inode from before `features.ctime` (`posix-metadata.c: posix_set_mdata_xattr_legacy_files`).
    fn merge_mdata(&self, inode: &Inode, loc: Loc<'_>, given: &Mdata) -> Result<()> {
        let new = match self.tree.attributes().mdata(inode, loc) {
            Some(kept) => mdata::merge(&kept, given),
            None => *given,
        };
        attributes::set_mdata(inode, loc, &new)
    }

    pub(crate) fn getxattr(&self, ctx: &Context, request: &Getxattr) -> Outcome<DictReply> {
        let node = self.tree.node_or_removed(request.gfid)?;
        self.get_any(ctx, &node.inode, node.loc(), request.name.as_deref())
    }

    pub(crate) fn fgetxattr(&self, ctx: &Context, request: &Fgetxattr) -> Outcome<DictReply> {
        self.tree
            .files()
            .opened(request.gfid, request.fd)?
            .with(|inode, loc| self.get_any(ctx, inode, loc, request.name.as_deref()))
    }

    fn get_any(&self, ctx: &Context, inode: &Inode, loc: Loc<'_>, name: Option<&[u8]>) -> Outcome<DictReply> {
        let Some(name) = name.filter(|name| !name.is_empty()) else {
            return list_all(ctx, loc);
        };
        let name = &*key::of_bytes(name);
        if let Some(reply) = self.virtual_xattrs.get(inode, loc, name)? {
            return Ok(reply);
        }
        if name == XATTR_GFID {
            // Observed on 10.3: the length, and an empty dict.
            return Ok(DictReply { len: 16, dict: Some(Dict::new()), xdata: None });
        }
        if !is_visible(ctx, name) || !has_xattr_namespace(name) {
            return Err(Errno::ENODATA.into());
        }
        let value = match xattr::get(loc, &key::to_bytes(kept_name(name))) {
            Ok(None) if name == XATTR_SELINUX && !labels_files() => {
                xattr::get(loc, name.as_bytes()).ok().flatten().ok_or(Errno::ENODATA)?
            }
            Ok(value) => value.ok_or(Errno::ENODATA)?,
            // A name space that the file system does not know holds nothing.
            Err(Errno::EOPNOTSUPP) => return Err(Errno::ENODATA.into()),
            Err(error) => return Err(error.into()),
        };
        Ok(DictReply {
            len: u32::try_from(value.len()).map_err(|_| Errno::ERANGE)?,
            dict: Some(Dict::new().with(name.to_owned(), Value::ptr(value))),
            xdata: None,
        })
    }

    pub(crate) fn removexattr(&self, ctx: &Context, request: &Removexattr) -> Outcome<AckReply> {
        let node = self.tree.node(request.gfid)?;
        self.remove_any(ctx, &node.inode, node.loc(), &request.name, request.xdata.as_ref())
    }

    pub(crate) fn fremovexattr(&self, ctx: &Context, request: &Fremovexattr) -> Outcome<AckReply> {
        self.tree
            .files()
            .opened(request.gfid, request.fd)?
            .with(|inode, loc| self.remove_any(ctx, inode, loc, &request.name, request.xdata.as_ref()))
    }

    fn remove_any(
        &self,
        ctx: &Context,
        inode: &Inode,
        loc: Loc<'_>,
        name: &[u8],
        xdata: Option<&Dict>,
    ) -> Outcome<AckReply> {
        let pre = self.tree.attributes().iatt(inode, loc)?;
        if name.is_empty() {
            // An empty name removes all keys of xdata. A key that is missing counts as removed.
            for key in xdata.into_iter().flat_map(Dict::keys).filter(|key| has_xattr_namespace(key)) {
                match self.remove_one(ctx, inode, loc, key) {
                    Ok(()) | Err(Errno::ENODATA) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        } else {
            self.remove_one(ctx, inode, loc, &key::of_bytes(name))?;
        }
        self.tree.attributes().touch_self(ctx, inode, loc);
        Ok(AckReply { xdata: Some(with_iatts(&pre, &self.tree.attributes().iatt(inode, loc)?)) })
    }

    pub(super) fn remove_one(&self, ctx: &Context, inode: &Inode, loc: Loc<'_>, name: &str) -> Result<()> {
        if is_own_key(name) || name.starts_with(XATTR_GFID2PATH_PREFIX) {
            return Err(Errno::EPERM);
        }
        if name == FILLING {
            return if ctx.pid == Pid::SELF_HEAL_DAEMON { self.old_files.end_filling() } else { Err(Errno::EPERM) };
        }
        if is_acl_of_xfs(name.as_bytes()) {
            // An older heal, whose source does not list it.
            return Err(Errno::ENODATA);
        }
        let name = match name {
            acl_text::ACCESS_KEY => XATTR_ACL_ACCESS,
            acl_text::DEFAULT_KEY => XATTR_ACL_DEFAULT,
            other => other,
        };
        permit_xattr(ctx, loc, name)?;
        let name = kept_name(name);
        {
            let mut memory = inode.memory();
            if name == XATTR_ACL_DEFAULT {
                memory.default_acl = Cached::Unknown;
            }
            if name == XATTR_MDATA {
                memory.mdata = Cached::Unknown;
            }
        }
        xattr::remove(loc, &key::to_bytes(name))
    }
}

/// Every stored xattr but the brick's own. `len` is what listxattr(2) would say.
fn list_all(ctx: &Context, loc: Loc<'_>) -> Outcome<DictReply> {
    let (mut dict, mut len) = (Dict::new(), 0);
    for name in xattr::list(loc)?.iter() {
        let key = &*key::of_bytes(name);
        let is_of_host = key == XATTR_SELINUX && labels_files() || is_acl_of_xfs(name);
        if !is_visible(ctx, key) || is_of_host || key == XATTR_GFID || key == XATTR_VOLUME_ID {
            continue;
        }
        if let Some(value) = xattr::get(loc, name)? {
            len += name.len() + 1;
            dict.set(key.to_owned(), Value::ptr(value));
        }
    }
    Ok(DictReply { len: u32::try_from(len).map_err(|_| Errno::ERANGE)?, dict: Some(dict), xdata: None })
}

/// xattr(7): user.* like the data, ACLs by the owner, trusted.* and security.* by root.
fn permit_xattr(ctx: &Context, loc: Loc<'_>, name: &str) -> Result<()> {
    if is_privileged(ctx) {
        return Ok(());
    }
    let stat = loc.stat()?;
    if name.starts_with("user.") {
        return permission::permit(ctx, loc, &stat, Want::WRITE);
    }
    if matches!(name, XATTR_ACL_ACCESS | XATTR_ACL_DEFAULT | acl_text::ACCESS_KEY | acl_text::DEFAULT_KEY) {
        return permission::permit_owner(ctx, &stat);
    }
    // Clients' own translators (ctime, distribute) set these with the ids of the user whose request caused it.
    if name.starts_with("trusted.") || name.starts_with("glusterfs.") || name == SET_CTIME_MDATA {
        return Ok(());
    }
    Err(Errno::EPERM)
}

pub(crate) fn kept_name(name: &str) -> &str {
    if name == XATTR_SELINUX { XATTR_SELINUX_KEPT } else { name }
}

/// Whether this host labels files itself. If it does not, a stored `security.selinux` is a client's label, written by a
/// brick that did not keep labels under [`XATTR_SELINUX_KEPT`].
fn labels_files() -> bool {
    static LABELS: LazyLock<bool> = LazyLock::new(|| Path::new("/sys/fs/selinux/enforce").exists());
    *LABELS
}

/// XFS lists each ACL a second time, in its own format. On another file system a copy of that would be an ordinary
/// xattr, and its removal on XFS removes the ACL. `list-xattr` still has it: the heal of 557c114 would remove it from
/// an older brick's copy if this one lacked it.
fn is_acl_of_xfs(name: &[u8]) -> bool {
    matches!(name, b"trusted.SGI_ACL_FILE" | b"trusted.SGI_ACL_DEFAULT")
}

/// Keys that only the brick itself writes, or whose value it keeps in memory.
pub(crate) fn is_brick_key(key: &str) -> bool {
    is_own_key(key) || key == XATTR_MDATA || key.starts_with(XATTR_GFID2PATH_PREFIX)
}

/// Keys that only the brick itself writes.
fn is_own_key(key: &str) -> bool {
    matches!(key, XATTR_GFID | XATTR_VOLUME_ID)
}

/// Whether a client may see this xattr. The gfid2path notes are the brick's own, and times are sent as attributes.
fn is_visible(ctx: &Context, key: &str) -> bool {
    !key.starts_with(XATTR_GFID2PATH_PREFIX) && (key != XATTR_MDATA || ctx.pid.is_internal())
}

/// Values of SETXATTR are raw; text has no NUL added, because setfattr(1) of a plain string arrives so too.
fn stored_value_of_set(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::Str(text) => Some(text.to_vec()),
        other => stored_value(other),
    }
}

fn acl_of_text(value: &Value) -> Result<Vec<u8>> {
    value.as_str().and_then(acl_text::from_text).ok_or(Errno::EINVAL)
}

/// An access ACL also sets the mode. A link file keeps its own, or clients would take it for the file.
fn set_access_acl(loc: Loc<'_>, acl: &[u8]) -> Result<()> {
    let of_link = is_linkto(&loc.stat()?, loc)?.then(|| linkto::acl_of_link(acl));
    xattr_room::set(loc, XATTR_ACL_ACCESS.as_bytes(), of_link.as_deref().unwrap_or(acl), SetMode::Any)
}

fn with_iatts(pre: &Iatt, post: &Iatt) -> Dict {
    let value = |iatt: &Iatt| Value::Iatt(Box::new(*iatt));
    let [dht, virt] = POSTSTAT_KEYS;
    Dict::new().with(dht, value(post)).with(PRESTAT_KEY, value(pre)).with(virt, value(post))
}
