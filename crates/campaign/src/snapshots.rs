//! Snapshots that are taken all through a round, and their judge.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};

use crate::clock::{self, Seconds};
use crate::cluster::{Cluster, MOUNT_POINT, VOLUME, insist};
use crate::event::{Harm, Mark};
use crate::plan::Plan;
use crate::setup::{CLIENTS, FRESH_CLIENT};

const TAKEN_EVERY: Seconds = 1.5;
const SNAPSHOTS_MAX: usize = 6;
const SNAPSHOT_MOUNT: &str = "/srv/snapshot";
/// A hash of the names, attributes and contents below the current directory. Large images are mostly holes.
const PRINT: &str =
    "(find . -printf '%p %y %m %U %s %T@\\n' | sort; find . -type f -size -20M | sort | xargs -r cat) | sha1sum";

/// The snapshots of one round.
pub(crate) struct Album<'a> {
    cluster: &'a Cluster,
    /// The round's folder, from the volume's root.
    folder: String,
    attempts: usize,
    taken: Vec<TakenSnapshot>,
}

struct TakenSnapshot {
    number: usize,
    /// The file of its number was made just before it.
    has_marker: bool,
    /// The first hash that was read.
    print: Option<String>,
}

/// Whether the round's events leave every replica set in the volume, and a program that knows snapshots on every server.
pub(crate) fn suit(plan: &Plan) -> bool {
    let loses_only_copy = plan.setup.layout.copies() == 1 && plan.blows.iter().any(|it| it.event.harm == Harm::Disk);
    !loses_only_copy && ![Mark::NeedsTwoSets, Mark::NeedsOlder].into_iter().any(|mark| plan.has(mark))
}

impl<'a> Album<'a> {
    /// Takes the first snapshot and reads it, before any event.
    pub(crate) fn begin(cluster: &'a Cluster, folder: String) -> Result<Self> {
        let mut album = Self { cluster, folder, attempts: 0, taken: Vec::new() };
        album.take()?;
        album.check(0, 0).map(|()| album)
    }

    fn take(&mut self) -> Result<()> {
        let (cluster, number) = (self.cluster, self.attempts);
        self.attempts += 1;
        // A mount that an event has struck must not keep the snapshot from being taken.
        let marking = format!(
            "timeout -s KILL 2 touch {MOUNT_POINT}{}/marker-{number} >/dev/null 2>&1 & sleep 0.3; kill -0 $! 2>/dev/null && exit 1; wait $!",
            self.folder
        );
        let has_marker = cluster.run(cluster.host(CLIENTS[0]), &marking).is_ok();
        cluster.admin(&format!("gluster snapshot create s{number} {VOLUME} no-timestamp"))?;
        self.taken.push(TakenSnapshot { number, has_marker, print: None });
        Ok(())
    }

    /// The events may well make the command fail.
    pub(crate) fn take_until(&mut self, has_ended: &AtomicBool) {
        while !has_ended.load(Ordering::Relaxed) && self.taken.len() < SNAPSHOTS_MAX {
            let _refused = self.take();
            clock::sleep(TAKEN_EVERY);
        }
    }

    /// Waits until every brick holds every snapshot. Reads each from each copy, and again while they are deleted one by one.
    pub(crate) fn judge(mut self, has_lost_power: bool) -> Result<()> {
        self.taken.iter_mut().for_each(|snapshot| snapshot.has_marker &= !has_lost_power);
        let is_held = "! mortar snapshot status | tail -n +2 | grep -v 'yes$'";
        insist(self.cluster.settings.patience(), || self.cluster.admin(is_held)).context("a brick lacks a snapshot")?;
        for copy in 0..self.cluster.setup.layout.copies().min(2) {
            (0..self.taken.len()).try_for_each(|at| self.check(at, copy))?;
        }
        while self.taken.len() > 1 {
            let at = self.taken.len() / 2;
            self.insist(&format!("snapshot delete s{}", self.taken[at].number))?;
            self.taken.remove(at);
            self.check(at - 1, 0)?;
        }
        Ok(())
    }

    fn insist(&self, words: &str) -> Result<()> {
        insist(self.cluster.settings.patience(), || self.cluster.admin(&format!("gluster --mode=script {words}")))
            .map(drop)
    }

    /// Reads a snapshot, if possible from the given copy of each set.
    fn check(&mut self, at: usize, copy: usize) -> Result<()> {
        let (cluster, number) = (self.cluster, self.taken[at].number);
        self.insist(&format!("snapshot activate s{number} force"))?;
        let options = format!("xlator-option='*replicate*.read-subvolume-index={copy}'");
        let mount = format!(
            "mkdir -p {SNAPSHOT_MOUNT} && mount -t glusterfs -o {options} gfs1:/snaps/s{number}/{VOLUME} {SNAPSHOT_MOUNT}"
        );
        let read = format!("cd {SNAPSHOT_MOUNT}{} && {PRINT} && echo marker-*", self.folder);
        let line = format!("set -o pipefail; {mount} && ({read}); code=$?; umount {SNAPSHOT_MOUNT}; exit $code");
        let said = cluster.run(cluster.host(FRESH_CLIENT), &line).with_context(|| format!("read s{number}"))?;
        let (print, markers) = said.split_once('\n').context("a hash and the markers")?;
        let markers: BTreeSet<usize> =
            markers.split_whitespace().filter_map(|it| it.strip_prefix("marker-")?.parse().ok()).collect();
        let snapshot = &mut self.taken[at];
        ensure!(!snapshot.has_marker || markers.contains(&number), "s{number} lacks a file that was made before it");
        ensure!(markers.last() <= Some(&number), "s{number} has a file that was made after it");
        ensure!(
            snapshot.print.get_or_insert_with(|| print.to_owned()) == print,
            "s{number} has changed, or differs on copy {copy}"
        );
        Ok(())
    }
}

impl Drop for Album<'_> {
    fn drop(&mut self) {
        // Also those whose command has failed late. If this fails, so does the next round's first snapshot.
        let _ = self.insist("snapshot delete all");
    }
}
