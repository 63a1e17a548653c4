//! Extended attributes: which names are the application's, which are the file system's own, and sizes.

use bytes::Bytes;
use mortar_types::fop::{Fgetxattr, Fremovexattr, Fsetxattr, Getxattr, Removexattr, Setxattr};
use mortar_types::{Context, Dict, Errno, Value, key, keys};

use super::callers::is_root;
use super::config::Config;
use super::inodes::Inode;
use super::response::{Response, Result};
use super::volume::Call;
use crate::kernel::reply::{Answer, Body};

/// Commands to a brick's lock table, given by asking for an xattr.
const CLEAR_LOCKS_PREFIX: &str = "glusterfs.clrlk.";

/// GlusterFS's client moves a file when this is set. Storing it would tell a script that the file has moved.
const MIGRATE_DATA: &str = "trusted.distribute.migrate-data";

/// Names whose change by hand would break the volume (`posix-helpers.c`, `afr-inode-write.c`, `dht-common.c`).
const GUARDED_PREFIXES: [&str; 6] = [
    "trusted.gfid",
    "trusted.afr.",
    "trusted.mortar.",
    keys::XATTR_VOLUME_ID,
    "trusted.glusterfs.dht",
    "trusted.glusterfs.mdata",
];

/// What the mount serves beside the xattrs of applications.
#[derive(Clone, Copy, Debug)]
pub(super) struct Served {
    acl: bool,
    selinux: bool,
}

impl From<&Config> for Served {
    fn from(config: &Config) -> Self {
        Self { acl: config.acl, selinux: config.selinux }
    }
}

impl Served {
    /// Refuses what the mount does not serve, without asking the volume: the kernel often asks for labels and ACLs.
    fn gettable(self, key: &str, is_root: bool) -> Result<()> {
        match key {
            // Bricks of GlusterFS let any user who may read the file clear other users' locks.
            _ if !is_root && key.starts_with(CLEAR_LOCKS_PREFIX) => Err(Errno::EPERM),
            keys::XATTR_ACL_ACCESS | keys::XATTR_ACL_DEFAULT if !self.acl => Err(Errno::EOPNOTSUPP),
            keys::XATTR_SELINUX if !self.selinux => Err(Errno::ENODATA),
            _ => Ok(()),
        }
    }

    fn settable(self, key: &str) -> Result<()> {
        match key {
            keys::XATTR_ACL_ACCESS | keys::XATTR_ACL_DEFAULT if !self.acl => Err(Errno::EOPNOTSUPP),
            keys::XATTR_SELINUX if !self.selinux => Err(Errno::EOPNOTSUPP),
            MIGRATE_DATA => Err(Errno::EOPNOTSUPP),
            _ if GUARDED_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) => Err(Errno::EPERM),
            _ => Ok(()),
        }
    }

    fn listed(self, key: &str, is_root: bool) -> bool {
        match key {
            keys::XATTR_ACL_ACCESS | keys::XATTR_ACL_DEFAULT => self.acl,
            keys::XATTR_SELINUX => self.selinux,
            _ if keys::XATTR_HIDDEN_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) => false,
            _ => is_root || !key.starts_with("trusted."),
        }
    }
}

/// The xattrs of an inode.
pub(super) struct Xattrs<'a> {
    pub(super) call: Call<'a>,
    pub(super) inode: Inode<'a>,
    pub(super) served: Served,
}

