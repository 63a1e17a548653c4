//! Permission checks: mode bits and POSIX ACLs, as the kernel would judge.
//!
//! The brick's process is root, so the kernel does not judge for us. GlusterFS does this in its access-control
//! translator (`xlators/system/posix-acl`). FUSE clients have been checked by their own kernel, libgfapi's (Samba,
//! qemu, NFS) have not. Root and internal callers may do everything.

use mortar_sys::{Loc, Result, xattr};
use mortar_types::keys::XATTR_ACL_ACCESS;
use mortar_types::{Context, Errno};
use rustix::fs::Stat;

use crate::tree::open_flags::{O_ACCMODE, O_EXEC, O_RDWR, O_TRUNC, O_WRONLY};
use crate::tree::resolve::{S_IFLNK, S_IFMT};

const READ: u32 = 4;
const WRITE: u32 = 2;
pub(crate) const EXECUTE: u32 = 1;
const STICKY: u32 = 0o1000;

/// Permission bits wanted of one object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Want(pub(crate) u32);

impl Want {
    /// Making and removing names in a directory.
    pub(crate) const CHANGE_ENTRIES: Self = Self(WRITE | EXECUTE);
    /// Looking up a name in a directory.
    pub(crate) const SEARCH: Self = Self(EXECUTE);
    pub(crate) const READ: Self = Self(READ);
    pub(crate) const WRITE: Self = Self(WRITE);

    pub(crate) const fn of_open(flags: u32) -> Self {
        let bits = match flags & O_ACCMODE {
            O_WRONLY => WRITE,
            O_RDWR => READ | WRITE,
            _ if flags & O_EXEC != 0 => EXECUTE,
            _ => READ,
        };
        Self(if flags & O_TRUNC != 0 { bits | WRITE } else { bits })
    }
}

/// Whether the caller is exempt from permission checks.
pub(crate) fn is_privileged(ctx: &Context) -> bool {
    ctx.uid == 0 || ctx.is_internal()
}

/// The owner, group and mode of an inode.
#[derive(Clone, Copy)]
pub(crate) struct Ownership {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) mode: u32,
}

/// EACCES unless the caller has the wanted permissions.
pub(crate) fn permit(ctx: &Context, loc: Loc<'_>, stat: &Stat, want: Want) -> Result<()> {
    let acl = || match xattr::get(loc, XATTR_ACL_ACCESS.as_bytes()) {
        Err(Errno::EOPNOTSUPP) => Ok(None),
        acl => acl,
    };
    permit_by(ctx, Ownership { uid: stat.st_uid, gid: stat.st_gid, mode: stat.st_mode }, acl, want)
}

/// As [`permit`]. `acl` reads the inode's ACL.
pub(crate) fn permit_by(
    ctx: &Context,
    inode: Ownership,
    acl: impl FnOnce() -> Result<Option<Vec<u8>>>,
    want: Want,
) -> Result<()> {
    if is_privileged(ctx) || inode.mode & S_IFMT == S_IFLNK || ctx.overrides_mode && ctx.uid == inode.uid {
        return Ok(());
    }
    let granted = match acl()?.as_deref().and_then(Acl::parse) {
        Some(acl) => acl.grants(ctx, inode, want.0),
        None => mode_grants(ctx, inode, want.0),
    };
    if granted { Ok(()) } else { Err(Errno::EACCES) }
}

/// EPERM unless the caller owns the object.
pub(crate) fn permit_owner(ctx: &Context, stat: &Stat) -> Result<()> {
    if is_privileged(ctx) || stat.st_uid == ctx.uid { Ok(()) } else { Err(Errno::EPERM) }
}

/// Removing or replacing a name in a sticky directory is for the owner of either (`S_ISVTX`).
pub(crate) fn permit_removal(ctx: &Context, parent: &Stat, victim: &Stat) -> Result<()> {
    let bound = parent.st_mode & STICKY != 0 && !is_privileged(ctx);
    if bound && ctx.uid != parent.st_uid && ctx.uid != victim.st_uid { Err(Errno::EACCES) } else { Ok(()) }
}

fn in_group(ctx: &Context, gid: u32) -> bool {
    ctx.gid == gid || ctx.groups.contains(&gid)
}

fn mode_grants(ctx: &Context, inode: Ownership, want: u32) -> bool {
    let shift = if ctx.uid == inode.uid {
        6
    } else if in_group(ctx, inode.gid) {
        3
    } else {
        0
    };
    (inode.mode >> shift) & want == want
}

