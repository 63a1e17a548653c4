//! Seeds in which a server stands still with its lead, and goes on with old requests, locks and replies.

use mortar_sim::rules::Rule;
use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

const LED: Setup = Setup { leads: true, ..Setup::PLAIN };
const ONE_FILE: Setup = Setup { contended: true, ..LED };
const MAILDIR: Setup = Setup { rule: Some(Rule::Maildir), operations: 20, ..LED };
const MOUNTS: Setup = Setup { caches: true, busy: true, ..LED };

fn check(setup: Setup, faults: &str, seeds: impl IntoIterator<Item = u64>) {
    let faults = FaultSet::parse(faults).expect("a list of faults");
    for setup in seeds.into_iter().map(|seed| Setup { seed, faults, ..setup }) {
        assert_eq!(run(&setup).failure, None, "{setup:?}");
    }
}

#[test]
fn a_lead_makes_no_write_that_has_waited_in_the_network() {
    cov_mark::check!(lead_refuses_a_late_change);
    check(ONE_FILE, "freeze,partition,disk", [1260]);
}

#[test]
fn a_client_reads_its_own_write_that_its_lead_could_not_make_on_one_copy() {
    cov_mark::check!(lead_tells_of_a_copy_behind);
    check(ONE_FILE, "freeze,partition,disk", [1273, 1384, 1394]);
}

#[test]
fn a_lead_that_has_lost_its_locks_clears_no_marks_of_others() {
    cov_mark::check!(dirty_mark_outlives_its_lock);
    check(Setup { scenario: Scenario::Replicate2, ..MAILDIR }, "freeze", [1106, 1135, 1136]);
}

#[test]
fn a_lead_that_has_lost_its_locks_does_not_leave_the_arbiter_as_the_only_good_copy() {
    cov_mark::check!(accusation_outlives_its_lock);
    check(Setup { scenario: Scenario::Arbiter, ..ONE_FILE }, "freeze,partition,late-delivery", [32, 70, 123, 181, 341]);
}

#[test]
fn a_paused_mount_does_not_go_on_with_the_one_copy_that_has_kept_its_lock() {
    cov_mark::check!(lock_is_revoked_before_its_change);
    check(Setup { scenario: Scenario::Replicate2, operations: 15, ..MOUNTS }, "freeze,pause", [20, 125, 193]);
}

#[test]
fn two_of_three_copies_give_a_mail_one_name_after_an_interrupted_rename() {
    cov_mark::check!(rename_is_completed_without_a_copy);
    check(Setup { operations: 25, ..MAILDIR }, "freeze,kill", [1556, 1629, 2073]);
}

#[test]
fn a_replaced_file_is_healed_after_all_three_servers_have_failed_in_turn() {
    cov_mark::check!(indexes_prove_a_replacement);
    check(Setup { operations: 25, ..MOUNTS }, "freeze,kill", [1082, 1103]);
}
