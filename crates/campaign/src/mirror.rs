//! A second site that follows the volume all through a round, while it and its link fail, and its judge.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::clock;
use crate::cluster::processes::{self, Role};
use crate::cluster::{Cluster, MOUNT_POINT, VOLUME, insist};
use crate::setup::FRESH_CLIENT;

/// The one host of the second site.
pub(crate) const FAR: &str = "far";
const COPY: &str = "copy";
/// A line for each name below the current directory, and a hash of each file. Large images are mostly holes. The size of a
/// directory depends on the layout.
const LISTING: &str = "(find . -type d -printf '%p %m %U %T@\\n' -o -printf '%p %y %m %U %s %n %T@\\n'; \
                       find . -type f -size -200M -print0 | xargs -0r md5sum) | sort";

/// The mirror of one round. The second site keeps its files, so the next round begins by comparing them.
pub(crate) struct SecondSite<'a> {
    cluster: &'a Cluster,
    seed: u64,
}

/// Its layout differs from the first site's, and it has shards if that one has none.
pub(crate) fn found(cluster: &Cluster) -> Result<()> {
    let (far, shard) = (cluster.host(FAR), if cluster.setup.sharded { "off" } else { "on" });
    insist(cluster.settings.patience(), || cluster.run(far, "glusterd"))?;
    let create = format!("mortar volume create {COPY} replica 2 {FAR}:/srv/gfs/{{a,b,c,d}} force");
    let set = format!("mortar volume set {COPY} features.shard {shard} features.shard-block-size 4MB");
    cluster.run(far, &format!("{create} && {set} && mortar volume start {COPY}")).map(drop)
}

impl<'a> SecondSite<'a> {
    /// Makes the mirror, and waits for its first snapshot.
    pub(crate) fn begin(cluster: &'a Cluster, seed: u64) -> Result<Self> {
        let site = Self { cluster, seed };
        ["create force", "config interval 1s", "start"].into_iter().try_for_each(|words| site.steer(words))?;
        site.catch_up().map(|()| site)
    }

    fn steer(&self, words: &str) -> Result<()> {
        let steering = || self.cluster.volume("geo-replication", &format!("{FAR}::{COPY} {words}"));
        insist(self.cluster.settings.patience(), steering).map(drop)
    }

    fn catch_up(&self) -> Result<()> {
        self.steer("config checkpoint now")?;
        insist(self.cluster.settings.patience(), || {
            let status = self.cluster.ask_mortar(&format!("volume geo-replication {VOLUME} status"))?;
            ensure!(status.contains(": reached"), "the mirror does not catch up:\n{status}");
            Ok(())
        })
    }

    /// Cuts the second site's link or power, or kills its daemon or a brick, again and again.
    pub(crate) fn harass_until(&self, has_ended: &AtomicBool) -> Result<()> {
        let (cluster, far, mut chance) = (self.cluster, self.cluster.host(FAR), StdRng::seed_from_u64(self.seed));
        while !has_ended.load(Ordering::Relaxed) {
            clock::sleep(chance.random_range(1.0..6.0));
            let (blow, span) = (chance.random_range(0..4), chance.random_range(0.0..3.0));
            cluster.note(&format!("{FAR}: {}", ["link down", "power cut", "daemon killed", "brick killed"][blow]));
            match blow {
                0 => far.link(false).map(|()| clock::sleep(span)).and_then(|()| far.link(true))?,
                1 => far.cut_power().and_then(|()| far.restore_power())?,
                2 => drop(processes::signal(far, &[Role::Daemon], rustix::process::Signal::KILL)),
                _ => drop(far.kill(["/srv/gfs/a", "/srv/gfs/d"][chance.random_range(0..2)])),
            }
            if matches!(blow, 1 | 2) {
                insist(cluster.settings.patience(), || cluster.run(far, "glusterd"))?;
            }
        }
        // Whatever it shows now is judged.
        self.steer("pause")
    }

    /// The second site must equal the first one's snapshot of the same id, and in the end the volume.
    pub(crate) fn judge(self) -> Result<()> {
        let (cluster, far) = (self.cluster, self.cluster.host(FAR));
        insist(cluster.settings.patience(), || {
            let status = cluster.run(far, &format!("mortar volume geo-replication {COPY} status --json"))?;
            let status: serde_json::Value = serde_json::from_str(&status)?;
            let id = status[0]["synced"]["id"].as_str().and_then(|id| id.get(..8)).context("it shows no snapshot")?;
            let name = format!("mirror-{VOLUME}-{id}");
            cluster.admin(&format!("mortar snapshot activate {name} force"))?;
            self.compare(&format!("gfs1:/snaps/{name}/{VOLUME}"))
        })?;
        self.steer("resume")?;
        self.catch_up()?;
        self.compare(&format!("gfs1:/{VOLUME}"))
    }

    fn compare(&self, wanted: &str) -> Result<()> {
        let list = |source: &str| {
            let mount = format!("mkdir -p {MOUNT_POINT} && mount -t glusterfs {source} {MOUNT_POINT}");
            let line = format!(
                "set -o pipefail; {mount} && (cd {MOUNT_POINT} && {LISTING}); code=$?; umount {MOUNT_POINT}; exit $code"
            );
            self.cluster.host(FRESH_CLIENT).ok_within(self.cluster.settings.patience(), &line)
        };
        let (first, second) = (list(wanted)?, list(&format!("{FAR}:/{COPY}"))?);
        let differing = first.lines().zip(second.lines()).find(|(first, second)| first != second);
        ensure!(first == second, "the second site differs from {wanted}: {differing:?}");
        Ok(())
    }
}

impl Drop for SecondSite<'_> {
    fn drop(&mut self) {
        // If this fails, so does the next round's start.
        let _ = self.steer("delete force");
    }
}
