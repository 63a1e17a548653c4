//! Listening sockets and the accept loop.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mortar_types::{ClientId, Errno};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket, UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::server::connection::{Connection, Peer};
use crate::server::driver;
use crate::server::options::Options;
use crate::server::pauses::ForegroundClients;
use crate::server::pulse::{self, Connections};
use crate::server::room::Room;
use crate::server::secure::secure;
use crate::server::session::Service;
use crate::socket::{Stream, set_options};

/// Connections waiting to be accepted (`transport.listen-backlog` of generated volfiles).
const BACKLOG: u32 = 1024;

/// How long accepting pauses when the process has no descriptor left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener),
    Handed(mpsc::Receiver<UnixStream>),
}

/// A bound socket that does not serve yet, so that its port is known before.
#[derive(Debug)]
pub struct Listener {
    socket: Socket,
    /// The path of a Unix socket. It is removed when the listener is dropped.
    unix_path: Option<PathBuf>,
}

impl Listener {
    /// Listens on a TCP address; port 0 lets the kernel choose. Must be called within a tokio runtime.
    pub fn bind_tcp(address: SocketAddr) -> io::Result<Self> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        if address.is_ipv6() {
            // `::` stands for IPv4, too, whatever the machine's default is.
            rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
        }
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(Self { socket: Socket::Tcp(socket.listen(BACKLOG)?), unix_path: None })
    }

    /// Listens on a Unix socket. One left behind by a process that was killed is replaced; anything else at that path,
    /// and a socket that still answers, is an error. Must be called within a tokio runtime.
    pub fn bind_unix(path: &Path) -> io::Result<Self> {
        let socket = Socket::Unix(bind_unix_socket(path)?);
        Ok(Self { socket, unix_path: Some(path.to_owned()) })
    }

    /// A listener that gets its connections through a channel, from a socket that serves other protocols too.
    pub fn handed() -> (mpsc::Sender<UnixStream>, Self) {
        let (sender, connections) = mpsc::channel(BACKLOG as usize);
        (sender, Self { socket: Socket::Handed(connections), unix_path: None })
    }

    /// The TCP address; `None` for a Unix socket.
    pub fn local_address(&self) -> Option<SocketAddr> {
        match &self.socket {
            Socket::Tcp(listener) => listener.local_addr().ok(),
            Socket::Unix(_) | Socket::Handed(_) => None,
        }
    }

    /// Accepts connections in the background until the returned [`Server`] is shut down or dropped.
    pub fn serve(self, service: Arc<dyn Service>, options: Options) -> Server {
        let (stop, stopped) = watch::channel(false);
        let task = tokio::spawn(accept(self, service, options, stopped));
        Server { stop, task: Some(task) }
    }

    async fn accept(&mut self, options: &Options) -> io::Result<(Stream, Peer)> {
        let stream = match &mut self.socket {
            Socket::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                let local = stream.local_addr()?;
                set_options(&stream, options.keepalive, options.user_timeout)?;
                return Ok((Stream::Tcp(stream), Peer::Tcp { remote, local }));
            }
            Socket::Unix(listener) => listener.accept().await?.0,
            Socket::Handed(connections) => match connections.recv().await {
                Some(stream) => stream,
                None => std::future::pending().await,
            },
        };
        let credential = stream.peer_cred()?;
        Ok((Stream::Unix(stream), Peer::Unix { uid: credential.uid(), pid: credential.pid() }))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(path) = &self.unix_path {
            // The socket may already have been removed with its directory.
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Listens on `path`. A socket that a dead process has left there is replaced.
pub fn bind_unix_socket(path: &Path) -> io::Result<UnixListener> {
    match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && is_stale_socket(path) => {
            std::fs::remove_file(path)?;
            UnixListener::bind(path)
        }
        bound => bound,
    }
}

fn is_stale_socket(path: &Path) -> bool {
    let is_socket = std::fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    let refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    is_socket && std::os::unix::net::UnixStream::connect(path).err().is_some_and(refused)
}

/// Whether the process lacks descriptors or memory, so that an immediate retry would fail too.
fn is_shortage(error: &io::Error) -> bool {
    let shortages = [Errno::EMFILE, Errno::ENFILE, Errno::ENOMEM, Errno(rustix::io::Errno::NOBUFS.raw_os_error())];
    shortages.contains(&Errno::from_io(error))
}

/// A running accept loop.
#[derive(Debug)]
pub struct Server {
    stop: watch::Sender<bool>,
    task: Option<tokio::task::JoinHandle<()>>,
}

