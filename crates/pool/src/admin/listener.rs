//! The listening sockets of the HTTP service.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use mortar_api::access::PublicKey;
use mortar_rpc::tls::keys_in_certificate;
use rustix::net::RecvFlags;
use rustls::pki_types::CertificateDer;
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use uuid::Uuid;

use super::routing::{Caller, LocalUser};
use super::strangers::STRANGER_TIMEOUT;
use crate::connection_limit::BoundedTasks;
use crate::members::node::Node;
use crate::members::tls::Material;

/// A handshake that takes longer is given up.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Without a request's head within this time the connection is closed; members keep theirs busy with heartbeats.
const HEAD_TIMEOUT: Duration = Duration::from_secs(120);
/// The limit on connections that are still in their TLS handshake.
const HANDSHAKES_MAX: usize = 256;
/// The limit on connections of members; each member keeps a handful.
const MEMBERS_MAX: usize = 512;
const STRANGERS_MAX: usize = 32;
const BACKLOG: u32 = 128;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The bound pool port.
#[derive(Debug)]
pub(crate) struct PeerListener(TcpListener);

impl PeerListener {
    /// # Errors
    /// When the address is taken or not this machine's.
    pub(crate) fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        if address.is_ipv6() {
            // `::` stands for IPv4, too, whatever the machine's default is.
            rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
        }
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(Self(socket.listen(BACKLOG)?))
    }
}

/// Serves members, and strangers (callers without a certificate) that want to claim this node, until dropped. Each kind
/// has its own connection limit, so that strangers cannot keep members out.
pub(crate) async fn serve_peers(listener: PeerListener, node: Arc<Node>, router: Router) {
    let mut handshakes = BoundedTasks::new(HANDSHAKES_MAX);
    let (mut members, mut strangers) = (JoinSet::new(), JoinSet::new());
    loop {
        tokio::select! {
            accepted = listener.0.accept() => match accepted {
                Ok((stream, address)) => handshakes.spawn(handshake(stream, address, node.tls.current())),
                Err(error) => pause(&error).await,
            },
            Some(shaken) = handshakes.next() => {
                let Some((stream, caller, keys)) = shaken else { continue };
                let is_member = node.is_certified(with_listed_key(&node, caller, &keys));
                let (places, most) = if is_member { (&mut members, MEMBERS_MAX) } else { (&mut strangers, STRANGERS_MAX) };
                while places.try_join_next().is_some() {}
                if places.len() < most {
                    places.spawn(serve_peer(stream, caller, is_member, identified(router.clone(), &node, caller, keys)));
                } else {
                    tracing::warn!(is_member, limit = most, "too many connections to the pool's port, closing the new one");
                }
            }
        }
    }
}

async fn pause(error: &io::Error) {
    tracing::warn!(%error, "accepting a connection failed");
    tokio::time::sleep(ACCEPT_PAUSE).await;
}

/// Does the TLS handshake and identifies the caller, with the keys that it has proved; `None` if the handshake fails.
async fn handshake(
    stream: TcpStream,
    address: SocketAddr,
    material: Arc<Material>,
) -> Option<(TlsStream<TcpStream>, Caller, Vec<PublicKey>)> {
    let shaking = async {
        stream.set_nodelay(true)?;
        tokio::time::timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(Arc::clone(&material.server)).accept(stream)).await?
    };
    let stream =
        shaking.await.inspect_err(|error| tracing::debug!(%address, %error, "a peer's handshake failed")).ok()?;
    let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let keys = shown.map(|certificate| keys_in_certificate(certificate)).unwrap_or_default();
    let caller = match shown.and_then(node_of) {
        Some(uuid) => Caller::Member { uuid, generation: material.generation, key: keys.first().copied() },
        None => Caller::Stranger { address },
    };
    Some((stream, caller, keys))
}

/// A member with the one of its keys that the log has now, which may change while its connection lasts.
fn with_listed_key(node: &Node, caller: Caller, keys: &[PublicKey]) -> Caller {
    match (caller, node.peers.member_keys()) {
        (Caller::Member { uuid, generation, .. }, Some(listed)) => {
            Caller::Member { uuid, generation, key: listed.choose(uuid, keys) }
        }
        _ => caller,
    }
}

