//! A daemon for tests of the daemon's parts: a pool of its own, with nothing listening.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use mortar_logic::pool::Member;
use tempfile::TempDir;
use uuid::Uuid;

use crate::mortard::Mortard;
use crate::options::Options;

pub(crate) const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

pub(crate) async fn mortard() -> (TempDir, Arc<Mortard>) {
    let dir = tempfile::tempdir().expect("a directory");
    let [data_dir, run_dir, log_dir] = ["data", "run", "log"].map(|name| dir.path().join(name));
    let options = Options { data_dir, run_dir, log_dir, listen: ANY_PORT.ip(), ..Options::default() };
    let mortard = Mortard::start(options).await.expect("starts");
    mortard.node.form_if_new().await.expect("forms a pool");
    (dir, mortard)
}

/// A member that is only in the configuration.
pub(crate) fn member(number: u128) -> Member {
    let hostname = format!("gfs{number}");
    Member { uuid: Uuid::from_u128(number), hostname, other_names: Vec::new(), peer_port: 1, port: 2 }
}
