//! gRPC over a Unix socket, as far as CSI uses it: one message for one message, without compression.

mod client;
mod frame;
mod server;
mod status;

pub use client::call;
pub(crate) use server::{Service, answer, serve};
pub use status::{Code, Status};

const CONTENT_TYPE: &str = "application/grpc";
