//! A host's key, and the code by which people compare keys.

use std::path::Path;
use std::sync::Arc;

use mortar_api::access::PublicKey;
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use sha2::{Digest as _, Sha256};

use super::lineage;

/// What precedes an Ed25519 key in its SubjectPublicKeyInfo (RFC 8410).
const SPKI_START: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
/// Begins the line after a key's PEM that has its lineage, in hexadecimal.
const LINEAGE_LINE: &str = "lineage ";

/// The key by which a host is known.
#[derive(Clone)]
pub struct HostKey {
    pem: Arc<str>,
    /// The public half, and then the keys that this one has replaced.
    keys: Arc<[PublicKey]>,
    lineage: Arc<[u8]>,
    pub(super) signer: Arc<CertifiedKey>,
    /// The file that the key was read from.
    pub(super) path: Option<Arc<Path>>,
}

impl HostKey {
    /// # Panics
    /// When the system has no random numbers.
    pub fn generate() -> Self {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("the system has random numbers");
        Self::from_pem(&pair.serialize_pem()).expect("a new key can be read")
    }

    /// A new key that can prove to follow this one.
    ///
    /// # Panics
    /// As [`Self::generate`].
    pub fn successor(&self) -> Self {
        let new = Self::generate();
        let lineage = lineage::extended(self.public(), &*self.signer.key, &self.lineage, new.public());
        let digits: String = lineage.iter().map(|byte| format!("{byte:02x}")).collect();
        Self::from_pem(&format!("{}{LINEAGE_LINE}{digits}\n", new.pem)).expect("a new key can be read")
    }

    /// `None` if the text holds no Ed25519 key, or a lineage that is not the key's.
    pub fn from_pem(pem: &str) -> Option<Self> {
        let key = any_eddsa_type(&PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).ok()?).ok()?;
        let spki = key.public_key()?.to_vec();
        let digits = pem.lines().find_map(|line| line.strip_prefix(LINEAGE_LINE)).unwrap_or_default().trim();
        let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let lineage: Arc<[u8]> = (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        Some(Self {
            pem: pem.into(),
            keys: lineage::proved_keys(public_key_of(&spki)?, &lineage)?.into(),
            lineage,
            signer: Arc::new(CertifiedKey::new(vec![CertificateDer::from(spki)], key)),
            path: None,
        })
    }

    pub fn public(&self) -> PublicKey {
        self.keys[0]
    }

    /// [`Self::public`], and then the keys that this one has replaced, the newest first.
    pub fn keys(&self) -> &[PublicKey] {
        &self.keys
    }

    /// The proof of [`Self::keys`].
    pub fn lineage(&self) -> &[u8] {
        &self.lineage
    }

    /// The lineage as an extension of a certificate for this key; `None` if the key is the host's first.
    pub fn lineage_extension(&self) -> Option<rcgen::CustomExtension> {
        let extension = || rcgen::CustomExtension::from_oid_content(&lineage::EXTENSION, self.lineage.to_vec());
        (!self.lineage.is_empty()).then(extension)
    }

    /// The private key and its lineage, as the key's file has them.
    pub fn pem(&self) -> &str {
        &self.pem
    }
}

impl PartialEq for HostKey {
    fn eq(&self, other: &Self) -> bool {
        self.public() == other.public()
    }
}

impl Eq for HostKey {}

impl std::fmt::Debug for HostKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "HostKey({})", self.public())
    }
}

/// The key in a SubjectPublicKeyInfo; `None` if that is of another kind than Ed25519.
pub(super) fn public_key_of(spki: &[u8]) -> Option<PublicKey> {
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
    use super::*;

    #[test]
    fn a_code_depends_on_both_keys_and_their_sides() {
        let [a, b, c] = [1, 2, 3].map(|byte| PublicKey([byte; 32]));
        assert_eq!(code(a, b).split('-').map(str::len).collect::<Vec<_>>(), [4; 4]);
        assert!([code(b, a), code(a, c), code(c, b)].iter().all(|other| *other != code(a, b)));
    }
}
