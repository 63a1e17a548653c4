//! What distribute needs of a brick beyond plain fops: guards on creations and removals, xattrs that a new entry is
//! created with, and replacing link files.

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::{Dict, Errno, Failure, Gfid, Reply, Request, Value, keys};

use super::DiskState;
use super::tree::Node;

/// Guards of an unlink (`dht-common.h`).
const UNLINK_ONLY_IF_LINKTO: &str = "unlink-only-if-dht-linkto-file";
const DONT_UNLINK_FOR_OPEN_FD: &str = "dont-unlink-for-open-fd";

/// All paths of an inode (`GFID2PATH_VIRT_XATTR_KEY`).
pub(super) const PATHS: &str = "glusterfs.gfidtopath";

fn asked(xdata: Option<&Dict>, key: &str) -> bool {
    xdata.and_then(|xdata| xdata.get(key)).is_some_and(|value| value.as_i64() != Some(0))
}

impl Node {
    fn is_link_file(&self) -> bool {
        linkto::may_be_link(&self.iatt()) && self.xattrs.contains_key(keys::XATTR_DHT_LINKTO)
    }
}

impl DiskState {
    /// A new entry is refused when its parent's layout is not what the client thinks it is.
    pub(super) fn check_parent_layout(&self, request: &Request) -> Result<(), Failure> {
        let parent = match request {
            Request::Create(r) => r.parent,
            Request::Mknod(r) => r.parent,
            Request::Mkdir(r) => r.parent,
            Request::Symlink(r) => r.parent,
            _ => return Ok(()),
        };
        let Some(xdata) = request.xdata() else { return Ok(()) };
        let Some(key) = xdata.get_str(keys::PREOP_PARENT_KEY) else { return Ok(()) };
        let Some(expected) = xdata.get_bytes(key) else { return Ok(()) };
        match self.tree.get(parent)?.xattrs.get(key) {
            Some(found) if found == expected => Ok(()),
            Some(_) => {
                let xdata = Some(Dict::new().with(keys::PREOP_CHECK_FAILED, Value::Int(1)));
                Err(Failure { errno: Errno::EIO, xdata })
            }
            None => Err(Errno::ENODATA.into()),
        }
    }

    /// Stores the keys of distribute and shard that a request gives its new entry.
    pub(super) fn bear(node: &mut Node, xdata: Option<&Dict>) {
        let Some(xdata) = xdata else { return };
        let guard = xdata.get_str(keys::PREOP_PARENT_KEY);
        let is_stored = |key: &str| {
            key.starts_with(keys::XATTR_DHT)
                || [keys::XATTR_SHARD_BLOCK_SIZE, keys::XATTR_SHARD_FILE_SIZE].contains(&key)
        };
        for (key, value) in xdata.iter().filter(|(key, _)| is_stored(key) && Some(*key) != guard) {
            if let Some(bytes) = value.as_bytes() {
                node.xattrs.insert(key.to_owned(), bytes.clone());
            }
        }
    }

    /// The gfid of an existing file, if `xdata` is that of an internal MKNOD for it. Such a MKNOD adds a name to the
    /// file.
    pub(super) fn is_second_name(&self, xdata: Option<&Dict>) -> Option<Gfid> {
        let xdata = xdata.filter(|xdata| xdata.contains(keys::INTERNAL_FOP))?;
        let gfid = xdata.get_gfid(keys::GFID_REQ)?;
        self.tree.is_file(gfid).then_some(gfid)
    }

    /// See [`keys::ONLY_INODE`].
    pub(super) fn check_inode(&self, parent: Gfid, name: &Bytes, xdata: Option<&Dict>) -> Result<(), Errno> {
        match xdata.and_then(|xdata| xdata.get_gfid(keys::ONLY_INODE)) {
            Some(meant) if self.tree.child(parent, name)? != meant => Err(Errno::EBUSY),
            _ => Ok(()),
        }
    }

    pub(super) fn check_unlink(&self, parent: Gfid, name: &Bytes, xdata: Option<&Dict>) -> Result<(), Errno> {
        self.check_inode(parent, name, xdata)?;
        let (only_link, only_closed) = (asked(xdata, UNLINK_ONLY_IF_LINKTO), asked(xdata, DONT_UNLINK_FOR_OPEN_FD));
        let only_spare = asked(xdata, keys::KEEP_LAST_NAME);
        if !only_link && !only_closed && !only_spare {
            return Ok(());
        }
        let gfid = self.tree.child(parent, name)?;
        let victim = self.tree.get(gfid)?;
        let is_refused = only_closed && self.open_count(gfid) > 0
            || only_link && !victim.is_link_file()
            || only_spare && victim.nlink <= 1;
        if is_refused { Err(Errno::EBUSY) } else { Ok(()) }
    }

    /// All paths of a file, joined by colons; `None` for a directory.
    pub(super) fn paths_of(&self, gfid: Gfid) -> Option<String> {
        self.tree.get(gfid).ok().filter(|node| !node.is_dir())?;
        let names = self.tree.nodes.iter().flat_map(|(dir, node)| node.entries.iter().map(move |entry| (dir, entry)));
        let paths = names.filter(|(_, (_, named))| **named == gfid).filter_map(|(dir, (name, _))| {
            let dir = self.tree.path(*dir)?;
            Some(format!("{}/{}", dir.trim_end_matches('/'), String::from_utf8_lossy(name)))
        });
        Some(paths.collect::<Vec<_>>().join(":"))
    }

    pub(super) fn open_count(&self, gfid: Gfid) -> u64 {
        self.fds.values().filter(|open| open.gfid == gfid).count() as u64
    }

    /// Removes a link file at this name, if `xdata` asks to replace it.
    pub(super) fn give_way(&mut self, parent: Gfid, name: &Bytes, xdata: Option<&Dict>) -> Result<(), Errno> {
        if xdata.is_some_and(|xdata| xdata.contains(keys::FORCE_REPLACE))
            && let Ok(gfid) = self.tree.child(parent, name)
            && self.tree.get(gfid)?.is_link_file()
        {
            let gone = self.tree.remove(parent, name, false, false)?;
            self.forget(&gone);
        }
        Ok(())
    }

    /// Frees `gfid` for a new file if it belongs to an unlinked open file. That file and its fds move to a random gfid.
    pub(super) fn make_room(&mut self, gfid: Gfid) {
        self.held.remove(&gfid);
        self.forget(&[gfid]);
        if self.tree.get(gfid).is_ok_and(|node| node.nlink == 0)
            && let Some(node) = self.tree.nodes.remove(&gfid)
        {
            let aside = self.rng.gfid();
            self.tree.nodes.insert(aside, node);
            for open in self.fds.values_mut().filter(|open| open.gfid == gfid) {
                open.gfid = aside;
            }
        }
    }

    /// Adds the attributes of `node` to a reply that has none of its own.
    pub(super) fn tell_iatt(node: &Node, xdata: Option<&Dict>, reply: &mut Reply) {
        if asked(xdata, keys::IATT_IN_XATTR) {
            let iatt = Value::Iatt(Box::new(node.iatt()));
            reply.xdata_mut().get_or_insert_default().set(keys::IATT_IN_XATTR, iatt);
        }
    }

    /// Adds how many names a file had before one was taken away.
    pub(super) fn tell_names(node: &Node, xdata: Option<&Dict>, reply: &mut Reply) {
        if !node.is_dir() && xdata.is_some_and(|xdata| xdata.contains(keys::GET_LINK_COUNT)) {
            let names = Value::Uint(node.nlink.into());
            reply.xdata_mut().get_or_insert_default().set(keys::GET_LINK_COUNT, names);
        }
    }
}
