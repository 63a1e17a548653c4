//! The pool as the witness of pairs of replicas (`cluster.quorum-type witness`), by its own rules of fencing.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mortar_logic::pool::{Command, Member, NewBrick, NewVolume, PoolConfig, Refusal, VolumeLayout, apply, fence};
use mortar_replicate::Witness;
use mortar_types::{Errno, SubvolId};
use parking_lot::Mutex;
use uuid::Uuid;

use crate::brick::Brick;
use crate::net::Net;
use crate::replicas::Replicas;
use crate::trace::Trace;

const VOLUME: &str = "v";
/// How long a member takes to answer: the log's round trip and its disks.
const ANSWER_MS: u64 = 5;
/// Between the two steps of lifting a fence: longer than clients believe in one.
const LIFT_MS: u64 = 3_000;

pub(crate) struct Pool {
    state: Mutex<PoolConfig>,
    net: Net,
    trace: Trace,
    /// The first fence that was asked for.
    first_asked: Mutex<Option<String>>,
}

impl Pool {
    /// A pool of as many members as there are bricks, three at least.
    ///
    /// # Errors
    /// The pool's own reason why there cannot be such a volume.
    pub(crate) fn new(bricks: usize, net: &Net, trace: &Trace) -> Result<Arc<Self>, Refusal> {
        let mut state = PoolConfig::default();
        let mut homes = Vec::new();
        for number in 0..bricks.max(fence::MEMBERS_MIN) {
            let (uuid, hostname) = (Uuid::from_u128(number as u128 + 1), format!("gfs{number}"));
            if number < bricks {
                homes.push(NewBrick { host: hostname.clone(), node: Some(uuid), path: "/b".to_owned() });
            }
            let member = Member { uuid, hostname, other_names: Vec::new(), peer_port: 1, port: 2 };
            apply(&mut state, Command::AddMember { member })?;
        }
        let volume = NewVolume {
            name: VOLUME.to_owned(),
            id: Uuid::from_u128(7),
            layout: VolumeLayout::Replicate { replica: 2, arbiter: 0 },
            bricks: homes,
            force: false,
            username: Uuid::nil(),
            password: Uuid::nil(),
            created_ms: 0,
        };
        apply(&mut state, Command::CreateVolume(volume))?;
        let options = vec![(fence::OPTION.to_owned(), fence::WITNESS.to_owned())];
        apply(&mut state, Command::SetOptions { volume: VOLUME.to_owned(), options })?;
        let (net, trace) = (net.clone(), trace.clone());
        Ok(Arc::new(Self { state: Mutex::new(state), net, trace, first_asked: Mutex::new(None) }))
    }

    /// The witness of one pair, as a client asks it.
    pub(crate) fn of(self: &Arc<Self>, replicas: Replicas, client: usize) -> Arc<dyn Witness> {
        Arc::new(OfPair { pool: Arc::clone(self), replicas, client })
    }

    /// Describes the first request for a fence; `None` if there was none.
    pub(crate) fn first_asked(&self) -> Option<String> {
        self.first_asked.lock().clone()
    }

    fn agree(&self, command: Command) -> Result<(), Errno> {
        apply(&mut self.state.lock(), command).map(drop).map_err(|_| Errno::EROFS)
    }

    /// Lifts the fences of `bricks` once they are healed, as the healer does.
    pub(crate) async fn lift(&self, bricks: &[Arc<Brick>]) {
        let is_healed = || bricks.iter().all(|brick| brick.is_running() && brick.disk.indexed() == 0);
        let fenced: Vec<String> = {
            let state = self.state.lock();
            state.volumes.get(VOLUME).map(|volume| fence::fenced(&state, volume).map(str::to_owned).collect())
        }
        .unwrap_or_default();
        let own = |name: &&String| bricks.iter().any(|brick| **name == format!("{VOLUME}-client-{}", brick.id));
        for brick in fenced.iter().filter(own) {
            if !is_healed() {
                return;
            }
            let lift = |done| {
                let (volume, brick) = (VOLUME.to_owned(), brick.clone());
                self.agree(Command::LiftFence { volume, brick, number: 1, done })
            };
            let begun = lift(false);
            tokio::time::sleep(Duration::from_millis(LIFT_MS)).await;
            let lifted = begun.is_ok() && is_healed() && lift(true).is_ok();
            self.note(61, || format!("the fence of {brick} is lifted: {lifted}"));
        }
    }

    fn note(&self, fact: u64, text: impl FnOnce() -> String) {
        self.trace.step(&[fact], || format!("{:>7} pool: {}", self.net.now_ms(), text()));
    }
}

struct OfPair {
    pool: Arc<Pool>,
    replicas: Replicas,
    client: usize,
}

#[async_trait]
impl Witness for OfPair {
    async fn fence(&self, child: SubvolId) -> Result<(), Errno> {
        tokio::time::sleep(Duration::from_millis(ANSWER_MS)).await;
        let brick = format!("{VOLUME}-client-{}", self.replicas.bricks().start + child.0);
        let client = self.client;
        let agreed = self.pool.agree(Command::Fence { volume: VOLUME.to_owned(), brick: brick.clone() });
        self.pool.note(60, || format!("client {client} works without {brick}: {agreed:?}"));
        let asked = || format!("client {client} works without {brick} at {} ms", self.pool.net.now_ms());
        self.pool.first_asked.lock().get_or_insert_with(asked);
        agreed
    }
}
