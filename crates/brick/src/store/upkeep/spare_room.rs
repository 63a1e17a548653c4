//! Room on the brick's disk for changes that a client has answered before sending them ([`keys::ANSWERED`]).
//!
//! Another writer may fill the disk before such a change arrives. So a file of the brick reserves blocks, and frees
//! them step by step when such a change meets ENOSPC. Until the file has its full size again, no client may answer
//! changes early, and ordinary changes that need space are refused. The file is removed when the brick starts, and made
//! again when a client asks whether it is the sole client.
//!
//! [`keys::ANSWERED`]: mortar_types::keys::ANSWERED
#![expect(clippy::disallowed_methods, reason = "the file is the brick's own")]

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mortar_sys::at::{self, OpenFlags};
use mortar_sys::{Result, file};
use mortar_types::keys::ANSWERED;
use mortar_types::{Dict, Errno};
use parking_lot::Mutex;
use rustix::fs::FallocateFlags;

const PATH: &[u8] = b".glusterfs/mortar/room";
/// The file's largest size. More than a client has answered early when the disk fills up, plus what it answers until it
/// learns of that.
const SIZE_MAX: u64 = 64 << 20;
/// The file takes at most 1/`SHARE` of the file system.
const SHARE: u64 = 32;
/// Bytes freed at a time. The writer that filled the disk may take them as well.
const STEP: u64 = 8 << 20;
/// Inodes that are reserved for the index: its three base files, and folders for the first directories.
const INODES: u8 = 8;
/// The pause between two attempts to bring the file back to its full size.
const PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct SpareRoom {
    root: Arc<OwnedFd>,
    state: Mutex<SpareRoomState>,
}

#[derive(Default)]
struct SpareRoomState {
    file: Option<OwnedFd>,
    /// The file's full size in bytes, 0 until it is first filled. `held` is its current size.
    wanted: u64,
    held: u64,
    /// The file system does not support fallocate, or reserves nothing by it, as ZFS.
    is_impossible: bool,
    has_inodes: bool,
    tried: Option<Instant>,
}

/// Whether the caller of a change has been told that it is done.
pub(crate) fn is_answered(xdata: Option<&Dict>) -> bool {
    xdata.is_some_and(|xdata| xdata.contains(ANSWERED))
}

/// The file's full size on a file system of `size` bytes.
fn wanted_of(size: u64) -> u64 {
    SIZE_MAX.min(size / SHARE)
}

fn spare_inodes() -> impl Iterator<Item = Vec<u8>> {
    (0..INODES).map(|number| [PATH, format!("-{number}").as_bytes()].concat())
}

impl SpareRoom {
    pub(crate) fn new(root: Arc<OwnedFd>) -> Self {
        Self { root, state: Mutex::default() }
    }

    /// Whether changes that are answered early will have room. Reserves the blocks now if any are missing.
    pub(crate) fn is_whole(&self) -> bool {
        let mut state = self.state.lock();
        let make =
            |path: Vec<u8>| at::open(self.root.as_fd(), &path, OpenFlags::WRONLY | OpenFlags::CREATE, 0o600).is_ok();
        state.has_inodes = state.has_inodes || spare_inodes().all(make);
        if state.is_impossible {
            // Free space must do. Other writers may take it at any time, hence twice as much.
            return file::statvfs(self.root.as_fd()).is_ok_and(|it| {
                it.bavail.saturating_mul(it.frsize) >= 2 * wanted_of(it.blocks.saturating_mul(it.frsize))
            });
        }
        state.file.is_some() && state.held == state.wanted || self.fill(&mut state)
    }

    /// Whether some of the blocks were freed and cannot be reserved again yet.
    pub(crate) fn is_in_use(&self) -> bool {
        let mut state = self.state.lock();
        state.held < state.wanted && !self.fill(&mut state)
    }

    /// Whether some of the blocks were freed and are not reserved again.
    pub(crate) fn has_given(&self) -> bool {
        let state = self.state.lock();
        state.held < state.wanted
    }

    /// Bytes that the file has not taken yet but will, on a file system of `size` bytes. They count as used, so that a
    /// brick looks as full before its first sole client as after it.
    pub(crate) fn room_to_take(&self, size: u64) -> u64 {
        let state = self.state.lock();
        if state.is_impossible || state.wanted > 0 { 0 } else { wanted_of(size) }
    }

    /// Frees some blocks for a change that has met ENOSPC. Returns false if none were left.
    pub(crate) fn give(&self) -> bool {
        let mut state = self.state.lock();
        let left = state.held.saturating_sub(STEP);
        let given =
            state.held > 0 && state.file.as_ref().is_some_and(|file| file::truncate(file.as_fd(), left).is_ok());
        if given {
            tracing::warn!(
                bytes_left = left,
                "the disk is full: changes that were answered before take the room set aside for them"
            );
            state.held = left;
            state.tried = Some(Instant::now());
        }
        given
    }

    /// Frees the reserved inodes. Returns false if none were left.
    pub(crate) fn give_inodes(&self) -> bool {
        let mut state = self.state.lock();
        state.has_inodes = false;
        spare_inodes().filter(|path| at::unlink(self.root.as_fd(), path).is_ok()).count() > 0
    }

    fn fill(&self, state: &mut SpareRoomState) -> bool {
        if state.tried.is_some_and(|tried| tried.elapsed() < PAUSE) {
            return false;
        }
        state.tried = Some(Instant::now());
        match self.try_fill(state) {
            Ok(filled) => filled,
            Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => {
                state.is_impossible = true;
                true
            }
            Err(errno) => {
                tracing::debug!(%errno, "no room is set aside");
                false
            }
        }
    }

    fn try_fill(&self, state: &mut SpareRoomState) -> Result<bool> {
        let figures = file::statvfs(self.root.as_fd())?;
        let bytes = |blocks: u64| blocks.saturating_mul(figures.frsize);
        let wanted = wanted_of(bytes(figures.blocks));
        if bytes(figures.bavail) < wanted - state.held.min(wanted) + STEP.min(wanted) {
            return Ok(false);
        }
        if state.file.is_none() {
            let flags = OpenFlags::RDWR | OpenFlags::CREATE;
            state.file = Some(at::open(self.root.as_fd(), PATH, flags, 0o600)?);
        }
        if let Some(file) = &state.file {
            file::fallocate(file.as_fd(), FallocateFlags::empty(), 0, wanted.max(1))?;
            if u64::try_from(mortar_sys::Loc::Fd(file.as_fd()).stat()?.st_blocks)
                .is_ok_and(|blocks| blocks * 512 < wanted / 2)
            {
                return Err(Errno::EOPNOTSUPP);
            }
        }
        (state.wanted, state.held) = (wanted, wanted);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_given_back_is_taken_again_when_there_is_room() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join(".glusterfs/mortar")).unwrap();
        let root: OwnedFd = std::fs::File::open(dir.path()).unwrap().into();
        let room = SpareRoom::new(Arc::new(root));
        assert!(!room.give(), "there is none yet");
        assert!(!room.is_in_use() && room.is_whole());
        let held = || {
            use std::os::unix::fs::MetadataExt;
            std::fs::metadata(dir.path().join(".glusterfs/mortar/room")).unwrap().blocks() * 512
        };
        let all = held();
        assert!(all >= STEP && room.give() && held() <= all - STEP);
        assert!(!room.is_whole() && room.is_in_use(), "the disk was full a moment ago");
        room.state.lock().tried = None;
        assert!(room.is_whole() && !room.is_in_use() && held() >= all);
        while room.give() {}
        assert_eq!(held(), 0);
    }
}
