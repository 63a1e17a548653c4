//! Names in directories: lookup, create, link, rename, remove and list.

use bytes::Bytes;
use mortar_logic::distribute::linkto::{self, Phase};
use mortar_types::fop::{
    ChangeReply, CreateReply, Dirent, DirentPlus, EntryReply, LookupReply, ReaddirReply, ReaddirpReply, RenameReply,
};
use mortar_types::open_flags::O_EXCL;
use mortar_types::{Dict, DoneAlong, Errno, FileType, Gfid, Iatt, Reply, Timespec, keys};

use super::DiskState;
use super::fops::at;
use super::tree::Node;

/// The bytes that a directory entry takes in a reply besides its name, as in `mortar_brick::store`.
const ENTRY_BYTES: usize = 32;
const ENTRY_PLUS_BYTES: usize = 200;

impl DiskState {
    pub(super) fn lookup(&self, gfid: Gfid, parent: Gfid, name: &Bytes, xdata: Option<&Dict>) -> Result<Reply, Errno> {
        if name.is_empty() {
            let finds_unlinked = xdata.is_some_and(|xdata| xdata.contains(keys::UNLINKED_LOOKUP));
            let node = self.tree.get(gfid).ok().filter(|node| node.nlink > 0 || finds_unlinked).ok_or(Errno::ENOENT)?;
            let xdata = Some(self.answers(node, xdata));
            return Ok(LookupReply { stat: node.iatt(), postparent: Iatt::default(), xdata }.into());
        }
        if let Some(dir) = self.virtual_of(parent) {
            let gfid = self.virtual_lookup(dir, name)?;
            let stat = Node::new(gfid, FileType::Regular.mode_bits()).iatt();
            return Ok(LookupReply { stat, postparent: Iatt::default(), xdata: None }.into());
        }
        let node = self.tree.get(self.tree.child(parent, name)?)?;
        let (stat, postparent) = (node.iatt(), self.tree.dir(parent)?.iatt());
        Ok(LookupReply { stat, postparent, xdata: Some(self.answers(node, xdata)) }.into())
    }

    pub(super) fn create(
        &mut self,
        parent: Gfid,
        name: &Bytes,
        flags: u32,
        mode: u32,
        xdata: Option<&Dict>,
        time: Timespec,
    ) -> Result<Reply, Errno> {
        let preparent = self.tree.dir(parent)?.iatt();
        let gfid = match self.tree.child(parent, name) {
            Ok(_) if flags & O_EXCL != 0 => return Err(Errno::EEXIST),
            Ok(gfid) => gfid,
            Err(_) => self.new_node(parent, name, xdata, time, |gfid| {
                Node::new(gfid, FileType::Regular.mode_bits() | (mode & 0o7777))
            })?,
        };
        let fd = self.open(gfid, flags)?;
        let (stat, postparent) = (self.tree.get(gfid)?.iatt(), self.tree.dir(parent)?.iatt());
        Ok(CreateReply { fd, stat, preparent, postparent, done: DoneAlong::NOTHING, xdata: None }.into())
    }

    fn new_node(
        &mut self,
        parent: Gfid,
        name: &Bytes,
        xdata: Option<&Dict>,
        time: Timespec,
        node: impl FnOnce(Gfid) -> Node,
    ) -> Result<Gfid, Errno> {
        let gfid = xdata.and_then(|xdata| xdata.get_gfid(keys::GFID_REQ)).ok_or(Errno::EINVAL)?;
        let mut node = node(gfid);
        (node.atime, node.mtime, node.ctime) = (time, time, time);
        if let Some(dir) = self.tree.dir(parent).ok().filter(|dir| dir.mode & 0o2000 != 0) {
            node.gid = dir.gid;
        }
        Self::bear(&mut node, xdata);
        self.remember();
        self.make_room(gfid);
        self.tree.insert(parent, name, node)?;
        self.touch_dir(parent, time)?;
        Ok(gfid)
    }

    pub(super) fn make(
        &mut self,
        parent: Gfid,
        name: &Bytes,
        xdata: Option<&Dict>,
        time: Timespec,
        node: impl FnOnce(Gfid) -> Node,
    ) -> Result<Reply, Errno> {
        let preparent = self.tree.dir(parent)?.iatt();
        let gfid = self.new_node(parent, name, xdata, time, node)?;
        let (stat, postparent) = (self.tree.get(gfid)?.iatt(), self.tree.dir(parent)?.iatt());
        Ok(EntryReply { stat, preparent, postparent, xdata: None }.into())
    }

    /// Adds a name to a file. This also works for an unlinked open file, which a heal restores by an internal MKNOD.
    pub(super) fn link(&mut self, gfid: Gfid, parent: Gfid, name: &Bytes, time: Timespec) -> Result<Reply, Errno> {
        let preparent = self.tree.dir(parent)?.iatt();
        self.remember();
        self.tree.link(gfid, parent, name)?;
        self.tree.get_mut(gfid)?.ctime = time;
        let postparent = self.touch_dir(parent, time)?;
        Ok(EntryReply { stat: self.tree.get(gfid)?.iatt(), preparent, postparent, xdata: None }.into())
    }

