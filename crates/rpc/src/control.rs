//! Control sockets: how the node's daemon asks the processes it supervises.
//!
//! One JSON object per line, a request and then its reply, on a Unix socket; the daemon keeps one connection open to
//! each process, and its end of file means that the process has died.

mod client;
mod line;
mod server;

pub use client::{Client, Error};
pub use server::{ControlServer, Handler, serve};

/// The longest line in either direction. A status with clients has a few hundred bytes per client.
pub const LINE_BYTES_MAX: usize = 4 << 20;
