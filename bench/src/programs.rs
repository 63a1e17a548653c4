//! Real programs on each system in turn: their time, messages, round trips in a row and processor time.

mod table;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mortar_testkit::cyrus;
use mortar_testkit::lab::Lab;
use mortar_testkit::messages::Messages;

use crate::link::SlowLink;
use crate::system::{SPOOL, System};
use crate::usage;
use table::{Costs, RunCost};

const USERS: &str = "anna berta clara dora";
/// Makes, reads and removes a file twenty times a second.
const NEIGHBOUR: &str = "import os, time
while True:
    open('file', 'w').write('x'); open('file').read(); os.remove('file'); time.sleep(0.05)";

/// One step of a program's run.
#[derive(Clone, Copy)]
enum RunStep {
    /// A function of `programs.sh` that prepares or checks.
    Untimed(&'static str),
    /// The name of a row, and the function that is measured for it.
    Timed(&'static str, &'static str),
    /// Cyrus under a mail load, between its start and its stop.
    Cyrus,
}

use RunStep::{Timed, Untimed};

const PROGRAMS: [(&str, &[RunStep]); 7] = [
    (
        "sqlite",
        &[
            Timed("SQLite: 100 commits", "sqlite_journal"),
            Timed("SQLite: 500 commits with WAL", "sqlite_wal"),
            Timed("SQLite: 1500 selects", "sqlite_select"),
        ],
    ),
    (
        "postgres",
        &[
            Untimed("postgres_folders"),
            Timed("PostgreSQL: initdb", "postgres_init"),
            Untimed("postgres_start"),
            Timed("PostgreSQL: load", "postgres_load"),
            Timed("PostgreSQL: pgbench", "postgres_bench"),
            Untimed("postgres_stop"),
        ],
    ),
    (
        "git",
        &[
            Timed("rsync -a", "copy"),
            Untimed("check_copy"),
            Timed("git add and commit", "commit"),
            Timed("git clone", "clone"),
            Untimed("check_clone"),
        ],
    ),
    ("tar", &[Untimed("pack"), Timed("tar -x", "unpack"), Untimed("check_unpacked"), Timed("rm -rf", "remove")]),
    ("python", &[Timed("Python environment", "environment")]),
    ("dovecot", &[Untimed("dovecot_folders"), Timed("Dovecot: 50 mails", "dovecot")]),
    ("cyrus", &[RunStep::Cyrus]),
];

#[derive(clap::Args)]
pub(crate) struct ProgramOptions {
    /// Rounds; the table shows medians
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Only these programs; git includes rsync, and tar includes rm
    #[arg(long, value_delimiter = ',', value_parser = PROGRAMS.map(|(name, _)| name))]
    only: Vec<String>,
    /// Make the client's round trips this many milliseconds longer, and count those in a row
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=100))]
    delay: Option<u64>,
    /// Have another host work in another folder meanwhile
    #[arg(long)]
    neighbour: bool,
    /// Also write the numbers as JSON
    #[arg(long)]
    json: Option<PathBuf>,
}

impl ProgramOptions {
    pub(crate) const fn all(rounds: usize) -> Self {
        Self { rounds, only: Vec::new(), delay: None, neighbour: false, json: None }
    }
}

/// A system that is up.
struct Site {
    system: System,
    lab: Lab,
    link: Option<SlowLink>,
}

impl Site {
    fn start(system: System, mortar: &Path, options: &ProgramOptions) -> Result<Self> {
        let lab = system.lab(2, mortar)?;
        let slow = |delay| SlowLink::insert(lab.host("kolab"), Duration::from_millis(delay));
        let link = options.delay.map(slow).transpose()?;
        system.set_up(&lab)?;
        std::fs::write(lab.dir().join("programs.sh"), include_str!("programs/programs.sh"))?;
        std::fs::write(lab.dir().join("cyrus.py"), include_str!("programs/cyrus.py"))?;
        if options.neighbour && !matches!(system, System::Local | System::Fuse) {
            let gfs2 = lab.host("gfs2");
            system.mount_anew(gfs2)?;
            gfs2.ok(&format!(
                "mkdir {SPOOL}/other && cd {SPOOL}/other && setsid -f python3 -c \"{NEIGHBOUR}\" >/dev/null 2>&1"
            ))?;
        }
        Ok(Self { system, lab, link })
    }

