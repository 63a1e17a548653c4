//! Seeds of the simulation that every `cargo test` runs; `crates/sim/README.md` says how to run more.

mod delivery;
mod everywhere;
mod freeze;
mod growth;
mod managed;
mod rules;
mod seeds;
mod sets;

use mortar_sim::scenario::{FaultSet, Scenario, Setup};

/// Three copies, without faults or options.
const PLAIN: Setup = Setup {
    scenario: Scenario::Replicate3,
    seed: 0,
    plant: None,
    faults: FaultSet::NONE,
    operations: 40,
    contended: false,
    caches: false,
    busy: false,
    folders: false,
    leads: false,
    unlisted: false,
    managed: false,
    sharded: false,
    patient: false,
    rule: None,
    with_text: false,
};
