//! The workspace's order: a crate depends only on crates above it in the list of `Cargo.toml`, and crates that decide only on
//! what cannot wait, read a clock, a file or a socket. (What they use of `std` is checked by clippy: `crates/types/clippy.toml`.)

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Crates without I/O.
const PURE: [&str; 4] = ["types", "wire", "logic", "api"];
/// The external crates that crates without I/O may depend on.
const PURE_DEPENDENCIES: [&str; 11] = [
    "async-trait",
    "bytes",
    "parking_lot",
    "postcard",
    "regex",
    "serde",
    "serde_json",
    "smallvec",
    "thiserror",
    "uuid",
    "xxhash-rust",
];
/// Crates for tests, which nothing that ships depends on.
const FOR_TESTS: [&str; 5] = ["fakes", "testkit", "campaign", "stranger", "sim"];

#[derive(Default)]
struct Manifest {
    dependencies: BTreeSet<String>,
    for_tests: BTreeSet<String>,
}

/// The names of dependencies; ours without `mortar-`.
fn manifest(folder: &Path) -> Manifest {
    let text = std::fs::read_to_string(folder.join("Cargo.toml")).unwrap();
    let (mut found, mut section) = (Manifest::default(), "");
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            section = line;
        } else if section.ends_with("dependencies]") && !line.starts_with('#') && !line.is_empty() {
            let name = line.split(['.', '=', ' ']).next().unwrap_or_default();
            let name = name.strip_prefix("mortar-").unwrap_or(name).to_owned();
            if section == "[dev-dependencies]" { &mut found.for_tests } else { &mut found.dependencies }.insert(name);
        }
    }
    found
}

/// The members bottom to top, by the last part of their path, with their manifests.
fn workspace() -> (Vec<String>, BTreeMap<String, Manifest>) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let text = std::fs::read_to_string(root.join("Cargo.toml")).unwrap();
    let list = text.split("members = [").nth(1).and_then(|rest| rest.split(']').next()).unwrap();
    let members: Vec<&str> = list.lines().filter_map(|line| line.split('"').nth(1)).collect();
    let name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    let manifests = members.iter().map(|path| (name(path), manifest(&root.join(path)))).collect();
    (members.into_iter().map(name).collect(), manifests)
}

#[test]
fn crates_depend_only_on_crates_above_them_in_the_list() {
    let (order, manifests) = workspace();
    assert!(order.len() > 15, "only {order:?} was read");
    let place = |name: &String| order.iter().position(|member| member == name);
    for (at, name) in order.iter().enumerate() {
        let manifest = &manifests[name];
        for dependency in manifest.dependencies.union(&manifest.for_tests) {
            let is_above = place(dependency).is_none_or(|other| other < at);
            assert!(is_above, "crate {name} depends on {dependency}, which stands below it in Cargo.toml's members");
        }
    }
}

#[test]
fn crates_that_decide_cannot_do_io() {
    let (_, manifests) = workspace();
    for name in PURE {
        for dependency in &manifests[name].dependencies {
            let is_pure = PURE.contains(&&dependency[..]) || PURE_DEPENDENCIES.contains(&&dependency[..]);
            assert!(is_pure, "crate {name} does no I/O and may not depend on {dependency}");
        }
    }
}

#[test]
fn what_ships_does_not_need_what_tests_need() {
    let (_, manifests) = workspace();
    let (mut shipped, mut next) = (BTreeSet::new(), vec!["mortar"]);
    while let Some(name) = next.pop() {
        if let Some(manifest) = manifests.get(name)
            && shipped.insert(name)
        {
            next.extend(manifest.dependencies.iter().map(String::as_str));
        }
    }
    assert!(shipped.contains("replicate"), "only {shipped:?} was found");
    for name in FOR_TESTS {
        assert!(!shipped.contains(name), "mortar depends on {name}, which is for tests");
    }
}
