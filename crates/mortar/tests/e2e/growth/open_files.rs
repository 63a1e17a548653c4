//! Files and directories that a host keeps open without using them, while files move.

use std::fs::{self, File};
use std::io::Read as _;

use anyhow::{Result, ensure};
use mortar_testkit::needs;
use rustix::fs::Dir;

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

#[test]
fn a_listing_that_pauses_through_a_shrink_has_each_name_once() {
    if needs::met("a_listing_that_pauses_through_a_shrink_has_each_name_once", &needs::LAB) {
        must(pause_in_listings());
    }
}

fn pause_in_listings() -> Result<()> {
    let lab = filled(0)?;
    lab.host("gfs1").ok("gluster peer probe gfs3 && gluster peer probe gfs4")?;
    Job::Grow.start(&lab)?;
    Job::Grow.completed(&lab, REBALANCE_LIMIT)?;
    let directory = cluster::seen_from_outside(&lab, "kolab", SPOOL).join("listed");
    fs::create_dir(&directory)?;
    // Long names, so that a reader's buffer holds few of them.
    let files = (0..60).map(|number| format!("{number:0200}"));
    files.clone().try_for_each(|name| fs::write(directory.join(name), ""))?;
    let wanted: Vec<String> = [".", ".."].map(String::from).into_iter().chain(files).collect();
    let open = || -> Result<_> {
        let entries = Dir::new(File::open(&directory)?)?;
        Ok(entries.map(|entry| Ok(entry?.file_name().to_str()?.to_owned())))
    };
    let list = || open()?.collect::<Result<Vec<_>>>();
    // The paused readers begin in the listing that the kernel has cached.
    list()?;
    let mut paused = Vec::new();
    for count in [5, 15, 45] {
        let mut reader = open()?;
        paused.push((reader.by_ref().take(count).collect::<Result<Vec<_>>>()?, reader));
    }
    Job::Shrink.start(&lab)?;
    ensure!(Job::Shrink.completed(&lab, REBALANCE_LIMIT)?.files > 0, "no file has moved");
    for (mut names, reader) in paused {
        // Repeated, because the first listing may only find out that the cached one is gone.
        list().and_then(|_| list())?;
        names.extend(reader.collect::<Result<Vec<_>>>()?);
        names.sort();
        ensure!(names == wanted, "{} names are listed of {}", names.len(), wanted.len());
    }
    Ok(())
}
