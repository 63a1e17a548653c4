//! A volume that grows and shrinks: clients at work on `mortar_distribute`, the admin adds and removes bricks, the
//! real crawl and mover of `mortar_rebalance` follow, and anything may die or be cut off meanwhile.
//!
//! ```text
//!  actors → Mount → Distribute → Link ─┐
//!  admin → pool → Process (crawl) ─────┴→ Net → brick sessions → Locks → Disk
//! ```
//!
//! Subvolumes are single bricks: [`crate::sets`] has replica sets instead.

mod admin;
pub(crate) mod check;
mod client;
mod config;
mod faults;
mod mount;
mod play;
pub(crate) mod process;

pub use play::play;
