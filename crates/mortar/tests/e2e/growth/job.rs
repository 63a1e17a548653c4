//! The two jobs that move files: a volume of two hosts gets two more, and loses them again.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mortar_testkit::lab::Lab;
use mortar_testkit::wait;

use super::{BRICK, data_files};
use crate::cluster;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Job {
    /// add-brick and rebalance.
    Grow,
    /// remove-brick.
    Shrink,
}

/// Where files are before a job, and where they go.
pub(crate) struct Sides {
    pub(crate) sources: [&'static str; 2],
    pub(crate) targets: [&'static str; 2],
}

/// A job over all hosts, as the command's XML has it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Progress {
    pub(crate) files: u64,
    pub(crate) skipped: u64,
    pub(crate) failures: u64,
    pub(crate) state: String,
}

impl Job {
    pub(crate) const fn sides(self) -> Sides {
        let (old, new) = (["gfs1", "gfs2"], ["gfs3", "gfs4"]);
        match self {
            Self::Grow => Sides { sources: old, targets: new },
            Self::Shrink => Sides { sources: new, targets: old },
        }
    }

    /// The words before `start` and `status`.
    fn words(self) -> String {
        match self {
            Self::Grow => "rebalance imap0".to_owned(),
            Self::Shrink => format!("remove-brick imap0 gfs3:{BRICK} gfs4:{BRICK}"),
        }
    }

    /// Starts the job. `gfs3` and `gfs4` must be peers already.
    pub(crate) fn start(self, lab: &Lab) -> Result<()> {
        let gfs1 = lab.host("gfs1");
        if self == Self::Grow {
            gfs1.ok(&format!("gluster volume add-brick imap0 gfs3:{BRICK} gfs4:{BRICK}"))?;
        }
        gfs1.ok(&format!("echo y | gluster volume {} start", self.words())).map(drop)
    }

    pub(crate) fn status(self, lab: &Lab) -> Result<String> {
        lab.host("gfs1").ok(&format!("gluster volume {} status", self.words()))
    }

    /// The status as `mortar` shows it, with the reasons for which files stay.
    pub(crate) fn reasons(self, lab: &Lab) -> Result<String> {
        lab.host("gfs1").ok(&format!("mortar volume {} status", self.words()))
    }

    pub(crate) fn progress(self, lab: &Lab) -> Result<Progress> {
        let document = lab.host("gfs1").ok(&format!("gluster --xml volume {} status", self.words()))?;
        Progress::parse(&document).with_context(|| document.clone())
    }

    /// Polls the status until the job is completed.
    pub(crate) fn completed(self, lab: &Lab, limit: Duration) -> Result<Progress> {
        let mut last = None;
        let done = wait::until(limit, || {
            // Keep the last status if the query fails, as it does while `gfs1` restarts.
            last = self.progress(lab).ok().or_else(|| last.take());
            last.as_ref().is_some_and(|now| now.state == "completed")
        });
        let logs = || lab.hosts().map(cluster::logs).collect::<String>();
        ensure!(done, "{self:?} is not completed in {limit:?}: {last:?}\n{:?}\n{}", self.status(lab), logs());
        last.context("no status")
    }

    /// Commits a remove-brick, checks that the removed bricks hold no files, and deletes them for reuse.
    pub(crate) fn commit(self, lab: &Lab) -> Result<()> {
        if self == Self::Grow {
            return Ok(());
        }
        lab.host("gfs1").ok(&format!("echo y | gluster volume {} commit", self.words()))?;
        for host in self.sides().sources {
            let left = data_files(lab, host)?;
            ensure!(left.is_empty(), "{host} still has {} files: {:?}", left.len(), &left[..left.len().min(9)]);
            lab.host(host).ok(&format!("rm -rf {BRICK}"))?;
        }
        Ok(())
    }
}

/// Has jobs move one file at a time, without rests. By default they rest seven times as long as they work while an
/// application runs, which on a slow machine writes files faster than they move.
pub(crate) fn work_without_rests(lab: &Lab) -> Result<()> {
    lab.host("gfs1").ok("gluster volume set imap0 cluster.rebal-throttle 1").map(drop)
}

impl Progress {
    fn parse(document: &str) -> Option<Self> {
        let (_, total) = document.split_once("<aggregate>")?;
        let leaf = |name: &str| {
            let (_, rest) = total.split_once(&format!("<{name}>"))?;
            rest.split_once('<').map(|(value, _)| value)
        };
        let count = |name| leaf(name)?.parse().ok();
        let (files, skipped, failures) = (count("files")?, count("skipped")?, count("failures")?);
        Some(Self { files, skipped, failures, state: leaf("statusStr")?.to_owned() })
    }
}
