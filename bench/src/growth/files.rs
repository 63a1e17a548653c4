//! The files of the measurement: empty ones, in numbered folders below the working directory.

use std::fs::{self, File};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use anyhow::Result;
use rustix::fs::{XattrFlags, fsetxattr, getxattr};
use uuid::Uuid;
use xxhash_rust::xxh64::xxh64;

use super::LOOKED_UP_MAX;
use crate::system::BRICK;

const GFID: &str = "trusted.gfid";
const TIMES: &str = "trusted.glusterfs.mdata";

fn path_of(number: usize, per_folder: usize) -> PathBuf {
    PathBuf::from(format!("{}/file{number}", number / per_folder))
}

/// Makes empty files in numbered folders of the working directory, and waits until the bricks have them.
pub(crate) fn make_empty(files: usize, per_folder: NonZeroUsize) -> Result<()> {
    for number in 0..files {
        if number % per_folder == 0 {
            fs::create_dir((number / per_folder).to_string())?;
        }
        File::create_new(path_of(number, per_folder.get()))?;
    }
    Ok(File::open(((files - 1) / per_folder).to_string())?.sync_all()?)
}

/// Looks at files of [`make_empty`], in an order that no cache can foresee.
pub(crate) fn look_up(files: usize, per_folder: NonZeroUsize) -> Result<()> {
    const PRIME: usize = 15_485_863;
    for number in 0..files.min(LOOKED_UP_MAX) {
        fs::symlink_metadata(path_of(number * PRIME % files, per_folder.get()))?;
    }
    Ok(())
}

/// Stores the files of [`make_empty`] on a brick that has their folders already, as the brick itself would. Each file
/// gets the same gfid and times on every brick.
pub(crate) fn make_on_brick(files: usize, per_folder: NonZeroUsize) -> Result<()> {
    let (brick, mut room) = (Path::new(BRICK), [0; 64]);
    for first in (0..files).step_by(per_folder.get()) {
        let folder = (first / per_folder).to_string();
        let len = getxattr(&folder, GFID, &mut room[..])?;
        let parent = Uuid::from_slice(&room[..len])?;
        let len = getxattr(&folder, TIMES, &mut room[..])?;
        for number in first..files.min(first + per_folder.get()) {
            let path = path_of(number, per_folder.get());
            let [high, low] = [1, 2].map(|seed| xxh64(&number.to_be_bytes(), seed));
            let (gfid, place) = (Uuid::from_u64_pair(high, low), format!("{parent}/file{number}"));
            let place_key = format!("trusted.gfid2path.{:016x}", xxh64(place.as_bytes(), 0));
            let file = File::create_new(&path)?;
            for (key, value) in [(GFID, &gfid.as_bytes()[..]), (&place_key, place.as_bytes()), (TIMES, &room[..len])] {
                fsetxattr(&file, key, value, XattrFlags::CREATE)?;
            }
            let [outer, inner, ..] = gfid.as_bytes();
            let handles = brick.join(format!(".glusterfs/{outer:02x}/{inner:02x}"));
            let link = || fs::hard_link(&path, handles.join(gfid.to_string()));
            link().or_else(|_| fs::create_dir_all(&handles).and_then(|()| link()))?;
        }
    }
    Ok(rustix::fs::syncfs(File::open(brick)?)?)
}
