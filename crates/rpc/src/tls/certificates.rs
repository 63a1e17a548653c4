//! GlusterFS's TLS (`client.ssl`, `server.ssl`): certificates in files, judged as its OpenSSL judges them.
//!
//! A peer counts if its certificate is in the list of authorities, or was issued by one there. Its host name is not
//! checked, and it is known by the certificate's common name. rustls's own verifier cannot serve: GlusterFS's guides
//! make certificates of version 1, and self-signed ones that are marked as authorities.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
    SupportedCipherSuite,
};
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{ASN1Time, FromDer as _, X509Certificate, X509Version};

/// Where GlusterFS looks for its files: as its manual says, on Debian, and on Red Hat's systems.
const FOLDERS: [&str; 3] = ["/etc/ssl", "/usr/lib/ssl", "/etc/pki/tls"];
/// The most certificates that a peer may send beside its own.
const INTERMEDIATES_MAX: usize = 8;

/// The files of one end. They are read for each connection, so a renewed certificate needs no restart.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateFiles {
    /// `None`, here and below: `glusterfs.pem`, `.key` or `.ca` in the first of the usual folders that has it.
    own: Option<PathBuf>,
    key: Option<PathBuf>,
    authorities: Option<PathBuf>,
    /// How many certificates may lie between a peer's and an authority.
    depth: usize,
}

impl CertificateFiles {
    /// From the options of a volfile's `protocol/client` or `protocol/server`.
    pub fn of_options<'a>(option: impl Fn(&str) -> Option<&'a str>) -> Self {
        let option = |name: &str| option(&format!("transport.socket.ssl-{name}"));
        let [own, key, authorities] =
            ["own-cert", "private-key", "ca-list"].map(|name| option(name).map(PathBuf::from));
        Self { own, key, authorities, depth: option("cert-depth").and_then(|depth| depth.parse().ok()).unwrap_or(1) }
    }

    /// Fails with a sentence that names a file that cannot be used.
    pub fn check(&self) -> io::Result<()> {
        self.load().map(drop)
    }

    /// As [`Self::check`], for files that GlusterFS has used. Also fails if a peer with the same authorities would refuse
    /// the certificate, if a listed peer would be refused, or if GlusterFS may have read other files.
    pub fn check_adopted(&self) -> io::Result<()> {
        let (own, authorities) = self.load()?;
        if let Some(name) = authorities.with_unknown_key() {
            let why = format!("the key of {name:?} in it must be RSA, P-256, P-384 or Ed25519");
            return Err(unusable(&path_of(self.authorities.as_deref(), "ca"), why));
        }
        for (given, extension) in [(&self.own, "pem"), (&self.key, "key"), (&self.authorities, "ca")] {
            let path = path_of(given.as_deref(), extension);
            let used = read(&path)?;
            let differs = |other: &PathBuf| given.is_none() && read(other).is_ok_and(|other| other != used);
            if let Some(other) = usual_paths(extension).into_iter().find(differs) {
                return Err(unusable(&path, format!("{} differs from it; remove the outdated one", other.display())));
            }
        }
        let path = path_of(self.own.as_deref(), "pem");
        let chain = &own.cert;
        if parse(&chain[0]).ok().zip(own.key.public_key()).is_some_and(|(shown, key)| *shown.public_key().raw != *key) {
            return Err(unusable(&path, "it does not belong to the private key"));
        }
        let is_self_signed = parse(&chain[0]).is_ok_and(|own| own.subject().as_raw() == own.issuer().as_raw());
        match authorities.verify(&chain[0], &chain[1..], UnixTime::now()) {
            Ok(()) => Ok(()),
            // It is enough that the peers list it.
            Err(CertificateError::UnknownIssuer) if is_self_signed => Ok(()),
            Err(CertificateError::Expired) => Err(unusable(&path, "it is not valid today")),
            Err(_) => Err(unusable(&path, "no listed authority has signed it in a way that Mortar can verify")),
        }
    }

    pub(super) fn server_config(&self) -> io::Result<ServerConfig> {
        let (own, authorities) = self.load()?;
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&authorities.provider))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_client_cert_verifier(authorities)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        config.send_tls13_tickets = 0;
        config.ignore_client_order = true;
        Ok(config)
    }

    pub(super) fn client_config(&self) -> io::Result<ClientConfig> {
        let (own, authorities) = self.load()?;
        Ok(ClientConfig::builder_with_provider(Arc::clone(&authorities.provider))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(authorities)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))))
    }

    fn load(&self) -> io::Result<(CertifiedKey, Arc<Authorities>)> {
        let provider = Arc::new(provider());
        let chain = certificates_in(&path_of(self.own.as_deref(), "pem"))?;
        let listed = certificates_in(&path_of(self.authorities.as_deref(), "ca"))?;
        let path = path_of(self.key.as_deref(), "key");
        let key = PrivateKeyDer::from_pem_slice(&read(&path)?);
        let key = key.map_err(|_| unusable(&path, "it holds no private key in PEM without a passphrase"))?;
        let key = provider.key_provider.load_private_key(key);
        let key =
            key.map_err(|_| unusable(&path, "its key must be RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519"))?;
        Ok((CertifiedKey::new(chain, key), Arc::new(Authorities { listed, depth: self.depth, provider })))
    }
}

