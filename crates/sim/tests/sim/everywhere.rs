//! Seeds with faults that strike all bricks at once, and clients as a whole, for every `cargo test`; `crates/sim/README.md` says how to run
//! more.

use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

const ALONE: Setup = Setup { scenario: Scenario::Replicate2, ..Setup::PLAIN };
const MOUNTS: Setup = Setup { caches: true, ..ALONE };

fn check(seeds: impl IntoIterator<Item = u64>, setup: Setup, faults: &str) {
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
fn the_changes_of_a_new_file_travel_as_one_request() {
    cov_mark::check!(file_is_made_with_its_last_name);
    cov_mark::check!(removed_file_is_never_made);
    for faults in ["none", "kill", "outage", "blackout", "pause"] {
        check(0..4, Setup { drafts: true, ..MOUNTS }, faults);
    }
}

/// It notices the loss more than a minute after its last changes, which the disks never had.
#[test]
fn a_client_stands_still_while_all_bricks_lose_their_power() {
    check([40, 96], Setup { scenario: Scenario::Replicate3, drafts: true, ..MOUNTS }, "all");
}

#[test]
fn many_writes_in_a_row_and_a_log_of_all_hosts() {
    check(0..6, Setup { busy: true, ..MOUNTS }, "none");
    check(0..6, Setup { busy: true, ..MOUNTS }, "kill");
}

/// A single write, or a heal, meets a copy that is shorter although it is not accused.
#[test]
fn a_copy_that_a_power_cut_has_shortened_gets_no_zeros() {
    cov_mark::check!(change_finds_a_short_copy);
    cov_mark::check!(heal_accuses_a_short_copy);
    check([30_491, 100_018], Setup { scenario: Scenario::Replicate3, busy: true, ..MOUNTS }, "blackout");
    check([20, 225, 255], Setup { scenario: Scenario::Replicate3, ..MOUNTS }, "blackout");
}

/// No mark says which of two copies has the right names.
#[test]
fn a_name_that_a_power_cut_has_left_on_one_copy_is_taken() {
    cov_mark::check!(name_on_one_copy_is_taken);
    check([200_285], MOUNTS, "blackout");
    check([200_448, 18], ALONE, "blackout");
}

/// One host loses only the first brick, and another host only the second one.
#[test]
fn a_short_outage_of_the_network_splits_nothing() {
    cov_mark::check!(lock_waits_for_all_after_an_outage);
    check([30_832, 2], MOUNTS, "outage");
    check([30_726], Setup { busy: true, folders: true, ..MOUNTS }, "pause,outage");
}

/// A client loses its connections after a write, and a heal takes the dirty mark away before the power goes.
#[test]
fn a_source_is_synced_before_it_loses_its_dirty_mark() {
    cov_mark::check!(dirty_source_is_synced);
    check([1_002_198, 0], MOUNTS, "blackout");
}

/// A client writes while a brick is away, and another host removes the file before the client uses it again.
#[test]
fn a_removed_file_is_not_read_from_the_copy_that_has_missed_the_readers_write() {
    cov_mark::check!(own_write_has_gone_with_the_file);
    for setup in [6_000_207, 6_000_786].map(mortar_sim::pair::draw) {
        assert_eq!(run(&setup).failure, None, "{setup:?}");
    }
}

/// A client has written on one brick alone, and the next outage begins while it connects to the other one.
#[test]
fn outages_in_a_row_split_nothing() {
    check(1_003_464..1_003_465, Setup { folders: true, ..MOUNTS }, "outage");
}

/// A power cut has left a file on one copy, and its client links it while another client lists the directory.
#[test]
fn a_link_that_is_refused_is_never_listed() {
    cov_mark::check!(link_is_refused_before_it_is_made);
    check([1_009_048, 25, 37], Setup { scenario: Scenario::Replicate3, ..MOUNTS }, "blackout");
}
