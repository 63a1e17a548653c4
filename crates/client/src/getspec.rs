//! The volfile server's side of a client: fetches the volfile, follows its changes, survives the server.
//!
//! At first the servers are tried in order, and if none answers that is an error. Afterwards one connection is kept:
//! the server calls FETCHSPEC when a volume has changed, and the volfile is fetched again. When the connection breaks,
//! the next server is tried, round and round, without end. [`Contact`] tells a mount that it may have missed a change.

mod contact;
mod trust;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mortar_logic::guard::of_list;
use mortar_logic::pool::access::plain_name;
use mortar_rpc::client::{CallError, ClientConnection, CloseReason, ConnectOptions, Events};
use mortar_rpc::tls::{self, ClientTls, Encryption, HostKey, LogPosition, UnknownServer, Vouchers};
use mortar_rpc::{AuthKind, Endpoint, Procedure, dump};
use mortar_types::{Context, Dict, Errno, Value, keys};
use mortar_wire::handshake::{GetspecReply, GetspecRequest};
use mortar_wire::message::Message as _;
use mortar_wire::programs;
use mortar_wire::xdr::{DecodeError, Writer};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

pub use contact::Contact;
use trust::ServerTrust;

const NO_SNAPSHOT: &str = ". A snapshot must be activated, and is mounted as /snaps/SNAPSHOT/VOLUME";

/// The GETSPEC flag that asks for the list of other volfile servers (`glusterfsd-mgmt.c: glusterfs_volfile_fetch_one`).
const WANT_SERVERS: u32 = 1;

/// Servers named by other servers are added only until the list has this length.
const SERVERS_MAX: usize = 64;

const HEARTBEAT_EVERY: Duration = Duration::from_millis(300);
/// With a heartbeat, a server is given up as soon as a brick is.
const SILENT_AT_MOST: Duration = Duration::from_secs(1);
/// With a heartbeat, the time for each server in the first rounds, for which applications may be waiting.
const HURRIED_ROUNDS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(1)];

const BACKOFF_FIRST: Duration = Duration::from_millis(100);
const BACKOFF_LONGEST: Duration = Duration::from_secs(3);

/// Which volfile to fetch, and from which servers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GetspecOptions {
    /// In the order in which they are tried; at least one.
    pub servers: Vec<Endpoint>,
    /// The volfile's key, such as `/imap0` or `shd/imap0`.
    pub key: String,
    /// The highest op-version that this client supports; GlusterFS 10 sends 100000.
    pub op_version: u32,
    /// The timeout for connecting and for each reply.
    pub timeout: Duration,
    /// If a server is silent for this long during a request, the next one is tried.
    pub ping_timeout: Duration,
    /// Pings the server all the time, so that its loss is noticed without a request ([`VolfileServer::contact`]).
    pub heartbeat: bool,
    /// The keys of both ends, if the caller knows them. Otherwise they are the host's own and its known servers'.
    pub tls: Option<ClientTls>,
    /// The secret of an invitation. It is sent only over TLS.
    pub invitation: Option<String>,
}

impl GetspecOptions {
    pub fn new(servers: Vec<Endpoint>, key: impl Into<String>) -> Self {
        Self {
            servers,
            key: key.into(),
            op_version: 100_000,
            timeout: Duration::from_secs(10),
            ping_timeout: Duration::from_secs(10),
            heartbeat: false,
            tls: None,
            invitation: None,
        }
    }
}

/// Parses a volfile server from the command line: `HOST:PORT`, with IPv6 addresses in brackets. `None` if it is
/// malformed.
pub fn endpoint(text: &str) -> Option<Endpoint> {
    if let Ok(address) = text.parse() {
        return Some(Endpoint::Address(address));
    }
    let (host, port) = text.rsplit_once(':')?;
    (!host.is_empty()).then_some(())?;
    Some(Endpoint::Host { host: host.to_owned(), port: port.parse().ok()? })
}

/// The server's TCP port; `None` for a Unix socket.
pub const fn port_of(server: &Endpoint) -> Option<u16> {
    match server {
        Endpoint::Host { port, .. } => Some(*port),
        Endpoint::Address(address) => Some(address.port()),
        Endpoint::Unix(_) => None,
    }
}

