//! A tree of files on the spool that must stay as it is, whatever becomes of the volume below it.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use mortar_testkit::lab::Lab;

use crate::cluster::SPOOL;
use crate::script::Script;

const PROGRAM: &str = include_str!("tree.py");

/// Files below `SPOOL/user`, and the ledger of their SHA-256.
pub(crate) struct Tree<'a> {
    lab: &'a Lab,
    files: usize,
    /// Number of scripts started so far; it gives each a unique name.
    started: Cell<usize>,
}

/// A client that lists the tree again and again.
pub(crate) struct Watch {
    script: Script,
    stop: PathBuf,
}

impl<'a> Tree<'a> {
    pub(crate) fn make(lab: &'a Lab, files: usize) -> Result<Self> {
        let tree = Self { lab, files, started: Cell::new(0) };
        tree.start("kolab", "make", &files.to_string())?.finish(tree.limit())?;
        Ok(tree)
    }

    /// Checks that `host`'s mount has every file with its contents, listed once, and nothing else.
    pub(crate) fn check(&self, host: &str) -> Result<()> {
        self.start(host, "check", "")?.finish(self.limit()).map(drop)
    }

    /// Lists it on `host` until [`Watch::end`].
    pub(crate) fn watch(&self, host: &str) -> Result<Watch> {
        self.until_stopped(host, "watch")
    }

    /// Looks every name up on `host` until [`Watch::end`].
    pub(crate) fn look(&self, host: &str) -> Result<Watch> {
        self.until_stopped(host, "look")
    }

    fn until_stopped(&self, host: &str, command: &str) -> Result<Watch> {
        let stop = self.lab.dir().join(format!("tree-{}.stop", self.started.get()));
        Ok(Watch { script: self.start(host, command, &stop.display().to_string())?, stop })
    }

    fn start(&self, host: &str, command: &str, rest: &str) -> Result<Script> {
        let number = self.started.replace(self.started.get() + 1);
        let ledger = self.lab.dir().join("tree.ledger");
        let args = format!("{command} {SPOOL}/user {} {rest}", ledger.display());
        Script::start(self.lab, host, &format!("tree-{number}-{command}"), PROGRAM, &args)
    }

    /// Timeout for one pass over the tree. Debug builds on a busy machine create about a hundred files a second.
    fn limit(&self) -> Duration {
        Duration::from_secs(60 + self.files as u64 / 50)
    }
}

impl Watch {
    /// Stops the client and returns its summary. Fails if a round missed a name or listed one twice.
    pub(crate) fn end(self) -> Result<String> {
        std::fs::write(&self.stop, "")?;
        self.script.finish(Duration::from_secs(120))
    }
}
