//! The file of a host's key. All processes of the host share it, and any of them may rotate the key.

use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mortar_api::access::PublicKey;

use super::key::HostKey;
use super::lineage::LINKS_MAX;

/// For so long after its rotation, a key is taken to be the answer to a pool's demand for a new one.
const NEW_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("the key file {} cannot be used: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("{} holds no Ed25519 key in PEM, or a damaged lineage; restore the file, or remove it and let this host in again", .0.display())]
    Damaged(PathBuf),
}

impl HostKey {
    /// The name of the key's file in Mortar's data directory.
    pub const FILE: &str = "host.key";

    pub fn load(path: &Path) -> Result<Self, KeyError> {
        let bytes = std::fs::read(path).map_err(|error| KeyError::File { path: path.to_owned(), error })?;
        let key = Self::from_pem(&String::from_utf8_lossy(&bytes));
        let mut key = key.ok_or_else(|| KeyError::Damaged(path.to_owned()))?;
        key.path = Some(path.into());
        Ok(key)
    }

    /// Reads the file, or makes it. Processes that do so at the same moment get the same key.
    pub fn load_or_create(path: &Path) -> Result<Self, KeyError> {
        match Self::load(path) {
            Err(KeyError::File { error, .. }) if error.kind() == io::ErrorKind::NotFound => {}
            loaded => return loaded,
        }
        match Self::generate().write(path, |new| std::fs::hard_link(new, path)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                Err(KeyError::File { path: path.to_owned(), error })
            }
            _ => Self::load(path),
        }
    }

    /// The key that has replaced this one in its file, or else this one.
    pub fn newest(&self) -> Self {
        let text = self.path.as_deref().and_then(|path| std::fs::read_to_string(path).ok());
        let mut stored = text.filter(|text| text != self.pem()).and_then(|text| Self::from_pem(&text));
        if let Some(stored) = &mut stored {
            stored.path.clone_from(&self.path);
        }
        // A full lineage may have lost this key, in a process that has run for long.
        let follows = |stored: &Self| stored.keys().contains(&self.public()) || stored.keys().len() > LINKS_MAX;
        stored.filter(follows).unwrap_or_else(|| self.clone())
    }

    /// Whether the key's file was rotated just now.
    pub fn is_new(&self) -> bool {
        let age = self.path.as_ref().and_then(|path| path.metadata().ok()?.modified().ok()?.elapsed().ok());
        !self.lineage().is_empty() && age.is_some_and(|age| age < NEW_FOR)
    }

    /// Puts a successor into the key's file, if the file still has the key `due`. Returns the file's key.
    ///
    /// # Errors
    /// When there is no file or it cannot be replaced, or its mode lets nobody write: so an admin keeps a key.
    pub fn rotate(&self, due: PublicKey) -> Result<Self, KeyError> {
        let failed =
            |error| KeyError::File { path: self.path.as_deref().map_or_else(|| Self::FILE.into(), Into::into), error };
        let path = self.path.as_deref().ok_or_else(|| failed(io::ErrorKind::NotFound.into()))?;
        let folder = std::fs::File::open(path.parent().unwrap_or(path)).map_err(failed)?;
        folder.lock().map_err(failed)?;
        let stored = Self::load(path)?;
        if stored.public() == due {
            if path.metadata().map_err(failed)?.permissions().readonly() {
                return Err(failed(io::Error::other("it is read-only")));
            }
            stored.successor().write(path, |new| std::fs::rename(new, path)).map_err(failed)?;
        }
        Ok(self.newest())
    }

    /// Writes the key to a new file that only its owner can read. `publish` gives that file the name `path`.
    fn write(&self, path: &Path, publish: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        std::fs::create_dir_all(folder)?;
        let new = path.with_extension(uuid::Uuid::new_v4().to_string());
        let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        let written = file.write_all(self.pem().as_bytes()).and_then(|()| file.sync_all());
        let published = written.and_then(|()| publish(&new));
        // After a rename there is nothing to remove.
        let _ = std::fs::remove_file(&new);
        published.and_then(|()| std::fs::File::open(folder)?.sync_all())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn by_eight_threads(work: impl Fn() -> HostKey + Sync) -> HostKey {
        let keys: Vec<HostKey> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..8).map(|_| scope.spawn(&work)).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        assert!(keys.iter().all(|key| *key == keys[0]));
        keys[0].clone()
    }

    #[test]
    fn processes_that_start_or_rotate_together_get_one_private_key() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state/host.key");
        let is_alone_and_private = || {
            let mode = std::fs::metadata(&path).unwrap().permissions().mode();
            mode & 0o777 == 0o600 && std::fs::read_dir(dir.path().join("state")).unwrap().count() == 1
        };
        let first = by_eight_threads(|| HostKey::load_or_create(&path).unwrap());
        assert!(is_alone_and_private() && !first.is_new());
        let second = by_eight_threads(|| first.rotate(first.public()).unwrap());
        assert!(is_alone_and_private() && second.is_new());
        assert_eq!(first.newest().keys(), [second.public(), first.public()]);
    }

    #[test]
    fn a_process_follows_more_rotations_than_a_lineage_holds() {
        let dir = tempfile::tempdir().unwrap();
        let first = HostKey::load_or_create(&dir.path().join("host.key")).unwrap();
        let last = (0..=LINKS_MAX).fold(first.clone(), |key, _| key.rotate(key.public()).unwrap());
        assert!(!last.keys().contains(&first.public()));
        assert_eq!(first.newest(), last);
    }

    #[test]
    fn a_read_only_key_stays_and_an_unrelated_one_is_no_successor() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("host.key");
        let key = HostKey::load_or_create(&path).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o400)).unwrap();
        assert!(key.rotate(key.public()).unwrap_err().to_string().ends_with("it is read-only"));
        std::fs::remove_file(&path).unwrap();
        assert_ne!(HostKey::load_or_create(&path).unwrap(), key);
        assert_eq!(key.newest(), key);
    }

    #[test]
    fn a_key_with_other_line_ends_is_read_and_a_damaged_one_is_not_replaced() {
        let (dir, key) = (tempfile::tempdir().unwrap(), HostKey::generate().successor());
        let path = dir.path().join("host.key");
        std::fs::write(&path, key.pem().replace('\n', "\r\n")).unwrap();
        assert_eq!(HostKey::load_or_create(&path).unwrap().keys(), key.keys());
        for length in [50, key.pem().len() - 9] {
            std::fs::write(&path, &key.pem()[..length]).unwrap();
            assert!(matches!(HostKey::load_or_create(&path), Err(KeyError::Damaged(_))));
        }
    }
}
