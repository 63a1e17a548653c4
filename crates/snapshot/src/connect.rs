//! Connects to a volume or a snapshot for a while. The graph does not follow changes of its volfile.

use std::time::Duration;

use mortar_client::getspec::{GetspecError, GetspecOptions, VolfileServer};
use mortar_rpc::Endpoint;
use mortar_volume::graph::{Graph, GraphError, GraphOptions, WaitError};
use mortar_wire::volfile::{ParseError, Volfile};

/// How long each server may take, and then the bricks.
const ANSWERS_WITHIN: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error(transparent)]
    Getspec(#[from] GetspecError),
    #[error("the volfile cannot be understood: {0}")]
    Volfile(#[from] ParseError),
    #[error(transparent)]
    Graph(Box<GraphError>),
    #[error(transparent)]
    Wait(#[from] WaitError),
}

/// Follows the text that the first of `servers` has for a key.
///
/// # Errors
/// None of them gives it.
pub async fn follow(servers: Vec<Endpoint>, key: &str) -> Result<VolfileServer, GetspecError> {
    VolfileServer::connect(GetspecOptions { timeout: ANSWERS_WITHIN, ..GetspecOptions::new(servers, key) }).await
}

/// The graph of [`GraphOptions::volfile_key`], once it serves.
///
/// # Errors
/// No server has that key, or too few bricks answer.
pub async fn graph(servers: Vec<Endpoint>, options: GraphOptions) -> Result<Graph, ConnectionError> {
    let server = follow(servers, &options.volfile_key).await?;
    let volfile = Volfile::parse(&server.volfile().borrow())?;
    let graph = Graph::build(&volfile, options).map_err(|error| ConnectionError::Graph(Box::new(error)))?;
    graph.wait_up(ANSWERS_WITHIN).await?;
    Ok(graph)
}
