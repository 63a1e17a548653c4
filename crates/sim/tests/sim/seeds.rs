//! Seeds that every `cargo test` runs: the same seed is the same run, and promises hold.
//!
//! `cov_mark::check!` fails a test if none of its seeds reaches the marked branch. `mortar-sim --marks` finds new ones.

use mortar_sim::plant::Plant;
use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

fn setup(scenario: Scenario, seed: u64, faults: FaultSet) -> Setup {
    Setup { scenario, seed, faults, operations: 30, ..Setup::PLAIN }
}

fn check(scenario: Scenario, seeds: std::ops::Range<u64>, faults: &str) {
    let faults = FaultSet::parse(faults).expect("a list of faults");
    for seed in seeds {
        let report = run(&setup(scenario, seed, faults));
        assert_eq!(report.failure, None, "{} seed {seed}", scenario.name());
    }
}

#[test]
fn the_same_seed_is_the_same_run_step_for_step() {
    // Left out because they are not reproducible: distribute, which draws random lock owners (no lock's order depends
    // on them; its seeds are in growth.rs); and power cuts and pauses, after which clients and bricks go through the
    // inodes that they remember in hash table order.
    let faults = FaultSet { power_cut: false, blackout: false, pause: false, outage: false, ..FaultSet::ALL };
    for scenario in [Scenario::Replicate2, Scenario::Replicate3, Scenario::Arbiter] {
        for seed in 0..5 {
            let runs = [(); 2].map(|()| run(&setup(scenario, seed, faults)));
            assert!(runs[0].steps > 500, "{} steps", runs[0].steps);
            assert_eq!(
                (runs[0].hash, runs[0].steps, &runs[0].failure),
                (runs[1].hash, runs[1].steps, &runs[1].failure)
            );
        }
    }
    let two_seeds = [0, 1].map(|seed| run(&setup(Scenario::Replicate3, seed, FaultSet::NONE)).hash);
    assert_ne!(two_seeds[0], two_seeds[1]);
}

#[test]
fn two_copies_without_faults() {
    check(Scenario::Replicate2, 0..60, "none");
}

#[test]
fn three_copies_without_faults() {
    check(Scenario::Replicate3, 0..60, "none");
}

#[test]
fn an_arbiter_without_faults() {
    check(Scenario::Arbiter, 0..60, "none");
}

#[test]
fn one_contended_file_while_a_brick_dies() {
    let faults = FaultSet::parse("kill").expect("a list of faults");
    for seed in 0..60 {
        let setup = Setup { contended: true, operations: 40, ..setup(Scenario::Replicate2, seed, faults) };
        assert_eq!(run(&setup).failure, None, "seed {seed}");
    }
}

#[test]
fn two_copies_of_which_one_loses_its_power() {
    check(Scenario::Replicate2, 0..60, "kill,power-cut");
}

/// What a mount and its kernel cache is recalled before another client's change is answered.
#[test]
fn caches_show_every_change() {
    for (scenario, faults) in [
        (Scenario::Replicate2, "none"),
        (Scenario::Replicate2, "kill"),
        (Scenario::Replicate2, "partition"),
        (Scenario::Replicate3, "kill,partition,disk,spikes"),
    ] {
        let set = FaultSet::parse(faults).expect("a list of faults");
        for seed in 0..30 {
            let setup = Setup { caches: true, ..setup(scenario, seed, set) };
            assert_eq!(run(&setup).failure, None, "{} {faults} seed {seed}", scenario.name());
        }
    }
}

/// The lead makes contended changes, and may die in the middle of one.
#[test]
fn a_brick_makes_changes_for_all() {
    let faults = FaultSet::parse("kill").expect("a list of faults");
    for (scenario, contended) in [(Scenario::Replicate2, true), (Scenario::Replicate3, false)] {
        for seed in 0..8 {
            let setup = Setup { leads: true, contended, caches: true, busy: true, ..setup(scenario, seed, faults) };
            assert_eq!(run(&setup).failure, None, "{} seed {seed}", scenario.name());
        }
    }
}

#[test]
fn three_copies_with_sick_disks() {
    let faults = FaultSet::parse("disk").expect("a list of faults");
    for seed in 0..100 {
        let setup = Setup { operations: 14, ..setup(Scenario::Replicate3, seed, faults) };
        assert_eq!(run(&setup).failure, None, "seed {seed}");
    }
}

/// Runs regression seeds.
fn check_found(scenario: Scenario, seeds: &[u64], faults: &str) {
    check_found_with(scenario, seeds, faults, |setup| setup);
}