    pub(super) fn remove(
        &mut self,
        parent: Gfid,
        name: &Bytes,
        dir: bool,
        tree: bool,
        time: Timespec,
    ) -> Result<Reply, Errno> {
        if let Some(of) = self.virtual_of(parent) {
            self.virtual_remove(of, name)?;
            return Ok(ChangeReply { pre: Iatt::default(), post: Iatt::default(), xdata: None }.into());
        }
        let pre = self.tree.dir(parent)?.iatt();
        self.remember();
        let gone = self.tree.remove(parent, name, dir, tree)?;
        self.forget(&gone);
        let post = self.touch_dir(parent, time)?;
        Ok(ChangeReply { pre, post, xdata: None }.into())
    }

    pub(super) fn rename(
        &mut self,
        old: (Gfid, &Bytes),
        new: (Gfid, &Bytes),
        xdata: Option<&Dict>,
        time: Timespec,
    ) -> Result<Reply, Errno> {
        let preoldparent = self.tree.dir(old.0)?.iatt();
        let prenewparent = self.tree.dir(new.0)?.iatt();
        self.check_inode(old.0, old.1, xdata)?;
        self.remember();
        let replaced = self.tree.child(new.0, new.1);
        let replaced = replaced.and_then(|gfid| self.tree.get(gfid).cloned());
        let (gfid, gone) = self.tree.rename(old, new)?;
        self.forget(&gone);
        self.tree.get_mut(gfid)?.ctime = time;
        let postoldparent = self.touch_dir(old.0, time)?;
        let postnewparent = self.touch_dir(new.0, time)?;
        let stat = self.tree.get(gfid)?.iatt();
        let reply = RenameReply { stat, preoldparent, postoldparent, prenewparent, postnewparent, xdata: None };
        let mut reply = reply.into();
        if let Ok(replaced) = replaced {
            Self::tell_names(&replaced, xdata, &mut reply);
        }
        Ok(reply)
    }

    fn touch_dir(&mut self, gfid: Gfid, time: Timespec) -> Result<Iatt, Errno> {
        let node = self.tree.get_mut(gfid)?;
        (node.mtime, node.ctime) = (time, time);
        Ok(node.iatt())
    }

    pub(super) fn readdir(&self, gfid: Gfid, offset: u64, size: u32) -> Result<Reply, Errno> {
        let (entries, eof) = self.list(gfid, offset, size, ENTRY_BYTES)?;
        let entries = entries.into_iter().map(|(entry, _)| entry).collect();
        Ok(ReaddirReply { entries, eof, xdata: None }.into())
    }

    pub(super) fn readdirp(&self, gfid: Gfid, offset: u64, size: u32, xdata: Option<&Dict>) -> Result<Reply, Errno> {
        // Only distribute, shard and a full heal need xattrs in a listing.
        let asking = [keys::XATTR_DHT_LINKTO, keys::XATTR_SHARD_FILE_SIZE, keys::LIST_XATTR];
        let xdata = xdata.filter(|xdata| asking.iter().any(|key| xdata.contains(key)));
        let answers = |stat: &Iatt| {
            let mut answers = self.answers(self.tree.get(stat.gfid).ok()?, xdata);
            // Like Mortar's bricks, leave out the linkto xattr of a file that is not being migrated.
            if linkto::phase(stat) == Phase::Resting && !xdata?.contains(keys::LIST_XATTR) {
                answers.remove(keys::XATTR_DHT_LINKTO);
            }
            Some(answers)
        };
        let (entries, eof) = self.list(gfid, offset, size, ENTRY_PLUS_BYTES)?;
        let entries = entries.into_iter().map(|(entry, stat)| {
            let xdata = xdata.and_then(|_| answers(&stat));
            DirentPlus { entry, stat, xdata }
        });
        Ok(ReaddirpReply { entries: entries.collect(), eof, xdata: None }.into())
    }

    /// Entries that `size` bytes have room for, each of `entry_bytes` and its name, and whether they are the last ones.
    fn list(
        &self,
        gfid: Gfid,
        offset: u64,
        size: u32,
        entry_bytes: usize,
    ) -> Result<(Vec<(Dirent, Iatt)>, bool), Errno> {
        let named: Vec<(Bytes, Option<&Node>)> = match self.virtual_of(gfid) {
            Some(dir) => self.virtual_names(dir).into_iter().map(|name| (name, None)).collect(),
            None => {
                let entries = &self.tree.dir(gfid)?.entries;
                entries.iter().map(|(name, gfid)| (name.clone(), self.tree.get(*gfid).ok())).collect()
            }
        };
        let entry = |(place, (name, node)): (usize, (Bytes, Option<&Node>))| {
            let stat = node.map(Node::iatt).unwrap_or_default();
            let kind = stat.file_type().map_or(0, FileType::dirent_type);
            (Dirent { ino: stat.ino, offset: place as u64 + 1, kind, name }, stat)
        };
        let mut room = size as usize;
        let fits = |(_, (name, _)): &(usize, (Bytes, Option<&Node>))| {
            let left = room.checked_sub(entry_bytes + name.len());
            room = left.unwrap_or(0);
            left.is_some()
        };
        let count = named.len();
        let page: Vec<_> = named.into_iter().enumerate().skip(at(offset)).take_while(fits).map(entry).collect();
        let eof = at(offset).saturating_add(page.len()) >= count;
        Ok((page, eof))
    }
}
