//! A host that nobody has let in, for tests and fuzzers. It knows the protocols and the volume's name, and no secret.
//!
//! | module | job |
//! |---|---|
//! | `site` | a daemon with a secured volume, and bricks, in this process |
//! | `line` | the stranger's connections: plain or with TLS, for RPC or HTTP |
//! | `messages` | every RPC that the site serves, with the answer that a stranger must get |
//! | `targets` | what the fuzzers run: `codecs` for single parsers, `ports` for all that a connection reaches |

mod codecs;
pub mod line;
pub mod messages;
mod ports;
pub mod site;
pub mod targets;
