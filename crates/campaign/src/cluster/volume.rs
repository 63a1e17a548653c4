//! The volume as its admin sees it.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mortar_testkit::lab::Host;
use mortar_testkit::tree;

use super::{Cluster, MOUNT_POINT, VOLUME, insist, server_name};
use crate::judge::bricks::Contents;
use crate::setup::Layout;

const QUESTION_LIMIT: Duration = Duration::from_secs(20);

/// The xattrs in which healed copies agree.
const COMPARED_XATTRS: [&str; 4] =
    ["trusted.gfid", "trusted.glusterfs.shard.block-size", "user.version", "system.posix_acl_access"];

/// A host's path as the campaign's own process reaches it.
pub(super) fn from_outside(host: &Host, path: &str) -> PathBuf {
    format!("/proc/{}/root{path}", host.holder_pid()).into()
}

impl Cluster {
    /// Runs `gluster volume VERB VOLUME WORDS`.
    pub(crate) fn volume(&self, verb: &str, words: &str) -> Result<String> {
        self.admin(&format!("gluster --mode=script volume {verb} {VOLUME} {words}"))
    }

    /// Like [`Self::volume`], for a question, which the timeline leaves out.
    pub(crate) fn ask(&self, verb: &str, words: &str) -> Result<String> {
        self.admin_host().ok_within(QUESTION_LIMIT, &format!("gluster volume {verb} {VOLUME} {words}"))
    }

    /// Asks `mortar WORDS`, which the timeline leaves out.
    pub(crate) fn ask_mortar(&self, words: &str) -> Result<String> {
        self.admin_host().ok_within(QUESTION_LIMIT, &format!("mortar {words}"))
    }

    /// `HOST:PATH` for a folder on the server that the layout does not use.
    pub(crate) fn new_folder(&self, name: &str) -> String {
        assert!(self.has_new_server(), "the event is marked as needing a new server");
        format!("{}:/srv/gfs/{name}", server_name(self.setup.layout.servers()))
    }

    /// `HOST:PATH` for a brick that has not been used yet.
    pub(crate) fn new_brick(&self, server: usize) -> String {
        format!("{}:/srv/gfs/brick{}", server_name(server), self.bricks_named.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn create_volume(&self) -> Result<()> {
        let layout = self.setup.layout;
        let bricks: Vec<String> = (0..layout.bricks()).map(|server| self.new_brick(server)).collect();
        self.volume("create", &format!("{} {}", layout.words(), bricks.join(" ")))?;
        if matches!(layout, Layout::Witness | Layout::TwoByTwo) {
            self.volume("set", "cluster.quorum-type witness")?;
        }
        if self.setup.sharded {
            self.volume("set", "features.shard on features.shard-block-size 4MB")?;
        }
        self.volume("start", "")?;
        self.await_whole(self.settings.patience())?;
        if !self.setup.checksums && self.ask("bitrot", "scrub status").is_ok() {
            self.volume("bitrot", "disable")?;
        }
        if self.setup.quota {
            for words in ["enable", "limit-usage / 1PB", "limit-objects / 10000000"] {
                self.volume("quota", words)?;
            }
        }
        Ok(())
    }

    /// Checks that the bricks have counted in a folder of the volume what `find` sees through a mount.
    pub(crate) fn check_count(&self, client: &str, folder: &str) -> Result<()> {
        let found =
            self.host(client).ok_within(QUESTION_LIMIT, &format!("find {MOUNT_POINT}{folder} -printf '%y %s\\n'"))?;
        let mut sums = [0; 3];
        for (kind, size) in found.lines().filter_map(|line| line.split_once(' ')) {
            sums[0] += if kind == "f" { size.parse::<u64>()?.next_multiple_of(512) } else { 0 };
            sums[1 + usize::from(kind == "d")] += 1;
        }
        let told = self.admin_host().ok_within(QUESTION_LIMIT, &format!("mortar du {VOLUME} {folder} --json"))?;
        let told: serde_json::Value = serde_json::from_str(&told)?;
        let counted = ["bytes", "files", "directories"].map(|key| told["folder"]["used"][key].as_u64());
        ensure!(counted == sums.map(Some), "find has {sums:?} bytes, files and directories, and the bricks {told}");
        Ok(())
    }

    /// The bricks as `HOST:PATH`, by replica set.
    pub(crate) fn sets(&self) -> Result<Vec<Vec<String>>> {
        let info = insist(self.settings.patience(), || self.ask("info", ""))?;
        let bricks: Vec<String> =
            info.split_whitespace().filter(|word| word.contains(":/")).map(str::to_owned).collect();
        ensure!(!bricks.is_empty(), "`volume info` names no brick:\n{info}");
        // "2 x 3 = 6", or "3" without replicas.
        let counts = info.split_once("Number of Bricks: ").and_then(|(_, counts)| counts.split_whitespace().next());
        let sets: usize = counts.context("`volume info` counts no bricks")?.parse()?;
        Ok(bricks.chunks(bricks.len() / sets).map(<[String]>::to_vec).collect())
    }

    /// The host and the path of a brick.
    pub(crate) fn locate<'a>(&self, brick: &'a str) -> Result<(&Host, &'a str)> {
        brick.split_once(':').map(|(host, path)| (self.host(host), path)).context("a brick without a host")
    }

    /// A brick's directory as the campaign's own process reaches it.
    pub(crate) fn directory_of(&self, brick: &str) -> Result<PathBuf> {
        self.locate(brick).map(|(host, path)| from_outside(host, path))
    }

    /// Waits until all bricks run and nothing is left to heal. A split-brain that stays is a failure here.
    pub(crate) fn await_whole(&self, limit: Duration) -> Result<()> {
        insist(limit, || {
            let bricks = self.sets()?.concat().len();
            if self.setup.layout == Layout::Distribute {
                let status = self.ask("status", "")?;
                let online = status.lines().filter(|line| line.starts_with("Brick ") && line.contains(" Y "));
                ensure!(online.count() == bricks, "a brick is down:\n{status}");
            } else {
                let info = self.ask("heal", "info")?;
                let trouble = if info.contains("split-brain") { "split-brain" } else { "not healed" };
                ensure!(info.matches("Number of entries: 0\n").count() == bricks, "{trouble}:\n{info}");
            }
            Ok(())
        })
    }

    /// Reads the bricks of a replica set.
    pub(crate) fn contents(&self, set: &[String]) -> Result<Vec<Contents>> {
        let read = |(at, brick): (usize, &String)| {
            let mut tree =
                tree::walk(&self.directory_of(brick)?, &[".glusterfs"], &|name| COMPARED_XATTRS.contains(&name))?;
            // Each brick has its own place for what a heal cannot name yet.
            tree.retain(|path, _| !path.to_string_lossy().starts_with(".glusterfs-anonymous-inode"));
            // The bricks do not begin to squash in the same instant, so root and nobody count as one owner.
            tree.values_mut().for_each(|facts| *facts = facts.replace(" 65534:65534", " 0:0"));
            Ok(Contents { brick: brick.clone(), is_arbiter: self.setup.layout == Layout::Arbiter && at == 2, tree })
        };
        set.iter().enumerate().map(read).collect()
    }
}
