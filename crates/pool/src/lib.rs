//! `mortard`, one per node: pool membership, volume configuration, supervision, volfile server and portmap.
//!
//! ```text
//!   24008 (mTLS)   ─┐                      ┌─ raft ── redb: log, state
//!   mortard.sock   ─┼─ admin ──── node ────┤
//!                   │                      └─ view ─┬─ supervisor ── bricks, heald
//!   24007 (RPC)    ─┴─ volfile_server ──────────────┘
//! ```
//!
//! The view is the configuration that this node has applied. Everything that serves or supervises follows it, so it
//! works right after a start and without a quorum; only changes go through the consensus.
#![forbid(unsafe_code)]

mod admin;
mod bricks;
mod clients;
mod connection_limit;
mod daemon;
#[cfg(test)]
mod fixture;
mod heal;
mod hooks;
mod members;
mod observe;
mod options;
mod paths;
mod supervisor;
pub mod volgen;
mod web;

pub use daemon::{Daemon, run};
pub use members::backup::{RestoreError, Restored, restore};
pub use members::identity::IdentityError;
pub use members::node::StartError;
pub use members::raft::DatabaseError;
pub use members::tls::TlsError;
pub use options::{Options, PEER_PORT, PORT, WEB_PORT, Web, everywhere};