/// Gives each request of one connection its [`Caller`].
fn identified(router: Router, node: &Arc<Node>, caller: Caller, keys: Vec<PublicKey>) -> Router {
    let node = Arc::clone(node);
    router.layer(axum::middleware::map_request(move |mut request: axum::extract::Request| {
        request.extensions_mut().insert(with_listed_key(&node, caller, &keys));
        std::future::ready(request)
    }))
}

/// Serves one connection. A stranger may send only one request on it.
async fn serve_peer(stream: TlsStream<TcpStream>, caller: Caller, is_member: bool, router: Router) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    if !is_member {
        http.header_read_timeout(STRANGER_TIMEOUT).keep_alive(false);
    }
    let service = TowerToHyperService::new(router);
    if let Err(error) = http.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(?caller, %error, "a peer's connection ended");
    }
}

/// The node that a verified certificate names: its host name is `UUID.mortar` (see `identity::tls_name`). The name is
/// found by its bytes, because its place in the certificate is fixed by our own writing of it and the signature has
/// been checked.
fn node_of(certificate: &CertificateDer<'static>) -> Option<Uuid> {
    const SUFFIX: &[u8] = b".mortar";
    const UUID_BYTES: usize = 36;
    let bytes = certificate.as_ref();
    let end = bytes.windows(SUFFIX.len()).position(|window| window == SUFFIX)?;
    let text = bytes.get(end.checked_sub(UUID_BYTES)?..end)?;
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Serves root of this machine until dropped: the API, and on the same socket what 24007 serves, as on GlusterFS's
/// `glusterd.socket`. Connections that speak RPC go to `rpc`. A socket left behind by a killed daemon is replaced; one that answers
/// is an error.
///
/// # Errors
/// When the socket cannot be made.
pub(crate) fn serve_unix(
    path: &Path,
    router: Router,
    rpc: mpsc::Sender<UnixStream>,
) -> io::Result<impl Future<Output = ()> + use<>> {
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, "another daemon answers there"));
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    let router = router.layer(Extension(Caller::Local));
    Ok(async move {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) => drop(connections.spawn(serve_local(stream, router.clone(), rpc.clone()))),
                    Err(error) => pause(&error).await,
                },
                Some(_) = connections.join_next() => {}
            }
        }
    })
}

async fn serve_local(stream: UnixStream, router: Router, rpc: mpsc::Sender<UnixStream>) {
    // The socket's mode keeps other users out, but it is set a moment after the bind. So check the user too.
    let user = stream.peer_cred().map(|credentials| credentials.uid());
    if !user.is_ok_and(|user| user == 0 || user == rustix::process::geteuid().as_raw()) {
        return;
    }
    let mut first = [0];
    let peek = || Ok(rustix::net::recv(&stream, &mut first, RecvFlags::PEEK)?.0);
    if !matches!(stream.async_io(Interest::READABLE, peek).await, Ok(1)) {
        return;
    }
    // HTTP begins with a method's name, RPC with the highest byte of a record's length.
    if !first[0].is_ascii_alphabetic() {
        // The send fails only when the daemon is shutting down.
        let _ = rpc.send(stream).await;
        return;
    }
    let router = router.layer(Extension(person(&stream)));
    let served = http1::Builder::new().serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    if let Err(error) = served.await {
        tracing::debug!(%error, "a connection to the API socket ended");
    }
}

