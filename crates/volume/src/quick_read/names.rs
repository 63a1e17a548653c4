//! Which inode a name led to when it was last looked up, and whether its contents are worth asking for.
//!
//! This is only advice: a wrong hint means that contents are not asked for with a lookup, or are asked for in vain.

use mortar_logic::recent::RecentNames;
use mortar_types::Gfid;

/// Names per generation, about 100 bytes each.
const NAMES_MAX: usize = 32_768;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Hint {
    pub(super) gfid: Gfid,
    /// The inode is a regular file, and small enough for the cache.
    pub(super) fits: bool,
}

pub(super) type NameHints = RecentNames<Hint, NAMES_MAX>;
