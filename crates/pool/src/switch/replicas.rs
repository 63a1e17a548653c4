//! Connections to the bricks of a replicated volume, whichever system serves them, without a daemon on this host.

use std::time::Duration;

use mortar_api::Error;
use mortar_api::heal::BrickPending;
use mortar_heal::Healable as _;
use mortar_heal::sweep::{Progress, index_sweep};
use mortar_logic::pool::Volume;
use mortar_volume::graph::Graph;
use uuid::Uuid;

use crate::heal::info::{pending_in_set, sets};
use crate::options::PORT;
use crate::supervisor::heals;
use crate::{connect, volgen};

/// A brick that has not accepted the connection by then counts as away until it does.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The bricks of one volume, as a healer reaches them. Lost connections are made again.
pub struct Replicas {
    volume: Volume,
    graph: Graph,
}

impl Replicas {
    /// # Errors
    /// When the volume has no replicas, or Mortar cannot run its healer's volfile.
    pub async fn connect(volume: &Volume) -> Result<Self, Error> {
        let text = volgen::self_heal_daemon(volume).ok_or_else(|| Error::internal("the volume has no replicas"))?;
        let graph = connect::as_healer(PORT, &volume.name, &text)?;
        connect::first_attempts(&graph, CONNECT_TIMEOUT).await;
        Ok(Self { volume: volume.clone(), graph })
    }

    /// Whether each brick is connected now, in the volume's order.
    pub fn answering(&self) -> Vec<bool> {
        self.graph.bricks().iter().map(|brick| connect::is_up(brick)).collect()
    }

    /// What `volume heal VOLUME info` lists. Changes nothing.
    ///
    /// # Errors
    /// When the volume's options cannot be read.
    pub async fn pending(&self) -> Result<Vec<BrickPending>, Error> {
        let mut pending = Vec::new();
        for (number, (set, bricks)) in sets(&self.graph, &self.volume)?.into_iter().enumerate() {
            pending.extend(pending_in_set(&self.volume, number, &set, bricks).await);
        }
        Ok(pending)
    }

    /// Heals what the bricks of `node` have recorded, unless the admin has turned the volume's healer off. GlusterFS's
    /// healer would look again only after ten minutes. What fails stays marked.
    pub async fn heal_from(&self, node: Uuid) {
        if !heals(&self.volume) {
            return;
        }
        for (set, bricks) in sets(&self.graph, &self.volume).unwrap_or_default() {
            let own = set.all().filter(|child| bricks[child.0].node == node);
            if own.first().is_some()
                && let Err(error) = index_sweep(&set, own, &Progress::default()).await
            {
                tracing::debug!(volume = self.volume.name, %error, "not healed");
            }
        }
    }
}
