//! GETXATTR of names that are questions rather than stored xattrs.
//!
//! Source: GlusterFS `posix-inode-fd-ops.c: posix_getxattr`, `index.c: index_getxattr`.

use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt;

use mortar_sys::{Loc, Result, at, dirents};
use mortar_types::fop::DictReply;
use mortar_types::keys::{
    FILLING, INODE_OF_NUMBER, NODE_UUID, OPEN_FD_COUNT, PARENT, PATHINFO, XATTR_ACL_ACCESS, XATTR_ACL_DEFAULT,
    XATTROP_DIRTY_GFID, XATTROP_ENTRY_CHANGES_GFID, XATTROP_INDEX_COUNT, XATTROP_INDEX_GFID,
};
use mortar_types::{Dict, Errno, FileType, Gfid, Value};

use crate::index::Index;
use crate::store::fops::former_contents::Aside;
use crate::tree::Tree;
use crate::tree::acl_text;
use crate::tree::fds::VirtualDir;
use crate::tree::handle_path::{HandlePath, parse_gfid};
use crate::tree::inode::Inode;

const REAL_FILENAME_PREFIX: &str = "glusterfs.get_real_filename:";

/// Answers xattrs that are not stored.
pub(crate) struct VirtualXattrs<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) index: &'a Index,
    pub(crate) aside: &'a Aside,
}

impl VirtualXattrs<'_> {
    /// The value of a virtual xattr; `None` if the name is not a virtual one.
    pub(crate) fn get(&self, inode: &Inode, loc: Loc<'_>, name: &str) -> Result<Option<DictReply>> {
        let gfid = inode.gfid;
        let value = match name {
            PATHINFO | "glusterfs.pathinfo" => Value::Str(self.pathinfo(gfid, loc)?.into()),
            NODE_UUID => Value::str(self.tree.settings.get().node_uuid.ok_or(Errno::ENODATA)?.to_string()),
            "trusted.glusterfs.list-node-uuids" => {
                Value::str(self.tree.settings.get().node_uuid.ok_or(Errno::ENODATA)?.to_string())
            }
            "glusterfs.gfid" => Value::ptr(gfid.0.to_vec()),
            "glusterfs.gfid.string" => Value::str(gfid.to_string()),
            "glusterfs.gfidtopath" | "glusterfs.gfid2path" => {
                Value::Str(self.tree.notes().joined_paths(gfid, loc)?.into())
            }
            "glusterfs.ancestry.path" => {
                let path = self.tree.notes().paths_of(gfid, loc)?.into_iter().next().ok_or(Errno::ENODATA)?;
                Value::Str(path.into())
            }
            OPEN_FD_COUNT => Value::Uint(inode.open_fds().into()),
            FILLING if self.aside.is_filling() => Value::str(self.aside.told.clone()),
            acl_text::ACCESS_KEY => acl_value(loc, XATTR_ACL_ACCESS)?,
            acl_text::DEFAULT_KEY => acl_value(loc, XATTR_ACL_DEFAULT)?,
            XATTROP_INDEX_GFID => return Ok(Some(self.virtual_gfid(VirtualDir::Pending, XATTROP_INDEX_GFID))),
            XATTROP_DIRTY_GFID => return Ok(Some(self.virtual_gfid(VirtualDir::Dirty, XATTROP_DIRTY_GFID))),
            XATTROP_ENTRY_CHANGES_GFID => {
                return Ok(Some(self.virtual_gfid(VirtualDir::EntryChanges, XATTROP_ENTRY_CHANGES_GFID)));
            }
            XATTROP_INDEX_COUNT => Value::Uint(self.index.pending_count()),
            PARENT if gfid.is_root() => Value::ptr(gfid.0.to_vec()),
            PARENT => Value::ptr(self.tree.dir_handle(gfid)?.parent.0.to_vec()),
            _ => match (name.strip_prefix(REAL_FILENAME_PREFIX), name.strip_prefix(INODE_OF_NUMBER)) {
                (Some(wanted), _) => Value::Str(real_filename(loc, wanted)?.into()),
                (_, Some(number)) => Value::ptr(self.inode_of_number(number)?.0.to_vec()),
                (None, None) => return Ok(None),
            },
        };
        let len = match &value {
            Value::Str(text) => text.len() + 1,
            other => other.as_bytes().map_or(0, bytes::Bytes::len),
        };
        let dict = Dict::new().with(name.to_owned(), value);
        Ok(Some(DictReply { len: u32::try_from(len).unwrap_or(u32::MAX), dict: Some(dict), xdata: None }))
    }

    /// The reply with the gfid of a virtual directory. Its op_ret is 0, as on GlusterFS 10.3, though the value has 16
    /// bytes.
    fn virtual_gfid(&self, dir: VirtualDir, key: &'static str) -> DictReply {
        let gfid = self.index.gfid_of(dir);
        DictReply { len: 0, dict: Some(Dict::new().with(key, Value::ptr(gfid.0.to_vec()))), xdata: None }
    }

    fn inode_of_number(&self, digits: &str) -> Result<Gfid> {
        let number = u64::from_str_radix(digits, 16).map_err(|_| Errno::EINVAL)?;
        let mut folder = Gfid::NULL;
        folder.0[..2].copy_from_slice(&number.to_be_bytes()[..2]);
        let missing = |errno| if errno == Errno::ENOENT { Errno::ENODATA } else { errno };
        let dir = at::open_dir(self.tree.root_fd(), HandlePath::new(folder).second_level()).map_err(missing)?;
        let mut found = None;
        dirents::list(dir.as_fd(), 0, |entry| {
            found = parse_gfid(&entry.name).filter(|gfid| gfid.number() == number);
            found.is_none()
        })?;
        found.ok_or(Errno::ENODATA)
    }

    /// `<POSIX(BRICK):HOST:REALPATH>`.
    fn pathinfo(&self, gfid: Gfid, loc: Loc<'_>) -> Result<Vec<u8>> {
        let options = self.tree.settings.get();
        let brick = options.root.as_os_str().as_bytes();
        let path = if gfid.is_root() {
            b"/".to_vec()
        } else {
            self.tree.notes().paths_of(gfid, loc)?.into_iter().next().unwrap_or_default()
        };
        let uuid = options.node_uuid.filter(|_| options.node_uuid_pathinfo);
        let host = uuid.map_or_else(|| options.hostname.clone(), |uuid| uuid.to_string());
        Ok([b"<POSIX(", brick, b"):", host.as_bytes(), b":", brick, &path[..], b">"].concat())
    }
}

