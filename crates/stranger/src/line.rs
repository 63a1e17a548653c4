//! The stranger's connections. They block, and send whatever they are given.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mortar_rpc::tls::HostKey;
use mortar_wire::header::{CallHeader, Header, OpaqueAuth, Procedure, RPC_VERSION, ReplyStatus};
use mortar_wire::xdr::Reader;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, ResolvesClientCert, Resumption};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme, StreamOwned};

/// A server that is silent for so long hangs: its own timeouts are shorter.
const PATIENCE: Duration = Duration::from_secs(60);
/// The owner of the stranger's sockets. The daemon trusts root's on its own machine.
const NOBODY: u32 = 65534;

/// The stranger's key, which no pool lists.
pub static KEY: LazyLock<HostKey> = LazyLock::new(HostKey::generate);
static SIGNER: LazyLock<Arc<dyn SigningKey>> = LazyLock::new(|| {
    let key = PrivatePkcs8KeyDer::from_pem_slice(KEY.pem().as_bytes()).expect("is PEM");
    ring::sign::any_eddsa_type(&key).expect("is of Ed25519")
});

/// What the stranger shows in a TLS handshake.
#[derive(Clone, Copy, Debug)]
pub enum Showing<'a> {
    Nothing,
    /// [`KEY`]. With `lineage`, the first bytes in each direction are a lineage.
    Key {
        lineage: bool,
    },
    Certificates(&'a [&'a [u8]]),
}

pub enum Line {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Line {
    /// # Panics
    /// When nothing listens there.
    pub fn plain(address: SocketAddr) -> Self {
        Self::Plain(connect(address))
    }

    /// The handshake is made with the first bytes that are sent.
    ///
    /// # Panics
    /// As [`Self::plain`].
    pub fn tls(address: SocketAddr, showing: Showing<'_>) -> Self {
        Self::Tls(Box::new(StreamOwned::new(session(showing), connect(address))))
    }

    /// Sends a call and reads its reply.
    ///
    /// # Panics
    /// When the server sends no reply of RPC.
    pub fn call(&mut self, procedure: Procedure, body: &[u8]) -> io::Result<(ReplyStatus, Bytes)> {
        self.write_all(&record(procedure, body))?;
        loop {
            let mut mark = [0; 4];
            self.read_exact(&mut mark)?;
            let mut reply = vec![0; (u32::from_be_bytes(mark) & !(1 << 31)) as usize];
            self.read_exact(&mut reply)?;
            let mut reader = Reader::new(reply.into());
            // The daemon calls all its connections when the volume changes.
            if let Header::Reply(header) = Header::decode(&mut reader).expect("the server speaks RPC") {
                return Ok((header.status, reader.into_rest()));
            }
        }
    }

    /// Sends `bytes`, hangs up, and returns all that the server says.
    pub fn send_last(mut self, bytes: &[u8]) -> Vec<u8> {
        // The server may have hung up first.
        let _ = self.write_all(bytes).and_then(|()| self.socket().shutdown(Shutdown::Write));
        self.rest()
    }

    /// All that the server says until it hangs up.
    ///
    /// # Panics
    /// When it does not.
    pub fn rest(mut self) -> Vec<u8> {
        let mut said = Vec::new();
        let ended = self.read_to_end(&mut said);
        assert!(!ended.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock), "the server hangs");
        said
    }

    /// Sends a request of HTTP and returns the status of the answer; `None` if there is none.
    pub fn status(mut self, request: &[u8]) -> Option<u16> {
        self.write_all(request).ok()?;
        String::from_utf8_lossy(&self.rest()).split(' ').nth(1)?.parse().ok()
    }

    fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => &stream.sock,
        }
    }
}

impl Read for Line {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.read(buffer),
            Self::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.write(bytes),
            Self::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn connect(address: SocketAddr) -> TcpStream {
    let socket = TcpStream::connect(address).expect("the site listens");
    std::os::unix::fs::fchown(&socket, Some(NOBODY), None).expect("root may give a socket away");
    socket.set_read_timeout(Some(PATIENCE)).and_then(|()| socket.set_nodelay(true)).expect("a socket takes options");
    socket
}

/// A call as it goes over the wire.
///
/// # Panics
/// When the body has 2 GiB.
pub fn record(procedure: Procedure, body: &[u8]) -> Vec<u8> {
    let mut head = BytesMut::new();
    CallHeader { xid: 1, rpc_version: RPC_VERSION, procedure, credential: OpaqueAuth::NONE }.encode(&mut head);
    [&mortar_wire::record::header(head.len() + body.len()).expect("is short"), &head[..], body].concat()
}

/// A request of the admin API, after which the server hangs up.
pub fn post(path: &str, body: &str) -> Vec<u8> {
    format!("POST /v1/{path} HTTP/1.1\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into()
}

/// The first bytes of a handshake.
pub(crate) fn client_hello(showing: Showing<'_>) -> Vec<u8> {
    let mut hello = Vec::new();
    session(showing).write_tls(&mut hello).expect("a vector takes everything");
    hello
}

fn session(showing: Showing<'_>) -> ClientConnection {
    let certified = |chain: &[&[u8]]| {
        CertifiedKey::new(chain.iter().map(|der| CertificateDer::from(der.to_vec())).collect(), Arc::clone(&SIGNER))
    };
    let own: Option<Arc<dyn ResolvesClientCert>> = match showing {
        Showing::Nothing => None,
        Showing::Key { .. } => {
            let key = certified(&[&SIGNER.public_key().expect("has one")]);
            Some(Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::new(key))))
        }
        Showing::Certificates(chain) => Some(Arc::new(SingleCertAndKey::from(certified(chain)))),
    };
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider has them")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServer { by_key: matches!(showing, Showing::Key { .. }) }));
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(own),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    if matches!(showing, Showing::Key { lineage: true }) {
        config.alpn_protocols = vec![b"mortar-lineage".to_vec()];
    }
    ClientConnection::new(Arc::new(config), ServerName::try_from("site").expect("is a name")).expect("is complete")
}

/// The stranger does not care who answers.
#[derive(Debug)]
struct AnyServer {
    by_key: bool,
}

type Verified = Result<HandshakeSignatureValid, rustls::Error>;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Verified {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Verified {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519, SignatureScheme::ECDSA_NISTP256_SHA256]
    }

    fn requires_raw_public_keys(&self) -> bool {
        self.by_key
    }
}
