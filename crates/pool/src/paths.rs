//! Where the daemon keeps what.

use std::io;
use std::path::{Path, PathBuf};

use crate::volgen::{brick_volfile_id, dashed};

/// The default directory for the daemon's persistent data.
pub(crate) const DATA_DIR: &str = "/var/lib/mortar";
/// GlusterFS's data directory, on a node that ran GlusterFS before.
const GLUSTERFS_DIR: &str = "/var/lib/glusterd";

/// The daemon's three directories and the files in them.
#[derive(Debug, Clone)]
pub(crate) struct Paths {
    /// Kept: identity, log, volfiles.
    pub data: PathBuf,
    /// Gone after a reboot: sockets, pid files.
    pub run: PathBuf,
    pub log: PathBuf,
}

impl Paths {
    /// Makes the directories, and removes other users' access to those files and directories that hold secrets, even to
    /// existing ones.
    ///
    /// # Errors
    /// When one cannot be made.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        for dir in [&self.data, &self.run, &self.log] {
            std::fs::create_dir_all(dir)?;
        }
        // Volfiles and the pool's configuration hold the volumes' passwords, the identity holds the pool's key.
        let volfiles = self.data.join("vols");
        for dir in [&volfiles, &self.run.join("vols"), &self.log.join("bricks")] {
            std::fs::create_dir_all(dir)?;
        }
        for secret in [volfiles, self.identity(), self.host_key(), self.database()] {
            make_private(&secret)?;
        }
        Ok(())
    }

    /// Where the admin's own hooks and groups of options are. GlusterFS's folder counts for the machine's own daemon, not for one
    /// of several beside each other (quickstart, tests).
    pub(crate) fn admins_dirs(&self) -> impl Iterator<Item = &Path> {
        let is_usual = self.data == Path::new(DATA_DIR);
        std::iter::once(self.data.as_path()).chain(is_usual.then_some(Path::new(GLUSTERFS_DIR)))
    }

    pub(crate) fn identity(&self) -> PathBuf {
        self.data.join("node.json")
    }

    pub(crate) fn vouchers(&self) -> PathBuf {
        self.data.join("vouchers.json")
    }

    pub(crate) fn host_key(&self) -> PathBuf {
        self.data.join(mortar_rpc::tls::HostKey::FILE)
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.data.join("pool.redb")
    }

    /// Which port each brick had last.
    pub(crate) fn ports(&self) -> PathBuf {
        self.data.join("ports.json")
    }

    /// The pool that this node was in when it was given back to GlusterFS.
    pub(crate) fn released(&self) -> PathBuf {
        self.data.join("released")
    }

    pub(crate) fn api_socket(&self) -> PathBuf {
        self.run.join(mortar_api::SOCKET_NAME)
    }

    pub(crate) fn volume_dir(&self, volume: &str) -> PathBuf {
        self.data.join("vols").join(volume)
    }

    pub(crate) fn brick_volfile(&self, volume: &str, host: &str, path: &str) -> PathBuf {
        self.volume_dir(volume).join(format!("{}.vol", brick_volfile_id(volume, host, path)))
    }

    pub(crate) fn brick_pid_file(&self, volume: &str, host: &str, path: &str) -> PathBuf {
        self.run.join("vols").join(volume).join(format!("{host}-{}.pid", dashed(path)))
    }

    /// Socket paths are limited to 107 bytes, so the brick is in it as a short hash.
    pub(crate) fn brick_control(&self, volume: &str, path: &str) -> PathBuf {
        self.run.join(format!("brick-{:016x}.ctl", short_hash(&format!("{volume}\0{path}"))))
    }

    pub(crate) fn brick_log(&self, path: &str) -> PathBuf {
        self.log.join("bricks").join(format!("{}.log", dashed(path)))
    }

    /// The checkpoint from which this node's part of the volume's rebalance resumes after a restart.
    pub(crate) fn rebalance_checkpoint(&self, volume: &str) -> PathBuf {
        self.volume_dir(volume).join("rebalance.checkpoint")
    }

    /// The last reported progress of this node's part of the volume's rebalance.
    pub(crate) fn rebalance_progress(&self, volume: &str) -> PathBuf {
        self.volume_dir(volume).join("rebalance.json")
    }

    pub(crate) fn rebalance_pid_file(&self, volume: &str) -> PathBuf {
        self.run.join("vols").join(volume).join("rebalance.pid")
    }

    pub(crate) fn rebalance_control(&self, volume: &str) -> PathBuf {
        self.run.join(format!("rebalance-{:016x}.ctl", short_hash(volume)))
    }

    pub(crate) fn rebalance_log(&self, volume: &str) -> PathBuf {
        self.log.join(format!("{volume}-rebalance.log"))
    }

    pub(crate) fn heald_control(&self) -> PathBuf {
        self.run.join("heald.ctl")
    }

    pub(crate) fn heald_pid_file(&self) -> PathBuf {
        self.run.join("heald.pid")
    }

    pub(crate) fn heald_log(&self) -> PathBuf {
        self.log.join("heald.log")
    }
}

/// FNV-1a: stable over releases, which file names must be.
fn short_hash(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Removes all permissions of group and others from a file or directory. Does nothing if it does not exist.
///
/// # Errors
/// When it belongs to another user.
fn make_private(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    const OTHERS: u32 = 0o077;

    let mode = match std::fs::metadata(path) {
        Ok(metadata) => metadata.permissions().mode(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if mode & OTHERS == 0 {
        return Ok(());
    }
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode & !OTHERS & 0o7777))
}

/// Opens a file for reading and writing that only its owner may read, and makes it when it is missing.
///
/// # Errors
/// When it cannot be opened.
pub(crate) fn open_private(path: &Path) -> io::Result<std::fs::File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let file =
        std::fs::OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
    make_private(path)?;
    Ok(file)
}

/// Replaces a file so that a crash leaves the old or the new content, readable by root only.
///
/// # Errors
/// When the directory cannot be written.
pub(crate) fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;

    let dir = path.parent().ok_or_else(|| io::Error::other("a file has a directory"))?;
    let temporary = path.with_extension("tmp");
    let mut file = std::fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(&temporary, path)?;
    std::fs::File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::{Paths, replace_file};

    #[test]
    fn files_are_replaced_whole_and_private() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("x.json");
        replace_file(&file, b"one").expect("writes");
        replace_file(&file, b"two").expect("writes");
        assert_eq!(std::fs::read(&file).expect("reads"), b"two");
        assert_eq!(std::fs::metadata(&file).expect("is there").permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn secrets_of_an_earlier_version_are_taken_from_other_users() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name: &str| dir.path().join(name);
        let paths = Paths { data: at("data"), run: at("run"), log: at("log") };
        std::fs::create_dir_all(at("data/vols/imap0")).expect("makes");
        for file in [paths.identity(), paths.database()] {
            std::fs::write(&file, "").expect("writes");
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).expect("changes");
        }
        paths.prepare().expect("prepares");
        let mode = |path: &std::path::Path| std::fs::metadata(path).expect("is there").permissions().mode() & 0o777;
        assert_eq!([mode(&paths.identity()), mode(&paths.database()), mode(&at("data/vols"))], [0o600, 0o600, 0o700]);
    }

    #[test]
    fn control_sockets_differ_by_volume_and_path() {
        let paths = Paths { data: "/d".into(), run: "/r".into(), log: "/l".into() };
        assert_ne!(paths.brick_control("a", "/b"), paths.brick_control("b", "/b"));
        assert_ne!(paths.brick_control("a", "/b"), paths.brick_control("a", "/c"));
    }
}
