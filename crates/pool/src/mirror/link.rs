//! The messages between the two sites of a mirror, and the caller's end of a connection.
//!
//! They go to port 24007, inside TLS with the members' keys. Calls and their replies are JSON. The questions of a transfer
//! and their answers are in postcard's format, and no call is larger than what that port takes from anybody.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use futures::channel::mpsc;
use futures::stream::FuturesUnordered;
use mortar_api::access::PublicKey;
use mortar_api::mirror::{MirrorSettings, SyncedSnapshot};
use mortar_api::snapshot::CopyProgress;
use mortar_api::{Error, ErrorKind};
use mortar_logic::mirror::MirrorStanding;
use mortar_logic::pool::Volume;
use mortar_logic::pool::mirror::{HostPort, Mirror, MirrorSite, MirrorStep};
use mortar_rpc::client::{CallError, ClientConnection, CloseReason, ConnectOptions, Events};
use mortar_rpc::tls::{self, ClientTls, Encryption};
use mortar_rpc::{AuthKind, Endpoint, Procedure};
use mortar_snapshot::restore::source::SourceQuestion;
use mortar_types::Context;
use mortar_wire::programs::{MIRROR, mirror};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::MirrorEnd;
use crate::members::node::Node;

/// For the connection, the handshake and the greeting.
const GREETED_WITHIN: Duration = Duration::from_secs(3);
/// The member that is preferred has this long before the others are called too.
const HEAD_START: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// An offer has its reply when the snapshot has arrived.
const TRANSFERRED_WITHIN: Duration = Duration::from_secs(365 * 24 * 3600);
/// The refusal of an introduction that comes after the volume's door has shut. Part of the protocol.
pub(super) const NEEDS_APPROVAL: &str = "The mirror needs approval.";

/// The call of [`mirror::GREET`], and the reply to that and to [`mirror::INTRODUCE`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Greeting {
    /// The name of the volume that is meant.
    pub(crate) to: String,
    pub(crate) from: MirrorSite,
    pub(crate) standing: MirrorStanding,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Introduction {
    pub(super) greeting: Greeting,
    /// The volume need not be empty.
    pub(super) force: bool,
}

/// Its reply is a [`CopyProgress`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SnapshotOffer {
    pub(super) to: String,
    pub(super) from: Uuid,
    pub(super) snapshot: SyncedSnapshot,
    /// The primary's snapshots before it, the oldest first.
    pub(super) older: Vec<Uuid>,
    pub(super) term: u64,
    pub(super) settings: MirrorSettings,
}

/// The answer to each is a `Result` whose error is an errno.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum LinkQuestion {
    OfFiles(SourceQuestion),
    /// The [`mortar_logic::snapshot::diff::VolumeDiff`] from the snapshot with this id to the offered one.
    ChangesSince(Uuid),
}

/// The callback [`mirror::ASK`]. Each question has a number.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct AskedBatch {
    pub(super) questions: Vec<(u64, LinkQuestion)>,
    pub(super) done: CopyProgress,
}

/// A call of [`mirror::ANSWER`] is a list of these. Those of one answer are sent in order.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct AnswerFragment {
    pub(super) question: u64,
    pub(super) offset: u64,
    pub(super) is_last: bool,
    pub(super) bytes: Vec<u8>,
}

pub(super) const fn procedure(number: u32) -> Procedure {
    Procedure::new(MIRROR.number, MIRROR.version, number)
}

impl Greeting {
    pub(crate) fn of(node: &Node, volume: &Volume, mirror: &Mirror) -> Self {
        let view = node.view();
        let members = view.state.members.values().map(|member| (member.hostname.clone(), member.port)).collect();
        let keys = view.state.member_keys().into_values().collect();
        let from = MirrorSite { volume: volume.name.clone(), volume_id: volume.id, members, keys };
        Self { to: mirror.other.volume.clone(), from, standing: mirror.standing() }
    }
}

struct AskedSink(mpsc::UnboundedSender<Bytes>);

impl Events for AskedSink {
    fn callback(&self, called: Procedure, body: Bytes) {
        if called == procedure(mirror::ASK) {
            // Nobody listens unless a snapshot is offered.
            let _ = self.0.unbounded_send(body);
        }
    }

    fn closed(&self, _: &CloseReason) {}
}

/// A connection to a member of the other site.
#[derive(Clone)]
pub(crate) struct SiteLink {
    connection: Arc<ClientConnection>,
    pub(crate) address: HostPort,
}

/// A link whose other end has answered.
pub(crate) struct Greeted {
    pub(crate) link: SiteLink,
    pub(crate) greeting: Greeting,
    /// The bodies of [`mirror::ASK`].
    pub(super) asked: mpsc::UnboundedReceiver<Bytes>,
}

fn unreached((host, port): &HostPort, why: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Unreachable, format!("{host} does not answer on port {port}: {why}"))
}