impl Server {
    /// Stops accepting, closes all connections and waits until their sessions have ended.
    pub async fn shutdown(mut self) {
        self.stop.send_replace(true);
        if let Some(task) = self.task.take() {
            // The task panics only when a service's `connected` does, and only the log can report it.
            let _ = task.await;
        }
    }
}

/// Numbers connections process-wide, over all listeners. 0 stands for "no connection".
static NEXT_CONNECTION: AtomicU64 = AtomicU64::new(1);

/// How many connections each address has.
#[derive(Default)]
struct Hosts(Mutex<HashMap<IpAddr, usize>>);

/// Counts a connection until it is dropped.
struct Counted(Arc<Hosts>, Option<IpAddr>);

impl Hosts {
    /// `None`: the peer's address has `most` connections already.
    fn count(self: &Arc<Self>, peer: &Peer, most: usize) -> Option<Counted> {
        let Peer::Tcp { remote, .. } = peer else { return Some(Counted(Arc::clone(self), None)) };
        let mut hosts = self.0.lock();
        let count = hosts.entry(remote.ip()).or_default();
        (*count < most).then(|| {
            *count += 1;
            Counted(Arc::clone(self), Some(remote.ip()))
        })
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let Some(address) = self.1 else { return };
        if let Entry::Occupied(mut count) = self.0.0.lock().entry(address) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

async fn accept(
    mut listener: Listener,
    service: Arc<dyn Service>,
    options: Options,
    mut stopped: watch::Receiver<bool>,
) {
    let (open, others, room) = (Arc::<Connections>::default(), Arc::<ForegroundClients>::default(), Room::default());
    if options.pulse {
        pulse::start(&open, tokio::runtime::Handle::current());
    }
    let (mut tasks, hosts) = (JoinSet::new(), Arc::<Hosts>::default());
    let stop = stopped.clone();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept(&options) => accepted,
            // This also completes when the `Server` is dropped.
            _ = stopped.wait_for(|stop| *stop) => break,
            Some(_) = tasks.join_next() => continue,
        };
        match accepted {
            Ok((stream, peer)) if tasks.len() >= options.connections_max => {
                tracing::warn!(%peer, limit = options.connections_max, "too many connections, closing the new one");
                drop(stream);
            }
            Ok((stream, peer)) => {
                let limit = options.connections_per_address_max;
                let Some(counted) = hosts.count(&peer, limit) else {
                    tracing::warn!(%peer, limit, "too many connections from one address, closing the new one");
                    continue;
                };
                let shared = (Arc::clone(&others), room.clone());
                let serving =
                    serve(stream, peer, Arc::clone(&service), options, Arc::clone(&open), shared, stop.clone());
                tasks.spawn(async move {
                    serving.await;
                    drop(counted);
                });
            }
            Err(error) if is_shortage(&error) => {
                tracing::warn!(%error, "accepting a connection failed");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
            // The peer was gone again before its socket could be set up.
            Err(error) => tracing::debug!(%error, "accepting a connection failed"),
        }
    }
    drop(listener);
    let open: Vec<_> = open.lock().values().filter_map(Weak::upgrade).collect();
    for connection in open {
        connection.close();
    }
    while tasks.join_next().await.is_some() {}
}

/// Serves one accepted connection to its end.
async fn serve(
    stream: Stream,
    peer: Peer,
    service: Arc<dyn Service>,
    options: Options,
    open: Arc<Connections>,
    shared: (Arc<ForegroundClients>, Room),
    mut stopped: watch::Receiver<bool>,
) {
    let secured = tokio::select! {
        secured = secure(stream, &*service, options.admission_timeout) => secured,
        _ = stopped.wait_for(|stop| *stop) => return,
    };
    let (stream, proof) = match secured {
        Ok(secured) => secured,
        // An admin needs to know why a certificate was refused.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => return tracing::info!(%peer, %error, "TLS failed"),
        Err(error) => return tracing::debug!(%peer, %error, "a connection ended before its first message"),
    };
    let (read, write) = stream.into_split();
    let id = ClientId(NEXT_CONNECTION.fetch_add(1, Ordering::Relaxed));
    let connection = Arc::new(Connection::new(id, peer, proof, write));
    open.lock().insert(id, Arc::downgrade(&connection));
    // The accept loop may have closed all open connections just before this one was among them.
    if *stopped.borrow() || stopped.has_changed().is_err() {
        connection.close();
    }
    driver::run(connection, read, service, options, shared).await;
    open.lock().remove(&id);
}
