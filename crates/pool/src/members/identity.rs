//! This node's identity: its uuid, the pool it belongs to, and the certificate that proves both.
//!
//! One file, replaced as a whole, so that joining and leaving a pool happen at one instant. It holds private keys and is
//! readable by root only.

use std::io;
use std::path::{Path, PathBuf};

use mortar_rpc::tls::{HostKey, KeyError};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::paths::replace_file;

/// How the node came to its pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Origin {
    /// This node formed the pool.
    Formed,
    /// A member's `peer probe` took this node into the pool.
    Joined,
}

/// The pool's certificate authority. Every member has its key, and so can take nodes in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Authority {
    pub certificate: String,
    pub key: String,
}

/// The file's format. Raised when older programs would not understand it.
const FORMAT: u32 = 1;

/// The format of a file that has no `format` field.
const fn first_format() -> u32 {
    1
}

#[derive(Deserialize)]
struct Format {
    #[serde(default = "first_format")]
    format: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    #[serde(default = "first_format")]
    pub format: u32,
    /// The node's uuid. It changes only when a pool takes the node in as a lost member, or as a copy of another node.
    pub uuid: Uuid,
    pub pool_id: Uuid,
    pub origin: Origin,
    pub authority: Authority,
    /// The pool that was lost and that this one goes on from; its configuration is kept when the database still holds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_from: Option<Uuid>,
    /// This node's certificate, issued by the authority; PEM.
    pub certificate: String,
    pub key: String,
}

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{path}: {error}")]
    File { path: PathBuf, error: io::Error },
    #[error("{path} is not understood: {error}")]
    Format { path: PathBuf, error: serde_json::Error },
    #[error("{path} is a newer Mortar's (format {format}); install that again")]
    Newer { path: PathBuf, format: u32 },
    #[error("making a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error(transparent)]
    Key(#[from] KeyError),
}

/// The name that the node's certificate is for.
pub(crate) fn tls_name(node: Uuid) -> String {
    format!("{node}.mortar")
}

impl Identity {
    /// Reads the file, or makes a new node with a pool of its own.
    ///
    /// # Errors
    /// When the file is there but unreadable, or cannot be written.
    pub(crate) fn load_or_create(path: &Path) -> Result<Self, IdentityError> {
        match std::fs::read(path) {
            Ok(bytes) => Self::read(&bytes, path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let identity = Self::fresh(Uuid::new_v4())?;
                identity.save(path)?;
                Ok(identity)
            }
            Err(error) => Err(IdentityError::File { path: path.to_owned(), error }),
        }
    }

    pub(crate) fn read(bytes: &[u8], path: &Path) -> Result<Self, IdentityError> {
        let unreadable = |error| IdentityError::Format { path: path.to_owned(), error };
        let Format { format } = serde_json::from_slice(bytes).map_err(unreadable)?;
        if format > FORMAT {
            return Err(IdentityError::Newer { path: path.to_owned(), format });
        }
        serde_json::from_slice(bytes).map_err(unreadable)
    }

    /// A node that forms a pool of itself.
    ///
    /// # Errors
    /// When no key can be made.
    pub(crate) fn fresh(uuid: Uuid) -> Result<Self, IdentityError> {
        Self::of(uuid, Uuid::new_v4(), Origin::Formed, Authority::new()?)
    }

    /// A node with a certificate of this authority.
    ///
    /// # Errors
    /// When the authority's key is unusable.
    pub(crate) fn of(uuid: Uuid, pool_id: Uuid, origin: Origin, authority: Authority) -> Result<Self, IdentityError> {
        Self::issued(uuid, pool_id, origin, authority, &KeyPair::generate()?.serialize_pem())
    }

    /// The same node with a certificate for the host's key at `path`. A missing key file is restored from this identity
    /// if that has a host's key, and otherwise made.
    ///
    /// # Errors
    /// When the key file is damaged or cannot be written.
    pub(crate) fn with_host_key(self, path: &Path) -> Result<(Self, HostKey), IdentityError> {
        if !path.exists() {
            self.put_host_key(path)?;
        }
        let key = HostKey::load_or_create(path)?;
        if HostKey::from_pem(&self.key).as_ref() == Some(&key) {
            return Ok((self, key));
        }
        let issued = Self::issued(self.uuid, self.pool_id, self.origin, self.authority, key.pem())?;
        Ok((Self { recovered_from: self.recovered_from, ..issued }, key))
    }

