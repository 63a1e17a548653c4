//! One round: the work begins, a pair of events strikes, the volume heals, and all is judged.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender};

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::clock::{self, Clock, Seconds};
use crate::cluster::{Cluster, MOUNT_POINT, insist};
use crate::crew::Crew;
use crate::event::{self, Declined, Harm, Mark, Stage};
use crate::judge::terms::{Strike, Terms};
use crate::judge::{self, Breach, Fault};
use crate::ledger::Answer;
use crate::mirror::SecondSite;
use crate::offline;
use crate::plan::{Blow, Plan, Timing};
use crate::rot::RottenFiles;
use crate::setup::{CLIENTS, FRESH_CLIENT, GLUSTERFS_CLIENT};
use crate::snapshots::{self, Album};
use crate::work::fill;
use crate::worker::Phase;

/// How long the hosts work before the first event and after the last one.
const CALM: Seconds = 3.0;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Outcome {
    pub(crate) operations: usize,
    pub(crate) in_doubt: usize,
    /// The events that could not be carried out in full, with the reasons.
    pub(crate) declined: Vec<String>,
    pub(crate) faults: Vec<Fault>,
}

impl Outcome {
    /// Takes the failure of a judge for wrong data.
    fn judge(&mut self, subject: &str, verdict: Result<()>) {
        let fault =
            |error| Fault { breach: Breach::WrongData, subject: subject.to_owned(), seen: format!("{error:#}") };
        self.faults.extend(verdict.err().map(fault));
    }

    /// Takes the failure of a step for a fault.
    fn check(&mut self, step: &str, result: Result<()>) {
        match result {
            Ok(()) => {}
            Err(error) if error.is::<Declined>() => self.declined.push(format!("{step} {error:#}")),
            Err(error) => {
                self.faults.push(Fault { breach: Breach::Stuck, subject: step.to_owned(), seen: format!("{error:#}") });
            }
        }
    }
}

