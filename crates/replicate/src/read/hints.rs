//! Which inode a name led to when it was last seen. Saves most renames and removals a lookup.
//!
//! A hint may be out of date, so nothing may depend on it being right.

use mortar_logic::recent::RecentNames;
use mortar_types::{FileType, Gfid, Iatt};

/// Limits the names in each generation of the table, about 100 bytes each.
const NAMES_MAX: usize = 8_192;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Hint {
    pub(crate) gfid: Gfid,
    pub(crate) kind: FileType,
}

impl Hint {
    /// `None` if the attributes have no valid file type.
    pub(crate) fn of(stat: &Iatt) -> Option<Self> {
        Some(Self { gfid: stat.gfid, kind: stat.file_type()? })
    }
}

pub(crate) type Hints = RecentNames<Hint, NAMES_MAX>;
