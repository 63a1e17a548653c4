//! Serves RPC programs on TCP and Unix sockets.
//!
//! ```text
//! Listener ── serve(Service) ──► Server           accept loop, shutdown
//!                 │ per connection
//!                 ▼
//!            Connection ◄── Session               callbacks, close │ programs, handle
//! ```
//!
//! A connection's task ([`driver`]) decodes calls and polls each handler once in place; one that is not ready waits in a set of the
//! connection, so replies come in any order. All replies that are ready in one wake-up leave in one write.
//! Large calls of background clients are performed on other threads ([`beside`]).

mod beside;
mod connection;
mod driver;
mod handoff;
mod listener;
mod options;
mod pauses;
mod pulse;
mod replies;
mod room;
mod secure;
mod session;

pub use connection::{Connection, Peer};
pub use listener::bind_unix_socket;
pub use listener::{Listener, Server};
pub use mortar_wire::programs::Program;
pub use options::Options;
pub use room::{Room, Taken};
pub use session::{IncomingCall, Response, Service, Session};
