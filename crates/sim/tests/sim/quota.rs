//! Seeds in which writers fill a limit while bricks, links or daemons fail.

use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

fn check(scenario: Scenario, faults: &str) {
    let faults = FaultSet::parse(faults).expect("a list of faults");
    for setup in (0..20).map(|seed| Setup { scenario, seed, faults, quota: true, ..Setup::PLAIN }) {
        assert_eq!(run(&setup).failure, None, "{setup:?}");
    }
}

#[test]
fn a_limit_holds_while_daemons_die_in_turn() {
    cov_mark::check!(all_copies_defer);
    check(Scenario::TwoByTwo, "spikes");
}

#[test]
fn a_limit_holds_while_copies_are_away() {
    cov_mark::check!(copy_follows_beyond_its_limit);
    cov_mark::check!(strict_copy_refuses_for_all);
    for scenario in [Scenario::Replicate2, Scenario::Arbiter, Scenario::TwoByTwo, Scenario::TwoByThree] {
        check(scenario, "kill,partition,disk,spikes");
    }
}
