//! How a client finds out that it sees the very directory that a brick serves.
//!
//! The brick reports its machine's boot id, and the device and inode number of its root. All of these, and the path,
//! can be equal on two machines that were cloned while running. So the brick also creates an empty file with a random
//! name in the directory, and the client checks that it exists. The brick's next process removes it with the other
//! leftovers there.

use std::fs::OpenOptions;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use mortar_types::{Errno, Gfid};
use rustix::fs::{Mode, OFlags};

use crate::{Loc, Result, disk_session, errno};

/// Where a brick is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BrickPlace {
    boot: String,
    device: u64,
    inode: u64,
    proof: Gfid,
}

impl BrickPlace {
    /// Creates the proof file in the directory of a brick that this process serves. Call it only once per brick.
    pub fn prove(root: &Path) -> Result<Self> {
        let proof = Gfid::random();
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(root.join(proof_path(proof)));
        file.map_err(|error| Errno::from_io(&error))?;
        let stat = rustix::fs::stat(root).map_err(errno)?;
        Ok(Self { boot: disk_session::boot().ok_or(Errno::ENOENT)?, device: stat.st_dev, inode: stat.st_ino, proof })
    }

    /// The brick's directory, if it is the one that this process finds at `path`.
    pub fn open(&self, path: &Path) -> Option<OwnedFd> {
        // Check the boot id first: on another machine the path may lead anywhere, even to a server that hangs.
        if disk_session::boot().as_ref() != Some(&self.boot) {
            return None;
        }
        let root = rustix::fs::open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).ok()?;
        let stat = Loc::Fd(root.as_fd()).stat().ok()?;
        let is_proven = Loc::At(root.as_fd(), proof_path(self.proof).as_bytes()).stat().is_ok();
        ((stat.st_dev, stat.st_ino) == (self.device, self.inode) && is_proven).then_some(root)
    }

    /// Parses the text that `Display` writes; `None` if it is malformed or has another version's format.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let mut next = || words.next();
        let (boot, device, inode, proof) = (next()?, next()?, next()?, next()?);
        let place = Self {
            boot: boot.to_owned(),
            device: device.parse().ok()?,
            inode: inode.parse().ok()?,
            proof: proof.parse().ok()?,
        };
        next().is_none().then_some(place)
    }
}

impl std::fmt::Display for BrickPlace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { boot, device, inode, proof } = self;
        write!(f, "{boot} {device} {inode} {proof}")
    }
}

fn proof_path(proof: Gfid) -> String {
    format!(".glusterfs/mortar/here-{proof}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_known_by_more_than_its_path() {
        let root = std::env::temp_dir().join(format!("mortar-sys-place-{}", std::process::id()));
        let (brick, other) = (root.join("brick"), root.join("other"));
        for directory in [&brick, &other] {
            std::fs::create_dir_all(directory.join(".glusterfs/mortar")).expect("/tmp is writable");
        }
        let place = BrickPlace::prove(&brick).expect("it is there");
        let told = BrickPlace::parse(&place.to_string()).expect("it is well-formed");
        assert!(told == place && told.open(&brick).is_some());
        assert!(told.open(&other).is_none());
        assert!(BrickPlace { boot: "another".to_owned(), ..place.clone() }.open(&brick).is_none());
        assert!(BrickPlace { inode: place.inode + 1, ..place.clone() }.open(&brick).is_none());
        assert!(BrickPlace { proof: Gfid::ROOT, ..place.clone() }.open(&brick).is_none());
        assert!(BrickPlace::parse(&format!("{place} more")).is_none() && BrickPlace::parse("here").is_none());
        let _ = std::fs::remove_dir_all(root);
    }
}
