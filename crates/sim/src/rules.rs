//! The rules for hosts that work in one directory at the same moment ("Several hosts" in `docs/semantics.md`).
//!
//! A run plays one rule. Its processes work in rounds that all begin together, so that their calls meet. They write
//! what they saw into a [`Ledger`], which is judged at the end.

mod delivery;
mod ledger;
mod process;
mod spool;
mod work;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mortar_fakes::rng::Rng;
use mortar_types::{Fops, Gfid};
use parking_lot::Mutex;

use crate::actor::Stage;
use crate::link::Link;
use crate::scenario::Setup;
use crate::walk::{self, walk};
use ledger::Ledger;
use process::RuleProcess;

/// The rounds are spread over this time, which is a little longer than the faults last.
const ROUNDS_MS: u64 = 10_000;
/// The processes of each client in [`Rule::Crowd`]. The other rules have two.
const CROWD: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rule {
    /// All processes move each mail away, each to a name of its own.
    Maildir,
    /// A file is replaced by rename while others read it.
    Replace,
    /// Processes take turns with an fcntl lock or a flock lock.
    Locks,
    /// Processes take turns with a lock file that link(2) makes.
    Dotlock,
    /// As [`Self::Dotlock`], with many processes.
    Crowd,
    /// Processes append to a file while others ask for its size and read it.
    Grows,
    /// Each process delivers, moves and removes its own mails in shared folders, and syncs every step.
    Delivery,
    /// Each process writes files in new directories, and syncs only the files.
    Spool,
}

impl Rule {
    pub const ALL: [Self; 8] = [
        Self::Maildir,
        Self::Replace,
        Self::Locks,
        Self::Dotlock,
        Self::Crowd,
        Self::Grows,
        Self::Delivery,
        Self::Spool,
    ];

    /// Whether the processes sync their work, and none waits for another.
    pub(crate) const fn syncs(self) -> bool {
        matches!(self, Self::Delivery | Self::Spool)
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Maildir => "maildir",
            Self::Replace => "replace",
            Self::Locks => "locks",
            Self::Dotlock => "dotlock",
            Self::Crowd => "crowd",
            Self::Grows => "grows",
            Self::Delivery => "delivery",
            Self::Spool => "spool",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|rule| rule.name() == text)
    }
}

/// A client, as its processes see it.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) volume: Arc<dyn Fops>,
    pub(crate) links: Vec<Arc<Link>>,
}

/// What the processes of a run share.
pub(crate) struct Together {
    rule: Rule,
    setup: Setup,
    stage: Stage,
    /// Every client has a process that replaces or appends, not only the first one.
    all_write: bool,
    /// The owner of a lock overwrites the shared file instead of replacing it.
    writes_in_place: bool,
    /// Locks are those of flock(2), not of fcntl.
    flocks: bool,
    ledger: Mutex<Ledger>,
}

impl Together {
    pub(crate) fn new(rule: Rule, setup: &Setup, stage: &Stage, rng: &mut Rng) -> Arc<Self> {
        let (all_write, writes_in_place, flocks) = (rng.chance(60), rng.chance(50), rng.chance(50));
        // A write that fails may have reached only some of its pieces.
        let may_tear = setup.sharded && setup.faults.may_lose_copies();
        let writes_in_place = writes_in_place && rule != Rule::Replace && !may_tear;
        let (setup, stage) = (*setup, stage.clone());
        Arc::new(Self { rule, setup, stage, all_write, writes_in_place, flocks, ledger: Mutex::default() })
    }

    /// Makes the files that the rule begins with, and returns the work of all processes. No fault may happen meanwhile.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        hosts: &[Host],
        rng: &mut Rng,
    ) -> Result<impl Future<Output = Result<(), String>> + use<>, String> {
        let (count, rounds) = match self.rule {
            Rule::Crowd => (CROWD, self.setup.operations as u64 / 20),
            Rule::Dotlock | Rule::Locks => (2, self.setup.operations as u64 / 4),
            Rule::Maildir | Rule::Replace | Rule::Grows | Rule::Delivery | Rule::Spool => {
                (2, self.setup.operations as u64 / 2)
            }
        };
        let mut parts = Vec::new();
        for (client, host) in hosts.iter().enumerate() {
            for number in 0..count {
                let mut process = RuleProcess::new(self, host, client, number, rng.fork());
                let cannot = |errno| format!("error: c{client}.{number} cannot begin: {errno}");
                if parts.is_empty() {
                    process.make_files().await.map_err(cannot)?;
                }
                let files = process.find_files().await.map_err(cannot)?;
                parts.push((process, files));
            }
        }
        let (net, rounds) = (self.stage.net.clone(), rounds.max(1));
        let start = net.now_ms();
        let tasks = parts.into_iter().map(|(mut process, files)| {
            let net = net.clone();
            tokio::spawn(async move {
                for round in 0..rounds {
                    let at = start + round * ROUNDS_MS / rounds + process.rng.below(5);
                    tokio::time::sleep(Duration::from_millis(at.saturating_sub(net.now_ms()))).await;
                    process.round(files).await;
                }
                process.close_files(files).await;
            })
        });
        let tasks = join_all(tasks.collect::<Vec<_>>());
        Ok(async move {
            let ended = tasks.await.into_iter().collect::<Result<(), _>>();
            ended.map_err(|error| format!("panic: an operation did not come to its end: {error}"))
        })
    }

    /// Judges what the processes have seen so far.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.ledger.lock().check()
    }

    /// Judges what a new client finds after the heals.
    pub(crate) async fn check_end(self: &Arc<Self>, host: &Host, client: usize) -> Result<(), String> {
        // Before the walk, whose listings would repair what hides a file.
        let paths = self.ledger.lock().paths.clone();
        for path in paths {
            path.check(&*host.volume).await?;
        }
        let tree: walk::Tree = walk(&*host.volume).await?;
        let mut process = RuleProcess::new(self, host, client, 0, Rng::new(0));
        let unreadable = |errno| format!("new client: the shared file cannot be read: {errno}");
        match self.rule {
            Rule::Maildir => self.ledger.lock().check_mails_at_end(&tree)?,
            Rule::Delivery => {
                self.ledger.lock().synced.iter().try_for_each(|(number, mail)| mail.check(*number, &tree))?;
            }
            Rule::Spool => {}
            Rule::Grows => {
                let (_, data) = process.read_file(work::SHARED).await.map_err(unreadable)?;
                self.ledger.lock().check_lines(&data)?;
            }
            Rule::Replace | Rule::Locks | Rule::Dotlock | Rule::Crowd => {
                process.read_version().await.map_err(unreadable)?;
                let is_there = |lock| tree.names.contains_key(&(Gfid::ROOT, work::lock_name(lock)));
                self.ledger.lock().check_lock_file_at_end(is_there)?;
            }
        }
        self.check()
    }
}
