//! Runs seeds of a scenario in one process and says which failed, and how to see one again.
//!
//! `crates/sim/README.md` has the options.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use mortar_sim::pair::{self, Event};
use mortar_sim::plant::Plant;
use mortar_sim::rules::Rule;
use mortar_sim::run::run;
use mortar_sim::scenario::{FaultSet, Scenario, Setup};
use parking_lot::Mutex;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Limits the failures that are printed in full; further ones are only counted.
const TOLD_MAX: usize = 20;

struct Arguments {
    from: u64,
    to: u64,
    setup: Setup,
    faults: String,
    jobs: u64,
    shrink: bool,
    marks: bool,
    pairs: bool,
    /// With `pairs`: the flag that was given, and how it chooses the setup of a seed.
    flag: &'static str,
    draw: fn(u64) -> Setup,
    /// Seeds whose pair lacks this event are skipped.
    event: Option<Event>,
    /// The seed that chooses volume, work and events for all runs.
    like: Option<u64>,
    /// The seed of all runs. They differ in their timing, which `--seeds` then numbers.
    retime: Option<u64>,
}

impl Arguments {
    fn draw_by(&mut self, flag: &'static str, draw: fn(u64) -> Setup) {
        (self.pairs, self.flag, self.draw) = (true, flag, draw);
    }

    fn setup_of(&self, seed: u64) -> Setup {
        let (draw, (seed, timing)) = (self.draw, self.retime.map_or((seed, 0), |retimed| (retimed, seed)));
        let setup = if self.pairs { draw(self.like.unwrap_or(seed)) } else { self.setup };
        Setup { seed, timing, with_text: self.setup.with_text, ..setup }
    }

    fn wants(&self, seed: u64) -> bool {
        self.event.is_none_or(|event| self.setup_of(seed).faults.pair.is_some_and(|pair| pair.contains(&event)))
    }
}

