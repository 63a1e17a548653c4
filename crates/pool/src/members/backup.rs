//! Saves the configuration to a file that the admin keeps, and restores it when no member has it any longer.

use std::path::{Path, PathBuf};

use mortar_api::Error;
use mortar_api::pool::Saved;
use mortar_logic::pool::PoolConfig;
use mortar_logic::pool::version::NEWEST;
use uuid::Uuid;

use crate::members::identity::{Identity, IdentityError, Origin};
use crate::members::node::Node;
use crate::members::raft::{Database, DatabaseError, stored_view};
use crate::paths::Paths;

/// The saved file's format. Raised when older programs would not understand it.
const FORMAT: u32 = 1;

/// Why a saved configuration is not restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("{}: {error}", path.display())]
    Read { path: PathBuf, error: std::io::Error },
    #[error("{} is no saved configuration, or damaged: {error}", path.display())]
    Damaged { path: PathBuf, error: serde_json::Error },
    #[error("{} was saved by a newer Mortar; install that one", .0.display())]
    Newer(PathBuf),
    #[error("{} holds a configuration with members or volumes; move the folder away if it is not needed any more", .0.display())]
    InUse(PathBuf),
    #[error("nothing was restored: a running daemon uses {}; stop it ('systemctl stop mortard') and restore again", .0.display())]
    DaemonRuns(PathBuf),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
}

/// What was restored, for the admin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    pub volumes: Vec<String>,
    pub members: Vec<String>,
}

pub(crate) fn save(node: &Node) -> Result<Saved, Error> {
    let view = node.view();
    Ok(Saved {
        format: FORMAT,
        pool_version: view.state.version(),
        node: serde_json::to_value(node.identity()).map_err(Error::internal)?,
        state: serde_json::to_value(&view.state).map_err(Error::internal)?,
    })
}

/// Makes the stopped daemon's data folder that of the node which saved the file. When the daemon is started, it is alone in a
/// pool that goes on from the saved one: members that still have their own configuration come back by themselves, lost ones
/// are replaced.
///
/// # Errors
/// When the file is not a saved configuration, or the folder is in use.
pub fn restore(data_dir: &Path, file: &Path) -> Result<Restored, RestoreError> {
    let damaged = |error| RestoreError::Damaged { path: file.to_owned(), error };
    let text = std::fs::read(file).map_err(|error| RestoreError::Read { path: file.to_owned(), error })?;
    let saved: Saved = serde_json::from_slice(&text).map_err(damaged)?;
    if saved.format > FORMAT || saved.pool_version > NEWEST {
        return Err(RestoreError::Newer(file.to_owned()));
    }
    let old: Identity = serde_json::from_value(saved.node).map_err(damaged)?;
    let state: PoolConfig = serde_json::from_value(saved.state).map_err(damaged)?;
    std::fs::create_dir_all(data_dir).map_err(|error| RestoreError::Read { path: data_dir.to_owned(), error })?;
    let paths = Paths { data: data_dir.to_owned(), run: PathBuf::new(), log: PathBuf::new() };
    let database = Database::open(&paths.database()).map_err(|error| match error {
        DatabaseError::Storage(redb::Error::DatabaseAlreadyOpen) => RestoreError::DaemonRuns(data_dir.to_owned()),
        error => error.into(),
    })?;
    let found = stored_view(&database)?.state;
    if found.members.len() > 1 || !found.volumes.is_empty() {
        return Err(RestoreError::InUse(data_dir.to_owned()));
    }
    let restored = Restored {
        volumes: state.volumes.keys().cloned().collect(),
        members: state.members.values().map(|member| member.hostname.clone()).collect(),
    };
    database.begin_with(old.pool_id, state)?;
    let identity =
        Identity { pool_id: Uuid::new_v4(), origin: Origin::Formed, recovered_from: Some(old.pool_id), ..old };
    identity.put_host_key(&paths.host_key())?;
    identity.save(&paths.identity())?;
    Ok(restored)
}

#[cfg(test)]
mod tests {
    use mortar_logic::pool::{Command, Member, apply};

    use super::*;

    fn saved(folder: &Path, pool_version: u32) -> (PathBuf, PoolConfig) {
        let node = Identity::fresh(Uuid::from_u128(1)).expect("keys");
        let member = |number| Member {
            uuid: Uuid::from_u128(number),
            hostname: format!("gfs{number}"),
            other_names: Vec::new(),
            peer_port: 1,
            port: 2,
        };
        let mut state = PoolConfig::default();
        let form = Command::Form { pool_id: node.pool_id, member: member(1), born: NEWEST };
        for command in [form, Command::AddMember { member: member(2) }] {
            apply(&mut state, command).expect("applies");
        }
        let value = |value| serde_json::to_value(value).expect("JSON");
        let saved = Saved {
            format: FORMAT,
            pool_version,
            node: value(&node),
            state: serde_json::to_value(&state).expect("JSON"),
        };
        let file = folder.join("saved.json");
        std::fs::write(&file, serde_json::to_vec(&saved).expect("JSON")).expect("writes");
        (file, state)
    }

    #[test]
    fn a_restored_node_has_its_uuid_and_the_configuration_and_a_new_pool() {
        let folder = tempfile::tempdir().expect("a folder");
        let (file, state) = saved(folder.path(), NEWEST);
        let data = folder.path().join("data");
        let restored = restore(&data, &file).expect("restores");
        assert_eq!(restored.members, ["gfs1", "gfs2"]);
        let identity = Identity::load_or_create(&data.join("node.json")).expect("reads");
        assert_eq!((identity.uuid, identity.recovered_from), (Uuid::from_u128(1), Some(state.pool_id)));
        assert_ne!(identity.pool_id, state.pool_id);
        let database = Database::open(&data.join("pool.redb")).expect("opens");
        database.belong_to(identity.pool_id, identity.recovered_from).expect("is taken over");
        assert_eq!(stored_view(&database).expect("reads").state, state);
        drop(database);
        assert!(matches!(restore(&data, &file), Err(RestoreError::InUse(_))));
    }

    #[test]
    fn a_newer_or_damaged_file_changes_nothing() {
        let folder = tempfile::tempdir().expect("a folder");
        let data = folder.path().join("data");
        let (file, _) = saved(folder.path(), NEWEST + 1);
        assert!(matches!(restore(&data, &file), Err(RestoreError::Newer(_))));
        std::fs::write(&file, "{").expect("writes");
        assert!(matches!(restore(&data, &file), Err(RestoreError::Damaged { .. })));
        assert!(!data.exists());
    }

    #[test]
    fn a_running_daemon_is_named_with_what_to_do() {
        let folder = tempfile::tempdir().expect("a folder");
        let (file, _) = saved(folder.path(), NEWEST);
        let _daemon = Database::open(&folder.path().join("pool.redb")).expect("opens");
        let said = restore(folder.path(), &file).expect_err("is refused").to_string();
        for words in ["nothing was restored", &folder.path().display().to_string(), "systemctl stop mortard"] {
            assert!(said.contains(words), "{said}");
        }
        assert!(!folder.path().join("node.json").exists());
    }
}