    /// Takes a step in the round's folder. Returns its row and cost, if it is timed.
    fn take(&self, step: RunStep, round: usize) -> Result<Option<(&'static str, RunCost)>> {
        let (kolab, folder) = (self.lab.host("kolab"), format!("{}/programs{round}", self.system.folder()));
        kolab.ok(&format!("mkdir -p {folder}"))?;
        let line = |words: &str| format!("cd {folder} && bash {}/programs.sh {words}", self.lab.dir().display());
        match step {
            Untimed(function) => kolab.ok(&line(function)).map(|_| None),
            Timed(row, function) => Ok(Some((row, self.measure(&line(function))?))),
            RunStep::Cyrus => {
                kolab.ok(&format!("mkdir {folder}/cyrus"))?;
                cyrus::start(kolab, &format!("{folder}/cyrus"), USERS)?;
                let cost = self.measure(&line(&format!("cyrus {} {USERS}", cyrus::LMTP)));
                cyrus::stop(kolab)?;
                Ok(Some(("Cyrus: 200 mails", cost?)))
            }
        }
    }

    /// The cost of a line until the servers have all of its changes, for which `stat -f` waits on Mortar.
    fn measure(&self, line: &str) -> Result<RunCost> {
        let kolab = self.lab.host("kolab");
        kolab.ok("sync")?;
        let messages = Messages::count(kolab, self.lab.host("gfs1"))?;
        let round_trips = || self.link.as_ref().map(SlowLink::round_trips);
        let (round_trips_before, busy_before, begun) = (round_trips(), usage::of_machine()?, Instant::now());
        kolab.ok(&format!("{line} && stat -f ."))?;
        Ok(RunCost {
            seconds: begun.elapsed().as_secs_f64(),
            processor_seconds: (usage::of_machine()? - busy_before).as_secs_f64(),
            round_trips: round_trips().zip(round_trips_before).map(|(now, before)| (now - before) as f64),
            messages: messages.sent()? as f64,
        })
    }
}

pub(crate) fn compare(
    options: &ProgramOptions,
    systems: &[System],
    mortar: &Path,
    baseline: Option<&Path>,
) -> Result<()> {
    let builds = systems.iter().map(|system| (*system, mortar)).chain(baseline.map(|build| (System::Baseline, build)));
    let start = |(system, build): (System, &Path)| Site::start(system, build, options).context(system.name());
    let sites = builds.map(start).collect::<Result<Vec<_>>>()?;
    let programs =
        PROGRAMS.iter().filter(|(name, _)| options.only.is_empty() || options.only.iter().any(|it| it == name));
    let (mut costs, mut failures) = (Costs::default(), 0);
    for round in 0..options.rounds {
        for (name, steps) in programs.clone() {
            eprintln!("round {} of {}: {name}", round + 1, options.rounds);
            for site in sites.iter().cycle().skip(round).take(sites.len()) {
                let take = |step: &RunStep| -> Result<()> {
                    if let Some((row, cost)) = site.take(*step, round)? {
                        costs.add(row, site.system, round, cost);
                    }
                    Ok(())
                };
                if let Err(error) = steps.iter().try_for_each(take) {
                    eprintln!("{}: {name}: {error}", site.system.name());
                    failures += 1;
                }
            }
        }
    }
    print!("{}", costs.tables());
    if let Some(path) = &options.json {
        std::fs::write(path, costs.json()?)?;
    }
    ensure!(failures == 0, "{failures} runs of programs have failed; their messages are above");
    Ok(())
}
