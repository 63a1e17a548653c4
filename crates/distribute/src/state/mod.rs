//! What the layer keeps between requests: its subvolumes, its open files, and what it remembers of names and inodes.

pub(crate) mod fds;
pub(crate) mod listing;
pub(crate) mod members;
pub(crate) mod memory;
pub(crate) mod subvols;
