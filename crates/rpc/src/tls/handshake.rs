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
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::certificates::{CertificateFiles, common_name};
use super::key::{HostKey, public_key_of};
use super::lineage::{LINK_BYTES, proved_keys};
use crate::socket::{Stream, is_within_machine};

/// The first byte of a TLS handshake. An RPC record that began so would have 369 MB, far above every limit.
const HANDSHAKE_RECORD: u8 = 0x16;
/// The ALPN protocol by which both ends agree to send their lineages before the first RPC.
const LINEAGE_FIRST: &[u8] = b"mortar-lineage";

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
    /// The keys of which the server must have one, or a successor of one. `None`: any key, as at a first contact.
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
    /// Its key, and then those that this has replaced.
    Keys(Vec<PublicKey>),
    /// The common name of its certificate.
    Name(String),
}

impl Proof {
    pub(crate) fn keys(&self) -> &[PublicKey] {
        if let Self::Keys(keys) = self { keys } else { &[] }
    }
}

/// Shakes hands if the client begins with TLS.
pub(crate) async fn accept(stream: TcpStream, acceptor: Acceptor) -> io::Result<(Stream, Proof)> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 || first[0] != HANDSHAKE_RECORD {
        return Ok((Stream::Tcp(stream), Proof::Nothing));
    }
    let (config, key) = match acceptor {
        Acceptor::Key(key) => {
            let key = key.newest();
            (server_config(&key), Some(key))
        }
        Acceptor::Certificates(files) => (files.server_config()?, None),
    };
    establish(TlsAcceptor::from(Arc::new(config)).accept(stream).await?.into(), key).await
}

/// Shakes hands with a server.
pub(crate) async fn connect(stream: TcpStream, encryption: &Encryption) -> io::Result<(Stream, Proof)> {
    let (mut config, key, servers) = match encryption {
        Encryption::Keys(tls) if tls.unless_local && is_within_machine(&stream)? => {
            return Ok((Stream::Tcp(stream), Proof::Nothing));
        }
        Encryption::Keys(tls) => {
            let key = tls.key.newest();
            (client_config(&key), Some(key), tls.servers.as_ref())
        }
        Encryption::Certificates(files) => (files.client_config()?, None, None),
    };
    config.resumption = Resumption::disabled();
    let name = ServerName::IpAddress(stream.peer_addr()?.ip().into());
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    let (stream, proof) = establish(stream.into(), key).await?;
    if servers.is_some_and(|servers| !proof.keys().iter().any(|key| servers.contains(key))) {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, UnknownServer(proof.keys()[0])));
    }
    Ok((stream, proof))
}

/// Finds out what the peer has proved. `own`: this end's key; `None` with certificates.
async fn establish(mut stream: TlsStream<TcpStream>, own: Option<HostKey>) -> io::Result<(Stream, Proof)> {
    let unproved = || io::Error::new(io::ErrorKind::InvalidData, "the peer has not proved its key");
    let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).ok_or_else(unproved)?.clone();
    let proof = match own {
        Some(own) => {
            let lineage = exchange_lineages(&mut stream, &own).await?;
            Proof::Keys(public_key_of(&shown).and_then(|key| proved_keys(key, &lineage)).ok_or_else(unproved)?)
        }
        None => Proof::Name(common_name(&shown)),
    };
    let (stream, session): (_, Connection) = match stream {
        TlsStream::Client(stream) => {
            let (stream, session) = stream.into_inner();
            (stream, session.into())
        }
        TlsStream::Server(stream) => {
            let (stream, session) = stream.into_inner();
            (stream, session.into())
        }
    };
    Ok((Stream::Tls(stream, Box::new(session)), proof))
}

/// Sends the lineage of `own` and returns the peer's, each after a byte that counts its links. A program that does
/// not rotate keys has not agreed on this.
async fn exchange_lineages(stream: &mut TlsStream<TcpStream>, own: &HostKey) -> io::Result<Vec<u8>> {
    if stream.get_ref().1.alpn_protocol() != Some(LINEAGE_FIRST) {
        return Ok(Vec::new());
    }
    let links = u8::try_from(own.lineage().len() / LINK_BYTES).expect("a lineage is short");
    stream.write_all(&[&[links], own.lineage()].concat()).await?;
    stream.flush().await?;
    let mut lineage = vec![0; usize::from(stream.read_u8().await?) * LINK_BYTES];
    stream.read_exact(&mut lineage).await?;
    Ok(lineage)
}

fn server_config(key: &HostKey) -> ServerConfig {
    let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has suites of TLS 1.3")
        .with_client_cert_verifier(Arc::new(AnyKey))
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&key.signer))));
    // Connections last for long, and each proves its key anew.
    config.send_tls13_tickets = 0;
    config.alpn_protocols = vec![LINEAGE_FIRST.to_vec()];
    config
}

fn client_config(key: &HostKey) -> ClientConfig {
    let mut config = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has suites of TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyKey))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&key.signer))));
    config.alpn_protocols = vec![LINEAGE_FIRST.to_vec()];
    config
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

    /// The oldest keys that server and client have learned of each other.
    async fn shake(server: &HostKey, client: &HostKey, expected: PublicKey) -> [Option<PublicKey>; 2] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let tls = ClientTls { key: client.clone(), servers: Some([expected].into()), unless_local: false };
        let accepting = accept(listener.accept().await.unwrap().0, Acceptor::Key(server.clone()));
        let encryption = Encryption::Keys(tls);
        let (accepted, connected) = tokio::join!(accepting, connect(stream, &encryption));
        [accepted, connected].map(|side| side.ok().and_then(|(_, proof)| proof.keys().last().copied()))
    }

    #[tokio::test]
    async fn only_the_holder_of_a_key_is_known_by_it() {
        let (server, client) = (HostKey::generate(), HostKey::generate());
        assert_eq!(shake(&server, &client, server.public()).await, [Some(client.public()), Some(server.public())]);
        let successors = shake(&server.successor(), &client.successor(), server.public()).await;
        assert_eq!(successors, [Some(client.public()), Some(server.public())]);
        assert_eq!(shake(&server, &client, server.successor().public()).await[1], None, "a replaced key");
        assert_eq!(shake(&server, &impostor(&client), server.public()).await[0], None);
        assert_eq!(shake(&impostor(&server), &client, server.public()).await[1], None);
        assert_eq!(shake(&HostKey::generate(), &client, server.public()).await[1], None);
    }
}
