//! Rates of Mortar, of real GlusterFS and of a bare directory, taken the same way on the same machine at the same time.
//!
//! Each system gets the lab of `mortar-testkit`: two servers with a brick each on ext4, replica 2, one client. All are up
//! together, and each operation is done on one after the other, so that a machine which is faster at one moment than at the
//! next is so for all of them. The work is done on the client's mount by this program itself. What counts is the ratio, never
//! a rate.
#![forbid(unsafe_code)]

mod beside;
mod foreground;
mod growth;
mod heal;
mod link;
mod many;
mod peers;
mod programs;
mod rebalance;
mod report;
mod system;
mod usage;
mod work;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Parser, Subcommand};

use system::{Running, System};

#[derive(Parser)]
#[command(about = "Compare Mortar with GlusterFS on this machine")]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Files per small-file operation
    #[arg(long, default_value_t = 1000)]
    files: usize,
    /// Rounds; the table shows medians
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The mortar binary [default: beside this program]
    #[arg(long)]
    mortar: Option<PathBuf>,
    /// Another mortar binary that takes turns with the systems, to see what a change costs
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Set everything up, then wait for a line on standard input: for machines that are quiet only for a moment
    #[arg(long)]
    wait: bool,
    /// Also write the numbers as JSON
    #[arg(long)]
    json: Option<PathBuf>,
    /// Only these operations, and those that they need
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Only these systems
    #[arg(long, value_delimiter = ',', default_value = "local,glusterfs,mortar")]
    systems: Vec<System>,
}

#[derive(Subcommand)]
enum Command {
    /// Compare real programs only: their time, messages, round trips and processor time
    Programs(programs::ProgramOptions),
    /// Do one operation in a folder and print its rate (run by the harness inside the client host)
    #[command(hide = true)]
    Work { operation: String, folder: PathBuf, files: usize },
    /// Set a system up, say how to enter its hosts, and take it down when standard input ends: for tracing
    Hold { system: System },
    /// Compare how fast a volume that has doubled is spread, and what applications feel of it
    Rebalance(rebalance::RebalanceOptions),
    /// Make files of 8 KiB (run by the harness inside the client host)
    #[command(hide = true)]
    Fill { folder: PathBuf, files: usize },
    /// Work in a folder until a file exists and print latencies as JSON (run by the harness inside the client host)
    #[command(hide = true)]
    Foreground { folder: PathBuf, stop: PathBuf },
    /// Heal a replica that was away while files changed
    Heal(heal::HealOptions),
    /// Read on the machine of a brick, with and without the brick's process
    Beside(beside::BesideOptions),
    /// Read a file for a moment and print the rate (run by the harness inside the brick's host)
    #[command(hide = true)]
    ReadImage { kind: beside::Kind, image: PathBuf, seed: usize },
    /// Compare what a file costs among ten thousand, a hundred thousand and a million
    Growth(growth::GrowthOptions),
    /// Make empty files below the working directory (run by the harness inside the client host)
    #[command(hide = true)]
    MakeEmpty { files: NonZeroUsize, per_folder: NonZeroUsize },
    /// Store these files on the brick instead (run by the harness inside the brick's host)
    #[command(hide = true)]
    MakeOnBrick { files: NonZeroUsize, per_folder: NonZeroUsize },
    /// Look at some of these files (run by the harness inside the client host)
    #[command(hide = true)]
    LookUp { files: NonZeroUsize, per_folder: NonZeroUsize },
    /// Compare what many volumes and mounts cost while idle, and how a change reaches them
    Many(many::ManyOptions),
    /// Append to a file and watch it on all mounts (run by the harness inside the client host)
    #[command(hide = true)]
    SpreadAppends { mounts: usize },
}

impl Command {
    fn run(self, systems: &[System], (mortar, baseline): (&Path, Option<&Path>), own: &Path) -> Result<()> {
        match self {
            Self::Programs(options) => programs::compare(&options, systems, mortar, baseline)?,
            Self::Work { operation, folder, files } => println!("{}", work::run(&operation, &folder, files)?),
            Self::Hold { system } => Running::start(system, mortar)?.hold()?,
            Self::Rebalance(options) => rebalance::run(&options, systems, mortar, own)?,
            Self::Fill { folder, files } => rebalance::fill(&folder, files)?,
            Self::Foreground { folder, stop } => {
                println!("{}", serde_json::to_string(&foreground::run(&folder, &stop)?)?);
            }
            Self::Heal(options) => heal::compare(&options, systems, mortar)?,
            Self::Beside(options) => beside::run(&options, mortar, own)?,
            Self::ReadImage { kind, image, seed } => println!("{}", beside::read(kind, &image, seed)?),
            Self::Growth(options) => growth::run(&options, systems, mortar, own)?,
            Self::MakeEmpty { files, per_folder } => growth::files::make_empty(files.get(), per_folder)?,
            Self::MakeOnBrick { files, per_folder } => growth::files::make_on_brick(files.get(), per_folder)?,
            Self::LookUp { files, per_folder } => growth::files::look_up(files.get(), per_folder)?,
            Self::Many(options) => many::run(&options, systems, mortar, own)?,
            Self::SpreadAppends { mounts } => many::spread_appends(mounts)?,
        }
        Ok(())
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    let own = std::env::current_exe()?;
    let mortar = args.mortar.clone().unwrap_or_else(|| own.with_file_name("mortar"));
    if let Some(command) = args.command {
        let takes_baseline = matches!(command, Command::Programs(_));
        ensure!(args.baseline.is_none() || takes_baseline, "--baseline works with no other command than programs");
        return command.run(&args.systems, (&mortar, args.baseline.as_deref()), &own);
    }
    let unknown = args.only.iter().find(|name| !work::OPERATIONS.contains(&name.as_str()));
    ensure!(unknown.is_none(), "no operation {unknown:?}; there are {:?}", work::OPERATIONS);
    if args.only.is_empty() && !args.wait {
        let options = programs::ProgramOptions::all(args.rounds);
        programs::compare(&options, &args.systems, &mortar, args.baseline.as_deref())?;
    }
    let start = |system: &System| Running::start(*system, &mortar).with_context(|| system.name().to_owned());
    let mut running = args.systems.iter().map(start).collect::<Result<Vec<_>>>()?;
    if let Some(baseline) = &args.baseline {
        running.push(Running::start(System::Baseline, baseline).context("baseline")?);
    }
    if args.wait {
        eprintln!("ready");
        std::io::stdin().read_line(&mut String::new())?;
    }
    let mut rates = report::Rates::new();
    for round in 0..args.rounds {
        eprintln!("round {} of {}", round + 1, args.rounds);
        for operation in work::OPERATIONS {
            let is_wanted = args.only.is_empty() || args.only.iter().any(|name| name == operation);
            if !is_wanted && !work::is_needed(operation, &args.only) {
                continue;
            }
            if work::wants_expired_caches(operation) {
                std::thread::sleep(work::CACHE_EXPIRY);
            }
            for at in 0..running.len() {
                let system = &running[(at + round) % running.len()];
                let rate = system.measure(&own, operation, round, args.files).unwrap_or_else(|error| {
                    eprintln!("{}: {operation}: {error}", system.system.name());
                    f64::NAN
                });
                rates.entry((system.system, operation)).or_default().push(rate);
            }
        }
    }
    print!("{}", report::table(&rates));
    if let Some(path) = args.json {
        std::fs::write(path, report::json(&rates)?)?;
    }
    Ok(())
}
