//! Seeds with faults that strike all bricks at once, and clients as a whole, for every `cargo test`; `crates/sim/README.md` says how to run
//! more.

use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

const ALONE: Setup = Setup {
    scenario: Scenario::Replicate2,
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
    rule: None,
    with_text: false,
};
const MOUNTS: Setup = Setup { caches: true, ..ALONE };

fn check(seeds: std::ops::Range<u64>, setup: Setup, faults: &str) {
    let faults = FaultSet::parse(faults).expect("a list of faults");
    for seed in seeds {
        assert_eq!(
            run(&Setup { seed, faults, ..setup }).failure,
            None,
            "{} {faults:?} seed {seed}",
            setup.scenario.name()
        );
    }
}

/// What was synced is there, and nothing is in split-brain.
#[test]
fn all_bricks_lose_their_power_at_once() {
    check(24..25, ALONE, "kill,blackout");
    check(0..20, ALONE, "blackout");
    check(0..10, MOUNTS, "blackout");
    check(0..10, Setup { scenario: Scenario::Replicate3, ..ALONE }, "blackout");
}

/// The marks that a brick raises at its start must not make clients prefer its copy of a directory.
#[test]
fn a_restarted_brick_is_not_taken_for_the_best_informed() {
    check(2_006_839..2_006_840, ALONE, "kill,partition,disk,spikes");
}

/// Each brick may lose a different part of the creation or removal of a tree.
#[test]
fn all_bricks_of_two_replica_sets_lose_their_power_at_once() {
    check(0..6, Setup { scenario: Scenario::TwoByTwo, operations: 20, ..ALONE }, "blackout");
}

#[test]
fn what_was_answered_while_no_brick_could_be_reached_is_done() {
    check(0..20, MOUNTS, "outage");
    check(0..10, Setup { scenario: Scenario::Replicate3, ..MOUNTS }, "outage");
}

/// The paused client delays the others once, and overwrites nothing that they have done since.
#[test]
fn a_client_stands_still_and_goes_on() {
    check(0..20, MOUNTS, "pause");
    check(0..10, Setup { scenario: Scenario::Replicate3, ..MOUNTS }, "pause");
}

#[test]
fn mounts_of_a_folder_and_of_the_volume_are_one_file_system() {
    check(0..20, Setup { folders: true, ..MOUNTS }, "none");
}

#[test]
fn many_writes_in_a_row_and_a_log_of_all_hosts() {
    check(0..6, Setup { busy: true, ..MOUNTS }, "none");
    check(0..6, Setup { busy: true, ..MOUNTS }, "kill");
}

/// A single write, or a heal, meets a copy that is shorter although it is not accused.
#[test]
fn a_copy_that_a_power_cut_has_shortened_gets_no_zeros() {
    let three = Setup { scenario: Scenario::Replicate3, ..MOUNTS };
    check(200_076..200_077, three, "blackout");
    for seed in [30_491, 100_018] {
        check(seed..seed + 1, Setup { busy: true, ..three }, "blackout");
    }
}

/// No mark says which of two copies has the right names.
#[test]
fn a_name_that_a_power_cut_has_left_on_one_copy_is_taken() {
    for seed in [100_011, 200_285] {
        check(seed..seed + 1, MOUNTS, "blackout");
    }
    check(200_448..200_449, ALONE, "blackout");
}

/// One host loses only the first brick, and another host only the second one.
#[test]
fn a_short_outage_of_the_network_splits_nothing() {
    check(30_832..30_833, MOUNTS, "outage");
    check(30_726..30_727, Setup { busy: true, folders: true, ..MOUNTS }, "pause,outage");
}

/// A client loses its connections after a write, and a heal takes the dirty mark away before the power goes.
#[test]
fn a_source_is_synced_before_it_loses_its_dirty_mark() {
    check(1_002_198..1_002_199, MOUNTS, "blackout");
}

/// A client writes while a brick is away and then stands still. Another host removes the file meanwhile.
#[test]
fn a_removed_file_is_not_read_from_the_copy_that_has_missed_the_readers_write() {
    check(1_002_280..1_002_281, MOUNTS, "pause,kill,power-cut");
}

/// A client has written on one brick alone, and the next outage begins while it connects to the other one.
#[test]
fn outages_in_a_row_split_nothing() {
    check(1_003_464..1_003_465, Setup { folders: true, ..MOUNTS }, "outage");
}

/// A power cut has left a file on one copy, and its client links it while another client lists the directory.
#[test]
fn a_link_that_is_refused_is_never_listed() {
    check(1_009_048..1_009_049, Setup { scenario: Scenario::Replicate3, ..MOUNTS }, "blackout");
}
