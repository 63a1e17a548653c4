//! The folders and their records in one volume, below its directory `csi` (`docs/stored.md`).
//!
//! A folder exists for Kubernetes while both it and its record are there. Making one writes the record last, and
//! deleting one removes the record last. After a crash in between, the repeated call finishes the work.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, XattrFlags};

use crate::error::{Error, Result, cannot, if_there};
use crate::rules::ids::{FOLDERS, FolderId};
use crate::rules::record::{CLAIM_XATTR, Record};

const TOP: &str = "csi";
const RECORDS: &str = "csi/records";
const TRASH: &str = "csi/trash";
const LOCK: &str = "csi/lock";

/// A mounted volume, to read.
pub(super) struct Shelf {
    pub(super) volume: String,
    pub(super) root: PathBuf,
}

/// A volume that no other call changes, of this controller or of another.
pub(super) struct LockedShelf<'a> {
    shelf: &'a Shelf,
    _lock: File,
}

impl Shelf {
    pub(super) fn find(&self, id: &FolderId) -> Result<Option<Record>> {
        let Some(record) = self.record(id)? else { return Ok(None) };
        let folder = self.folder_path(id);
        Ok(if_there(fs::symlink_metadata(&folder)).map_err(cannot("look at", &folder))?.map(|_| record))
    }

    /// One record that cannot be understood is left out, so that it does not stop the work on all others.
    pub(super) fn all(&self) -> Result<Vec<(FolderId, Record)>> {
        let mut all = Vec::new();
        for path in entries(&self.root.join(FOLDERS))? {
            let Some(id) = path.file_name().and_then(|name| FolderId::new(&self.volume, name.to_str()?)) else {
                continue;
            };
            match self.record(&id) {
                Err(error @ Error::Record { .. }) => tracing::warn!(%error, "a folder is neither listed nor counted"),
                record => all.extend(record?.map(|record| (id, record))),
            }
        }
        Ok(all)
    }

    pub(super) fn lock(&self) -> Result<LockedShelf<'_>> {
        for directory in [TOP, FOLDERS, RECORDS, TRASH].map(|directory| self.root.join(directory)) {
            make_directory(&directory).map_err(cannot("make", &directory))?;
        }
        let path = self.root.join(LOCK);
        let lock = File::options().append(true).create(true).open(&path).map_err(cannot("open", &path))?;
        lock.lock().map_err(cannot("lock", &path))?;
        Ok(LockedShelf { shelf: self, _lock: lock })
    }

    /// Keeps other controllers from filling a folder, and makes sure that it has no record meanwhile.
    pub(super) fn lock_for_filling(&self, id: &FolderId) -> Result<File> {
        let (locked, path) = (self.lock()?, self.filling_path(id));
        let lock = File::options().append(true).create(true).open(&path).map_err(cannot("open", &path))?;
        match lock.try_lock() {
            Ok(()) if self.find(id)?.is_none() => locked.forget(id).map(|()| lock),
            Ok(()) | Err(TryLockError::WouldBlock) => Err(Error::Pending(id.to_string())),
            Err(TryLockError::Error(error)) => Err(cannot("lock", &path)(error)),
        }
    }

    /// Looks up every folder, which makes it on bricks that were added. A brick refuses the mounts of a folder that it
    /// lacks, so they cannot do this themselves. The names come from the records: a listing of the folders would bring
    /// their attributes along, and spare the lookups.
    pub(super) fn visit_folders(&self) -> Result<()> {
        for record in entries(&self.root.join(RECORDS))? {
            let folder = self.root.join(FOLDERS).join(record.file_stem().unwrap_or_default());
            if_there(fs::symlink_metadata(&folder)).map_err(cannot("look at", &folder))?;
        }
        Ok(())
    }

    /// Removes deleted folders, without following links. It needs no lock: nothing leaves the trash.
    pub(super) fn empty_trash(&self) -> Result<()> {
        let remove = |path: PathBuf| if_there(fs::remove_dir_all(&path)).map(drop).map_err(cannot("remove", &path));
        // A folder that resists must not keep the others.
        entries(&self.root.join(TRASH))?.into_iter().map(remove).fold(Ok(()), Result::and)
    }

    fn record(&self, id: &FolderId) -> Result<Option<Record>> {
        let path = self.record_path(id);
        let text = if_there(fs::read(&path)).map_err(cannot("read", &path))?;
        let record = text.map(|text| Record::decode(&text)).transpose();
        record.map_err(|why| Error::Record { path, why: why.to_string() })
    }

    fn folder_path(&self, id: &FolderId) -> PathBuf {
        self.root.join(FOLDERS).join(id.folder())
    }

    fn filling_path(&self, id: &FolderId) -> PathBuf {
        self.root.join(TOP).join(format!("{}.filling", id.folder()))
    }

    fn record_path(&self, id: &FolderId) -> PathBuf {
        self.root.join(RECORDS).join(format!("{}.json", id.folder()))
    }
}

