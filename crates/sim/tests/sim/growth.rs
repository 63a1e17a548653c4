//! Seeds of volumes that grow and shrink under distribute, for every `cargo test`; `crates/sim/README.md` says how to run more.

use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};

fn check(seeds: impl IntoIterator<Item = u64>, faults: &str) {
    let (scenario, faults) = (Scenario::Distribute, FaultSet::parse(faults).expect("a list of faults"));
    for seed in seeds {
        let setup = Setup {
            scenario,
            seed,
            plant: None,
            faults,
            operations: 40,
            contended: false,
            caches: false,
            busy: false,
            folders: false,
            leads: false,
            unlisted: false,
            managed: false,
            sharded: false,
            rule: None,
            with_text: false,
        };
        assert_eq!(run(&setup).failure, None, "seed {seed}");
    }
}

#[test]
fn a_volume_grows_and_shrinks_while_clients_work() {
    check(0..8, "none");
}

/// What each seed guards against:
/// * 12, 14, 33: a name is created again while its file is on another brick.
/// * 19, 101: a link file's old names come back as names of the file.
/// * 67: an old layout leads to link files in wrong places.
/// * 111: an open file is read on the brick that it has left.
/// * 201: a new mode is lost in a migration.
/// * 188, 787: the open remains of a migrated file become a link file that looks like a file.
/// * 346, 485: a rename finds no link file to move, and its new name stays hidden or still leads to the replaced file.
/// * 1131: a file that is not migrated keeps the marks of a migration.
/// * 1861: a second name is not found on the brick that its file has left.
#[test]
fn what_was_broken_once() {
    check([12, 14, 19, 33, 67, 101, 111, 201, 188, 346, 485, 787, 1131, 1861], "none");
}

/// What each seed guards against:
/// * 19: a removed file comes back from an interrupted migration.
/// * 28: a write is acknowledged by the brick that the file has left.
/// * 74: a link file from an interrupted rename keeps the file from migrating.
/// * 318: a second name is not found on the brick that its file has left.
/// * 1163: a new mode is set on the brick that the file has left.
/// * 2347: a name that a dead mover left is not looked for, and the removed file comes back.
/// * 2959: a renamed file keeps the pointer of an interrupted migration.
/// * 5242: a file that others have migrated further is copied again from its remains.
/// * 5837: a file that a rename replaced while its brick was away comes back under its name.
#[test]
fn what_was_broken_once_when_something_died() {
    check([19, 28, 74, 318, 1163, 2347, 2959, 5242, 5837], "kill");
}

/// Seed 1387 guards against a renamed file that keeps the pointer of an interrupted migration.
#[test]
fn what_was_broken_once_when_something_was_cut_off() {
    check([1387], "partition");
}
