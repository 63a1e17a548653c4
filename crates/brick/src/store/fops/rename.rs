//! RENAME.
//!
//! The kernel's rename is the fop; handles and notes follow. See [`crate::tree::handles`] for what a crash between
//! them leaves, and what repairs it.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use mortar_sys::{Loc, Result, at};
use mortar_types::fop::{Rename, RenameReply};
use mortar_types::keys::{GET_LINK_COUNT, ONLY_INODE, REQUEST_LINK_COUNT, RESPONSE_LINK_COUNT};
use mortar_types::{Context, Dict, EntryName, Errno, Outcome, Value};
use rustix::fs::Stat;

use crate::intents::Intents;
use crate::store::changes::Changes;
use crate::tree::Tree;
use crate::tree::handle_path::HandlePath;
use crate::tree::inode::{Inode, lock_pair};
use crate::tree::permission::Want;
use crate::tree::resolve::{Parent, gfid_of, is_dir, link_count};
use crate::tree::staged_handles::StagedHandle;
use crate::tree::{permission, resolve};

/// One end of a rename.
struct End {
    parent: Parent,
    name: EntryName,
}

/// The entry that the rename replaces.
struct Replaced {
    stat: Stat,
    inode: Option<Arc<Inode>>,
    /// The replaced directory, opened; `None` for a file.
    dir: Option<Arc<OwnedFd>>,
}

/// Renames entries.
pub(crate) struct Renames<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) intents: &'a Intents,
    pub(crate) changes: Changes<'a>,
}

impl Renames<'_> {
    pub(crate) fn rename(&self, ctx: &Context, request: Rename) -> Outcome<RenameReply> {
        let old_name = resolve::entry_name(request.old_parent, request.old_name)?;
        let new_name = resolve::entry_name(request.new_parent, request.new_name)?;
        let old = End { parent: self.tree.parent(request.old_parent)?, name: old_name };
        // A missing source is ENOENT whatever the target is (observed on 10.3).
        old.parent.at(&old.name).stat()?;
        let new = End { parent: self.tree.parent(request.new_parent)?, name: new_name };
        let _entries = lock_pair(&old.parent.inode, &new.parent.inode);

        let stat = old.parent.at(&old.name).stat()?;
        let inode = self.tree.handles().identify(&old.parent, &old.name, &stat, None)?;
        if request.xdata.as_ref().and_then(|xdata| xdata.get_gfid(ONLY_INODE)).is_some_and(|meant| meant != inode.gfid)
        {
            return Err(Errno::EBUSY.into());
        }
        let mut replaced = self.replaced(&new)?;
        let (old_stat, new_stat) = (old.parent.loc().stat()?, new.parent.loc().stat()?);
        permit_rename(ctx, &old, &new, [&old_stat, &new_stat], &stat, replaced.as_ref())?;
        let preoldparent = self.tree.attributes().iatt_from(&old.parent.inode, old.parent.loc(), &old_stat);
        let prenewparent = self.tree.attributes().iatt_from(&new.parent.inode, new.parent.loc(), &new_stat);

        let _change = self.changes.moved_name(ctx, (&old.parent, &old.name), (&new.parent, &new.name))?;
        let other = replaced.as_ref().filter(|replaced| is_dir(&stat) && replaced.stat.st_ino != stat.st_ino);
        other
            .and_then(|replaced| replaced.dir.as_ref())
            .map_or(Ok(()), |dir| self.changes.directory(dir.as_fd(), false))?;
        let moving = is_dir(&stat).then(|| (self.intents.moving_directory(), inode.serialise()));
        // Lock a replaced file. Between the rename and the removal of its handle it looks like an orphan left by a
        // crash, and its names in other directories may change meanwhile.
        let victim = replaced.as_ref().filter(|replaced| replaced.dir.is_none()).and_then(|file| file.inode.clone());
        let serial = victim.as_ref().map(|victim| victim.serialise());
        if let Some(replaced) = replaced.as_mut().filter(|_| serial.is_some()) {
            replaced.stat = new.parent.at(&new.name).stat()?;
        }
        let removing = self.intents.removing()?;
        let _changing = self.changes.other_name(&inode);
        // Renaming one hard link onto another of the same file does nothing at all.
        let same = replaced.as_ref().is_some_and(|replaced| replaced.stat.st_ino == stat.st_ino);
        let stage = || self.tree.stage_handle(&inode, new.parent.gfid(), &new.name);
        let handle = (is_dir(&stat) && !same).then(stage).transpose()?;
        let renamed = match replaced.as_ref().filter(|_| !same).and_then(|replaced| self.survivor(replaced)) {
            Some(file) => self.tree.notes().remove_before(file, &new.parent, &new.name, || rename_entry(&old, &new)),
            None => rename_entry(&old, &new),
        };
        if let Err(error) = renamed {
            handle.into_iter().for_each(StagedHandle::discard);
            return Err(error.into());
        }
        removing.has_freed(old.parent.gfid(), &old.name);
        if !same {
            if let Some(replaced) = &replaced {
                self.retire_replaced(&new, replaced)?;
                self.touch_replaced(ctx, replaced);
            }
            match handle {
                Some(handle) => handle.commit()?,
                None => self.move_note(&inode, &old, &new),
            }
        }

        drop((serial, moving));
        let loc = new.parent.at(&new.name);
        self.tree.attributes().touch_self(ctx, &inode, loc);
        self.tree.attributes().touch_parent(ctx, &old.parent.inode, old.parent.loc());
        self.tree.attributes().touch_parent(ctx, &new.parent.inode, new.parent.loc());
        Ok(RenameReply {
            stat: self.tree.attributes().iatt(&inode, loc)?,
            preoldparent,
            postoldparent: self.tree.attributes().iatt(&old.parent.inode, old.parent.loc())?,
            prenewparent,
            postnewparent: self.tree.attributes().iatt(&new.parent.inode, new.parent.loc())?,
            xdata: Some(rename_answers(request.xdata.as_ref(), replaced.as_ref())),
        })
    }

    fn replaced(&self, new: &End) -> Result<Option<Replaced>> {
        let loc = new.parent.at(&new.name);
        match loc.stat() {
            Ok(stat) => {
                let inode = gfid_of(loc)?.map(|gfid| self.tree.inodes.get(gfid));
                let open = || at::open_dir(new.parent.fd.as_fd(), new.name.as_bytes()).map(Arc::new);
                let dir = is_dir(&stat).then(open).transpose()?;
                Ok(Some(Replaced { stat, inode, dir }))
            }
            Err(Errno::ENOENT) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The replaced file, if it has other names.
    fn survivor<'r>(&self, replaced: &'r Replaced) -> Option<&'r Inode> {
        let file = replaced.inode.as_deref().filter(|_| replaced.dir.is_none())?;
        (!self.tree.handles().is_last_name(file.gfid, &replaced.stat)).then_some(file)
    }

    /// Updates the handle of the inode that the rename has replaced. For a file, the caller holds the
    /// inode's lock.
    fn retire_replaced(&self, new: &End, replaced: &Replaced) -> Result<()> {
        let Some(inode) = &replaced.inode else { return Ok(()) };
        if let Some(dir) = &replaced.dir {
            self.tree.handles().remove_of_dir(inode, new.parent.gfid(), &new.name)?;
            self.tree.removed.keep(inode.gfid, dir.clone());
            return Ok(());
        }
        if self.survivor(replaced).is_none() { self.changes.retire(inode) } else { Ok(()) }
    }

    /// A replaced file that has other names has lost a link, which changes it.
    fn touch_replaced(&self, ctx: &Context, replaced: &Replaced) {
        if let Some(inode) = &replaced.inode
            && !is_dir(&replaced.stat)
            && replaced.stat.st_nlink > 2
        {
            let handle = HandlePath::new(inode.gfid);
            self.tree.attributes().touch_self(ctx, inode, Loc::At(self.tree.root_fd(), handle.as_bytes()));
        }
    }

    /// The note of a moved file's name follows it.
    fn move_note(&self, inode: &Inode, old: &End, new: &End) {
        let loc = new.parent.at(&new.name);
        // The old note first: an inode with many links may have no room for both.
        self.tree.notes().remove(inode, loc, old.parent.gfid(), &old.name);
        self.tree.notes().add(inode, loc, new.parent.gfid(), &new.name);
    }
}

