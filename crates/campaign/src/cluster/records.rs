//! What is kept for the reader of a failure.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use mortar_testkit::tree;

use super::Cluster;
use crate::clock;

impl Cluster {
    /// The folder of the timeline and the ledgers.
    pub(crate) fn records(&self) -> PathBuf {
        self.lab.dir().join("records")
    }

    /// Adds to the timeline. No judge reads it, so a failure to write is ignored.
    pub(crate) fn note(&self, text: &str) {
        let line = format!("{} {}\n", clock::time_of_day(), text.trim().replace('\n', "\n    "));
        let file = File::options().append(true).create(true).open(self.records().join("timeline"));
        let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
    }

    /// Copies the records, the hosts' logs and a listing of each server's disk into a new folder.
    pub(crate) fn keep_records(&self, round: u32) -> Result<PathBuf> {
        let prefix = format!("mortar-campaign-{}-{round}-", self.settings.seed);
        let kept = tempfile::Builder::new().prefix(&prefix).tempdir_in(&self.settings.logs)?.keep();
        let copy = |from: &Path, to: &Path| Command::new("cp").arg("-rT").args([from, to]).status();
        copy(&self.records(), &kept)?;
        for host in self.lab.hosts() {
            copy(&self.lab.dir().join(host.name()).join("log"), &kept.join(host.name()))?;
        }
        for host in self.servers().map(|server| self.server(server)) {
            let text =
                listing(&super::volume::from_outside(host, "/srv/gfs")).unwrap_or_else(|error| format!("{error:#}"));
            fs::write(kept.join(host.name()).join("bricks"), text)?;
        }
        Ok(kept)
    }
}

fn listing(disk: &Path) -> Result<String> {
    let mut text = String::new();
    for brick in fs::read_dir(disk)? {
        let brick = brick?;
        for (path, facts) in tree::walk(&brick.path(), &[".glusterfs"], &|_| true)? {
            writeln!(text, "{}/{} {facts}", brick.file_name().display(), path.display())?;
        }
    }
    Ok(text)
}
