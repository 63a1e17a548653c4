//! Serves one connection of another site's member.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mortar_api::mirror::MirrorRole;
use mortar_api::snapshot::CopyProgress;
use mortar_api::{Error, ErrorKind};
use mortar_logic::guard::Visitor;
use mortar_logic::pool::mirror::{Mirror, MirrorChange};
use mortar_logic::pool::{Command, PoolConfig, Volume, check};
use mortar_logic::snapshot::past::{decode, encode};
use mortar_rpc::server::{Connection, Response};
use mortar_rpc::tls;
use mortar_snapshot::restore::is_empty;
use mortar_wire::programs::mirror;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::MirrorEnd;
use super::link::{AnswerFragment, AskedBatch, Greeting, Introduction, NEEDS_APPROVAL, SnapshotOffer, procedure};
use super::receive::{Incoming, Reception};
use super::relay::PartialAnswers;
use crate::members::node::{Node, refusal_error};
use crate::{audit, connect};

const QUESTIONS_IN_A_CALLBACK: usize = 256;
/// Questions are gathered for this long.
const GATHERED_FOR: Duration = Duration::from_millis(1);
/// Without questions, the progress is told this often.
const TOLD_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct Visit {
    reception: Arc<Reception>,
    connection: Weak<Connection>,
    /// The transfer that the caller has offered. A connection serves one.
    offered: OnceLock<(Arc<Incoming>, Mutex<PartialAnswers>)>,
}

impl std::fmt::Debug for Visit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Visit").finish_non_exhaustive()
    }
}

async fn reply<Q: DeserializeOwned, A: Serialize, F>(body: &[u8], work: impl FnOnce(Q) -> F) -> Response
where
    F: Future<Output = Result<A, Error>>,
{
    let Ok(request) = serde_json::from_slice(body) else { return Response::GarbageArgs };
    serde_json::to_vec(&work(request).await).map_or(Response::SystemErr, |text| Response::success(text[..].into()))
}

fn actor(address: IpAddr) -> String {
    format!("the site of {address}")
}

impl Visit {
    pub(crate) const fn new(reception: Arc<Reception>, connection: Weak<Connection>) -> Self {
        Self { reception, connection, offered: OnceLock::new() }
    }

    /// `None`: there is no such procedure.
    pub(crate) async fn handle(&self, number: u32, body: Bytes) -> Option<Response> {
        let visitor = &self.connection.upgrade()?.visitor();
        let serving = async {
            Some(match number {
                mirror::INTRODUCE => reply(&body, |request| self.introduce(visitor, request)).await,
                mirror::GREET => reply(&body, |greeting| self.greet(visitor, greeting)).await,
                mirror::OFFER => reply(&body, |offer| self.offer(visitor, offer)).await,
                mirror::ANSWER => {
                    self.answer(&body).map_or(Response::GarbageArgs, |()| Response::success(BytesMut::new()))
                }
                _ => return None,
            })
        };
        audit::on_behalf_of(actor(visitor.address), serving).await
    }

    /// The mirror of the volume `to` with the volume `from`, if the caller has a key of that one's site.
    fn known(&self, visitor: &Visitor, to: &str, from: Uuid) -> Result<MirrorEnd, Error> {
        let end = MirrorEnd { node: Arc::clone(&self.reception.node), volume: to.to_owned(), other: from };
        if !end.read().is_ok_and(|(_, mirror)| visitor.keys.iter().any(|key| mirror.other.keys.contains(key))) {
            let message =
                "It has no such mirror, or does not know the caller's key. Create the mirror again with 'force'.";
            return Err(Error::new(ErrorKind::NotFound, message));
        }
        if end.node.freshness().quorum { Ok(end) } else { Err(end.node.no_quorum()) }
    }

    async fn greet(&self, visitor: &Visitor, greeting: Greeting) -> Result<Greeting, Error> {
        let end = self.known(visitor, &greeting.to, greeting.from.volume_id)?;
        let (volume, mirror) = end.read()?;
        end.learn(&mirror.other, &greeting.from).await?;
        Ok(Greeting::of(&end.node, &volume, &mirror))
    }

