//! What a fop changes and looks at (flags as `xlators/features/upcall/src/upcall.c` sends them).

use bytes::Bytes;
use mortar_logic::changes::Change;
use mortar_types::fop::setattr_valid;
use mortar_types::open_flags::O_TRUNC;
use mortar_types::{Dict, Gfid, Iatt, Recalled, Reply, Request, Value, keys};

use super::flags::{
    ACCUSED, EXPLICIT_LOOKUP, FORGET, MODE, NLINK, OWN, PARENT_TIMES, PERM, RENAME, SIZE, TIMES, XATTR, XATTR_REMOVED,
};
use super::memory::Interest;

/// A change of one inode.
pub(super) struct Effect {
    pub(super) gfid: Gfid,
    pub(super) flags: u32,
    /// The new attributes, empty when unknown: then the client drops its cached attributes.
    pub(super) stat: Iatt,
    /// Extended attributes that were set, or, with any value, removed.
    pub(super) xattrs: Option<Dict>,
    /// In a directory: the name that leads elsewhere now.
    pub(super) name: Option<Bytes>,
}

impl Effect {
    pub(super) fn new(gfid: Gfid, flags: u32) -> Self {
        Self { gfid, flags, stat: Iatt::default(), xattrs: None, name: None }
    }

    /// The interest that a client must have in the inode to be told of this change. A client that caches nothing of an
    /// inode still knows its names, its good copies and its permissions.
    pub(super) const fn concerns(&self) -> Interest {
        if self.flags & !(SIZE | TIMES | PARENT_TIMES) == 0 { Interest::Caches } else { Interest::Uses }
    }

    /// The interest that a client gives up when it is told of this change; `None` if it keeps its interest. Of a
    /// directory the client drops attributes, listing and the changed name. Other names are recalled with their inodes,
    /// and missing names stay cached unless the client `drops_missing`.
    pub(super) const fn ends(&self, drops_missing: bool) -> Option<Interest> {
        if self.flags & FORGET != 0 {
            Some(Interest::Uses)
        } else if self.flags & SIZE != 0 || self.stat.is_regular() || self.name.is_some() && drops_missing {
            Some(Interest::Caches)
        } else {
            None
        }
    }

    pub(super) fn recalled(&self) -> Recalled {
        Recalled { gfid: self.gfid, flags: self.flags, name: self.name.clone() }
    }
}

/// All effects of one fop; attributes are known only from its reply.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) changes: Vec<Effect>,
    pub(super) seen: Vec<Gfid>,
    /// The flags for the inode that only the reply names: one that was made, renamed or truncated.
    object_flags: u32,
}

