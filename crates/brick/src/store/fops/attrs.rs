//! STAT, FSTAT, READLINK, SETATTR and FSETATTR.

use mortar_logic::distribute::linkto::{self, COPYING_MARKS, Phase};
use mortar_sys::xattr::{self, SetMode};
use mortar_sys::{Loc, at};
use mortar_types::fop::{
    Access, AckReply, ChangeReply, Fsetattr, Fstat, Readlink, ReadlinkReply, Setattr, Stat, StatReply, setattr_valid,
};
use mortar_types::{Context, Dict, Errno, Iatt, Mdata, Outcome, TimeFlags, Timespec, keys};
use rustix::fs::{Timestamps, UTIME_NOW, UTIME_OMIT};

use crate::store::fops::data::written_at;
use crate::store::fops::xdata_answers::{Subject, XdataAnswers};
use crate::tree::Tree;
use crate::tree::inode::Inode;
use crate::tree::permission::{EXECUTE, Want, is_privileged};
use crate::tree::resolve::{is_dir, is_symlink};
use crate::tree::{attributes, permission};

/// Reads and changes attributes.
pub(crate) struct Stats<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) answers: XdataAnswers<'a>,
}

impl Stats<'_> {
    pub(crate) fn stat(&self, request: &Stat) -> Outcome<StatReply> {
        let (node, stat) = match self.tree.node_with_stat(request.gfid) {
            Err(Errno::ESTALE) => {
                let node = self.tree.node_or_removed(request.gfid)?;
                let stat = node.loc().stat()?;
                (node, stat)
            }
            found => found?,
        };
        self.stat_reply(&node.inode, node.loc(), &stat, request.xdata.as_ref())
    }

    pub(crate) fn fstat(&self, request: &Fstat) -> Outcome<StatReply> {
        self.tree
            .files()
            .opened(request.gfid, request.fd)?
            .with(|inode, loc| self.stat_reply(inode, loc, &loc.stat()?, request.xdata.as_ref()))
    }

    fn stat_reply(
        &self,
        inode: &Inode,
        loc: Loc<'_>,
        stat: &rustix::fs::Stat,
        xdata: Option<&Dict>,
    ) -> Outcome<StatReply> {
        let iatt = self.tree.attributes().iatt_from(inode, loc, stat);
        let xdata = self.answers.all(&Subject { inode, loc, stat }, xdata)?;
        Ok(StatReply { stat: iatt, xdata: Some(xdata) })
    }

    pub(crate) fn readlink(&self, request: &Readlink) -> Outcome<ReadlinkReply> {
        let node = self.tree.node(request.gfid)?;
        let Loc::At(root, path) = node.loc() else { return Err(Errno::EINVAL.into()) };
        let mut target = at::readlink(root, path)?;
        target.truncate(request.size as usize);
        let stat = self.tree.attributes().iatt(&node.inode, node.loc())?;
        Ok(ReadlinkReply { stat, target: target.into(), xdata: None })
    }

    pub(crate) fn setattr(&self, ctx: &Context, request: &Setattr) -> Outcome<ChangeReply> {
        let dated = written_at(ctx, request.xdata.as_ref(), TimeFlags::CTIME);
        let (ctx, node) = (dated.as_ref().unwrap_or(ctx), self.tree.node(request.gfid)?);
        self.setattr_at(ctx, &node.inode, node.loc(), (&request.stat, request.valid), request.xdata.as_ref())
    }

    pub(crate) fn fsetattr(&self, ctx: &Context, request: &Fsetattr) -> Outcome<ChangeReply> {
        self.tree
            .files()
            .opened(request.gfid, request.fd)?
            .with(|inode, loc| self.setattr_at(ctx, inode, loc, (&request.stat, request.valid), request.xdata.as_ref()))
    }

    fn setattr_at(
        &self,
        ctx: &Context,
        inode: &Inode,
        loc: Loc<'_>,
        (wanted, valid): (&Iatt, i32),
        xdata: Option<&Dict>,
    ) -> Outcome<ChangeReply> {
        let before = loc.stat()?;
        permit_setattr(ctx, loc, &before, wanted, valid)?;
        let valid = if is_dir(&before) { meant_bits(wanted, valid) } else { valid };
        let has = |bit: i32| valid & bit != 0;
        let pre = self.tree.attributes().iatt_from(inode, loc, &before);

        let uid = has(setattr_valid::UID).then_some(wanted.uid);
        let gid = has(setattr_valid::GID).then_some(wanted.gid);
        if uid.is_some() || gid.is_some() {
            at::chown(loc, uid, gid)?;
        }
        // A link's own mode cannot be changed; asking for it is not an error (`posix-inode-fd-ops.c: posix_do_chmod`).
        if has(setattr_valid::MODE) && !is_symlink(&before) {
            let rule = if is_dir(&before) {
                self.tree.settings.get().directory_modes
            } else {
                self.tree.settings.get().file_modes
            };
            let _serial = inode.serialise();
            if !ctx.pid.is_internal() {
                at::chmod(loc, rule.apply(wanted.mode))?;
            } else if xdata.is_some_and(|xdata| xdata.contains(keys::MARKS_ONLY)) {
                set_marks_of_move(loc, wanted.mode & COPYING_MARKS == COPYING_MARKS)?;
            } else {
                at::chmod(loc, wanted.mode)?;
            }
        }
        let is_internal = ctx.pid.is_internal() || xdata.is_some_and(|xdata| xdata.contains(keys::INTERNAL_FOP));
        if linkto::phase(&pre) == Phase::Copying && !is_internal {
            let _serial = inode.serialise();
            keep_marks_of_move(loc, has(setattr_valid::MODE))?;
        }
        if has(setattr_valid::ATIME | setattr_valid::MTIME) {
            at::set_times(loc, &timestamps(wanted, valid))?;
        }
        if has(setattr_valid::ATIME | setattr_valid::MTIME) || valid == setattr_valid::CTIME {
            self.set_given_times(inode, loc, ctx, wanted, valid)?;
        }
        self.tree.attributes().touch_self(ctx, inode, loc);
        let stat = loc.stat()?;
        let post = self.tree.attributes().iatt_from(inode, loc, &stat);
        self.tree.attributes().remember_changed(inode, &stat);
        // Clients that shard files read the whole file's size from here.
        let xdata = self.answers.all(&Subject { inode, loc, stat: &stat }, xdata)?;
        Ok(ChangeReply { pre, post, xdata: Some(xdata) })
    }

    /// Times given by utimensat(2) are stored as given, even when they are older. An inode without kept times does not
    /// get them this way (`posix-metadata.c: posix_update_utime_in_mdata`). Setting them is itself a change, whose time
    /// is the caller's current time.
    fn set_given_times(&self, inode: &Inode, loc: Loc<'_>, ctx: &Context, wanted: &Iatt, valid: i32) -> Outcome<()> {
        let Some(mut times) = self.tree.attributes().mdata(inode, loc) else { return Ok(()) };
        let now = ctx.time.unwrap_or_else(|| std::time::SystemTime::now().into());
        let given = |bit: i32, now_bit: i32, time: Timespec| {
            (valid & bit != 0).then_some(if valid & now_bit != 0 { now } else { time })
        };
        if let Some(atime) = given(setattr_valid::ATIME, setattr_valid::ATIME_NOW, wanted.atime) {
            times.atime = atime;
        }
        if let Some(mtime) = given(setattr_valid::MTIME, setattr_valid::MTIME_NOW, wanted.mtime) {
            times.mtime = mtime;
        }
        // The caller's clock counts, not this host's, so that every brick stores the same time.
        if let Some(now) = ctx.time.filter(|_| ctx.pid.is_application()) {
            times.ctime = times.ctime.max(now);
        }
        // Heal copies the source's change time too, and it must not go back here either.
        if valid & setattr_valid::CTIME != 0 {
            times.ctime = times.ctime.max(wanted.ctime);
        }
        let times: Mdata = times;
        Ok(attributes::set_mdata(inode, loc, &times)?)
    }

    pub(crate) fn access(&self, ctx: &Context, request: &Access) -> Outcome<AckReply> {
        let node = self.tree.node_or_removed(request.gfid)?;
        let loc = node.loc();
        let stat = loc.stat()?;
        let want = request.mask & 7;
        if ctx.uid == 0 && want & EXECUTE != 0 && !is_dir(&stat) && stat.st_mode & 0o111 == 0 {
            // Even root may not execute a file without any execute bit.
            return Err(Errno::EACCES.into());
        }
        permission::permit(ctx, loc, &stat, Want(want))?;
        Ok(AckReply { xdata: None })
    }
}

