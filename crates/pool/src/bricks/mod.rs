//! Directories that become bricks, on this node: checked, made, marked with the volume's id, and undone.
//!
//! | module | job |
//! |---|---|
//! | `path` | which directories may become bricks |
//! | `ages` | keeps a brick from serving contents that are older than what it has acknowledged |
//! | `contents` | reads a brick's files and marks before a command gives them up |
//! | `testimony` | asks the members which bricks of a replica set may be behind |
//! | `mark_empty_bricks` | makes the good bricks of a replica set accuse an empty one |
//! | `old_marks` | renames the changelogs that an earlier volume has left on a brick |

pub(crate) mod ages;
pub(crate) mod contents;
pub(crate) mod mark_empty_bricks;
pub(crate) mod old_marks;
pub(crate) mod path;
pub(crate) mod testimony;

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use mortar_api::{Error, ErrorKind};
use mortar_sys::brick_state::{self, Joining};
use mortar_types::{Gfid, keys};
use rustix::fs::{XattrFlags, lgetxattr, lremovexattr, lsetxattr};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use path::Candidate;

const VOLUME_ID: &str = "trusted.glusterfs.volume-id";
/// The file that [`mark_left`] makes.
const LEFT: &str = ".glusterfs/mortar-left";
/// The file that [`mark_role`] makes.
const ARBITER: &str = ".glusterfs/mortar-arbiter";

/// A directory that is, or will become, a brick.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BrickDirectory {
    pub host: String,
    pub path: String,
}

/// What [`make`] changed in a directory, so that [`undo`] can revert it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UndoRecord {
    /// The directory itself was made.
    pub made: bool,
    /// `.glusterfs` was made in it.
    pub made_store: bool,
    /// The volume-id that was replaced.
    pub volume_id: Option<Uuid>,
}

fn refused(message: String) -> Error {
    Error::new(ErrorKind::Invalid, message)
}

fn reason(error: &io::Error) -> &'static str {
    mortar_types::Errno::from_io(error).text()
}

fn candidate<'a>(place: &'a BrickDirectory, force: bool, data_dir: &'a Path) -> Candidate<'a> {
    Candidate { host: &place.host, path: Path::new(&place.path), force, workdir: Some(data_dir) }
}

fn in_words(refusal: &path::Refusal) -> Error {
    Error::new(ErrorKind::Invalid, refusal.to_string())
}

/// Whether the directory may become a brick. Makes nothing that stays.
///
/// # Errors
/// The reason, in GlusterFS's words.
pub(crate) fn check(place: &BrickDirectory, force: bool, data_dir: &Path) -> Result<(), Error> {
    let prepared = path::prepare(&candidate(place, force, data_dir)).map_err(|refusal| in_words(&refusal))?;
    if prepared.created {
        // Best effort: an empty directory that stays is harmless.
        let _ = std::fs::remove_dir(&place.path);
    }
    Ok(())
}

/// Whether the directory may join a replica set, which erases its contents. Only old copies of the volume's files may go.
///
/// # Errors
/// When it holds other files, or cannot be read.
pub(crate) fn check_before_joining(place: &BrickDirectory, volume_id: Uuid) -> Result<(), Error> {
    let BrickDirectory { host, path } = place;
    if volume_id_of(Path::new(path)) == Some(volume_id) {
        return Ok(());
    }
    match contents::any_file(Path::new(path)) {
        Ok(None) => Ok(()),
        Ok(Some(file)) => Err(refused(format!(
            "{host}:{path} holds files that are not this volume's, such as {path}{file}. A brick that joins a replica set is \
             erased. Choose another directory, or empty this one."
        ))),
        Err(error) => Err(refused(format!("Failed to look at {path}: {}", reason(&error)))),
    }
}

/// Notes on a brick that its replica set goes on without it.
pub(crate) fn mark_left(place: &BrickDirectory, volume_id: Uuid) -> Result<(), Error> {
    let path = Path::new(&place.path);
    if volume_id_of(path) != Some(volume_id) {
        return Ok(());
    }
    crate::paths::replace_file(&path.join(LEFT), b"")
        .map_err(|error| refused(format!("Failed to write {}. Reason : {}", place.path, reason(&error))))
}

/// Notes on a brick whether it serves as an arbiter. Nothing else tells its files from empty ones.
fn mark_role(brick: &Path, is_arbiter: bool) -> io::Result<()> {
    let mark = brick.join(ARBITER);
    match (is_arbiter, mark.try_exists()?) {
        (true, false) => crate::paths::replace_file(&mark, b""),
        (false, true) => std::fs::remove_file(mark),
        _ => Ok(()),
    }
}

