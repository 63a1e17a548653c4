//! Reads what a brick's directory holds, whether or not its process runs ([`mortar_logic::pool::contents`]).

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use mortar_logic::distribute::layout::Part;
use mortar_logic::distribute::linkto;
use mortar_logic::pool::age::Record;
use mortar_logic::pool::contents::{EarlierUse, Testimony};
use mortar_sys::brick_state;
use mortar_types::keys;
use rustix::fs::{OFlags, lgetxattr};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use super::old_marks::{Marked, indexed};
use super::volume_id_of;

const HIDDEN: &str = ".glusterfs";
/// How long an index is read.
pub(crate) const INDEX_TIME_MAX: Duration = Duration::from_secs(5);
/// How many files show the earlier use of a directory.
const SAMPLE_FILES: usize = 1000;

/// Reads the brick's index until it has found a mark against each of `suspects`.
pub(crate) fn testimony(brick: &Path, suspects: &[String]) -> io::Result<Testimony> {
    let is_being_filled = !brick_state::is_whole(brick);
    let doubts = if is_being_filled { brick_state::doubts(brick)? } else { Vec::new() };
    let mut found = Testimony { is_being_filled, doubts, ages: ages(brick), ..Testimony::default() };
    let begun = Instant::now();
    for inode in indexed(brick)? {
        if found.accused.len() == suspects.len() {
            break;
        }
        if begun.elapsed() > INDEX_TIME_MAX {
            found.is_partial = true;
            break;
        }
        // What a failing disk still shows must count.
        let Ok(inode) = inode else { continue };
        for id in inode.marks().unwrap_or_default().into_keys() {
            if suspects.contains(&id) && !found.accused.contains_key(&id) {
                let path = inode.path(brick);
                if !path.as_deref().is_some_and(is_private) {
                    found.accused.insert(id, path.as_deref().map(shown));
                }
            }
        }
    }
    Ok(found)
}

/// The ages as the brick's next start would find them. A backup may lack the record, which makes the brick's age 0.
fn ages(brick: &Path) -> Option<Record> {
    let (volume, text) = (volume_id_of(brick)?, unless_gone(std::fs::read(brick_state::age_file(brick))).ok()?);
    let stored = text.and_then(|text| serde_json::from_slice::<Record>(&text).ok());
    Some(stored.filter(|record| record.volume == volume).unwrap_or_else(|| Record::new(volume, "")))
}

/// The path of a file on the brick, if it has any. Link files and directories do not count.
pub(crate) fn any_file(brick: &Path) -> io::Result<Option<String>> {
    if let Some((path, _)) = files(brick, 1)?.first() {
        return Ok(Some(shown(path)));
    }
    // A walk misses directories that clients rename meanwhile. Handles do not move.
    let folders = |dir: &Path| -> io::Result<Vec<PathBuf>> {
        Ok(entries(dir)?.into_iter().filter(|path| path.file_name().is_some_and(|name| name.len() == 2)).collect())
    };
    for outer in folders(&brick.join(HIDDEN))? {
        for inner in folders(&outer)? {
            for handle in entries(&inner)? {
                let Some(stat) = unless_gone(handle.symlink_metadata())? else { continue };
                if stat.nlink() > 1
                    && !is_link_file(&handle, &stat)
                    && let Some(path) = Marked::at(handle).and_then(|inode| inode.path(brick))
                    && !is_private(&path)
                {
                    return Ok(Some(shown(&path)));
                }
            }
        }
    }
    Ok(None)
}

/// What a directory that is to become a brick shows of its past. One that does not exist shows nothing.
pub(crate) fn earlier_use(brick: &Path) -> io::Result<EarlierUse> {
    let sample = files(brick, SAMPLE_FILES)?;
    let mut pieces = unless_gone(brick.join(".shard").read_dir())?.into_iter().flatten().flatten();
    let gfid_of = |path: &Path| {
        let mut gfid = [0; 16];
        lgetxattr(brick.join(path), keys::XATTR_GFID, &mut gfid).ok().map(|_| Uuid::from_bytes(gfid))
    };
    let volume = volume_id_of(brick);
    let listing = sample.iter().fold(Sha256::new(), |hash, (path, stat)| {
        hash.chain_update(path.as_os_str().as_bytes()).chain_update(stat.len().to_be_bytes())
    });
    Ok(EarlierUse {
        listing: (!sample.is_empty()).then(|| listing.finalize().into()),
        volume,
        gfids: sample.iter().filter_map(|(path, _)| gfid_of(path)).collect(),
        range: range(brick),
        has_files: !sample.is_empty(),
        has_contents: sample.iter().any(|(_, stat)| stat.is_file() && stat.len() > 0),
        has_pending_heals: volume.is_some() && indexed(brick)?.next().is_some(),
        has_left: volume.is_some() && brick.join(super::LEFT).exists(),
        ages: ages(brick),
        was_arbiter: volume.is_some() && brick.join(super::ARBITER).exists(),
        // A thin image may have no piece but its first.
        is_sharded: pieces.any(|piece| piece.file_name() != ".remove_me")
            || sample.iter().any(|(path, _)| has_xattr(&brick.join(path), keys::XATTR_SHARD_BLOCK_SIZE)),
    })
}

