//! Files that a host keeps open without using them, while they move and another host changes and removes them.

use std::fs::{self, File};
use std::io::Read as _;

use anyhow::{Result, ensure};
use mortar_testkit::needs;

use super::job::Job;
use super::{REBALANCE_LIMIT, filled};
use crate::cluster::{self, SPOOL, must};

#[test]
fn a_moved_and_removed_file_is_read_to_its_end() {
    if needs::met("a_moved_and_removed_file_is_read_to_its_end", &needs::LAB) {
        must(read_to_the_end());
    }
}

fn read_to_the_end() -> Result<()> {
    let lab = filled(0)?;
    cluster::mount_at(&lab, "gfs2", SPOOL)?;
    let [here, there] = ["kolab", "gfs2"].map(|host| cluster::seen_from_outside(&lab, host, SPOOL));
    let mut logs = Vec::new();
    for number in 0..24 {
        // Small and large files move in different ways.
        let (name, before) = (format!("{number}.log"), "before\n".repeat([1, 200_000][number % 2]));
        fs::write(there.join(&name), &before)?;
        logs.push((File::open(here.join(&name))?, name, before));
    }
    lab.host("gfs1").ok("gluster peer probe gfs3 && gluster peer probe gfs4")?;
    Job::Grow.start(&lab)?;
    ensure!(Job::Grow.completed(&lab, REBALANCE_LIMIT)?.files > 0, "no file has moved");
    // Bricks keep a removed file for 2 s, also if nobody has it open.
    lab.host("gfs2").ok(&format!("cd {SPOOL} && echo after | tee -a *.log && rm *.log && sleep 4"))?;
    for (mut file, name, before) in logs {
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        ensure!(text == before + "after\n", "{name} ends with {:?}", text.lines().last());
    }
    Ok(())
}
