//! The whole journey while mail is written: a spool on two servers, one of them dies and repairs itself, two more join, and the
//! volume doubles.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mortar_testkit::needs;

use crate::cluster::{self, System};
use crate::growth::job::Job;
use crate::growth::{data_files, is_sized, size_kib};
use crate::ledger::Ledger;

/// Timeout for each step on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);

fn journey() -> Result<()> {
    let lab = cluster::lab(4)?;
    cluster::create_imap0(&lab, System::Mortar)?;
    cluster::mount_spool(&lab)?;
    cluster::both_bricks_written(&lab)?;
    let ledger = Ledger::start_gently(&lab)?;
    ledger.grows(20, PATIENCE)?;

    lab.host("gfs2").kill_all();
    ledger.grows(20, PATIENCE).context("while gfs2 is away")?;
    cluster::start_daemon(lab.host("gfs2"))?;
    ledger.grows(20, PATIENCE).context("while gfs2 comes back")?;
    ledger.held(|| cluster::healed(&lab, PATIENCE).and_then(|()| cluster::bricks_are_identical(&lab)))?;

    for host in ["gfs3", "gfs4"] {
        lab.host("gfs1").ok(&format!("gluster peer probe {host}"))?;
    }
    let size = size_kib(&lab)?;
    Job::Grow.start(&lab)?;
    Job::Grow.completed(&lab, PATIENCE)?;
    is_sized(&lab, 2 * size, "after two servers have joined")?;
    ledger.grows(20, PATIENCE).context("on four servers")?;
    ledger.stopped(PATIENCE)?.kept()?;
    ensure!(!data_files(&lab, "gfs3")?.is_empty(), "no mail has moved to gfs3");
    cluster::healed(&lab, PATIENCE)
}

#[test]
fn a_spool_outlives_a_server_and_grows() {
    if needs::met("a_spool_outlives_a_server_and_grows", &needs::QUICK_LAB) {
        cluster::must(journey());
    }
}