/// Why a server gave no volfile.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum GetspecError {
    #[error("no volfile server is named")]
    NoServer,
    #[error("cannot connect to volfile server {server}: {reason}")]
    Unreachable { server: String, reason: String },
    #[error("volfile server {server} does not answer")]
    Timeout { server: String },
    #[error("volfile server {server} has no volume {key}{}", if .key.starts_with("/snaps/") { NO_SNAPSHOT } else { "" })]
    UnknownVolume { server: String, key: String },
    #[error("volume {key} needs a newer client (volfile server {server})")]
    TooOld { server: String, key: String },
    #[error("volfile server {server} refuses {key}: {errno}")]
    Refused { server: String, key: String, errno: Errno },
    #[error("volfile server {server} answers nonsense: {reason}")]
    Protocol { server: String, reason: String },
    #[error("volfile server {server} gives {key} only over TLS")]
    NeedsTls { server: String, key: String },
    /// `caveat`: a sentence on why the admission will not last, or nothing.
    #[error(
        "this host is not let into volume {volume} yet. {caveat}On a server, run: mortar client admit {name} {code}"
    )]
    AwaitsAdmission { volume: String, name: String, code: String, caveat: String },
    /// `files`: those that hold the expected keys.
    #[error(
        "volfile server {server} has a key that this host does not know: it may be revoked or detached, or another machine may answer in its place{}",
        way_out(files)
    )]
    Untrusted { server: String, files: String },
    #[error("{0}")]
    OwnKey(String),
}

fn way_out(files: &str) -> String {
    if files.is_empty() {
        return String::new();
    }
    format!(". If the pool was really made anew, or the volume is no longer secured, run: rm {files}")
}

impl GetspecError {
    /// Whether a server replied with a refusal. That is more useful to report than an unreachable server.
    pub const fn is_an_answer(&self) -> bool {
        !matches!(self, Self::NoServer | Self::Unreachable { .. } | Self::Timeout { .. } | Self::Protocol { .. })
    }
}

/// A followed volfile. Dropping it ends the connection.
#[derive(Debug)]
pub struct VolfileServer {
    volfile: watch::Receiver<Arc<str>>,
    refreshes: mpsc::Sender<oneshot::Sender<()>>,
    contact: Option<Arc<Contact>>,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for VolfileServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl VolfileServer {
    /// Fetches the volfile from the first server that gives it. The error is the last server's, unless one of them said
    /// that the volume does not exist: that is the more useful one.
    pub async fn connect(options: GetspecOptions) -> Result<Self, GetspecError> {
        let mut follower = Follower {
            servers: options.servers.clone(),
            at: 0,
            trust: ServerTrust::of(&options),
            has_volfile: false,
            options,
        };
        let mut worst = GetspecError::NoServer;
        for at in 0..follower.servers.len() {
            follower.at = at;
            match follower.fetch_anew().await {
                Ok((session, text)) => {
                    let (sender, volfile) = watch::channel(text);
                    let (refreshes, asked) = mpsc::channel(1);
                    let is_cut_off = session.news.is_cut_off.load(Ordering::Relaxed);
                    let contact = if is_cut_off { Contact::lapsed() } else { Contact::default() };
                    let contact = follower.options.heartbeat.then(|| Arc::new(contact));
                    let task = tokio::spawn(follower.follow(session, sender, asked, contact.clone()));
                    return Ok(Self { volfile, refreshes, contact, task });
                }
                Err(error) if worst.is_an_answer() => {
                    tracing::info!(%error, "no volfile");
                }
                Err(error) => {
                    tracing::info!(%error, "no volfile");
                    worst = error;
                }
            }
        }
        Err(worst)
    }

    /// Watches the text of the volfile.
    pub fn volfile(&self) -> watch::Receiver<Arc<str>> {
        self.volfile.clone()
    }

    /// `None` without [`GetspecOptions::heartbeat`].
    pub fn contact(&self) -> Option<Arc<Contact>> {
        self.contact.clone()
    }

    /// Fetches the volfile anew, from the next server if this one is gone. Returns false if none gives it in two rounds.
    pub async fn refresh(&self) -> bool {
        let (done, fetched) = oneshot::channel();
        self.refreshes.send(done).await.is_ok() && fetched.await.is_ok()
    }
}

/// A connection to one volfile server, and its events.
struct Session {
    connection: Arc<ClientConnection>,
    server: String,
    news: Arc<News>,
    /// The key that this end has shown.
    key: Option<HostKey>,
}

impl Session {
    /// Renews `contact` until the connection ends. Without a contact, never returns.
    async fn beat(&self, contact: Option<&Contact>) {
        let Some(contact) = contact else { return std::future::pending().await };
        self.connection.set_ping_timeout(SILENT_AT_MOST);
        loop {
            let (asked, context) = (Instant::now(), Context::default());
            let ping = self.connection.call(dump::PING, AuthKind::V2, &context, BytesMut::new(), None);
            if matches!(ping.await, Err(CallError::Disconnected)) {
                return;
            }
            contact.renew(asked);
            tokio::time::sleep(HEARTBEAT_EVERY).await;
        }
    }

