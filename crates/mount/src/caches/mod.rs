//! What the mount remembers of names and directories, in addition to the node table.

pub mod directories;
pub(crate) mod late_names;
pub mod negative_names;
pub(crate) mod shared_names;
