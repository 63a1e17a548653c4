//! Both ends of the calls from a node's driver to its keeper.
//!
//! A keeper is replaced only when its node is drained, so it meets drivers of later versions. Methods and fields may be
//! added here, and never changed.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use tokio::runtime::Handle;

use crate::error::{Error, Result};
use crate::grpc::{self, Code, Service, Status, answer};
use crate::host::launcher::Launcher;
use crate::spec::Empty;

const ENSURE: &str = "/mortar.csi.Keeper/Ensure";
const SETTLE: &str = "/mortar.csi.Keeper/Settle";
const PING: &str = "/mortar.csi.Keeper/Ping";

#[derive(Clone, PartialEq, Eq, Message)]
struct MountOrder {
    #[prost(string, tag = "1")]
    directory: String,
    #[prost(string, tag = "2")]
    source: String,
    #[prost(string, repeated, tag = "3")]
    options: Vec<String>,
}

impl Service for Launcher {
    fn call(&self, method: &str, request: Bytes) -> Option<std::result::Result<Vec<u8>, Status>> {
        Some(match method {
            ENSURE => answer(request, |order: MountOrder| {
                self.ensure(&order.source, order.directory.as_ref(), &order.options).map(|()| Empty {})
            }),
            SETTLE => answer(request, |order: MountOrder| self.settle(order.directory.as_ref()).map(|()| Empty {})),
            PING => Ok(Vec::new()),
            _ => return None,
        })
    }
}

/// The keeper, as the driver sees it.
pub(crate) struct Keeper {
    pub(crate) socket: PathBuf,
    pub(crate) runtime: Handle,
}

impl Keeper {
    /// See [`Launcher::ensure`].
    pub(crate) fn ensure(&self, source: String, directory: &Path, options: &[String]) -> Result<()> {
        let order = MountOrder { directory: directory.to_string_lossy().into(), source, options: options.to_vec() };
        self.call(ENSURE, &order).map_err(Error::Keeper)
    }

    /// Waits for a mount that an earlier run of the driver has ordered. A keeper that is away is making none.
    pub(crate) fn settle(&self, directory: &Path) -> Result<()> {
        match self.call(SETTLE, &MountOrder { directory: directory.to_string_lossy().into(), ..MountOrder::default() })
        {
            Err(status) if status.code != Code::Unavailable => Err(Error::Keeper(status)),
            _ => Ok(()),
        }
    }

    pub(crate) fn answers(&self) -> bool {
        self.call(PING, &Empty {}).is_ok()
    }

    fn call(&self, method: &str, request: &impl Message) -> std::result::Result<(), Status> {
        self.runtime.block_on(grpc::call(&self.socket, method, request)).map(|Empty {}| ())
    }
}
