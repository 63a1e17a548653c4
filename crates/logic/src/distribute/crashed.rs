//! Directories in which names were changing when a brick crashed (ADR 31).
//!
//! A power cut takes each subvolume back to another moment. So a name may be missing on its hashed subvolume, although
//! another one has the file or directory. Lookups there ask all subvolumes, until a listing has repaired such names.

use mortar_types::{Dict, Value, keys};

/// The value of [`keys::XATTR_DHT_CRASHED`]. Of several copies and subvolumes, the greatest counts.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Crashed {
    #[default]
    No = 0,
    /// The copies agree again, so a listing sees all names.
    Healed = 1,
    /// Never stored: a replica set reports this while a copy has the dirty mark of the crash.
    Unhealed = 2,
}

impl Crashed {
    pub fn of(xattrs: Option<&Dict>) -> Self {
        match xattrs.and_then(|xattrs| xattrs.get_bytes(keys::XATTR_DHT_CRASHED)?.first()) {
            None | Some(0) => Self::No,
            Some(1) => Self::Healed,
            Some(_) => Self::Unhealed,
        }
    }

    pub fn added_to(self, xattrs: Option<Dict>) -> Option<Dict> {
        Some(xattrs.unwrap_or_default().with(keys::XATTR_DHT_CRASHED, Value::ptr(vec![self as u8])))
    }
}