/// Prefers ChaCha20 for TLS 1.2. That version cannot renew keys, so rustls ends a connection after 2^24 records of AES.
fn provider() -> CryptoProvider {
    let mut provider = ring::default_provider();
    provider.cipher_suites.sort_by_key(
        |suite| matches!(suite, SupportedCipherSuite::Tls12(old) if old.common.confidentiality_limit < u64::MAX),
    );
    provider
}

fn usual_paths(extension: &str) -> [PathBuf; 3] {
    FOLDERS.map(|folder| Path::new(folder).join("glusterfs").with_extension(extension))
}

fn path_of(given: Option<&Path>, extension: &str) -> PathBuf {
    let usual = usual_paths(extension);
    given.unwrap_or_else(|| usual.iter().find(|path| path.exists()).unwrap_or(&usual[0])).to_owned()
}

fn unusable(path: &Path, why: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("{} cannot be used for TLS: {why}", path.display()))
}

/// A file's bytes, without the marks that an editor may have put before each of the files that it was joined from.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = std::fs::read(path).map_err(|error| unusable(path, error))?;
    Ok(String::from_utf8_lossy(&bytes).replace('\u{feff}', "").replace("----------", "-----\n-----").into_bytes())
}

fn certificates_in(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| unusable(path, "it holds no certificates in PEM"))
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertificateError> {
    X509Certificate::from_der(der).map(|(_, certificate)| certificate).map_err(|_| CertificateError::BadEncoding)
}

/// The common name of a certificate; empty if it has none.
pub(super) fn common_name(der: &CertificateDer<'_>) -> String {
    let name = |certificate: X509Certificate<'_>| {
        Some(certificate.subject().iter_common_name().next()?.as_str().ok()?.to_owned())
    };
    parse(der).ok().and_then(name).unwrap_or_default()
}

#[derive(Debug)]
struct Authorities {
    listed: Vec<CertificateDer<'static>>,
    depth: usize,
    provider: Arc<CryptoProvider>,
}

impl Authorities {
    /// The name of a listed certificate that is valid today, and whose holder's signatures cannot be verified.
    fn with_unknown_key(&self) -> Option<String> {
        let kinds = self.provider.signature_verification_algorithms.all.iter().map(|it| it.public_key_alg_id());
        let is_known = |key: &[u8]| kinds.clone().any(|kind| key.windows(kind.len()).any(|part| *part == *kind));
        let is_unknown = |it: X509Certificate<'_>| it.validity().is_valid() && !is_known(it.public_key().raw);
        self.listed.iter().find(|der| parse(der).is_ok_and(is_unknown)).map(common_name)
    }

    fn verify(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let now = i64::try_from(now.as_secs()).ok().and_then(|now| ASN1Time::from_timestamp(now).ok());
        let is_current =
            |certificate: &X509Certificate<'_>| now.is_some_and(|now| certificate.validity().is_valid_at(now));
        let mut certificate = parse(own)?;
        if !is_current(&certificate) {
            return Err(CertificateError::Expired);
        }
        if self.listed.contains(own) {
            return Ok(());
        }
        let listed: Vec<_> = self.listed.iter().filter_map(|der| parse(der).ok()).filter(is_current).collect();
        let sent: Vec<_> =
            sent.iter().take(INTERMEDIATES_MAX).filter_map(|der| parse(der).ok()).filter(is_current).collect();
        for between in 0..=self.depth.min(INTERMEDIATES_MAX) {
            if listed.iter().any(|issuer| is_authority(issuer) && has_issued(issuer, &certificate, between)) {
                return Ok(());
            }
            let issuer = sent.iter().find(|issuer| issuer.is_ca() && has_issued(issuer, &certificate, between));
            certificate = issuer.ok_or(CertificateError::UnknownIssuer)?.clone();
        }
        Err(CertificateError::UnknownIssuer)
    }
}

/// Whether a listed certificate may issue others. One of version 1 cannot say so, and may if it names itself as its issuer.
fn is_authority(listed: &X509Certificate<'_>) -> bool {
    listed.is_ca() || listed.version() == X509Version::V1 && listed.subject().as_raw() == listed.issuer().as_raw()
}