fn main() -> Result<ExitCode> {
    let arguments = parse(std::env::args().skip(1))?;
    let began = Instant::now();
    let next = AtomicU64::new(arguments.from);
    let steps = AtomicU64::new(0);
    let repeats = AtomicU64::new(0);
    let failures = Mutex::new(Vec::new());
    let kinds = Mutex::new(BTreeMap::<String, usize>::new());
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= arguments.to {
                        return;
                    }
                    if !arguments.wants(seed) {
                        continue;
                    }
                    let survey = arguments.marks.then(cov_mark::survey).inspect(|_| eprintln!("marks of seed {seed}"));
                    let report = run(&arguments.setup_of(seed));
                    drop(survey);
                    for line in &report.lines {
                        println!("{line}");
                    }
                    steps.fetch_add(report.steps, Ordering::Relaxed);
                    repeats.fetch_add(report.repeats, Ordering::Relaxed);
                    if let Some(failure) = report.failure {
                        *kinds.lock().entry(kind(&failure).to_owned()).or_default() += 1;
                        tell(&arguments, seed, &failure, failures.lock().len());
                        failures.lock().push(seed);
                    }
                }
            });
        }
    });
    let seeds = (arguments.from..arguments.to).filter(|seed| arguments.wants(*seed)).count();
    let seconds = began.elapsed().as_secs_f64();
    let failed = failures.lock().len();
    println!(
        "{}: {seeds} seeds, {failed} failed, {:.1} s, {:.0} seeds/s, {:.0} messages a seed, {} repeats recognised",
        if arguments.pairs { "pairs" } else { arguments.setup.scenario.name() },
        seconds,
        seeds as f64 / seconds,
        steps.load(Ordering::Relaxed) as f64 / seeds.max(1) as f64,
        repeats.load(Ordering::Relaxed),
    );
    for (kind, count) in kinds.into_inner() {
        println!("  {kind}: {count}");
    }
    Ok(if failed > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// The kind of a failure: the text before its first colon.
fn kind(failure: &str) -> &str {
    failure.split(':').next().unwrap_or_default()
}

fn tell(arguments: &Arguments, seed: u64, failure: &str, told: usize) {
    if told >= TOLD_MAX {
        return;
    }
    let mut setup = Setup { with_text: false, ..arguments.setup_of(seed) };
    if arguments.shrink {
        // With fewer operations the run is different, but it often fails the same way and is easier to read.
        let kind = kind(failure);
        for operations in [5, 10, 15, 20, 30] {
            let smaller = Setup { operations, ..setup };
            if operations < setup.operations && run(&smaller).failure.is_some_and(|text| text.starts_with(kind)) {
                setup = smaller;
                break;
            }
        }
    }
    let plant = std::env::args().skip_while(|word| word != "--plant").nth(1);
    let plant = plant.map(|plant| format!(" --plant {plant}")).unwrap_or_default();
    let flags = [
        (setup.contended, " --contended"),
        (setup.caches, " --caches"),
        (setup.busy, " --busy"),
        (setup.drafts, " --drafts"),
        (setup.folders, " --folders"),
        (setup.leads, " --leads"),
        (setup.unlisted, " --unlisted"),
        (setup.managed, " --managed"),
        (setup.sharded, " --sharded"),
        (setup.patient, " --patient"),
        (setup.quota, " --quota"),
        (setup.snapshots, " --snapshots"),
    ];
    let plant = flags.iter().filter(|(is_set, _)| *is_set).fold(plant, |text, (_, flag)| text + flag);
    let plant = if let Some(rule) = setup.rule { format!("{plant} --rule {}", rule.name()) } else { plant };
    let retime = arguments.retime.map(|seed| format!(" --retime {seed}")).unwrap_or_default();
    if let Some([first, second]) = setup.faults.pair {
        println!("seed {seed} ({first:?} and {second:?}, {}{plant}): {failure}", setup.scenario.name());
        let pairs = arguments.flag;
        let like = arguments.like.map(|like| format!(" --like {like}")).unwrap_or_default();
        return println!(
            "  again: cargo run -p mortar-sim -- {pairs}{like}{retime} --seeds {seed}..{} --trace",
            seed + 1
        );
    }
    println!("seed {seed}: {failure}");
    println!(
        "  again: cargo run -p mortar-sim -- --scenario {} --seeds {seed}..{} --faults {} --operations {}{plant}{retime} --trace",
        setup.scenario.name(),
        seed + 1,
        arguments.faults,
        setup.operations,
    );
}

fn parse(mut words: impl Iterator<Item = String>) -> Result<Arguments> {
    let mut arguments = Arguments {
        from: 0,
        to: 100,
        setup: Setup {
            faults: FaultSet::parse("kill,partition,disk,spikes").unwrap_or(FaultSet::NONE),
            ..Setup::PLAIN
        },
        faults: "kill,partition,disk,spikes".to_owned(),
        jobs: 1,
        shrink: false,
        marks: false,
        pairs: false,
        flag: "--pairs",
        draw: pair::draw,
        event: None,
        like: None,
        retime: None,
    };
    let mut choice = None;
    while let Some(word) = words.next() {
        if ![
            "--pairs",
            "--new-disk",
            "--spare",
            "--cut-site",
            "--no-witness",
            "--event",
            "--like",
            "--retime",
            "--seeds",
            "--jobs",
            "--marks",
            "--trace",
        ]
        .contains(&word.as_str())
        {
            choice = Some(word.clone());
        }
        let mut value = || words.next().with_context(|| format!("{word} needs a value"));
        match word.as_str() {
            "--seeds" => {
                let value = value()?;
                let (from, to) = value.split_once("..").context("--seeds wants FROM..TO")?;
                (arguments.from, arguments.to) = (from.parse()?, to.parse()?);
            }
            "--scenario" => {
                let value = value()?;
                arguments.setup.scenario = Scenario::parse(&value).with_context(|| format!("no scenario {value}"))?;
            }
            "--faults" => {
                arguments.faults = value()?;
                let set = FaultSet::parse(&arguments.faults);
                arguments.setup.faults = set.with_context(|| format!("unknown faults {}", arguments.faults))?;
            }
            "--plant" => {
                let value = value()?;
                arguments.setup.plant = Some(Plant::parse(&value).with_context(|| format!("no plant {value}"))?);
            }
            "--rule" => {
                let value = value()?;
                arguments.setup.rule = Some(Rule::parse(&value).with_context(|| format!("no rule {value}"))?);
            }
            "--operations" => arguments.setup.operations = value()?.parse()?,
            "--jobs" => arguments.jobs = value()?.parse()?,
            "--contended" => arguments.setup.contended = true,
            "--caches" => arguments.setup.caches = true,
            "--busy" => arguments.setup.busy = true,
            "--drafts" => arguments.setup.drafts = true,
            "--patient" => arguments.setup.patient = true,
            "--quota" => arguments.setup.quota = true,
            "--snapshots" => {
                arguments.setup = Setup { snapshots: true, managed: true, caches: true, ..arguments.setup };
            }
            "--folders" => arguments.setup.folders = true,
            "--unlisted" => arguments.setup.unlisted = true,
            "--managed" => arguments.setup.managed = true,
            "--sharded" => (arguments.setup.managed, arguments.setup.sharded) = (true, true),
            "--leads" => arguments.setup.leads = true,
            "--trace" => arguments.setup.with_text = true,
            "--pairs" => arguments.pairs = true,
            "--spare" => arguments.draw_by("--spare", pair::draw_with_spare),
            "--new-disk" => arguments.draw_by("--new-disk", pair::draw_with_new_disk),
            "--cut-site" => arguments.draw_by("--cut-site", pair::draw_with_cut_site),
            "--no-witness" => arguments.draw_by("--no-witness", pair::draw_without_witness),
            "--event" => {
                let value = value()?;
                let event = Event::ALL.into_iter().find(|event| format!("{event:?}") == value);
                let event = event.with_context(|| format!("no event {value}; there are {:?}", Event::ALL))?;
                (arguments.pairs, arguments.event) = (true, Some(event));
            }
            "--like" => (arguments.pairs, arguments.like) = (true, Some(value()?.parse()?)),
            "--retime" => arguments.retime = Some(value()?.parse()?),
            "--marks" => arguments.marks = true,
            "--shrink" => arguments.shrink = true,
            _ => bail!("unknown argument {word}"),
        }
    }
    if arguments.marks && arguments.jobs > 1 {
        bail!("--marks counts one seed at a time: leave out --jobs");
    }
    if let Some(word) = choice.filter(|_| arguments.pairs) {
        bail!("with --pairs, the seed chooses the volume, the work and the faults: leave out {word}");
    }
    if let Some(objection) = arguments.setup.objection() {
        bail!(objection);
    }
    Ok(arguments)
}
