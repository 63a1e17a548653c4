//! Looks at the volumes' bricks, heals, and waits until this host's bricks may go down.

use std::path::Path;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use mortar_logic::pool::{PoolConfig, Volume, VolumeState};
use mortar_pool::switch::{Replicas, accused_by, volume_id_of};
use mortar_sys::brick_state;
use tokio::time::Instant;
use uuid::Uuid;

use crate::Error;
use crate::host::glusterfs;
use crate::judge::bricks::{self, BrickSight};
use crate::report::{Finding, Topic, Verdict, worst};

/// How long the other bricks must have answered. One of them may just have changed its server, and GlusterFS's
/// clients try to reach it every 3 s.
const STEADY: Duration = Duration::from_secs(4);
/// The pause after a heal. A client that still misses a brick leaves new marks in it.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// How long a command waits, and whether it goes on afterwards regardless.
#[derive(Debug, Clone, Copy)]
pub struct Patience {
    pub wait: Duration,
    pub force: bool,
}

impl Patience {
    pub(crate) fn accepts(self, findings: &[Finding]) -> bool {
        worst(findings) < if self.force { Verdict::Stop } else { Verdict::Wait }
    }
}

/// The volumes of a configuration, with connections to the bricks of those that are started and have replicas.
pub(crate) struct Watch {
    node: Uuid,
    volumes: Vec<(Volume, Option<Replicas>)>,
    connected: Instant,
}

impl Watch {
    pub(crate) async fn begin<'a>(node: Uuid, volumes: impl Iterator<Item = &'a Volume>) -> Result<Self, Error> {
        let connecting = volumes.map(|volume| async move {
            if !volume.layout.heals() || volume.state != VolumeState::Started {
                return Ok::<_, Error>((volume.clone(), None));
            }
            let replicas = Replicas::connect(volume).await.map_err(|error| cannot_ask(volume, error))?;
            Ok((volume.clone(), Some(replicas)))
        });
        let volumes = try_join_all(connecting).await?;
        Ok(Self { node, volumes, connected: Instant::now() })
    }

    /// Watches the volumes that have a brick on this host.
    pub(crate) async fn of_own(node: Uuid, state: &PoolConfig) -> Result<Self, Error> {
        Self::begin(node, state.volumes.values().filter(|it| it.bricks.iter().any(|brick| brick.node == node))).await
    }

    /// All findings about bricks, with every pending heal. Changes nothing.
    pub(crate) async fn survey(&self) -> Result<Vec<Finding>, Error> {
        let mut found = self.look()?;
        for (volume, replicas) in &self.volumes {
            let Some(replicas) = replicas else { continue };
            let listed = replicas.pending().await.map_err(|error| cannot_ask(volume, error))?;
            found.extend(bricks::pending(volume, self.node, &listed));
        }
        Ok(found)
    }

    /// Heals and waits until this host's bricks may go down, or the patience ends. Returns the last findings.
    pub(crate) async fn settle(self, patience: Patience, say: &dyn Fn(&str)) -> Result<Vec<Finding>, Error> {
        let deadline = Instant::now() + patience.wait;
        let (mut steady_from, mut said) = (self.connected + STEADY, Vec::new());
        loop {
            let found = self.look()?;
            if self.misses_a_brick() {
                steady_from = Instant::now() + STEADY;
            }
            let is_clear = worst(&found) < Verdict::Wait;
            if worst(&found) == Verdict::Stop
                || (is_clear && (Instant::now() >= steady_from || !self.serves_replicas()))
            {
                return Ok(found);
            }
            if !is_clear && Instant::now() >= deadline {
                return self.survey().await;
            }
            for finding in found.into_iter().filter(|finding| finding.verdict == Verdict::Wait) {
                if !said.contains(&finding) {
                    say(&format!("Waiting for {}: {}", finding.subject, finding.text));
                    said.push(finding);
                }
            }
            if !is_clear {
                let heals = self.replicas().map(|(_, replicas)| replicas.heal_from(self.node));
                // A heal that is cut off leaves its marks, and its locks end with the connections.
                let _ = tokio::time::timeout_at(deadline, join_all(heals)).await;
                if !patience.force
                    && let Some(split) = self.split_brains().await?
                {
                    return Ok(split);
                }
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// All findings, if a split-brain is among those that the command waits for: waiting does not end it.
    async fn split_brains(&self) -> Result<Option<Vec<Finding>>, Error> {
        let found = self.survey().await?;
        Ok(found.iter().any(|it| it.topic == Topic::SplitBrain && it.verdict == Verdict::Wait).then_some(found))
    }

    fn look(&self) -> Result<Vec<Finding>, Error> {
        let mut found = Vec::new();
        for (volume, replicas) in &self.volumes {
            let own = volume.bricks.iter().enumerate().filter(|(_, brick)| brick.node == self.node);
            let sights = own.map(|(index, brick)| sight(index, Path::new(&brick.path)));
            let mut sights = sights.collect::<Result<Vec<_>, _>>()?;
            found.extend(bricks::directories(volume, &sights));
            let answering = replicas.as_ref().map(Replicas::answering).unwrap_or_default();
            if replicas.is_some() {
                found.extend(bricks::absent(volume, self.node, &answering));
                found.extend(bricks::owed(volume, self.node, &sights, &answering));
            }
            sights.retain(|sight| answering.get(sight.index) != Some(&true));
            for brick in sights.iter().filter(|_| replicas.is_some()).map(|sight| &volume.bricks[sight.index]) {
                if glusterfs::serves(self.node, Path::new(&brick.path))? {
                    found.push(bricks::silent(brick));
                }
            }
            found.extend(bricks::resting_marks(volume, &sights));
        }
        Ok(found)
    }

    fn replicas(&self) -> impl Iterator<Item = (&Volume, &Replicas)> {
        self.volumes.iter().filter_map(|(volume, replicas)| Some((volume, replicas.as_ref()?)))
    }

    fn misses_a_brick(&self) -> bool {
        self.replicas().any(|(volume, it)| worst(&bricks::absent(volume, self.node, &it.answering())) == Verdict::Wait)
    }

    fn serves_replicas(&self) -> bool {
        self.replicas().any(|(volume, replicas)| {
            volume.bricks.iter().zip(replicas.answering()).any(|(brick, is_up)| is_up && brick.node == self.node)
        })
    }
}

fn sight(index: usize, brick: &Path) -> Result<BrickSight, Error> {
    let Some(volume_id) = volume_id_of(brick) else { return Ok(BrickSight { index, ..BrickSight::default() }) };
    // GlusterFS keeps a folder of its own among the shards.
    let mut shards = std::fs::read_dir(brick.join(".shard")).into_iter().flatten().flatten();
    Ok(BrickSight {
        index,
        volume_id: Some(volume_id),
        accused: accused_by(brick).map_err(Error::at(brick))?,
        has_shards: shards.any(|entry| entry.file_name() != ".remove_me"),
        is_being_filled: !brick_state::is_whole(brick),
    })
}

fn cannot_ask(volume: &Volume, error: mortar_api::Error) -> Error {
    Error::Bricks { volume: volume.name.clone(), error }
}
