//! Seeds of clients that work on the same names of several replica sets, for every `cargo test`; `crates/sim/README.md` says how
//! to run more.

use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

fn check(scenario: Scenario, seeds: std::ops::Range<u64>, faults: &str) {
    let faults = FaultSet::parse(faults).expect("a list of faults");
    for seed in seeds {
        let setup = Setup {
            scenario,
            seed,
            faults,
            operations: 30,
            caches: seed % 2 == 1,
            leads: seed % 4 == 3,
            ..Setup::PLAIN
        };
        assert_eq!(run(&setup).failure, None, "{} seed {seed}", scenario.name());
    }
}

/// A client that removes a directory and another that changes names in it must not deadlock.
#[test]
fn clients_that_remove_the_same_trees_do_not_wait_for_each_other() {
    check(Scenario::TwoByTwo, 0..8, "none");
    check(Scenario::TwoByThree, 0..4, "none");
}

#[test]
fn nobody_waits_for_ever_when_a_brick_dies() {
    check(Scenario::TwoByTwo, 0..6, "kill");
    check(Scenario::TwoByThree, 0..4, "kill");
}

#[test]
fn copies_with_a_witness_do_not_split_when_both_are_struck() {
    check(Scenario::Witness, 0..24, "kill,partition");
}
