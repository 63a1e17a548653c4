//! What a brick's process and its node's daemon tell each other through files below the brick's `.glusterfs`.
//!
//! * `mortar-age`: how old the brick's state is; only the daemon reads and writes it.
//! * `mortar-joins`: this brick's contents are stale, and the other bricks of the replica set have the right ones.
//!   The daemon creates it before it starts the brick, which sets all its contents aside and removes the file.
//! * `mortar-doubts`: the ids of the other bricks that may have been behind then, separated by spaces. The daemon writes
//!   it, and the brick removes it when it has been healed.
//! * `mortar/aside/`: exists from then on until the whole brick has been healed.
//!
//! These files are on the brick, so that a copy of its disk includes them.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use mortar_types::Errno;

use crate::Result;

/// Path of `mortar-joins`, relative to the brick's directory.
pub const JOINS: &[u8] = b".glusterfs/mortar-joins";
/// Path of `mortar-doubts`, relative to the brick's directory.
pub const DOUBTS: &str = ".glusterfs/mortar-doubts";
/// Path of the folder for contents that were set aside, relative to the brick's directory.
pub const ASIDE: &[u8] = b".glusterfs/mortar/aside";
/// Former contents of the brick that are no longer needed. The landfill's janitor removes them.
pub const DISCARDED: &[u8] = b".glusterfs/mortar/discarded";

/// Whether an entry of `.glusterfs` is set aside with the tree: the folders of handles, and the index.
pub fn is_of_the_tree(name: &[u8]) -> bool {
    name == b"indices" || (name.len() == 2 && name.iter().all(u8::is_ascii_hexdigit))
}

/// Where a brick's age is kept.
pub fn age_file(brick: &Path) -> PathBuf {
    brick.join(".glusterfs/mortar-age")
}

/// A file beside the brick's `control` socket, because its disk can no longer be written: the brick's process has ended for
/// a failure of the disk while it accused no other brick. The next process removes the file before it serves.
pub fn clean_end_file(control: &Path) -> PathBuf {
    control.with_extension("clean")
}

/// Why a brick's contents are set aside, as the text of `mortar-joins`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Joining {
    /// The admin has added the brick to the set. Its earlier contents do not matter.
    Added,
    /// The brick's disk was set back to an older state. It may have changes that no other brick has: those in its
    /// index.
    SetBack,
}

impl Joining {
    const fn text(self) -> &'static str {
        match self {
            Self::Added => "added\n",
            Self::SetBack => "set back\n",
        }
    }

    /// Unknown text counts as `SetBack`, the safe choice: the contents may matter.
    pub fn parse(text: &[u8]) -> Self {
        if text == Self::Added.text().as_bytes() { Self::Added } else { Self::SetBack }
    }
}

/// Makes the brick's next process set its contents aside. The mark is on disk when this returns.
pub fn mark_joining(brick: &Path, why: Joining) -> Result<()> {
    let mark = || -> io::Result<()> {
        let hidden = brick.join(".glusterfs");
        let mut file = File::create(hidden.join("mortar-joins"))?;
        file.write_all(why.text().as_bytes())?;
        file.sync_all()?;
        File::open(hidden)?.sync_all()
    };
    mark().map_err(|error| Errno::from_io(&error))
}

/// Removes the mark of [`mark_joining`], so that the brick's next process serves its contents after all.
pub fn unmark_joining(brick: &Path) -> Result<()> {
    match std::fs::remove_file(brick.join(".glusterfs/mortar-joins")) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Errno::from_io(&error)),
        _ => Ok(()),
    }
}

/// Why the brick's contents are to be set aside when it starts, if they are.
pub fn joining(brick: &Path) -> Option<Joining> {
    match std::fs::read(brick.join(".glusterfs/mortar-joins")) {
        Ok(text) => Some(Joining::parse(&text)),
        Err(error) => (error.kind() != io::ErrorKind::NotFound).then_some(Joining::SetBack),
    }
}

/// The ids of the bricks that this one doubts while it is being filled.
pub fn doubts(brick: &Path) -> io::Result<Vec<String>> {
    match std::fs::read_to_string(brick.join(DOUBTS)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        text => Ok(text?.split_whitespace().map(str::to_owned).collect()),
    }
}

/// Whether the brick is neither about to set its contents aside nor still being refilled. It may still miss changes
/// that other bricks' changelogs record.
pub fn is_whole(brick: &Path) -> bool {
    joining(brick).is_none() && !brick.join(".glusterfs/mortar/aside").exists()
}
