//! Seeds in which exactly two events meet; `crates/sim/README.md` says how to run more.

use mortar_sim::pair::{draw, draw_with_cut_site, draw_with_new_disk, draw_with_spare, draw_without_witness};
use mortar_sim::run::run;
use mortar_sim::scenario::Setup;

fn check(seeds: impl IntoIterator<Item = u64>) {
    for setup in seeds.into_iter().map(draw) {
        assert_eq!(run(&setup).failure, None, "{setup:?}");
    }
}

#[test]
fn the_promises_hold_when_two_events_meet() {
    check(0..60);
}

/// Runs `seeds` with the volume, work and events of the seed `model`.
fn check_like(model: u64, seeds: impl IntoIterator<Item = u64>) {
    for setup in seeds.into_iter().map(|seed| Setup { seed, ..draw(model) }) {
        assert_eq!(run(&setup).failure, None, "{setup:?}");
    }
}

/// Runs `setup` with other delays of its messages.
fn check_retimed(setup: Setup, timings: impl IntoIterator<Item = u64>) {
    for setup in timings.into_iter().map(|timing| Setup { timing, ..setup }) {
        assert_eq!(run(&setup).failure, None, "{setup:?}");
    }
}

fn check_with_new_disk(seeds: impl IntoIterator<Item = u64>) {
    for setup in seeds.into_iter().map(draw_with_new_disk) {
        assert_eq!(run(&setup).failure, None, "{setup:?}");
    }
}

#[test]
fn the_promises_hold_when_an_event_meets_a_new_disk() {
    check_with_new_disk(0..30);
}

#[test]
fn the_promises_hold_when_an_event_meets_a_brick_that_the_pool_may_replace() {
    for setup in (0..20).map(draw_with_spare) {
        assert_eq!(run(&setup).failure, None, "{setup:?}");
    }
}

#[test]
fn the_promises_hold_when_an_event_meets_a_mount_that_is_cut_off_with_its_server() {
    for setup in (0..20).map(draw_with_cut_site) {
        assert_eq!(run(&setup).failure, None, "{setup:?}");
    }
}

#[test]
fn the_promises_hold_when_two_events_meet_on_several_sets_without_a_witness() {
    for setup in (0..20).map(draw_without_witness) {
        assert_eq!(run(&setup).failure, None, "{setup:?}");
    }
}

#[test]
fn a_create_whose_lead_is_lost_leaves_a_good_copy_beside_the_arbiter() {
    cov_mark::check!(repeated_create_leaves_the_leads_marks);
    check_with_new_disk([1872]);
}

#[test]
fn the_sync_of_a_directory_reports_names_that_a_power_cut_has_changed() {
    check([969, 1275, 21_205]);
}

