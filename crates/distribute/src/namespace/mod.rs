//! One tree of names from all subvolumes: what a name leads to, and how a directory is read and healed.

pub(crate) mod directory;
pub(crate) mod heal;
mod interrupted;
pub(crate) mod lookup;
mod rivals;
pub(crate) mod view;
