//! Snapshots as the clients of a volume use them (ADR 34). Bricks keep them, and serve each as a view.
//!
//! ```text
//! connect   a graph over the volfile that a daemon has for a key
//! diff      asks a holder of each replica set what has changed between two snapshots
//! restore   makes a folder equal to one of a snapshot, or a volume to a snapshot of another site
//! snaps     the directory `.snaps` in every directory
//! ```
#![forbid(unsafe_code)]

pub mod connect;
pub mod diff;
pub mod restore;
pub mod snaps;
