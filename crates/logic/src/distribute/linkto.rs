//! Link files, and the marks of a file on its way between subvolumes (`dht-linkfile.c`, `dht-common.h`).

use mortar_types::{ChildSet, Dict, FileType, Iatt, SubvolId, Value, keys};

const PERMISSIONS: u32 = 0o7777;
const SETGID: u32 = 0o2000;
const STICKY: u32 = 0o1000;

/// The mode of a link file, permissions only.
pub const MODE: u32 = STICKY;

/// The extra mode bits of a file while it is being copied.
pub const COPYING_MARKS: u32 = SETGID | STICKY;

/// Where the move of a file stands, by the mode of the copy that was looked at.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Not being moved.
    Resting,
    /// Being copied: changes must be made to the target too (`IS_DHT_MIGRATION_PHASE1`).
    Copying,
    /// Copied: this copy has become a link file, and the target holds the data (`IS_DHT_MIGRATION_PHASE2`).
    Moved,
}

/// What a file's attributes say about its move.
pub const fn phase(stat: &Iatt) -> Phase {
    if !stat.is_regular() {
        return Phase::Resting;
    }
    if stat.mode & PERMISSIONS == MODE {
        Phase::Moved
    } else if stat.mode & COPYING_MARKS == COPYING_MARKS {
        Phase::Copying
    } else {
        Phase::Resting
    }
}

/// The value of [`keys::INTERNAL_FOP`] in a MKNOD whose name must not go to the real file of that gfid. It is no key of
/// its own, because GlusterFS's bricks try to store every unknown key of a MKNOD, and stop at the first that fails.
pub const ONLY_LINK_FILE: &str = "only-link-file";

/// Whether a brick refuses a MKNOD with `xdata`, because it has the inode `living` under the same gfid.
pub fn refuses_name(xdata: &Dict, living: &Iatt) -> bool {
    xdata.get_str(keys::INTERNAL_FOP) == Some(ONLY_LINK_FILE) && phase(living) == Phase::Resting
}

/// Removes the marks of a move from the mode, so that callers do not see them.
pub const fn strip(stat: &mut Iatt) {
    if matches!(phase(stat), Phase::Copying) {
        stat.mode &= !COPYING_MARKS;
    }
}

/// The permissions of a moving file as applications have set them. Only the two bits of the marks come from the `saved`
/// mode, because GlusterFS's clients change the others without saving them.
pub const fn own_mode(mode: u32, saved: u32) -> u32 {
    let mode = mode & PERMISSIONS;
    if mode & COPYING_MARKS == COPYING_MARKS { (mode & !COPYING_MARKS) | (saved & COPYING_MARKS) } else { mode }
}

/// As [`own_mode`], after a change of owner has taken set-ID bits from the marked mode and left `mode`.
pub const fn own_mode_after_chown(mode: u32, saved: u32) -> u32 {
    own_mode(mode | COPYING_MARKS, saved) & mode
}

/// The value of [`keys::XATTR_MIGRATE_MODE`].
pub fn saved_mode_value(mode: u32) -> Value {
    Value::ptr((mode & PERMISSIONS).to_be_bytes().to_vec())
}

/// [`keys::XATTR_MIGRATE_MODE`] in a reply that has asked for it.
pub fn saved_mode(xdata: &Dict) -> Option<u32> {
    Some(u32::from_be_bytes(xdata.get_bytes(keys::XATTR_MIGRATE_MODE)?[..].try_into().ok()?))
}

/// Whether it can be a link file, by attributes alone: an empty file of mode 01000 looks the same.
pub const fn may_be_link(stat: &Iatt) -> bool {
    matches!(phase(stat), Phase::Moved)
}

/// Those of some equally good replicas that count. A move that has made one of them the file is complete, and clients
/// may have written there, so the replicas that are still link files are behind. `mode` includes the type.
pub fn most_advanced(replicas: ChildSet, mode: impl Fn(SubvolId) -> Option<u32>) -> ChildSet {
    let files = replicas.filter(|id| mode(id) != Some(FileType::Regular.mode_bits() | MODE));
    if files.is_empty() { replicas } else { files }
}

/// The replicas of one gfid that are a link file, while another is the symlink, fifo or device that it stood for. They are
/// two inodes: a move replaces one by the other.
pub fn displaced(replicas: ChildSet, kind: impl Fn(SubvolId) -> Option<FileType>) -> ChildSet {
    let is_special = |id| kind(id).is_some_and(|kind| !matches!(kind, FileType::Regular | FileType::Directory));
    if replicas.iter().any(is_special) {
        replicas.filter(|id| kind(id) == Some(FileType::Regular))
    } else {
        ChildSet::NONE
    }
}

/// Where a link file points, from a lookup's answer: the name of a subvolume. `None` when it is not one.
pub fn target<'d>(stat: &Iatt, xdata: Option<&'d Dict>) -> Option<&'d str> {
    if !may_be_link(stat) {
        return None;
    }
    named(xdata?)
}

