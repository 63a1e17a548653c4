//! Operations on names: mknod, mkdir, symlink, link, rename, unlink and rmdir. Also readlink.

use std::time::Instant;

use bytes::Bytes;
use mortar_logic::changes::Watch;
use mortar_types::fop::{Link, Lookup, Mkdir, Mknod, Readlink, Rename, Rmdir, Symlink, Unlink};
use mortar_types::{Dict, Errno, Gfid, Iatt, Remarks, Value, keys};

use super::inodes::Inode;
use super::response::{Response, Result};
use super::volume::Call;
use crate::caches::directories::Directories;
use crate::kernel::reply::{Answer, Entry, Validity};
use crate::nodes::NameInDirectory;

/// Longest symlink target plus its NUL (Linux `PATH_MAX`).
const TARGET_BYTES_MAX: u32 = 4096;
/// `RENAME_NOREPLACE` of renameat2(2).
const RENAME_NOREPLACE: u32 = 1;

/// Returns the name, or ENAMETOOLONG if it does not fit a directory entry. The kernel lets through up to 1024 bytes.
pub(super) fn checked(name: Bytes) -> Result<Bytes> {
    if name.len() > mortar_types::EntryName::BYTES_MAX {
        return Err(Errno::ENAMETOOLONG);
    }
    Ok(name)
}

/// Whether a lead made the change on all copies. No brick will then recall the attributes in its reply. `xdata`: that
/// of the reply.
pub(super) fn is_led(xdata: Option<&Dict>) -> bool {
    Remarks::of(xdata).is_led
}

/// The entry, with timeouts of zero unless the kernel may keep it.
pub(super) fn kept_if(may_keep: bool, entry: Entry) -> Entry {
    match may_keep {
        true => entry,
        false => Entry { entry_valid: Validity::default(), attr_valid: Validity::default(), ..entry },
    }
}

pub(super) async fn readlink(call: Call<'_>, gfid: Gfid) -> Result<Response> {
    let reply = call.ask(Readlink { gfid, size: TARGET_BYTES_MAX, xdata: None }).await?;
    Ok(Response::answer(Answer::Data(reply.target)))
}

/// Changes names in a directory.
#[derive(Clone, Copy)]
pub(super) struct NameOperations<'a> {
    pub(super) call: Call<'a>,
    pub(super) parent: Inode<'a>,
    pub(super) directories: &'a Directories,
    /// Begun before a request that is answered with an entry.
    pub(super) watch: Option<&'a Watch>,
}

