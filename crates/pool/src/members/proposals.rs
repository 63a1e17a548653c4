//! How the configuration is changed: a command is proposed to the pool's log, by this node if it leads, otherwise through
//! the leader.

use std::time::Duration;

use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::{Applied, Command, check};
use tokio::time::Instant;
use uuid::Uuid;

use super::node::{Node, refusal_error};
use super::peers::CallError;
use super::peers::messages::{Reached, Write};
use super::raft::election;

/// A change that has not been agreed on by then is reported as not done.
const WRITE_TIMEOUT: Duration = Duration::from_secs(8);
const WRITE_RETRY: Duration = Duration::from_millis(50);
/// How long a change waits for members to apply it before the caller gets its reply anyway.
const APPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a change waits for a majority. After a start or an outage it takes a moment to learn which members answer.
const MAJORITY_GRACE: Duration = Duration::from_millis(1500);
/// A change fails if no leader has accepted it within this time, even though a majority answers.
const LEADER_TIMEOUT: Duration = Duration::from_secs(6);

/// Ends the message of a failed change that may have reached the log. It is no hint, because `gluster` prints none.
const IN_DOUBT: &str = "The change may still take effect. Look at the configuration before you repeat it.";

fn in_doubt(error: &Error) -> Error {
    let message = format!("{}. {IN_DOUBT}", error.message.trim_end_matches('.'));
    Error { is_in_doubt: true, ..Error::new(error.kind, message) }
}

impl Node {
    /// Whether this node leads a majority, and so does what the pool does unasked.
    pub(crate) fn leads(&self) -> bool {
        self.metrics().current_leader == Some(self.uuid()) && self.freshness().quorum
    }

    /// Commits a command and waits until the connected members have applied it, so that the next request to any member
    /// sees the change.
    ///
    /// # Errors
    /// What the configuration refuses, or that there is no quorum.
    pub(crate) async fn write(&self, command: Command) -> Result<Applied, Error> {
        let (index, applied) = self.propose(command).await?;
        let view = self.view();
        let others = view.state.members.keys().filter(|uuid| **uuid != self.uuid() && self.peers.is_connected(**uuid));
        let reached = others.map(|uuid| async move {
            let channel = self.channel(*uuid);
            // Ignore a member that lags: the change is committed.
            let _ = tokio::time::timeout(APPLY_TIMEOUT, channel.call(&Reached { index })).await;
        });
        futures::future::join(self.reach(index), futures::future::join_all(reached)).await;
        Ok(applied)
    }

