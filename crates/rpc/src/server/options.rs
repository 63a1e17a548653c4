//! Limits of a server and its connections.

use std::time::Duration;

use mortar_wire::record::RECORD_BYTES_DEFAULT;

use crate::socket::Keepalive;

/// Limits of a server and its connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// A connection that announces a larger record is closed.
    pub record_bytes_max: usize,
    /// The most calls of one connection that run concurrently. At this limit the connection is not read
    /// (`rpc.outstanding-rpc-limit`).
    pub outstanding_max: usize,
    /// The most calls of one connection that may wait for other clients. Further ones are refused with SYSTEM_ERR.
    pub waiting_max: usize,
    /// The most open connections. Further ones are closed immediately.
    pub connections_max: usize,
    /// The most connections from one address, so that one host cannot take them all. A host has one for each of its
    /// mounts, and briefly one for each brick of each mount.
    pub connections_per_address_max: usize,
    /// A connection that is not admitted by then is closed ([`Session::is_admitted`](super::Session::is_admitted)).
    pub admission_timeout: Duration,
    /// A connection that has the shared memory for a large record is closed when no byte of it arrives for this long.
    pub large_record_timeout: Duration,
    pub keepalive: Keepalive,
    /// Data that stays unacknowledged for this long ends the connection (`transport.tcp-user-timeout`). Zero: the
    /// kernel's rule.
    pub user_timeout: Duration,
    /// Calls may block their connection's thread while they wait for a disk. Clients that ask for it are sent signs of
    /// life meanwhile ([`Connection::want_pulse`](super::Connection::want_pulse)).
    pub pulse: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            record_bytes_max: RECORD_BYTES_DEFAULT,
            outstanding_max: 64,
            waiting_max: 16 << 10,
            connections_max: 16 << 10,
            connections_per_address_max: 4 << 10,
            admission_timeout: Duration::from_secs(10),
            large_record_timeout: Duration::from_secs(10),
            keepalive: Keepalive::default(),
            user_timeout: Duration::from_secs(42),
            pulse: false,
        }
    }
}
