//! The bottom of a client's stack (GlusterFS's `protocol/client`): one brick behind a connection that comes back.
//!
//! ```text
//!            ┌────────────── wait 0, 100 ms … 3 s ◄───────────────┐
//!            ▼                                                    │
//!   glusterd:24007 ── DUMP, PORTBYBRICK ──► brick port ── DUMP, SETVOLUME ── open fds again ── Up ── closed: Down
//! ```
//!
//! Fds handed out here are numbers of this layer; each keeps what it needs to be opened again (gfid, flags) and its
//! number on the current connection.
//!
//! ```text
//!   brick                      the layer: requests, open files, upcalls, and the task that connects again
//!     link                     one connection after its handshake; recall_answers and listing work through it
//!     connect, backoff         the handshake, and the pause before the next attempt
//!     subdir                   the directory of a subdirectory mount
//!     fds                      what is open, to be restored on the next connection
//!     absence, unsynced        how long the brick is awaited; what a power cut takes from a brick without replicas
//!     evictions, sole          what the brick has said about this client
//!     host_key                 this host's key, and the keys of the servers that it knows
//!     own_brick                reads the files of a brick on this machine directly
//!
//!   for the layers above:      getspec (volfiles), section (their options), path (from a gfid to a path),
//!                              role (the process of heald or rebalance)
//! ```
#![forbid(unsafe_code)]

mod absence;
mod backoff;
mod brick;
mod connect;
pub mod evictions;
mod fds;
pub mod getspec;
pub mod host_key;
mod link;
mod listing;
mod options;
mod own_brick;
pub mod path;
mod recall_answers;
pub mod role;
pub mod section;
pub mod sole;
mod state;
mod subdir;
pub use mortar_rpc::unbroken;
mod unsynced;

#[cfg(test)]
mod tests;

pub use brick::BrickClient;
pub use connect::ConnectError;
pub use options::{GLUSTERD_PORT, GLUSTERFS_PING_TIMEOUT_SECS, Identity, Options, OptionsError, PING_TIMEOUT_OF_VIRT};
pub use state::ConnectionState;
pub use subdir::MountedDir;
