//! The pool as the thin arbiter of GlusterFS's clients (ADR 26).
//!
//! A client with a thin arbiter asks that third party before it acknowledges a change that one of two bricks has missed,
//! and before it reads from one brick alone. A daemon answers these questions from the pool's fences, so the client
//! waits for the pool's decision where it would otherwise fail.
//!
//! | module | job |
//! |---|---|
//! | `choice` | which clients get a thin arbiter, and which member it is |
//! | `session` | one client's connection: the handshake and three fops |
//! | `verdict` | the pool's answers, and the recall of one that holds no longer |

mod choice;
mod session;
mod verdict;

use std::net::SocketAddr;
use std::sync::Arc;

use mortar_rpc::server::{Connection, Listener, Server, Service, Session};
use parking_lot::Mutex;

pub(super) use choice::{Answered, suits};

use crate::clients::volfile_server;
use crate::members::node::Node;
use crate::supervisor::Ports;
use crate::volgen::THIN_ARBITER_PREFIX;

/// This daemon's thin arbiter. It has a port of its own, because a client takes a port that serves the portmap for a
/// daemon's and asks there for another.
#[derive(Debug)]
pub(crate) struct ThinArbiter {
    node: Arc<Node>,
    ports: Arc<Ports>,
    listening: Mutex<Option<(u16, Server)>>,
}

impl ThinArbiter {
    pub(crate) fn new(node: Arc<Node>, ports: Arc<Ports>) -> Self {
        Self { node, ports, listening: Mutex::default() }
    }

    /// The portmap's answer for the thin arbiter of a volume. The port is opened at the first question.
    pub(super) fn port_for(&self, volume: &str) -> Option<u16> {
        self.node.view().state.volumes.get(volume)?;
        let mut listening = self.listening.lock();
        if listening.is_none() {
            let port = self.ports.for_start("", THIN_ARBITER_PREFIX);
            let listener = Listener::bind_tcp(SocketAddr::new(self.node.options.listen, port))
                .inspect_err(|error| tracing::warn!(port, %error, "the thin arbiter cannot listen"))
                .ok()?;
            let service = Arc::new(Sessions(Arc::clone(&self.node)));
            *listening = Some((port, listener.serve(service, volfile_server::options())));
        }
        listening.as_ref().map(|(port, _)| *port)
    }
}

struct Sessions(Arc<Node>);

impl Service for Sessions {
    fn connected(&self, connection: Arc<Connection>) -> Arc<dyn Session> {
        Arc::new(session::ArbiterSession::new(Arc::clone(&self.0), connection))
    }
}
