//! Invariants of the bricks while no change is in progress.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mortar_fakes::disk::{Node, Tree};
use mortar_logic::distribute::hash::NameHash;
use mortar_logic::distribute::layout::{Layout, LayoutSlot, Part};
use mortar_logic::distribute::linkto::{self, Phase};
use mortar_types::{Gfid, keys};

use crate::walk;

/// A brick of the volume, by its subvolume's name.
pub(crate) struct Side {
    pub(crate) name: String,
    pub(crate) tree: Tree,
}

fn is_link(node: &Node) -> bool {
    linkto::may_be_link(&node.iatt()) && node.xattrs.contains_key(keys::XATTR_DHT_LINKTO)
}

fn is_data(node: &Node) -> bool {
    !node.is_dir() && !is_link(node)
}

/// The names on one brick that are files, with their inodes.
fn data_names(tree: &Tree) -> impl Iterator<Item = ((Gfid, &Bytes), &Node)> {
    let names =
        tree.nodes.iter().flat_map(|(dir, node)| node.entries.iter().map(move |(name, gfid)| (*dir, name, gfid)));
    names.filter_map(|(dir, name, gfid)| {
        let node = tree.get(*gfid).ok().filter(|node| is_data(node))?;
        Some(((dir, name), node))
    })
}

/// Checks that a brick which is being removed holds no files.
pub(crate) fn is_empty(brick: usize, tree: &Tree) -> Result<(), String> {
    match data_names(tree).next() {
        Some(((dir, name), node)) => Err(format!("removal: {dir}/{name:?} ({}) is left on brick {brick}", node.gfid)),
        None => Ok(()),
    }
}

/// Checks that a client finds every file of every brick under its name, with the same gfid.
pub(crate) fn everything_is_found(sides: &[Side], seen: &walk::Tree) -> Result<(), String> {
    for side in sides {
        for ((dir, name), node) in data_names(&side.tree) {
            let found = seen.names.get(&(dir, name.clone()));
            if found != Some(&node.gfid) {
                return Err(format!("hidden: {} has {dir}/{name:?} as {}, found is {found:?}", side.name, node.gfid));
            }
        }
    }
    Ok(())
}

/// Checks that every directory is on every brick under the same name, and that its layout gives every hash to exactly
/// one brick. Returns the layouts.
pub(crate) fn layouts(sides: &[Side]) -> Result<BTreeMap<Gfid, Layout>, String> {
    let dirs: BTreeSet<Gfid> = sides
        .iter()
        .flat_map(|side| side.tree.nodes.iter())
        .filter(|(_, node)| node.is_dir())
        .map(|(gfid, _)| *gfid)
        .collect();
    let mut layouts = BTreeMap::new();
    for dir in dirs {
        let mut slots = Vec::new();
        let mut place = None;
        for side in sides {
            let Ok(node) = side.tree.dir(dir) else {
                return Err(format!("layout: {} has no directory {dir}", side.name));
            };
            if place.get_or_insert(&node.place) != &&node.place {
                return Err(format!("layout: {dir} is at {place:?} and at {:?}", node.place));
            }
            let part = node.xattrs.get(keys::XATTR_DHT).and_then(|bytes| Part::decode(bytes));
            slots.push(part.map_or(LayoutSlot::NoLayout, LayoutSlot::Part));
        }
        let layout = Layout::new(slots.into());
        if !layout.anomalies().none() {
            return Err(format!("layout: {dir} has {:?}: {:?}", layout.anomalies(), layout.slots()));
        }
        layouts.insert(dir, layout);
    }
    Ok(layouts)
}

/// Checks the result of an undisturbed rebalance: every file is on one brick only, which is the one its name hashes to
/// unless it has several names, and no marks of a migration are left.
pub(crate) fn everything_is_in_place(
    sides: &[Side],
    layouts: &BTreeMap<Gfid, Layout>,
    names: &NameHash,
) -> Result<(), String> {
    let mut homes: BTreeMap<Gfid, &str> = BTreeMap::new();
    for (at, side) in sides.iter().enumerate() {
        for ((dir, name), node) in data_names(&side.tree) {
            let gfid = node.gfid;
            if let Some(other) = homes.insert(gfid, &side.name).filter(|other| *other != side.name) {
                return Err(format!("place: {gfid} is on {other} and on {}", side.name));
            }
            if linkto::phase(&node.iatt()) != Phase::Resting || node.xattrs.contains_key(keys::XATTR_DHT_LINKTO) {
                return Err(format!("place: {gfid} on {} has marks of a move left: {:o}", side.name, node.mode));
            }
            let hashed = layouts.get(&dir).and_then(|layout| layout.search(names.of(name)));
            if node.nlink == 1 && hashed.map(|id| id.0) != Some(at) {
                return Err(format!("place: {dir}/{name:?} ({gfid}) is on {} and lies at {hashed:?}", side.name));
            }
        }
    }
    Ok(())
}
