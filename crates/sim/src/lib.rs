//! Deterministic simulation: real client layers (`mortar_replicate`, `heal`) over the real lock layer of bricks
//! (`mortar_brick::locks`), with the network, the time and the disks simulated from one seed.
//!
//! ```text
//!  actors → Replicate → Link ─┐                        ┌─ Locks → Disk
//!  healer → ReplicaSet → Link ┴→ Net (one event queue) ┴→ brick sessions
//! ```
//!
//! Everything runs in one thread under tokio's paused clock; the only source of chance is [`mortar_fakes::rng::Rng`]. The
//! same seed gives the same run, step for step ([`run::Report::hash`]). For development only.
#![forbid(unsafe_code)]

pub mod actor;
pub mod brick;
pub mod faults;
pub mod growth;
pub mod history;
mod kernel;
pub mod lead;
pub mod link;
mod managed;
pub mod net;
pub mod pair;
pub mod plant;
mod quota;
mod replicas;
pub mod rules;
pub mod run;
pub mod scenario;
mod sets;
mod snapshots;
pub mod standstill;
pub mod trace;
mod walk;
mod witness;
