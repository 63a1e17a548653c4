//! Heal on access: inodes whose copies a client's replicate layer finds different are healed in the background, a few
//! at a time. An application waits only for a missing gfid, for a name on which good copies differ, for a directory
//! whose copies differ too much for its change, for a split-brain that the volume's policy settles, and for names while
//! the volume has no healer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mortar_logic::heal::Resolve;
use mortar_logic::heal::name::Conflict;
use mortar_replicate::{HealHook, SplitBrain};
use mortar_types::{ChildSet, Errno, Gfid, SubvolId};
use mortar_volume::graph;
use mortar_volume::pace::Slots;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::entry::{self, Scope};
use crate::resolve::{self, Failure, Target};
use crate::set::{ReplicaSet, Session};
use crate::{Error, HealOutcome, Healable as _, Healed, error, inode, judge, volfile};

/// Inodes healed at once (`cluster.background-self-heal-count`).
const PARALLEL_MAX: usize = 8;
/// Suspects that wait; more are dropped, since the index knows them anyway (`cluster.heal-wait-queue-length`).
const QUEUE_MAX: usize = 128;
/// One suspect is looked at no more often than this: what could not be healed now rarely can a moment later.
const PAUSE: Duration = Duration::from_secs(5);
/// Suspects remembered for [`PAUSE`].
const RECENT_MAX: usize = 4096;
/// How long an application waits for a heal, which then goes on in the background. A mount's first heal takes 2 s
/// longer than later ones.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// How often a waiting application tries an inode that another healer works on.
const BUSY_POLL: Duration = Duration::from_millis(20);

/// An inode or a name whose copies may differ.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Suspect {
    Inode(Gfid),
    Name(Gfid, Bytes),
}

/// The healer of a client. Its task ends when it is dropped; a heal under way is finished.
pub struct Healer {
    set: Arc<ReplicaSet>,
    queue: mpsc::Sender<Suspect>,
    /// When each suspect was reported, with the bricks that could be healed then: a brick that returns ends the pause.
    recent: Mutex<HashMap<(Suspect, Option<ChildSet>), Instant>>,
}

impl Healer {
    /// Must be called within a tokio runtime. `set`: the children of the layer that it is given to.
    pub fn spawn(set: ReplicaSet) -> Arc<Self> {
        let (queue, suspects) = mpsc::channel(QUEUE_MAX);
        let set = Arc::new(set);
        tokio::spawn(work(Arc::clone(&set), suspects));
        Arc::new(Self { set, queue, recent: Mutex::default() })
    }

    fn is_new(&self, suspect: &Suspect) -> bool {
        let (now, key) = (Instant::now(), (suspect.clone(), self.set.healable()));
        let mut recent = self.recent.lock();
        if recent.get(&key).is_some_and(|last| now.duration_since(*last) < PAUSE) {
            return false;
        }
        if recent.len() >= RECENT_MAX {
            recent.retain(|_, last| now.duration_since(*last) < PAUSE);
        }
        if recent.len() >= RECENT_MAX {
            return false;
        }
        recent.insert(key, now);
        true
    }

    /// Heals an inode for an application that waits, after any other healer that is at work on it. Returns whether the
    /// copies may have changed.
    async fn heal_now(&self, gfid: Gfid) -> bool {
        if !self.set.are_all_up() {
            return false;
        }
        let set = Arc::clone(&self.set);
        let healed = awaited(async move {
            let deadline = tokio::time::Instant::now() + WAIT_MAX;
            loop {
                match inode::heal(&set, gfid, Scope::Changed).await {
                    Err(Error::Busy) | Ok(HealOutcome::Healed(Healed { left: Some(Error::Busy), .. }))
                        if tokio::time::Instant::now() < deadline =>
                    {
                        tokio::time::sleep(BUSY_POLL).await;
                    }
                    healed => return healed,
                }
            }
        });
        matches!(healed.await, Some(Ok(_)))
    }
}

/// Gives every replica layer of a running graph a healer over the same bricks.
pub fn attach(sets: &[graph::BrickSet]) -> Result<(), volfile::VolfileError> {
    for set in sets {
        let graph::Redundancy::Replicas { layer, returned } = &set.redundancy;
        let healed = volfile::replica_set(&set.section, set.children.clone().into())?;
        let slots = Slots::beside_an_application();
        layer.set_heal_hook(Healer::spawn(ReplicaSet { slots, returned: Arc::clone(returned), ..healed }));
    }
    Ok(())
}

