//! Room for the marks of replication where a file system gives an inode little for its xattrs: 4 KiB on ext4, for all
//! names and values.
//!
//! A file whose xattrs are full could not be written while a replica is away, since the marks of what that one misses
//! would not fit. So xattrs of applications must leave some room ([`set`]), and the brick's notes of a file's names are
//! dropped to make room for marks ([`make_room`]): without them a file is found only by its name, or by a search.

use mortar_sys::xattr::{self, SetMode};
use mortar_sys::{Loc, Result};
use mortar_types::Errno;
use mortar_types::keys::XATTR_GFID2PATH_PREFIX;

/// A placeholder xattr that reserves the room of the marks while an application's xattr is set. A placeholder that a
/// crash has left does no harm.
const ROOM: &[u8] = b"trusted.mortar.room";

/// What three marks need, with their names.
const ROOM_BYTES: usize = 200;

/// Below this many bytes, names and values together are far from filling any inode.
const TIGHT_BYTES: usize = 1024;

/// Sets an application's xattr if enough room is left then; ENOSPC otherwise, as when there is none at all.
pub(super) fn set(loc: Loc<'_>, name: &[u8], value: &[u8], mode: SetMode) -> Result<()> {
    // Values are not counted, but most are about as long as their names.
    let names: usize = xattr::list(loc)?.iter().map(<[u8]>::len).sum();
    if names + value.len() < TIGHT_BYTES {
        return xattr::set(loc, name, value, mode);
    }
    match xattr::set(loc, ROOM, &[0; ROOM_BYTES], SetMode::Any) {
        Ok(()) => {}
        Err(Errno::ENOSPC) => {
            // Replacing a value by one that is not longer needs no further room.
            let is_no_longer = xattr::get(loc, name)?.is_some_and(|old| old.len() >= value.len());
            return if is_no_longer { xattr::set(loc, name, value, mode) } else { Err(Errno::ENOSPC) };
        }
        // If the placeholder fails for another reason, that is no reason to refuse the xattr.
        Err(_) => return xattr::set(loc, name, value, mode),
    }
    let result = xattr::set(loc, name, value, mode);
    xattr::remove(loc, ROOM)?;
    result
}

/// Removes the placeholder and the notes of names, to make room for marks. Returns whether it removed anything.
pub(super) fn make_room(loc: Loc<'_>) -> Result<bool> {
    let mut is_made = false;
    let names = xattr::list(loc)?;
    for name in names.iter().filter(|name| *name == ROOM || name.starts_with(XATTR_GFID2PATH_PREFIX.as_bytes())) {
        xattr::remove(loc, name)?;
        is_made = true;
    }
    Ok(is_made)
}
