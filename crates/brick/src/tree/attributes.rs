//! Iatts from the backend's attributes, and the times kept in `trusted.glusterfs.mdata`.

use mortar_sys::xattr::{self, SetMode};
use mortar_sys::{Loc, Result};
use mortar_types::keys::XATTR_MDATA;
use mortar_types::{Context, Errno, Gfid, Iatt, Mdata, TimeFlags};
use rustix::fs::Stat;

use crate::tree::Tree;
use crate::tree::identities::StoredIdentity;
use crate::tree::inode::{Cached, Inode};
use crate::tree::resolve::is_dir;
use crate::tree::{identities, mdata};

pub(crate) use mortar_sys::brick_file::{apply, backend_iatt, timespec};

/// Attributes of inodes as clients see them.
pub(crate) struct Attributes<'a> {
    tree: &'a Tree,
}

impl Tree {
    pub(crate) const fn attributes(&self) -> Attributes<'_> {
        Attributes { tree: self }
    }
}

impl Attributes<'_> {
    /// The attributes of an inode as clients see them, read now.
    pub(crate) fn iatt(&self, inode: &Inode, loc: Loc<'_>) -> Result<Iatt> {
        let stat = loc.stat()?;
        let iatt = self.iatt_from(inode, loc, &stat);
        self.remember_changed(inode, &stat);
        Ok(iatt)
    }

    /// As [`Self::iatt`], from attributes just read.
    pub(crate) fn iatt_from(&self, inode: &Inode, loc: Loc<'_>, stat: &Stat) -> Iatt {
        let mut iatt = self.sized_iatt(inode.gfid, stat);
        if let Some(times) = self.mdata(inode, loc) {
            apply(&mut iatt, &times);
        }
        iatt
    }

    /// As [`Self::iatt_from`], for an inode whose kept times are at hand.
    pub(crate) fn iatt_with(&self, gfid: Gfid, times: Option<&Mdata>, stat: &Stat) -> Iatt {
        let mut iatt = self.sized_iatt(gfid, stat);
        if let Some(times) = times.filter(|_| self.tree.settings.get().ctime) {
            apply(&mut iatt, times);
        }
        iatt
    }

    /// The file system's attributes, with the size that the checksums know.
    pub(crate) fn sized_iatt(&self, gfid: Gfid, stat: &Stat) -> Iatt {
        Iatt { size: self.tree.sums.right_size(gfid, stat), ..backend_iatt(gfid, stat) }
    }

    /// The times in `trusted.glusterfs.mdata`. `None` if the inode has none or `features.ctime` is off: the backend's
    /// times count then.
    pub(crate) fn mdata(&self, inode: &Inode, loc: Loc<'_>) -> Option<Mdata> {
        stored_mdata(inode, loc).filter(|_| self.tree.settings.get().ctime)
    }

    /// Remembers an inode's gfid and times while it is unchanged. Its handle and times must just have been checked;
    /// `stat` and `now` as for [`crate::tree::identities::IdentityTable::remember`].
    pub(crate) fn remember(&self, inode: &Inode, stat: &Stat, now: i64) {
        let times = match inode.memory().mdata {
            Cached::Known(times) => times,
            // The times could not be read, so nothing is cached.
            Cached::Unknown => return,
        };
        self.tree.known.remember(stat, now, StoredIdentity { gfid: inode.gfid, times });
    }

    /// As [`Self::remember`], after a change: a listing that follows need not read what is known.
    pub(crate) fn remember_changed(&self, inode: &Inode, stat: &Stat) {
        // A file with a single link has no handle: an admin has removed it, and perhaps the gfid too.
        if !is_dir(stat) && stat.st_nlink > 1 && self.tree.known.is_exact() && inode.memory().handle_checked {
            self.remember(inode, stat, identities::now());
        }
    }

    /// Moves an inode's times as the caller's clock says. Best effort, as in GlusterFS: the fop itself is done. An inode from
    /// before `features.ctime` gets its first value from a client (`set-ctime-mdata`), not here.
    pub(crate) fn touch(&self, ctx: &Context, inode: &Inode, loc: Loc<'_>, flags: TimeFlags) {
        if !self.tree.settings.get().ctime {
            return forget_times(inode, loc);
        }
        let Some(time) = ctx.time.filter(|_| !flags.is_empty()) else { return };
        let known = self.mdata(inode, loc);
        let mut new = match known {
            Some(known) => known,
            // No fop makes the root, so its times begin with the first change in it.
            None if inode.gfid.is_root() => mdata::born(time),
            None => return,
        };
        mdata::advance(&mut new, time, flags);
        if known != Some(new)
            && let Err(errno) = set_mdata(inode, loc, &new)
        {
            tracing::warn!(gfid = %inode.gfid, %errno, "cannot keep the times of an inode");
        }
    }

    /// Moves the times of a file whose contents changed. A client from before `features.ctime`, or one that does not know
    /// yet that it is on, sends no time. Its writes must still move the times that others see.
    pub(crate) fn touch_contents(&self, ctx: &Context, inode: &Inode, loc: Loc<'_>) {
        if ctx.time.is_none() && ctx.pid.is_application() {
            forget_times(inode, loc);
        } else {
            self.touch_self(ctx, inode, loc);
        }
    }

    /// Moves the times of the inode that a fop changed.
    pub(crate) fn touch_self(&self, ctx: &Context, inode: &Inode, loc: Loc<'_>) {
        self.touch(ctx, inode, loc, TimeFlags(ctx.time_flags.0 & 7));
    }

    /// Moves the times of the directory whose entries a fop changed.
    pub(crate) fn touch_parent(&self, ctx: &Context, inode: &Inode, loc: Loc<'_>) {
        self.touch(ctx, inode, loc, mdata::parent_flags(ctx.time_flags));
    }

    /// The kept times of an inode just made, `None` when the caller gave no time.
    pub(crate) fn born_mdata(&self, ctx: &Context) -> Option<Mdata> {
        ctx.time.filter(|_| self.tree.settings.get().ctime && ctx.time_flags.0 & 7 != 0).map(mdata::born)
    }
}