fn check_found_with(scenario: Scenario, seeds: &[u64], faults: &str, options: fn(Setup) -> Setup) {
    let faults = FaultSet::parse(faults).expect("a list of faults");
    for &seed in seeds {
        let setup = options(Setup { operations: 40, ..setup(scenario, seed, faults) });
        assert_eq!(run(&setup).failure, None, "{} seed {seed}", scenario.name());
    }
}

const fn caches(setup: Setup) -> Setup {
    Setup { caches: true, ..setup }
}

/// One copy lacks the target directory, another the file that is to be moved there. The third must not rename alone:
/// the contents that it would replace are nowhere else.
#[test]
fn a_rename_that_only_one_copy_can_do_replaces_nothing() {
    cov_mark::check!(unknown_copies_are_doubted);
    check_found(Scenario::Arbiter, &[302_051, 4, 5], "kill");
}

/// Only one copy is ever away. It still has a directory that was removed meanwhile, and must not allow files to be
/// created there.
#[test]
fn one_copy_that_was_away_splits_nothing() {
    check_found(Scenario::Replicate2, &[404_132], "kill");
}

/// A copy that missed a link loses the file with the last name that it knows, while the file is open there. Writes must
/// not go on to that copy.
#[test]
fn contents_do_not_go_with_a_name_that_is_the_last_one_on_one_copy() {
    cov_mark::check!(copy_that_lost_its_last_name_is_accused);
    check_found(Scenario::Arbiter, &[1162], "kill");
    check_found(Scenario::Replicate2, &[176, 221], "partition");
}

/// A file loses its last name on one copy while it is open there, and a heal creates it again. Writes must go to the
/// new file.
#[test]
fn who_has_a_file_open_writes_to_the_healed_one() {
    cov_mark::check!(heal_names_a_file_that_was_only_open);
    check_found(Scenario::Replicate2, &[176, 1661, 1665], "partition");
}

/// A reader has already moved on to another copy when the brick opens the file for it.
#[test]
fn a_removed_file_is_not_kept_open_for_nobody() {
    check_found(Scenario::Replicate2, &[400_880], "partition");
}

/// Each copy has missed a change in one of a rename's two directories. A stale copy must not move a different file.
#[test]
fn a_rename_that_no_copy_can_judge_moves_nothing_else() {
    cov_mark::check!(names_differ_and_no_copy_can_judge);
    check_found_with(Scenario::Replicate3, &[5, 166, 304], "kill,partition,disk,spikes", caches);
}

/// A rename must not lock its second name on a brick that has just come back: another client may hold it there while it
/// waits for the first name on another brick.
#[test]
fn two_names_are_not_waited_for_in_a_circle() {
    cov_mark::check!(second_name_is_not_locked_on_a_returned_brick);
    check_found(Scenario::Replicate3, &[65], "partition");
    check_found(Scenario::Arbiter, &[167, 219], "kill");
}

/// The path of a file begins above the folder that is mounted.
#[test]
fn a_mount_of_a_folder_finds_the_directories_above_a_file() {
    cov_mark::check!(path_begins_above_the_mounted_folder);
    check_found_with(Scenario::Replicate2, &[0, 7, 21], "kill,partition,disk,spikes", |setup| Setup {
        folders: true,
        ..caches(setup)
    });
}

/// In the first seed every copy of a directory is accused, and a quorum has the name. In the others a heal makes a short
/// copy longer.
#[test]
fn copies_that_are_all_accused_keep_their_names_and_lines() {
    cov_mark::check!(quorum_of_accused_copies_has_the_name);
    cov_mark::check!(heal_accuses_a_short_copy);
    check_found_with(Scenario::Replicate3, &[275, 342, 354, 421, 5064, 7919], "kill,partition,disk,spikes", caches);
}

/// Checks that the seed passes without the planted bug, and with it fails the check named by `promise`.
fn check_plant(plant: Plant, seed: u64, operations: usize, faults: &str, promise: &str) {
    let faults = FaultSet::parse(faults).expect("a list of faults");
    let sound = Setup { contended: true, operations, ..setup(Scenario::Replicate2, seed, faults) };
    assert_eq!(run(&sound).failure, None, "without the bug");
    let failure = run(&Setup { plant: Some(plant), ..sound }).failure.expect("the bug is found");
    assert!(failure.starts_with(promise), "{failure}");
}

#[test]
fn a_recall_that_is_not_heard_shows_old_answers() {
    let setup = Setup { caches: true, ..setup(Scenario::Replicate2, 2, FaultSet::NONE) };
    assert_eq!(run(&setup).failure, None, "without the bug");
    let failure = run(&Setup { plant: Some(Plant::UnheardRecall), ..setup }).failure.expect("the bug is found");
    assert!(failure.starts_with("history:"), "{failure}");
}

