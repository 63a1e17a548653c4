//! Why `adopt` or `release` could not go on. What they find wrong with a site is a finding, not an error.

use std::io;
use std::path::{Path, PathBuf};

use mortar_cli::client::CallError;
use mortar_pool::switch::NodeFilesError;

use crate::store::Damage;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("only root can read GlusterFS's configuration and the bricks. Run the command as root")]
    NotRoot,
    #[error("another 'mortar adopt' or 'mortar release' runs on this host. Wait for its end")]
    Busy,
    #[error("{} has no glusterd.info, so GlusterFS has not served from it. A new host needs only 'mortar peer probe'", .0.display())]
    NoStore(PathBuf),
    #[error("GlusterFS's configuration is damaged: {0}. Restore that file, or compare it with another host's")]
    Damaged(#[from] Damage),
    #[error("{}: {error}. Mend that and run the command again", path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("{0}. Mend that and run the command again")]
    NodeFiles(#[from] NodeFilesError),
    #[error("{0}. See /var/log/mortar/mortard.log, and run the command again")]
    Daemon(#[from] CallError),
    #[error("'{command}' failed: {said}. Mend that and run the command again")]
    Program { command: String, said: String },
    #[error("process {pid} ({name}) cannot be ended: {error}. See whether its disk hangs, and run the command again")]
    Process { name: String, pid: i32, error: io::Error },
    #[error("the bricks of volume {volume} cannot be asked: {error}. Check that volume's options")]
    Bricks { volume: String, error: mortar_api::Error },
}

impl Error {
    /// For `map_err`: an error of this file.
    pub(crate) fn at(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        |error| Self::File { path, error }
    }
}
