//! The brick: one directory, served to GlusterFS's and Mortar's clients.
//!
//! ```text
//! server (rpc, handshake, fd table) → upcall → locks → arbiter (only on an arbiter brick) → store (posix, index)
//! ```
//!
//! Every layer but the topmost is a [`mortar_types::Fops`]. [`run`] builds the stack from a brick volfile.
//!
//! ```text
//! run/             the process: start, signals, the control socket
//! server/          connections: handshake, fd numbers, counters
//! options          a volfile as the options of all layers; auth and squash are two of its rules
//! upcall/          promises to clients, recalls, sole clients, evictions
//! locks/           inodelk, entrylk and POSIX locks
//! arbiter          the layer of a brick that keeps no contents
//! store/           performs requests on the disk; done recognises a change that is sent again
//! index/           the list of inodes and names that need a heal
//! tree/            the directory on disk: inodes, handles, names, times, permissions, open files
//! intents/         the log that syncs small new files
//! ```
#![forbid(unsafe_code)]

mod arbiter;
pub mod auth;
pub mod done;
pub mod index;
mod intents;
pub mod locks;
pub mod options;
pub mod run;
pub mod server;
mod squash;
pub mod store;
mod tree;
pub mod upcall;
