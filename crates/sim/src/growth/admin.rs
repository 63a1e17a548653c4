//! The admin, who adds and removes bricks by the rules of the pool: a removal is committed when its job has left
//! nothing behind.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use mortar_api::rebalance::{Mode, Progress, RebalanceState, SkipReason};
use mortar_fakes::rng::Rng;
use mortar_logic::pace::throttle::Level;
use tokio::sync::watch;
use uuid::Uuid;

use super::check;
use super::config::{BRICKS_MAX, Config, NODES, World, node_of};
use super::process::{Part, Shelf};
use crate::link::LinkOptions;

/// A removal counts as stuck after this many attempts without faults that still left files behind.
const REMOVALS_MAX: u32 = 6;

pub(super) struct Admin {
    pub(super) world: World,
    /// The volume's configuration. Each client learns of a change after its own delay.
    pub(super) volume: watch::Sender<Config>,
    pub(super) rng: Rng,
    pub(super) link_options: LinkOptions,
    shelves: [Arc<Shelf>; NODES],
    next_brick: usize,
}

impl Admin {
    pub(super) fn new(world: World, volume: watch::Sender<Config>, rng: Rng, link_options: LinkOptions) -> Self {
        let next_brick = volume.borrow().bricks.len();
        Self { world, volume, rng, link_options, shelves: Default::default(), next_brick }
    }

    /// Lets the volume grow and shrink `steps` times.
    pub(super) async fn run(&mut self, steps: u64) -> Result<(), String> {
        for _ in 0..steps {
            let pause = self.rng.between(0, 1_500);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            let bricks = self.volume.borrow().bricks.len();
            let can_grow = self.next_brick < BRICKS_MAX;
            if can_grow && (bricks < 3 || self.rng.chance(50)) {
                self.grow().await?;
            } else if bricks > 2 {
                self.shrink().await?;
            }
        }
        Ok(())
    }

    fn change(&self, text: &str, change: impl FnOnce(&mut Config)) {
        self.volume.send_modify(|config| {
            change(config);
            config.version += 1;
        });
        let config = self.volume.borrow().clone();
        self.world.note(51, config.bricks.len(), || format!("{text}: {config:?}"));
    }

    async fn grow(&mut self) -> Result<(), String> {
        let more = if self.next_brick + 1 < BRICKS_MAX && self.rng.chance(30) { 2 } else { 1 };
        let new = self.next_brick..self.next_brick + more;
        self.next_brick += more;
        self.change("add-brick", |config| config.bricks.extend(new));
        let mode = match self.rng.below(10) {
            0 | 1 => Mode::FixLayout,
            2..6 => Mode::Rebalance,
            _ => Mode::Force,
        };
        self.job(mode, &[0, 1]).await.map(drop)
    }

    async fn shrink(&mut self) -> Result<(), String> {
        let bricks = self.volume.borrow().bricks.clone();
        let Some(brick) = self.rng.pick(&bricks).copied() else { return Ok(()) };
        let mut calm_attempts = 0;
        loop {
            self.change("remove-brick start", |config| config.leaving = BTreeSet::from([brick]));
            let calm = self.world.is_calm.load(Ordering::Relaxed);
            let parts = self.job(Mode::Decommission, &[node_of(brick)]).await?;
            if parts.iter().all(|part| part.failures == 0 && part.skipped == 0) {
                break;
            }
            let examples: Vec<_> = parts.iter().flat_map(|part| &part.examples).collect();
            self.world.note(52, brick, || format!("remove-brick leaves {examples:?}"));
            if parts.iter().any(|part| part.skipped_by_reason.contains_key(&SkipReason::HardLinks)) {
                self.change("remove-brick stop", |config| config.leaving.clear());
                return Ok(());
            }
            calm_attempts += u32::from(calm);
            if calm_attempts == REMOVALS_MAX {
                return Err(format!("removal: does not come to its end: {examples:?}"));
            }
        }
        check::is_empty(brick, &self.world.bricks[brick].disk.tree())?;
        self.world.removed.lock().insert(brick);
        self.change("remove-brick commit", |config| {
            config.bricks.retain(|kept| *kept != brick);
            config.leaving.clear();
        });
        self.world.bricks[brick].kill(false);
        Ok(())
    }

    /// Runs a rebalance job on all `nodes` to its end.
    pub(super) async fn job(&mut self, mode: Mode, nodes: &[usize]) -> Result<Vec<Progress>, String> {
        let task = Uuid::from_bytes(self.rng.gfid().0);
        let level = match self.rng.below(3) {
            0 => Level::Normal,
            1 => Level::Fixed(1),
            _ => Level::Fixed(8),
        };
        let config = self.volume.borrow().clone();
        self.world.note(53, nodes.len(), || format!("{mode} begins with {level:?}"));
        let parts = nodes.iter().map(|node| {
            let part = Part {
                node: *node,
                mode,
                task,
                level,
                config: config.clone(),
                shelf: Arc::clone(&self.shelves[*node]),
                link_options: self.link_options,
            };
            part.run(self.world.clone(), self.rng.fork())
        });
        let parts = join_all(parts.collect::<Vec<_>>()).await;
        self.world.note(54, nodes.len(), || format!("{mode} ends: {parts:?}"));
        match parts.iter().find(|part| part.state != RebalanceState::Completed) {
            Some(part) => Err(format!("{mode}: ends as {:?}: {:?}", part.state, part.message)),
            None => Ok(parts),
        }
    }
}
