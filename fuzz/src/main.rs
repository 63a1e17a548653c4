//! Runs the target that `MORTAR_FUZZ` names under libFuzzer. Its seeds are first written to `corpus/TARGET`.
#![no_main]

use std::path::Path;
use std::sync::{LazyLock, OnceLock};

use mortar_stranger::site::Site;
use mortar_stranger::targets::{Run, TARGETS};

static RUN: OnceLock<Run> = OnceLock::new();
static SITE: LazyLock<Site> = LazyLock::new(Site::start);

/// Without a target's name, lists the names and exits.
fn choose() {
    let name = std::env::var("MORTAR_FUZZ").unwrap_or_default();
    let Some(target) = TARGETS.iter().find(|target| target.name == name) else {
        TARGETS.iter().for_each(|target| println!("{}", target.name));
        std::process::exit(i32::from(!name.is_empty()));
    };
    let corpus = Path::new("corpus").join(target.name);
    std::fs::create_dir_all(&corpus).expect("a directory for the corpus");
    for (number, seed) in (target.seeds)().iter().enumerate() {
        std::fs::write(corpus.join(format!("seed-{number}")), seed).expect("a seed is written");
    }
    RUN.get_or_init(|| target.run);
}

libfuzzer_sys::fuzz_target!(init: choose(), |input: &[u8]| match RUN.get().expect("a target is chosen") {
    Run::Alone(run) => run(input),
    Run::AtSite(run) => run(&SITE, input),
});
