//! The xdata and xattrs that the mover sends, whichever way it moves a file.

use std::collections::BTreeMap;

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::{Dict, Value, keys};

use super::Subvolume;
use super::look::{XATTR_MODE, follows_flip};

/// Guards the removal of a link file: refused when it has become a file.
const ONLY_IF_LINK: &str = "unlink-only-if-dht-linkto-file";

/// The xattrs for the source of a move: the link to `target`, and the file's mode without marks.
pub(super) fn pointer(target: &Subvolume, mode: u32) -> Dict {
    Dict::new()
        .with(keys::XATTR_DHT_LINKTO, linkto::value(target.name()))
        .with(XATTR_MODE, Value::ptr(Bytes::copy_from_slice(&mode.to_be_bytes())))
}

/// The xattrs that do not affect the mode: all but ACLs.
pub(super) fn plain_xattrs(xattrs: &BTreeMap<String, Bytes>) -> Dict {
    let mut dict = Dict::new();
    for (key, value) in xattrs.iter().filter(|(key, _)| !follows_flip(key)) {
        dict.set(key.clone(), Value::Ptr(value.clone()));
    }
    dict
}

pub(super) fn only_if_link() -> Dict {
    internal().with(ONLY_IF_LINK, Value::Uint(1))
}

pub(super) fn internal() -> Dict {
    Dict::new().with(keys::INTERNAL_FOP, Value::str("yes"))
}