    /// Makes this identity's key that of the host, if it is of that kind.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub(crate) fn put_host_key(&self, path: &Path) -> Result<(), IdentityError> {
        let Some(key) = HostKey::from_pem(&self.key) else { return Ok(()) };
        replace_file(path, key.pem().as_bytes()).map_err(|error| IdentityError::File { path: path.to_owned(), error })
    }

    fn issued(
        uuid: Uuid,
        pool_id: Uuid,
        origin: Origin,
        authority: Authority,
        key: &str,
    ) -> Result<Self, IdentityError> {
        let issuer = Issuer::new(Authority::params(), KeyPair::from_pem(&authority.key)?);
        let mut params = CertificateParams::new(vec![tls_name(uuid)])?;
        params.distinguished_name.push(DnType::CommonName, uuid.to_string());
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.custom_extensions.extend(HostKey::from_pem(key).and_then(|key| key.lineage_extension()));
        let certificate = params.signed_by(&KeyPair::from_pem(key)?, &issuer)?;
        Ok(Self {
            format: FORMAT,
            uuid,
            pool_id,
            origin,
            authority,
            recovered_from: None,
            certificate: certificate.pem(),
            key: key.to_owned(),
        })
    }

    /// # Errors
    /// When the file cannot be written.
    pub(crate) fn save(&self, path: &Path) -> Result<(), IdentityError> {
        let text =
            serde_json::to_vec_pretty(self).map_err(|error| IdentityError::Format { path: path.to_owned(), error })?;
        replace_file(path, &text).map_err(|error| IdentityError::File { path: path.to_owned(), error })
    }
}

impl Authority {
    fn new() -> Result<Self, IdentityError> {
        let key = KeyPair::generate()?;
        let certificate = Self::params().self_signed(&key)?;
        Ok(Self { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    /// The parameters of every authority's certificate. The name must not change: it is the issuer in new members'
    /// certificates, which the stored authorities of older pools would then not match.
    fn params() -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "Mortar pool authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use rustls::RootCertStore;
    use rustls::crypto::ring;
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, UnixTime};
    use rustls::server::WebPkiClientVerifier;
    use uuid::Uuid;

    use super::{Identity, Origin};

    #[test]
    fn an_authority_that_version_1_stored_takes_a_node_in() {
        let stored = include_bytes!("../../tests/fixtures/version-1.node.json");
        let stored = Identity::read(stored, Path::new("node.json")).expect("reads");
        let member = Identity::of(Uuid::new_v4(), stored.pool_id, Origin::Joined, stored.authority).expect("issues");

        let certificate = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).expect("is PEM");
        let mut roots = RootCertStore::empty();
        roots.add(certificate(&member.authority.certificate)).expect("is an authority");
        let provider = Arc::new(ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build().expect("builds");
        verifier.verify_client_cert(&certificate(&member.certificate), &[], UnixTime::now()).expect("is a member");
    }

    #[test]
    fn a_node_keeps_its_identity() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("node.json");
        let made = Identity::load_or_create(&path).expect("makes");
        assert_eq!(Identity::load_or_create(&path).expect("reads"), made);
    }

    #[test]
    fn a_newer_programs_file_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("node.json");
        std::fs::write(&path, r#"{"format": 9, "who": "knows"}"#).expect("writes");
        let error = Identity::load_or_create(&path).expect_err("is refused").to_string();
        assert!(error.contains("is a newer Mortar's (format 9)"), "{error}");
    }

    #[test]
    fn a_damaged_file_is_named() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("node.json");
        std::fs::write(&path, "{").expect("writes");
        let error = Identity::load_or_create(&path).expect_err("is refused").to_string();
        assert!(error.contains("node.json is not understood"), "{error}");
    }
}
