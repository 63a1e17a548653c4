//! Clears the set-user-id and set-group-id bits when an ordinary user changes a file. The bricks write as root, so
//! their kernels do not clear them.

use mortar_types::fop::{Fsetattr, Setattr, Stat, setattr_valid};
use mortar_types::{Context, Fd, FileType, Gfid, Iatt};

use super::attributes::set_fields;
use super::callers::is_root;
use super::inodes::Inode;
use super::response::{Response, Result};
use super::volume::Call;
use crate::nodes::FileHandle;

const S_ISUID: u32 = 0o4000;
const S_ISGID: u32 = 0o2000;
const S_IXGRP: u32 = 0o0010;

/// Clears the bits after a change by a caller without CAP_FSETID. `None`: there was nothing to clear.
pub(super) async fn clear(call: Call<'_>, gfid: Gfid, fd: Option<Fd>, stat: &Iatt) -> Result<Option<Iatt>> {
    let is_member = call.ctx.gid == stat.gid || call.ctx.groups.contains(&stat.gid);
    let mode = without_set_id(stat.mode, is_member);
    if mode == stat.mode {
        return Ok(None);
    }
    // As root: the caller may write the file without owning it.
    let root = Context { pid: call.ctx.pid, ..Context::default() };
    let (call, wanted, valid) = (call.asked_by(&root), Iatt { mode, ..Iatt::default() }, setattr_valid::MODE);
    let post = match fd {
        Some(fd) => call.ask(Fsetattr { gfid, fd, stat: wanted, valid, xdata: None }).await?.post,
        None => call.ask(Setattr { gfid, stat: wanted, valid, xdata: None }).await?.post,
    };
    Ok(Some(post))
}

/// Clears the bits unless the caller is root. For changes where the kernel does not say whether the caller may keep
/// them, as it does for writes.
pub(super) async fn clear_for_others(call: Call<'_>, file: &FileHandle, post: &Iatt) -> Result<()> {
    if !is_root(call.ctx) {
        clear(call, file.gfid, Some(file.fd), post).await?;
    }
    Ok(())
}

/// Takes the set-group-id bit from a file or directory, as root: the caller has just been allowed to change its ACL.
pub(super) async fn clear_group(call: Call<'_>, inode: Inode<'_>) -> Result<Response> {
    let root = Context { pid: call.ctx.pid, ..Context::default() };
    let call = call.asked_by(&root);
    let stat = call.ask(Stat { gfid: inode.gfid, xdata: None }).await?.stat;
    if stat.mode & S_ISGID != 0 {
        let wanted = Iatt { mode: stat.mode & !S_ISGID, ..Iatt::default() };
        set_fields(call, inode, None, wanted, setattr_valid::MODE).await?;
    }
    Ok(Response::empty())
}

/// The rule of Linux's `setattr_should_drop_suidgid`: a set-group-id bit without the group's right to execute stays for members
/// of the group.
const fn without_set_id(mode: u32, is_member: bool) -> u32 {
    if !matches!(FileType::from_mode(mode), Some(FileType::Regular)) {
        return mode;
    }
    let mode = mode & !S_ISUID;
    if mode & S_IXGRP != 0 || !is_member { mode & !S_ISGID } else { mode }
}

/// Whether a write by an unprivileged caller may change this mode.
pub(super) const fn may_change(mode: u32) -> bool {
    without_set_id(mode, false) != mode
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_group_id_stays_for_members_of_a_group_that_cannot_execute() {
        assert_eq!(without_set_id(0o106_755, true), 0o100_755);
        assert_eq!(without_set_id(0o106_745, true), 0o102_745);
        assert_eq!(without_set_id(0o106_745, false), 0o100_745);
        assert_eq!(without_set_id(0o042_755, false), 0o042_755);
        assert!(!may_change(0o100_644));
    }
}