/// The name of the subvolume that a file is being copied to, from a lookup's reply. `None`: it is not being copied.
pub fn copied_to<'d>(stat: &Iatt, xdata: Option<&'d Dict>) -> Option<&'d str> {
    if matches!(phase(stat), Phase::Copying) { named(xdata?) } else { None }
}

/// The subvolume that a link xattr names, whatever the mode: on a file being copied it names the target.
pub fn named(xdata: &Dict) -> Option<&str> {
    xdata.get_str(keys::XATTR_DHT_LINKTO).filter(|name| !name.is_empty())
}

/// The xattr's value: the subvolume's name with the NUL that GlusterFS's readers expect.
pub fn value(subvolume: &str) -> Value {
    Value::ptr([subvolume.as_bytes(), b"\0"].concat())
}

/// An access ACL in its stored form, as a link file can have it: with no rights in the three entries that are also the
/// mode. A later chmod fills these in again. Bytes that are no ACL stay as they are.
pub fn acl_of_link(acl: &[u8]) -> Vec<u8> {
    const OWNER: u8 = 0x01;
    const GROUP: u8 = 0x04;
    const MASK: u8 = 0x10;
    const OTHERS: u8 = 0x20;
    let mut acl = acl.to_vec();
    // After the version: a tag, rights and an id, of 16, 16 and 32 bits, little-endian.
    let entries = acl.get_mut(4..).unwrap_or_default().as_chunks_mut::<8>().0;
    let group = if entries.iter().any(|entry| entry[0] == MASK) { MASK } else { GROUP };
    entries.iter_mut().filter(|entry| [OWNER, group, OTHERS].contains(&entry[0])).for_each(|entry| entry[2] = 0);
    acl
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(mode: u32) -> Iatt {
        Iatt { mode: 0o100_000 | mode, ..Iatt::default() }
    }

    #[test]
    fn the_marks_hide_none_of_a_files_own_bits() {
        for own in 0..=PERMISSIONS {
            assert_eq!(own_mode(own | COPYING_MARKS, own), own);
            assert_eq!(own_mode_after_chown((own | COPYING_MARKS) & !SETGID, own), own & !SETGID);
        }
        assert_eq!(own_mode(0o100_600, 0o2750), 0o600, "a chmod has replaced the marks");
    }

    #[test]
    fn a_link_file_is_of_mode_1000_and_has_the_xattr() {
        let xdata = Dict::new().with(keys::XATTR_DHT_LINKTO, value("v-replicate-1"));
        assert_eq!(target(&file(0o1000), Some(&xdata)), Some("v-replicate-1"));
        assert_eq!(target(&file(0o1644), Some(&xdata)), None);
        assert_eq!(copied_to(&file(0o3644), Some(&xdata)), Some("v-replicate-1"));
        assert_eq!((copied_to(&file(0o1000), Some(&xdata)), copied_to(&file(0o3644), None)), (None, None));
        assert_eq!(target(&file(0o1000), Some(&Dict::new())), None);
        assert_eq!(target(&Iatt { mode: 0o041_000, ..Iatt::default() }, Some(&xdata)), None);
    }

    #[test]
    fn marks_of_a_move_are_seen_and_taken_away() {
        let mut copying = file(0o3644);
        assert_eq!((phase(&copying), phase(&file(0o644))), (Phase::Copying, Phase::Resting));
        strip(&mut copying);
        assert_eq!(copying.mode, 0o100_644);
        assert_eq!(phase(&file(0o1000)), Phase::Moved);
        assert_eq!(phase(&Iatt { mode: 0o043_777, ..Iatt::default() }), Phase::Resting);
    }

    #[test]
    fn the_acl_of_a_link_file_keeps_only_the_rights_that_are_not_the_mode() {
        let acl = |entries: &[(u8, u8)]| -> Vec<u8> {
            let entries = entries.iter().flat_map(|(tag, rights)| [*tag, 0, *rights, 0, 9, 0, 0, 0]);
            [2, 0, 0, 0].into_iter().chain(entries).collect()
        };
        let named = acl(&[(1, 6), (2, 6), (4, 4), (0x10, 6), (0x20, 4)]);
        assert_eq!(acl_of_link(&named), acl(&[(1, 0), (2, 6), (4, 4), (0x10, 0), (0x20, 0)]));
        assert_eq!(acl_of_link(&acl(&[(1, 6), (4, 4), (0x20, 4)])), acl(&[(1, 0), (4, 0), (0x20, 0)]));
        assert_eq!(acl_of_link(b"no"), b"no");
    }

    #[test]
    fn foreign_values_name_nothing() {
        for bytes in [&b""[..], b"\0", b"\xff\xfe"] {
            let xdata = Dict::new().with(keys::XATTR_DHT_LINKTO, Value::ptr(bytes.to_vec()));
            assert_eq!(named(&xdata), None);
        }
    }
}
