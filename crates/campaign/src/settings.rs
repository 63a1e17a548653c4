//! What the user asks of a campaign.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use clap::builder::{BoolishValueParser, PossibleValue, PossibleValuesParser};
use mortar_testkit::needs::{self, Need};

use crate::event::EVENTS;
use crate::plan::{Plan, Timing};
use crate::setup::{FileSystem, Layout, word};
use crate::work::WORKS;

/// Strikes a volume with pairs of events while hosts work on it, and judges it by the manual's promises.
///
/// What you do not choose is drawn from the seed. Needs root.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "mortar-campaign",
    after_help = "Exit code: 0 if all promises hold, 1 if one is broken, 2 if the campaign could not run."
)]
pub struct Settings {
    /// The `mortar` program to test
    pub(crate) binary: PathBuf,
    /// An older `mortar`, from which the event `upgrade` starts
    #[arg(long, value_name = "BINARY")]
    pub(crate) older: Option<PathBuf>,
    /// Decides all that is drawn
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// No round begins after this time: 90s, 10m, 3h
    #[arg(long, default_value = "10m", value_parser = duration)]
    pub(crate) duration: Duration,
    /// End after this many rounds
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rounds: Option<u32>,
    /// Skip the rounds before this one
    #[arg(long, default_value_t = 1, value_name = "ROUND")]
    pub(crate) first_round: u32,
    /// The layouts to draw from
    #[arg(long, value_delimiter = ',')]
    pub(crate) layout: Vec<Layout>,
    /// The bricks' file system; btrfs and zfs are never drawn, and need a TMPDIR with reflinks
    #[arg(long)]
    pub(crate) fs: Option<FileSystem>,
    /// Whether the volume is sharded
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub(crate) sharded: Option<bool>,
    /// Whether a volume has quota
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub(crate) quota: Option<bool>,
    /// Take snapshots all through each round whose events exchange no brick
    #[arg(long)]
    pub(crate) snapshots: bool,
    /// In such rounds, mirror the volume to a second site that fails at random
    #[arg(long, conflicts_with_all = ["older", "snapshots"])]
    pub(crate) mirror: bool,
    /// Whether a volume has checksums
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub(crate) checksums: Option<bool>,
    /// Flip bits on one server before the events of each round
    #[arg(long, conflicts_with_all = ["older", "checksums"])]
    pub(crate) rot: bool,
    /// Whether GlusterFS's client is one of the hosts
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub(crate) glusterfs: Option<bool>,
    /// Whether Mortar's mounts have the option `acl`
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub(crate) acl: Option<bool>,
    /// Only this pair; with one event, only the pairs that have it
    #[arg(long, value_name = "FIRST[,SECOND]", value_delimiter = ',', value_parser = event_names())]
    pub(crate) pair: Vec<String>,
    /// Only pairs of these events, named as for --pair
    #[arg(long, value_name = "EVENTS", value_delimiter = ',', value_parser = event_names(), hide_possible_values = true)]
    pub(crate) among: Vec<String>,
    /// When the second event strikes
    #[arg(long)]
    pub(crate) timing: Option<Timing>,
    /// The kinds of work in every round
    #[arg(long, value_delimiter = ',', value_parser = work_names())]
    pub(crate) work: Vec<String>,
    /// Kinds of work to leave out
    #[arg(long, value_name = "WORK", value_delimiter = ',', value_parser = work_names(), hide_possible_values = true)]
    pub(crate) without: Vec<String>,
    /// The longest wait of an operation while a good copy is there
    #[arg(long, default_value = "8s", value_parser = duration)]
    pub(crate) max_wait: Duration,
    /// Judge neither waits nor errors during the events: for a busy machine
    #[arg(long)]
    pub(crate) safety_only: bool,
    /// After a failed round, go on with a new cluster
    #[arg(long)]
    pub(crate) keep_going: bool,
    /// Where to keep the logs of failed rounds
    #[arg(long, value_name = "FOLDER", default_value_os_t = std::env::temp_dir())]
    pub(crate) logs: PathBuf,
    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
    /// The arguments with which the running program reaches [`crate::work_if_asked`].
    #[arg(skip)]
    pub worker_arguments: Vec<String>,
}

impl Settings {
    /// What the campaign needs of the machine.
    pub fn needs(&self) -> Vec<Need> {
        let mut all = needs::QUICK_LAB.to_vec();
        all.extend([
            Need::Program("nft", "nftables"),
            Need::Program("sqlite3", "sqlite3"),
            Need::Program("python3", "python3"),
        ]);
        all.extend(match self.fs {
            Some(FileSystem::Ext4) => None,
            Some(FileSystem::Xfs) | None => Some(Need::Program("mkfs.xfs", "xfsprogs")),
            Some(FileSystem::Btrfs) => Some(Need::Program("mkfs.btrfs", "btrfs-progs")),
            Some(FileSystem::Zfs) => Some(Need::Program("zpool", "zfsutils-linux")),
        });
        all.extend((self.glusterfs != Some(false)).then_some(Need::Program("/usr/sbin/glusterfs", "glusterfs-client")));
        all
    }

    /// After this time, a heal, a job or an operation that nothing hinders counts as hanging.
    pub(crate) fn patience(&self) -> Duration {
        Duration::from_secs(if self.safety_only { 240 } else { 75 })
    }

    /// The command that runs this round alone.
    pub(crate) fn replay(&self, plan: &Plan) -> String {
        let yes = |chosen| if chosen { "yes" } else { "no" };
        let (setup, [first, second]) = (plan.setup, &plan.blows);
        let mut words = vec![
            format!(
                "mortar-campaign {} --seed {} --first-round {} --rounds 1",
                self.binary.display(),
                self.seed,
                plan.round
            ),
            format!("--layout {} --fs {}", word(&setup.layout), word(&setup.fs)),
            format!("--sharded {} --glusterfs {} --acl {}", yes(setup.sharded), yes(setup.glusterfs), yes(setup.acl)),
            format!("--quota {} --pair {},{}", yes(setup.quota), first.event.name, second.event.name),
        ];
        words.extend(self.snapshots.then(|| "--snapshots".to_owned()));
        words.extend(self.mirror.then(|| "--mirror".to_owned()));
        words.push(if self.rot { "--rot".to_owned() } else { format!("--checksums {}", yes(setup.checksums)) });
        words.extend(self.timing.map(|timing| format!("--timing {}", word(&timing))));
        words.extend((!self.without.is_empty()).then(|| format!("--without {}", self.without.join(","))));
        words.extend((!self.work.is_empty()).then(|| format!("--work {}", self.work.join(","))));
        words.extend(
            self.older.iter().filter(|_| plan.starts_older()).map(|older| format!("--older {}", older.display())),
        );
        words.push(if self.safety_only {
            "--safety-only".to_owned()
        } else {
            format!("--max-wait {}s", self.max_wait.as_secs())
        });
        words.join(" ")
    }
}

fn event_names() -> PossibleValuesParser {
    EVENTS.iter().map(|event| PossibleValue::new(event.name).help(event.about)).into()
}

fn work_names() -> PossibleValuesParser {
    WORKS.iter().map(|work| PossibleValue::new(work.name).help(work.about)).into()
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    [("s", 1), ("m", 60), ("h", 3600)]
        .into_iter()
        .find_map(|(unit, seconds)| Some(u64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) * seconds))
        .filter(|seconds| *seconds > 0)
        .map(Duration::from_secs)
        .ok_or("give a time such as 90s, 10m or 3h")
}
