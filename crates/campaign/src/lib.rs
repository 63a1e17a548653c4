//! A campaign: hosts work on a real volume and keep ledgers, events strike in pairs, and judges compare the ledgers
//! with the manual's promises. See `README.md`.
//!
//! It knows Mortar only as a program, so it tests any version. For tests only; nothing that ships depends on it.
#![forbid(unsafe_code)]

mod campaign;
mod clock;
mod cluster;
mod crew;
mod event;
mod judge;
mod ledger;
mod mirror;
mod offline;
mod plan;
mod report;
mod rot;
mod round;
mod settings;
mod setup;
mod snapshots;
mod work;
mod worker;

pub use campaign::run;
pub use report::Report;
pub use settings::Settings;
pub use worker::work_if_asked;
