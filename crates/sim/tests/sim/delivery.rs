//! Seeds in which a mail server works while a brick is killed and all lose their power.

use mortar_sim::rules::Rule;
use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

const MAIL: Setup = Setup {
    faults: FaultSet { kill: true, blackout: true, ..FaultSet::NONE },
    operations: 30,
    leads: true,
    managed: true,
    patient: true,
    rule: Some(Rule::Delivery),
    ..Setup::PLAIN
};
const GROWING: Setup = Setup { scenario: Scenario::TwoByTwo, caches: true, ..MAIL };

fn check(setup: Setup) {
    assert_eq!(run(&setup).failure, None, "{setup:?}");
}

#[test]
fn a_rename_that_one_copy_has_kept_stays_once_it_is_synced() {
    cov_mark::check!(found_change_is_recorded);
    check(Setup { operations: 20, seed: 61, ..MAIL });
}

#[test]
fn a_synced_file_keeps_the_name_that_an_absent_copy_loses() {
    cov_mark::check!(sync_of_a_file_reaches_its_directory);
    check(Setup { scenario: Scenario::Arbiter, caches: true, seed: 97, ..MAIL });
}

#[test]
fn a_copy_with_an_old_layout_makes_up_the_quorum() {
    cov_mark::check!(old_layout_is_overruled);
    check(Setup { scenario: Scenario::TwoByThree, seed: 53, ..MAIL });
}

#[test]
fn the_source_of_a_move_brings_no_removed_mail_back() {
    cov_mark::check!(old_source_is_removed_later);
    cov_mark::check!(source_of_a_removed_file_is_removed_later);
    [0, 58, 63, 77, 83, 106, 116].into_iter().for_each(|seed| check(Setup { seed, ..GROWING }));
}

#[test]
fn a_file_with_two_names_on_two_copies_is_not_moved() {
    cov_mark::check!(mover_waits_for_the_heal_of_a_name);
    [0, 9].into_iter().for_each(|seed| check(Setup { seed, ..GROWING }));
}

#[test]
fn an_outdated_accusation_brings_no_old_name_back() {
    cov_mark::check!(merge_leaves_a_removed_name_out);
    let faults = FaultSet::parse("kill,partition,disk,spikes").expect("a list of faults");
    let plain = Setup { leads: false, managed: false, patient: false, rule: None, ..MAIL };
    for seed in [751, 1239] {
        check(Setup { scenario: Scenario::Arbiter, faults, operations: 12, seed, ..plain });
    }
}

#[test]
fn removed_mail_stays_away_when_each_copy_in_turn_has_missed_changes() {
    cov_mark::check!(indexes_prove_a_removal);
    let faults = FaultSet::parse("kill,partition,lost-reply,power-cut").expect("a list of faults");
    [1110, 2178, 2192].into_iter().for_each(|seed| check(Setup { faults, seed, ..MAIL }));
}

#[test]
fn a_mail_that_a_heal_has_linked_does_not_get_its_old_name_back() {
    cov_mark::check!(indexes_prove_a_removal);
    let faults = FaultSet::parse("kill,partition,lost-reply,power-cut").expect("a list of faults");
    check(Setup { faults, seed: 2162, ..MAIL });
}

#[test]
fn a_half_made_rename_does_not_undo_the_synced_one_before_it() {
    cov_mark::check!(heal_keeps_a_last_name);
    let faults = FaultSet::parse("kill,partition,lost-reply,power-cut").expect("a list of faults");
    for seed in [200_052, 200_108, 200_299] {
        check(Setup { faults, operations: 20, seed, ..MAIL });
    }
}
