//! Snapshots that are cut while clients work and bricks fail. The bricks' steps, the mounts' pause and the choice of holders are
//! real. The daemon's steps are modelled, and a snapshot is a copy of a disk's tree.
//!
//! ```text
//!  chain, actors → Kernel → Switch → Link → Net → PromiseLayer → Locks → Barrier → Disk
//!                                       daemon → Cuts ─┴───────────┴────────┘
//! ```

mod chain;
mod daemon;
mod process;

pub(crate) use chain::Chain;
pub(crate) use daemon::{CutDaemon, CutSnapshot};
pub(crate) use process::{Barrier, CutProcess};