/// Discards the directories and link files of a brick that has left the volume without its files. They would bring back
/// what was removed since. A brick that still has files keeps everything.
///
/// # Errors
/// When the brick cannot be read or changed. What was done can be repeated.
pub(crate) fn clear_if_emptied(place: &BrickDirectory, volume_id: Uuid) -> Result<(), Error> {
    let path = Path::new(&place.path);
    let clear = || -> io::Result<()> {
        if volume_id_of(path) != Some(volume_id) || contents::any_file(path)?.is_some() {
            return Ok(());
        }
        let to = path.join(OsStr::from_bytes(brick_state::DISCARDED)).join(Uuid::new_v4().to_string());
        std::fs::create_dir_all(store(&to))?;
        for entry in path.read_dir()?.chain(store(path).read_dir()?) {
            let entry = entry?.path();
            let inside = entry.strip_prefix(path).map_err(io::Error::other)?;
            let is_of_the_tree = |name: &Path| brick_state::is_of_the_tree(name.as_os_str().as_bytes());
            if entry.strip_prefix(store(path)).ok().is_none_or(is_of_the_tree) {
                std::fs::rename(&entry, to.join(inside))?;
            }
        }
        match lremovexattr(path, keys::XATTR_DHT) {
            Err(rustix::io::Errno::NODATA) => Ok(()),
            removed => Ok(removed?),
        }
    };
    clear().map_err(|error| refused(format!("Failed to clear {}. Reason : {}", place.path, reason(&error))))
}

/// Makes the directory a brick of the volume.
///
/// # Errors
/// The reason, in GlusterFS's words; what was made is undone.
pub(crate) fn make(
    place: &BrickDirectory,
    volume_id: Uuid,
    force: bool,
    joining: bool,
    data_dir: &Path,
) -> Result<UndoRecord, Error> {
    let path = Path::new(&place.path);
    let candidate = candidate(place, force, data_dir);
    let prepared = path::prepare(&candidate).map_err(|refusal| in_words(&refusal))?;
    let before =
        UndoRecord { made: prepared.created, made_store: !store(path).exists(), volume_id: volume_id_of(path) };
    let claimed = path::claim(&candidate, Gfid(volume_id.into_bytes())).map_err(|refusal| in_words(&refusal));
    // The volume id must be on disk before the volume exists: a brick that lost it could not be started.
    let synced = claimed.and_then(|()| {
        let synced = begin_state(path, joining).and_then(|()| std::fs::File::open(path)?.sync_all());
        synced.map_err(|error| refused(format!("Failed to write {}. Reason : {}", place.path, reason(&error))))
    });
    if let Err(error) = synced {
        undo(place, volume_id, &before);
        return Err(error);
    }
    Ok(before)
}

