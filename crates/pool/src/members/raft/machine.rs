//! The state machine for openraft: applies commands, stores the result, shows it to the rest of the daemon.

use std::collections::{BTreeMap, VecDeque};
use std::io::Cursor;
use std::sync::Arc;
use std::time::Instant;

use mortar_logic::pool::{self, Applied, Command, PoolConfig};
use openraft::storage::RaftStateMachine;
use openraft::{
    BasicNode, Entry, EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageError,
    StorageIOError, StoredMembership,
};
use tokio::sync::watch;
use uuid::Uuid;

use super::database::{Database, StoredMachine, StoredSnapshot};
use super::log::blocking;
use super::{Outcome, TypeConfig};

/// The configuration that is in force on this node, and the log entry it includes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct View {
    pub applied_index: u64,
    pub state: PoolConfig,
    /// The last commands that this process has seen change the state.
    pub(super) recent: VecDeque<Arc<AppliedEntry>>,
    /// When this process has last seen the fence of each brick lifted.
    pub lifted_at: BTreeMap<String, Instant>,
}

/// More commands than a pool takes while one of them waits for an election.
const RECENT_MAX: usize = 64;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct AppliedEntry {
    index: u64,
    command: Command,
    applied: Applied,
}

impl View {
    /// The index and result of `command`, if it has lately changed the state after the entry `after`.
    pub(crate) fn result_of(&self, command: &Command, after: u64) -> Option<(u64, Applied)> {
        let entry = self.recent.iter().find(|entry| entry.index > after && entry.command == *command)?;
        Some((entry.index, entry.applied.clone()))
    }
}

#[derive(Debug)]
pub(super) struct Machine {
    database: Database,
    /// What was stored last; read from the file at the first use.
    current: Option<StoredMachine>,
    recent: VecDeque<Arc<AppliedEntry>>,
    lifted_at: BTreeMap<String, Instant>,
    view: watch::Sender<Arc<View>>,
}

impl Machine {
    pub(super) const fn new(database: Database, view: watch::Sender<Arc<View>>) -> Self {
        Self { database, current: None, recent: VecDeque::new(), lifted_at: BTreeMap::new(), view }
    }

    async fn current(&mut self) -> Result<&mut StoredMachine, StorageError<Uuid>> {
        if self.current.is_none() {
            let stored = blocking(&self.database, Database::machine).await.map_err(|error| read_failed(&error))?;
            self.current = Some(stored.unwrap_or_default());
        }
        Ok(self.current.as_mut().expect("just filled"))
    }

    /// Stores the state and then publishes it, so that no task acts on a configuration that a crash could undo.
    async fn store(&mut self, machine: StoredMachine) -> Result<(), StorageError<Uuid>> {
        let stored = machine.clone();
        blocking(&self.database, move |database| database.save_machine(&stored))
            .await
            .map_err(|error| StorageError::IO { source: StorageIOError::write_state_machine(&error) })?;
        self.show(machine);
        Ok(())
    }

    fn note(&mut self, index: u64, command: Command, applied: &Applied) {
        if applied.changed {
            if let Command::LiftFence { brick, done: true, .. } = &command {
                self.lifted_at.insert(brick.clone(), Instant::now());
            }
            self.recent.truncate(RECENT_MAX - 1);
            self.recent.push_front(Arc::new(AppliedEntry { index, command, applied: applied.clone() }));
        }
    }

    fn show(&mut self, machine: StoredMachine) {
        let applied_index = machine.applied.map_or(0, |id| id.index);
        self.view.send_replace(Arc::new(View {
            applied_index,
            state: machine.state.clone(),
            recent: self.recent.clone(),
            lifted_at: self.lifted_at.clone(),
        }));
        self.current = Some(machine);
    }
}

fn read_failed(error: &std::io::Error) -> StorageError<Uuid> {
    StorageError::IO { source: StorageIOError::read_state_machine(error) }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotBuilder = Builder;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<Uuid>>, StoredMembership<Uuid, BasicNode>), StorageError<Uuid>> {
        let current = self.current().await?;
        Ok((current.applied, current.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Outcome>, StorageError<Uuid>>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut machine = self.current().await?.clone();
        let mut outcomes = Vec::new();
        for entry in entries {
            debug_assert!(
                machine.applied.is_none_or(|applied| applied.index < entry.log_id.index),
                "each entry of the log is applied once, and in order"
            );
            machine.applied = Some(entry.log_id);
            outcomes.push(Outcome(match entry.payload {
                EntryPayload::Blank => Ok(Applied::default()),
                EntryPayload::Normal(command) => pool::apply(&mut machine.state, command.clone())
                    .inspect(|applied| self.note(entry.log_id.index, command, applied)),
                EntryPayload::Membership(membership) => {
                    machine.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Ok(Applied::default())
                }
            }));
        }
        self.store(machine).await?;
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let machine = self.current().await.map(|machine| machine.clone());
        Builder { database: self.database.clone(), machine }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError<Uuid>> {
        Ok(Box::new(Cursor::new(Vec::new())))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<Uuid, BasicNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<Uuid>> {
        let failed = |error: &std::io::Error| StorageError::IO {
            source: StorageIOError::read_snapshot(Some(meta.signature()), error),
        };
        let state: PoolConfig =
            serde_json::from_slice(&snapshot.into_inner()).map_err(|error| failed(&std::io::Error::other(error)))?;
        let stored = StoredSnapshot { meta: meta.clone(), state };
        let machine = stored.machine();
        blocking(&self.database, move |database| database.install_snapshot(&stored))
            .await
            .map_err(|error| failed(&error))?;
        self.show(machine);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, StorageError<Uuid>> {
        let stored = blocking(&self.database, Database::snapshot)
            .await
            .map_err(|error| StorageError::IO { source: StorageIOError::read_snapshot(None, &error) })?;
        stored.map(|stored| sendable(&stored)).transpose().map_err(|error| unreadable(&error))
    }
}

fn unreadable(error: &serde_json::Error) -> StorageError<Uuid> {
    StorageError::IO { source: StorageIOError::read_snapshot(None, error) }
}

fn sendable(stored: &StoredSnapshot) -> serde_json::Result<Snapshot<TypeConfig>> {
    let bytes = serde_json::to_vec(&stored.state)?;
    Ok(Snapshot { meta: stored.meta.clone(), snapshot: Box::new(Cursor::new(bytes)) })
}

/// Takes a snapshot of the state it was made with.
#[derive(Debug)]
pub(super) struct Builder {
    database: Database,
    machine: Result<StoredMachine, StorageError<Uuid>>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError<Uuid>> {
        let machine = self.machine.clone()?;
        let index = machine.applied.map_or(0, |id| id.index);
        let meta = SnapshotMeta {
            last_log_id: machine.applied,
            last_membership: machine.membership,
            snapshot_id: format!("{index}-{}", machine.state.revision),
        };
        let stored = StoredSnapshot { meta, state: machine.state };
        let snapshot = sendable(&stored).map_err(|error| unreadable(&error))?;
        blocking(&self.database, move |database| database.save_snapshot(&stored))
            .await
            .map_err(|error| StorageError::IO { source: StorageIOError::write_snapshot(None, &error) })?;
        Ok(snapshot)
    }
}
