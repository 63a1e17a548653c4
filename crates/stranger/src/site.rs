//! A daemon with a secured volume whose door is shut, and bricks, on a loopback address of their own.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use mortar_api::Operation;
use mortar_api::volume::{BrickRef, Create, Layout};
use mortar_brick::options::BrickOptions;
use mortar_brick::server::{Brick, BrickService, Stack};
use mortar_brick::store::{Store, initialise};
use mortar_logic::guard::{Guard, KEY_FILE};
use mortar_pool::{Daemon, DoorMode, Options, Web};
use mortar_rpc::server::{self, Listener, Server};
use mortar_rpc::tls::HostKey;
use mortar_types::Gfid;
use mortar_wire::record::RECORD_BYTES_MAX;
use mortar_wire::volfile::{Volfile, VolfileVolume};
use tempfile::TempDir;
use tokio::runtime::Runtime;

pub const VOLUME: &str = "v";
/// The name by which clients ask for each of the bricks.
pub const BRICK: &str = "/brick";

/// Needs root, for the bricks.
pub struct Site {
    /// What is 24007 on a server.
    pub volfiles: SocketAddr,
    /// What is 24008.
    pub pool: SocketAddr,
    /// What is 24010.
    pub console: SocketAddr,
    /// A brick with a guard.
    pub brick: SocketAddr,
    /// A brick with `server.ssl`.
    pub ssl_brick: SocketAddr,
    _running: (Daemon, [Server; 2]),
    _runtime: Runtime,
    pub dir: TempDir,
}

impl Site {
    /// # Panics
    /// When something cannot be started.
    pub fn start() -> Self {
        let (dir, runtime) = (tempfile::tempdir().expect("a directory"), Runtime::new().expect("threads"));
        let [a, b, c, ..] = Gfid::random().0;
        let listen = IpAddr::from([127, a | 128, b, c.clamp(2, 254)]);
        let free = [(); 3].map(|()| TcpListener::bind((listen, 0)).expect("a port"));
        let [volfiles, pool, console] = free.map(|listener| listener.local_addr().expect("has one"));
        let [data_dir, run_dir, log_dir] = ["data", "run", "log"].map(|name| dir.path().join(name));
        let (port, peer_port, web, door) = (volfiles.port(), pool.port(), Web::At(console), DoorMode::Shut);
        let options = Options { data_dir, run_dir, log_dir, listen, port, peer_port, web, door, ..Options::default() };
        let daemon = runtime.block_on(Daemon::start(options)).expect("the daemon starts");
        create_volume(dir.path(), listen);

        let mut guarded = Guard::default().options();
        guarded.push((KEY_FILE.to_owned(), dir.path().join("data").join(HostKey::FILE).display().to_string()));
        let _in_runtime = runtime.enter();
        let (brick, first) = serve_brick(&dir.path().join("guarded"), listen, guarded);
        let (ssl_brick, second) = serve_brick(&dir.path().join("ssl"), listen, ssl_options(dir.path()));
        Self { volfiles, pool, console, brick, ssl_brick, _running: (daemon, [first, second]), _runtime: runtime, dir }
    }
}

/// The volume is never started, so the daemon starts no process.
fn create_volume(dir: &Path, host: IpAddr) {
    let bricks = vec![BrickRef { host: host.to_string(), path: dir.join("brick").display().to_string() }];
    let create = Create { name: VOLUME.to_owned(), layout: Layout::Distribute, bricks, force: true };
    let request = crate::line::post(Create::PATH, &serde_json::to_string(&create).expect("is JSON"));
    let mut socket = UnixStream::connect(dir.join("run").join(mortar_api::SOCKET_NAME)).expect("the daemon listens");
    let mut answer = String::new();
    socket.write_all(&request).and_then(|()| socket.read_to_string(&mut answer)).expect("the daemon answers");
    assert!(answer.starts_with("HTTP/1.1 200") && !answer.contains("not secured"), "{answer}");
}

/// The options of `server.ssl`, with an authority that has issued nothing.
fn ssl_options(dir: &Path) -> Vec<(String, String)> {
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).expect("a certificate").pem();
    let files = [("own-cert", certificate.clone()), ("ca-list", certificate), ("private-key", key.serialize_pem())];
    let options = files.map(|(name, text)| {
        std::fs::write(dir.join(name), text).expect("is written");
        (name, dir.join(name).display().to_string())
    });
    let options = options.into_iter().chain([("enabled", "on".to_owned())]);
    options.map(|(name, value)| (format!("transport.socket.ssl-{name}"), value)).collect()
}

fn serve_brick(path: &Path, host: IpAddr, of_server: Vec<(String, String)>) -> (SocketAddr, Server) {
    let id = Gfid::random();
    std::fs::create_dir(path).expect("a directory");
    initialise(path, id).expect("a brick");
    let posix = VolfileVolume::new("posix", "storage/posix")
        .with_option("directory", path.display())
        .with_option("volume-id", id)
        .with_option("health-check-interval", 0);
    let layer = |name: &str, kind, below: &str| VolfileVolume::new(name, kind).with_subvolumes([below.to_owned()]);
    let mut top = layer("server", "protocol/server", BRICK).with_option(format!("auth.addr.{BRICK}.allow"), "*");
    top.options.extend(of_server);
    let volumes = vec![posix, layer("locks", "features/locks", "posix"), layer(BRICK, "debug/io-stats", "locks"), top];
    let options = BrickOptions::from_volfile(&Volfile { volumes }, None).expect("a brick's volfile");
    let stack = Stack::over(Store::open(options.store.clone()).expect("opens"), BRICK.to_owned(), &options);
    let brick = Brick::new(options.name, id, None, stack, options.server);
    let listener = Listener::bind_tcp(SocketAddr::new(host, 0)).expect("listens");
    let limits = server::Options { record_bytes_max: RECORD_BYTES_MAX, ..server::Options::default() };
    (listener.local_address().expect("has one"), listener.serve(Arc::new(BrickService(brick)), limits))
}
