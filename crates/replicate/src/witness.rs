//! The pool as a witness of two replicas (`cluster.quorum-type witness`): asked over the volfile server of the bricks' hosts.

use std::time::Duration;

use async_trait::async_trait;
use mortar_client as client;
use mortar_client::getspec::{self, GetspecError, VolfileServer};
use mortar_rpc::Endpoint;
use mortar_rpc::tls::ClientTls;
use mortar_types::{Errno, SubvolId, keys};

use crate::{Options, Witness};

/// How long to wait for a member. A running member answers immediately, unless the pool has just lost its leader.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The pool that one replica set belongs to.
#[derive(Clone, Debug)]
pub struct Pool {
    volume: String,
    /// For each brick of the set: its name in the pool, and the daemon on its host.
    bricks: Vec<(String, Endpoint)>,
    /// The keys for those daemons, if the volume is secured.
    tls: Option<ClientTls>,
}

impl Pool {
    /// The pool of a replica set (whose layer is called `VOL-replicate-N`), from the options of its brick connections.
    pub fn of(set: &Options, bricks: &[client::Options]) -> Self {
        let volume = set.name.rsplit_once("-replicate-").map_or(&set.name[..], |(volume, _)| volume).to_owned();
        let ids = set.keys.pending.iter().map(|(_, key)| key.trim_start_matches(keys::XATTR_AFR_PREFIX).to_owned());
        let daemons = bricks.iter().map(|brick| Endpoint::Host { host: brick.host.clone(), port: brick.glusterd_port });
        let mut keys = bricks.iter().filter_map(|brick| brick.keys());
        let servers = Some(keys.clone().flat_map(|tls| tls.servers.iter().flatten().copied()).collect());
        let tls = keys.next().map(|first| ClientTls { key: first.key.clone(), servers, unless_local: false });
        Self { volume, bricks: ids.zip(daemons).collect(), tls }
    }

    /// Asks through one daemon only: a daemon lifts fences only for processes on its own machine.
    pub fn asked_at(mut self, daemon: &Endpoint) -> Self {
        for (_, known) in &mut self.bricks {
            known.clone_from(daemon);
        }
        self.tls = None;
        self
    }

    /// What the pool calls the set's bricks.
    pub fn bricks(&self) -> impl Iterator<Item = &str> {
        self.bricks.iter().map(|(brick, _)| brick.as_str())
    }

    /// The fenced bricks of the volume.
    pub async fn fenced(&self) -> Result<Vec<String>, Errno> {
        let list = self.ask("", None).await?;
        Ok(list.split_whitespace().map(str::to_owned).collect())
    }

    /// Performs the first step of lifting a fence, or the second if `done`.
    pub async fn lift(&self, brick: &str, number: u64, done: bool) -> Result<(), Errno> {
        let step = if done { "lifted" } else { "lift" };
        self.ask(&format!("/{step}/{brick}/{number}"), None).await.map(drop)
    }

    /// Sends a request to the daemons in turn. `without`: the brick whose host is asked last. That host may have led
    /// the pool, and an election may take longer than [`TIMEOUT`], so the other host is then asked twice.
    async fn ask(&self, words: &str, without: Option<usize>) -> Result<String, Errno> {
        let (last, first): (Vec<_>, Vec<_>) = self.bricks.iter().enumerate().partition(|(at, _)| Some(*at) == without);
        let again = first.iter().filter(|_| without.is_some());
        let servers = first.iter().chain(again).chain(&last).map(|(_, (_, daemon))| daemon.clone()).collect();
        let key = format!("witness/{}{words}", self.volume);
        let asked = getspec::GetspecOptions {
            timeout: TIMEOUT,
            tls: self.tls.clone(),
            ..getspec::GetspecOptions::new(servers, key)
        };
        match VolfileServer::connect(asked).await {
            Ok(answer) => Ok(answer.volfile().borrow().to_string()),
            Err(GetspecError::Refused { errno, .. }) => Err(errno),
            Err(GetspecError::UnknownVolume { .. }) => Err(Errno::ENOENT),
            Err(_) => Err(Errno::ENOTCONN),
        }
    }
}

#[async_trait]
impl Witness for Pool {
    async fn fence(&self, child: SubvolId) -> Result<(), Errno> {
        let (brick, _) = self.bricks.get(child.0).ok_or(Errno::EINVAL)?;
        self.ask(&format!("/fence/{brick}"), Some(child.0)).await.map(drop)
    }
}