impl Effects {
    pub(super) fn of(request: &Request, victim: Option<Gfid>) -> Self {
        use Request as R;
        let mut effects = Self::default();
        if let (mortar_types::Effect::Contents, Some(gfid)) = (request.effect(), request.gfid()) {
            effects.change(gfid, SIZE | TIMES);
            return effects;
        }
        let (made, removed_name) = request.made_and_removed();
        for (parent, name) in removed_name.into_iter().chain(made) {
            effects.names(parent, name);
        }
        if let (Some(_), Some(victim)) = (removed_name, victim) {
            effects.change(victim, NLINK | TIMES);
        }
        match request {
            R::Setattr(r) => effects.change(r.gfid, attribute_flags(r.valid)),
            R::Fsetattr(r) => effects.change(r.gfid, attribute_flags(r.valid)),
            R::Setxattr(r) => effects.xattrs(r.gfid, XATTR, r.dict.clone()),
            R::Fsetxattr(r) => effects.xattrs(r.gfid, XATTR, r.dict.clone()),
            R::Removexattr(r) => effects.xattrs(r.gfid, XATTR_REMOVED, removed(&r.name, r.xdata.as_ref())),
            R::Fremovexattr(r) => effects.xattrs(r.gfid, XATTR_REMOVED, removed(&r.name, r.xdata.as_ref())),
            // The new inode has its name before its owner, and may have been looked at in between.
            R::Mknod(_) | R::Mkdir(_) => effects.object_flags = OWN | MODE | PERM | TIMES,
            // The file may have been there, and have been truncated.
            R::Create(r) if r.flags & O_TRUNC != 0 => effects.object_flags = SIZE | TIMES,
            R::Link(r) => effects.change(r.gfid, NLINK | TIMES),
            // A heal catches up with a rename that mounts know already. They must not drop the inode's new name.
            R::Rename(r) if r.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::INTERNAL_FOP)) => {
                effects.object_flags = EXPLICIT_LOOKUP | TIMES;
            }
            R::Rename(_) => effects.object_flags = RENAME | TIMES,
            R::Xattrop(r) => effects.counters(r.gfid, r.dict.as_ref()),
            R::Fxattrop(r) => effects.counters(r.gfid, r.dict.as_ref()),
            other => effects.seen.extend(inode_of(other)),
        }
        effects
    }

    /// Fills in what the reply tells.
    pub(super) fn completed(mut self, reply: &Reply) -> Self {
        match reply {
            Reply::ChangeReply(reply) => self.fill(reply.post),
            Reply::WriteReply(reply) => self.fill(reply.post),
            Reply::CopyReply(reply) => self.fill(reply.post),
            Reply::LookupReply(reply) => self.seen.push(reply.stat.gfid),
            Reply::CreateReply(reply) => {
                self.fill(reply.postparent);
                self.seen.push(reply.stat.gfid);
                if self.object_flags != 0 {
                    self.changes.push(Effect { stat: reply.stat, ..Effect::new(reply.stat.gfid, self.object_flags) });
                }
            }
            Reply::EntryReply(reply) => {
                self.fill(reply.postparent);
                self.fill(reply.stat);
                self.seen.push(reply.stat.gfid);
                if self.object_flags != 0 {
                    self.changes.push(Effect { stat: reply.stat, ..Effect::new(reply.stat.gfid, self.object_flags) });
                }
            }
            Reply::RenameReply(reply) => {
                self.fill(reply.postoldparent);
                self.fill(reply.postnewparent);
                let flags = self.object_flags;
                self.changes.push(Effect { stat: reply.stat, ..Effect::new(reply.stat.gfid, flags) });
            }
            Reply::ReaddirpReply(reply) => {
                let listed = reply.entries.iter().filter(|entry| !matches!(&entry.entry.name[..], b"." | b".."));
                self.seen.extend(listed.map(|entry| entry.stat.gfid).filter(|gfid| !gfid.is_null()));
            }
            _ => {}
        }
        // The client that changes an inode gets its attributes in the reply and may cache them.
        let changed: Vec<Gfid> = self.changes.iter().map(|change| change.gfid).collect();
        self.seen.extend(changed);
        self.seen.retain(|gfid| !gfid.is_null());
        self
    }

    /// Replicate notes that a copy missed a change, or shard stores the size of a file. Readers must learn either before
    /// the change is answered.
    fn counters(&mut self, gfid: Gfid, counters: Option<&Dict>) {
        if counters.is_some_and(|counters| counters.contains(keys::XATTR_SHARD_FILE_SIZE)) {
            self.change(gfid, SIZE | TIMES);
        }
        let accuses = |(key, value): (&str, &Value)| {
            let counts = || value.as_bytes().is_some_and(|bytes| bytes.iter().any(|byte| *byte != 0));
            key.starts_with(keys::XATTR_AFR_PREFIX) && key != keys::XATTR_AFR_DIRTY && counts()
        };
        if counters.is_some_and(|counters| counters.iter().any(accuses)) {
            self.changes.push(Effect::new(gfid, ACCUSED));
        }
    }

    /// The changes, in the form by which concurrent lookups and listings check whether their replies are stale.
    pub(super) fn notes(&self) -> impl Iterator<Item = Change> {
        self.changes.iter().map(|change| Change {
            inodes: [Some(change.gfid), None, None],
            names: [change.name.clone().map(|name| (change.gfid, name)), None],
            links: false,
        })
    }

    fn change(&mut self, gfid: Gfid, flags: u32) {
        self.changes.push(Effect::new(gfid, flags));
    }

    fn xattrs(&mut self, gfid: Gfid, flags: u32, xattrs: Option<Dict>) {
        self.changes.push(Effect { xattrs, ..Effect::new(gfid, flags | TIMES) });
    }

    fn names(&mut self, parent: Gfid, name: &Bytes) {
        let effect = Effect::new(parent, PARENT_TIMES | TIMES);
        self.changes.push(Effect { name: Some(name.clone()), ..effect });
    }

    fn fill(&mut self, stat: Iatt) {
        for change in self.changes.iter_mut().filter(|change| change.gfid == stat.gfid) {
            change.stat = stat;
        }
    }
}

