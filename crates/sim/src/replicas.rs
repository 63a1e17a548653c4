//! One replica set of a simulation: the options of its clients and its healer, and the final checks of its bricks.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_brick::upcall::LOST_AFTER;
use mortar_fakes::disk::{Node, Tree};
use mortar_fakes::rng::Rng;
use mortar_heal::sweep::{self, Progress};
use mortar_heal::{Healable as _, ReplicaSet, hook};
use mortar_logic::heal::Resolve;
use mortar_logic::heal::blocks::Algorithm;
use mortar_logic::replicate::changelog::Keys;
use mortar_replicate::{HealHook, Options};
use mortar_types::{ChildSet, Fops, Gfid, SubvolId};
use mortar_volume::pace::Slots;

use crate::actor::numbers;
use crate::brick::Brick;
use crate::link::{Link, LinkHandle, NOTICED_WITHIN_MS};
use crate::scenario::{Scenario, Setup};

const HEAL_ROUNDS_MAX: usize = 30;
pub(crate) const VOLUME_ID: [u8; 16] = [0x42; 16];

/// The replica set `number` of the volume; its bricks are numbered one after the other.
#[derive(Clone, Copy)]
pub(crate) struct Replicas {
    pub(crate) number: usize,
    pub(crate) scenario: Scenario,
}

impl Replicas {
    pub(crate) const fn bricks(self) -> Range<usize> {
        let count = self.scenario.bricks();
        count * self.number..count * (self.number + 1)
    }

    fn name(self) -> String {
        format!("v-replicate-{}", self.number)
    }

    fn keys(self) -> Vec<String> {
        self.bricks().map(|at| format!("v-client-{at}")).collect()
    }

    /// The options of a client's replicate layer. Some are random, so that runs differ.
    pub(crate) fn options(self, rng: &mut Rng) -> Options {
        let mut options = Options::new(self.name(), self.keys());
        options.quorum = self.scenario.quorum();
        options.arbiter_count = usize::from(self.scenario.arbiter().is_some());
        options.choose_local = false;
        options.eager_lock = rng.chance(85);
        options.optimistic_change_log = rng.chance(85);
        options.keep_idle = Duration::from_millis(rng.between(20, 1_000));
        options
    }

    pub(crate) fn healer(self, children: Vec<Arc<dyn Fops>>) -> ReplicaSet {
        let count = children.len();
        ReplicaSet {
            name: self.name(),
            children: children.into(),
            keys: Keys::new(self.keys()),
            volume_id: VOLUME_ID,
            arbiter: self.scenario.arbiter().map(SubvolId),
            quorum: (count > 2).then_some(count / 2 + 1),
            is_witnessed: false,
            granular: true,
            algorithm: Algorithm::Auto,
            policy: Resolve::Leave,
            returned: Arc::default(),
            newcomers: Arc::default(),
            slots: Slots::unthrottled(),
        }
    }

    /// Checks that the copies are equal and that nothing is marked or parked. Unlinked files are skipped: they end with
    /// the applications that have them open.
    pub(crate) fn compare(self, set: &ReplicaSet, trees: &[Tree]) -> Result<(), String> {
        let (parking, first) = (set.parking_gfid(), self.bricks().start);
        let model = &trees[0];
        for (at, tree) in trees.iter().enumerate() {
            let id = first + at;
            let with_data = self.scenario.arbiter() != Some(at);
            for (gfid, node) in tree.nodes.iter().filter(|(_, node)| is_named(node)) {
                for (key, value) in node.xattrs.iter().filter(|(key, _)| key.starts_with("trusted.afr.")) {
                    if value.iter().any(|byte| *byte != 0) {
                        return Err(format!("replicas: brick {id} {gfid} still has {key}={value:?}"));
                    }
                }
                if *gfid == parking {
                    if !node.entries.is_empty() {
                        return Err(format!("replicas: brick {id} still parks {:?}", node.entries));
                    }
                    continue;
                }
                let Some(other) = model.nodes.get(gfid) else {
                    return Err(format!("replicas: {gfid} is on brick {id} and not on brick {first}"));
                };
                let (one, two) = (facts(node, with_data), facts(other, with_data));
                if one != two {
                    return Err(format!("replicas: {gfid} differs: brick {id} {one} brick {first} {two}"));
                }
            }
            let mut named = model.nodes.iter().filter(|(_, node)| is_named(node)).map(|(gfid, _)| gfid);
            if let Some(gfid) = named.find(|gfid| **gfid != parking && !tree.nodes.contains_key(*gfid)) {
                return Err(format!("replicas: {gfid} is on brick {first} and not on brick {id}"));
            }
            check_names(id, tree)?;
        }
        Ok(())
    }
}

/// Of a mount's heals, only that for which a refused change waits. The others would hide what the heal daemon misses.
pub(crate) struct HealOnRefusal(pub(crate) Arc<hook::Healer>);

#[async_trait]
impl HealHook for HealOnRefusal {
    fn suspect(&self, _gfid: Gfid, _parent: Gfid, _name: &Bytes) {}

    async fn heal_directory(&self, gfid: Gfid) -> bool {
        self.0.heal_directory(gfid).await
    }
}

