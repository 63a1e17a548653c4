//! Requests to other nodes: JSON over HTTP over mutual TLS.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use mortar_api::access::PublicKey;
use mortar_api::status::Trouble;
use mortar_api::{Error, ErrorKind};
use mortar_rpc::tls::keys_in_certificate;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use uuid::Uuid;

use super::Peers;
use crate::members::identity::tls_name;

/// Header that names the sender's pool; a message of another pool is refused.
pub(crate) const POOL_HEADER: &str = "x-mortar-pool";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Larger answers are cut off: the largest real one is a snapshot chunk or the heal info of a sick volume.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Why a request to a node failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("cannot connect: {0}")]
    Connect(#[source] io::Error),
    #[error("the connection broke: {0}")]
    Broken(String),
    #[error("its key is revoked, or not the one that the pool knows")]
    OtherKey,
    /// The node refused the request.
    #[error("{0}")]
    Refused(Error),
    #[error("the answer is not understood: {0}")]
    Format(#[from] serde_json::Error),
}

impl CallError {
    /// The reason that the pool's status shows for a member whose request failed in this way.
    pub(super) fn trouble(&self) -> Trouble {
        use rustls::CertificateError as Bad;
        let Self::Connect(error) = self else { return Trouble::Other { why: self.to_string() } };
        let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        match (error.kind(), tls) {
            (_, Some(rustls::Error::InvalidCertificate(Bad::NotValidForName | Bad::NotValidForNameContext { .. }))) => {
                Trouble::OtherNode
            }
            // The member's certificate is from another authority, or the member rejects ours.
            (_, Some(rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(_))) => Trouble::Stranger,
            (io::ErrorKind::ConnectionRefused, _) => Trouble::Refused,
            (io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable, _) => {
                Trouble::Silent
            }
            // The standard library has no `ErrorKind` for a failed name lookup.
            _ if error.to_string().contains("failed to lookup address") => Trouble::UnknownName,
            _ => Trouble::Other { why: error.to_string() },
        }
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(error) => error,
            other => Self::new(ErrorKind::Unreachable, other.to_string()),
        }
    }
}

/// A connection that carries one request at a time.
#[derive(Debug)]
pub(super) struct Line {
    sender: SendRequest<Full<Bytes>>,
    /// Turns true when the connection has ended, also between requests.
    ended: watch::Receiver<bool>,
    /// The keys in the other node's certificate.
    keys: Vec<PublicKey>,
    /// The configuration with this node's certificate.
    config: Arc<ClientConfig>,
}

impl Line {
    /// Fails if the log has another key for `target`. Asked before each request, so that a revocation counts at once.
    pub(super) fn check_key(&self, peers: &Peers, target: Uuid) -> Result<(), CallError> {
        let is_other = target != peers.local()
            && peers.member_keys().is_some_and(|keys| keys.contradict(target, keys.choose(target, &self.keys)));
        if is_other { Err(CallError::OtherKey) } else { Ok(()) }
    }

    /// Whether a key of either end may have been rotated since the connection was made.
    pub(super) fn is_outdated(&self, peers: &Peers, target: Uuid) -> bool {
        !Arc::ptr_eq(&self.config, &peers.tls.current().client) || self.check_key(peers, target).is_err()
    }

    /// Resolves when the connection is gone.
    pub(super) async fn ended(&mut self) {
        // An error means that the driving task is gone.
        let _ = self.ended.wait_for(|ended| *ended).await;
    }

    pub(super) async fn post<Q: Serialize + Sync, A: DeserializeOwned>(
        &mut self,
        pool: Uuid,
        path: &str,
        request: &Q,
    ) -> Result<A, CallError> {
        let request = Request::builder()
            .method(Method::POST)
            .uri(format!("/v1/{path}"))
            .header(HOST, "mortar")
            .header(CONTENT_TYPE, "application/json")
            .header(POOL_HEADER, pool.to_string())
            .body(Full::new(Bytes::from(serde_json::to_vec(request)?)))
            .map_err(|error| CallError::Broken(error.to_string()))?;
        let broken = |error: hyper::Error| CallError::Broken(error.to_string());
        self.sender.ready().await.map_err(broken)?;
        let response = self.sender.send_request(request).await.map_err(broken)?;
        let status = response.status();
        let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX)
            .collect()
            .await
            .map_err(|error| CallError::Broken(error.to_string()))?
            .to_bytes();
        if status == StatusCode::OK {
            return Ok(serde_json::from_slice(&body)?);
        }
        Err(CallError::Refused(serde_json::from_slice(&body).unwrap_or_else(|_| bare_status(status))))
    }
}