/// Plays a round. `resting` is the crew of the round before, whose files must outlast this round untouched. This
/// round's crew takes its place.
pub(crate) fn play<'a>(cluster: &'a Cluster, plan: &Plan, resting: &mut Option<Crew<'a>>) -> Result<Outcome> {
    let (settings, mut outcome) = (&cluster.settings, Outcome::default());
    let mut crew = Crew::new(cluster, plan)?;
    cluster.note(&format!("round {} begins: second 0 of its ledgers", plan.round));
    outcome.check("start", begin(cluster, plan, &mut crew));
    if !outcome.faults.is_empty() {
        return Ok(outcome);
    }
    clock::sleep(CALM);
    let (mut album, mut rotten) = (None, None);
    if settings.rot || plan.has(Mark::Rots) {
        outcome.check("rot", RottenFiles::begin(cluster, plan, &crew.folder_in_volume()).map(|it| rotten = Some(it)));
    }
    if settings.snapshots && snapshots::suit(plan) {
        outcome.check("snapshot", Album::begin(cluster, crew.folder_in_volume()).map(|begun| album = Some(begun)));
    }
    let mut second_site = None;
    if settings.mirror && snapshots::suit(plan) {
        outcome.check("mirror", SecondSite::begin(cluster, plan.blows[0].aim.seed).map(|it| second_site = Some(it)));
    }
    let has_ended = AtomicBool::new(false);
    let strikes = std::thread::scope(|scope| {
        scope.spawn(|| album.iter_mut().for_each(|album| album.take_until(&has_ended)));
        let harassing = scope.spawn(|| second_site.iter().try_for_each(|site| site.harass_until(&has_ended)));
        let strikes = strike_pair(cluster, plan, crew.clock, &mut outcome);
        has_ended.store(true, Ordering::Relaxed);
        outcome.check("second site", harassing.join().expect("it does not panic"));
        strikes
    });
    for (Blow { event, aim }, strike) in plan.blows.iter().zip(&strikes) {
        let is_other_empty = plan.blows.iter().any(|it| it.event.empties_a_brick() && it.aim.server != aim.server);
        let takes_all_copies = event.harm == Harm::AllServers || plan.setup.layout.copies() == 1 || is_other_empty;
        if event.has(Mark::CutsPower) && takes_all_copies {
            crew.blackouts.push(strike.from..strike.to);
        }
    }
    clock::sleep(CALM);
    outcome.check("work", crew.stop());
    outcome.check("heal", cluster.await_whole(settings.patience()));
    outcome.check("client", cluster.check_glusterfs_client());
    if let Some(rotten) = rotten.filter(|_| outcome.faults.is_empty()) {
        outcome.judge("checksums", rotten.judge());
    }
    if outcome.faults.is_empty() && plan.blows.iter().any(|blow| blow.event.harm == Harm::Mount) {
        // The audit's lookups would heal what the bricks have failed to mark for a dead mount.
        compare_bricks(cluster, plan, &mut outcome);
    }
    outcome.check("audit", audit(cluster, &mut crew, resting.as_mut()));

    let terms = if settings.safety_only {
        Terms::safety_only()
    } else {
        Terms::new(plan.setup, &strikes, settings.max_wait.as_secs_f64())
    };
    for (work, entries) in crew.histories()? {
        outcome.operations += entries.len();
        outcome.in_doubt += entries.iter().filter(|entry| matches!(entry.answer, Answer::Failed(_))).count();
        outcome.faults.extend(judge::history(work, &entries, &terms));
    }
    if outcome.faults.iter().all(|fault| fault.breach != Breach::Stuck) {
        compare_bricks(cluster, plan, &mut outcome);
    }
    if plan.setup.quota && outcome.faults.is_empty() {
        let counted = insist(settings.patience() / 4, || cluster.check_count(CLIENTS[0], &crew.folder_in_volume()));
        outcome.judge("quota", counted);
    }
    if let Some(album) = album {
        outcome.judge("snapshots", album.judge(!crew.blackouts.is_empty()));
    }
    if let Some(site) = second_site {
        outcome.judge("mirror", site.judge());
    }
    if let Some(earlier) = resting.take() {
        retire(cluster, &earlier, &mut outcome)?;
    }
    if plan.ends_cluster() && outcome.faults.is_empty() {
        end_cluster(cluster, &mut crew, &mut outcome)?;
    }
    *resting = Some(crew);
    Ok(outcome)
}

fn begin(cluster: &Cluster, plan: &Plan, crew: &mut Crew) -> Result<()> {
    if plan.has(Mark::NeedsTwoSets) {
        event::provide_two_sets(cluster)?;
    }
    crew.start(Phase::Prepare, &plan.hosts[..1])?;
    crew.finish()?;
    if plan.works.iter().any(|work| work.name == fill::WORK.name) {
        let words = format!("limit-usage {}/{} {}", crew.folder_in_volume(), fill::WORK.name, fill::LIMIT_BYTES);
        insist(cluster.settings.patience(), || cluster.volume("quota", &words))?;
    }
    for blow in plan.blows.iter().filter(|blow| blow.event.has(Mark::NeedsBackup)) {
        event::back_up(cluster, blow.aim.server)?;
        if plan.hosts.contains(&GLUSTERFS_CLIENT) {
            // It tries to connect only every 3 s, and its calls fail meanwhile.
            let (host, list) = (cluster.host(GLUSTERFS_CLIENT), format!("ls {MOUNT_POINT}"));
            insist(cluster.settings.patience(), || cluster.run(host, &list))?;
        }
    }
    // A heal that is left over would be a third event.
    cluster.await_whole(cluster.settings.patience())?;
    crew.start(Phase::Run, &plan.hosts)?;
    crew.await_start()
}

