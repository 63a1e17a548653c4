//! The command line: one grammar, two faces.
//!
//! `mortar …` shows tables and says what to do next; `gluster …` answers with GlusterFS's text, XML and exit codes, so
//! that scripts keep working. Both use only the daemon's API. The steps are separate: [`grammar`] and [`command`] parse
//! a [`Command`], [`execute`] calls the daemon, and [`face`] formats the result without I/O.
#![forbid(unsafe_code)]

pub mod access;
mod bitrot;
pub mod client;
pub mod command;
pub mod create;
pub mod documents;
pub mod execute;
pub mod face;
pub mod globals;
pub mod glusterfind;
pub mod grammar;
pub mod growth;
mod mirror;
pub mod plan;
pub mod profile;
pub mod prompt;
pub mod quota;
pub mod run;
mod shell;
pub mod snapshot;
mod spares;
mod state;
mod top;
mod upgrade;

pub use command::Command;
pub use face::Output;
pub use globals::Globals;

/// The version of GlusterFS whose words and formats the `gluster` face speaks.
pub const GLUSTER_VERSION: &str = "10.3";
