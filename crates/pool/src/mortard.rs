//! The parts of the daemon, side by side.

use std::sync::Arc;

use crate::admin::VolumeLocks;
use crate::bricks::ages::Ages;
use crate::clients::door::WaitingRoom;
use crate::clients::portmap::Portmap;
use crate::heal::connections::Connections;
use crate::members::node::{Node, StartError};
use crate::observe::Observer;
use crate::observe::intervals::Intervals;
use crate::options::Options;
use crate::quota::rounds::Rounds;
use crate::supervisor::rebalance_reports::Jobs;
use crate::supervisor::{Settings, Supervisor};

/// The member, and what the daemon runs beside the consensus. The API and the console take this; the parts do not know it,
/// and take only the other parts that they use.
pub(crate) struct Mortard {
    pub node: Arc<Node>,
    pub supervisor: Arc<Supervisor>,
    pub portmap: Arc<Portmap>,
    pub waiting: Arc<WaitingRoom>,
    pub rebalances: Jobs,
    pub ages: Arc<Ages>,
    pub heal_connections: Connections,
    pub observer: Observer,
    pub intervals: Intervals,
    pub volume_locks: VolumeLocks,
    pub rounds: Arc<Rounds>,
}

impl Mortard {
    /// Starts the node's consensus and makes the other parts. Nothing listens yet, and no process is started.
    ///
    /// # Errors
    /// When the data directory is unusable, or the program cannot find its own file.
    pub(crate) async fn start(options: Options) -> Result<Arc<Self>, StartError> {
        let node = Node::start(options).await?;
        let options = &node.options;
        let portmap = Arc::new(Portmap::default());
        let executable = match &options.executable {
            Some(executable) => executable.clone(),
            None => std::env::current_exe()
                .map_err(|error| StartError::Io { what: "finding the own executable".to_owned(), error })?,
        };
        let settings = Settings { paths: node.paths.clone(), listen: options.listen, port: options.port, executable };
        let supervisor = Supervisor::new(settings, Arc::clone(&node.peers), node.watch_view(), Arc::clone(&portmap));
        let ages = Arc::new(Ages::new(Arc::clone(&node)));
        Ok(Arc::new(Self {
            node,
            supervisor,
            portmap,
            waiting: Arc::default(),
            rebalances: Jobs::default(),
            ages,
            heal_connections: Connections::default(),
            observer: Observer::default(),
            intervals: Intervals::default(),
            volume_locks: VolumeLocks::default(),
            rounds: Arc::default(),
        }))
    }
}

impl std::fmt::Debug for Mortard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mortard").field("node", &self.node).finish_non_exhaustive()
    }
}
