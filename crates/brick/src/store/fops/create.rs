//! CREATE, MKNOD, MKDIR, SYMLINK, LINK and PUT.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use mortar_logic::distribute::linkto;
use mortar_sys::at::OpenFlags;
use mortar_sys::xattr::{self, SetMode};
use mortar_sys::{Loc, Result, at};
use mortar_types::fop::{Create, CreateReply, EntryReply, Link, Mkdir, Mknod, Put, Symlink};
use mortar_types::keys::{FORCE_REPLACE, INTERNAL_FOP, XATTR_DHT_LINKTO};
use mortar_types::{Context, Dict, DoneAlong, EntryName, Errno, FileType, Iatt, Outcome, TimeFlags};
use rustix::fs::Stat;

use crate::intents::Intents;
use crate::store::changes::{Caller, Changes};
use crate::store::fops::former_contents::OldFiles;
use crate::store::fops::new_entry::{Creation, Creations, existing_file_error};
use crate::store::fops::remove::{LastName, Removals, is_linkto};
use crate::store::fops::xattrs::Xattrs;
use crate::store::quota::Altered;
use crate::store::upkeep::synced_writes::IntendedWrite;
use crate::tree::Tree;
use crate::tree::fds::OpenFile;
use crate::tree::handle_path::{HandlePath, unlinked_path};
use crate::tree::open_flags::O_TRUNC;
use crate::tree::permission::Want;
use crate::tree::resolve::{InodePath, Parent, S_IFMT, S_IFREG, has_link_mode};
use crate::tree::{open_flags, permission, resolve};

/// Links beyond which no more are noted in gfid2path xattrs: they would not fit (`posix-entry-ops.c: posix_link`).
const NOTED_LINKS_MAX: u64 = 500;

const O_EXCL: u32 = 0o200;

/// Makes entries.
pub(crate) struct NewFiles<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) intents: &'a Intents,
    pub(crate) changes: Changes<'a>,
    pub(crate) creations: Creations<'a>,
    pub(crate) old_files: OldFiles<'a>,
    pub(crate) removals: Removals<'a>,
    pub(crate) xattrs: Xattrs<'a>,
}

