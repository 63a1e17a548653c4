//! Seeds of the rules for hosts that work in one directory at the same moment; `crates/sim/README.md` says how to run
//! more.

use mortar_sim::plant::Plant;
use mortar_sim::rules::Rule;
use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

const SCENARIOS: [Scenario; 3] = [Scenario::Replicate2, Scenario::Replicate3, Scenario::TwoByTwo];

fn setup(scenario: Scenario, rule: Rule, faults: &str, seed: u64) -> Setup {
    Setup {
        scenario,
        seed,
        faults: FaultSet::parse(faults).expect("a list of faults"),
        operations: 20,
        leads: true,
        rule: Some(rule),
        ..Setup::PLAIN
    }
}

/// Returns the number of repeats that bricks have recognised.
fn check(scenario: Scenario, rule: Rule, faults: &str, seeds: impl IntoIterator<Item = u64>) -> u64 {
    let one = |seed| {
        let report = run(&setup(scenario, rule, faults, seed));
        assert_eq!(report.failure, None, "{} {} seed {seed}", scenario.name(), rule.name());
        report.repeats
    };
    seeds.into_iter().map(one).sum()
}

/// Replays a seed with bricks that raise no dirty marks when they restart: such marks would change the course of the run.
fn check_unlisted(scenario: Scenario, rule: Rule, seed: u64) {
    let report = run(&Setup { unlisted: true, ..setup(scenario, rule, "kill,lost-reply", seed) });
    assert_eq!(report.failure, None, "{} {} seed {seed}", scenario.name(), rule.name());
}

#[test]
fn the_rules_hold_without_faults() {
    for scenario in SCENARIOS {
        for rule in Rule::ALL {
            assert_eq!(check(scenario, rule, "none", 0..1), 0, "no change is sent twice");
        }
    }
}

#[test]
fn the_rules_hold_while_bricks_and_leads_die() {
    for scenario in SCENARIOS {
        for rule in Rule::ALL {
            check(scenario, rule, "kill", 2..3);
        }
    }
}

#[test]
fn a_change_that_comes_twice_is_made_once() {
    for rule in Rule::ALL {
        let repeats: u64 = SCENARIOS.into_iter().map(|scenario| check(scenario, rule, "lost-reply", 2..3)).sum();
        assert!(repeats > 0, "no brick has recognised a repeat in {}", rule.name());
    }
}

#[test]
fn the_checks_find_planted_bugs() {
    for (plant, rule, faults, check) in [
        (Plant::HiddenRefusal, Rule::Maildir, "none", "two winners:"),
        (Plant::HiddenRefusal, Rule::Dotlock, "none", "two owners:"),
        (Plant::UnaskedLock, Rule::Locks, "none", "two owners:"),
        (Plant::ForgottenId, Rule::Grows, "lost-reply", "lines:"),
    ] {
        let sound = setup(Scenario::Replicate2, rule, faults, 0);
        assert_eq!(run(&sound).failure, None);
        let failure = run(&Setup { plant: Some(plant), ..sound }).failure;
        assert!(failure.as_ref().is_some_and(|text| text.starts_with(check)), "{plant:?}: {failure:?}");
    }
}

#[test]
fn a_move_that_a_client_makes_and_one_that_its_lead_makes_do_not_wait_for_each_other() {
    check(Scenario::Replicate3, Rule::Maildir, "kill", 1..2);
    check(Scenario::Replicate2, Rule::Maildir, "none", 75..76);
}

/// A copy that has missed the file refuses its link, and dies or is healed before the client has asked it why.
#[test]
fn a_link_stays_when_a_copy_has_only_missed_the_file() {
    cov_mark::check!(copy_has_died_or_healed_since_it_refused_a_link);
    check(Scenario::Replicate2, Rule::Dotlock, "kill,lost-reply", [9]);
}

#[test]
fn a_client_repeats_what_its_lead_could_not_record() {
    cov_mark::check!(strayed_copy_cannot_be_accused);
    check(Scenario::Replicate2, Rule::Dotlock, "kill,lost-reply", [15]);
}

/// The lead's reply to a link or an append is lost, and a copy is healed before the repeat.
#[test]
fn a_repeat_leaves_a_healed_copy_out() {
    for (rule, seeds) in [(Rule::Dotlock, [4, 11, 17]), (Rule::Grows, [37, 41, 81])] {
        cov_mark::check!(repeat_meets_a_healed_copy);
        seeds.into_iter().for_each(|seed| check_unlisted(Scenario::Replicate2, rule, seed));
    }
}

/// A brick dies while the client records that a third copy has missed a rename.
#[test]
fn a_missed_rename_is_recorded_in_both_directories() {
    cov_mark::check!(missed_change_of_names_cannot_be_recorded);
    for seed in [230, 237] {
        check_unlisted(Scenario::Replicate3, Rule::Maildir, seed);
    }
}

/// Bricks die during a rename, and its two directories are healed from different copies.
#[test]
fn a_file_keeps_a_name_when_its_rename_is_left_half_way() {
    cov_mark::check!(heal_keeps_a_last_name);
    let setup = setup(Scenario::Replicate3, Rule::Maildir, "kill,lost-reply", 1040);
    assert_eq!(run(&Setup { unlisted: true, timing: 9, ..setup }).failure, None);
}

/// The lead is lost when its rename may have reached some copies, and the client's repeat cannot begin.
#[test]
fn a_change_that_a_lead_has_left_half_way_is_healed() {
    cov_mark::check!(refused_repeat_leaves_its_dirty_marks);
    for seed in [3, 5, 3512] {
        check_unlisted(Scenario::Replicate3, Rule::Maildir, seed);
    }
}

#[test]
fn the_owner_of_a_lost_lock_changes_nothing() {
    for scenario in [Scenario::Witness, Scenario::Replicate3] {
        check(scenario, Rule::Locks, "kill,partition,outage", 0..30);
    }
}

#[test]
fn a_lead_whose_server_is_cut_off_does_not_split_two_replicas() {
    let planted =
        |seed| Setup { plant: Some(Plant::LoneLead), ..setup(Scenario::Replicate2, Rule::Grows, "isolation", seed) };
    assert!((40..80).any(|seed| run(&planted(seed)).failure.is_some()), "no seed reaches the case");
    check(Scenario::Replicate2, Rule::Grows, "isolation", 40..80);
}

#[test]
fn a_lock_has_one_owner_when_an_outage_leaves_two_hosts_different_copies() {
    cov_mark::check!(posix_lock_waits_for_the_network);
    cov_mark::check!(lock_granted_under_delegation);
    check(Scenario::Replicate2, Rule::Locks, "outage", 0..50);
}

#[test]
fn synced_files_are_found_by_their_paths_after_a_blackout() {
    for seed in 0..40 {
        let setup = Setup { caches: true, operations: 30, ..setup(Scenario::TwoByTwo, Rule::Spool, "blackout", seed) };
        assert_eq!(run(&setup).failure, None, "seed {seed}");
    }
}

/// One host has moved a mail without the returned brick. The lead moves it again on that brick, just before the heal.
#[test]
fn a_move_that_only_a_stale_copy_has_made_for_the_lead_leaves_no_second_name() {
    cov_mark::check!(lead_renews_an_accusation);
    check(Scenario::Replicate2, Rule::Maildir, "freeze", [1208, 1582, 1936, 2415]);
}
