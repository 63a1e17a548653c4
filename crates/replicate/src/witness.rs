//! The pool as a witness of two replicas (`cluster.quorum-type witness`): asked over the volfile server of the bricks' hosts.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mortar_client as client;
use mortar_client::getspec::{self, GetspecError, VolfileServer};
use mortar_rpc::Endpoint;
use mortar_rpc::tls::ClientTls;
use mortar_types::{Errno, SubvolId, keys};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Options, Witness};

/// How long to wait for a member. A running member answers immediately, unless the pool has just lost its leader.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a daemon is asked alone. It is far shorter than the life of a fence, which must be renewed all the time.
const HEAD_START: Duration = Duration::from_millis(200);

/// The pool that one replica set belongs to.
#[derive(Clone, Debug)]
pub struct Pool {
    volume: String,
    /// For each brick of the set: its name in the pool, and the daemon on its host.
    bricks: Vec<(String, Endpoint)>,
    /// The keys for those daemons, if the volume is secured.
    tls: Option<ClientTls>,
    /// See [`Witness::lifted_at`].
    lifted_at: Arc<Mutex<[Option<Instant>; 2]>>,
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
        Self { volume, bricks: ids.zip(daemons).collect(), tls, lifted_at: Arc::default() }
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

    /// Sends a request to the daemons until one has the pool's answer. `without`: the brick whose host is asked last.
    async fn ask(&self, words: &str, without: Option<usize>) -> Result<String, Errno> {
        let (last, first): (Vec<_>, Vec<_>) = self.bricks.iter().enumerate().partition(|(at, _)| Some(*at) == without);
        let mut daemons: Vec<_> = first.iter().chain(&last).map(|(_, (_, daemon))| daemon).collect();
        daemons.dedup();
        first_answer(daemons.into_iter().map(|daemon| self.ask_daemon(daemon, words)).collect()).await
    }

    async fn ask_daemon(&self, daemon: &Endpoint, words: &str) -> Result<String, Errno> {
        // Twice, because an election may take longer than `TIMEOUT`.
        let (servers, key) = (vec![daemon.clone(); 2], format!("witness/{}{words}", self.volume));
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

/// Begins the requests [`HEAD_START`] apart, and ends with the first that the pool has granted or refused. Other errors are
/// those of one daemon.
async fn first_answer<T>(requests: Vec<impl Future<Output = Result<T, Errno>>>) -> Result<T, Errno> {
    let mut running = FuturesUnordered::new();
    for (turn, request) in (0..).zip(requests) {
        running.push(async move {
            tokio::time::sleep(HEAD_START * turn).await;
            request.await
        });
    }
    let mut errno = Errno::ENOTCONN;
    while let Some(answer) = running.next().await {
        match answer {
            Ok(_) | Err(Errno::EROFS) => return answer,
            Err(Errno::ENOTCONN) => {}
            Err(other) => errno = other,
        }
    }
    Err(errno)
}

#[async_trait]
impl Witness for Pool {
    async fn fence(&self, child: SubvolId) -> Result<(), Errno> {
        let (brick, _) = self.bricks.get(child.0).ok_or(Errno::EINVAL)?;
        let answer = self.ask(&format!("/fence/{brick}"), Some(child.0)).await?;
        let ago_ms = answer.lines().find_map(|line| line.strip_prefix(keys::OTHER_LIFTED)?.trim().parse().ok());
        // A daemon that has started since the lifting does not know of it.
        if let (Some(ago_ms), Some(other)) = (ago_ms, self.lifted_at.lock().get_mut(child.0 ^ 1)) {
            *other = Instant::now().checked_sub(Duration::from_millis(ago_ms));
        }
        Ok(())
    }

    fn lifted_at(&self, child: SubvolId) -> Option<Instant> {
        *self.lifted_at.lock().get(child.0)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_daemon_holds_up_no_answer_of_the_pool() {
        let (silent, cut_off) = ((TIMEOUT, Err(Errno::ENOTCONN)), (Duration::ZERO, Err(Errno::ENOTCONN)));
        let (agrees, refuses) = ((Duration::ZERO, Ok(())), (Duration::ZERO, Err(Errno::EROFS)));
        for (daemons, wanted) in [
            ([agrees, silent], agrees),
            ([refuses, silent], refuses),
            ([silent, agrees], (HEAD_START, Ok(()))),
            ([cut_off, agrees], (HEAD_START, Ok(()))),
            ([(TIMEOUT, Ok(())), cut_off], (TIMEOUT, Ok(()))),
            ([silent, cut_off], silent),
        ] {
            let began = tokio::time::Instant::now();
            let requests = daemons.map(async |(after, answer)| {
                tokio::time::sleep(after).await;
                answer
            });
            let answer = first_answer(requests.into()).await;
            assert_eq!((began.elapsed(), answer), wanted, "{daemons:?}");
        }
    }
}
