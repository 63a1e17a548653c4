//! What `mortar adopt` and `mortar release` need of the daemon's parts while the daemon does not run (docs/adr/0021).
//!
//! | module | job |
//! |---|---|
//! | `node_files` | the node's identity, configuration and ports: begun, and removed |
//! | `knock` | how a host of GlusterFS gets into the pool of the hosts that were adopted before it |
//! | `replicas` | connections to a volume's bricks, whichever system serves them: who answers, what is pending, healing |

pub(crate) mod knock;
mod node_files;
mod replicas;

pub use knock::{Invitation, Knock, PeerReply};
pub use mortar_brick::store::needs_replay;
pub use node_files::{NodeFiles, NodeFilesError};
pub use replicas::Replicas;

use std::collections::BTreeSet;
use std::path::Path;

use uuid::Uuid;

/// The ids of the bricks that the marks on this brick accuse.
///
/// # Errors
/// When the brick cannot be read.
pub fn accused_by(brick: &Path) -> std::io::Result<BTreeSet<String>> {
    crate::bricks::old_marks::accused(brick)
}

/// The volume that a directory is a brick of.
pub fn volume_id_of(brick: &Path) -> Option<Uuid> {
    crate::bricks::volume_id_of(brick)
}