#[test]
fn a_blackout_leaves_a_name_to_the_renamed_file_or_to_the_replaced_one() {
    cov_mark::check!(new_name_is_synced_before_the_replaced_file_goes);
    check([4_100_093]);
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

/// `mortar_replicate` tests the lost caller without a seed.
#[test]
fn no_file_stays_open_when_its_caller_or_its_layer_is_gone() {
    check([3253, 13_930]);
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
fn a_heal_does_not_exchange_two_names_of_an_inode() {
    cov_mark::check!(inode_follows_one_copy_at_a_time);
    check([2341, 8980]);
}

#[test]
fn a_heal_keeps_a_tree_that_its_source_has_lost() {
    cov_mark::check!(name_that_the_source_has_lost_stays);
    check([56, 17_565]);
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
fn no_rename_into_a_removed_directory_is_answered_early() {
    check([13_876]);
}

#[test]
fn a_directory_that_gets_a_file_while_it_is_replaced_keeps_its_name() {
    check([17_527]);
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

/// A heal parks the stale copy of a file, the file is removed on the good copy, and a client links it by its gfid.
#[test]
fn a_parked_copy_of_a_removed_file_gets_no_name() {
    cov_mark::check!(parked_file_counts_as_removed);
    check([19_002_854, 19_003_912, 19_009_578]);
}

#[test]
fn a_sync_brings_a_name_to_its_hashed_subvolume() {
    cov_mark::check!(sync_brings_a_name_home);
    check([492, 567]);
}

#[test]
fn two_empty_copies_are_no_quorum_of_good_ones() {
    cov_mark::check!(empty_copies_accuse_each_other);
    check([18, 43]);
}

#[test]
fn a_sync_fails_if_a_removed_name_is_back_on_another_subvolume() {
    cov_mark::check!(removed_name_is_on_another_subvolume);
    check([25_270]);
}

#[test]
fn a_replaced_layer_brings_no_directory_back() {
    cov_mark::check!(replaced_layer_makes_no_directory);
    check([19_005_880, 19_009_109]);
}

#[test]
fn an_rmdir_stops_when_its_mount_is_evicted() {
    cov_mark::check!(evicted_client_stops_its_steps);
    check([146_952]);
}

#[test]
fn a_change_takes_a_name_that_only_another_copy_has() {
    cov_mark::check!(victim_is_on_another_copy_only);
    check([20_000_031, 20_000_286]);
}

#[test]
fn a_new_name_waits_if_an_outage_interrupts_the_first_layout() {
    cov_mark::check!(outage_interrupts_the_heal_of_a_layout);
    check([22_259]);
}

#[test]
fn a_link_file_that_is_being_healed_does_not_pass_for_the_mail() {
    cov_mark::check!(link_file_is_healed_with_its_target);
    check_like(40_254, (0..4).chain([40_254]));
}

#[test]
fn a_create_that_opens_the_log_neither_splits_it_nor_reads_a_stale_copy() {
    cov_mark::check!(create_opens_a_file_that_was_there);
    check([105_220, 110_537, 130_216]);
}

#[test]
fn a_second_power_cut_does_not_take_the_report_of_a_loss_back() {
    cov_mark::check!(later_change_makes_a_loss_final);
    check([129_883]);
}

#[test]
fn a_removed_tree_does_not_return_by_a_rename_that_only_the_absent_copy_has_kept() {
    cov_mark::check!(removed_inode_does_not_return_under_another_name);
    check([6_011_971]);
}

#[test]
fn two_sweeps_that_meet_at_a_marker_try_again_soon() {
    cov_mark::check!(contended_sweep_is_repeated_soon);
    check([130_898]);
}

#[test]
fn a_file_without_room_is_made_on_one_replica_set_only() {
    cov_mark::check!(file_without_room_is_taken_back);
    check([140_292, 142_578]);
}

#[test]
fn a_rename_is_not_skipped_because_each_name_is_on_another_copy() {
    cov_mark::check!(rename_waits_while_copies_disagree_on_the_name);
    check([146_186]);
}

#[test]
fn an_rmdir_that_waits_through_an_outage_does_not_go_on_without_its_lock() {
    cov_mark::check!(change_of_names_has_outlived_its_lock);
    check([145_749, 20_000_008, 20_000_012]);
}

#[test]
fn a_change_that_two_sick_disks_cannot_mark_is_healed() {
    cov_mark::check!(doubt_is_settled_without_a_reconnect);
    check([174_830]);
}

#[test]
fn an_unlink_that_meets_another_file_leaves_no_pieces() {
    cov_mark::check!(another_file_was_removed);
    check([174_868]);
}

#[test]
fn a_lead_that_loses_a_brick_leaves_no_file_open() {
    cov_mark::check!(lead_closes_a_file_without_a_brick);
    check([178_049]);
}

#[test]
fn a_link_does_not_take_a_file_for_removed_while_its_contents_are_away() {
    cov_mark::check!(only_the_arbiter_knows_a_linked_file);
    check([188_264]);
}

#[test]
fn an_inode_that_is_used_before_the_heal_has_filled_it_does_not_split() {
    cov_mark::check!(lost_inode_is_accused_tentatively);
    check([201_229, 212_302]);
}

#[test]
fn a_directory_that_is_made_again_without_a_quorum_stays_empty() {
    cov_mark::check!(directory_made_again_accuses_its_former_copy);
    check([211_993]);
}

#[test]
fn a_sync_reports_names_that_a_removed_replica_set_has_lost() {
    cov_mark::check!(lost_names_outlive_their_replica_set);
    check([213_168]);
}

#[test]
fn a_copy_that_has_no_layout_yet_makes_up_the_quorum() {
    cov_mark::check!(old_layout_is_overruled);
    check([6_000_016, 6_000_017]);
}

#[test]
fn a_power_cut_beside_a_silent_mount_brings_no_removed_name_back() {
    cov_mark::check!(healer_accuses_for_a_silent_mount);
    check([5_000_662, 6_000_009, 6_000_163]);
}

#[test]
fn a_directory_that_a_blackout_brings_back_is_the_same_on_all_copies() {
    cov_mark::check!(removed_directory_is_compared_after_a_blackout);
    check([6_008_607, 6_010_992]);
}

#[test]
fn a_removal_that_waits_through_a_growth_reaches_the_new_replica_set() {
    cov_mark::check!(late_change_of_names_asks_for_the_volfile);
    check([6_007_862]);
}

#[test]
fn the_promises_hold_when_a_mover_dies() {
    cov_mark::check!(mover_of_replica_sets_dies);
    check([7_100_057, 7_100_127, 7_100_170, 7_100_265]);
}

#[test]
fn a_blackout_that_takes_the_client_too_leaves_no_xattr_on_only_some_copies() {
    check([6_110_237, 7_001_872]);
}

#[test]
fn a_stalled_client_brings_no_directory_back_from_removed_bricks() {
    cov_mark::check!(client_outlasts_removed_bricks);
    check([10_000_179]);
}

#[test]
fn a_lookup_finishes_no_rename_that_a_heal_may_undo() {
    cov_mark::check!(replaced_file_stays_until_a_quorum_has_the_new_one);
    check([10_002_832, 10_030_833]);
}

#[test]
fn an_interrupted_rename_beside_a_stale_copy_leaves_one_name() {
    cov_mark::check!(former_name_goes_beside_a_stale_copy);
    check_retimed(draw(10_030_933), [9, 12]);
}

#[test]
fn a_client_that_is_slow_to_leave_removed_bricks_brings_no_directory_back() {
    cov_mark::check!(rmdir_waits_until_all_have_left_removed_bricks);
    check([13_018_764]);
}

#[test]
fn a_link_file_brings_no_old_contents_back() {
    cov_mark::check!(link_file_meets_its_file_on_some_copies);
    check([13_001_227]);
}

#[test]
fn a_rename_and_two_hosts_that_lack_different_bricks_do_not_wait_in_a_circle() {
    cov_mark::check!(rename_gives_its_first_name_back);
    check_retimed(Setup { seed: 58, ..draw(25_700) }, [11, 20]);
}

#[test]
fn a_second_host_waits_for_an_append_that_the_sole_client_makes_without_a_lock() {
    cov_mark::check!(newcomer_waits_for_an_unlocked_turn);
    check([15_033_309]);
}

#[test]
fn hosts_that_append_to_a_sharded_file_get_on_although_bricks_keep_recalling_everything() {
    cov_mark::check!(term_ends_while_a_turn_waits);
    check([15_020_669]);
}

#[test]
fn an_unlink_that_has_removed_only_a_link_file_is_not_reported_as_done() {
    cov_mark::check!(file_of_a_removed_link_file_may_be_away);
    check([15_027_460]);
}

#[test]
fn a_copy_that_cannot_be_listed_does_not_count_as_empty() {
    cov_mark::check!(unread_copy_is_left_out_of_rmdir);
    check([16_008_874]);
}

#[test]
fn a_write_follows_a_file_whose_move_one_brick_has_missed() {
    cov_mark::check!(copy_that_has_missed_a_move_is_passed_over);
    check_like(16_026_755, [399, 447]);
}

#[test]
fn a_rename_does_not_build_on_one_that_a_heal_may_take_back() {
    cov_mark::check!(rename_waits_for_the_end_of_an_earlier_one);
    check_retimed(draw(16_022_370), [37]);
}

#[test]
fn a_directory_is_not_moved_into_itself_on_a_copy_that_is_being_healed() {
    cov_mark::check!(move_into_itself_is_taken_back);
    check_retimed(draw(16_030_116), [63]);
}

#[test]
fn a_heal_does_not_bring_back_the_first_name_of_a_mail_that_was_moved_on() {
    cov_mark::check!(former_name_is_accused_before_the_new_one_is_linked);
    check_retimed(draw(17_008_329), [30]);
}

#[test]
fn a_directory_keeps_no_old_name_on_the_one_copy_that_a_blackout_has_left() {
    cov_mark::check!(change_of_a_directory_waits_for_an_absent_copy);
    check([17_007_802, 17_029_087]);
    check_like(17_007_802, [11, 14, 47]);
}

#[test]
fn a_name_is_not_made_on_another_set_while_an_absent_copy_may_have_it() {
    cov_mark::check!(hashes_wait_for_an_absent_copy);
    check([17_018_295]);
}

#[test]
fn a_link_that_two_stale_copies_refuse_is_repeated_after_their_heal() {
    cov_mark::check!(change_that_stale_copies_refuse_waits_for_their_heal);
    check([16_031_358, 20_000_024, 20_000_238]);
}

#[test]
fn a_replaced_file_is_not_shown_while_the_set_of_the_new_one_is_away() {
    cov_mark::check!(file_that_may_be_replaced_waits_for_the_hashed_subvolume);
    check([18_009_695]);
}

#[test]
fn a_replaced_file_is_not_shown_if_the_set_of_the_new_one_returns_during_the_lookup() {
    cov_mark::check!(replaced_file_is_hidden_without_a_hashed_subvolume);
    check([21_039_508]);
}

#[test]
fn a_refused_write_counts_as_reported_though_its_file_is_removed() {
    cov_mark::check!(removed_file_reports_its_refused_change);
    check_retimed(draw(21_036_718), [1]);
}

#[test]
fn rmdir_judges_the_directory_that_a_heal_has_put_under_its_name() {
    cov_mark::check!(change_is_planned_again_for_another_victim);
    check_like(18_006_719, [0, 30, 39]);
}

#[test]
fn a_sharded_append_waits_for_the_heal_of_attributes_from_the_arbiter() {
    cov_mark::check!(change_waits_while_only_the_arbiter_has_the_attributes);
    check([18_030_545]);
    check_like(18_030_545, [117, 278]);
}

#[test]
fn a_change_that_no_copy_can_judge_waits_for_the_heal_of_its_directory() {
    cov_mark::check!(refused_change_waits_for_a_heal);
    check([23_005_606]);
}

#[test]
fn a_create_that_all_copies_have_made_succeeds_although_they_accuse_each_other() {
    cov_mark::check!(accused_copies_have_all_made_the_change);
    check_like(10_030_933, [47]);
}

#[test]
fn a_directory_is_not_renamed_on_a_set_whose_copies_have_two_of_that_name() {
    cov_mark::check!(directory_is_not_renamed_while_its_name_is_in_doubt);
    check([23_024_267]);
}

#[test]
fn a_rename_between_two_names_that_a_blackout_has_left_does_nothing() {
    check([23_003_068, 23_014_648]);
}

#[test]
fn a_lookup_gives_no_removed_name_back_to_a_linked_file_that_has_just_moved() {
    cov_mark::check!(source_of_a_finished_move_gets_no_link_file);
    check_retimed(draw(23_045_952), [2, 6]);
}

#[test]
fn a_file_that_moves_between_two_answers_is_found_without_a_layout() {
    cov_mark::check!(file_arrives_without_a_hashed_subvolume);
    check_retimed(draw(23_047_564), [8]);
}

#[test]
fn no_reader_gets_the_zeros_of_a_copy_that_a_heal_has_extended() {
    cov_mark::check!(new_zeros_are_read_again);
    check([23_040_565]);
}

#[test]
fn a_rename_that_a_lookup_completes_before_its_repeat_succeeds() {
    cov_mark::check!(rename_shows_after_its_repeat);
    check([23_026_616]);
}
