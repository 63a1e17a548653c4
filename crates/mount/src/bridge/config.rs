//! What users may choose about the translation.

use std::time::Duration;

use mortar_types::PROMISED_FOR;

use super::kernel_attr::InodeNumbers;

/// When the page cache is by-passed (option `direct-io-mode`).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum DirectIo {
    /// As the application opens the file.
    #[default]
    Asked,
    /// Always.
    Always,
}

/// What users may choose about the translation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    pub attribute_timeout: Duration,
    pub entry_timeout: Duration,
    /// How long the kernel may believe that a name does not exist.
    pub negative_timeout: Duration,
    /// How long the kernel may believe all that at least while the bricks promise to recall it.
    pub promised_timeout: Duration,
    /// How long a caller's supplementary groups are believed.
    pub gid_timeout: Duration,
    /// Inodes that the kernel may know; with more, it is told to forget files. 0: no limit.
    pub nodes_max: usize,
    pub direct_io: DirectIo,
    /// Cached data survives an open; needs automatic invalidation by mtime.
    pub keep_cache: bool,
    pub writeback_cache: bool,
    pub inode_numbers: InodeNumbers,
    /// POSIX ACLs are served, and the kernel enforces them.
    pub acl: bool,
    /// `security.selinux` is served.
    pub selinux: bool,
    /// Bricks are asked not to take root for nobody (`server.root-squash`).
    pub no_root_squash: bool,
}

impl Config {
    /// For how long something told by a brick may be believed: layers below keep what they were told as well, and open files because of it
    /// of which the bricks hear later.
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
            selinux: false,
            no_root_squash: false,
        }
    }
}