impl SiteLink {
    /// `keys`: of which the member must prove one. `None` at the first contact.
    async fn open(
        node: &Node,
        address: HostPort,
        keys: Option<BTreeSet<PublicKey>>,
    ) -> Result<(Self, mpsc::UnboundedReceiver<Bytes>), Error> {
        let (sink, asked) = mpsc::unbounded();
        let tls = Encryption::Keys(ClientTls { key: node.peers.own_key(), servers: keys, unless_local: false });
        let options =
            ConnectOptions { ping_timeout: PING_TIMEOUT, frame_timeout: TRANSFERRED_WITHIN, ..Default::default() };
        let endpoint = Endpoint::Host { host: address.0.clone(), port: address.1 };
        let connection =
            ClientConnection::connect_with(&endpoint, options, Some(&tls), Arc::new(AskedSink(sink))).await;
        Ok((Self { connection: connection.map_err(|error| unreached(&address, error))?, address }, asked))
    }

    pub(super) async fn send(&self, number: u32, body: &[u8]) -> Result<Bytes, Error> {
        let ctx = Context::default();
        let reply = self.connection.call(procedure(number), AuthKind::V2, &ctx, BytesMut::from(body), None).await;
        reply.map_err(|error| match error {
            CallError::Refused(_) if number == mirror::INTRODUCE => Error::new(
                ErrorKind::Conflict,
                format!("The program of {} knows no mirrors. Upgrade it.", self.address.0),
            ),
            error => unreached(&self.address, error),
        })
    }

    /// The outer error is the link's, and the inner one the other site's refusal.
    pub(super) async fn call<A: DeserializeOwned>(
        &self,
        number: u32,
        request: &impl Serialize,
    ) -> Result<Result<A, Error>, Error> {
        let reply = self.send(number, &serde_json::to_vec(request).map_err(Error::internal)?).await?;
        let reply: Result<A, Error> = serde_json::from_slice(&reply).map_err(Error::internal)?;
        Ok(reply.map_err(|error| Error { message: format!("{} says: {}", self.address.0, error.message), ..error }))
    }
}

/// Asks a host that the admin has named to make its volume a secondary. Returns its description of its site.
pub(crate) async fn introduce(
    node: &Node,
    address: HostPort,
    greeting: Greeting,
    force: bool,
) -> Result<MirrorSite, Error> {
    let (link, _) = SiteLink::open(node, address, None).await?;
    let volume = greeting.to.clone();
    match (
        link.call::<Greeting>(mirror::INTRODUCE, &Introduction { greeting, force }).await?,
        link.connection.server_key(),
    ) {
        // The code is made here, from the keys that this end has seen.
        (Err(error), Some(key)) if error.message.ends_with(NEEDS_APPROVAL) => {
            let (host, code) = (&link.address.0, tls::code(node.peers.own_key().public(), key));
            let message = format!(
                "{host} needs its admin's approval. Run this there, and then repeat the command here:\n\n    \
                 mortar volume geo-replication {volume} accept {code}\n"
            );
            Err(Error::new(ErrorKind::Conflict, message))
        }
        (greeting, _) => Ok(greeting?.from),
    }
}

impl MirrorEnd {
    /// Greets the first member of the other site that answers, and learns who its members are now.
    pub(crate) async fn greet(&self, preferred: Option<HostPort>) -> Result<Greeted, Error> {
        let (volume, mirror) = self.read()?;
        let (own, site) = (&Greeting::of(&self.node, &volume, &mirror), &mirror.other);
        let first = &preferred.unwrap_or_else(|| mirror.first_address.clone());
        let addresses: BTreeSet<&HostPort> = site.members.iter().chain([first, &mirror.first_address]).collect();
        let mut calls = FuturesUnordered::new();
        for address in addresses {
            calls.push(async move {
                tokio::time::sleep(if address == first { Duration::ZERO } else { HEAD_START }).await;
                let greeting = async {
                    let (link, asked) = SiteLink::open(&self.node, address.clone(), Some(site.keys.clone())).await?;
                    Ok(link.call(mirror::GREET, own).await?.map(|greeting| Greeted { link, greeting, asked }))
                };
                let greeted = tokio::time::timeout(GREETED_WITHIN, greeting).await;
                (address, greeted.unwrap_or_else(|_| Err(unreached(address, "it is silent"))))
            });
        }
        let (mut refusal, mut silence) = (None, None);
        while let Some((address, greeted)) = calls.next().await {
            match greeted {
                Ok(Ok(greeted)) => return self.learn(site, &greeted.greeting.from).await.map(|()| greeted),
                Ok(Err(error)) => refusal = Some(error),
                Err(error) if address == first => silence = Some(error),
                Err(_) => {}
            }
        }
        Err(refusal.or(silence).expect("the first address was called"))
    }

    pub(super) async fn learn(&self, known: &MirrorSite, told: &MirrorSite) -> Result<(), Error> {
        if known == told { Ok(()) } else { self.steer(MirrorStep::Describe(told.clone())).await }
    }
}