    /// Whether this host has rotated its key since. The pool learns of the new one by a new connection.
    fn has_old_key(&self) -> bool {
        self.key.as_ref().is_some_and(|key| key.newest() != *key)
    }
}

#[derive(Default)]
struct News {
    /// Notified when FETCHSPEC arrives or the connection closes.
    something: Notify,
    /// See [`keys::CUT_OFF`].
    is_cut_off: AtomicBool,
}

impl Events for News {
    fn callback(&self, procedure: Procedure, _body: Bytes) {
        let fetchspec = (programs::CALLBACK.number, programs::callback::FETCHSPEC);
        if (procedure.program, procedure.number) == fetchspec {
            self.something.notify_one();
        }
    }

    fn closed(&self, _reason: &CloseReason) {
        self.something.notify_one();
    }
}

struct Follower {
    options: GetspecOptions,
    /// The configured servers, followed by those that servers have named.
    servers: Vec<Endpoint>,
    /// The index of the server in use.
    at: usize,
    trust: ServerTrust,
    has_volfile: bool,
}

impl Follower {
    async fn follow(
        mut self,
        mut session: Session,
        volfile: watch::Sender<Arc<str>>,
        mut refreshes: mpsc::Receiver<oneshot::Sender<()>>,
        contact: Option<Arc<Contact>>,
    ) {
        loop {
            let mut asked = tokio::select! {
                biased;
                () = session.news.something.notified() => Vec::new(),
                asked = refreshes.recv() => Vec::from_iter(asked),
                () = session.beat(contact.as_deref()) => Vec::new(),
            };
            let fetched = if session.connection.is_closed() || session.has_old_key() {
                None
            } else {
                self.fetch(&session).await.ok()
            };
            let text = match fetched {
                Some(text) => text,
                None => {
                    tracing::info!(server = %session.server, "the connection to the volfile server has ended");
                    if !session.connection.is_closed() && session.has_old_key() {
                        // The server is not at fault, so it is asked first.
                        self.at += self.servers.len() - 1;
                    }
                    drop(session);
                    let (next, text) = loop {
                        tokio::select! {
                            found = self.reconnect(&mut asked) => break found,
                            // The network may be back, so the rounds begin anew, without their pauses.
                            Some(refresh) = refreshes.recv() => asked.push(refresh),
                        }
                    };
                    tracing::info!(server = %next.server, "connected to a volfile server");
                    session = next;
                    text
                }
            };
            volfile.send_if_modified(|known| {
                let changed = **known != *text;
                if changed {
                    *known = text;
                }
                changed
            });
            for asked in asked {
                // The caller may have given up.
                let _ = asked.send(());
            }
        }
    }

    /// Goes round the servers until one gives the volfile. Those who have `asked` are refused after the second round.
    async fn reconnect(&mut self, asked: &mut Vec<oneshot::Sender<()>>) -> (Session, Arc<str>) {
        let (mut wait, mut hurried) = (BACKOFF_FIRST, HURRIED_ROUNDS.into_iter());
        loop {
            let limit = hurried.next().filter(|_| self.options.heartbeat).unwrap_or(Duration::MAX);
            for _ in 0..self.servers.len() {
                self.at = (self.at + 1) % self.servers.len();
                match tokio::time::timeout(limit, self.fetch_anew()).await {
                    Ok(Ok(found)) => return found,
                    Ok(Err(error)) => tracing::debug!(%error, "no volfile"),
                    Err(_) => tracing::debug!(?limit, "no volfile in time"),
                }
            }
            if hurried.as_slice().is_empty() {
                asked.clear();
            }
            tokio::time::sleep(wait).await;
            wait = (wait * 2).min(BACKOFF_LONGEST);
        }
    }

