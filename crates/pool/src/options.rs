//! How the daemon is started.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use mortar_logic::guard::Opening;

use crate::paths::{DATA_DIR, Paths};

/// GlusterFS's port, which clients ask for volfiles.
pub const PORT: u16 = 24007;
/// The members' port.
pub const PEER_PORT: u16 = 24008;

/// All addresses of this machine: `::` stands for those of IPv4, too, where the kernel has IPv6 at all.
pub fn everywhere() -> IpAddr {
    let all = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    if UdpSocket::bind((all, 0)).is_ok() { all } else { IpAddr::V4(Ipv4Addr::UNSPECIFIED) }
}

/// The port of the console and the metrics.
pub const WEB_PORT: u16 = 24010;

/// Where the console and the metrics are served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Web {
    /// To this machine only: a tunnel (ssh -L) or a proxy leads others there.
    #[default]
    Loopback,
    At(SocketAddr),
    Off,
}

/// How a new volume lets its first clients in, and a new node its first pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DoorMode {
    /// Hosts in private networks need no approval for this long.
    OpenFor(Duration),
    /// Every host needs approval.
    Shut,
    /// No host does: new volumes are not secured, and any host may take this node into its pool.
    None,
}

impl Default for DoorMode {
    fn default() -> Self {
        Self::OpenFor(Duration::from_secs(3600))
    }
}

impl DoorMode {
    /// The opening of a door that opens now.
    pub(crate) fn opening(self) -> Option<Opening> {
        let Self::OpenFor(time) = self else { return None };
        let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Some(Opening { until_ms: mortar_sys::clock::now_ms().saturating_add(time_ms), to: None })
    }
}

impl std::str::FromStr for DoorMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, mortar_logic::values::seconds(text)) {
            ("shut", _) => Ok(Self::Shut),
            ("none", _) => Ok(Self::None),
            (_, Some(seconds)) => Ok(Self::OpenFor(Duration::from_secs(seconds.unsigned_abs()))),
            (_, None) => Err(format!("--door {text}: expected shut, none, or a time such as 90s, 10m or 1h")),
        }
    }
}

/// How often all hosts of the pool replace their keys; `None`: never.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RotationPeriod(pub Option<Duration>);

impl Default for RotationPeriod {
    fn default() -> Self {
        Self(Some(Duration::from_secs(365 * 86_400)))
    }
}

impl std::str::FromStr for RotationPeriod {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, mortar_logic::values::seconds(text)) {
            ("never", _) => Ok(Self(None)),
            (_, Some(seconds @ 5..)) => Ok(Self(Some(Duration::from_secs(seconds.unsigned_abs())))),
            _ => Err(format!("--rotate {text}: expected never, or a time of at least 5 s such as 90d")),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Options {
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
    pub log_dir: PathBuf,
    /// The address on which both ports and the bricks listen. If it is a single address, the machine's other addresses
    /// may belong to other nodes.
    pub listen: IpAddr,
    pub port: u16,
    pub peer_port: u16,
    /// How the other members shall know this node; by default the host name, or the address when it listens on one only.
    pub node_name: Option<String>,
    /// What bricks and heald are started from; by default this executable.
    pub executable: Option<PathBuf>,
    /// Where the console and the metrics are served.
    pub web: Web,
    /// Whether `executable` has the role `rebalance`. If not, operations that must move files are refused before any
    /// change.
    pub moves_files: bool,
    pub door: DoorMode,
    pub rotate_every: RotationPeriod,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            data_dir: DATA_DIR.into(),
            run_dir: "/run/mortar".into(),
            log_dir: "/var/log/mortar".into(),
            listen: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            port: PORT,
            peer_port: PEER_PORT,
            node_name: None,
            executable: None,
            web: Web::default(),
            moves_files: false,
            door: DoorMode::default(),
            rotate_every: RotationPeriod::default(),
        }
    }
}

impl Options {
    pub(crate) fn paths(&self) -> Paths {
        Paths { data: self.data_dir.clone(), run: self.run_dir.clone(), log: self.log_dir.clone() }
    }

    /// The address of the console and the metrics; `None`: they are not served.
    pub(crate) fn web_address(&self) -> Option<SocketAddr> {
        match self.web {
            Web::Off => None,
            Web::At(address) => Some(address),
            // Several nodes on one machine have loopback addresses of their own.
            Web::Loopback if self.listen.is_loopback() => Some(SocketAddr::new(self.listen, WEB_PORT)),
            Web::Loopback => Some(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), WEB_PORT)),
        }
    }

    /// The name this node gives itself.
    pub(crate) fn own_name(&self) -> String {
        match &self.node_name {
            Some(name) => name.clone(),
            None if self.listen.is_unspecified() => rustix::system::uname().nodename().to_string_lossy().into_owned(),
            None => self.listen.to_string(),
        }
    }
}
