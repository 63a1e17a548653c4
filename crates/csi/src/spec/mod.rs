//! The messages of CSI 1.x (package `csi.v1`), with the numbers that the specification gives their fields.
//!
//! Only the fields that the driver reads or writes are here. Decoding skips the others, so a secret never reaches a log.
//! A `oneof` is written as optional fields, and an enumeration as a number: both look the same on the wire.

mod common;
mod controller;
mod identity;
mod node;
mod snapshot;
#[cfg(test)]
mod tests;

pub use common::*;
pub use controller::*;
pub use identity::*;
pub use node::*;
pub use snapshot::*;