fn rename_entry(old: &End, new: &End) -> Result<()> {
    at::rename(old.parent.fd.as_fd(), old.name.as_bytes(), new.parent.fd.as_fd(), new.name.as_bytes())
        // XFS says EEXIST of a directory that is not empty. Replicas on different file systems must answer alike.
        .map_err(|errno| if errno == Errno::EEXIST { Errno::ENOTEMPTY } else { errno })
}

fn permit_rename(
    ctx: &Context,
    old: &End,
    new: &End,
    parents: [&Stat; 2],
    moved: &Stat,
    replaced: Option<&Replaced>,
) -> Result<()> {
    permission::permit(ctx, old.parent.loc(), parents[0], Want::CHANGE_ENTRIES)?;
    permission::permit(ctx, new.parent.loc(), parents[1], Want::CHANGE_ENTRIES)?;
    permission::permit_removal(ctx, parents[0], moved)?;
    replaced.map_or(Ok(()), |replaced| permission::permit_removal(ctx, parents[1], &replaced.stat))
}

fn rename_answers(request: Option<&Dict>, replaced: Option<&Replaced>) -> Dict {
    let mut reply = Dict::new();
    let links = replaced.filter(|replaced| !is_dir(&replaced.stat)).map(|replaced| link_count(&replaced.stat) - 1);
    if let Some(links) = links {
        let asked = |key: &str| request.is_some_and(|request| request.contains(key));
        if asked(GET_LINK_COUNT) {
            reply.set(GET_LINK_COUNT, Value::Uint(links));
        }
        if asked(REQUEST_LINK_COUNT) {
            reply.set(RESPONSE_LINK_COUNT, Value::Uint(links));
        }
    }
    reply
}
