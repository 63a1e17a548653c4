//! Seeds in which snapshots are cut while clients work.

use mortar_sim::plant::Plant;
use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

fn failure(scenario: Scenario, faults: &str, seed: u64, leads: bool, plant: Option<Plant>) -> Option<String> {
    let faults = FaultSet::parse(faults).expect("a list of faults");
    let setup = Setup { operations: 15, managed: true, caches: true, snapshots: true, ..Setup::PLAIN };
    run(&Setup { scenario, faults, seed, leads, plant, ..setup }).failure
}

fn failures(scenario: Scenario, faults: &str, plant: Option<Plant>) -> impl Iterator<Item = (u64, String)> {
    (0..4).filter_map(move |seed| Some((seed, failure(scenario, faults, seed, seed % 2 == 0, plant)?)))
}

#[test]
fn a_snapshot_is_one_moment_and_equal_on_its_holders() {
    cov_mark::check!(two_bricks_hold_a_snapshot);
    assert_eq!(failures(Scenario::TwoByTwo, "none", None).next(), None);
    for scenario in [Scenario::Arbiter, Scenario::TwoByTwo, Scenario::TwoByThree] {
        assert_eq!(failures(scenario, "kill,partition,spikes", None).next(), None, "{scenario:?}");
    }
}

#[test]
fn a_cut_of_one_set_after_the_other_is_found() {
    assert!(failures(Scenario::TwoByTwo, "none", Some(Plant::StaggeredCut)).any(|(_, it)| it.starts_with("chain:")));
}

#[test]
fn a_holder_that_is_behind_is_found() {
    assert!(
        failures(Scenario::TwoByThree, "kill", Some(Plant::TrustedCopies)).any(|(_, it)| it.starts_with("holders:"))
    );
}

#[test]
fn a_change_that_has_failed_or_hangs_on_one_copy_leaves_one_holder() {
    assert_eq!(failure(Scenario::TwoByThree, "kill,partition,spikes,disk", 29, false, None), None);
    assert_eq!(failure(Scenario::Replicate2, "pause,outage", 31, false, None), None);
}