    /// Commits a command without waiting for members to apply it. For decisions that depend on the log alone.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub(crate) async fn agree(&self, command: Command) -> Result<Applied, Error> {
        self.propose(command).await.map(|(_, applied)| applied)
    }

    /// As [`Self::agree`], and waits until this node has applied the command.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub(crate) async fn agree_and_reach(&self, command: Command) -> Result<Applied, Error> {
        let (index, applied) = self.propose(command).await?;
        self.reach(index).await;
        Ok(applied)
    }

    /// Commits a change that GlusterFS's daemons have made themselves, so that they need not learn of it.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub(crate) async fn record_from_glusterfs(&self, command: Command) -> Result<(), Error> {
        let (index, _) = self.propose_in_its_version(command).await?;
        self.reach(index).await;
        Ok(())
    }

    /// Waits until this node has applied an entry of the log, for a bounded time.
    pub(crate) async fn reach(&self, index: u64) {
        let mut view = self.watch_view();
        // Ignore a timeout: the change is committed.
        let _ = tokio::time::timeout(APPLY_TIMEOUT, view.wait_for(|view| view.applied_index >= index)).await;
    }

    /// Commits a command that no daemon of GlusterFS would miss. Returns the command's index in the log.
    async fn propose(&self, command: Command) -> Result<(u64, Applied), Error> {
        if command.concerns_glusterfs(&self.view().state) {
            self.glusterfs_serves_nowhere().await?;
        }
        self.propose_in_its_version(command).await
    }

    /// Commits a command, after raising the pool's version if the command needs that.
    async fn propose_in_its_version(&self, command: Command) -> Result<(u64, Applied), Error> {
        if let Some(to) = self.version_to_raise(&command).await? {
            self.propose_as_it_is(Command::RaiseVersion { to }).await?;
        }
        let (index, applied) = self.propose_as_it_is(command.clone()).await?;
        if applied.changed {
            self.audit.record_command(&command);
        }
        Ok((index, applied))
    }

    /// Commits a command without checking the pool's version.
    async fn propose_as_it_is(&self, command: Command) -> Result<(u64, Applied), Error> {
        let (mut view, before, mut attempts) = (self.watch_view(), self.view().applied_index, 0);
        // Boxed, or the callers' futures nest deeper than the compiler allows.
        let error = match Box::pin(self.attempt(&command, &mut attempts)).await {
            Ok(done) => return Ok(done),
            // A fence counts only as it is now, and its client must not wait.
            Err(error) if attempts == 0 || matches!(command, Command::Fence { .. }) => return Err(error),
            Err(error) => error,
        };
        let is_refused = error.kind != ErrorKind::NoQuorum;
        if is_refused && attempts == 1 {
            return Err(error);
        }
        // An attempt whose answer was lost may have been committed, and may be the reason for the refusal.
        let patience = if is_refused { APPLY_TIMEOUT } else { Duration::ZERO };
        drop(tokio::time::timeout(patience, view.wait_for(|view| view.result_of(&command, before).is_some())).await);
        // This node may apply that attempt later still, or get it in a snapshot.
        self.view().result_of(&command, before).ok_or_else(|| in_doubt(&error))
    }

    /// Gives the command to the leader, which may be this node, until one answers. Counts the `attempts`.
    async fn attempt(&self, command: &Command, attempts: &mut u32) -> Result<(u64, Applied), Error> {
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
            *attempts += u32::from(leader.is_some());
            let attempt = match leader {
                Some(leader) if leader == self.uuid() => Some(self.propose_here(command.clone(), deadline).await?),
                Some(leader) => {
                    self.replace_if_gone(leader).await;
                    let request = Write { command: command.clone() };
                    let asked = self.channel(leader);
                    let answer = tokio::select! {
                        answer = tokio::time::timeout_at(deadline, asked.call(&request)) => answer,
                        // A leader that has lost its power does not end the connection.
                        () = self.has_other_leader(leader) => continue,
                    };
                    match answer {
                        Err(_) => return Err(self.no_quorum()),
                        Ok(Ok(written)) => Some(written.map(|written| (written.index, written.applied))),
                        // A refusal is final. After a broken connection it is unknown whether the leader took the
                        // command, but a retry is safe: a command that was applied is refused the second time or
                        // changes nothing.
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

    /// Returns when this node knows of a leader other than `than`.
    async fn has_other_leader(&self, than: Uuid) {
        while self.metrics().current_leader.is_none_or(|leader| leader == than) {
            tokio::time::sleep(WRITE_RETRY).await;
            self.replace_if_gone(than).await;
        }
    }

    async fn replace_if_gone(&self, leader: Uuid) {
        if !self.peers.is_connected(leader) && self.has_majority() {
            election::hasten(&self.raft()).await;
        }
    }

    /// Commits a command as the leader; `None` when this node is no longer the leader.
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
                    // Followers learn of the commit from a heartbeat, and the next regular one is too late for the
                    // waiting caller. If this extra heartbeat fails, the regular one does the job.
                    let _ = raft.trigger().heartbeat().await;
                    Ok(Some((written.log_id.index, applied)))
                }
                Err(refusal) => Err(refusal_error(&refusal)),
            },
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => Ok(None),
            Ok(Err(error)) => Err(Error::internal(error)),
        }
    }

    /// On the leader: answers a fence request that changes nothing without writing to the log, because every client
    /// repeats its request often. `None`: the command must go through the log. The state is trusted only after a
    /// majority has confirmed the leader: a leader that is cut off may not know that the fence is being lifted.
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

    /// Commits a command for another member. `None`: this node is not the leader.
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