/// The kept times, `None` when the inode has none. An unreadable value counts as none, because the backend's times are
/// then the best there are.
fn stored_mdata(inode: &Inode, loc: Loc<'_>) -> Option<Mdata> {
    let mut memory = inode.memory();
    if let Cached::Known(known) = memory.mdata {
        return known;
    }
    let found = xattr::get_array::<{ mdata::BYTES }>(loc, XATTR_MDATA.as_bytes()).ok()?;
    let found = found.and_then(|bytes| mdata::decode(&bytes));
    memory.mdata = Cached::Known(found);
    found
}

/// Writes the kept times.
pub(crate) fn set_mdata(inode: &Inode, loc: Loc<'_>, times: &Mdata) -> Result<()> {
    let mut memory = inode.memory();
    // Unknown until the write succeeded: a failed one may or may not have changed the disk.
    memory.mdata = Cached::Unknown;
    xattr::set(loc, XATTR_MDATA.as_bytes(), &mdata::encode(times), SetMode::Any)?;
    memory.mdata = Cached::Known(Some(*times));
    Ok(())
}

/// To be called after a change whose time is not kept. Old kept times would hide the change for ever. Best effort, as
/// [`Attributes::touch`].
fn forget_times(inode: &Inode, loc: Loc<'_>) {
    if stored_mdata(inode, loc).is_none() {
        return;
    }
    let mut memory = inode.memory();
    memory.mdata = Cached::Unknown;
    match xattr::remove(loc, XATTR_MDATA.as_bytes()) {
        Ok(()) | Err(Errno::ENODATA) => memory.mdata = Cached::Known(None),
        Err(errno) => tracing::warn!(gfid = %inode.gfid, %errno, "cannot drop the old times of an inode"),
    }
}

/// Whether the kernel could store an xattr of this name.
pub(crate) fn has_xattr_namespace(key: &str) -> bool {
    ["trusted.", "user.", "security.", "system."].iter().any(|space| key.starts_with(space))
}
