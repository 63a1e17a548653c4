//! The first moment of an accepted connection, in which it may become encrypted.

use std::io;
use std::time::Duration;

use crate::server::session::Service;
use crate::socket::Stream;
use crate::tls::{self, Proof};

/// The stream to serve, and what the client has proved.
pub(super) async fn secure(stream: Stream, service: &dyn Service, limit: Duration) -> io::Result<(Stream, Proof)> {
    match (stream, service.acceptor()) {
        (Stream::Tcp(stream), Some(acceptor)) => tokio::time::timeout(limit, tls::accept(stream, acceptor)).await?,
        (stream, _) => Ok((stream, Proof::Nothing)),
    }
}
