//! TLS 1.3 below the RPC, with plain public keys (RFC 7250) instead of certificates (ADR 24).
//!
//! A handshake proves only that each end holds its key. Whether that key counts is decided above this layer.
//!
//! | module | job |
//! |---|---|
//! | `key` | a host's key; the code by which people compare two keys |
//! | `key_file` | its file, and how a new key gets there |
//! | `lineage` | the proof that a key has replaced earlier ones |
//! | `vouchers` | the proof that earlier members have taken a server in |
//! | `certificates` | GlusterFS's TLS, for volumes that ask for it |
//! | `handshake` | both sides of the handshake |
//! | `halves` | an encrypted connection that one task reads while others write |

mod certificates;
mod halves;
mod handshake;
mod key;
mod key_file;
mod lineage;
mod vouchers;

pub use certificates::CertificateFiles;
pub(crate) use halves::{TlsReader, TlsWriter, split};
pub use handshake::{Acceptor, ClientTls, Encryption, UnknownServer};
pub(crate) use handshake::{Proof, accept, connect};
pub use key::{HostKey, code};
pub use key_file::KeyError;
pub use lineage::{keys_in_certificate, proved_keys};
pub use vouchers::{LogPosition, Vouchers};