/// The range of hashes of a brick's root. The only set of a volume may have no layout.
fn range(brick: &Path) -> Option<(u32, u32)> {
    let mut value = [0; Part::BYTES];
    match lgetxattr(brick, keys::XATTR_DHT, &mut value) {
        Err(rustix::io::Errno::NODATA) => Some((0, u32::MAX)),
        length => Part::decode(&value[..length.ok()?]).filter(|it| !it.is_empty()).map(|it| (it.start, it.stop)),
    }
}

/// Up to `count` files, with paths from the brick's root. Equal bricks give the same ones.
fn files(brick: &Path, count: usize) -> io::Result<Vec<(PathBuf, Metadata)>> {
    let (mut found, mut waiting) = (Vec::new(), children(brick, Path::new(""))?);
    while found.len() < count
        && let Some(Child { inside, path, .. }) = &waiting.pop()
    {
        let Some(stat) = unless_gone(path.symlink_metadata())?.filter(|_| !is_private(inside)) else { continue };
        if stat.is_dir() {
            waiting.extend(children(path, inside)?);
        } else if !is_link_file(path, &stat) {
            found.push((inside.clone(), stat));
        }
    }
    Ok(found)
}

/// An entry that is reached through its open directory, because its path on the brick may be too long for Linux.
struct Child {
    /// From the brick's root.
    inside: PathBuf,
    path: PathBuf,
    _dir: Rc<File>,
}

fn children(dir: &Path, inside: &Path) -> io::Result<Vec<Child>> {
    let opened = File::options().read(true).custom_flags(OFlags::DIRECTORY.bits().cast_signed()).open(dir);
    let Some(dir) = unless_gone(opened)?.map(Rc::new) else { return Ok(Vec::new()) };
    let link = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()));
    // Without /proc the directory must not seem empty.
    link.symlink_metadata()?;
    let paths = entries(&link)?;
    let child = |path: PathBuf| Some(Child { inside: inside.join(path.file_name()?), path, _dir: Rc::clone(&dir) });
    Ok(paths.into_iter().filter_map(child).collect())
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let listed = dir.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = unless_gone(listed)?.unwrap_or_default();
    paths.sort_unstable();
    Ok(paths)
}

fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

/// Whether a path from the brick's root leads to something that clients never see.
fn is_private(path: &Path) -> bool {
    path.starts_with(HIDDEN) || path.as_os_str().as_bytes().starts_with(keys::PARKING_PREFIX.as_bytes())
}

/// An empty file of a link file's mode counts as one: it may not have its xattr yet, or be gone by now.
fn is_link_file(path: &Path, stat: &Metadata) -> bool {
    stat.is_file()
        && stat.mode() & 0o7777 == linkto::MODE
        && (stat.len() == 0 || has_xattr(path, keys::XATTR_DHT_LINKTO))
}

fn has_xattr(path: &Path, name: &str) -> bool {
    lgetxattr(path, name, &mut [0_u8; 0]).is_ok()
}

fn shown(path: &Path) -> String {
    format!("/{}", mortar_logic::terminal_text::visible(&path.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_found_at_the_end_of_a_path_that_is_too_long_for_linux() {
        let brick = tempfile::tempdir().unwrap();
        let (top, above, long) = (brick.path().join("top"), brick.path().join("above"), "x".repeat(250));
        std::fs::create_dir(&top).unwrap();
        std::fs::write(top.join("mail"), "text").unwrap();
        for _ in 0..20 {
            std::fs::create_dir(&above).unwrap();
            std::fs::rename(&top, above.join(&long)).unwrap();
            std::fs::rename(&above, &top).unwrap();
        }
        assert_eq!(any_file(brick.path()).unwrap(), Some(format!("/top/{}mail", format!("{long}/").repeat(20))));
    }
}
