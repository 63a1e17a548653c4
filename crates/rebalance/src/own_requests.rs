//! The xdata and xattrs that the mover sends, whichever way it moves a file.

use std::collections::BTreeMap;

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::{Dict, Value, keys};

use super::Subvolume;
use super::look::follows_flip;

/// Guards the removal of a link file: refused when it has become a file.
const ONLY_IF_LINK: &str = "unlink-only-if-dht-linkto-file";

/// The xattrs for the source of a move: the link to `target`, and the file's mode without marks.
pub(super) fn pointer(target: &Subvolume, mode: u32) -> Dict {
    Dict::new()
        .with(keys::XATTR_DHT_LINKTO, linkto::value(target.name()))
        .with(keys::XATTR_MIGRATE_MODE, linkto::saved_mode_value(mode))
}

/// The file's xattrs for a copy that is still a link file. The flip completes the ACL, and would remove capabilities.
pub(super) fn early_xattrs(xattrs: &BTreeMap<String, Bytes>) -> Dict {
    let mut dict = Dict::new();
    for (key, value) in xattrs {
        match key.as_str() {
            keys::XATTR_ACL_ACCESS => dict.set(key.clone(), Value::ptr(linkto::acl_of_link(value))),
            _ if follows_flip(key) => {}
            _ => dict.set(key.clone(), Value::Ptr(value.clone())),
        }
    }
    dict
}

/// The xattrs that follow the flip, unless they are `there` already.
pub(super) fn late_xattrs(xattrs: &BTreeMap<String, Bytes>, there: &BTreeMap<String, Bytes>) -> Dict {
    let late = xattrs.iter().filter(|(key, _)| follows_flip(key) && !there.contains_key(*key));
    late.map(|(key, value)| (key.clone().into(), Value::Ptr(value.clone()))).collect()
}

pub(super) fn only_if_link() -> Dict {
    internal().with(ONLY_IF_LINK, Value::Uint(1))
}

pub(super) fn internal() -> Dict {
    Dict::new().with(keys::INTERNAL_FOP, Value::str("yes"))
}
