//! The first moment of an accepted connection, in which it may become encrypted.

use std::io;
use std::time::Duration;

use mortar_api::access::PublicKey;

use crate::server::session::Service;
use crate::socket::Stream;
use crate::tls;

/// The stream to serve, and the client's key if it has begun with TLS.
pub(super) async fn secure(
    stream: Stream,
    service: &dyn Service,
    limit: Duration,
) -> io::Result<(Stream, Option<PublicKey>)> {
    match (stream, service.host_key()) {
        (Stream::Tcp(stream), Some(key)) => tokio::time::timeout(limit, tls::accept(stream, &key)).await?,
        (stream, _) => Ok((stream, None)),
    }
}
