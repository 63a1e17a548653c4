//! Members that are left to GlusterFS, during a switch in either direction (docs/adr/0021).
//!
//! The two kinds of daemon do not talk to each other. So the configuration must not change while both serve it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::{Command, Member, PoolConfig};
use tokio::net::TcpStream;
use tokio::time::Instant;
use uuid::Uuid;

use super::node::Node;
use super::resolve::host_port;

/// A host that does not accept a connection by then counts as away.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Giving up a vote takes three entries of the log.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);
const LEAVE_POLL: Duration = Duration::from_millis(50);

impl Node {
    /// Checks that GlusterFS's daemon answers on no member. One that is away does not count: a host that is lost for
    /// good must be replaceable.
    ///
    /// # Errors
    /// With the hosts on which it does.
    pub(crate) async fn glusterfs_serves_nowhere(&self) -> Result<(), Error> {
        let view = self.view();
        let left = view.state.members.values().filter(|member| member.is_left_to_glusterfs());
        let asked = left.filter(|member| !self.peers.is_connected(member.uuid)).map(|member| async move {
            let connecting = TcpStream::connect(host_port(&member.hostname, member.port));
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
            matches!(connected, Ok(Ok(_))).then_some(member.hostname.as_str())
        });
        let hosts: Vec<&str> = join_all(asked).await.into_iter().flatten().collect();
        if hosts.is_empty() {
            return Ok(());
        }
        let message = format!(
            "GlusterFS still serves on {} and would not learn of this change. Run 'mortar adopt' there first, or \
             'mortar release' on the other hosts.",
            hosts.join(", ")
        );
        Err(Error::new(ErrorKind::Conflict, message))
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Relaxed)
    }

    /// Marks this node as left to GlusterFS, and waits until the other members go on without its vote.
    ///
    /// # Errors
    /// When the pool has no quorum. The node then asks for its vote again.
    pub(crate) async fn leave(&self) -> Result<(), Error> {
        let view = self.view();
        let stays = |member: &Member| member.uuid != self.uuid() && !member.is_left_to_glusterfs();
        let Some(own) = view.state.members.get(&self.uuid()).filter(|_| view.state.members.values().any(stays)) else {
            return Ok(());
        };
        self.leaving.store(true, Ordering::Relaxed);
        let member = Member { peer_port: Member::NO_PEER_PORT, ..own.clone() };
        let left = async {
            self.write(Command::UpdateMember { member }).await?;
            let deadline = Instant::now() + LEAVE_TIMEOUT;
            while !self.has_lost_its_vote() {
                if Instant::now() >= deadline {
                    return Err(self.no_quorum());
                }
                tokio::time::sleep(LEAVE_POLL).await;
            }
            Ok(())
        };
        left.await.inspect_err(|_| self.leaving.store(false, Ordering::Relaxed))
    }

    /// Whether this node's removal from the voters is committed. A leader shows it before that.
    fn has_lost_its_vote(&self) -> bool {
        let metrics = self.metrics();
        let membership = &metrics.membership_config;
        membership.voter_ids().all(|voter| voter != self.uuid()) && *membership.log_id() <= metrics.last_applied
    }
}

/// Takes the members out of `state` that are left to GlusterFS and have no brick. [`Command::Recover`] would count
/// them as detached.
pub(super) fn take_out_glusterfs_peers(state: &mut PoolConfig, own: Uuid) -> Vec<Member> {
    let has_brick = |uuid| state.volumes.values().flat_map(|volume| &volume.bricks).any(|brick| brick.node == uuid);
    let is_spared = |member: &&Member| member.is_left_to_glusterfs() && member.uuid != own && !has_brick(member.uuid);
    let spared: Vec<Member> = state.members.values().filter(is_spared).cloned().collect();
    state.members.retain(|_, member| !spared.contains(member));
    spared
}
