//! The controller's way to the volumes that it serves: a mount of each, made when it is first needed.

use std::fs;
use std::path::PathBuf;

use mortar_client::getspec::{GetspecError, GetspecOptions, VolfileServer};
use mortar_mount::options::source::PORT;
use mortar_rpc::Endpoint;
use mortar_wire::volfile::Volfile;
use tokio::runtime::Handle;

use super::shelf::Shelf;
use crate::error::{Error, Result, cannot};
use crate::host::launcher::Launcher;
use crate::host::mounted;
use crate::rules::ids::VolumeId;
use crate::rules::topology::hosts_with_copies;

pub(crate) struct Volumes {
    /// The default first.
    pub(crate) names: Vec<String>,
    pub(crate) servers: Vec<String>,
    /// Holds the mount points. Its path has no links.
    pub(crate) directory: PathBuf,
    pub(crate) launcher: Launcher,
    pub(crate) runtime: Handle,
}

impl Volumes {
    pub(super) fn open(&self, volume: &str) -> Result<Shelf> {
        if !self.names.iter().any(|name| name == volume) {
            return Err(Error::NotServed(volume.to_owned()));
        }
        let root = self.directory.join(volume);
        match fs::create_dir(&root) {
            Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
                return Err(cannot("make", &root)(error));
            }
            _ => {}
        }
        let whole = VolumeId::Existing { volume: volume.to_owned(), path: String::new() };
        match self.launcher.ensure(&whole.source(&self.servers), &root, &[]) {
            // The code for "not found" would be taken for a word about the folder.
            Err(Error::NothingToMount { what, why }) => Err(Error::MountFailed { what, why }),
            ensured => ensured.map(|()| Shelf { volume: volume.to_owned(), root }),
        }
    }

    pub(super) fn hosts_with_copies(&self, volume: &str) -> Result<Vec<String>> {
        Ok(hosts_with_copies(&Volfile::parse(&self.fetch(volume)?)?))
    }

    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        let endpoint =
            |server: &String| Endpoint::Host { host: server.trim_matches(['[', ']']).to_owned(), port: PORT };
        self.servers.iter().map(endpoint).collect()
    }

    /// What the first server that answers has for a volfile's key.
    pub(super) fn fetch(&self, key: &str) -> std::result::Result<String, GetspecError> {
        let options = GetspecOptions::new(self.endpoints(), key);
        self.runtime.block_on(async {
            let server = VolfileServer::connect(options).await?;
            Ok(server.volfile().borrow().to_string())
        })
    }

    /// For the end of the process. Calls that are under way must not go on in the bare mount points, so those go too.
    pub(crate) fn close(&self) {
        self.launcher.close();
        for directory in self.launcher.directories() {
            let remove = |()| fs::remove_dir(&directory).map_err(cannot("remove", &directory));
            if let Err(error) = mounted::detach(&directory).and_then(remove) {
                tracing::warn!(%error, "a mount point is left behind");
            }
        }
    }
}
