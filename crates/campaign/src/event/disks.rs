//! Disks that refuse their work while the bricks on them run, or that go back in time.

use anyhow::{Context, Result};

use super::{Declined, Stage};
use crate::cluster::processes::Role;
use crate::cluster::servers::Downfall;
use crate::cluster::{Cluster, insist};
use crate::setup::FileSystem;

const FILLERS: &str = "/srv/gfs/filler";
const BACKUP: &str = "/srv/gfs/backup";

pub(super) fn fail(stage: &Stage) -> Result<()> {
    stage.cluster.fail_disk(stage.aim.server).context(Declined)?;
    stage.hold();
    stage.cluster.take_down(stage.aim.server, Downfall::PowerCut)?;
    stage.cluster.bring_up(stage.aim.server)
}

/// The bits have flipped before the events, and nothing has read them since.
pub(super) fn rot(stage: &Stage) -> Result<()> {
    stage.request("bitrot", "scrub ondemand")?;
    stage.hold();
    Ok(())
}

pub(super) fn fill(stage: &Stage) -> Result<()> {
    let (cluster, host) = (stage.cluster, stage.server());
    // The count ends the loop on a file system that reserves nothing for fallocate(2).
    let take = format!("for n in {{1..32}}; do fallocate -l $size {FILLERS}-$size-$n 2>/dev/null || break; done");
    // Only ext4 runs out of inodes while it has blocks.
    let script = if cluster.setup.fs == FileSystem::Ext4 && stage.aim.seed.is_multiple_of(2) {
        let touch = "seq $(stat -f -c %c .) | xargs sh -c 'touch \"$@\" || exit 255' - 2>/dev/null";
        format!("mkdir {FILLERS}-inodes && cd {FILLERS}-inodes && ! {touch}")
    } else {
        format!("for size in 256M 16M 1M 64K 4K; do {take}; done")
    };
    let filled = cluster.run(host, &script);
    stage.hold();
    // The other event may have taken the disk away.
    let free = format!("mountpoint -q /srv/gfs && ls /srv/gfs >/dev/null && rm -rf {FILLERS}-* && sync -f /srv/gfs");
    insist(cluster.settings.patience(), || cluster.run(host, &free))?;
    filled.map(drop).context(Declined)
}

/// Copies the server's bricks while it is stopped. Their next start makes them newer than the copies.
pub(crate) fn back_up(cluster: &Cluster, server: usize) -> Result<()> {
    cluster.await_whole(cluster.settings.patience())?;
    cluster.take_down(server, Downfall::Stop(Role::OF_SERVER))?;
    let copy = format!("rm -rf {BACKUP} && mkdir {BACKUP} && cp -a /srv/gfs/brick* {BACKUP} && sync -f /srv/gfs");
    let copied = cluster.run_on_disk(server, &copy);
    cluster.bring_up(server)?;
    copied.map(drop)
}

pub(super) fn restore(stage: &Stage) -> Result<()> {
    let (cluster, server) = (stage.cluster, stage.aim.server);
    cluster.take_down(server, Downfall::Kill(Role::OF_SERVER))?;
    let put_back = "for brick in $(ls); do rm -rf ../$brick && mv $brick .. || exit; done";
    let restored = cluster.run_on_disk(server, &format!("cd {BACKUP} && {put_back} && sync -f ."));
    stage.hold();
    cluster.bring_up(server)?;
    restored.map(drop).context(Declined)
}
