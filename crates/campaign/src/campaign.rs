//! Plays round after round until the time is over, and reports the progress on standard error.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use mortar_testkit::needs::Need;

use crate::cluster::Cluster;
use crate::event::Mark;
use crate::plan::{Plan, Schedule};
use crate::report::{Report, Row};
use crate::round::{self, Outcome};
use crate::settings::Settings;

/// Runs a campaign. The program must have called [`crate::work_if_asked`].
///
/// # Errors
/// When the machine or the settings allow no round. Later troubles are in the report.
pub fn run(settings: &Settings) -> Result<Report> {
    let missing: Vec<String> = settings.needs().into_iter().filter_map(Need::missing).collect();
    ensure!(missing.is_empty(), "needs {}", missing.join(", "));
    for binary in settings.older.iter().chain([&settings.binary]) {
        ensure!(binary.is_file(), "{} is not a file; name a `mortar` program", binary.display());
    }
    ensure!(
        Schedule::new(settings).next().is_some(),
        "no round fits these options. A pair is two events that the layout is promised to survive; `upgrade` needs \
         --older, a mover is struck during `grow` or `shrink`, and `thin` needs sharding"
    );
    std::fs::create_dir_all(&settings.logs).with_context(|| format!("make {}", settings.logs.display()))?;
    let report = Report { seed: settings.seed, rounds: Vec::new(), broken_off: None };
    let mut campaign = Campaign { settings, began: Instant::now(), report };
    campaign.report.broken_off = campaign.play().err().map(|error| format!("{error:#}"));
    Ok(campaign.report)
}

struct Campaign<'a> {
    settings: &'a Settings,
    began: Instant,
    report: Report,
}

impl Campaign<'_> {
    fn play(&mut self) -> Result<()> {
        let settings = self.settings;
        let mut plans = Schedule::new(settings).skip_while(|plan| plan.round < settings.first_round).peekable();
        while let Some(mut plan) = plans.next_if(|_| self.goes_on()) {
            let cluster = self.start_cluster(&plan)?;
            let mut resting = None;
            loop {
                self.say(&format!(
                    "round {}: {} and {}",
                    plan.round, plan.blows[0].event.name, plan.blows[1].event.name
                ));
                let outcome = round::play(&cluster, &plan, &mut resting)?;
                let is_usable = outcome.faults.is_empty() && !plan.ends_cluster() && !cluster.has_new_server();
                self.record(&cluster, &plan, outcome)?;
                let fits = |next: &Plan| {
                    is_usable && self.goes_on() && next.setup == cluster.setup && !next.needs_new_cluster()
                };
                let Some(next) = plans.next_if(fits) else { break };
                plan = next;
            }
        }
        Ok(())
    }

    fn goes_on(&self) -> bool {
        let (settings, played) = (self.settings, self.report.rounds.len());
        (played == 0 || self.began.elapsed() < settings.duration)
            && settings.rounds.is_none_or(|rounds| played < rounds as usize)
            && (settings.keep_going || self.report.failures().next().is_none())
    }

    fn start_cluster(&self, plan: &Plan) -> Result<Cluster> {
        self.say(&format!("new cluster: {}", plan.setup));
        let cluster =
            Cluster::new(self.settings, plan.setup, plan.has(Mark::NeedsNewServer)).context("make the hosts")?;
        if let Err(error) = cluster.start(plan.starts_older()) {
            return Err(
                error.context(format!("start the cluster (logs: {})", cluster.keep_records(plan.round)?.display()))
            );
        }
        Ok(cluster)
    }

    fn record(&mut self, cluster: &Cluster, plan: &Plan, outcome: Outcome) -> Result<()> {
        let row = Row {
            round: plan.round,
            setup: plan.setup,
            pair: plan.blows.map(|blow| blow.event.name),
            timing: plan.timing,
            works: plan.works.iter().map(|work| work.name).collect(),
            seconds: self.began.elapsed().as_secs(),
            again: self.settings.replay(plan),
            logs: (!outcome.faults.is_empty()).then(|| cluster.keep_records(plan.round)).transpose()?,
            outcome,
        };
        self.say(&row.to_string());
        if let Some(logs) = &row.logs {
            std::fs::write(logs.join("round.json"), serde_json::to_string_pretty(&row)?)?;
        }
        self.report.rounds.push(row);
        Ok(())
    }

    fn say(&self, news: &str) {
        let passed = self.began.elapsed().as_secs();
        let left = self.settings.duration.as_secs().saturating_sub(passed);
        eprintln!("[{}:{:02}, {}:{:02} left] {news}", passed / 60, passed % 60, left / 60, left % 60);
    }
}