/// Whether `issuer` has signed `certificate` and may do so, with `between` certificates between it and the peer's.
/// An issuer with constraints on names never may, because these are not checked.
fn has_issued(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>, between: usize) -> bool {
    let is_short_enough = |limit: u32| between <= limit as usize;
    issuer.subject().as_raw() == certificate.issuer().as_raw()
        && issuer
            .basic_constraints()
            .is_ok_and(|it| it.and_then(|it| it.value.path_len_constraint).is_none_or(is_short_enough))
        && issuer.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
        && matches!(issuer.name_constraints(), Ok(None))
        && ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&certificate.signature_algorithm.algorithm)
        && certificate.verify_signature(Some(issuer.public_key())).is_ok()
}

/// The methods that the verifiers of both sides have in common.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            // rustls's function for this refuses certificates of version 1.
            let key = parse(certificate)?.tbs_certificate.subject_pki.subject_public_key.data;
            let mapping = self.provider.signature_verification_algorithms.mapping.iter();
            let mut algorithms = mapping.filter(|(scheme, _)| *scheme == signature.scheme).flat_map(|(_, all)| *all);
            match algorithms.any(|algorithm| algorithm.verify_signature(&key, message, signature.signature()).is_ok()) {
                true => Ok(HandshakeSignatureValid::assertion()),
                false => Err(CertificateError::BadSignature.into()),
            }
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = SubjectPublicKeyInfoDer::from(parse(certificate)?.public_key().raw.to_vec());
            verify_tls13_signature_with_raw_key(
                message,
                &key,
                signature,
                &self.provider.signature_verification_algorithms,
            )
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.provider.signature_verification_algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Authorities {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(self.verify(own, sent, now).map(|()| ServerCertVerified::assertion())?)
    }

    verify_signatures!();
}

