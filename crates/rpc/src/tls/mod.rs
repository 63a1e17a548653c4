//! TLS 1.3 below the RPC, with plain public keys (RFC 7250) instead of certificates (ADR 24).
//!
//! A handshake proves only that each end holds its key. Whether that key counts is decided above this layer.
//!
//! | module | job |
//! |---|---|
//! | `key` | a host's key and its file; the code by which people compare two keys |
//! | `certificates` | GlusterFS's TLS, for volumes that ask for it |
//! | `handshake` | both sides of the handshake |
//! | `halves` | an encrypted connection that one task reads while others write |

mod certificates;
mod halves;
mod handshake;
mod key;

pub use certificates::CertificateFiles;
pub(crate) use halves::{TlsReader, TlsWriter, split};
pub use handshake::{Acceptor, ClientTls, Encryption, UnknownServer};
pub(crate) use handshake::{Proof, accept, connect};
pub use key::{HostKey, KeyError, code, public_key_of};
