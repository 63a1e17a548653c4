//! How the configuration is changed: a command is proposed to the pool's log, by this node if it leads, otherwise through
//! the leader.

use std::time::Duration;

use mortar_api::Error;
use mortar_logic::pool::{Applied, Command, check};
use tokio::time::Instant;

use super::node::{Node, refusal_error};
use super::peers::CallError;
use super::peers::messages::{Reached, Write};

/// A change that has not been agreed on by then is reported as not done.
const WRITE_TIMEOUT: Duration = Duration::from_secs(8);
const WRITE_RETRY: Duration = Duration::from_millis(50);
/// How long members may lag behind a change before its maker is answered all the same.
const APPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// After a start or a break it takes a moment until it is known who answers.
const MAJORITY_GRACE: Duration = Duration::from_millis(1500);
/// Without a leader for so long while a majority answers, something is wrong.
const LEADER_TIMEOUT: Duration = Duration::from_secs(6);

impl Node {
    /// Has a command agreed on and waits until the members that answer have applied it, so that whoever is asked next,
    /// wherever, sees the change.
    ///
    /// # Errors
    /// What the configuration refuses, or that there is no quorum.
    pub(crate) async fn write(&self, command: Command) -> Result<Applied, Error> {
        let (index, applied) = self.propose(command).await?;
        let view = self.view();
        let others = view.state.members.keys().filter(|uuid| **uuid != self.uuid() && self.peers.is_connected(**uuid));
        let reached = others.map(|uuid| async move {
            let channel = self.channel(*uuid);
            // A member that lags does not keep the others: the change is made.
            let _ = tokio::time::timeout(APPLY_TIMEOUT, channel.call(&Reached { index })).await;
        });
        futures::future::join(self.reach(index), futures::future::join_all(reached)).await;
        Ok(applied)
    }

    /// Has a command agreed on, without waiting for anybody to have applied it: for what only the log decides.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub(crate) async fn agree(&self, command: Command) -> Result<Applied, Error> {
        self.propose(command).await.map(|(_, applied)| applied)
    }

    /// Waits until this node has applied an entry of the log, for a bounded time.
    pub(crate) async fn reach(&self, index: u64) {
        let mut view = self.watch_view();
        // A node that lags answers all the same: the change is made.
        let _ = tokio::time::timeout(APPLY_TIMEOUT, view.wait_for(|view| view.applied_index >= index)).await;
    }

    /// Has a command agreed on, after the pool's version was raised for it where that is needed; answers its place in the
    /// log.
    async fn propose(&self, command: Command) -> Result<(u64, Applied), Error> {
        if let Some(to) = self.version_to_raise(&command).await? {
            self.propose_as_it_is(Command::RaiseVersion { to }).await?;
        }
        self.propose_as_it_is(command).await
    }

    /// Here or by the leader.
    async fn propose_as_it_is(&self, command: Command) -> Result<(u64, Applied), Error> {
        let begun = Instant::now();
        let deadline = begun + WRITE_TIMEOUT;
        loop {
            if self.out_of_log().is_some() {
                return Err(self.no_quorum());
            }
            if !self.has_majority() {
                if begun.elapsed() >= MAJORITY_GRACE && !self.voters().is_empty() || begun.elapsed() >= LEADER_TIMEOUT {
                    return Err(self.no_quorum());
                }
                tokio::time::sleep(WRITE_RETRY).await;
                continue;
            }
            let leader = self.metrics().current_leader;
            let attempt = match leader {
                Some(leader) if leader == self.uuid() => Some(self.propose_here(command.clone(), deadline).await?),
                Some(leader) => {
                    let request = Write { command: command.clone() };
                    let asked = self.channel(leader);
                    match tokio::time::timeout_at(deadline, asked.call(&request)).await {
                        Err(_) => return Err(self.no_quorum()),
                        Ok(Ok(written)) => Some(written.map(|written| (written.index, written.applied))),
                        // Whether a leader that is lost meanwhile took it is not known; a command that was applied is
                        // refused the second time or changes nothing.
                        Ok(Err(CallError::Refused(error))) => return Err(error),
                        Ok(Err(_)) => None,
                    }
                }
                None => None,
            };
            match attempt {
                Some(Some(done)) => return Ok(done),
                Some(None) | None if begun.elapsed() >= LEADER_TIMEOUT => return Err(self.no_quorum()),
                Some(None) | None => tokio::time::sleep(WRITE_RETRY).await,
            }
        }
    }

    /// As the leader; `None` when this node is not it any more.
    async fn propose_here(&self, command: Command, deadline: Instant) -> Result<Option<(u64, Applied)>, Error> {
        use openraft::error::{ClientWriteError, RaftError};
        if let Ok(Some(known)) = tokio::time::timeout_at(deadline, self.known_fence(&command)).await {
            return known.map(Some);
        }
        let raft = self.raft();
        match tokio::time::timeout_at(deadline, raft.client_write(command)).await {
            Err(_) => Err(self.no_quorum()),
            Ok(Ok(written)) => match written.data.0 {
                Ok(applied) => {
                    // Followers apply what a heartbeat says is committed; the next regular one is too late for somebody
                    // who waits. A failure only means that it comes with that one.
                    let _ = raft.trigger().heartbeat().await;
                    Ok(Some((written.log_id.index, applied)))
                }
                Err(refusal) => Err(refusal_error(&refusal)),
            },
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => Ok(None),
            Ok(Err(error)) => Err(Error::internal(error)),
        }
    }

    /// As the leader: the answer to a fence that changes nothing, without an entry in the log. Every client asks for its fence again
    /// and again. The state counts only after a majority has confirmed the leader: one that is cut off may not know that the fence
    /// is being lifted.
    async fn known_fence(&self, command: &Command) -> Option<Result<(u64, Applied), Error>> {
        if !matches!(command, Command::Fence { .. }) {
            return None;
        }
        let known = || {
            let view = self.view();
            match check(&view.state, command) {
                Ok(applied) => (!applied.changed).then_some(Ok((view.applied_index, applied))),
                Err(refusal) => Some(Err(refusal_error(&refusal))),
            }
        };
        // A new fence does not wait for the confirmation.
        drop(known()?);
        self.raft().ensure_linearizable().await.ok()?;
        known()
    }

    /// A command that another member asks the leader to have agreed on. `None`: this node is not the leader.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub(crate) async fn write_for_member(&self, command: Command) -> Result<Option<(u64, Applied)>, Error> {
        if self.metrics().current_leader != Some(self.uuid()) {
            return Ok(None);
        }
        if !self.has_majority() {
            return Err(self.no_quorum());
        }
        self.propose_here(command, Instant::now() + WRITE_TIMEOUT).await
    }
}
