//! An encrypted connection that one task reads while others write.
//!
//! Both halves need the one session of rustls. They lock it only to encrypt or decrypt, never during a system call.

use std::io::{self, BufRead as _, IoSlice, Write as _};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use mortar_wire::record;
use parking_lot::Mutex;
use rustls::Connection;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::{TcpStream, tcp};

/// How much is encrypted for one system call, and read by one. It fits into a processor's cache, and lets the peer
/// decrypt one part of a large message while the next is encrypted.
const PART_BYTES: usize = 128 << 10;
/// How much a connection reads at a time until it has received a large message.
const FIRST_READ_BYTES: usize = 8 << 10;

pub(crate) fn split(stream: TcpStream, mut session: Connection) -> (TlsReader, TlsWriter) {
    // The writer bounds what it hands to the session.
    session.set_buffer_limit(None);
    let (session, (read, write)) = (Arc::new(Mutex::new(session)), stream.into_split());
    let reader = TlsReader { socket: read, session: Arc::clone(&session), received: Vec::new(), taken: 0 };
    (reader, TlsWriter { socket: write, session, part: Mutex::default() })
}

#[derive(Debug)]
pub(crate) struct TlsReader {
    socket: tcp::OwnedReadHalf,
    session: Arc<Mutex<Connection>>,
    /// Encrypted bytes, of which the session has the first `taken`.
    received: Vec<u8>,
    taken: usize,
}

impl TlsReader {
    /// Decrypts what has been received, as far as `out` has room. Returns false if the peer has ended the session.
    fn decrypt(&mut self, out: &mut ReadBuf<'_>) -> io::Result<bool> {
        while out.remaining() > 0 {
            let mut session = self.session.lock();
            let mut reader = session.reader();
            match reader.fill_buf() {
                Ok([]) => return Ok(false),
                Ok(plain) => {
                    let count = plain.len().min(out.remaining());
                    out.put_slice(&plain[..count]);
                    reader.consume(count);
                }
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) if self.taken == self.received.len() => break,
                Err(_) => {
                    self.taken += session.read_tls(&mut &self.received[self.taken..])?;
                    session.process_new_packets().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
                }
            }
        }
        Ok(true)
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        use tokio::io::AsyncReadExt as _;
        debug_assert_eq!(self.taken, self.received.len(), "the socket is read only when the session has everything");
        let was_full = !self.received.is_empty() && self.received.len() == self.received.capacity();
        self.received.clear();
        self.taken = 0;
        self.received.reserve_exact(if was_full { PART_BYTES } else { FIRST_READ_BYTES });
        // Stateless and cancel safe, so it may be made anew for each poll.
        std::pin::pin!(self.socket.read_buf(&mut self.received)).poll(cx)
    }
}

impl AsyncRead for TlsReader {
    /// A connection may end without TLS's own notice. That hides nothing, because every RPC record has its length.
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (reader, before) = (self.get_mut(), out.filled().len());
        while reader.decrypt(out)? && out.filled().len() == before && out.remaining() > 0 {
            if ready!(reader.poll_receive(cx))? == 0 {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[derive(Debug)]
pub(crate) struct TlsWriter {
    pub(crate) socket: tcp::OwnedWriteHalf,
    session: Arc<Mutex<Connection>>,
    part: Mutex<Part>,
}

/// The encrypted form of the first bytes that the caller has to send.
#[derive(Debug, Default)]
struct Part {
    encrypted: Vec<u8>,
    sent: usize,
    /// How many of the caller's bytes it stands for; 0 if there is no part.
    plain_bytes: usize,
    /// How many bytes of its last message come after it.
    message_rest: usize,
}

impl TlsWriter {
    /// Sends a first part of `data`, which is RPC messages with their record marks. That part counts as written only
    /// when the socket has all of it, so after `WouldBlock` the caller must offer the same bytes again.
    pub(crate) fn try_write_vectored(&self, data: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut part = self.part.lock();
        if part.plain_bytes == 0 {
            self.encrypt(data, &mut part)?;
        }
        while part.sent < part.encrypted.len() {
            match self.socket.try_write(&part.encrypted[part.sent..])? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => part.sent += count,
            }
        }
        Ok(std::mem::take(&mut part.plain_bytes))
    }

    fn encrypt(&self, data: &[IoSlice<'_>], part: &mut Part) -> io::Result<()> {
        part.encrypted.clear();
        part.sent = 0;
        let messages = cut_at_messages(data, &mut part.message_rest);
        let mut session = self.session.lock();
        // No TLS record may hold parts of two messages. GlusterFS reads one message and then waits for the socket, so
        // it would not see a second one that OpenSSL has decrypted already.
        for slices in messages {
            part.plain_bytes += session.writer().write_vectored(&slices)?;
        }
        while session.wants_write() {
            session.write_tls(&mut part.encrypted)?;
        }
        Ok(())
    }
}

/// Returns the bytes of the next part, message by message. `rest`: how many bytes of a message that has begun are still
/// to come.
fn cut_at_messages<'a>(data: &'a [IoSlice<'_>], rest: &mut usize) -> Vec<Vec<IoSlice<'a>>> {
    // A message of 128 KiB has a header too, which must not need a system call of its own.
    let mut room = PART_BYTES + (4 << 10);
    let mut messages: Vec<Vec<IoSlice<'a>>> = Vec::new();
    for mut bytes in data.iter().map(|slice| &**slice) {
        while room > 0 && !bytes.is_empty() {
            let begins = *rest == 0;
            if begins {
                // A record mark lies in one slice. Only a closed connection, which sends nothing, may offer less.
                *rest = bytes.first_chunk().map_or(bytes.len(), |mark| record::fragment_bytes(*mark));
            }
            let (taken, left) = bytes.split_at(bytes.len().min(room).min(*rest));
            (bytes, room, *rest) = (left, room - taken.len(), *rest - taken.len());
            match messages.last_mut().filter(|_| !begins) {
                Some(slices) => slices.push(IoSlice::new(taken)),
                None => messages.push(vec![IoSlice::new(taken)]),
            }
        }
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_cut_wherever_a_message_ends() {
        let message = |bytes: usize| [&record::header(bytes - 4).unwrap()[..], &vec![7; bytes - 4]].concat();
        let all = [10, 4, 200_000, 30, 20].map(message).concat();
        let mut rest = 0;
        let mut lengths = |slices: &[&[u8]]| -> Vec<Vec<usize>> {
            let slices: Vec<_> = slices.iter().map(|slice| IoSlice::new(slice)).collect();
            let messages = cut_at_messages(&slices, &mut rest);
            messages.iter().map(|slices| slices.iter().map(|slice| slice.len()).collect()).collect()
        };
        assert_eq!(lengths(&[&all[..100], &all[100..]]), [vec![10], vec![4], vec![86, 135_068]]);
        assert_eq!(lengths(&[&all[135_168..]]), [[64_846], [30], [20]]);
        assert_eq!(rest, 0);
    }
}