    async fn fetch_anew(&mut self) -> Result<(Session, Arc<str>), GetspecError> {
        match self.fetch_over(self.trust.insists_on_tls()).await {
            Err(GetspecError::NeedsTls { .. }) => self.fetch_over(true).await,
            Err(untrusted @ GetspecError::Untrusted { .. }) if self.trust.takes_vouchers() => {
                match self.is_vouched_for().await {
                    Ok(true) => self.fetch_over(true).await,
                    Ok(false) | Err(_) => Err(untrusted),
                }
            }
            fetched => fetched,
        }
    }

    /// Asks a server with an unknown key who has taken it in. Nothing else that it says counts.
    async fn is_vouched_for(&mut self) -> Result<bool, GetspecError> {
        let session = self.connect(Some(ClientTls { servers: None, ..self.trust.tls()? })).await?;
        let xdata = Dict::new().with(keys::VOUCHERS, Value::Int(1)).into();
        let reply = self.ask(&session, GetspecRequest { flags: 0, key: String::new(), xdata }).await?;
        let vouchers = Vouchers::from_json(reply.xdata.into_dict().get_str(keys::VOUCHERS).unwrap_or_default());
        Ok(self.trust.admit(session.connection.server_keys(), &vouchers))
    }

    async fn fetch_over(&mut self, is_encrypted: bool) -> Result<(Session, Arc<str>), GetspecError> {
        let session = self.connect(is_encrypted.then(|| self.trust.tls()).transpose()?).await?;
        let text = self.fetch(&session).await?;
        Ok((session, text))
    }

    async fn connect(&self, tls: Option<ClientTls>) -> Result<Session, GetspecError> {
        let (key, tls) = (tls.as_ref().map(|tls| tls.key.clone()), tls.map(Encryption::Keys));
        let endpoint = self.servers.get(self.at).ok_or(GetspecError::NoServer)?;
        let news = Arc::new(News::default());
        let options = ConnectOptions {
            connect_timeout: self.options.timeout,
            ping_timeout: self.options.ping_timeout,
            ..ConnectOptions::default()
        };
        let server = endpoint.to_string();
        let events = Arc::clone(&news) as Arc<dyn Events>;
        let connecting = ClientConnection::connect_with(endpoint, options, tls.as_ref(), events);
        let connection = connecting.await.map_err(|error| self.not_connected(server.clone(), &error))?;
        let key = key.filter(|_| connection.server_key().is_some());
        Ok(Session { connection, server, news, key })
    }

