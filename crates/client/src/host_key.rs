//! This host's key, and the keys of the servers that it has used.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use mortar_api::access::PublicKey;
use mortar_rpc::Endpoint;
use mortar_rpc::tls::{HostKey, KeyError, LogPosition};

/// Names the folder of the key and the known servers, if that is not the usual one.
const FOLDER_VARIABLE: &str = "MORTAR_KEY_DIR";
/// The daemon's data directory, so that a server's mounts have the key of its daemon.
const FOLDER_OF_ROOT: &str = "/var/lib/mortar";

/// Where this user keeps the key and the known servers.
fn folder() -> PathBuf {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let of_user = || variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    let is_root = rustix::process::geteuid().is_root();
    variable(FOLDER_VARIABLE)
        .or_else(|| of_user().filter(|_| !is_root).map(|state| state.join("mortar")))
        .unwrap_or_else(|| FOLDER_OF_ROOT.into())
}

/// The key of this host, which is made when it is first needed.
///
/// # Errors
/// When the key's file is damaged or cannot be made.
pub fn stored() -> Result<HostKey, KeyError> {
    HostKey::load_or_create(&folder().join(HostKey::FILE))
}

static WHY_FLEETING: OnceLock<String> = OnceLock::new();

/// A sentence for the user if [`own`] could not store its key. Such a host may have no log either.
pub(crate) fn why_fleeting() -> Option<&'static String> {
    WHY_FLEETING.get()
}

/// As [`stored`]. Where no key can be stored, as on a read-only root, the process gets a key of its own.
///
/// # Errors
/// When the key's file is damaged.
pub fn own() -> Result<HostKey, KeyError> {
    static KEY: OnceLock<HostKey> = OnceLock::new();
    if let Some(key) = KEY.get() {
        return Ok(key.clone());
    }
    let key = match stored() {
        Err(error @ KeyError::File { .. }) => {
            let why = WHY_FLEETING.get_or_init(|| {
                format!("This host's key ends with the mount ({error}); set {FOLDER_VARIABLE} to a writable folder.")
            });
            tracing::warn!("{why}");
            HostKey::generate()
        }
        loaded => loaded?,
    };
    Ok(KEY.get_or_init(|| key).clone())
}

/// The file with the keys of the pool that a server name has led to, for one volume. While it exists, the volume is
/// asked for only over TLS, and only from a server with one of these keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ServersFile(PathBuf);

impl ServersFile {
    /// `None` for a Unix socket, where the kernel tells who is there.
    pub(crate) fn of(server: &Endpoint, volume: &str) -> Option<Self> {
        let name = || Path::new(&file_name(&server.to_string())).join(file_name(volume.trim_start_matches('/')));
        (!matches!(server, Endpoint::Unix(_))).then(|| Self(folder().join("known-servers").join(name())))
    }

    /// The files for the same volume under all names of servers. Some may not exist.
    pub(crate) fn under_all_names(&self) -> Vec<Self> {
        let names = self.0.ancestors().nth(2).and_then(|all| all.read_dir().ok()).into_iter().flatten().flatten();
        names.filter_map(|name| Some(Self(name.path().join(self.0.file_name()?)))).collect()
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// `None` if there is no file. Lines that are no keys are skipped, so a damaged or unreadable file trusts no
    /// server.
    pub(crate) fn read(&self) -> Option<BTreeSet<PublicKey>> {
        let bytes = std::fs::read(&self.0).ok().or_else(|| self.0.exists().then(Vec::new))?;
        let text = String::from_utf8_lossy(&bytes);
        Some(text.lines().filter_map(|line| line.trim().trim_start_matches('\u{feff}').parse().ok()).collect())
    }

    /// When the keys were those of all members. Older programs and servers do not tell.
    pub(crate) fn as_of(&self) -> Option<LogPosition> {
        std::fs::read_to_string(&self.0).ok()?.lines().find_map(|line| LogPosition::parse(line.trim()))
    }

    /// Replaces the file, or removes it if there are no keys to expect.
    pub(crate) fn write(&self, keys: Option<&BTreeSet<PublicKey>>, as_of: Option<LogPosition>) -> io::Result<()> {
        use std::io::Write as _;
        if self.read().as_ref() == keys && self.as_of() == as_of {
            return Ok(());
        }
        let Some(keys) = keys else { return std::fs::remove_file(&self.0) };
        let folder = self.0.parent().ok_or(io::ErrorKind::InvalidInput)?;
        std::fs::create_dir_all(folder)?;
        let new = self.0.with_file_name(format!(".{}", uuid::Uuid::new_v4()));
        let mut file = std::fs::File::create(&new)?;
        let text: String = keys.iter().map(|key| format!("{key}\n")).chain(as_of.map(|at| format!("{at}\n"))).collect();
        let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
        written.and_then(|()| std::fs::rename(&new, &self.0)).inspect_err(|_| drop(std::fs::remove_file(&new)))?;
        std::fs::File::open(folder)?.sync_all()
    }
}

/// A text as one name of a file, which is neither hidden nor a way out of its folder.
fn file_name(text: &str) -> String {
    let escaped = |(at, byte): (usize, u8)| match byte {
        b'.' if at > 0 => ".".to_owned(),
        b'-' | b'_' | b':' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().enumerate().map(escaped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_in_their_folder() {
        assert_eq!([file_name("gfs1.example:24007"), file_name("../a")], ["gfs1.example:24007", "%2E.%2Fa"]);
    }

    #[test]
    fn known_servers_are_kept_forgotten_and_never_widened_by_damage() {
        let dir = tempfile::tempdir().unwrap();
        let (file, keys) = (ServersFile(dir.path().join("gfs1/v")), BTreeSet::from([PublicKey([7; 32])]));
        let as_of = Some(LogPosition { pool: uuid::Uuid::nil(), index: 7 });
        file.write(Some(&keys), as_of).unwrap();
        assert_eq!(file.as_of(), as_of);
        assert_eq!(file.read().as_ref(), Some(&keys));
        std::fs::write(file.path(), format!("\u{feff}{}\r\n", PublicKey([7; 32]))).unwrap();
        assert_eq!(file.read(), Some(keys));
        std::fs::write(file.path(), b"\xff\0").unwrap();
        assert_eq!(file.read(), Some(BTreeSet::new()));
        file.write(None, None).unwrap();
        assert_eq!(file.read(), None);
        std::fs::create_dir(file.path()).unwrap();
        assert_eq!(file.read(), Some(BTreeSet::new()), "a file that cannot be read is no first contact");
    }
}
