//! The calling side of a connection.

mod calls;
mod connection;
mod driver;

pub use calls::CallError;
pub use connection::{ClientConnection, ConnectOptions};
pub use driver::{CloseReason, Events};
