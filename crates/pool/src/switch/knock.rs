//! How a host of GlusterFS gets into the pool of the hosts that were adopted before it: it knocks at their pool port.
//!
//! It has no certificate yet. It shows who it is by what GlusterFS has relied on: it calls from a port of root at its
//! own address, and it knows a volume's password. The member shows that it knows the password too.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use mortar_api::{Error, Operation};
use mortar_logic::pool::{Member, PoolConfig, Volume};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::net::{TcpSocket, TcpStream};
use uuid::Uuid;

use crate::members::identity::{Authority, Identity};
use crate::members::peers::{CallError, stranger_call};
use crate::members::resolve::{self, host_port};
use crate::members::tls::Tls;
use crate::options::PEER_PORT;

/// Only root can bind a port below this one.
pub(crate) const ROOT_PORTS_END: u16 = 1024;
/// Lower ports belong to well-known services.
const ROOT_PORTS_START: u16 = 600;
/// A stranger's request has room for about twice as many proofs.
const PROOFS_MAX: usize = 12;
/// The member may have to write to the pool's log before it answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// For volumes by their ids, a digest that only those can make who know the volume's password.
type Proofs = BTreeMap<Uuid, [u8; 32]>;

/// A host of GlusterFS asks for the pool.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Knock {
    pub(crate) node: Uuid,
    /// Makes the answer to an earlier knock worthless.
    nonce: Uuid,
    pub(crate) proofs: Proofs,
    /// The host wants the pool's key. Otherwise it only asks whether it would get it.
    pub(crate) enters: bool,
}

impl Operation for Knock {
    const PATH: &'static str = "claim/knock";
    type Answer = KnockAnswer;
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KnockAnswer {
    NoPool,
    Invited(Box<Invitation>),
}

/// What a host needs to become a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Invitation {
    pub(crate) pool_id: Uuid,
    pub(crate) authority: Option<Authority>,
    pub(crate) proofs: Proofs,
    pub state: PoolConfig,
}

/// What became of a knock.
#[derive(Debug, Clone)]
pub enum PeerReply {
    /// The peer runs GlusterFS, or a Mortar without a pool.
    NoPool,
    Invited(Box<Invitation>),
    Refused(Error),
    /// It is not known what the peer runs, for this reason.
    Silent(String),
}

/// Who makes a proof. One side's proof does not pass for the other's.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Speaker {
    Host,
    Pool,
}

impl Knock {
    /// The knock of the node that has these volumes under GlusterFS.
    pub fn new(node: Uuid, volumes: &BTreeMap<String, Volume>, enters: bool) -> Self {
        let mut knock = Self { node, nonce: Uuid::new_v4(), proofs: Proofs::new(), enters };
        knock.proofs = volumes.values().take(PROOFS_MAX).map(|it| (it.id, knock.proof(Speaker::Host, it))).collect();
        knock
    }

    /// Knocks at `peer`. `own` is the configuration as this host has it from GlusterFS.
    pub async fn send(&self, peer: &Member, own: &PoolConfig) -> PeerReply {
        let asking = tokio::time::timeout(ANSWER_TIMEOUT, self.ask(peer, own)).await;
        match asking.unwrap_or_else(|_| Err(CallError::Connect(io::ErrorKind::TimedOut.into()))) {
            Ok(KnockAnswer::NoPool) => PeerReply::NoPool,
            Ok(KnockAnswer::Invited(invitation)) if self.is_proved(Speaker::Pool, &invitation.proofs, &own.volumes) => {
                PeerReply::Invited(invitation)
            }
            Ok(KnockAnswer::Invited(_)) => {
                PeerReply::Refused(Error::internal("It knows the password of none of this host's volumes."))
            }
            Err(CallError::Refused(error)) => PeerReply::Refused(error),
            Err(CallError::Connect(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                let connecting = TcpStream::connect(host_port(&peer.hostname, peer.port));
                match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
                    Ok(Ok(_)) => PeerReply::NoPool,
                    _ => PeerReply::Silent("no daemon runs there".to_owned()),
                }
            }
            Err(error) => PeerReply::Silent(format!("port {PEER_PORT}: {error}")),
        }
    }

    /// The speaker's proofs for those of `volumes` that the knock names.
    pub(crate) fn prove(&self, speaker: Speaker, volumes: &BTreeMap<String, Volume>) -> Proofs {
        let named = volumes.values().filter(|volume| self.proofs.contains_key(&volume.id));
        named.map(|volume| (volume.id, self.proof(speaker, volume))).collect()
    }

