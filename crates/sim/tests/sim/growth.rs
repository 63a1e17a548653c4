//! Seeds of volumes that grow and shrink under distribute, for every `cargo test`; `crates/sim/README.md` says how to run more.

use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

fn check(seeds: impl IntoIterator<Item = u64>, faults: &str) {
    let (scenario, faults) = (Scenario::Distribute, FaultSet::parse(faults).expect("a list of faults"));
    for seed in seeds {
        let setup = Setup { scenario, seed, faults, ..Setup::PLAIN };
        assert_eq!(run(&setup).failure, None, "seed {seed}");
    }
}

#[test]
fn a_volume_grows_and_shrinks_while_clients_work() {
    check(0..8, "none");
}

/// What each seed once found. No mark shows that it still meets that case.
/// * 12, 14, 33: a name is created again while its file is on another brick.
/// * 67: an old layout leads to link files in wrong places.
/// * 1131: a file that is not migrated keeps the marks of a migration.
#[test]
fn what_was_broken_once() {
    check([12, 14, 33, 67, 1131], "none");
}

/// What each seed once found. No mark shows that it still meets that case.
/// * 19: a removed file comes back from an interrupted migration.
/// * 2347: a name that a dead mover left is not looked for, and the removed file comes back.
/// * 5242: a file that others have migrated further is copied again from its remains.
#[test]
fn what_was_broken_once_when_something_died() {
    check([19, 2347, 5242], "kill");
}

#[test]
fn old_names_of_a_link_file_do_not_become_names_of_the_file() {
    cov_mark::check!(link_file_loses_an_old_name);
    check([16, 201], "kill,partition");
}

#[test]
fn an_open_file_is_not_read_on_the_brick_that_it_has_left() {
    cov_mark::check!(open_file_has_left_its_brick);
    check([111, 12], "none");
}

#[test]
fn a_new_mode_is_not_lost_in_a_migration() {
    cov_mark::check!(new_mode_follows_a_moved_file);
    check([634, 1638, 1676], "kill");
}

#[test]
fn the_remains_of_a_migrated_file_do_not_look_like_a_file() {
    cov_mark::check!(remains_get_the_mode_of_a_link_file);
    check([190, 311, 499], "kill");
}

#[test]
fn a_rename_that_finds_no_link_file_to_move_hides_no_name() {
    cov_mark::check!(rename_makes_its_missing_link_file);
    check([485], "none");
    check([266], "kill");
}

#[test]
fn a_second_name_is_found_after_its_file_has_migrated() {
    cov_mark::check!(other_name_gets_its_link_file);
    check([318, 65], "kill");
    check([1861], "none");
}

#[test]
fn a_write_is_not_acknowledged_by_the_brick_that_the_file_has_left() {
    cov_mark::check!(file_has_left_for_a_silent_brick);
    check([45, 242, 250], "kill");
}

#[test]
fn a_link_file_from_an_interrupted_rename_stops_no_migration() {
    cov_mark::check!(link_file_of_another_name_is_adopted);
    check([74, 65], "kill");
}

#[test]
fn a_new_mode_is_not_set_only_on_the_brick_that_the_file_leaves() {
    cov_mark::check!(attributes_are_set_at_the_target_too);
    check([692, 1802], "kill");
}

#[test]
fn a_file_does_not_keep_the_pointer_of_an_interrupted_migration() {
    cov_mark::check!(pointer_of_an_interrupted_move_is_removed);
    check([262], "kill");
}

#[test]
fn a_file_that_was_replaced_while_its_brick_was_away_does_not_come_back() {
    cov_mark::check!(replaced_file_loses_its_name_later);
    check([5837], "kill");
}

/// Seed 1387 once found a renamed file that kept the pointer of an interrupted migration. It no longer meets that case.
#[test]
fn what_was_broken_once_when_something_was_cut_off() {
    check([1387], "partition");
}

#[test]
fn a_file_that_is_renamed_past_the_first_walk_leaves_its_brick() {
    check([133], "kill,partition,disk,spikes");
}
