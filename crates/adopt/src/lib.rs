//! Takes a host over from GlusterFS and gives it back, while the other hosts go on serving (docs/adr/0021).
//!
//! A module uses only those that stand below it in this table.
//!
//! | module | job | I/O |
//! |---|---|---|
//! | `adoption`, `release` | the steps of the two commands, and what an interruption leaves | yes |
//! | `watch` | looks at bricks, heals, and waits until this host's bricks may go down | yes |
//! | `host` | GlusterFS's processes and Mortar's daemon: found, ended, started | yes |
//! | `judge` | from facts to findings | no |
//! | `store` | GlusterFS's `/var/lib/glusterd`: its files, what they say, what is written back | `store::disk` only |
//! | `report`, `error` | findings with their verdicts; why a command could not go on | no |
#![forbid(unsafe_code)]

pub mod adoption;
mod error;
mod host;
pub mod judge;
pub mod release;
mod report;
pub mod store;
mod watch;

pub use error::Error;
pub use report::{Finding, Report, Topic, Verdict};
pub use watch::Patience;
