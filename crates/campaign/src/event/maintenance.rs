//! An admin's routine: restarts, upgrades, full heals and new keys.

use anyhow::{Context, Result};

use super::stage::ADMIN_PATIENCE;
use super::{Declined, Stage};
use crate::clock;
use crate::cluster::insist;
use crate::cluster::processes::Role;
use crate::cluster::servers::Downfall;

pub(super) fn restart_in_turn(stage: &Stage) -> Result<()> {
    let cluster = stage.cluster;
    for turn in cluster.servers() {
        if turn > 0 {
            // Time for the mounts to connect again, of which `heal info` knows nothing.
            clock::sleep(2.0);
            cluster.await_whole(2 * ADMIN_PATIENCE).context(Declined)?;
        }
        let server = (stage.aim.server + turn) % cluster.servers().len();
        cluster.take_down(server, Downfall::Stop(Role::OF_SERVER))?;
        stage.under_way();
        clock::sleep(1.0);
        cluster.bring_up(server)?;
    }
    Ok(())
}

/// Follows "Upgrading by hand" in `docs/install.md`.
pub(super) fn upgrade(stage: &Stage) -> Result<()> {
    let (cluster, binary) = (stage.cluster, stage.cluster.settings.binary.canonicalize()?);
    for server in cluster.servers() {
        insist(ADMIN_PATIENCE, || cluster.server(server).install_version(&binary))?;
        cluster.take_down(server, Downfall::Stop(&[Role::Daemon]))?;
        cluster.bring_up(server)?;
    }
    stage.under_way();
    // It waits for a heal after each brick, and goes on where it was when it is run again.
    insist(3 * cluster.settings.patience(), || cluster.admin("mortar --mode=script pool upgrade")).map(drop)
}

pub(super) fn full_heal(stage: &Stage) -> Result<()> {
    stage.request("heal", "full").map(drop)
}

pub(super) fn new_keys(stage: &Stage) -> Result<()> {
    stage.under_way();
    let rotate = || match stage.cluster.admin("mortar --mode=script pool rotate") {
        // A host that is away, or has no mount, gets its key later.
        Err(error) if error.to_string().contains("Not all hosts have new keys yet") => Ok(()),
        outcome => outcome.map(drop),
    };
    insist(ADMIN_PATIENCE, rotate).context(Declined)
}
