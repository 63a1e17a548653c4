//! Heal of real bricks: a client works while a brick is away, the brick comes back, and both must be the same.
//!
//! Needs root and a file system with trusted xattrs; without, every test says so and is skipped.

mod away;
mod bricks;
mod concurrent;
mod files;
mod fixtures;
mod interrupted;
mod joined;
mod more;
mod on_access;
mod scenarios;
mod sharded;
mod silent_mounts;
mod split_brain;
mod together;
mod tree;
mod verify;
mod witness;

pub(crate) use mortar_testkit::needs::trusted_xattrs as can_run;