pub(crate) fn handles(links: &[Arc<Link>]) -> Vec<Arc<dyn Fops>> {
    links.iter().map(|link| Arc::new(LinkHandle(Arc::clone(link))) as Arc<dyn Fops>).collect()
}

/// Heals at random intervals, as a heal daemon does, until `over` is set.
pub(crate) async fn heal_now_and_then(set: Arc<ReplicaSet>, mut rng: Rng, over: Arc<AtomicBool>) {
    let progress = Progress::default();
    // Wait as the heal daemon does: a brick seen for the first time may have just returned from a power cut.
    set.is_ready().await;
    while !over.load(Ordering::Relaxed) {
        let wait = rng.between(200, 2_500);
        tokio::time::sleep(Duration::from_millis(wait)).await;
        // What cannot be healed now is tried again.
        drop(sweep::index_sweep(&*set, ChildSet::all(set.children.len()), &progress).await);
    }
}

/// Whether copies may differ without a mark, which takes more than two events. If a client has died, waits until the
/// bricks have marked its changes.
pub(crate) async fn may_have_gaps(setup: &Setup, has_dead_client: bool) -> bool {
    if has_dead_client {
        tokio::time::sleep(Duration::from_millis(NOTICED_WITHIN_MS) + LOST_AFTER).await;
    }
    let Setup { faults, scenario, unlisted, .. } = setup;
    // A brick that restarts forgets what it would have marked.
    let leaves_no_marks = has_dead_client && (*unlisted || faults.is_any());
    faults.pair.is_none() && (faults.power_cut || faults.blackout && scenario.sets() > 1 || leaves_no_marks)
}

/// Heals until the indexes of `bricks` are empty. `has_gaps`: copies may differ without a mark that says so.
pub(crate) async fn heal_to_the_end(set: &ReplicaSet, bricks: &[Arc<Brick>], has_gaps: bool) -> Result<(), String> {
    let progress = Progress::default();
    let mut left = String::new();
    if has_gaps {
        drop(sweep::full_sweep(set, &progress).await);
    }
    for _ in 0..HEAL_ROUNDS_MAX {
        match sweep::index_sweep(set, set.all(), &progress).await {
            Ok(summary) => left = format!("{:?}", summary.left),
            Err(error) => left = format!("{error:?}"),
        }
        drop(set.tidy().await);
        if bricks.iter().all(|brick| brick.disk.indexed() == 0) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    let counts: Vec<usize> = bricks.iter().map(|brick| brick.disk.indexed()).collect();
    Err(format!("heal: does not converge, index {counts:?}, left {left}"))
}

/// The first inode that a walk from the root finds different in two copies.
pub(crate) fn difference(one: &Tree, other: &Tree) -> Option<String> {
    let mut waiting = vec![Gfid::ROOT];
    while let Some(gfid) = waiting.pop() {
        let node = one.nodes.get(&gfid)?;
        let (first, second) = (facts(node, true), other.nodes.get(&gfid).map(|node| facts(node, true)));
        if Some(&first) != second.as_ref() {
            return Some(format!("{gfid}: {first} and {}", second.unwrap_or_default()));
        }
        waiting.extend(node.entries.iter().filter(|(name, _)| !is_parking(name)).map(|(_, gfid)| *gfid));
    }
    None
}

fn is_parking(name: &[u8]) -> bool {
    name.starts_with(b".glusterfs-anonymous-inode-")
}

fn is_named(node: &Node) -> bool {
    node.is_dir() || node.nlink > 0
}

fn facts(node: &Node, with_data: bool) -> String {
    let is_healed = |key: &str| {
        !["trusted.afr.", "trusted.mortar.", mortar_types::keys::XATTR_DHT_CRASHED]
            .iter()
            .any(|own| key.starts_with(own))
    };
    let xattrs: BTreeMap<_, _> = node.xattrs.iter().filter(|(key, _)| is_healed(key)).collect();
    let entries: BTreeMap<_, _> = node.entries.iter().filter(|(name, _)| !is_parking(name)).collect();
    let data = if with_data { numbers(&node.data) } else { Vec::new() };
    let size = if with_data { node.data.len() } else { 0 };
    format!("mode {:o} links {} size {size} data {data:?} xattrs {xattrs:?} names {entries:?}", node.mode, node.nlink)
}

/// Checks that every inode has as many names as its link count says, and a directory exactly one.
fn check_names(id: usize, tree: &Tree) -> Result<(), String> {
    let mut counts: BTreeMap<Gfid, u32> = BTreeMap::new();
    for node in tree.nodes.values() {
        for gfid in node.entries.values() {
            *counts.entry(*gfid).or_default() += 1;
            if !tree.nodes.contains_key(gfid) {
                return Err(format!("names: brick {id} names {gfid}, which is not there"));
            }
        }
    }
    for (gfid, node) in tree.nodes.iter().filter(|(gfid, _)| **gfid != Gfid::ROOT) {
        let count = counts.get(gfid).copied().unwrap_or(0);
        if count != node.nlink || (node.is_dir() && count != 1) {
            return Err(format!("names: brick {id} {gfid} has {count} names and says {}", node.nlink));
        }
    }
    Ok(())
}