    fn not_connected(&self, server: String, error: &io::Error) -> GetspecError {
        let files = self.trust.files();
        if error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<UnknownServer>) {
            return GetspecError::Untrusted { server, files };
        }
        // A server that knows no TLS takes the handshake for a bad record, and closes the connection. So does one that
        // is ending, which is why this does not count as an answer.
        let is_closed = matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset);
        let reason = if is_closed { format!("it speaks no TLS{}", way_out(&files)) } else { error.to_string() };
        GetspecError::Unreachable { server, reason }
    }

    async fn ask(&self, session: &Session, request: GetspecRequest) -> Result<GetspecReply, GetspecError> {
        let server = || session.server.clone();
        let protocol = |error: DecodeError| GetspecError::Protocol { server: server(), reason: error.to_string() };
        let procedure =
            Procedure::new(programs::HANDSHAKE.number, programs::HANDSHAKE.version, programs::handshake::GETSPEC);
        let mut head = Writer::new();
        request.encode(&mut head);
        let context = Context::default();
        let call = session.connection.call(procedure, AuthKind::V2, &context, head.into_inner(), None);
        let answer = match tokio::time::timeout(self.options.timeout, call).await {
            Err(_) => return Err(GetspecError::Timeout { server: server() }),
            Ok(Err(CallError::Disconnected)) => {
                let reason = "the server closed the connection".to_owned();
                return Err(GetspecError::Unreachable { server: server(), reason });
            }
            Ok(Err(error)) => return Err(GetspecError::Protocol { server: server(), reason: error.to_string() }),
            Ok(Ok(answer)) => answer,
        };
        GetspecReply::decode(answer).map_err(protocol)
    }

    async fn fetch(&mut self, session: &Session) -> Result<Arc<str>, GetspecError> {
        let server = || session.server.clone();
        let asked = self.options.key.clone();
        let key = || asked.clone();
        let reply = self.ask(session, self.request(session.key.as_ref())).await?;
        let (xdata, connection) = (reply.xdata.into_dict(), &session.connection);
        // On success `op_ret` is the text's length. An empty volfile counts as a failure.
        let is_given = reply.op_ret > 0 && !reply.spec.is_empty();
        let members = xdata.get_str(keys::MEMBER_KEYS).and_then(of_list);
        if (connection.server_key().is_some() || connection.is_local()) && (is_given || members.is_some()) {
            let as_of = xdata.get_str(keys::MEMBERS_AS_OF).and_then(LogPosition::parse);
            if let Some(file) = as_of.and_then(|as_of| self.trust.proof_of_leaving(connection.server_keys(), as_of)) {
                return Err(GetspecError::Untrusted { server: server(), files: file.path().display().to_string() });
            }
            self.trust.learn(members, as_of, connection.is_local());
        }
        if !is_given {
            if xdata.contains(keys::NEEDS_TLS) {
                return Err(GetspecError::NeedsTls { server: server(), key: key() });
            }
            if let (Some(name), Some(server_key)) = (xdata.get_str(keys::WAITS_AS), connection.server_key()) {
                let code = tls::code(self.trust.tls()?.key.public(), server_key);
                let volume = asked.trim_start_matches('/').to_owned();
                let caveat = crate::host_key::why_fleeting().map(|why| format!("{why} ")).unwrap_or_default();
                return Err(GetspecError::AwaitsAdmission { volume, name: plain_name(name), code, caveat });
            }
            return Err(match Errno(reply.op_errno) {
                Errno::ENOENT => GetspecError::UnknownVolume { server: server(), key: key() },
                Errno::EOPNOTSUPP => GetspecError::TooOld { server: server(), key: key() },
                errno => GetspecError::Refused { server: server(), key: key(), errno },
            });
        }
        // The key is replaced before the volfile is passed on, which may ask for new connections to the bricks.
        if let Some(due) =
            xdata.get_str(keys::DUE_KEY).and_then(|key| key.parse().ok()).filter(|_| session.key.is_some())
        {
            self.trust.rotate(due).await;
            if session.has_old_key() {
                session.news.something.notify_one();
            }
        }
        if let Some(others) = xdata.get_str("cluster.brick-vol-servers").or_else(|| xdata.get_str("servers-list")) {
            self.learn(others);
        }
        let had_volfile = std::mem::replace(&mut self.has_volfile, true);
        if self.options.heartbeat && xdata.contains(keys::CUT_OFF) {
            if had_volfile {
                return Err(GetspecError::Unreachable {
                    server: server(),
                    reason: "it is cut off from its pool".to_owned(),
                });
            }
            // A pool without a majority can be mounted. The search for a better server begins at once.
            session.news.something.notify_one();
            session.news.is_cut_off.store(true, Ordering::Relaxed);
        }
        Ok(reply.spec.into())
    }

    fn request(&self, shown: Option<&HostKey>) -> GetspecRequest {
        let is_encrypted = shown.is_some();
        let mut xdata = Dict::new()
            .with("min-op-version", Value::Int(1))
            .with("max-op-version", Value::Int(self.options.op_version.into()))
            .with("mortar.witness", Value::Int(1))
            .with(keys::HAS_KEY, Value::Int(1));
        if is_encrypted {
            xdata.set(keys::HOST_NAME, Value::str(rustix::system::uname().nodename().to_string_lossy()));
        }
        if shown.is_some_and(HostKey::is_new) {
            xdata.set(keys::KEY_IS_NEW, Value::Int(1));
        }
        if let Some(secret) = self.options.invitation.clone().filter(|_| is_encrypted) {
            xdata.set(keys::INVITATION, Value::str(secret));
        }
        GetspecRequest { flags: WANT_SERVERS, key: self.options.key.clone(), xdata: xdata.into() }
    }

    /// Adds the servers of a list `host:port host:port …`. Malformed entries are skipped.
    fn learn(&mut self, others: &str) {
        for other in others.split_whitespace() {
            let Some((host, port)) = other.rsplit_once(':') else { continue };
            let Ok(port) = port.parse() else { continue };
            let endpoint = Endpoint::Host { host: host.to_owned(), port };
            if self.servers.len() < SERVERS_MAX && !self.servers.contains(&endpoint) {
                self.servers.push(endpoint);
            }
        }
    }
}

#[cfg(test)]
mod tests;