#[test]
fn a_dropped_pre_op_loses_an_acknowledged_write() {
    check_plant(Plant::DroppedPreOp, 0, 40, "kill", "history: Block");
}

#[test]
fn an_early_acknowledgement_is_seen_by_a_reader() {
    check_plant(Plant::EarlyAcknowledgement, 1, 40, "none", "history: Block");
}

#[test]
fn a_skipped_lock_leaves_different_replicas() {
    check_plant(Plant::SkippedLock, 7, 6, "none", "replicas:");
}

/// One copy has missed the names in a directory, and another one those of its parent.
#[test]
fn a_copy_that_takes_a_directory_for_empty_does_not_remove_it() {
    cov_mark::check!(stale_copy_is_left_out_of_rmdir);
    check_found_with(Scenario::Arbiter, &[37], "kill,partition,disk,spikes", |setup| Setup {
        busy: true,
        ..caches(setup)
    });
    check_found(Scenario::Arbiter, &[189, 363], "kill");
}

/// A LINK meets the removal of the file's last name and is taken back. Then both bricks lose their power.
#[test]
fn a_name_that_was_taken_back_does_not_return_after_a_power_cut() {
    cov_mark::check!(name_that_is_taken_back_is_synced);
    check_found(Scenario::Replicate2, &[555, 733], "blackout");
}

/// The client answers the recall of a file that it has locked, and then stands still while a rename waits for that lock.
#[test]
fn a_removal_does_not_wait_for_the_lock_of_a_client_that_stands_still() {
    check_found_with(Scenario::Replicate2, &[1_002_125], "pause", caches);
}

/// A power cut takes a name from one of two unaccused copies, and the third copy follows that one.
#[test]
fn two_sources_are_compared_with_each_other_after_a_power_cut() {
    cov_mark::check!(mark_of_a_crash_stays_for_the_sources);
    check_found_with(Scenario::Replicate3, &[2_050_670, 4, 6], "blackout", caches);
}

/// Only a stale copy makes the link to a removed file, and its disk fails when the link is taken back.
#[test]
fn a_refused_link_that_a_copy_cannot_take_back_is_removed_by_the_heal() {
    cov_mark::check!(link_cannot_be_taken_back);
    check_found_with(Scenario::Replicate3, &[2_053_033], "kill,partition,disk,spikes", |setup| Setup {
        timing: 2,
        ..caches(setup)
    });
}

/// A power cut leaves a second name only on the copy that then misses a write. The first name is removed.
#[test]
fn the_only_good_contents_do_not_go_with_their_last_name() {
    cov_mark::check!(only_good_contents_keep_their_name);
    check_found(Scenario::Replicate2, &[2_040_193], "blackout");
}

/// One brick waits for the client during a rename, and the other two would during the next create.
#[test]
fn bricks_do_not_wait_for_a_stalled_client_in_turn() {
    cov_mark::check!(reported_client_is_evicted);
    check_found_with(Scenario::Replicate3, &[2_049_075, 14, 29], "pause", caches);
}

/// Attributes and contents of a removed file are changed on the stale copy that still has it.
#[test]
fn changes_of_a_removed_file_do_not_look_like_its_creation() {
    cov_mark::check!(attributes_change_on_a_file_that_a_copy_lacks);
    check_found(Scenario::Replicate2, &[2_101_592, 0, 1], "kill,partition,disk,spikes");
}

#[test]
fn a_rename_out_of_a_removed_directory_does_not_split_the_other_one() {
    cov_mark::check!(rename_is_not_left_to_a_stale_copy);
    check_found(Scenario::Replicate2, &[25], "kill,partition");
}

/// Each copy in turn misses changes of the parent, and a brick that has removed the directory restarts before the heal.
#[test]
fn a_removed_directory_stays_away_although_its_tombstone_is_forgotten() {
    cov_mark::check!(indexes_prove_a_removed_directory);
    check_found(Scenario::Replicate3, &[3_101_292, 3_103_112, 3_105_969, 3_110_724], "kill,partition,disk,spikes");
}

/// A rename over another file reaches one copy, and the heal begins while a brick is away.
#[test]
fn a_heal_does_not_take_a_files_old_name_before_it_has_the_new_one() {
    cov_mark::check!(former_name_stays_while_the_new_one_is_disputed);
    check_found_with(Scenario::Replicate3, &[5236], "kill,partition,disk,spikes", caches);
}
