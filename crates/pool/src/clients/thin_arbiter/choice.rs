//! Which clients get a thin arbiter, and which member it is.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mortar_logic::pool::{Brick, Member, PoolConfig, Volume};
use mortar_logic::values::is_on;
use mortar_rpc::client::{ClientConnection, CloseReason, ConnectOptions, Events};
use mortar_rpc::server::Connection;
use mortar_rpc::{AuthKind, Endpoint, Procedure};
use mortar_types::{Context, Dict};
use mortar_wire::message::Message as _;
use mortar_wire::portmap::{PortByBrickReply, PortByBrickRequest};
use mortar_wire::programs::{PORTMAP, portmap};
use mortar_wire::xdr::Writer;
use parking_lot::Mutex;
use uuid::Uuid;

use crate::clients::callbacks::FETCHSPEC;
use crate::members::node::Node;
use crate::volgen::THIN_ARBITER_PREFIX;

/// The op-version of GlusterFS 10, the oldest client that is tested with the thin arbiter.
const OP_VERSION_MIN: i64 = 100_000;
/// How long a client's volfile waits for a member's answer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// How often the members are asked again for a client that has got no thin arbiter.
const ASK_EVERY: Duration = Duration::from_secs(2);

/// Whether a client of a volume with a witness is to get a thin arbiter. `asked` is the xdata of its GETSPEC.
///
/// Such a client takes names and attributes from a fenced brick when it reaches no other. That is accepted only for
/// images, whose guests survive no error. With one brick it sends an XATTROP for each read, which a read-only brick
/// refuses.
pub(in crate::clients) fn suits(volume: &Volume, asked: &Dict) -> bool {
    let has = |option| volume.option(option).is_some_and(is_on);
    has("features.shard")
        && !has("features.read-only")
        && asked.get_i64("max-op-version").is_some_and(|version| version >= OP_VERSION_MIN)
}

/// The members that have shown one client's daemon that they are thin arbiters. They are not asked again, because
/// another choice makes the client build a new graph, and a member that restarts is no reason for that.
#[derive(Debug, Default)]
pub(in crate::clients) struct Answered {
    members: Mutex<BTreeSet<Uuid>>,
    is_awaited: AtomicBool,
}

impl Answered {
    /// A member for each pair of the volume. `None` if a pair has none: the members without its bricks are away, or run
    /// an older program.
    pub(in crate::clients) async fn choose<'a>(
        &self,
        state: &'a PoolConfig,
        volume: &Volume,
    ) -> Option<Vec<&'a Member>> {
        let (mut chosen, mut silent) = (Vec::new(), BTreeSet::new());
        for pair in volume.bricks.chunks(2) {
            let known = candidates(state, pair).find(|member| self.members.lock().contains(&member.uuid));
            let mut found = known;
            for member in candidates(state, pair).filter(|_| known.is_none()) {
                if !silent.contains(&member.uuid) && answers(member, &volume.name).await {
                    self.members.lock().insert(member.uuid);
                    found = Some(member);
                    break;
                }
                silent.insert(member.uuid);
            }
            chosen.push(found?);
        }
        Some(chosen)
    }

    /// Tells the client to fetch its volfile again as soon as [`Self::choose`] finds members for it.
    pub(in crate::clients) fn await_members(
        self: Arc<Self>,
        node: Arc<Node>,
        volume: String,
        client: Weak<Connection>,
    ) {
        if self.is_awaited.swap(true, Ordering::Relaxed) {
            return;
        }
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(ASK_EVERY).await;
                let view = node.view();
                let Some(volume) = view.state.volumes.get(&volume).filter(|_| client.strong_count() > 0) else { break };
                if self.choose(&view.state, volume).await.is_some() {
                    break;
                }
            }
            self.is_awaited.store(false, Ordering::Relaxed);
            client.upgrade().inspect(|client| client.callback(FETCHSPEC, BytesMut::new()));
        });
    }
}

/// The members that do not fail together with a brick of the pair, in the same order on every node.
fn candidates<'a>(state: &'a PoolConfig, pair: &[Brick]) -> impl Iterator<Item = &'a Member> {
    state.members.values().filter(|member| pair.iter().all(|brick| brick.node != member.uuid))
}

/// Asks the member for its thin arbiter's port, as the client will.
async fn answers(member: &Member, volume: &str) -> bool {
    let ask = async {
        let daemon = Endpoint::Host { host: member.hostname.clone(), port: member.port };
        let connection = ClientConnection::connect(&daemon, ConnectOptions::default(), Arc::new(Unheard)).await.ok()?;
        let mut request = Writer::new();
        PortByBrickRequest { brick: format!("{THIN_ARBITER_PREFIX}{volume}") }.encode(&mut request);
        let procedure = Procedure::new(PORTMAP.number, PORTMAP.version, portmap::PORT_BY_BRICK);
        let reply = connection.call(procedure, AuthKind::V2, &Context::default(), request.into_inner(), None).await;
        PortByBrickReply::decode(reply.ok()?).ok()
    };
    matches!(tokio::time::timeout(ANSWERS_WITHIN, ask).await, Ok(Some(reply)) if reply.op_ret == 0)
}

struct Unheard;

impl Events for Unheard {
    fn callback(&self, _: Procedure, _: Bytes) {}

    fn closed(&self, _: &CloseReason) {}
}