    async fn introduce(&self, visitor: &Visitor, request: Introduction) -> Result<Greeting, Error> {
        let (node, Introduction { greeting, force }) = (&self.reception.node, request);
        if self.known(visitor, &greeting.to, greeting.from.volume_id).is_ok() {
            return self.greet(visitor, greeting).await;
        }
        let view = node.view();
        let volume = Node::find_volume(&view.state, &greeting.to)?;
        check_is_let_in(node, &view.state, volume, visitor)?;
        if volume.id == greeting.from.volume_id {
            return Err(Error::new(ErrorKind::Invalid, "A volume cannot be its own secondary."));
        }
        let (site, address) = (greeting.from.clone(), visitor.address.to_string());
        let (host, port) = site.members.first().cloned().unwrap_or_else(|| (address.clone(), node.options.port));
        let mirror = Box::new(Mirror::new(site, host, (address, port), MirrorRole::Secondary));
        let adding = Command::ChangeMirrors { volume: volume.name.clone(), change: MirrorChange::Add { mirror } };
        check(&view.state, &adding).map_err(|refusal| refusal_error(&refusal))?;
        if !force && !is_empty(&connect::as_restorer(node, volume).await?).await.map_err(Error::internal)? {
            let message = format!(
                "{} is not empty. Delete its files, or use force: they are then kept as a snapshot, and only what differs is sent.",
                volume.name
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        node.version_to_raise(&adding).await?;
        node.record_missing_keys().await?;
        node.write(adding).await?;
        self.greet(visitor, greeting).await
    }

    /// Passes the transfer's questions on until it has ended.
    async fn offer(&self, visitor: &Visitor, offer: SnapshotOffer) -> Result<CopyProgress, Error> {
        let incoming = self.reception.incoming(self.known(visitor, &offer.to, offer.from)?, offer);
        let first = self.offered.set((Arc::clone(&incoming), Mutex::default()));
        first.map_err(|_| Error::new(ErrorKind::Invalid, "A connection serves one offer."))?;
        let asking = async {
            let (mut newest, mut sent) = (incoming.relay.newest.subscribe(), 0);
            loop {
                if tokio::time::timeout(TOLD_EVERY, newest.wait_for(|newest| *newest > sent)).await.is_ok() {
                    tokio::time::sleep(GATHERED_FOR).await;
                }
                let known = *newest.borrow();
                let questions = incoming.relay.after(sent, QUESTIONS_IN_A_CALLBACK);
                sent = questions.last().map_or(known, |(number, _)| *number);
                let batch = encode(&AskedBatch { questions, done: *incoming.progress.lock() });
                self.connection.upgrade().inspect(|it| it.callback(procedure(mirror::ASK), batch[..].into()));
            }
        };
        tokio::select! {
            ended = incoming.end() => ended.map(|()| *incoming.progress.lock()),
            never = asking => never,
        }
    }

    fn answer(&self, body: &[u8]) -> Option<()> {
        let (incoming, partial) = self.offered.get()?;
        let fragments: Vec<AnswerFragment> = decode(body).ok()?;
        fragments.into_iter().try_for_each(|fragment| incoming.relay.take(&mut partial.lock(), fragment)).ok()
    }
}

/// A site that is not known yet comes in through the volume's open door, or with the code that the admin has accepted.
fn check_is_let_in(node: &Node, state: &PoolConfig, volume: &Volume, visitor: &Visitor) -> Result<(), Error> {
    let key = visitor.key().ok_or_else(|| Error::new(ErrorKind::Invalid, "A mirror needs TLS."))?;
    let (code, door) = (tls::code(key, node.peers.own_key().public()), state.access.doors.get(&volume.id));
    if door
        .and_then(Option::as_ref)
        .is_some_and(|it| it.lets_in(visitor.address, visitor.server_address, visitor.at_ms))
        || state.member_keys().values().any(|member| visitor.keys.contains(member))
        || volume.mirrors.accepted.as_ref() == Some(&code)
    {
        return Ok(());
    }
    node.audit.record_refusal(actor(visitor.address), format!("refuse to make {} a secondary", volume.name));
    Err(Error::new(ErrorKind::Conflict, NEEDS_APPROVAL))
}
