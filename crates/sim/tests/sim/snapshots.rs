//! Seeds in which snapshots are cut while clients work.

use mortar_sim::plant::Plant;
use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

fn failures(scenario: Scenario, faults: &str, plant: Option<Plant>) -> impl Iterator<Item = (u64, String)> {
    let faults = FaultSet::parse(faults).expect("a list of faults");
    let setup = Setup { scenario, faults, plant, operations: 15, managed: true, caches: true, ..Setup::PLAIN };
    (0..6).filter_map(move |seed| {
        Some((seed, run(&Setup { seed, leads: seed % 2 == 0, snapshots: true, ..setup }).failure?))
    })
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
