//! The pool, by its own rules. It is also the witness of pairs of replicas (`cluster.quorum-type witness`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mortar_logic::pool::{
    Command, Member, NewBrick, NewVolume, PoolConfig, Refusal, Volume, VolumeLayout, apply, fence,
};
use mortar_replicate::Witness;
use mortar_types::{Errno, SubvolId};
use parking_lot::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use crate::brick::Brick;
use crate::net::Net;
use crate::replicas::{Replicas, VOLUME_ID};
use crate::scenario::Scenario;
use crate::trace::Trace;

pub(crate) const VOLUME: &str = "v";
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
    /// When the fence of each brick was last lifted.
    lifted_at: Mutex<BTreeMap<String, Instant>>,
}

/// The member that has the copy `number` of each replica set.
pub(crate) const fn member(number: usize) -> Uuid {
    Uuid::from_u128(number as u128 + 1)
}

/// The bricks of a replica set, as an admin names them.
pub(crate) fn bricks_of(replicas: Replicas) -> Vec<NewBrick> {
    let path = format!("/b{}", replicas.number);
    let brick = |copy| NewBrick { host: format!("gfs{copy}"), node: Some(member(copy)), path: path.clone() };
    (0..replicas.scenario.bricks()).map(brick).collect()
}

impl Pool {
    /// A pool of three members with a started volume of `sets` replica sets.
    ///
    /// # Errors
    /// The pool's own reason why there cannot be such a volume.
    pub(crate) fn new(scenario: Scenario, sets: usize, net: &Net, trace: &Trace) -> Result<Arc<Self>, Refusal> {
        let mut state = PoolConfig::default();
        for number in 0..fence::MEMBERS_MIN {
            let (uuid, hostname) = (member(number), format!("gfs{number}"));
            let member = Member { uuid, hostname, other_names: Vec::new(), peer_port: 1, port: 2 };
            apply(&mut state, Command::AddMember { member })?;
        }
        let (replica, arbiter) = (scenario.bricks() as u32, scenario.arbiter().is_some().into());
        let volume = NewVolume {
            name: VOLUME.to_owned(),
            id: Uuid::from_bytes(VOLUME_ID),
            layout: VolumeLayout::Replicate { replica, arbiter },
            bricks: (0..sets).flat_map(|number| bricks_of(Replicas { number, scenario })).collect(),
            force: false,
            username: Uuid::nil(),
            password: Uuid::nil(),
            created_ms: 0,
        };
        apply(&mut state, Command::CreateVolume(volume))?;
        apply(&mut state, Command::StartVolume { name: VOLUME.to_owned(), force: false })?;
        let (net, trace) = (net.clone(), trace.clone());
        let (first_asked, lifted_at) = Default::default();
        Ok(Arc::new(Self { state: Mutex::new(state), net, trace, first_asked, lifted_at }))
    }

    pub(crate) fn apply(&self, command: Command) -> Result<(), String> {
        apply(&mut self.state.lock(), command).map(drop).map_err(|refusal| format!("pool: {refusal}"))
    }

    /// `volume set`.
    pub(crate) fn set(&self, key: &str, value: &str) -> Result<(), String> {
        self.apply(Command::SetOptions { volume: VOLUME.to_owned(), options: vec![(key.to_owned(), value.to_owned())] })
    }

    pub(crate) fn volume(&self) -> Volume {
        self.state.lock().volumes[VOLUME].clone()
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
        self.apply(command).map_err(|_| Errno::EROFS)
    }

    /// Fences a brick that is to start empty. Fails if the other one is fenced.
    pub(crate) fn fence(&self, brick: String) -> Result<(), Errno> {
        self.agree(Command::Fence { volume: VOLUME.to_owned(), brick })
    }

    pub(crate) fn fenced(&self) -> Vec<String> {
        let state = self.state.lock();
        fence::fenced(&state, &state.volumes[VOLUME]).map(str::to_owned).collect()
    }

    /// Lifts the fences of `bricks` once they are healed, as the healer does.
    pub(crate) async fn lift(&self, bricks: &[Arc<Brick>]) {
        let is_healed = || bricks.iter().all(|brick| brick.is_running() && brick.disk.indexed() == 0);
        let fenced = self.fenced();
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
            if lifted {
                self.lifted_at.lock().insert(brick.clone(), Instant::now());
            }
            self.note(61, || format!("the fence of {brick} is lifted: {lifted}"));
        }
    }

    pub(crate) fn note(&self, fact: u64, text: impl FnOnce() -> String) {
        self.trace.step(&[fact], || format!("{:>7} pool: {}", self.net.now_ms(), text()));
    }
}

struct OfPair {
    pool: Arc<Pool>,
    replicas: Replicas,
    client: usize,
}

impl OfPair {
    fn brick(&self, child: SubvolId) -> String {
        format!("{VOLUME}-client-{}", self.replicas.bricks().start + child.0)
    }
}

#[async_trait]
impl Witness for OfPair {
    async fn fence(&self, child: SubvolId) -> Result<(), Errno> {
        tokio::time::sleep(Duration::from_millis(ANSWER_MS)).await;
        let (brick, client) = (self.brick(child), self.client);
        let agreed = self.pool.agree(Command::Fence { volume: VOLUME.to_owned(), brick: brick.clone() });
        self.pool.note(60, || format!("client {client} works without {brick}: {agreed:?}"));
        let asked = || format!("client {client} works without {brick} at {} ms", self.pool.net.now_ms());
        self.pool.first_asked.lock().get_or_insert_with(asked);
        agreed
    }

    fn lifted_at(&self, child: SubvolId) -> Option<Instant> {
        self.pool.lifted_at.lock().get(&self.brick(child)).copied()
    }
}
