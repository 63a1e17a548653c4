//! An admin adds, removes and exchanges bricks, as `docs/operate.md` says.

use anyhow::{Context, Result, ensure};
use rand::RngExt as _;

use super::stage::ADMIN_PATIENCE;
use super::{Declined, Stage};
use crate::clock::Seconds;
use crate::cluster::{Cluster, VOLUME, insist};

/// Time for the mounts to take a new graph, and to begin to use its new bricks.
const MOUNTS_FOLLOW: Seconds = 2.0;

/// Adds a replica set if the volume has only one. Directories that are made afterwards use both.
pub(crate) fn provide_two_sets(cluster: &Cluster) -> Result<()> {
    if cluster.sets()?.len() < 2 {
        add_set(cluster, 0)?;
        cluster.await_whole(cluster.settings.patience())?;
        crate::clock::sleep(MOUNTS_FOLLOW);
    }
    Ok(())
}

fn add_set(cluster: &Cluster, first_server: usize) -> Result<()> {
    let (copies, servers) = (cluster.sets()?[0].len(), cluster.setup.layout.bricks());
    let set: Vec<String> = (0..copies).map(|at| cluster.new_brick((first_server + at) % servers)).collect();
    let force = if copies > servers { " force" } else { "" };
    bring_in(cluster, &set[0], "add-brick", &(set.join(" ") + force))
}

/// Repeats a command until the volume has `brick`. A command that has failed may still have taken effect.
fn bring_in(cluster: &Cluster, brick: &String, verb: &str, words: &str) -> Result<()> {
    insist(ADMIN_PATIENCE, || match cluster.volume(verb, words) {
        Err(error) if !cluster.sets()?.concat().contains(brick) => Err(error),
        _ => Ok(()),
    })
}

pub(super) fn grow(stage: &Stage) -> Result<()> {
    add_set(stage.cluster, stage.aim.server).context(Declined)?;
    // Without `force`, no file moves to a brick whose disk is fuller.
    stage.request("rebalance", "start force")?;
    stage.under_way();
    await_job(stage.cluster, "rebalance", "status")
}

pub(super) fn grow_by_one(stage: &Stage) -> Result<()> {
    let cluster = stage.cluster;
    let grow = |words: &str| cluster.admin(&format!("mortar --yes volume grow {VOLUME} {words}"));
    insist(ADMIN_PATIENCE, || grow(&cluster.new_folder("bricks")).or_else(|error| grow("status").or(Err(error))))
        .context(Declined)?;
    let status = || cluster.ask_mortar(&format!("volume grow {VOLUME} status"));
    // The other event strikes when the first new brick serves, or files move.
    let _ = insist(ADMIN_PATIENCE, || {
        let status = status()?;
        ensure!(status.contains("being healed") || status.contains("being moved"), "{status}");
        Ok(())
    });
    stage.under_way();
    let ended = insist(3 * cluster.settings.patience(), || {
        let status = status()?;
        let has_ended =
            ["growth is completed", "has not completed", "number of copies"].iter().any(|it| status.contains(it));
        ensure!(has_ended, "the growth does not end:\n{status}");
        Ok(status)
    })?;
    cluster.note(&ended);
    // The other event may have made the rebalance fail, or have changed the layout.
    ended.contains("growth is completed").then_some(()).context(ended).context(Declined)
}

/// With four sets on three servers, a growth only moves bricks.
pub(super) fn move_bricks(stage: &Stage) -> Result<()> {
    while stage.cluster.sets()?.len() < 4 {
        add_set(stage.cluster, 0).context(Declined)?;
    }
    grow_by_one(stage)
}