/// `system.posix_acl_access`: u32 version 2, then entries of u16 tag, u16 permissions, u32 id, little-endian
/// (Linux `posix_acl_xattr.h`).
struct Acl<'a>(&'a [u8]);

const USER_OBJ: u16 = 0x01;
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;

impl<'a> Acl<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let entries = bytes.strip_prefix(&[2, 0, 0, 0])?;
        (entries.len() % 8 == 0).then_some(Self(entries))
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (u16, u32, u32)> {
        self.0.chunks_exact(8).map(|entry| {
            let tag = u16::from_le_bytes([entry[0], entry[1]]);
            let bits = u32::from(u16::from_le_bytes([entry[2], entry[3]]));
            (tag, bits, u32::from_le_bytes([entry[4], entry[5], entry[6], entry[7]]))
        })
    }

    /// The access check algorithm of acl(5). Linux departs from it: with an empty mask, the mode alone decides.
    fn grants(&self, ctx: &Context, inode: Ownership, want: u32) -> bool {
        let mask = self.entries().find(|(tag, ..)| *tag == MASK).map_or(7, |(_, bits, _)| bits);
        if mask == 0 {
            return mode_grants(ctx, inode, want);
        }
        let mut group_matched = false;
        let mut group_granted = false;
        let mut other = 0;
        for (tag, bits, id) in self.entries() {
            match tag {
                USER_OBJ if ctx.uid == inode.uid => return bits & want == want,
                USER if ctx.uid == id => return bits & mask & want == want,
                GROUP_OBJ if in_group(ctx, inode.gid) => {
                    group_matched = true;
                    group_granted |= bits & mask & want == want;
                }
                GROUP if in_group(ctx, id) => {
                    group_matched = true;
                    group_granted |= bits & mask & want == want;
                }
                OTHER => other = bits,
                _ => {}
            }
        }
        if group_matched { group_granted } else { other & want == want }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn owned_by(uid: u32, gid: u32) -> Ownership {
        Ownership { uid, gid, mode: 0 }
    }

    fn caller(uid: u32, gid: u32, groups: &[u32]) -> Context {
        Context { uid, gid, groups: groups.into(), ..Context::default() }
    }

    #[test]
    fn the_first_matching_class_decides() {
        let mut inode = owned_by(10, 20);
        inode.mode = 0o040_057;
        assert!(!mode_grants(&caller(10, 20, &[]), inode, READ), "the owner has no bits, though others have");
        assert!(mode_grants(&caller(11, 99, &[20]), inode, READ | EXECUTE));
        assert!(!mode_grants(&caller(11, 20, &[]), inode, WRITE));
        assert!(mode_grants(&caller(12, 99, &[]), inode, 7));
    }

    fn entry(tag: u16, bits: u16, id: u32) -> Vec<u8> {
        [&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat()
    }

    #[test]
    fn with_an_empty_mask_a_named_user_counts_among_the_others() {
        let entries = [entry(USER, 7, 30), entry(MASK, 0, u32::MAX), entry(OTHER, 5, u32::MAX)].concat();
        let mut inode = owned_by(10, 20);
        inode.mode = 0o040_705;
        assert!(Acl(&entries).grants(&caller(30, 1, &[]), inode, READ));
        assert!(!Acl(&entries).grants(&caller(30, 1, &[]), inode, WRITE));
        assert!(!Acl(&entries).grants(&caller(30, 20, &[]), inode, READ), "the file's group has no bits");
    }

    #[test]
    fn an_acl_names_users_and_groups_within_its_mask() {
        let bytes = [
            vec![2, 0, 0, 0],
            entry(USER_OBJ, 7, u32::MAX),
            entry(USER, 7, 30),
            entry(GROUP_OBJ, 0, u32::MAX),
            entry(GROUP, 6, 40),
            entry(MASK, 5, u32::MAX),
            entry(OTHER, 0, u32::MAX),
        ]
        .concat();
        let acl = Acl::parse(&bytes).expect("well formed");
        let inode = owned_by(10, 20);
        assert!(acl.grants(&caller(10, 1, &[]), inode, 7), "the mask is not for the owner");
        assert!(acl.grants(&caller(30, 1, &[]), inode, READ | EXECUTE));
        assert!(!acl.grants(&caller(30, 1, &[]), inode, WRITE));
        assert!(acl.grants(&caller(31, 20, &[40]), inode, READ), "any matching group may grant");
        assert!(!acl.grants(&caller(31, 20, &[]), inode, READ));
        assert!(Acl::parse(&bytes[..7]).is_none());
    }
}
