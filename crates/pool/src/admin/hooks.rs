//! The admin's scripts run on every member that answers: before a change, which waits for them, and after it.

use std::sync::Arc;
use std::time::Duration;

use mortar_api::{Error, Operation as ApiOperation};
use serde::{Deserialize, Serialize};

use crate::hooks::{self, Event, Operation, When};
use crate::members::ask::ask;
use crate::members::node::Node;

/// The longest time that a change waits for a member's scripts.
const PATIENCE: Duration = Duration::from_secs(60);

/// To a member: run your scripts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct RunHooks {
    event: Event,
    when: When,
}

impl ApiOperation for RunHooks {
    const PATH: &'static str = "internal/hooks";
    type Answer = ();
}

/// Runs the pre scripts, makes the change, and runs the post scripts if the change succeeded.
pub(super) async fn around<T>(
    node: &Node,
    operation: Operation,
    volume: &str,
    options: &[(String, String)],
    change: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    // A script must not withdraw a share for a change that is then refused. A start may be no change at all.
    if operation != Operation::Start {
        node.glusterfs_serves_nowhere().await?;
    }
    let event = Event { operation, volume: volume.to_owned(), options: options.to_vec() };
    everywhere(node, &event, When::Pre).await;
    let done = change.await?;
    everywhere(node, &event, When::Post).await;
    Ok(done)
}

async fn everywhere(node: &Node, event: &Event, when: When) {
    let view = node.view();
    let request = RunHooks { event: event.clone(), when };
    let members = view.state.members.keys().filter(|member| node.peers.is_connected(**member));
    let runs = members.map(|member| ask(node, *member, &request, PATIENCE));
    for answer in futures::future::join_all(runs).await {
        if let Err(error) = answer {
            tracing::info!(%error, "a member did not run its hooks");
        }
    }
}

/// Runs this node's scripts. Waits for pre scripts; post scripts run in the background.
pub(super) async fn run(node: Arc<Node>, request: RunHooks) -> Result<(), Error> {
    let RunHooks { event, when } = request;
    let running = async move {
        hooks::run(&node.paths, &node.view().state, &event, when).await;
    };
    match when {
        When::Pre => running.await,
        When::Post => drop(tokio::spawn(running)),
    }
    Ok(())
}
