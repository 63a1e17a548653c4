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
//!
//! A module uses only those that stand below it in this table.
//!
//! | module | job |
//! |---|---|
//! | `daemon` | starts the listeners and the tasks, and ends them |
//! | `admin`, `web` | the operations of the API, and what members ask each other; the console and the metrics |
//! | `switch` | what `mortar adopt` and `mortar release` do while this node's daemon does not run |
//! | `mortard` | `Mortard`: all parts side by side, for the operations that need several |
//! | `observe`, `heal`, `bricks` | this node's and the pool's state; questions about heal; brick directories, their ages and marks |
//! | `quota` | the sizes of folders on the bricks; the rounds that share limits |
//! | `mirror` | sends snapshots to a second site, and receives them |
//! | `snapshots` | the cut that takes a snapshot; schedules, heals and lists of changes |
//! | `supervisor` | the processes of bricks, heald and rebalances |
//! | `clients` | port 24007: volfiles, portmap, the witness |
//! | `connect` | the daemon's own connections to a volume's bricks |
//! | `members` | `Node`: one member, with identity, TLS, the consensus and the way to the other members |
//! | `options`, `hooks`, `audit` | how the daemon is started; the admin's scripts; who has changed what |
//! | `paths` | where the daemon keeps what |
//! | `volgen`, `connection_limit` | the text of volfiles; a bound on the connections of a port |
#![forbid(unsafe_code)]

mod admin;
mod audit;
mod bricks;
mod clients;
mod connect;
mod connection_limit;
mod daemon;
#[cfg(test)]
mod fixture;
mod heal;
mod hooks;
mod members;
mod mirror;
mod mortard;
mod observe;
mod options;
mod paths;
mod quota;
mod snapshots;
mod supervisor;
pub mod switch;
pub mod volgen;
mod web;

pub use daemon::{Daemon, run};
pub use members::backup::{RestoreError, Restored, restore};
pub use members::identity::IdentityError;
pub use members::node::StartError;
pub use members::raft::DatabaseError;
pub use members::tls::TlsError;
pub use options::{DoorMode, Options, PEER_PORT, PORT, RotationPeriod, WEB_PORT, Web, everywhere};
pub use supervisor::BRICK_PORTS;