pub(super) fn shrink(stage: &Stage) -> Result<()> {
    let (cluster, sets) = (stage.cluster, stage.cluster.sets()?);
    let mut chance = stage.chance();
    let set = &sets[chance.random_range(0..sets.len())];
    // A move to new servers: the files go to a set that no rebalance has prepared.
    if chance.random_bool(0.5) {
        add_set(cluster, stage.aim.server).context(Declined)?;
        crate::clock::sleep(MOUNTS_FOLLOW);
    }
    let words = |last: &str| format!("{} {last}", set.join(" "));
    stage.request("remove-brick", &words("start"))?;
    stage.under_way();
    await_job(cluster, "remove-brick", &words("status"))?;
    // Whatever the status says: `commit` must refuse while a file is left on the bricks.
    let committed = cluster.volume("remove-brick", &words("commit"));
    if committed.is_err() {
        insist(cluster.settings.patience(), || match cluster.volume("remove-brick", &words("stop")) {
            Err(error) if cluster.ask("status", "tasks")?.contains(&set[0]) => Err(error),
            _ => Ok(()),
        })?;
    }
    committed.map(drop).context(Declined)
}

fn await_job(cluster: &Cluster, verb: &str, words: &str) -> Result<()> {
    insist(3 * cluster.settings.patience(), || {
        // The job's own status lacks the nodes that have not begun, and fails if the other event has replaced the job.
        let status = cluster.ask("status", "tasks")? + &cluster.ask(verb, words).unwrap_or_default();
        ensure!(!status.contains("in progress"), "the job does not end:\n{status}");
        cluster.note(&status);
        Ok(())
    })
}

fn aimed_brick(stage: &Stage) -> Result<String> {
    let prefix = format!("{}:", stage.server().name());
    let brick = stage.cluster.sets()?.concat().into_iter().find(|brick| brick.starts_with(&prefix));
    brick.context("the server has no brick").context(Declined)
}

pub(super) fn exchange(stage: &Stage) -> Result<()> {
    let (cluster, brick) = (stage.cluster, aimed_brick(stage)?);
    let (host, path) = cluster.locate(&brick)?;
    let said = stage.request("reset-brick", &format!("{brick} start"))?;
    // The manual tells the admin to keep the old disk after a note about files that another copy lacks.
    if said.contains("only good copy") {
        stage.demand("reset-brick", &format!("{brick} {brick} commit force"))?;
        return Err(anyhow::anyhow!(said).context(Declined));
    }
    insist(ADMIN_PATIENCE, || cluster.run(host, &format!("rm -rf {path} && sync -f /srv/gfs")))?;
    stage.demand("reset-brick", &format!("{brick} {brick} commit"))
}

pub(super) fn replace(stage: &Stage) -> Result<()> {
    let (old, new) = (aimed_brick(stage)?, stage.cluster.new_brick(stage.aim.server));
    bring_in(stage.cluster, &new, "replace-brick", &format!("{old} {new} commit force")).context(Declined)
}

/// Each new brick lies beside the one that it replaces in the end, so that later rounds find the usual layout.
pub(super) fn add_copy(stage: &Stage) -> Result<()> {
    let (cluster, copies) = (stage.cluster, stage.cluster.setup.layout.copies());
    let suffix = format!("-{:x}", stage.aim.seed % 0x1000);
    let new: Vec<String> = cluster.sets()?.iter().map(|set| set[stage.aim.server % copies].clone() + &suffix).collect();
    bring_in(cluster, &new[0], "add-brick", &format!("replica {} {} force", copies + 1, new.join(" ")))
        .context(Declined)?;
    stage.hold();
    // The command must refuse until the bricks that stay have everything.
    insist(3 * cluster.settings.patience(), || {
        let sets = cluster.sets()?;
        if sets[0].len() == copies {
            return Ok(());
        }
        let old: Vec<&str> = sets.iter().filter_map(|set| first_on_last_host(set)).collect();
        cluster.volume("remove-brick", &format!("replica {copies} {} force", old.join(" "))).map(drop)
    })
}

fn first_on_last_host(set: &[String]) -> Option<&str> {
    let host = set.last()?.split(':').next();
    set.iter().map(String::as_str).find(|brick| brick.split(':').next() == host)
}
