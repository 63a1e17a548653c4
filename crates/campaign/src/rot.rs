//! Bits that flip on one server before the events of a round, and the judge of the checksums.

use std::os::unix::fs::FileExt as _;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::clock;
use crate::cluster::{Cluster, MOUNT_POINT, VOLUME, insist};
use crate::event::Mark;
use crate::plan::Plan;
use crate::setup::{CLIENTS, FRESH_CLIENT};

const FILES: u64 = 24;
/// A brick stores its sums when a scrub has ended.
const STORED_WITHIN: clock::Seconds = 2.0;

/// The files of one round that have rotted.
pub(crate) struct RottenFiles<'a> {
    cluster: &'a Cluster,
    /// Below the mount point.
    folder: String,
    /// What `sha1sum` has printed of them.
    prints: String,
    /// The most blocks that the bricks may have repaired when the round has ended.
    repairs_max: u64,
}

/// That of the event `rot`, or else of the first event.
fn rotting_server(plan: &Plan) -> usize {
    plan.blows.iter().find(|blow| blow.event.has(Mark::Rots)).unwrap_or(&plan.blows[0]).aim.server
}

/// Whether the round leaves a good copy, if the bricks of that server rot.
pub(crate) fn keeps_a_copy(plan: &Plan) -> bool {
    let takes_another = plan.blows.iter().any(|it| it.event.empties_a_brick() && it.aim.server != rotting_server(plan));
    plan.setup.layout.copies() > 1 && !takes_another && !plan.has(Mark::AddsCopy) && !plan.has(Mark::NeedsBackup)
}

/// Runs a scrub on every brick. Returns the blocks that they have ever repaired.
fn scrub(cluster: &Cluster) -> Result<u64> {
    let patience = cluster.settings.patience();
    let reports = |verb: &str| {
        let status: Value =
            serde_json::from_str(&cluster.admin(&format!("mortar volume bitrot {VOLUME} scrub {verb} --json"))?)?;
        let reports: Vec<Value> =
            status["bricks"].as_array().into_iter().flatten().map(|it| it["report"].clone()).collect();
        ensure!(!reports.is_empty() && reports.iter().all(Value::is_object), "a brick keeps no checksums");
        Ok(reports)
    };
    let ended = || {
        let reports = reports("status")?;
        ensure!(reports.iter().all(|it| it["running"].is_null()), "a scrub runs");
        Ok(reports)
    };
    // One that has begun earlier may have passed the files.
    insist(patience, ended)?;
    insist(patience, || reports("ondemand"))?;
    insist(patience, ended)?;
    insist(patience / 4, || {
        let reports = reports("status")?;
        ensure!(reports.iter().all(|it| it["damage"]["damaged_files"] == 0), "files are damaged: {reports:?}");
        Ok(reports.iter().filter_map(|it| it["damage"]["repaired_blocks"].as_u64()).sum())
    })
}

impl<'a> RottenFiles<'a> {
    /// `folder`: the round's, from the volume's root.
    pub(crate) fn begin(cluster: &'a Cluster, plan: &Plan, folder: &str) -> Result<Self> {
        let folder = format!("{folder}/rot");
        let fill = format!("for n in $(seq {FILES}); do head -c $((n * 9000)) /dev/urandom >$n; done");
        let line =
            format!("mkdir {MOUNT_POINT}{folder} && cd {MOUNT_POINT}{folder} && {fill} && sync * . && sha1sum *");
        let prints = cluster.run(cluster.host(CLIENTS[0]), &line)?;
        let mut repairs_max = scrub(cluster)?;
        clock::sleep(STORED_WITHIN);
        let host = format!("{}:", cluster.server(rotting_server(plan)).name());
        for brick in cluster.sets()?.concat().iter().filter(|brick| brick.starts_with(&host) && keeps_a_copy(plan)) {
            for number in 1..=FILES {
                let path = cluster.directory_of(brick)?.join(&folder[1..]).join(number.to_string());
                let (file, mut byte, at) =
                    (std::fs::File::options().read(true).write(true).open(path), [0], number * 5000);
                // It may lie on another replica set, or be an arbiter's.
                if let Some(file) = file.ok().filter(|file| file.read_exact_at(&mut byte, at).is_ok()) {
                    file.write_all_at(&[byte[0] ^ 1], at).and_then(|()| file.sync_all())?;
                    repairs_max += 1;
                }
            }
            cluster.note(&format!("bits flip in {folder} on {brick}"));
        }
        Ok(Self { cluster, folder, prints, repairs_max })
    }

    /// The files read as they were written, a scrub leaves no damage, and nothing else was taken for damage.
    pub(crate) fn judge(&self) -> Result<()> {
        let cluster = self.cluster;
        cluster.mount(FRESH_CLIENT)?;
        let prints = cluster.run(cluster.host(FRESH_CLIENT), &format!("cd {MOUNT_POINT}{} && sha1sum *", self.folder));
        cluster.unmount(FRESH_CLIENT)?;
        ensure!(prints.context("read the files")? == self.prints, "a file has wrong bytes");
        let (repaired, most) = (scrub(cluster)?, self.repairs_max);
        ensure!(repaired <= most, "the bricks have repaired {repaired} blocks, and only {most} have rotted");
        Ok(())
    }
}