fn strike_pair(cluster: &Cluster, plan: &Plan, clock: Clock, outcome: &mut Outcome) -> [Strike; 2] {
    let strike = |Blow { event, aim }: Blow, struck: Sender<()>| {
        let from = clock.now();
        cluster.note(&format!("{} begins at {from:.3} s", event.name));
        let result = (event.run)(&Stage { cluster, aim, struck });
        let to = clock.now();
        cluster.note(&format!("{} ends at {to:.3} s", event.name));
        (event.name, result, Strike { harm: event.harm, accuses: event.has(Mark::Accuses), aim, from, to })
    };
    let (struck, news) = mpsc::channel();
    let results = std::thread::scope(|scope| {
        let first = scope.spawn(|| strike(plan.blows[0], struck));
        // The channel closes when the first event ends.
        while news.recv().is_ok() && plan.timing == Timing::After {}
        clock::sleep(plan.delay);
        let second = strike(plan.blows[1], mpsc::channel().0);
        [first.join().expect("an event does not panic"), second]
    });
    results.map(|(name, result, strike)| {
        outcome.check(name, result);
        strike
    })
}

/// Reads everything through the mounts that have seen the events, and through a fresh one.
fn audit(cluster: &Cluster, crew: &mut Crew, resting: Option<&mut Crew>) -> Result<()> {
    cluster.note("the audit begins");
    cluster.mount(FRESH_CLIENT)?;
    for host in CLIENTS.into_iter().chain([FRESH_CLIENT]) {
        crew.start(Phase::Audit, &[host])?;
        crew.finish()?;
    }
    if let Some(resting) = resting {
        resting.start(Phase::Audit, &[FRESH_CLIENT])?;
        resting.finish()?;
    }
    cluster.unmount(FRESH_CLIENT)
}

fn compare_bricks(cluster: &Cluster, plan: &Plan, outcome: &mut Outcome) {
    if plan.setup.layout.copies() == 1 {
        return;
    }
    let mut differences = Vec::new();
    // The bricks are read while they run, so only a difference that stays counts.
    let compared = insist(cluster.settings.patience() / 4, || {
        differences.clear();
        for set in cluster.sets()? {
            differences.extend(judge::bricks::judge(&cluster.contents(&set)?));
        }
        ensure!(differences.is_empty(), "the copies differ");
        Ok(())
    });
    if differences.is_empty() {
        outcome.check("bricks", compared);
    }
    outcome.faults.extend(differences);
}

/// Judges a crew's files after a further audit.
fn judge_again(crew: &Crew, occasion: &str, outcome: &mut Outcome) -> Result<()> {
    for (work, entries) in crew.histories()? {
        let faults = judge::history(work, &entries, &Terms::safety_only()).into_iter();
        outcome.faults.extend(faults.map(|fault| Fault { subject: format!("{} {occasion}", work.name), ..fault }));
    }
    Ok(())
}

/// Judges the files of the round before once more, and removes them so that rounds do not get longer.
fn retire(cluster: &Cluster, crew: &Crew, outcome: &mut Outcome) -> Result<()> {
    judge_again(crew, "of the round before", outcome)?;
    if outcome.faults.is_empty() {
        let line = format!("rm -rf {}", crew.directory());
        outcome.check("removal", cluster.run(cluster.host(CLIENTS[0]), &line).map(drop));
    }
    Ok(())
}

/// Takes the volume through the offline steps, and reads the round's files after each.
fn end_cluster(cluster: &Cluster, crew: &mut Crew, outcome: &mut Outcome) -> Result<()> {
    outcome.check("umount", cluster.setup.clients().into_iter().try_for_each(|client| cluster.unmount(client)));
    for (name, step) in offline::STEPS {
        let mut take = || {
            cluster.volume("stop", "")?;
            step(cluster)?;
            cluster.await_whole(cluster.settings.patience())?;
            cluster.mount(FRESH_CLIENT)?;
            crew.start(Phase::Audit, &[FRESH_CLIENT])?;
            crew.finish()?;
            cluster.unmount(FRESH_CLIENT)
        };
        outcome.check(name, take());
        judge_again(crew, &format!("after {name}"), outcome)?;
        if !outcome.faults.is_empty() {
            break;
        }
    }
    Ok(())
}