impl NewFiles<'_> {
    pub(crate) fn create(&self, ctx: &Context, request: Create) -> Outcome<CreateReply> {
        let creation = self.creations.prepare(ctx, request.parent, request.name, request.xdata.as_ref())?;
        let mode = self.creations.mode(
            &creation,
            request.mode & 0o7777,
            request.umask,
            self.tree.settings.get().file_modes,
        )?;
        let _change = self.creations.begin(&creation)?;
        let serial = creation.inode.serialise();
        let stamp = self.intents.stamp();
        let (inode, file, stat) = match self.create_file(&creation, request.flags, mode) {
            Ok((file, stat)) => {
                creation.note_fresh(stamp);
                (creation.inode.clone(), file, stat)
            }
            Err(Errno::EEXIST) if request.flags & O_EXCL == 0 => {
                drop(serial);
                return self.open_existing(&creation, request.flags);
            }
            Err(error) => return Err(error.into()),
        };
        let entry = self.creations.finish(&creation, stat)?;
        let fd = self.tree.files().add_new(inode, file, request.flags);
        Ok(CreateReply {
            fd,
            stat,
            preparent: entry.preparent,
            postparent: entry.postparent,
            done: DoneAlong::NOTHING,
            xdata: None,
        })
    }

    /// Makes a regular file without a name, gives it its owner and xattrs, and then links its name. EEXIST when the
    /// name is taken.
    fn create_file(&self, creation: &Creation<'_>, flags: u32, mode: u32) -> Result<(OwnedFd, Iatt)> {
        let open = (open_flags::of_client(flags) - OpenFlags::ACCMODE) | OpenFlags::RDWR;
        if self.tree.file_system.waits_for_pool {
            return self.create_named(creation, open, mode);
        }
        let file = match at::open_unnamed(creation.parent.fd.as_fd(), open, mode) {
            Ok(file) => file,
            Err(Errno::EOPNOTSUPP | Errno::EISDIR | Errno::EINVAL) => return self.create_named(creation, open, mode),
            Err(error) => return Err(error),
        };
        let loc = Loc::Fd(file.as_fd());
        self.creations.dress(creation, loc, mode, false)?;
        self.creations.publish(creation, file.as_fd())?;
        let stat = self.tree.attributes().iatt(&creation.inode, loc)?;
        Ok((file, stat))
    }

    /// Where unnamed files are missing or slow: the name comes first. After a crash the file may lack its gfid, which a lookup
    /// with `gfid-req` gives it, or its handle, which any lookup by name makes.
    fn create_named(&self, creation: &Creation<'_>, flags: OpenFlags, mode: u32) -> Result<(OwnedFd, Iatt)> {
        let flags = flags | OpenFlags::CREATE | OpenFlags::EXCL;
        let file = at::open(creation.parent.fd.as_fd(), creation.name.as_bytes(), flags, mode)?;
        let loc = Loc::Fd(file.as_fd());
        let made = self.creations.dress(creation, loc, mode, false).and_then(|()| self.link_named(creation));
        if let Err(error) = made {
            at::unlink(creation.parent.fd.as_fd(), creation.name.as_bytes())?;
            return Err(error);
        }
        let stat = self.tree.attributes().iatt(&creation.inode, loc)?;
        Ok((file, stat))
    }

    /// Makes the handle of a new file that already has its name.
    fn link_named(&self, creation: &Creation<'_>) -> Result<()> {
        self.tree.handles().make_new(&creation.inode, |path| {
            at::link(creation.parent.fd.as_fd(), creation.name.as_bytes(), self.tree.root_fd(), path.as_bytes())
        })
    }

    /// CREATE of a name that is there, without O_EXCL: opens it.
    fn open_existing(&self, creation: &Creation<'_>, flags: u32) -> Outcome<CreateReply> {
        let (parent, name) = (&creation.parent, &creation.name);
        let found = parent.at(name).stat()?;
        if let Some(error) = existing_file_error(&found) {
            return Err(error.into());
        }
        let inode = self.tree.handles().identify(parent, name, &found, Some(creation.gfid()))?;
        permission::permit(creation.ctx, parent.at(name), &found, Want::of_open(flags))?;
        let file = at::open(parent.fd.as_fd(), name.as_bytes(), open_flags::of_client(flags), 0)?;
        let open = OpenFile::new(inode, file, flags);
        if flags & O_TRUNC != 0 {
            // The request's flags are those of a new file, and would move the access time as well.
            let ctx = Context { time_flags: TimeFlags::CTIME.or(TimeFlags::MTIME), ..creation.ctx.clone() };
            self.changes.empty(&ctx, &open)?;
        }
        let stat = self.tree.attributes().iatt(&open.inode, Loc::Fd(open.fd()))?;
        let postparent = self.tree.attributes().iatt(&parent.inode, parent.loc())?;
        let fd = self.tree.files().add(open);
        Ok(CreateReply { fd, stat, preparent: creation.preparent, postparent, done: DoneAlong::NOTHING, xdata: None })
    }

    pub(crate) fn mknod(&self, ctx: &Context, request: Mknod) -> Outcome<EntryReply> {
        let creation = self.creations.prepare(ctx, request.parent, request.name, request.xdata.as_ref())?;
        let kind = match request.mode & S_IFMT {
            0 => S_IFREG,
            kind => kind,
        };
        // As mknod(2). Device 0 is a whiteout of overlayfs, which anybody may make.
        let is_device = matches!(FileType::from_mode(kind), Some(FileType::BlockDevice | FileType::CharDevice));
        if is_device && request.dev != 0 && !permission::is_privileged(ctx) {
            return Err(Errno::EPERM.into());
        }
        let mode = self.creations.mode(
            &creation,
            request.mode & 0o7777,
            request.umask,
            self.tree.settings.get().file_modes,
        )?;
        let _change = self.creations.begin(&creation)?;
        let _serial = creation.inode.serialise();
        if kind != S_IFREG {
            self.displace_link_file(&creation)?;
        }
        if creation.is_internal() {
            // A link file may be kept for a while after its removal, on some copies only, and with the contents that a
            // move has left in it. It must not stand in for a new link file, or for a fifo or device that moves here.
            // Neither must a removed file stand in for a link file: clients would read it instead of the real one.
            let is_link_file = kind | request.mode == S_IFREG | linkto::MODE;
            self.drop_parked(&creation, |parked| is_link_file || has_link_mode(parked))?;
        } else if creation.inode.memory().parked && creation.inode.open_fds() == 0 {
            // A client takes a new name back if other copies refuse it, and repeats the request with the same gfid.
            self.drop_parked(&creation, |parked| parked.st_size == 0)?;
        }
        if creation.is_internal()
            && let Some(stat) = self.link_living(&creation)?
        {
            return Ok(self.creations.finish(&creation, stat)?);
        }
        // The file has no names but is still open. If it were created again, clients that have it open would keep the
        // old file. Heal links it under a name again instead.
        if creation.inode.memory().parked {
            return Err(Errno::EEXIST.into());
        }
        let stat = if kind == S_IFREG {
            // Former contents may be those of any folder, so only the pool's own healers get them.
            let may_reuse = creation.is_internal() && !ctx.is_stranger;
            let reused = if may_reuse { self.old_files.reuse(&creation, mode)? } else { None };
            match reused {
                Some(stat) => stat,
                None => {
                    let stamp = self.intents.stamp();
                    let (_, stat) = self.create_file(&creation, 0, mode)?;
                    creation.note_fresh(stamp);
                    self.old_files.discard(creation.gfid());
                    stat
                }
            }
        } else {
            self.make_special(&creation, kind | mode, request.dev)?
        };
        Ok(self.creations.finish(&creation, stat)?)
    }

    /// A move or a heal brings a special file to a brick that may have its link file under other names.
    fn displace_link_file(&self, creation: &Creation<'_>) -> Result<()> {
        let is_copy = creation.is_internal() || creation.ctx.is_internal();
        if is_copy { self.tree.handles().displace_link_file(&creation.inode) } else { Ok(()) }
    }

    /// Frees a removed file that has the new inode's gfid, if it `is_worthless`.
    fn drop_parked(&self, creation: &Creation<'_>, is_worthless: impl FnOnce(&Stat) -> bool) -> Result<()> {
        let (root, path) = (self.tree.root_fd(), unlinked_path(creation.gfid()));
        if at::stat(root, &path).is_ok_and(|stat| is_worthless(&stat)) {
            self.tree.handles().free(&creation.inode, &path)?;
            creation.inode.forget();
            creation.inode.memory().parked = false;
        }
        Ok(())
    }

    /// Heal makes a hard link by an internal MKNOD with the gfid of a file that is here under another name, or parked
    /// because it is open (`posix-entry-ops.c: posix_mknod`).
    fn link_living(&self, creation: &Creation<'_>) -> Result<Option<Iatt>> {
        let node = match self.tree.find(creation.gfid()) {
            Ok(node) if !node.is_dir() => node,
            Ok(_) | Err(Errno::ENOENT | Errno::ESTALE) => return Ok(None),
            Err(error) => return Err(error),
        };
        if let Some(xdata) = creation.caller().xdata
            && linkto::refuses_name(
                xdata,
                &self.tree.attributes().iatt_with(creation.gfid(), None, &node.loc().stat()?),
            )
        {
            return Err(Errno::EBUSY);
        }
        if let InodePath::Unlinked(path) = &node.place {
            // Restore the handle first, so that the file never has a name without a handle.
            let (root, handle) = (self.tree.root_fd(), HandlePath::new(creation.gfid()));
            self.tree.handles().make(&handle, |handle| at::rename(root, path, root, handle.as_bytes()))?;
            creation.inode.memory().parked = false;
        }
        let handle = HandlePath::new(creation.gfid());
        let (parent, name) = (&creation.parent, &creation.name);
        let _changing = self.changes.other_name(&creation.inode);
        // The inode may be a link file that a heal has only begun. The copies that make it anew have no mark against it.
        let living = Loc::At(self.tree.root_fd(), handle.as_bytes());
        if let Some(target) = creation.link_target()
            && has_link_mode(&living.stat()?)
        {
            xattr::set(living, XATTR_DHT_LINKTO.as_bytes(), &target, SetMode::Any)?;
        }
        at::link(self.tree.root_fd(), handle.as_bytes(), parent.fd.as_fd(), name.as_bytes())?;
        self.tree.notes().add(&creation.inode, parent.at(name), parent.gfid(), name);
        self.tree.attributes().iatt(&creation.inode, parent.at(name)).map(Some)
    }

    /// Makes a device, fifo or socket. These are rare, so the name is simply made first: see [`Self::create_named`].
    fn make_special(&self, creation: &Creation<'_>, mode: u32, dev: u64) -> Result<Iatt> {
        let (parent, name) = (&creation.parent, &creation.name);
        at::mknod(parent.fd.as_fd(), name.as_bytes(), mode, device(dev))?;
        let loc = parent.at(name);
        let made = self.creations.dress(creation, loc, mode, false).and_then(|()| self.link_named(creation));
        if let Err(error) = made {
            at::unlink(parent.fd.as_fd(), name.as_bytes())?;
            return Err(error);
        }
        self.tree.attributes().iatt(&creation.inode, loc)
    }

    pub(crate) fn mkdir(&self, ctx: &Context, request: Mkdir) -> Outcome<EntryReply> {
        let creation = self.creations.prepare(ctx, request.parent, request.name, request.xdata.as_ref())?;
        let mode = self.creations.mode(
            &creation,
            request.mode & 0o7777,
            request.umask,
            self.tree.settings.get().directory_modes,
        )?;
        let (parent, name) = (&creation.parent, &creation.name);
        let _change = self.creations.begin(&creation)?;
        let _serial = creation.inode.serialise();
        at::mkdir(parent.fd.as_fd(), name.as_bytes(), mode)?;
        match self.dress_dir(&creation, mode) {
            Ok(stat) => {
                self.intents.note_new_directory(creation.gfid());
                Ok(self.creations.finish(&creation, stat)?)
            }
            Err(error) => {
                at::rmdir(parent.fd.as_fd(), name.as_bytes())?;
                Err(error.into())
            }
        }
    }

    fn dress_dir(&self, creation: &Creation<'_>, mode: u32) -> Result<Iatt> {
        let (parent, name) = (&creation.parent, &creation.name);
        let fd = Arc::new(at::open_dir(parent.fd.as_fd(), name.as_bytes())?);
        self.changes.displaced_directory(creation.gfid())?;
        let handle = self.tree.stage_handle(&creation.inode, parent.gfid(), name)?;
        if let Err(error) = self.creations.dress(creation, Loc::Fd(fd.as_fd()), mode, true) {
            handle.discard();
            return Err(error);
        }
        // A directory of this gfid elsewhere is an older one that heal has not moved: the new one wins.
        handle.commit()?;
        creation.inode.memory().dir = Some(fd.clone());
        self.tree.attributes().iatt(&creation.inode, Loc::Fd(fd.as_fd()))
    }

    pub(crate) fn symlink(&self, ctx: &Context, request: Symlink) -> Outcome<EntryReply> {
        let creation = self.creations.prepare(ctx, request.parent, request.name, request.xdata.as_ref())?;
        let (parent, name) = (&creation.parent, &creation.name);
        let _change = self.creations.begin(&creation)?;
        let _serial = creation.inode.serialise();
        self.displace_link_file(&creation)?;
        // A link has no ACL to inherit, so it can be made as its handle and get its name when it is complete.
        self.tree
            .handles()
            .make_new(&creation.inode, |path| at::symlink(&request.target, self.tree.root_fd(), path.as_bytes()))?;
        let handle = HandlePath::new(creation.gfid());
        let loc = Loc::At(self.tree.root_fd(), handle.as_bytes());
        let named = self
            .dress_symlink(&creation, loc)
            .and_then(|()| at::link(self.tree.root_fd(), handle.as_bytes(), parent.fd.as_fd(), name.as_bytes()));
        if let Err(error) = named {
            self.tree.handles().retire(&creation.inode)?;
            // A directory with a project quota of its own takes no link to an inode of another project.
            if error != Errno::EXDEV {
                return Err(error.into());
            }
            self.symlink_named(&creation, &request.target)?;
        }
        let stat = self.tree.attributes().iatt(&creation.inode, loc)?;
        Ok(self.creations.finish(&creation, stat)?)
    }

    /// Makes a symbolic link with its name first and its handle second: see [`Self::create_named`].
    fn symlink_named(&self, creation: &Creation<'_>, target: &[u8]) -> Result<()> {
        let (parent, name) = (&creation.parent, &creation.name);
        at::symlink(target, parent.fd.as_fd(), name.as_bytes())?;
        let made = self.creations.dress(creation, parent.at(name), 0, false).and_then(|()| self.link_named(creation));
        if made.is_err() {
            at::unlink(parent.fd.as_fd(), name.as_bytes())?;
        }
        made
    }

    /// Calls [`Creations::dress`] for a symbolic link. The link is made in the handles' folder, so the group of a
    /// setgid parent must be set explicitly.
    fn dress_symlink(&self, creation: &Creation<'_>, loc: Loc<'_>) -> Result<()> {
        self.creations.dress(creation, loc, 0, false)?;
        if creation.parent_stat.st_mode & 0o2000 != 0 && creation.parent_stat.st_gid != 0 {
            at::chown(loc, None, Some(creation.parent_stat.st_gid))?;
        }
        Ok(())
    }

    pub(crate) fn link(&self, ctx: &Context, request: Link) -> Outcome<EntryReply> {
        let name = resolve::entry_name(request.new_parent, request.new_name)?;
        let node = self.tree.node(request.gfid)?;
        if node.is_dir() {
            return Err(Errno::EPERM.into());
        }
        let parent = self.tree.parent(request.new_parent)?;
        let parent_stat = parent.loc().stat()?;
        permission::permit(ctx, parent.loc(), &parent_stat, Want::CHANGE_ENTRIES)?;
        let preparent = self.tree.attributes().iatt_from(&parent.inode, parent.loc(), &parent_stat);

        let _entries = parent.inode.lock_entries();
        let _change =
            self.changes.new_name(Caller { ctx, xdata: request.xdata.as_ref() }, (&parent, &name), &node.inode)?;
        if request.xdata.as_ref().is_some_and(|xdata| xdata.contains(FORCE_REPLACE)) {
            self.remove_linkto(&parent, &name)?;
        }
        let _serial = node.inode.serialise();
        let links = resolve::link_count(&node.loc().stat()?);
        let links_max = self.tree.settings.get().max_hardlinks;
        let is_internal = request.xdata.as_ref().is_some_and(|xdata| xdata.contains(INTERNAL_FOP));
        if links_max != 0 && !is_internal && links > u64::from(links_max) {
            return Err(Errno::EMLINK.into());
        }
        let Loc::At(root, path) = node.loc() else { return Err(Errno::EPERM.into()) };
        let _changing = self.changes.other_name(&node.inode);
        at::link(root, path, parent.fd.as_fd(), name.as_bytes())?;
        if let InodePath::Unlinked(path) = &node.place {
            let handle = HandlePath::new(request.gfid);
            self.tree.handles().make(&handle, |handle| at::rename(root, path, root, handle.as_bytes()))?;
            node.inode.memory().parked = false;
        }
        let loc = parent.at(&name);
        if links < NOTED_LINKS_MAX {
            self.tree.notes().add(&node.inode, loc, parent.gfid(), &name);
        }
        self.tree.attributes().touch_self(ctx, &node.inode, loc);
        self.tree.attributes().touch_parent(ctx, &parent.inode, parent.loc());
        Ok(EntryReply {
            stat: self.tree.attributes().iatt(&node.inode, loc)?,
            preparent,
            postparent: self.tree.attributes().iatt(&parent.inode, parent.loc())?,
            xdata: None,
        })
    }

    pub(crate) fn put(&self, ctx: &Context, request: Put) -> Outcome<EntryReply> {
        let creation = self.creations.prepare(ctx, request.parent, request.name, request.xdata.as_ref())?;
        let mode = self.creations.mode(
            &creation,
            request.mode & 0o7777,
            request.umask,
            self.tree.settings.get().file_modes,
        )?;
        let _change = self.creations.begin(&creation)?;
        let serial = creation.inode.serialise();
        let (opened, pre) = self.create_file(&creation, request.flags, mode)?;
        let open = OpenFile::new(Arc::clone(&creation.inode), opened, request.flags);
        // The data comes after the name: on an error the client removes the entry, as GlusterFS's does.
        let write = IntendedWrite { offset: request.offset, data: &request.data, is_append: false, is_synced: false };
        if self.changes.write(creation.caller(), (&open, &serial), pre, write)?.0.bytes < request.data.len() {
            return Err(Errno::ENOSPC.into());
        }
        let loc = Loc::Fd(open.fd());
        let _counted = request.xattr.as_ref().map(|_| self.changes.quota.size(ctx, &open.inode, Altered::Xattrs));
        for (key, value) in request.xattr.iter().flat_map(Dict::iter) {
            self.xattrs.set_one(&creation.inode, loc, key, value, SetMode::Any)?;
        }
        let stat = self.tree.attributes().iatt(&creation.inode, loc)?;
        Ok(self.creations.finish(&creation, stat)?)
    }

    /// Removes a stale link file of distribute that occupies the name of a new entry.
    fn remove_linkto(&self, parent: &Parent, name: &EntryName) -> Result<()> {
        match parent.at(name).stat() {
            Ok(stat) if is_linkto(&stat, parent.at(name))? => {
                parent.inode.memory().has_replaced_names = true;
                self.removals.remove_file_entry(parent, name, &stat, LastName::Goes).map(drop)
            }
            Ok(_) | Err(Errno::ENOENT) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// A device number from the wire (Linux's 32-bit encoding) in the form the system call takes.
fn device(dev: u64) -> u64 {
    let (major, minor) = ((dev >> 8) & 0xfff, (dev & 0xff) | ((dev >> 12) & 0xf_ff00));
    rustix::fs::makedev(major as u32, minor as u32)
}