fn attribute_flags(valid: i32) -> u32 {
    let mut flags = TIMES;
    if valid & setattr_valid::MODE != 0 {
        flags |= MODE | PERM;
    }
    if valid & (setattr_valid::UID | setattr_valid::GID) != 0 {
        flags |= OWN;
    }
    if valid & setattr_valid::SIZE != 0 {
        flags |= SIZE;
    }
    flags
}

/// The xattrs that a REMOVEXATTR removes: `name`, or all keys of xdata if `name` is empty.
fn removed(name: &[u8], xdata: Option<&Dict>) -> Option<Dict> {
    if name.is_empty() {
        return xdata.cloned();
    }
    Some(Dict::new().with(mortar_types::key::of_bytes(name).into_owned(), Value::str("")))
}

/// The inode that a fop without changes looks at.
fn inode_of(request: &Request) -> Option<Gfid> {
    use Request as R;
    Some(match request {
        R::Lookup(r)
            if !r.name.is_empty() && r.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::UNCACHED_NAME)) =>
        {
            return None;
        }
        // A cached name is valid as long as the promise on its directory.
        R::Lookup(r) if !r.name.is_empty() => r.parent,
        R::Lookup(r) => r.gfid,
        R::Stat(r) => r.gfid,
        R::Fstat(r) => r.gfid,
        R::Readlink(r) => r.gfid,
        R::Open(r) => r.gfid,
        R::Opendir(r) => r.gfid,
        R::Read(r) => r.gfid,
        R::Readdir(r) => r.gfid,
        R::Readdirp(r) => r.gfid,
        R::Getxattr(r) => r.gfid,
        R::Fgetxattr(r) => r.gfid,
        R::Seek(r) => r.gfid,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mortar_types::Fd;
    use mortar_types::fop::{AckReply, ChangeReply, Removexattr, Unlink, Write, WriteReply, Xattrop, XattropOp};

    use super::*;

    const FILE: Gfid = Gfid([7; 16]);
    const DIRECTORY: Gfid = Gfid([8; 16]);

    fn stat(gfid: Gfid) -> Iatt {
        Iatt { gfid, size: 5, ..Iatt::default() }
    }

    fn summary(effects: &Effects) -> Vec<(Gfid, u32, u64)> {
        effects.changes.iter().map(|change| (change.gfid, change.flags, change.stat.size)).collect()
    }

    #[test]
    fn a_write_changes_size_and_times_and_its_caller_has_seen_them() {
        let data = Bytes::from_static(b"hello");
        let request = Write::new(FILE, Fd(1), 0, data).into();
        let reply = WriteReply { written: 5, pre: stat(FILE), post: stat(FILE), is_synced: false, xdata: None }.into();
        let effects = Effects::of(&request, None).completed(&reply);
        assert_eq!(summary(&effects), [(FILE, SIZE | TIMES, 5)]);
        assert_eq!(effects.seen, [FILE]);
    }

    #[test]
    fn an_unlink_changes_the_parent_and_the_victim() {
        let name = Bytes::from_static(b"a");
        let request = Unlink { parent: DIRECTORY, name, flags: 0, xdata: None }.into();
        let reply = ChangeReply { pre: stat(DIRECTORY), post: stat(DIRECTORY), xdata: None }.into();
        let effects = Effects::of(&request, Some(FILE)).completed(&reply);
        assert_eq!(summary(&effects), [(DIRECTORY, PARENT_TIMES | TIMES, 5), (FILE, NLINK | TIMES, 0)]);
    }

    #[test]
    fn the_size_of_a_sharded_file_is_recalled_like_a_write() {
        let xattrop = |key: &'static str| {
            let dict = Some(Dict::new().with(key, Value::ptr(vec![0; 32])));
            summary(&Effects::of(&Xattrop { gfid: FILE, op: XattropOp::AddArray64, dict, xdata: None }.into(), None))
        };
        assert_eq!(xattrop(keys::XATTR_SHARD_FILE_SIZE), [(FILE, SIZE | TIMES, 0)]);
        assert_eq!(xattrop(keys::XATTR_AFR_DIRTY), []);
    }

    #[test]
    fn removed_xattrs_are_named() {
        let request = Removexattr { gfid: FILE, name: Bytes::from_static(b"user.a"), xdata: None }.into();
        let effects = Effects::of(&request, None).completed(&AckReply { xdata: None }.into());
        assert!(effects.changes[0].xattrs.as_ref().is_some_and(|xattrs| xattrs.contains("user.a")));
    }
}