impl LockedShelf<'_> {
    pub(super) fn make(&self, id: &FolderId, record: &Record) -> Result<()> {
        // The record of a half-deleted folder would make the new one exist before it is ready.
        self.forget(id)?;
        let (path, parameters) = (self.shelf.folder_path(id), &record.parameters);
        let prepare = || {
            make_directory(&path)?;
            let folder = open_directory(&path)?;
            fchown(&folder, Some(parameters.uid), Some(parameters.gid))?;
            folder.set_permissions(Permissions::from_mode(parameters.mode))
        };
        prepare().map_err(cannot("make", &path))?;
        self.store(id, record)
    }

    /// As [`Self::make`], for a folder that a copy has filled. It keeps the owner and mode of its source.
    pub(super) fn adopt(&self, id: &FolderId, record: &Record) -> Result<()> {
        let path = self.shelf.filling_path(id);
        self.store(id, record)?;
        if_there(fs::remove_file(&path)).map(drop).map_err(cannot("remove", &path))
    }

    /// Sets the size on the folder, and replaces the record in one step.
    pub(super) fn store(&self, id: &FolderId, record: &Record) -> Result<()> {
        let folder = self.shelf.folder_path(id);
        let mark = || {
            let folder = open_directory(&folder)?;
            rustix::fs::fsetxattr(&folder, CLAIM_XATTR, record.bytes.to_string().as_bytes(), XattrFlags::empty())?;
            folder.sync_all()
        };
        mark().map_err(cannot("write the size on", &folder))?;
        let (path, records) = (self.shelf.record_path(id), self.shelf.root.join(RECORDS));
        let write = || {
            let draft = records.join(".new");
            let mut file = File::create(&draft)?;
            file.write_all(&record.encode())?;
            file.sync_all()?;
            fs::rename(draft, &path)?;
            sync_parent(&path)
        };
        write().map_err(cannot("write", &path))
    }

    /// Moves a folder to the trash, which takes no longer for a million files than for one.
    pub(super) fn discard(&self, id: &FolderId) -> Result<()> {
        // A newer driver may know of more that belongs to the folder.
        self.shelf.record(id)?;
        let folder = self.shelf.folder_path(id);
        let discarded = self.shelf.root.join(TRASH).join(uuid::Uuid::new_v4().to_string());
        let rename = || {
            if if_there(fs::symlink_metadata(&folder))?.is_some() {
                fs::rename(&folder, &discarded)?;
            }
            sync_parent(&folder)
        };
        rename().map_err(cannot("delete", &folder))?;
        self.forget(id)
    }

    fn forget(&self, id: &FolderId) -> Result<()> {
        let path = self.shelf.record_path(id);
        let removed = if_there(fs::remove_file(&path));
        removed.and_then(|removed| removed.map_or(Ok(()), |()| sync_parent(&path))).map_err(cannot("remove", &path))
    }
}

/// For root alone: folders are often open to all, and other mounts of the volume must not be a way into them.
fn make_directory(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        made => made.and_then(|()| sync_parent(path)),
    }
}

fn open_directory(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?.into())
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| open_directory(parent)?.sync_all())
}

/// A directory that is not there has none.
fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let list = || if_there(fs::read_dir(directory))?.into_iter().flatten().map(|entry| Ok(entry?.path())).collect();
    let listed: io::Result<_> = list();
    listed.map_err(cannot("list", directory))
}
