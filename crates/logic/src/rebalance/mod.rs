//! Decisions of a rebalance: which node moves a file, how a listed name is treated, which directory is next, where to
//! resume after a crash, and how long the job will take. Where a file goes is in [`crate::distribute::moves`], and how
//! fast in [`crate::pace`].

pub mod checkpoint;
pub mod judge;
pub mod meter;
pub mod pending;
pub mod share;