fn bare_status(status: StatusCode) -> Error {
    Error::internal(format!("the node answered with status {status}"))
}

/// Whether a request has failed because the node's program is older than the request.
pub(crate) fn is_unknown_request(error: &Error) -> bool {
    *error == bare_status(StatusCode::NOT_FOUND)
}

async fn dial(address: &str, config: Arc<ClientConfig>, name: ServerName<'static>) -> io::Result<Line> {
    shake_hands(TcpStream::connect(address).await?, config, name).await
}

async fn shake_hands(stream: TcpStream, config: Arc<ClientConfig>, name: ServerName<'static>) -> io::Result<Line> {
    stream.set_nodelay(true)?;
    let stream = TlsConnector::from(Arc::clone(&config)).connect(name, stream).await?;
    let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let keys = shown.map(|certificate| keys_in_certificate(certificate)).unwrap_or_default();
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    let (end, ended) = watch::channel(false);
    tokio::spawn(async move {
        // A caller that waits for a reply gets the error from its request.
        let _ = connection.await;
        end.send_replace(true);
    });
    Ok(Line { sender, ended, keys, config })
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> Result<T, CallError> {
    tokio::time::timeout(limit, work)
        .await
        .unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut)))
        .map_err(CallError::Connect)
}

/// Asks one member; keeps the connection for the next time.
#[derive(Debug)]
pub(crate) struct Channel {
    peers: Arc<Peers>,
    target: Uuid,
    /// Taken while a request runs, so that nothing is locked while waiting; a second request at the same time makes a
    /// connection of its own.
    idle: Mutex<Option<Line>>,
}

impl Channel {
    pub(super) const fn new(peers: Arc<Peers>, target: Uuid) -> Self {
        Self { peers, target, idle: Mutex::new(None) }
    }

    /// Asks and waits for the answer; callers set their own time limit around it.
    ///
    /// # Errors
    /// When the member is not reached, or refuses.
    pub(crate) async fn post<Q: Serialize + Sync, A: DeserializeOwned>(
        &self,
        path: &str,
        request: &Q,
    ) -> Result<A, CallError> {
        let kept = self
            .idle
            .lock()
            .take()
            .filter(|line| !line.sender.is_closed() && !line.is_outdated(&self.peers, self.target));
        let mut line = match kept {
            Some(line) => line,
            None => self.connect().await?,
        };
        line.check_key(&self.peers, self.target)?;
        let answer = line.post(self.peers.pool_id(), path, request).await;
        if matches!(answer, Ok(_) | Err(CallError::Refused(_))) {
            *self.idle.lock() = Some(line);
        }
        answer
    }

    /// [`Self::post`] of an API operation.
    ///
    /// # Errors
    /// As [`Self::post`].
    pub(crate) async fn call<O: mortar_api::Operation>(&self, request: &O) -> Result<O::Answer, CallError> {
        self.post(O::PATH, request).await
    }

    pub(super) async fn connect(&self) -> Result<Line, CallError> {
        let address = self
            .peers
            .address(self.target)
            .ok_or_else(|| CallError::Connect(io::Error::other("the member's address is not known")))?;
        let name = ServerName::try_from(tls_name(self.target)).map_err(|error| CallError::Broken(error.to_string()))?;
        let config = Arc::clone(&self.peers.tls.current().client);
        within(CONNECT_TIMEOUT, dial(&address, config, name)).await
    }
}

/// One request to a node that belongs to no pool yet; its certificate proves nothing.
///
/// # Errors
/// When the node is not reached, or refuses.
pub(crate) async fn claim_call<Q: Serialize + Sync, A: DeserializeOwned>(
    address: &str,
    config: Arc<ClientConfig>,
    path: &str,
    request: &Q,
) -> Result<A, CallError> {
    stranger_call(TcpStream::connect(address), config, path, request).await
}

/// [`claim_call`] over a connection that the caller makes.
///
/// # Errors
/// As [`claim_call`].
pub(crate) async fn stranger_call<Q: Serialize + Sync, A: DeserializeOwned>(
    connecting: impl Future<Output = io::Result<TcpStream>>,
    config: Arc<ClientConfig>,
    path: &str,
    request: &Q,
) -> Result<A, CallError> {
    let name = ServerName::try_from("unclaimed.mortar").map_err(|error| CallError::Broken(error.to_string()))?;
    let mut line = within(CONNECT_TIMEOUT, async { shake_hands(connecting.await?, config, name).await }).await?;
    line.post(Uuid::nil(), path, request).await
}
