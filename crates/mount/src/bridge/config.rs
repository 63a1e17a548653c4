//! The mount options that affect the bridge.

use std::time::Duration;

use mortar_types::PROMISED_FOR;

use super::kernel_attr::InodeNumbers;

/// When the page cache is by-passed (option `direct-io-mode`).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum DirectIo {
    /// Only if the application opens the file with O_DIRECT, or for appending.
    #[default]
    Asked,
    /// Always.
    Always,
}

/// The mount options that affect the bridge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    pub attribute_timeout: Duration,
    pub entry_timeout: Duration,
    /// How long the kernel may cache that a name does not exist.
    pub negative_timeout: Duration,
    /// The minimum cache timeout for attributes and names while the bricks promise to recall them.
    pub promised_timeout: Duration,
    /// How long a caller's supplementary groups are cached.
    pub gid_timeout: Duration,
    /// The most inodes that the kernel should cache; above this, the mount invalidates names of files. 0: no limit.
    pub nodes_max: usize,
    pub direct_io: DirectIo,
    /// Cached data survives an open; needs automatic invalidation by mtime.
    pub keep_cache: bool,
    pub writeback_cache: bool,
    pub inode_numbers: InodeNumbers,
    /// POSIX ACLs are served, and the kernel enforces them.
    pub acl: bool,
    /// The mount may be id-mapped. The kernel then names the caller only in requests that make an inode.
    pub idmap: bool,
    /// `security.selinux` is served.
    pub selinux: bool,
    /// Asks the bricks not to map root to the anonymous user (`server.root-squash`).
    pub no_root_squash: bool,
    /// Root reaches each inode as `.gfid/GFID` (option `aux-gfid-mount`).
    pub by_gfid: bool,
}

impl Config {
    /// The longest time for which this mount may rely on a brick's reply. It exceeds the kernel's timeouts because the
    /// layers below cache replies too, and open files from their cache before the bricks hear of it.
    pub fn believes(&self) -> Duration {
        let longest = self.attribute_timeout.max(self.entry_timeout).max(self.negative_timeout);
        longest.max(PROMISED_FOR) + PROMISED_FOR
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            attribute_timeout: Duration::from_secs(1),
            entry_timeout: Duration::from_secs(1),
            negative_timeout: Duration::ZERO,
            promised_timeout: PROMISED_FOR,
            gid_timeout: Duration::from_secs(2),
            nodes_max: 262_144,
            direct_io: DirectIo::Asked,
            keep_cache: true,
            writeback_cache: false,
            inode_numbers: InodeNumbers::Wide,
            acl: false,
            idmap: false,
            selinux: false,
            no_root_squash: false,
            by_gfid: false,
        }
    }
}
