//! A disk or a server is lost, and the pool replaces its bricks by itself.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::stage::ADMIN_PATIENCE;
use super::{Declined, Stage};
use crate::cluster::insist;
use crate::cluster::servers::Downfall;

/// The pool's wait, and the time that the other event may hold it up.
const REPLACED_WITHIN: Duration = Duration::from_secs(60);

pub(super) fn lose_disk(stage: &Stage) -> Result<()> {
    provide_spare(stage, "disk")?;
    stage.cluster.fail_disk(stage.aim.server).context(Declined)?;
    let replaced = await_replacement(stage);
    stage.cluster.take_down(stage.aim.server, Downfall::PowerCut)?;
    stage.cluster.bring_up(stage.aim.server).and(replaced)
}

pub(super) fn lose_server(stage: &Stage) -> Result<()> {
    provide_spare(stage, "host")?;
    stage.cluster.take_down(stage.aim.server, Downfall::PowerCut)?;
    let replaced = await_replacement(stage);
    stage.cluster.bring_up(stage.aim.server).and(replaced)
}

fn provide_spare(stage: &Stage, loss: &str) -> Result<()> {
    let (cluster, folder) = (stage.cluster, stage.cluster.new_folder("spare"));
    let add = format!("mortar pool spare list | grep -q {folder} || mortar pool spare add {folder}");
    insist(ADMIN_PATIENCE, || cluster.admin(&format!("{{ {add}; }} && mortar pool spare wait {loss} 10s")))
        .map(drop)
        .context(Declined)
}

/// The pool may hold back, but then it must say so.
fn await_replacement(stage: &Stage) -> Result<()> {
    stage.under_way();
    let (cluster, prefix) = (stage.cluster, format!("{}:", stage.server().name()));
    let has_left = || {
        ensure!(!cluster.sets()?.concat().iter().any(|brick| brick.starts_with(&prefix)), "{prefix} has a brick");
        Ok(())
    };
    cluster.avoiding(stage.aim.server, || {
        let Err(error) = insist(REPLACED_WITHIN, has_left) else { return Ok(()) };
        let status = cluster.admin("mortar status; true")?;
        match status.lines().find(|line| line.contains("replaced") || line.contains("is down")) {
            Some(why) => Err(error.context(why.trim().to_owned()).context(Declined)),
            // The other event has restarted the server, and so brought its disk back.
            None if status.starts_with("All is well") => Err(error.context(Declined)),
            None => has_left().context(status),
        }
    })
}