fn acl_value(loc: Loc<'_>, name: &str) -> Result<Value> {
    if let Some(raw) = mortar_sys::xattr::get(loc, name.as_bytes())? {
        return acl_text::to_text(&raw).map(Value::str).ok_or(Errno::EIO);
    }
    // As acl_get_file(3) answers where nothing is stored: NFS-Ganesha takes an error for a broken file system.
    let mode = loc.stat()?.st_mode;
    match name {
        XATTR_ACL_ACCESS => Ok(Value::str(acl_text::of_mode(mode))),
        _ if FileType::from_mode(mode) == Some(FileType::Directory) => Ok(Value::str("")),
        _ => Err(Errno::EACCES),
    }
}

/// The name in a directory that is `wanted` but for upper and lower case: what Samba asks instead of listing itself.
fn real_filename(loc: Loc<'_>, wanted: &str) -> Result<Vec<u8>> {
    let Loc::Fd(dir) = loc else { return Err(Errno::ENOTDIR) };
    // Open the directory again: listing moves the descriptor's position.
    let dir = at::open_dir(dir, b".")?;
    let mut found = None;
    dirents::list(dir.as_fd(), 0, |entry| {
        if entry.name.eq_ignore_ascii_case(wanted.as_bytes()) {
            found = Some(entry.name);
        }
        found.is_none()
    })?;
    found.ok_or(Errno::ENODATA)
}