/// The rules of chown(2), chmod(2) and utimensat(2).
fn permit_setattr(ctx: &Context, loc: Loc<'_>, stat: &rustix::fs::Stat, wanted: &Iatt, valid: i32) -> Outcome<()> {
    if is_privileged(ctx) {
        return Ok(());
    }
    let has = |bit: i32| valid & bit != 0;
    if has(setattr_valid::UID) && wanted.uid != stat.st_uid {
        return Err(Errno::EPERM.into());
    }
    if has(setattr_valid::MODE | setattr_valid::GID | setattr_valid::UID) {
        permission::permit_owner(ctx, stat)?;
    }
    let own_group = wanted.gid == stat.st_gid || wanted.gid == ctx.gid || ctx.groups.contains(&wanted.gid);
    if has(setattr_valid::GID) && !own_group {
        return Err(Errno::EPERM.into());
    }
    if has(setattr_valid::ATIME | setattr_valid::MTIME) && stat.st_uid != ctx.uid {
        if gives_a_time(valid) {
            return Err(Errno::EPERM.into());
        }
        permission::permit(ctx, loc, stat, Want::WRITE)?;
    }
    Ok(())
}

/// Sets or clears the two bits that show a move, and keeps the file's own mode ([`keys::MARKS_ONLY`]).
fn set_marks_of_move(loc: Loc<'_>, is_marked: bool) -> Outcome<()> {
    let (mode, key) = (loc.stat()?.st_mode & 0o7777, keys::XATTR_MIGRATE_MODE.as_bytes());
    let saved = xattr::get_array(loc, key)?.map(u32::from_be_bytes);
    let own = linkto::own_mode(mode, saved.unwrap_or(0));
    // Not in other cases: a client that has seen the marks saves its mode itself, perhaps just now.
    if is_marked && mode & COPYING_MARKS != COPYING_MARKS && saved.is_some_and(|saved| saved != own) {
        xattr::set(loc, key, &own.to_be_bytes(), SetMode::Any)?;
    }
    Ok(at::chmod(loc, if is_marked { own | COPYING_MARKS } else { own })?)
}

