//! Seeds of the simulation that every `cargo test` runs; `crates/sim/README.md` says how to run more.

mod delivery;
mod everywhere;
mod freeze;
mod growth;
mod managed;
mod pairs;
mod quota;
mod rules;
mod seeds;
mod sets;
mod snapshots;