impl Xattrs<'_> {
    pub(super) async fn set(&self, flags: u32, name: &Bytes, value: Bytes) -> Result<Response> {
        let (key, gfid) = (key::of_bytes(name), self.inode.gfid);
        self.served.settable(&key)?;
        let dict = Some(Dict::new().with(key.into_owned(), Value::Ptr(value)));
        let request = Setxattr { gfid, flags, dict: dict.clone(), xdata: None };
        if let Err(errno) = self.call.ask(request).await {
            let fd = self.inode.open_file(errno)?.fd;
            self.call.ask(Fsetxattr { gfid, fd, flags, dict, xdata: None }).await?;
        }
        self.recall_listing();
        Ok(Response::empty())
    }

    pub(super) async fn get(&self, name: &Bytes, size: u32) -> Result<Response> {
        let key = &*key::of_bytes(name);
        self.served.gettable(key, is_root(self.call.ctx))?;
        // Before the first write the kernel asks whether there are capabilities to remove. A brick's kernel or
        // `shard` removes them, and a file that is open for writing cannot be executed.
        if key == keys::XATTR_CAPABILITY && size == 0 && self.inode.any_open().is_some_and(|file| file.writes) {
            return Err(Errno::ENODATA);
        }
        let dict = self.fetch(Some(name.clone())).await?;
        let value = dict.as_ref().and_then(|dict| dict.get_bytes(key)).ok_or(Errno::ENODATA)?;
        sized(value.clone(), size)
    }

    pub(super) async fn list(&self, size: u32) -> Result<Response> {
        let dict = self.fetch(None).await?.unwrap_or_default();
        let mut names = Vec::new();
        for key in dict.keys().map(|key| if key == keys::XATTR_SELINUX_KEPT { keys::XATTR_SELINUX } else { key }) {
            if !self.served.listed(key, is_root(self.call.ctx)) {
                continue;
            }
            names.extend_from_slice(&key::to_bytes(key));
            names.push(0);
        }
        sized(Bytes::from(names), size)
    }

    pub(super) async fn remove(&self, name: Bytes) -> Result<Response> {
        self.served.settable(&key::of_bytes(&name))?;
        let (gfid, root) = (self.inode.gfid, Context { pid: self.call.ctx.pid, ..Context::default() });
        // The kernel has checked the caller. It also removes capabilities for one who truncates a file and does not own it.
        let call = if name == keys::XATTR_CAPABILITY { self.call.asked_by(&root) } else { self.call };
        let request = Removexattr { gfid, name: name.clone(), xdata: None };
        if let Err(errno) = call.ask(request).await {
            let fd = self.inode.open_file(errno)?.fd;
            call.ask(Fremovexattr { gfid, fd, name, xdata: None }).await?;
        }
        self.recall_listing();
        Ok(Response::empty())
    }

    async fn fetch(&self, name: Option<Bytes>) -> Result<Option<Dict>> {
        let gfid = self.inode.gfid;
        match self.call.ask(Getxattr { gfid, name: name.clone(), xdata: None }).await {
            Ok(reply) => Ok(reply.dict),
            Err(errno) => {
                let fd = self.inode.open_file(errno)?.fd;
                Ok(self.call.ask(Fgetxattr { gfid, fd, name, xdata: None }).await?.dict)
            }
        }
    }

    /// Invalidates the cached listing: the xattr may be an ACL that changes which users can list the directory.
    fn recall_listing(&self) {
        self.inode.known.nodes.recall_listing(self.inode.node);
    }
}

/// The answer for a value and a caller's buffer of `size` bytes. A size of 0 asks for the value's length.
fn sized(value: Bytes, size: u32) -> Result<Response> {
    let length = u32::try_from(value.len()).map_err(|_| Errno::E2BIG)?;
    match size {
        0 => Ok(Response::body(Body::size(length))),
        _ if length > size => Err(Errno::ERANGE),
        _ => Ok(Response::answer(Answer::Data(value))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_without_room_is_erange_and_size_zero_asks() {
        let value = || Bytes::from_static(b"abc");
        assert_eq!(sized(value(), 2).unwrap_err(), Errno::ERANGE);
        assert_eq!(sized(value(), 0).unwrap(), Response::body(Body::size(3)));
        assert_eq!(sized(value(), 3).unwrap(), Response::answer(Answer::Data(value())));
    }

    #[test]
    fn acls_and_labels_are_there_only_where_they_are_served() {
        let (all, none) = (Served { acl: true, selinux: true }, Served { acl: false, selinux: false });
        for key in [keys::XATTR_ACL_ACCESS, keys::XATTR_ACL_DEFAULT, keys::XATTR_SELINUX] {
            assert_eq!((all.gettable(key, false), all.settable(key), all.listed(key, false)), (Ok(()), Ok(()), true));
            assert_eq!(none.settable(key), Err(Errno::EOPNOTSUPP));
            assert!(!none.listed(key, true));
        }
        assert_eq!(none.gettable(keys::XATTR_ACL_ACCESS, true), Err(Errno::EOPNOTSUPP));
        assert_eq!(none.gettable(keys::XATTR_SELINUX, true), Err(Errno::ENODATA));
    }

    #[test]
    fn what_the_file_system_keeps_in_xattrs_is_neither_set_nor_shown() {
        let served = Served { acl: false, selinux: false };
        for key in ["trusted.gfid", "trusted.afr.dirty", "trusted.mortar.x"] {
            assert_eq!((served.settable(key), served.listed(key, true)), (Err(Errno::EPERM), false));
        }
        assert_eq!([served.listed("trusted.own", true), served.listed("trusted.own", false)], [true, false]);
        assert!(served.settable("user.own").is_ok() && served.listed("user.own", false));
    }

    #[test]
    fn only_root_clears_locks() {
        let served = Served { acl: false, selinux: false };
        assert_eq!(served.gettable("glusterfs.clrlk.tposix", false), Err(Errno::EPERM));
        assert!(served.gettable("glusterfs.clrlk.tposix", true).is_ok());
    }
}
