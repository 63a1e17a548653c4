//! Both sides of the handshake.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, LazyLock};

use mortar_api::access::PublicKey;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, ClientConfig, Connection, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::certificates::{CertificateFiles, common_name};
use super::key::{HostKey, public_key_of};
use crate::socket::{Stream, is_within_machine};

/// The first byte of a TLS handshake. An RPC record that began so would have 369 MB, far above every limit.
const HANDSHAKE_RECORD: u8 = 0x16;

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    // The quickest first, as processors have instructions for AES.
    let cipher_suites =
        vec![ring::cipher_suite::TLS13_AES_128_GCM_SHA256, ring::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256];
    Arc::new(CryptoProvider { cipher_suites, ..ring::default_provider() })
});

/// The keys of a client's connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientTls {
    pub key: HostKey,
    /// The keys of which the server must have one. `None`: any key, as at a first contact.
    pub servers: Option<BTreeSet<PublicKey>>,
    /// Do not encrypt a connection within this machine. The server then does not learn the client's key.
    pub unless_local: bool,
}

/// The server has proved a key that is not among the expected ones.
#[derive(Debug, thiserror::Error)]
#[error("the server has another key than expected ({0})")]
pub struct UnknownServer(pub PublicKey);

/// How a client encrypts a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Encryption {
    Keys(ClientTls),
    Certificates(CertificateFiles),
}

/// A server's side of handshakes.
#[derive(Clone, Debug)]
pub enum Acceptor {
    Key(HostKey),
    Certificates(CertificateFiles),
}

/// What the other end of a connection has proved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Proof {
    /// The connection is not encrypted.
    Nothing,
    Key(PublicKey),
    /// The common name of its certificate.
    Name(String),
}

impl Proof {
    pub(crate) const fn key(&self) -> Option<PublicKey> {
        if let Self::Key(key) = self { Some(*key) } else { None }
    }
}

/// Shakes hands if the client begins with TLS.
pub(crate) async fn accept(stream: TcpStream, acceptor: Acceptor) -> io::Result<(Stream, Proof)> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 || first[0] != HANDSHAKE_RECORD {
        return Ok((Stream::Tcp(stream), Proof::Nothing));
    }
    let config = match &acceptor {
        Acceptor::Key(key) => server_config(key),
        Acceptor::Certificates(files) => files.server_config()?,
    };
    let (stream, session) = TlsAcceptor::from(Arc::new(config)).accept(stream).await?.into_inner();
    established(stream, session.into(), matches!(acceptor, Acceptor::Key(_)))
}

/// Shakes hands with a server.
pub(crate) async fn connect(stream: TcpStream, encryption: &Encryption) -> io::Result<(Stream, Proof)> {
    let (mut config, keys) = match encryption {
        Encryption::Keys(tls) if tls.unless_local && is_within_machine(&stream)? => {
            return Ok((Stream::Tcp(stream), Proof::Nothing));
        }
        Encryption::Keys(tls) => (client_config(&tls.key), Some(tls)),
        Encryption::Certificates(files) => (files.client_config()?, None),
    };
    config.resumption = Resumption::disabled();
    let name = ServerName::IpAddress(stream.peer_addr()?.ip().into());
    let (stream, session) = TlsConnector::from(Arc::new(config)).connect(name, stream).await?.into_inner();
    let (stream, proof) = established(stream, session.into(), keys.is_some())?;
    match (proof.key(), keys.and_then(|tls| tls.servers.as_ref())) {
        (Some(key), Some(servers)) if !servers.contains(&key) => {
            Err(io::Error::new(io::ErrorKind::PermissionDenied, UnknownServer(key)))
        }
        _ => Ok((stream, proof)),
    }
}

fn established(stream: TcpStream, session: Connection, is_by_keys: bool) -> io::Result<(Stream, Proof)> {
    let proof = session.peer_certificates().and_then(<[_]>::first).and_then(|shown| match is_by_keys {
        true => public_key_of(shown).map(Proof::Key),
        false => Some(Proof::Name(common_name(shown))),
    });
    let proof = proof.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the peer has shown no key"))?;
    Ok((Stream::Tls(stream, Box::new(session)), proof))
}

fn server_config(key: &HostKey) -> ServerConfig {
    let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has suites of TLS 1.3")
        .with_client_cert_verifier(Arc::new(AnyKey))
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&key.signer))));
    // Connections last for long, and each proves its key anew.
    config.send_tls13_tickets = 0;
    config
}

fn client_config(key: &HostKey) -> ClientConfig {
    ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has suites of TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyKey))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&key.signer))))
}

/// Accepts any Ed25519 key that the peer proves to hold.
#[derive(Debug)]
struct AnyKey;

fn check_kind(spki: &CertificateDer<'_>) -> Result<(), Error> {
    public_key_of(spki).map(drop).ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))
}

/// The methods that the verifiers of both sides have in common.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _spki: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            spki: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let spki = SubjectPublicKeyInfoDer::from(spki.as_ref());
            verify_tls13_signature_with_raw_key(message, &spki, signature, &PROVIDER.signature_verification_algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        spki: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        check_kind(spki).map(|()| ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        spki: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        check_kind(spki).map(|()| ClientCertVerified::assertion())
    }

    verify_signatures!();
}

#[cfg(test)]
mod tests {
    use rustls::sign::CertifiedKey;
    use tokio::net::TcpListener;

    use super::*;

    /// A key that shows the public half of `victim`, and signs with another.
    fn impostor(victim: &HostKey) -> HostKey {
        let mut key = HostKey::generate();
        key.signer = Arc::new(CertifiedKey::new(victim.signer.cert.clone(), Arc::clone(&key.signer.key)));
        key
    }

    /// The keys that server and client have learned of each other.
    async fn shake(server: &HostKey, client: &HostKey, expected: PublicKey) -> [Option<PublicKey>; 2] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let tls = ClientTls { key: client.clone(), servers: Some([expected].into()), unless_local: false };
        let accepting = accept(listener.accept().await.unwrap().0, Acceptor::Key(server.clone()));
        let encryption = Encryption::Keys(tls);
        let (accepted, connected) = tokio::join!(accepting, connect(stream, &encryption));
        [accepted, connected].map(|side| side.ok().and_then(|(_, proof)| proof.key()))
    }

    #[tokio::test]
    async fn only_the_holder_of_a_key_is_known_by_it() {
        let (server, client) = (HostKey::generate(), HostKey::generate());
        assert_eq!(shake(&server, &client, server.public()).await, [Some(client.public()), Some(server.public())]);
        assert_eq!(shake(&server, &impostor(&client), server.public()).await[0], None);
        assert_eq!(shake(&impostor(&server), &client, server.public()).await[1], None);
        assert_eq!(shake(&HostKey::generate(), &client, server.public()).await[1], None);
    }
}
