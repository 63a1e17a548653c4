//! Lets a graph run on something else than a network.

use std::sync::Arc;

use mortar_replicate::Witness;
use mortar_types::Fops;

/// Supplies what a graph otherwise takes from its machine. The simulator builds its graphs with one.
pub trait Wiring: Send + Sync {
    /// The connection for a `protocol/client` section: the same object each time. `None` if there is no such brick.
    fn brick(&self, section: &str) -> Option<Arc<dyn Fops>>;

    /// The witness of the replica set that has these `protocol/client` sections.
    fn witness(&self, bricks: &[String]) -> Arc<dyn Witness>;

    /// May set what no volfile can, such as pieces of a few bytes.
    fn adjust_shard(&self, options: &mut mortar_shard::Options);
}
