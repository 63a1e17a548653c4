//! Seeds in which exactly two events meet; `crates/sim/README.md` says how to run more.

use mortar_sim::pair::draw;
use mortar_sim::run::run;

fn check(seeds: impl IntoIterator<Item = u64>) {
    for setup in seeds.into_iter().map(draw) {
        assert_eq!(run(&setup).failure, None, "{setup:?}");
    }
}

#[test]
fn the_promises_hold_when_two_events_meet() {
    check(0..60);
}

#[test]
fn the_sync_of_a_directory_reports_names_that_a_power_cut_has_changed() {
    check([969, 1275, 21_205]);
}

#[test]
fn a_sync_fails_if_no_copy_could_be_accused_of_a_loss() {
    cov_mark::check!(unrecorded_changes_count_as_lost);
    check([5162]);
}

#[test]
fn a_fenced_copy_of_a_removed_file_is_not_read() {
    check([896]);
}

#[test]
fn a_name_that_was_made_is_not_reported_as_refused() {
    check([1518]);
}

#[test]
fn a_file_is_closed_although_its_caller_or_its_layer_is_gone() {
    cov_mark::check!(file_of_a_lost_caller_is_closed);
    check([3253, 13_930]);
}

#[test]
fn a_listing_does_not_show_the_old_name_of_an_interrupted_rename() {
    cov_mark::check!(listing_finishes_a_rename);
    check([2853]);
}

#[test]
fn a_directory_with_files_on_a_good_copy_is_not_removed() {
    cov_mark::check!(directory_is_empty_on_some_copies_only);
    check([3078, 3686]);
}

#[test]
fn a_brick_that_is_back_from_a_power_cut_keeps_no_lock() {
    cov_mark::check!(lock_is_given_back_to_a_returning_brick);
    check([5058]);
}

#[test]
fn hard_links_are_made_and_removed_while_their_file_moves() {
    check([7181, 12_851]);
}

#[test]
fn the_arbiter_is_not_left_as_the_only_good_copy() {
    cov_mark::check!(stale_copy_does_not_accuse_the_last_good_one);
    check([7261, 9434]);
}

#[test]
fn a_heal_does_not_exchange_two_names_of_a_directory() {
    cov_mark::check!(directory_gets_one_of_two_names);
    check([3599]);
}

#[test]
fn a_former_name_goes_although_a_third_copy_lacks_the_file() {
    cov_mark::check!(former_name_goes_although_a_copy_lacks_the_file);
    check([7159]);
}

#[test]
fn a_heal_keeps_a_tree_that_its_source_has_lost() {
    cov_mark::check!(name_that_the_source_has_lost_stays);
    check([8358]);
}

#[test]
fn a_file_that_replaces_one_on_another_set_keeps_a_name_through_a_blackout() {
    check([9909]);
}

#[test]
fn an_empty_directory_is_neither_hidden_nor_tidied_away() {
    check([11_237, 19_168]);
}

#[test]
fn a_client_repeats_what_its_lead_could_not_record() {
    cov_mark::check!(strayed_copy_cannot_be_accused);
    check([12_954]);
}

#[test]
fn no_rename_into_a_removed_directory_is_answered_early() {
    check([13_876]);
}

#[test]
fn a_directory_that_gets_a_file_while_it_is_replaced_keeps_its_name() {
    check([17_527]);
}

#[test]
fn a_rename_out_of_a_removed_directory_does_not_split_the_other_one() {
    cov_mark::check!(rename_is_not_left_to_a_stale_copy);
    check([18_084]);
}

#[test]
fn a_file_that_an_earlier_rename_has_left_does_not_block_later_ones() {
    cov_mark::check!(rename_replaces_a_hidden_file);
    check([26_256]);
}

#[test]
fn a_sync_reports_what_a_file_has_lost_before_its_move() {
    cov_mark::check!(loss_follows_its_file);
    check([23_585]);
}

#[test]
fn a_copy_that_refuses_an_old_layout_is_not_taken_for_silent() {
    cov_mark::check!(refusal_of_a_layout_is_an_answer);
    check([28_560]);
}

#[test]
fn a_directory_is_not_renamed_as_the_one_that_had_its_name_before() {
    check([30_180]);
}

#[test]
fn a_listed_directory_is_not_renamed_early_like_a_file() {
    check([30_884]);
}
