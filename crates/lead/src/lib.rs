//! The lead: a client of a brick's own replica set that runs in the brick's process.
//!
//! Clients that write to the same file at the same moment would take its lock from each other for every write. So they send their writes to one of
//! the bricks, which makes them on all copies as one client that keeps the lock (`docs/adr/0018-*`).
//!
//! The lead connects to the bricks when the first change arrives, and disconnects when none has arrived for a while.
#![forbid(unsafe_code)]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use mortar_client::getspec::{self, GetspecError, VolfileServer};
use mortar_rpc::Endpoint;
use mortar_types::{Context, Errno, Fops, Outcome, PROMISED_FOR, Reply, Request};
use mortar_volume::graph::{Graph, GraphError, GraphOptions, GraphUser, WaitError};
use mortar_wire::volfile::{ParseError, Volfile};
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long the lead waits for its connections to the bricks.
const CONNECTS_WITHIN: Duration = Duration::from_secs(3);
/// How long a change waits for the lead to connect. After that its client makes the change itself.
const AWAITED_FOR: Duration = Duration::from_millis(100);
/// The lead disconnects after this long without changes, because a connected client keeps others from being the sole
/// client.
const IDLE: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Identifies the lead's replica set.
#[derive(Clone, Debug)]
pub struct Options {
    /// Where volfiles come from.
    pub server: Endpoint,
    pub volume: String,
    /// The name of the lead's own brick in volfiles, such as `imap0-client-0`.
    pub brick: String,
}

/// Why the lead cannot make changes now.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Getspec(#[from] GetspecError),
    #[error("the volfile cannot be understood: {0}")]
    Volfile(#[from] ParseError),
    #[error("the volfile has no replica set with brick {0}")]
    NoSet(String),
    #[error(transparent)]
    Graph(#[from] GraphError),
    #[error(transparent)]
    Wait(#[from] WaitError),
}

/// Makes changes on all copies of the replica set on behalf of clients.
pub struct Lead {
    options: Options,
    set: ArcSwapOption<Graph>,
    is_starting: AtomicBool,
    /// Notified when the lead has connected, or has given up.
    settled: Notify,
    began: Instant,
    /// When the last change arrived, in milliseconds since `began`.
    used: AtomicU64,
    me: Weak<Self>,
}

impl Lead {
    pub fn new(options: Options) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            options,
            set: ArcSwapOption::empty(),
            is_starting: AtomicBool::new(false),
            settled: Notify::new(),
            began: Instant::now(),
            used: AtomicU64::new(0),
            me: Weak::clone(me),
        })
    }

    /// Connects to the bricks in the background, unless that is under way.
    fn start(&self) {
        let Some(lead) = self.me.upgrade().filter(|lead| !lead.is_starting.swap(true, Ordering::SeqCst)) else {
            return;
        };
        tokio::spawn(async move {
            if let Err(error) = lead.serve().await {
                tracing::warn!(%error, "clients that write to the same files take turns");
            }
            lead.is_starting.store(false, Ordering::SeqCst);
            lead.settled.notify_waiters();
        });
    }

    /// The replica set, if the lead is connected or can connect in time.
    async fn connected(&self) -> Option<Arc<Graph>> {
        if self.set.load().is_none() {
            let settled = self.settled.notified();
            self.start();
            if self.set.load().is_none() {
                tokio::time::timeout(AWAITED_FOR, settled).await.ok()?;
            }
        }
        self.set.load_full()
    }

    /// Connects, and stays connected until the lead is idle or the volfile changes. The next change then connects
    /// again.
    async fn serve(&self) -> Result<(), Error> {
        let Options { server, volume, brick } = &self.options;
        let asked = getspec::GetspecOptions::new(vec![server.clone()], format!("shd/{volume}"));
        let server = VolfileServer::connect(asked).await?;
        let mut volfile = server.volfile();
        let text = Arc::clone(&volfile.borrow_and_update());
        let set = set_of(Volfile::parse(&text)?, brick)?;
        let options = GraphOptions {
            believes: Some(PROMISED_FOR),
            glusterd_port: getspec::port_of(&self.options.server),
            user: GraphUser::Lead,
            ..GraphOptions::new("lead", format!("shd/{volume}"))
        };
        let graph = Arc::new(Graph::build(&set, options)?);
        graph.wait_up(CONNECTS_WITHIN).await?;
        self.set.store(Some(Arc::clone(&graph)));
        self.settled.notify_waiters();
        loop {
            let is_changed = tokio::time::timeout(LOOK_EVERY, volfile.changed()).await.is_ok();
            let used = Duration::from_millis(self.used.load(Ordering::Relaxed));
            if is_changed || self.began.elapsed().saturating_sub(used) >= IDLE {
                break;
            }
        }
        self.set.store(None);
        for set in graph.sets() {
            set.layer.quiesce().await;
        }
        Ok(())
    }
}

/// Reduces a volfile to the section of the brick's replica set and the sections of its subvolumes.
fn set_of(volfile: Volfile, brick: &str) -> Result<Volfile, Error> {
    let is_set = |section: &&mortar_wire::volfile::VolfileVolume| {
        section.kind == "cluster/replicate" && section.subvolumes.iter().any(|name| name == brick)
    };
    let set = volfile.volumes.iter().find(is_set).ok_or_else(|| Error::NoSet(brick.to_owned()))?.clone();
    let is_part = |name: &String| *name == set.name || set.subvolumes.contains(name);
    Ok(Volfile { volumes: volfile.volumes.into_iter().filter(|section| is_part(&section.name)).collect() })
}

#[async_trait]
impl Fops for Lead {
    /// Fails with ENOTCONN if nothing was done or the outcome is unknown.
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let now = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.used.store(now, Ordering::Relaxed);
        let graph = self.connected().await.ok_or(Errno::ENOTCONN)?;
        // While a brick is away, each client decides itself which copies it may go on with. A file that the lead has
        // made must still be closed, or the other bricks would keep it after its removal.
        if !matches!(request, Request::Release(_)) && !graph.bricks().iter().all(|brick| brick.is_up()) {
            return Err(Errno::ENOTCONN.into());
        }
        graph.top.call(ctx, request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_volume_only_the_brick_s_own_set_is_used() {
        let text = include_str!("../../wire/tests/fixtures/volfiles/distributed-replicate.shd.vol");
        let volfile = Volfile::parse(text).unwrap();
        let sets: Vec<_> = volfile.volumes.iter().filter(|section| section.kind == "cluster/replicate").collect();
        let second = set_of(volfile.clone(), &sets[1].subvolumes[0]).unwrap();
        assert_eq!(second.volumes.len(), 3);
        assert_eq!(second.top().map(|top| &top.name), Some(&sets[1].name));
        assert!(matches!(set_of(volfile.clone(), "another"), Err(Error::NoSet(_))));
    }

    #[tokio::test]
    async fn until_it_can_the_client_does_it_itself() {
        let server = getspec::endpoint("127.0.0.1:1").unwrap();
        let lead = Lead::new(Options { server, volume: "v".to_owned(), brick: "v-client-0".to_owned() });
        let truncate = mortar_types::fop::Truncate { gfid: mortar_types::Gfid::ROOT, offset: 0, xdata: None };
        let outcome = lead.call(&Context::default(), truncate.into()).await;
        assert_eq!(outcome.map(drop), Err(Errno::ENOTCONN.into()));
    }
}