/// Removes the records of an earlier use of the directory, and sets or clears the joining mark.
fn begin_state(path: &Path, joining: bool) -> io::Result<()> {
    for record in [brick_state::age_file(path), path.join(LEFT)] {
        match std::fs::remove_file(record) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    let begun = match joining {
        true => brick_state::mark_joining(path, Joining::Added),
        false => brick_state::unmark_joining(path),
    };
    begun.map_err(|errno| io::Error::from_raw_os_error(errno.0))
}

fn store(path: &Path) -> PathBuf {
    path.join(".glusterfs")
}

/// The volume that a directory is a brick of.
pub(crate) fn volume_id_of(path: &Path) -> Option<Uuid> {
    let mut value = [0_u8; 16];
    let length = lgetxattr(path, VOLUME_ID, &mut value).ok()?;
    (length == value.len()).then(|| Uuid::from_bytes(value))
}

/// Reverts [`make`]. Keeps directories that are not empty, and a volume id that has been replaced since.
pub(crate) fn undo(place: &BrickDirectory, volume_id: Uuid, before: &UndoRecord) {
    let path = Path::new(&place.path);
    if volume_id_of(path) == Some(volume_id) {
        let restored = match before.volume_id {
            Some(previous) => lsetxattr(path, VOLUME_ID, previous.as_bytes(), XattrFlags::empty()),
            None => lremovexattr(path, VOLUME_ID),
        };
        if let Err(error) = restored {
            tracing::warn!(path = %path.display(), %error, "the brick's volume-id could not be taken back");
        }
    }
    // The brick was never started, so its contents are unchanged and the joining mark can be removed.
    if let Err(errno) = brick_state::unmark_joining(path) {
        tracing::warn!(path = %path.display(), %errno, "a mark is left on the brick: if it were started, its contents would be set aside");
    }
    if before.made_store {
        // Not removed when something is in it.
        let _ = std::fs::remove_dir(store(path));
    }
    if before.made {
        let _ = std::fs::remove_dir(path);
    }
}

/// Whether a brick can be started.
///
/// # Errors
/// The reason, in GlusterFS's words (`glusterd_op_stage_start_volume`).
pub(crate) fn check_before_start(place: &BrickDirectory, volume: &str, volume_id: Uuid) -> Result<(), Error> {
    let path = Path::new(&place.path);
    if let Err(error) = std::fs::symlink_metadata(path) {
        return Err(refused(format!(
            "Failed to find brick directory {} for volume {volume}. Reason : {}",
            place.path,
            reason(&error)
        )));
    }
    match volume_id_of(path) {
        Some(found) if found == volume_id => Ok(()),
        Some(found) => Err(refused(format!(
            "Volume id mismatch for brick {}:{}. Expected volume id {volume_id}, volume id {found} found",
            place.host, place.path
        ))),
        None => Err(refused(format!(
            "Failed to get extended attribute {VOLUME_ID} for brick dir {}. Reason : No data available",
            place.path
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use uuid::Uuid;

    use super::{BrickDirectory, check, check_before_start, make, undo, volume_id_of};

    const NOWHERE: &str = "/nonexistent-data";

    fn place(path: &Path) -> BrickDirectory {
        BrickDirectory { host: "node1".to_owned(), path: path.display().to_string() }
    }

    #[test]
    fn a_check_leaves_nothing_behind() {
        let dir = tempfile::tempdir_in("/var/tmp").expect("a directory");
        let brick = place(&dir.path().join("one"));
        assert!(check(&brick, true, Path::new(NOWHERE)).is_ok());
        assert!(!Path::new(&brick.path).exists());
        let text = check(&brick, true, dir.path()).expect_err("is in the working directory").message;
        assert!(text.contains("is within the working directory"), "{text}");
    }

    #[test]
    fn a_brick_is_made_and_unmade() {
        let dir = tempfile::tempdir_in("/var/tmp").expect("a directory");
        let brick = place(&dir.path().join("one"));
        let id = Uuid::new_v4();
        let before = make(&brick, id, true, false, Path::new(NOWHERE)).expect("makes");
        assert_eq!(volume_id_of(Path::new(&brick.path)), Some(id));
        assert!(check_before_start(&brick, "one", id).is_ok());
        undo(&brick, id, &before);
        assert!(!Path::new(&brick.path).exists());
    }

    #[test]
    fn undo_restores_an_older_volume_id_and_keeps_data() {
        let dir = tempfile::tempdir_in("/var/tmp").expect("a directory");
        let brick = place(&dir.path().join("one"));
        let (older, newer) = (Uuid::new_v4(), Uuid::new_v4());
        make(&brick, older, true, false, Path::new(NOWHERE)).expect("makes");
        std::fs::write(Path::new(&brick.path).join("file"), "data").expect("writes");
        let before = make(&brick, newer, true, false, Path::new(NOWHERE)).expect("makes");
        undo(&brick, newer, &before);
        assert_eq!(volume_id_of(Path::new(&brick.path)), Some(older));
        assert!(Path::new(&brick.path).join("file").exists());
    }

    #[test]
    fn what_is_wrong_with_a_brick_before_start() {
        let dir = tempfile::tempdir_in("/var/tmp").expect("a directory");
        let brick = place(&dir.path().join("one"));
        let id = Uuid::new_v4();
        let text = |brick: &BrickDirectory| check_before_start(brick, "one", id).expect_err("is refused").message;
        assert_eq!(
            text(&brick),
            format!("Failed to find brick directory {} for volume one. Reason : No such file or directory", brick.path)
        );
        std::fs::create_dir(&brick.path).expect("makes");
        assert!(text(&brick).starts_with("Failed to get extended attribute trusted.glusterfs.volume-id"));
        make(&brick, Uuid::new_v4(), true, false, Path::new(NOWHERE)).expect("makes");
        assert!(text(&brick).starts_with("Volume id mismatch for brick node1:"));
    }

    #[test]
    fn files_and_missing_parents_are_refused() {
        let dir = tempfile::tempdir_in("/var/tmp").expect("a directory");
        let file = dir.path().join("file");
        std::fs::write(&file, "").expect("writes");
        let text = check(&place(&file), true, Path::new(NOWHERE)).expect_err("is refused").message;
        assert!(text.ends_with("which is already present, is not a directory"), "{text}");
        let text = check(&place(&dir.path().join("a/b")), true, Path::new(NOWHERE)).expect_err("is refused").message;
        assert!(text.contains("Reason : No such file or directory"), "{text}");
    }
}
