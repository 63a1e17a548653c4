//! Sharding over distribute and two real bricks in temporary directories, with pieces of a few kilobytes.
//!
//! Needs root and a file system with trusted xattrs; without, every test says so and is skipped.

mod files;
mod leftovers;
mod lost_locks;
mod model;
mod removal;
mod rights;
mod together;
mod torn;
mod volume;
