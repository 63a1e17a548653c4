//! Every fuzz target for a moment, on its seeds and on random changes of them. `fuzz/` runs them for longer, guided by
//! coverage.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mortar_stranger::targets::{Run, TARGETS};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

const EACH_FOR: Duration = Duration::from_secs(2);

fn change(input: &mut Vec<u8>, rng: &mut StdRng) {
    let at = rng.random_range(0..=input.len());
    let end = input.len().min(at + rng.random_range(1..=8));
    match rng.random_range(0..5) {
        0 => input[at..end].fill(0xff),
        1 => input[at..end].iter_mut().take(1).for_each(|byte| *byte = rng.random_range(0..16)),
        2 => input[at..end].fill_with(|| rng.random()),
        3 => drop(input.drain(at..end)),
        _ => *input = [&input[..end], &input[at..]].concat(),
    }
}

#[test]
fn no_target_fails_on_changed_seeds() {
    // The site's threads catch their panics.
    static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let is_of_other_test =
            std::thread::current().name().is_some_and(|name| name.contains("::") && !name.starts_with("fuzz"));
        HAS_PANICKED.fetch_or(!is_of_other_test, Ordering::SeqCst);
        report(panic);
    }));
    let site = crate::site();
    for target in TARGETS {
        let (seeds, mut rng, began) = ((target.seeds)(), StdRng::seed_from_u64(1), Instant::now());
        for round in (0..usize::MAX).take_while(|round| *round < 2 * seeds.len() || began.elapsed() < EACH_FOR) {
            let mut input = seeds[round % seeds.len()].clone();
            (0..round / seeds.len() % 5).for_each(|_| change(&mut input, &mut rng));
            // The assertion below names the input.
            let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| match (target.run, &site) {
                (Run::Alone(run), _) => run(&input),
                (Run::AtSite(run), Some(site)) => run(site, &input),
                (Run::AtSite(_), None) => {}
            }));
            assert!(!HAS_PANICKED.load(Ordering::SeqCst), "{}: {}", target.name, input.escape_ascii());
        }
    }
}
