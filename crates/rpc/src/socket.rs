//! TCP, TLS and Unix stream sockets behind one type, with the options that GlusterFS sets.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::net::{Shutdown, shutdown, sockopt};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::{TcpStream, UnixStream, tcp, unix};

use crate::tls::{self, TlsReader, TlsWriter};

/// Where a server listens.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Endpoint {
    /// A name may resolve to several addresses; each is tried in turn.
    Host {
        host: String,
        port: u16,
    },
    Address(SocketAddr),
    Unix(PathBuf),
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host { host, port } => write!(f, "{host}:{port}"),
            Self::Address(address) => address.fmt(f),
            Self::Unix(path) => path.display().fmt(f),
        }
    }
}

/// TCP keepalive, to notice a peer that vanished while nothing is asked of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Keepalive {
    /// The idle time before the first probe. Only whole seconds count.
    pub idle: Duration,
    pub interval: Duration,
    pub count: u32,
}

impl Default for Keepalive {
    /// The `transport.socket.keepalive-*` values of generated volfiles.
    fn default() -> Self {
        Self { idle: Duration::from_secs(20), interval: Duration::from_secs(2), count: 9 }
    }
}

/// TCP_NODELAY, keepalive and, unless zero, TCP_USER_TIMEOUT (how long sent data may stay unacknowledged).
pub(crate) fn set_options(stream: &TcpStream, keepalive: Keepalive, user_timeout: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, keepalive.idle)?;
    sockopt::set_tcp_keepintvl(stream, keepalive.interval)?;
    sockopt::set_tcp_keepcnt(stream, keepalive.count)?;
    if !user_timeout.is_zero() {
        let millis = u32::try_from(user_timeout.as_millis()).unwrap_or(u32::MAX);
        sockopt::set_tcp_user_timeout(stream, millis)?;
    }
    Ok(())
}

/// Whether both ends of the connection are on this machine.
pub(crate) fn is_within_machine(stream: &TcpStream) -> io::Result<bool> {
    let peer = stream.peer_addr()?.ip();
    Ok(peer.is_loopback() || peer == stream.local_addr()?.ip())
}

#[derive(Debug)]
pub(crate) enum Stream {
    Tcp(TcpStream),
    /// After the handshake.
    Tls(TcpStream, Box<rustls::Connection>),
    Unix(UnixStream),
}

impl Stream {
    pub(crate) fn into_split(self) -> (ReadHalf, WriteHalf) {
        match self {
            Self::Tcp(stream) => {
                let (read, write) = stream.into_split();
                (ReadHalf::Tcp(read), WriteHalf::Tcp(write))
            }
            Self::Tls(stream, session) => {
                let (read, write) = tls::split(stream, *session);
                (ReadHalf::Tls(read), WriteHalf::Tls(write))
            }
            Self::Unix(stream) => {
                let (read, write) = stream.into_split();
                (ReadHalf::Unix(read), WriteHalf::Unix(write))
            }
        }
    }
}

#[derive(Debug)]
pub(crate) enum ReadHalf {
    Tcp(tcp::OwnedReadHalf),
    Tls(TlsReader),
    Unix(unix::OwnedReadHalf),
}

impl AsyncRead for ReadHalf {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(half) => Pin::new(half).poll_read(cx, buf),
            Self::Tls(half) => Pin::new(half).poll_read(cx, buf),
            Self::Unix(half) => Pin::new(half).poll_read(cx, buf),
        }
    }
}

/// Writes through a shared reference: several tasks send on one connection. Bytes that were not written must be offered
/// again, before any others.
#[derive(Debug)]
pub(crate) enum WriteHalf {
    Tcp(tcp::OwnedWriteHalf),
    Tls(TlsWriter),
    Unix(unix::OwnedWriteHalf),
}

impl WriteHalf {
    pub(crate) fn try_write(&self, data: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(half) => half.try_write(data),
            Self::Tls(half) => half.try_write_vectored(&[io::IoSlice::new(data)]),
            Self::Unix(half) => half.try_write(data),
        }
    }

    pub(crate) fn try_write_vectored(&self, data: &[io::IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Tcp(half) => half.try_write_vectored(data),
            Self::Tls(half) => half.try_write_vectored(data),
            Self::Unix(half) => half.try_write_vectored(data),
        }
    }

    /// Whether the socket takes data. Only the connection's own task may ask: one waker is kept.
    pub(crate) fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(half) | Self::Tls(TlsWriter { socket: half, .. }) => half.as_ref().poll_write_ready(cx),
            Self::Unix(half) => half.as_ref().poll_write_ready(cx),
        }
    }

    /// Lowers TCP_USER_TIMEOUT (see [`set_options`]) to `limit`.
    pub(crate) fn limit_user_timeout(&self, limit: Duration) {
        let (Self::Tcp(half) | Self::Tls(TlsWriter { socket: half, .. })) = self else { return };
        let limit = u32::try_from(limit.as_millis()).unwrap_or(u32::MAX);
        let is_lower = sockopt::tcp_user_timeout(half.as_ref()).is_ok_and(|now| now == 0 || now > limit);
        // Ignore an error: a closed socket needs no timeout.
        let _ = is_lower.then(|| sockopt::set_tcp_user_timeout(half.as_ref(), limit));
    }

    /// Ends both directions at once; the connection's task then reads the end of the stream.
    pub(crate) fn close(&self) {
        // It fails only when the peer has closed already.
        let _ = shutdown(self.as_fd(), Shutdown::Both);
    }
}

impl AsFd for WriteHalf {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(half) | Self::Tls(TlsWriter { socket: half, .. }) => half.as_ref().as_fd(),
            Self::Unix(half) => half.as_ref().as_fd(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_limit_only_lowers_the_time_that_data_may_stay_unacknowledged() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        set_options(&stream, Keepalive::default(), Duration::from_secs(42)).unwrap();
        let (_read, write) = Stream::Tcp(stream).into_split();
        for (limit, left) in [(60, 42_000), (5, 5000), (7, 5000)] {
            write.limit_user_timeout(Duration::from_secs(limit));
            assert_eq!(sockopt::tcp_user_timeout(write.as_fd()).unwrap(), left);
        }
    }
}
