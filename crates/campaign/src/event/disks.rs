//! Disks that refuse their work while the bricks on them run.

use anyhow::{Context, Result};

use super::{Declined, Stage};
use crate::cluster::insist;
use crate::cluster::servers::Downfall;

const FILLERS: &str = "/srv/gfs/filler";

pub(super) fn fail(stage: &Stage) -> Result<()> {
    stage.cluster.fail_disk(stage.aim.server).context(Declined)?;
    stage.hold();
    stage.cluster.take_down(stage.aim.server, Downfall::PowerCut)?;
    stage.cluster.bring_up(stage.aim.server)
}

pub(super) fn fill(stage: &Stage) -> Result<()> {
    let (cluster, host) = (stage.cluster, stage.server());
    // The count ends the loop on a file system that reserves nothing for fallocate(2).
    let take = format!("for n in {{1..32}}; do fallocate -l $size {FILLERS}-$size-$n 2>/dev/null || break; done");
    let filled = cluster.run(host, &format!("for size in 256M 16M 1M 64K 4K; do {take}; done"));
    stage.hold();
    // The other event may have taken the disk away.
    let free = format!("mountpoint -q /srv/gfs && ls /srv/gfs >/dev/null && rm -f {FILLERS}-* && sync -f /srv/gfs");
    insist(cluster.settings.patience(), || cluster.run(host, &free))?;
    filled.map(drop).context(Declined)
}
