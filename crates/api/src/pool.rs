//! The pool as a whole: which programs its nodes run, its version, its saved configuration.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::operation;
use crate::volume::BrickRef;

/// Which program each node runs, and what the pool uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {}
operation!(Versions, "pool/versions" -> PoolVersions);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolVersions {
    /// The pool version. The pool uses no feature of a later one.
    pub pool: u32,
    pub nodes: Vec<NodeVersion>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVersion {
    pub uuid: Uuid,
    pub hostname: String,
    pub connected: bool,
    /// The version of the node's program. `None`: the node does not answer, or is too old to know this request.
    pub program: Option<String>,
    /// The newest pool version that the program knows.
    pub knows: u32,
    /// Processes that run another program than the one that is installed.
    pub outdated: Vec<Outdated>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outdated {
    /// `mortard`, `heald`, `brick HOST:PATH`.
    pub process: String,
    /// The volume of a brick or rebalance process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
}

/// Restarts a process of a node, with the program that is installed there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renew {
    pub node: Uuid,
    pub process: String,
}
operation!(Renew, "pool/renew" -> ());

/// Raises the pool's version to the newest that all members know, and answers it. Older programs cannot be members
/// afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Raise {}
operation!(Raise, "pool/raise" -> u32);

/// Puts a new machine in the place of a member that is lost for good: it gets the lost one's bricks, and they are filled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceNode {
    /// The lost member.
    pub host: String,
    /// The new machine, when it has another name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub with: Option<String>,
    /// Accept brick directories that would be refused without `force`.
    #[serde(default)]
    pub force: bool,
    /// Go on even if the bricks that stay lack changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
}
operation!(ReplaceNode, "pool/replace-node" -> ReplacedNode);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedNode {
    pub bricks: Vec<BrickRef>,
    pub warnings: Vec<String>,
}

/// Marks the asked node as left to GlusterFS and takes its vote, so that the other members keep their quorum without it.
/// It stays a member, and takes part again when its daemon is restarted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leave {}
operation!(Leave, "pool/leave" -> ());

/// Asks for the configuration, to be kept by the admin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Save {}
operation!(Save, "pool/save" -> Saved);

/// A saved configuration, as the file has it. It holds the pool's keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Saved {
    pub format: u32,
    pub pool_version: u32,
    /// The identity of the node that saved the configuration.
    pub node: serde_json::Value,
    pub state: serde_json::Value,
}
