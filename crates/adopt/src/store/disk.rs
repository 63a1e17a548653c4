//! Reads GlusterFS's files, and makes edits to them.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use super::{Edit, Files, Settings};
use crate::Error;

/// The files whose text matters; `*` stands for any name.
const READ: [&str; 8] = [
    Settings::NAME,
    "glusterd.info",
    "glusterd.upgrade",
    "options",
    "peers/*",
    "vols/*/info",
    "vols/*/node_state.info",
    "vols/*/bricks/*",
];
/// The files of which it only matters that they are there.
const LISTED: [&str; 4] = ["secure-access", "snaps/*/info", "groups/*", "hooks/1/*/*/*"];
/// A file or folder on its way in or out. It is outside of the folders that GlusterFS lists.
const IN_TRANSIT: &str = "mortar-in-transit";

/// This host's settings; none if GlusterFS's package has been purged.
///
/// # Errors
/// When the file cannot be read.
pub(crate) fn settings() -> Result<Settings, Error> {
    settings_at(Path::new(Settings::PATH))
}

/// rpm renames a changed file when it removes the package.
fn settings_at(path: &Path) -> Result<Settings, Error> {
    for path in [path, &path.with_extension("vol.rpmsave")] {
        match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            read => return Ok(Settings::parse(&String::from_utf8_lossy(&read.map_err(Error::at(path))?))),
        }
    }
    Ok(Settings::default())
}

/// The files below `dir`; none if it is missing.
///
/// # Errors
/// When a file cannot be read, or is no text.
pub fn read(dir: &Path) -> Result<Files, Error> {
    let mut files = Files::new();
    for pattern in READ {
        for path in matching(dir, pattern)? {
            let file = dir.join(&path);
            files.insert(path, fs::read_to_string(&file).map_err(Error::at(&file))?);
        }
    }
    for pattern in LISTED {
        files.extend(matching(dir, pattern)?.into_iter().map(|path| (path, String::new())));
    }
    Ok(files)
}

/// Makes the edits. Each one is made as a whole or not at all, and is on disk before the next begins.
///
/// # Errors
/// When one cannot be made.
pub fn edit(dir: &Path, edits: &[Edit]) -> Result<(), Error> {
    let transit = dir.join(IN_TRANSIT);
    for edit in edits {
        let target = match edit {
            Edit::Write(path, _) | Edit::Remove(path) => dir.join(path),
            Edit::RemoveVolume(name) => dir.join("vols").join(name),
        };
        let made = remove(&transit).and_then(|()| match edit {
            Edit::Write(_, text) => write(&target, &transit, text),
            Edit::Remove(_) => remove(&target),
            Edit::RemoveVolume(_) => fs::rename(&target, &transit).and_then(|()| remove(&transit)),
        });
        made.and_then(|()| sync_folders(dir, &target)).map_err(Error::at(&target))?;
    }
    Ok(())
}

/// Moves the admin's hooks and groups from Mortar's folder `from` to GlusterFS's `dir`. Returns the paths of those that
/// stay because `dir` has another file of that name.
///
/// # Errors
/// When a file cannot be copied or removed.
pub(crate) fn move_admins_files(from: &Path, dir: &Path) -> Result<Vec<String>, Error> {
    let (mut staying, transit) = (Vec::new(), dir.join(IN_TRANSIT));
    for path in [matching(from, "groups/*")?, matching(from, "hooks/1/*/*/*")?].concat() {
        let (source, target) = (from.join(&path), dir.join(&path));
        if target.exists() && fs::read(&target).ok() != fs::read(&source).ok() {
            staying.push(path);
            continue;
        }
        let moved = || {
            remove(&transit)?;
            fs::create_dir_all(target.parent().unwrap_or(dir))?;
            fs::copy(&source, &transit)?;
            File::open(&transit)?.sync_all()?;
            fs::rename(&transit, &target)?;
            sync_folders(dir, &target)?;
            fs::remove_file(&source)
        };
        moved().map_err(Error::at(&source))?;
    }
    Ok(staying)
}

/// The paths of the files below `dir` that fit the pattern, without those that GlusterFS was about to rename.
fn matching(dir: &Path, pattern: &str) -> Result<Vec<String>, Error> {
    let mut paths = vec![String::new()];
    for part in pattern.split('/') {
        let mut longer = Vec::new();
        for path in paths {
            let names = if part == "*" { names(&dir.join(&path))? } else { vec![part.to_owned()] };
            longer
                .extend(names.iter().map(|name| if path.is_empty() { name.clone() } else { format!("{path}/{name}") }));
        }
        paths = longer;
    }
    paths.retain(|path| !path.ends_with(".tmp") && dir.join(path).is_file());
    Ok(paths)
}

fn names(folder: &Path) -> Result<Vec<String>, Error> {
    match fs::read_dir(folder) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        entries => entries
            .and_then(|entries| entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect())
            .map_err(Error::at(folder)),
    }
}

/// The files hold the volumes' passwords, so they are root's alone.
fn write(target: &Path, transit: &Path, text: &str) -> io::Result<()> {
    target.parent().map_or(Ok(()), fs::create_dir_all)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(transit)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(transit, target)
}

fn remove(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Syncs the folders from that of `target` up to `dir`: any of them may be new.
fn sync_folders(dir: &Path, target: &Path) -> io::Result<()> {
    let folders = target.ancestors().skip(1).take_while(|folder| folder.starts_with(dir));
    folders.filter(|folder| folder.exists()).try_for_each(|folder| File::open(folder)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_that_rpm_has_saved_count_unless_there_are_newer_ones() {
        let dir = tempfile::tempdir().unwrap();
        for (name, folder) in [("glusterd.vol.rpmsave", "/saved"), ("glusterd.vol", "/newer")] {
            fs::write(dir.path().join(name), format!("option working-directory {folder}\n")).unwrap();
            assert_eq!(settings_at(&dir.path().join("glusterd.vol")).unwrap().dir(), Path::new(folder));
        }
    }
}