#[async_trait]
impl HealHook for Healer {
    fn suspect(&self, gfid: Gfid, parent: Gfid, name: &Bytes) {
        let by_name = (!parent.is_null() && !name.is_empty()).then(|| Suspect::Name(parent, name.clone()));
        let by_gfid = (!gfid.is_null()).then_some(Suspect::Inode(gfid));
        for suspect in by_name.into_iter().chain(by_gfid) {
            if self.is_new(&suspect) {
                // A full queue: the heal daemon will find it by the index.
                let _ = self.queue.try_send(suspect);
            }
        }
    }

    async fn heal_name(&self, parent: Gfid, name: &Bytes) -> Result<(), Errno> {
        let (set, name) = (Arc::clone(&self.set), name.clone());
        let healed = awaited(async move {
            if !set.is_ready().await {
                return Err(Error::NotAllUp);
            }
            entry::heal_name(&Session::new(&set), parent, &name).await
        });
        let Some(Ok(healed)) = healed.await else { return Ok(()) };
        healed.follow.iter().for_each(|gfid| self.suspect(*gfid, Gfid::NULL, &Bytes::new()));
        match healed.left {
            Some(Error::SplitBrain(error::SplitBrain::Names(names)))
                if names.iter().any(|(_, conflict)| matches!(conflict, Conflict::Type { .. })) =>
            {
                Err(Errno::EIO)
            }
            _ => Ok(()),
        }
    }

    async fn heal_directory(&self, gfid: Gfid) -> bool {
        self.heal_now(gfid).await
    }

    async fn apply_policy(&self, gfid: Gfid) -> bool {
        self.set.policy != Resolve::Leave && self.heal_now(gfid).await
    }

    async fn split_brain(&self, gfid: Gfid) -> Result<SplitBrain, Errno> {
        judge::split_brain(&self.set, gfid).await.map_err(|error| errno_of(&error))
    }

    async fn settle_split_brain(&self, gfid: Gfid, child: SubvolId) -> Result<(), Errno> {
        let settled = resolve::settle(&self.set, &Target::Gfid(gfid), Resolve::Child(child)).await;
        settled.and_then(|settled| settled.outcome).map_err(|failure| match failure {
            Failure::Lookup(errno) => errno,
            Failure::Heal(error) => errno_of(&error),
            _ => Errno::EINVAL,
        })
    }
}

/// The result of a heal that ends within [`WAIT_MAX`]. The heal has a task of its own, so that it gives its locks back
/// even if the caller is gone.
async fn awaited<T: Send + 'static>(heal: impl Future<Output = T> + Send + 'static) -> Option<T> {
    tokio::time::timeout(WAIT_MAX, tokio::spawn(heal)).await.ok()?.ok()
}

const fn errno_of(error: &Error) -> Errno {
    match error {
        Error::NotAllUp => Errno::ENOTCONN,
        Error::Fop { errno, .. } => *errno,
        _ => Errno::EIO,
    }
}

async fn work(set: Arc<ReplicaSet>, mut suspects: mpsc::Receiver<Suspect>) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            suspect = suspects.recv(), if running.len() < PARALLEL_MAX => match suspect {
                Some(suspect) => running.push(heal(Arc::clone(&set), suspect)),
                None => break,
            },
            Some(()) = running.next() => {}
        }
    }
    while running.next().await.is_some() {}
}

async fn heal(set: Arc<ReplicaSet>, suspect: Suspect) {
    if !set.is_ready().await {
        return;
    }
    let result = match &suspect {
        Suspect::Inode(gfid) => inode::heal(&set, *gfid, Scope::Changed).await.map(|_| ()),
        Suspect::Name(parent, name) => heal_name(&set, *parent, name).await,
    };
    if let Err(error) = result {
        tracing::debug!(volume = %set.name, ?suspect, %error, "not healed on access");
    }
}

/// Heals a name, and then the inodes that were made for it.
async fn heal_name(set: &ReplicaSet, parent: Gfid, name: &Bytes) -> Result<(), Error> {
    let healed = entry::heal_name(&Session::new(set), parent, name).await?;
    for gfid in healed.follow {
        inode::heal(set, gfid, Scope::Changed).await?;
    }
    healed.left.map_or(Ok(()), Err)
}
