//! Test beds: several hosts on one machine ([`lab`]), disks over files ([`loop_disk`]), trees compared ([`tree`]), and
//! waiting with an end ([`wait`]).
//!
//! For tests and the benchmark only; nothing that ships depends on it.
#![forbid(unsafe_code)]

#[cfg(test)]
mod arrows;
pub mod cyrus;
pub mod lab;
pub mod loop_disk;
#[cfg(test)]
mod manual;
pub mod messages;
pub mod needs;
pub mod program;
pub mod tree;
#[cfg(test)]
mod type_names;
pub mod wait;
