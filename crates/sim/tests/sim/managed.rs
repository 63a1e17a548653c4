//! Seeds of volumes that run the pool's volfiles while an admin changes them; `crates/sim/README.md` says how to run more.

use mortar_sim::plant::Plant;
use mortar_sim::rules::Rule;
use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

const GROWING: Setup = Setup {
    scenario: Scenario::TwoByTwo,
    faults: FaultSet { kill: true, partition: true, ..FaultSet::NONE },
    operations: 15,
    caches: true,
    leads: true,
    managed: true,
    ..Setup::PLAIN
};
const SHARDED_LOG: Setup = Setup { sharded: true, caches: false, leads: false, ..with(Rule::Grows) };

const fn with(rule: Rule) -> Setup {
    Setup { rule: Some(rule), operations: 20, ..GROWING }
}

fn check(setup: Setup, seeds: impl IntoIterator<Item = u64>) {
    for setup in seeds.into_iter().map(|seed| Setup { seed, ..setup }) {
        assert_eq!(run(&setup).failure, None, "{setup:?}");
    }
}

#[test]
fn the_rules_hold_while_the_volume_grows_and_shrinks() {
    for rule in [Rule::Locks, Rule::Maildir, Rule::Replace, Rule::Grows] {
        check(with(rule), 0..3);
        check(Setup { sharded: true, ..with(rule) }, 0..2);
    }
}

#[test]
fn a_mover_whose_server_is_cut_off_does_not_split_two_replicas() {
    let faults = FaultSet { partition: true, isolation: true, ..FaultSet::NONE };
    let (setup, seeds) = (Setup { faults, caches: false, leads: false, ..with(Rule::Grows) }, [31, 65, 87]);
    let planted = |seed| Setup { seed, plant: Some(Plant::PresumedStopped), ..setup };
    assert!(seeds.into_iter().any(|seed| run(&planted(seed)).failure.is_some()), "no seed reaches the case");
    check(setup, seeds);
}

#[test]
fn the_same_seed_is_the_same_run() {
    assert_eq!(run(&SHARDED_LOG).hash, run(&SHARDED_LOG).hash);
}

#[test]
fn a_lock_file_in_the_root_has_one_owner_when_the_second_set_is_added() {
    cov_mark::check!(root_stays_on_the_first_subvolume);
    check(Setup { caches: false, leads: false, operations: 40, ..with(Rule::Dotlock) }, [0, 7, 8]);
}

#[test]
fn a_copy_with_an_old_layout_does_not_accuse_the_good_one() {
    cov_mark::check!(misplaced_name_is_taken_back);
    check(Setup { leads: false, ..with(Rule::Maildir) }, [28]);
    check(with(Rule::Maildir), [2, 14, 23, 44]);
}

#[test]
fn a_copy_that_has_missed_a_move_swallows_no_write() {
    cov_mark::check!(stale_mode_is_corrected);
    check(with(Rule::Grows), [320, 411]);
    check(GROWING, [274]);
}

#[test]
fn no_line_is_appended_by_the_size_of_a_stale_copy() {
    cov_mark::check!(recall_has_overtaken_a_lookup);
    cov_mark::check!(stale_copy_has_gone_during_a_lookup);
    check(SHARDED_LOG, [0, 13, 24, 59, 14, 50, 74]);
}

#[test]
fn a_copy_that_is_healed_while_the_file_is_open_gets_its_size() {
    cov_mark::check!(healed_copy_misses_attributes);
    check(SHARDED_LOG, [17, 87, 141, 168]);
}

#[test]
fn two_hosts_replace_a_sharded_file_at_once() {
    check(Setup { scenario: Scenario::Witness, sharded: true, leads: false, ..with(Rule::Replace) }, [54, 291]);
}

#[test]
fn no_mount_misses_a_directory_on_the_new_set() {
    cov_mark::check!(new_directory_waits_for_other_mounts);
    check(GROWING, [217, 452]);
}

#[test]
fn a_mover_that_has_lost_one_lock_does_not_wait_for_a_writer_that_waits_for_it() {
    cov_mark::check!(writers_go_on_before_a_late_unlink);
    // These seeds have no witness. The plant lets the mover go on without a brick, as a witness would.
    let plant = Some(Plant::PresumedStopped);
    check(Setup { operations: 15, plant, ..with(Rule::Locks) }, [130_005]);
    check(Setup { operations: 15, plant, ..with(Rule::Grows) }, [101_001]);
}

#[test]
fn a_directory_that_a_late_mount_removes_does_not_stay_on_new_bricks() {
    cov_mark::check!(directory_stays_off_a_new_subvolume);
    check(GROWING, [105_012, 107_018]);
}

#[test]
fn a_write_to_a_copy_that_has_missed_the_removal_keeps_no_pieces() {
    cov_mark::check!(attributes_change_on_a_file_that_a_copy_lacks);
    check(Setup { scenario: Scenario::Witness, sharded: true, operations: 12, ..GROWING }, [122_006, 122_008, 122_029]);
}
