//! Distribution over real bricks in temporary directories: each brick is a subvolume of its own, or half of a replica
//! set where GlusterFS wrote it.
//!
//! Needs root and a file system with trusted xattrs; without, every test says so and is skipped.

mod away;
mod bricks;
mod concurrent;
mod fixture;
mod growth;
mod left_behind;
mod link_files;
mod lock_order;
mod migration;
mod names;
mod power_cuts;
mod removed;
mod spared;

pub(crate) use mortar_testkit::needs::trusted_xattrs as can_run;
