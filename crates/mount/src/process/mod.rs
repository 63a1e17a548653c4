//! The process of a mount, from its start to its end: threads, the loop over the kernel's requests, and the tasks beside it.

mod control;
mod node_limit;
pub mod run;
pub mod running;
mod runtime;
pub mod session;
pub mod watchdog;