/// Restores the two bits that show a move, if a chmod or chown has just removed them, and saves the file's own mode for the
/// mover. A client that restored them would race with the end of the move.
fn keep_marks_of_move(loc: Loc<'_>, is_chmod: bool) -> Outcome<()> {
    let (mode, key) = (loc.stat()?.st_mode & 0o7777, keys::XATTR_MIGRATE_MODE.as_bytes());
    if mode & COPYING_MARKS == COPYING_MARKS {
        return Ok(());
    }
    // Without a saved mode the bits were the file's own.
    let Some(saved) = xattr::get_array(loc, key)?.map(u32::from_be_bytes) else { return Ok(()) };
    let own = if is_chmod { mode } else { linkto::own_mode_after_chown(mode, saved) };
    // A crash before the chmod leaves the file unmarked, as on GlusterFS's bricks. A mover checks the marks before its flip.
    xattr::set(loc, key, &own.to_be_bytes(), SetMode::Any)?;
    Ok(at::chmod(loc, own | COPYING_MARKS)?)
}

/// Whether a SETATTR gives a time other than the current one, which only the owner may do (utimensat(2)).
const fn gives_a_time(valid: i32) -> bool {
    use setattr_valid::{ATIME, ATIME_NOW, MTIME, MTIME_NOW};
    valid & (ATIME | ATIME_NOW) == ATIME || valid & (MTIME | MTIME_NOW) == MTIME
}

/// GlusterFS's client heals a directory by a SETATTR to all subvolumes in which every bit of `valid` is set. If no lookup
/// has shown it the subvolume that keeps the metadata, owner and mode are zeros, and would lock all users out.
/// The bits for "now" are not meant either: each copy would take the time from its own clock.
fn meant_bits(wanted: &Iatt, valid: i32) -> i32 {
    use setattr_valid::{ATIME, ATIME_NOW, GID, MODE, MTIME, MTIME_NOW, UID};
    const EVERY_BIT: i32 = 0xff_ffff;
    if valid & EVERY_BIT != EVERY_BIT {
        return valid;
    }
    let rights = if (wanted.mode & 0o7777, wanted.uid, wanted.gid) == (0, 0, 0) { MODE | UID | GID } else { 0 };
    let times = if wanted.mtime == Timespec::default() { ATIME | MTIME } else { 0 };
    valid & !(rights | times | ATIME_NOW | MTIME_NOW)
}

fn timestamps(wanted: &Iatt, valid: i32) -> Timestamps {
    let pick = |bit: i32, now_bit: i32, time: Timespec| {
        let (sec, nsec) = if valid & bit == 0 {
            (0, UTIME_OMIT)
        } else if valid & now_bit != 0 {
            (0, UTIME_NOW)
        } else {
            (time.sec, i64::from(time.nsec))
        };
        rustix::fs::Timespec { tv_sec: sec, tv_nsec: nsec }
    };
    Timestamps {
        last_access: pick(setattr_valid::ATIME, setattr_valid::ATIME_NOW, wanted.atime),
        last_modification: pick(setattr_valid::MTIME, setattr_valid::MTIME_NOW, wanted.mtime),
    }
}

#[cfg(test)]
mod tests {
    use super::setattr_valid::{ATIME, ATIME_NOW, MTIME, MTIME_NOW};
    use super::{Iatt, Timespec, gives_a_time, meant_bits};

    #[test]
    fn a_heal_by_glusterfs_sets_the_times_that_it_has_and_never_the_current_one() {
        let times = |wanted| meant_bits(&wanted, -1) & (ATIME | ATIME_NOW | MTIME | MTIME_NOW);
        assert_eq!(times(Iatt { mtime: Timespec::new(5, 0), ..Iatt::default() }), ATIME | MTIME);
        assert_eq!(times(Iatt::default()), 0);
    }

    #[test]
    fn a_current_access_time_does_not_excuse_a_chosen_modification_time() {
        assert!(gives_a_time(ATIME | ATIME_NOW | MTIME));
        assert!(!gives_a_time(ATIME | ATIME_NOW | MTIME | MTIME_NOW) && !gives_a_time(MTIME | MTIME_NOW));
    }
}
