//! A host's key, its file, and the code by which people compare keys.

use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mortar_api::access::PublicKey;
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use sha2::{Digest as _, Sha256};

/// What precedes an Ed25519 key in its SubjectPublicKeyInfo (RFC 8410).
const SPKI_START: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// The key by which a host is known.
#[derive(Clone)]
pub struct HostKey {
    pem: Arc<str>,
    public: PublicKey,
    pub(super) signer: Arc<CertifiedKey>,
}

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("the key file {} cannot be used: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("{} holds no Ed25519 key in PEM; restore the file, or remove it and let this host in again", .0.display())]
    Damaged(PathBuf),
}

impl HostKey {
    /// The name of the key's file in Mortar's data directory.
    pub const FILE: &str = "host.key";

    /// # Panics
    /// When the system has no random numbers.
    pub fn generate() -> Self {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("the system has random numbers");
        Self::from_pem(&pair.serialize_pem()).expect("a new key can be read")
    }

    /// `None` if the text holds no Ed25519 key.
    pub fn from_pem(pem: &str) -> Option<Self> {
        let key = any_eddsa_type(&PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).ok()?).ok()?;
        let spki = key.public_key()?.to_vec();
        let public = public_key_of(&spki)?;
        Some(Self {
            pem: pem.into(),
            public,
            signer: Arc::new(CertifiedKey::new(vec![CertificateDer::from(spki)], key)),
        })
    }

    pub fn load(path: &Path) -> Result<Self, KeyError> {
        let bytes = std::fs::read(path).map_err(|error| KeyError::File { path: path.to_owned(), error })?;
        Self::from_pem(&String::from_utf8_lossy(&bytes)).ok_or_else(|| KeyError::Damaged(path.to_owned()))
    }

    /// Reads the file, or makes it. Processes that do so at the same moment get the same key.
    pub fn load_or_create(path: &Path) -> Result<Self, KeyError> {
        match Self::load(path) {
            Err(KeyError::File { error, .. }) if error.kind() == io::ErrorKind::NotFound => {}
            loaded => return loaded,
        }
        match Self::generate().create_file(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                Err(KeyError::File { path: path.to_owned(), error })
            }
            _ => Self::load(path),
        }
    }

    /// Makes the file, whole or not at all, readable by its owner only. Fails if it exists.
    fn create_file(&self, path: &Path) -> io::Result<()> {
        let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        std::fs::create_dir_all(folder)?;
        let new = path.with_extension(uuid::Uuid::new_v4().to_string());
        let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        let written = file.write_all(self.pem.as_bytes()).and_then(|()| file.sync_all());
        let linked = written.and_then(|()| std::fs::hard_link(&new, path));
        std::fs::remove_file(&new)?;
        linked.and_then(|()| std::fs::File::open(folder)?.sync_all())
    }

    pub const fn public(&self) -> PublicKey {
        self.public
    }

    /// The private key, as its file has it.
    pub fn pem(&self) -> &str {
        &self.pem
    }
}

impl PartialEq for HostKey {
    fn eq(&self, other: &Self) -> bool {
        self.public == other.public
    }
}

impl Eq for HostKey {}

impl std::fmt::Debug for HostKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "HostKey({})", self.public)
    }
}

/// The key in a SubjectPublicKeyInfo; `None` if that is of another kind than Ed25519.
pub fn public_key_of(spki: &[u8]) -> Option<PublicKey> {
    Some(PublicKey(spki.strip_prefix(&SPKI_START)?.try_into().ok()?))
}

/// 80 bits of a hash of both ends' keys, such as `7K2M-9QXD-4F7K-92QD`. A host in between sees other keys at its two
/// sides, so the client's code fits no request that the server knows.
pub fn code(client: PublicKey, server: PublicKey) -> String {
    // Crockford's base 32, which lacks the letters that are mistaken for digits.
    const DIGITS: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
    let hash = Sha256::new().chain_update("mortar admit").chain_update(client.0).chain_update(server.0).finalize();
    let bits = hash[..10].iter().fold(0_u128, |bits, byte| bits << 8 | u128::from(*byte));
    let digit = |at: usize| char::from(DIGITS[(bits >> (75 - 5 * at) & 31) as usize]);
    let groups: Vec<String> = (0..4).map(|group| (0..4).map(|at| digit(4 * group + at)).collect()).collect();
    groups.join("-")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn processes_that_start_together_get_one_private_key() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state/host.key");
        let keys: Vec<HostKey> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..8).map(|_| scope.spawn(|| HostKey::load_or_create(&path).unwrap())).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        assert!(keys.iter().all(|key| *key == keys[0]));
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(dir.path().join("state")).unwrap().count(), 1);
    }

    #[test]
    fn a_key_with_other_line_ends_is_read_and_a_damaged_one_is_not_replaced() {
        let (dir, key) = (tempfile::tempdir().unwrap(), HostKey::generate());
        let path = dir.path().join("host.key");
        std::fs::write(&path, key.pem().replace('\n', "\r\n")).unwrap();
        assert_eq!(HostKey::load_or_create(&path).unwrap(), key);
        std::fs::write(&path, &key.pem()[..50]).unwrap();
        assert!(matches!(HostKey::load_or_create(&path), Err(KeyError::Damaged(_))));
    }

    #[test]
    fn a_code_depends_on_both_keys_and_their_sides() {
        let [a, b, c] = [1, 2, 3].map(|byte| PublicKey([byte; 32]));
        assert_eq!(code(a, b).split('-').map(str::len).collect::<Vec<_>>(), [4; 4]);
        assert!([code(b, a), code(a, c), code(c, b)].iter().all(|other| *other != code(a, b)));
    }
}
