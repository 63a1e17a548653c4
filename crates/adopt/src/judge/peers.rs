//! Whether this host begins a pool or joins the one of the hosts that were adopted before it.

use mortar_api::ErrorKind;
use mortar_logic::pool::PoolConfig;
use mortar_pool::switch::{Invitation, PeerReply};
use uuid::Uuid;

use super::of_volume;
use crate::report::{Finding, Topic, Verdict};
use crate::store::is_same_volume;

const BEGIN_AGAIN: &str =
    "Run 'mortar release' on the adopted hosts, so that GlusterFS brings them up to date. Then begin again.";

/// How this host gets its pool.
#[derive(Debug, Clone)]
pub enum Entrance {
    Begin,
    Join(Box<Invitation>),
    /// There is a pool, and it does not take the host now. `--force` cannot help.
    Closed,
}

/// `own`: the configuration as this host has it from GlusterFS. `replies`: by the peers' names.
pub fn entrance(node: Uuid, own: &PoolConfig, replies: &[(String, PeerReply)]) -> (Entrance, Vec<Finding>) {
    let about = |verdict, host: &str, text: String| Finding::new(verdict, Topic::Peer, format!("peer {host}"), text);
    let mut invitations = replies.iter().filter_map(|(host, reply)| match reply {
        PeerReply::Invited(invitation) => Some((host, invitation)),
        _ => None,
    });
    if let Some((host, invitation)) = invitations.next() {
        if let Some((other, _)) = invitations.find(|(_, other)| other.state.pool_id != invitation.state.pool_id) {
            let two_pools = about(Verdict::Stop, other, format!("It has begun another pool than {host}."));
            return (Entrance::Closed, vec![two_pools.advise("Run 'mortar release' and then 'mortar adopt' there.")]);
        }
        let mut found = vec![about(Verdict::Fine, host, "It is adopted, and its pool takes this host in.".to_owned())];
        found.extend(changed_meanwhile(own, &invitation.state));
        return (Entrance::Join(invitation.clone()), found);
    }
    let mut found = Vec::new();
    for (host, reply) in replies {
        let PeerReply::Refused(error) = reply else { continue };
        let text = format!("It runs Mortar and does not take this host in. {}", error.message);
        found.push(match error.kind {
            ErrorKind::NoQuorum => about(Verdict::Wait, host, text).advise("Start the adopted hosts that are down."),
            _ => about(Verdict::Stop, host, text).advise("See \"A host is not taken in\" in docs/switch.md."),
        });
    }
    if !found.is_empty() {
        return (Entrance::Closed, found);
    }
    for (host, reply) in replies {
        let PeerReply::Silent(why) = reply else { continue };
        let text = format!("It may be adopted already, and cannot be asked ({why}).");
        let advice = "Start it, or open that port. If no host is adopted yet, --force begins the pool here.";
        found.push(about(Verdict::Wait, host, text).advise(advice));
    }
    let mut bricks = own.volumes.values().flat_map(|volume| &volume.bricks);
    if !own.volumes.is_empty() && !bricks.any(|brick| brick.node == node) {
        let text = "It has no brick, so its files do not say by which name the others reach it.";
        found.push(
            Finding::new(Verdict::Stop, Topic::Host, "this host", text).advise("Adopt a host with bricks first."),
        );
    }
    (Entrance::Begin, found)
}

/// Changes that were made with GlusterFS after the first host was adopted. The pool's configuration would undo them.
pub fn changed_meanwhile(own: &PoolConfig, pool: &PoolConfig) -> Vec<Finding> {
    let stop = |volume, what: &str| {
        let text = format!("GlusterFS has {what} since the first host was adopted.");
        Finding::new(Verdict::Stop, Topic::Volume, of_volume(volume), text).advise(BEGIN_AGAIN)
    };
    let mut found = Vec::new();
    for volume in own.volumes.values() {
        match pool.volumes.get(&volume.name).filter(|known| known.id == volume.id) {
            // With a higher version, the pool has changed the volume while this host was away.
            Some(known) if is_same_volume(known, volume) || known.version > volume.version => {}
            Some(_) => found.push(stop(volume, "changed it")),
            None => found.push(stop(volume, "created it, or Mortar has deleted it,")),
        }
    }
    let adopted = pool.volumes.values().filter(|volume| volume.created_ms == 0);
    found.extend(adopted.filter(|it| !own.volumes.contains_key(&it.name)).map(|volume| stop(volume, "deleted it")));
    found
}
