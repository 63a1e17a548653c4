//! A request with a time limit to any member, this node included.

use std::time::Duration;

use mortar_api::{Error, ErrorKind};
use uuid::Uuid;

use super::node::Node;

/// Asks a member, or this node itself over its own pool port.
pub(crate) async fn ask<O: mortar_api::Operation>(
    node: &Node,
    owner: Uuid,
    request: &O,
    limit: Duration,
) -> Result<O::Answer, Error> {
    if owner == node.uuid() {
        node.peers.set_address(owner, own_address(node));
    }
    match tokio::time::timeout(limit, node.channel(owner).call(request)).await {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(Error::new(ErrorKind::Unreachable, "the member does not answer in time")),
    }
}

fn own_address(node: &Node) -> String {
    let listen = node.options.listen;
    let address = if listen.is_unspecified() { std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST) } else { listen };
    std::net::SocketAddr::new(address, node.options.peer_port).to_string()
}