/// The user who logged in, also behind sudo(8); for a service, the user that it runs as.
fn person(stream: &UnixStream) -> LocalUser {
    let credentials = stream.peer_cred().ok();
    let login = credentials.and_then(|it| std::fs::read_to_string(format!("/proc/{}/loginuid", it.pid()?)).ok());
    let login = login.and_then(|text| text.trim().parse::<u32>().ok()).filter(|uid| *uid != u32::MAX);
    let uid = login.or_else(|| credentials.map(|it| it.uid())).unwrap_or(0).to_string();
    // The file alone is read, because a directory service may take seconds.
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let name = users.lines().find(|line| line.split(':').nth(2) == Some(&uid)).and_then(|line| line.split(':').next());
    LocalUser(name.map_or_else(|| format!("uid {uid}"), str::to_owned))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use mortar_api::Operation;
    use mortar_api::peer::List;
    use mortar_logic::pool::Command;
    use mortar_logic::pool::access::AccessChange;
    use rustls::ClientConfig;
    use rustls::pki_types::ServerName;
    use rustls::pki_types::pem::PemObject as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio_rustls::{TlsConnector, client};

    use super::super::join::Hello;
    use super::*;
    use crate::fixture;
    use crate::members::identity::{Identity, Origin, tls_name};
    use crate::members::peers::POOL_HEADER;
    use crate::members::raft::VOTE;
    use crate::members::tls::Tls;

    /// A node's pool port; member 1 belongs to the pool.
    struct Port {
        _dir: tempfile::TempDir,
        node: Arc<Node>,
        address: SocketAddr,
    }

    impl Port {
        async fn open() -> Self {
            let (dir, mortard) = fixture::mortard().await;
            Self::of(dir, mortard).await
        }

        async fn of(_dir: tempfile::TempDir, mortard: Arc<crate::mortard::Mortard>) -> Self {
            let node = Arc::clone(&mortard.node);
            node.agree(Command::AddMember { member: fixture::member(1) }).await.expect("is agreed");
            let listener = PeerListener::bind(fixture::ANY_PORT).expect("listens");
            let address = listener.0.local_addr().expect("has one");
            tokio::spawn(serve_peers(listener, Arc::clone(&node), super::super::peer_router(mortard)));
            Self { _dir, node, address }
        }

        fn stranger(&self) -> Arc<ClientConfig> {
            Arc::clone(&self.node.tls.current().stranger)
        }

        /// A client configuration with a certificate of the pool's authority for the uuid `number`.
        fn certified(&self, number: u128) -> Arc<ClientConfig> {
            let Identity { pool_id, authority, .. } = self.node.identity();
            let identity = Identity::of(Uuid::from_u128(number), pool_id, Origin::Joined, authority).expect("issues");
            Arc::clone(&Tls::new(&identity).expect("is usable").current().client)
        }

        /// As [`Self::certified`], for a host's key.
        fn certified_with_key(&self, number: u128) -> (Arc<ClientConfig>, PublicKey) {
            let Identity { pool_id, authority, .. } = self.node.identity();
            let identity = Identity::of(Uuid::from_u128(number), pool_id, Origin::Joined, authority).expect("issues");
            let (identity, key) = identity.with_host_key(&self._dir.path().join("other.key")).expect("makes a key");
            (Arc::clone(&Tls::new(&identity).expect("is usable").current().client), key.public())
        }

        /// Sends a request that announces `length` bytes and has `body`.
        async fn send(
            &self,
            who: Arc<ClientConfig>,
            path: &str,
            length: usize,
            body: &str,
        ) -> client::TlsStream<TcpStream> {
            let name = ServerName::try_from(tls_name(self.node.uuid())).expect("is a name");
            let stream = TcpStream::connect(self.address).await.expect("connects");
            let mut stream = TlsConnector::from(who).connect(name, stream).await.expect("shakes hands");
            let pool = self.node.peers.pool_id();
            let request =
                format!("POST /v1/{path} HTTP/1.1\r\n{POOL_HEADER}: {pool}\r\ncontent-length: {length}\r\n\r\n{body}");
            // The server may already have closed a connection that exceeds its limit.
            let _ = stream.write_all(request.as_bytes()).await;
            stream
        }

        /// The status of the answer.
        async fn ask(&self, who: Arc<ClientConfig>, path: &str, length: usize, body: &str) -> String {
            let mut start = [0; "HTTP/1.1 200".len()];
            let asking = async { self.send(who, path, length, body).await.read_exact(&mut start).await };
            tokio::time::timeout(Duration::from_secs(30), asking).await.expect("in time").expect("answers");
            String::from_utf8_lossy(&start["HTTP/1.1 ".len()..]).into_owned()
        }
    }

    #[tokio::test]
    async fn a_stranger_is_refused_without_its_body_being_read() {
        let port = Port::open().await;
        assert_eq!(port.ask(port.stranger(), List::PATH, 1 << 20, "").await, "403");
        assert_eq!(port.ask(port.stranger(), Hello::PATH, 2, "{}").await, "200");
        let padded = format!("{:5000}", "{}");
        assert_eq!(port.ask(port.stranger(), Hello::PATH, padded.len(), &padded).await, "403");
    }

    /// The routes come from the router itself, so a new one is tried too.
    #[tokio::test]
    async fn every_route_but_four_refuses_strangers_and_revoked_members() {
        let (dir, mortard) = fixture::mortard().await;
        let listed = format!("{:?}", super::super::peer_router(Arc::clone(&mortard)));
        let paths: BTreeSet<&str> = listed.split('"').filter_map(|text| text.strip_prefix("/v1/")).collect();
        assert!(paths.len() > 60 && paths.contains(VOTE), "{paths:?}");
        mortard.node.record_missing_keys().await.expect("raises the version");
        let port = Port::of(dir, mortard).await;
        let (revoked, key) = port.certified_with_key(1);
        port.node.record_key_of(Uuid::from_u128(1), Some(key)).await.expect("is agreed");
        port.node.change_access(AccessChange::RevokeMember { uuid: Uuid::from_u128(1) }).await.expect("is agreed");
        for path in paths {
            // 400: the request is read, and `{}` is none.
            let expected = match path {
                "claim/hello" => ["200", "200"],
                "claim/claim" | "claim/knock" => ["400", "400"],
                "internal/heartbeat" => ["403", "400"],
                _ => ["403", "403"],
            };
            for (who, status) in [port.stranger(), Arc::clone(&revoked)].into_iter().zip(expected) {
                assert_eq!(port.ask(who, path, 2, "{}").await, status, "{path}");
            }
        }
    }

    #[tokio::test]
    async fn unfinished_requests_of_strangers_keep_no_member_out() {
        let port = Port::open().await;
        let mut unfinished = Vec::new();
        for _ in 0..MEMBERS_MAX + 8 {
            let sent = tokio::time::timeout(Duration::from_secs(30), port.send(port.stranger(), Hello::PATH, 2, "{"));
            unfinished.push(sent.await.expect("is accepted"));
        }
        assert_eq!(port.ask(port.certified(1), List::PATH, 2, "{}").await, "200");
    }

    #[tokio::test]
    async fn members_have_their_number_of_connections() {
        let port = Port::open().await;
        let (member, mut held) = (port.certified(1), Vec::new());
        while held.len() <= MEMBERS_MAX {
            let mut stream = port.send(Arc::clone(&member), Hello::PATH, 2, "{}").await;
            if stream.read_exact(&mut [0]).await.is_err() {
                break;
            }
            held.push(stream);
        }
        assert_eq!(held.len(), MEMBERS_MAX);
    }

    #[tokio::test]
    async fn a_certificate_for_an_unknown_id_reaches_the_consensus_only() {
        let port = Port::open().await;
        assert_eq!(port.ask(port.certified(2), List::PATH, 2, "{}").await, "403");
        assert_eq!(port.ask(port.certified(2), VOTE, 2, "{}").await, "400", "it is read, and is no vote");
    }

    #[tokio::test]
    async fn with_keys_in_the_log_the_pools_authority_alone_opens_nothing() {
        let (_dir, mortard) = fixture::mortard().await;
        let node = Arc::clone(&mortard.node);
        node.record_missing_keys().await.expect("raises the version");
        let port = Port::of(_dir, mortard).await;
        let (uuid, (member, key)) = (Uuid::from_u128(1), port.certified_with_key(1));
        node.record_key_of(uuid, Some(key)).await.expect("is agreed");

        assert_eq!(port.ask(Arc::clone(&member), List::PATH, 2, "{}").await, "200");
        for forged in [1, 2] {
            assert_eq!(port.ask(port.certified(forged), VOTE, 2, "{}").await, "403", "node {forged}");
        }
        node.change_access(AccessChange::RevokeMember { uuid }).await.expect("is agreed");
        assert_eq!(port.ask(member, VOTE, 2, "{}").await, "403");
    }

    #[test]
    fn a_certificate_names_its_node() {
        let uuid = Uuid::new_v4();
        let identity = Identity::fresh(uuid).expect("makes");
        let der = CertificateDer::from_pem_slice(identity.certificate.as_bytes()).expect("is PEM");
        assert_eq!(node_of(&der), Some(uuid));
        let authority = CertificateDer::from_pem_slice(identity.authority.certificate.as_bytes()).expect("is PEM");
        assert_eq!(node_of(&authority), None);
    }
}
