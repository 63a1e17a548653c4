//! Connections to volumes' bricks for questions about heal, kept from one question to the next: such questions come in
//! series, and every new connection is a line in each brick's log.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::Volume;
use mortar_volume::graph::Graph;
use parking_lot::Mutex;

use crate::members::node::Node;
use crate::{connect, volgen};

/// A brick that has not accepted the connection by then is reported as not connected.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Connections that no request has used for this long are closed.
const KEPT_IDLE: Duration = Duration::from_secs(30);

/// The connections of one node's daemon, by volume.
#[derive(Default)]
pub(crate) struct Connections(Arc<Mutex<HashMap<String, Kept>>>);

struct Kept {
    volfile: String,
    graph: Arc<Graph>,
    used: Instant,
}

impl Connections {
    /// Connections to the volume's bricks, each up or given up on.
    ///
    /// # Errors
    /// When the volume does not heal, or its own volfile cannot be run.
    pub(crate) async fn graph(&self, node: &Node, volume: &Volume) -> Result<Arc<Graph>, Error> {
        let text = volgen::self_heal_daemon(volume)
            .ok_or_else(|| Error::new(ErrorKind::Invalid, format!("Volume {} does not heal", volume.name)))?;
        let text = connect::with_keys(node, volume, &text)?;
        if let Some(kept) = self.kept(&volume.name, &text) {
            return Ok(kept);
        }
        let graph = Arc::new(connect::as_healer(node.options.port, &volume.name, &text)?);
        connect::first_attempts(&graph, CONNECT_TIMEOUT).await;
        if are_all_up(&graph) {
            self.keep(volume.name.clone(), text, Arc::clone(&graph));
        }
        Ok(graph)
    }

    /// The cached graph, if its volfile is current and all its bricks are up. A graph with a brick that is down is
    /// dropped: its next attempt to reconnect may come too late for this request.
    fn kept(&self, volume: &str, text: &str) -> Option<Arc<Graph>> {
        let mut by_volume = self.0.lock();
        let kept = by_volume.get_mut(volume)?;
        if kept.volfile != text || !are_all_up(&kept.graph) {
            by_volume.remove(volume);
            return None;
        }
        kept.used = Instant::now();
        Some(Arc::clone(&kept.graph))
    }

    fn keep(&self, volume: String, volfile: String, graph: Arc<Graph>) {
        let used = Instant::now();
        self.0.lock().insert(volume.clone(), Kept { volfile, graph, used });
        let kept = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(KEPT_IDLE).await;
                let Some(kept) = kept.upgrade() else { return };
                let mut by_volume = kept.lock();
                let is_idle = by_volume.get(&volume).is_none_or(|kept| kept.used.elapsed() >= KEPT_IDLE);
                if is_idle {
                    by_volume.remove(&volume);
                    return;
                }
            }
        });
    }
}

fn are_all_up(graph: &Graph) -> bool {
    graph.bricks().iter().all(|brick| connect::is_up(brick))
}
