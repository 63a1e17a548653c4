//! Connects a graph to the simulated bricks and the simulated pool.

use std::cell::RefCell;
use std::num::NonZeroU64;
use std::sync::Arc;

use mortar_fakes::disk::BLOCK_BYTES;
use mortar_fakes::rng::Rng;
use mortar_replicate::Witness;
use mortar_types::Fops;
use mortar_volume::graph::Wiring;

use crate::replicas::Replicas;
use crate::scenario::Scenario;
use crate::witness::Pool;

/// Files of four blocks then have a piece besides their base.
const PIECE_BYTES: NonZeroU64 = NonZeroU64::new(3 * BLOCK_BYTES as u64).expect("not zero");

thread_local! {
    /// A run has its thread to itself.
    static GFIDS: RefCell<Rng> = const { RefCell::new(Rng::new(0)) };
}

pub(super) fn seed_gfids(seed: u64) {
    GFIDS.set(Rng::new(!seed));
}

/// The connections of one process.
pub(super) struct Links {
    pub(super) client: usize,
    pub(super) bricks: Vec<Arc<dyn Fops>>,
    pub(super) scenario: Scenario,
    pub(super) pool: Arc<Pool>,
}

impl Wiring for Links {
    fn brick(&self, section: &str) -> Option<Arc<dyn Fops>> {
        self.bricks.iter().find(|brick| brick.name() == section).cloned()
    }

    fn witness(&self, bricks: &[String]) -> Arc<dyn Witness> {
        let first = self.bricks.iter().position(|brick| brick.name() == bricks[0]).expect("a simulated brick");
        self.pool.of(Replicas { number: first / bricks.len(), scenario: self.scenario }, self.client)
    }

    fn adjust_shard(&self, options: &mut mortar_shard::Options) {
        options.block_bytes = PIECE_BYTES;
        options.new_gfid = || GFIDS.with_borrow_mut(Rng::gfid);
    }
}
