//! The files that make a host a node of Mortar: begun by `adopt`, removed by `release`.
//!
//! `node.json` decides. It is written last and removed first, and a daemon that finds a database of another pool than
//! that file's empties the database.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use mortar_logic::pool::PoolConfig;
use mortar_sys::brick_state;
use uuid::Uuid;

use super::knock::Invitation;
use crate::members::identity::{Identity, IdentityError, Origin};
use crate::members::raft::{Database, DatabaseError, stored_view};
use crate::options::Options;
use crate::paths::{Paths, replace_file};
use crate::supervisor::Ports;

#[derive(Debug, thiserror::Error)]
pub enum NodeFilesError {
    #[error("{}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error("the pool has not given its key")]
    NoKey,
}

/// The data and run directories of a daemon.
#[derive(Debug, Clone)]
pub struct NodeFiles {
    paths: Paths,
}

impl NodeFiles {
    pub fn of(options: &Options) -> Self {
        Self { paths: options.paths() }
    }

    /// The node's uuid; `None` if no daemon has run here.
    ///
    /// # Errors
    /// When `node.json` cannot be read.
    pub fn uuid(&self) -> Result<Option<Uuid>, NodeFilesError> {
        Ok(self.identity()?.map(|identity| identity.uuid))
    }

    /// The configuration that the stopped daemon has applied last.
    ///
    /// # Errors
    /// When the database cannot be read, as while the daemon runs.
    pub fn configuration(&self) -> Result<PoolConfig, NodeFilesError> {
        if !self.paths.database().exists() {
            return Ok(PoolConfig::default());
        }
        Ok(stored_view(&Database::open(&self.paths.database())?)?.state)
    }

    /// Makes this host the first node of a pool with the configuration `state`. The daemon begins the pool's log with
    /// it, as after a recovery.
    ///
    /// # Errors
    /// When a file cannot be written. The host is no node of the pool then.
    pub fn begin_pool(&self, node: Uuid, state: &PoolConfig) -> Result<(), NodeFilesError> {
        let before = Uuid::new_v4();
        let identity = Identity { recovered_from: Some(before), ..Identity::fresh(node)? };
        self.prepare(&identity, state)?;
        Database::open(&self.paths.database())?.begin_with(before, PoolConfig { pool_id: before, ..state.clone() })?;
        Ok(identity.save(&self.paths.identity())?)
    }

    /// Makes this host a node of the pool that has invited it. The daemon gets the log from the pool's leader.
    ///
    /// # Errors
    /// As [`Self::begin_pool`].
    pub fn join_pool(&self, node: Uuid, invitation: &Invitation) -> Result<(), NodeFilesError> {
        let authority = invitation.authority.clone().ok_or(NodeFilesError::NoKey)?;
        let identity = Identity::of(node, invitation.pool_id, Origin::Joined, authority)?;
        self.prepare(&identity, &invitation.state)?;
        Ok(identity.save(&self.paths.identity())?)
    }

    /// Makes the host no node of Mortar.
    ///
    /// # Errors
    /// When a file cannot be removed.
    pub fn forget(&self) -> Result<(), NodeFilesError> {
        if let Some(identity) = self.identity()? {
            let released = self.paths.released();
            replace_file(&released, identity.pool_id.to_string().as_bytes()).map_err(at(&released))?;
        }
        for file in [self.paths.identity(), self.paths.database(), self.paths.ports()] {
            unless_missing(std::fs::remove_file(&file)).map_err(at(&file))?;
        }
        let volfiles = self.paths.data.join("vols");
        unless_missing(std::fs::remove_dir_all(&volfiles)).map_err(at(&volfiles))?;
        std::fs::File::open(&self.paths.data).and_then(|dir| dir.sync_all()).map_err(at(&self.paths.data))
    }

    /// Lets bricks, named by volume and path, listen where they did under GlusterFS, and further ones in `range`.
    ///
    /// # Errors
    /// When the data directory cannot be made.
    pub fn keep_ports<'a>(
        &self,
        range: &RangeInclusive<u16>,
        ports: impl Iterator<Item = (&'a str, &'a str, u16)>,
    ) -> Result<(), NodeFilesError> {
        self.paths.prepare().map_err(at(&self.paths.data))?;
        let known = Ports::load(self.paths.ports(), IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        known.keep_range(range);
        ports.for_each(|(volume, path, port)| known.keep(volume, path, port));
        Ok(())
    }

    /// Whether Mortar's process for the brick runs.
    pub fn serves(&self, volume: &str, path: &str) -> bool {
        std::os::unix::net::UnixStream::connect(self.paths.brick_control(volume, path)).is_ok()
    }

    fn identity(&self) -> Result<Option<Identity>, NodeFilesError> {
        let path = self.paths.identity();
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Some(Identity::read(&bytes, &path)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(NodeFilesError::File { path, error }),
        }
    }

    /// Removes what an earlier use of Mortar has left. The bricks' ages stay only on a host that returns to its pool,
    /// whose other bricks remember them. Otherwise GlusterFS may have exchanged bricks, which would look set back.
    fn prepare(&self, identity: &Identity, state: &PoolConfig) -> Result<(), NodeFilesError> {
        self.paths.prepare().map_err(at(&self.paths.data))?;
        let database = self.paths.database();
        unless_missing(std::fs::remove_file(&database)).map_err(at(&database))?;
        if std::fs::read_to_string(self.paths.released()).is_ok_and(|pool| pool == identity.pool_id.to_string()) {
            return Ok(());
        }
        let own = state.volumes.values().flat_map(|volume| &volume.bricks).filter(|brick| brick.node == identity.uuid);
        for file in own.map(|brick| brick_state::age_file(Path::new(&brick.path))) {
            unless_missing(std::fs::remove_file(&file)).map_err(at(&file))?;
        }
        Ok(())
    }
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> NodeFilesError {
    let path = path.to_owned();
    |error| NodeFilesError::File { path, error }
}

fn unless_missing(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