    /// Whether the speaker knows the password of one of `volumes`. A site without volumes has no secret to show.
    pub(crate) fn is_proved(&self, speaker: Speaker, proofs: &Proofs, volumes: &BTreeMap<String, Volume>) -> bool {
        volumes.is_empty() || volumes.values().any(|it| proofs.get(&it.id) == Some(&self.proof(speaker, it)))
    }

    fn proof(&self, speaker: Speaker, volume: &Volume) -> [u8; 32] {
        let mut digest = Sha256::new_with_prefix([speaker as u8, u8::from(self.enters)]);
        for part in [self.node, self.nonce, volume.id, volume.password] {
            digest.update(part.as_bytes());
        }
        digest.finalize().into()
    }

    async fn ask(&self, peer: &Member, own: &PoolConfig) -> Result<KnockAnswer, CallError> {
        let broken = |error: &dyn std::fmt::Display| CallError::Broken(error.to_string());
        let identity = Identity::fresh(self.node).map_err(|error| broken(&error))?;
        let config = Arc::clone(&Tls::new(&identity).map_err(|error| broken(&error))?.current().stranger);
        let mut sources = Vec::new();
        for name in own.members.get(&self.node).into_iter().flat_map(Member::names) {
            let addresses = resolve::addresses(name).await.into_iter();
            sources.extend(addresses.filter(|it| !it.is_loopback() && resolve::is_of_this_machine(*it)));
        }
        stranger_call(connect_as_root(&peer.hostname, &sources), config, Self::PATH, self).await
    }
}

/// Connects from a port of root. The connection comes from one of `sources` if one has the right family: on a host
/// with several addresses the kernel may choose one that the peer does not know.
async fn connect_as_root(host: &str, sources: &[IpAddr]) -> io::Result<TcpStream> {
    let mut failure = io::Error::other("its name is not known here");
    for target in resolve::addresses(host).await {
        let any = if target.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
        let source = sources.iter().copied().find(|it| it.is_ipv4() == target.is_ipv4()).unwrap_or(any);
        match bound_as_root(source)?.connect(SocketAddr::new(target, PEER_PORT)).await {
            Ok(stream) => return Ok(stream),
            Err(error) if failure.kind() != io::ErrorKind::ConnectionRefused => failure = error,
            Err(_) => {}
        }
    }
    Err(failure)
}

fn bound_as_root(source: IpAddr) -> io::Result<TcpSocket> {
    let socket = if source.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    for port in (ROOT_PORTS_START..ROOT_PORTS_END).rev() {
        match socket.bind(SocketAddr::new(source, port)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return bound.map(|()| socket),
        }
    }
    Err(io::Error::other("all ports of root are in use on this host"))
}

#[cfg(test)]
mod tests {
    use mortar_logic::pool::{VolumeLayout, VolumeState};

    use super::*;

    fn volumes(count: u128, password: u128) -> BTreeMap<String, Volume> {
        let volume = |number| Volume {
            name: format!("v{number}"),
            id: Uuid::from_u128(number),
            state: VolumeState::Started,
            layout: VolumeLayout::Distribute,
            bricks: Vec::new(),
            options: Vec::new(),
            username: Uuid::nil(),
            password: Uuid::from_u128(password),
            next_brick: 0,
            version: 1,
            roster_version: 0,
            created_ms: 0,
            task: None,
            limits: Vec::new(),
            snapshots: Default::default(),
            growth: None,
            has_checksums_by_default: false,
            mirrors: Default::default(),
        };
        (0..count).map(volume).map(|volume| (volume.name.clone(), volume)).collect()
    }

    #[test]
    fn only_the_password_proves_a_side_and_only_for_one_knock() {
        let (site, other) = (volumes(2, 7), volumes(2, 8));
        let knock = Knock::new(Uuid::from_u128(1), &site, true);
        assert!(knock.is_proved(Speaker::Host, &knock.proofs, &site));
        assert!(!knock.is_proved(Speaker::Host, &knock.proofs, &other));
        assert!(!knock.is_proved(Speaker::Host, &Proofs::new(), &site));
        assert!(!knock.is_proved(Speaker::Pool, &knock.proofs, &site), "an echo is no answer");
        let answer = knock.prove(Speaker::Pool, &site);
        assert!(knock.is_proved(Speaker::Pool, &answer, &site));
        assert!(!Knock::new(Uuid::from_u128(1), &site, true).is_proved(Speaker::Pool, &answer, &site));
    }

    #[test]
    fn the_knock_of_a_site_with_many_volumes_fits_a_strangers_request() {
        let knock = Knock::new(Uuid::from_u128(1), &volumes(200, 7), true);
        assert!(serde_json::to_vec(&knock).expect("is JSON").len() < 4 << 10);
    }
}