impl NameOperations<'_> {
    /// The entry of a new name; counts a lookup. The kernel keeps it only if a brick will recall it, and none has done so
    /// yet. `xdata`: that of the reply.
    pub(super) fn entry(self, name: &Bytes, stat: &Iatt, xdata: Option<&Dict>) -> Result<Entry> {
        let Inode { node, gfid, known } = self.parent;
        // In such an answer the kernel takes the attributes even if an invalidation has overtaken them.
        let was_known = known.nodes.find(stat.gfid).is_some();
        let entry = known.entry(node, name, stat)?;
        let entry = if was_known { Entry { attr_valid: Validity::default(), ..entry } } else { entry };
        let is_current = self.watch.is_some_and(|watch| !watch.look().is_stale(gfid, name, stat));
        Ok(kept_if(is_current && !is_led(xdata), entry))
    }

    /// Caches a directory's attributes after a change, unless some brick may not recall them: a lead made the change,
    /// or the directory is shared. Bricks that had no part in the change report only once that it is shared. `xdata`:
    /// that of the reply.
    pub(super) fn learn(self, directory: Gfid, stat: &Iatt, xdata: Option<&Dict>) {
        let (nodes, unknown) = (&self.parent.known.nodes, Iatt::default());
        let is_shared = nodes.find(directory).is_some_and(|node| nodes.is_shared(node, Instant::now()));
        self.directories.learn(directory, if is_led(xdata) || is_shared { &unknown } else { stat });
    }

    pub(super) async fn symlink(self, name: Bytes, target: Bytes) -> Result<Response> {
        let (name, parent, xdata) = (checked(name)?, self.parent.gfid, self.parent.known.fresh_gfid());
        let reply = self.call.ask(Symlink { parent, name: name.clone(), umask: 0, target, xdata }).await?;
        self.made(&name, &reply.stat, &reply.postparent, reply.xdata.as_ref())
    }

    /// `what`: mode with type bits, umask, device number.
    pub(super) async fn mknod(self, name: Bytes, what: (u32, u32, u32)) -> Result<Response> {
        let (name, parent, xdata) = (checked(name)?, self.parent.gfid, self.parent.known.fresh_gfid());
        let ((mode, umask, rdev), made) = (what, name.clone());
        let reply = self.call.ask(Mknod { parent, dev: u64::from(rdev), mode, umask, name: made, xdata }).await?;
        self.made(&name, &reply.stat, &reply.postparent, reply.xdata.as_ref())
    }

    /// `permissions`: mode and umask.
    pub(super) async fn mkdir(self, name: Bytes, permissions: (u32, u32)) -> Result<Response> {
        let (name, parent, xdata) = (checked(name)?, self.parent.gfid, self.parent.known.fresh_gfid());
        let (mode, umask) = permissions;
        let request = Mkdir { parent, mode: mode & 0o7777, umask, name: name.clone(), xdata };
        let (began, changes) = (Instant::now(), self.directories.changes());
        let reply = self.call.ask(request).await?;
        if !is_led(reply.xdata.as_ref()) {
            self.directories.note(&reply.stat, began, changes);
        }
        self.made(&name, &reply.stat, &reply.postparent, reply.xdata.as_ref())
    }

    /// `gfid`: the inode that gets the name.
    pub(super) async fn link(self, gfid: Gfid, name: Bytes) -> Result<Response> {
        let (name, new_parent) = (checked(name)?, self.parent.gfid);
        let reply = self.call.ask(Link { gfid, new_parent, new_name: name.clone(), xdata: None }).await?;
        self.made(&name, &reply.stat, &reply.postparent, reply.xdata.as_ref())
    }

    /// Builds the answer for a newly created name. `parent`: the directory's attributes after the change.
    fn made(self, name: &Bytes, stat: &Iatt, parent: &Iatt, xdata: Option<&Dict>) -> Result<Response> {
        self.learn(self.parent.gfid, parent, xdata);
        Ok(Response::entry(&self.entry(name, stat, xdata)?))
    }

    pub(super) async fn unlink(self, name: Bytes) -> Result<Response> {
        let (name, parent) = (checked(name)?, self.parent.gfid);
        let reply = self.call.ask(Unlink { parent, name: name.clone(), flags: 0, xdata: None }).await?;
        self.parent.known.nodes.removed(self.parent.node, &name);
        self.learn(parent, &reply.post, reply.xdata.as_ref());
        Ok(Response::empty())
    }

    pub(super) async fn rmdir(self, name: Bytes) -> Result<Response> {
        let (name, parent) = (checked(name)?, self.parent.gfid);
        let removed = self.call.ask(Rmdir { parent, flags: 0, name, xdata: None }).await;
        self.directories.forget_resting();
        let reply = removed?;
        self.call.ctx.subject.inspect(|gfid| self.parent.known.nodes.directory_removed(*gfid));
        self.learn(parent, &reply.post, reply.xdata.as_ref());
        Ok(Response::empty())
    }

    /// Moves `name` to `place`, whose directory has the gfid `new_parent`. The wire's RENAME has no flags.
    /// RENAME_NOREPLACE is built from fops that refuse an existing name atomically. EXCHANGE and WHITEOUT cannot be
    /// built that way, and get EINVAL as on every file system without them. Returns the inode that has moved.
    pub(super) async fn rename(
        self,
        name: Bytes,
        place: NameInDirectory,
        new_parent: Gfid,
        flags: u32,
    ) -> Result<Gfid> {
        let (name, new) = (checked(name)?, (new_parent, checked(place.name.clone())?));
        let moved = match flags {
            0 => self.rename_over(name.clone(), new, None).await?,
            RENAME_NOREPLACE => self.rename_aside(name.clone(), new).await?,
            _ => return Err(Errno::EINVAL),
        };
        self.parent.known.nodes.renamed(self.parent.node, &name, place);
        Ok(moved)
    }

    async fn rename_over(
        self,
        old_name: Bytes,
        (new_parent, new_name): (Gfid, Bytes),
        xdata: Option<Dict>,
    ) -> Result<Gfid> {
        let old_parent = self.parent.gfid;
        let renamed = self.call.ask(Rename { old_parent, new_parent, old_name, new_name, xdata }).await;
        if renamed.as_ref().map_or(true, |reply| reply.stat.is_dir()) {
            self.directories.forget_resting();
        }
        let reply = renamed?;
        self.learn(old_parent, &reply.postoldparent, reply.xdata.as_ref());
        self.learn(new_parent, &reply.postnewparent, reply.xdata.as_ref());
        Ok(reply.stat.gfid)
    }

    /// Gives a file its new name by LINK, which fails if that name exists, and then takes the old one. A crash in between
    /// leaves both names, and no data is lost.
    async fn relink(self, gfid: Gfid, name: Bytes, (new_parent, new_name): (Gfid, Bytes)) -> Result<()> {
        let (parent, call, only) = (self.parent.gfid, self.call, Dict::new().with(keys::ONLY_INODE, Value::Gfid(gfid)));
        let xdata = Some(Dict::new().with(keys::RENAMES, Value::Int(1)));
        call.ask(Link { gfid, new_parent, new_name: new_name.clone(), xdata }).await?;
        let refusal = match call.ask(Unlink { parent, name, flags: 0, xdata: Some(only.clone()) }).await {
            Ok(reply) => {
                self.learn(parent, &reply.post, reply.xdata.as_ref());
                return Ok(());
            }
            // The name has another file by now. After ESTALE the kernel tries again with that one.
            Err(Errno::EBUSY) => Errno::ESTALE,
            Err(errno @ (Errno::ENOENT | Errno::EACCES | Errno::EPERM)) => errno,
            Err(errno) => return Err(errno),
        };
        let xdata = Some(only.with(keys::KEEP_LAST_NAME, Value::Int(1)));
        match call.ask(Unlink { parent: new_parent, name: new_name, flags: 0, xdata }).await {
            // No other host has moved the file, so this rename counts as having come first.
            Err(Errno::EBUSY) => Ok(()),
            Ok(_) => Err(refusal),
            Err(errno) => Err(errno),
        }
    }

    /// Implements RENAME_NOREPLACE. A directory is renamed over an empty one that MKDIR has just made.
    async fn rename_aside(self, name: Bytes, new: (Gfid, Bytes)) -> Result<Gfid> {
        let (parent, call) = (self.parent.gfid, self.call);
        let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
        let stat = call.ask(lookup).await?.stat;
        if !stat.is_dir() {
            return self.relink(stat.gfid, name, new).await.map(|()| stat.gfid);
        }
        let xdata = self.parent.known.fresh_gfid().map(|xdata| xdata.with(keys::RENAMES, Value::Int(1)));
        call.ask(Mkdir { parent: new.0, mode: 0o700, umask: 0, name: new.1.clone(), xdata }).await?;
        let xdata = Some(Dict::new().with(keys::OVER_PLACEHOLDER, Value::Int(1)));
        match self.rename_over(name, new.clone(), xdata).await {
            // Another caller put something into the directory that we made: the name is taken.
            Err(Errno::ENOTEMPTY | Errno::EEXIST) => Err(Errno::EEXIST),
            Err(failure) => {
                let rmdir = Rmdir { parent: new.0, flags: 0, name: new.1, xdata: None };
                // Best effort: it fails when the name is no longer ours, and the rename's failure is what counts.
                let _ = call.ask(rmdir).await;
                Err(failure)
            }
            moved => moved,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_of_256_bytes_is_too_long() {
        assert!(checked(Bytes::from(vec![b'x'; 255])).is_ok());
        assert_eq!(checked(Bytes::from(vec![b'x'; 256])), Err(Errno::ENAMETOOLONG));
    }
}