impl ClientCertVerifier for Authorities {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(self.verify(own, sent, now).map(|()| ClientCertVerified::assertion())?)
    }

    verify_signatures!();
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    struct Holder {
        certificate: CertificateDer<'static>,
        pem: String,
        issuer: Issuer<'static, KeyPair>,
    }

    const AUTHORITY: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);

    /// A certificate that is valid during 2020 to 2039; self-signed without `by`.
    fn holder(name: &str, is_ca: IsCa, by: Option<&Holder>) -> Holder {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        (params.not_before, params.not_after) = (rcgen::date_time_ymd(2020, 1, 1), rcgen::date_time_ymd(2040, 1, 1));
        params.is_ca = is_ca;
        let made = by.map_or_else(|| params.self_signed(&key), |by| params.signed_by(&key, &by.issuer)).unwrap();
        Holder { certificate: made.der().clone(), pem: made.pem(), issuer: Issuer::new(params, key) }
    }

    fn counts(listed: &Holder, chain: &[&Holder], year: u64) -> bool {
        let (listed, provider) = (vec![listed.certificate.clone()], Arc::new(ring::default_provider()));
        let sent: Vec<_> = chain[1..].iter().map(|holder| holder.certificate.clone()).collect();
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs((year - 1970) * 31_557_600 + 86_400 * 9));
        Authorities { listed, depth: 1, provider }.verify(&chain[0].certificate, &sent, now).is_ok()
    }

    #[test]
    fn a_certificate_counts_if_it_is_listed_or_issued_by_a_listed_authority() {
        let root = holder("root", AUTHORITY, None);
        let (host, stranger) = (holder("host", IsCa::NoCa, Some(&root)), holder("host", AUTHORITY, None));
        assert_eq!(common_name(&host.certificate), "host");
        assert!(counts(&root, &[&host], 2030) && counts(&stranger, &[&stranger], 2030));
        assert!(!counts(&root, &[&host], 2040) && !counts(&root, &[&host], 2019));
        assert!(!counts(&root, &[&stranger], 2030) && !counts(&root, &[&stranger, &root], 2030));
        let namesake = holder("root", AUTHORITY, None);
        assert!(!counts(&root, &[&holder("host", IsCa::NoCa, Some(&namesake)), &namesake], 2030));
        let by_host = holder("other", IsCa::NoCa, Some(&host));
        assert!(!counts(&root, &[&by_host, &host], 2030) && !counts(&host, &[&by_host], 2030));
    }

    #[test]
    fn a_chain_is_as_long_as_the_option_and_the_authority_allow() {
        let chain_of = |root: &Holder| {
            let first = holder("first", AUTHORITY, Some(root));
            let second = holder("second", AUTHORITY, Some(&first));
            let far = holder("far", IsCa::NoCa, Some(&second));
            [counts(root, &[&second, &first], 2030), counts(root, &[&far, &second, &first], 2030)]
        };
        assert_eq!(chain_of(&holder("root", AUTHORITY, None)), [true, false]);
        assert_eq!(chain_of(&holder("root", IsCa::Ca(BasicConstraints::Constrained(0)), None)), [false, false]);
    }

    #[test]
    fn over_tls_1_2_only_the_holder_of_a_certificates_key_counts() {
        let (root, provider) = (holder("root", AUTHORITY, None), Arc::new(ring::default_provider()));
        let (host, thief) = (holder("host", IsCa::NoCa, Some(&root)), KeyPair::generate().unwrap());
        let shown = |key: &KeyPair| -> Arc<SingleCertAndKey> {
            let key = provider.key_provider.load_private_key(PrivateKeyDer::try_from(key.serialize_der()).unwrap());
            Arc::new(CertifiedKey::new(vec![host.certificate.clone()], key.unwrap()).into())
        };
        let listed = vec![host.certificate.clone()];
        let authorities = Arc::new(Authorities { listed, depth: 1, provider: Arc::clone(&provider) });
        let shakes_hands = |key: &KeyPair| -> Result<(), Error> {
            let versions = [&rustls::version::TLS12];
            let server =
                ServerConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&versions)?;
            let server = server
                .with_client_cert_verifier(Arc::clone(&authorities) as _)
                .with_cert_resolver(shown(host.issuer.key()));
            let client =
                ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&versions)?;
            let client = client.dangerous().with_custom_certificate_verifier(Arc::clone(&authorities) as _);
            let client = Arc::new(client.with_client_cert_resolver(shown(key)));
            let mut ends: [rustls::Connection; 2] = [
                rustls::ClientConnection::new(client, ServerName::try_from("host").unwrap())?.into(),
                rustls::ServerConnection::new(Arc::new(server))?.into(),
            ];
            while ends.iter().any(|end| end.is_handshaking()) {
                let mut flight = Vec::new();
                assert!(ends[0].write_tls(&mut flight).unwrap() > 0);
                ends[1].read_tls(&mut &flight[..]).unwrap();
                ends[1].process_new_packets()?;
                ends.swap(0, 1);
            }
            Ok(())
        };
        assert_eq!([host.issuer.key(), &thief].map(shakes_hands), [Ok(()), Err(CertificateError::BadSignature.into())]);
    }

    #[test]
    fn a_listed_peer_on_an_unknown_curve_is_named() {
        const P_256: [u8; 8] = [0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
        let mut odd = holder("odd", AUTHORITY, None).certificate.to_vec();
        let curve = odd.windows(P_256.len()).position(|oid| oid == P_256).unwrap();
        odd[curve + 7] = 1;
        let listed = vec![holder("usual", AUTHORITY, None).certificate, odd.into()];
        let authorities = Authorities { listed, depth: 1, provider: Arc::new(provider()) };
        assert_eq!(authorities.with_unknown_key().as_deref(), Some("odd"));
    }

    #[test]
    fn a_certificate_is_adopted_only_with_its_own_key() {
        let (dir, host) = (tempfile::tempdir().unwrap(), holder("host", AUTHORITY, None));
        let file =
            |name: &str, text: &str| Some(dir.path().join(name)).inspect(|path| std::fs::write(path, text).unwrap());
        let check = |key: &KeyPair| {
            let (own, key) = (file("pem", &host.pem), file("key", &key.serialize_pem()));
            CertificateFiles { authorities: own.clone(), own, key, depth: 1 }.check_adopted()
        };
        check(host.issuer.key()).unwrap();
        assert!(check(&KeyPair::generate().unwrap()).unwrap_err().to_string().contains("does not belong"));
    }

    #[test]
    fn the_first_cipher_of_tls_1_2_has_no_limit_of_records() {
        let first = provider().cipher_suites.into_iter().find(|suite| suite.tls13().is_none()).unwrap();
        assert_eq!(first.suite(), rustls::CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256);
    }

    #[test]
    fn a_list_is_read_however_its_files_were_joined_and_a_missing_one_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let (path, pem) = (dir.path().join("glusterfs.ca"), holder("a", AUTHORITY, None).pem);
        assert!(certificates_in(&path).unwrap_err().to_string().contains("glusterfs.ca cannot be used"));
        std::fs::write(&path, format!("\u{feff}{}{}# b\n{pem}", pem.trim_end(), pem.replace('\n', "\r\n"))).unwrap();
        assert_eq!(certificates_in(&path).unwrap().len(), 3);
    }
}
