//! Lists what is pending on each brick, without taking a lock or changing anything (`glfsheal`).

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;
use mortar_logic::heal::HealVerdict;
use mortar_types::{ChildSet, Gfid, Pid, SubvolId};

use crate::healable::Judgement;
use crate::{Calls, Error, Healable, index};

/// What one brick's indexes name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BrickPending {
    pub child: SubvolId,
    /// False if the brick did not answer; `entries` is then empty.
    pub connected: bool,
    pub entries: Vec<Pending>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pending {
    pub gfid: Gfid,
    /// The path from the volume's root, as this brick or else another one knows it.
    pub path: Option<Bytes>,
    pub verdict: HealVerdict,
    /// What keeps it from healing automatically, as far as a look shows.
    pub why: Option<Error>,
}

/// Asks every brick of the set. A brick that is down or fails is reported as not connected.
pub async fn info(set: &dyn Healable) -> Vec<BrickPending> {
    let session = Calls::with_pid(set, Pid::HEAL_INFO);
    let mut judged: HashMap<Gfid, Option<Judgement>> = HashMap::new();
    let mut bricks = Vec::with_capacity(set.children().len());
    for (child, brick) in set.children().iter() {
        let gfids = if brick.is_up() { index::all_entries(&session, child).await.ok() } else { None };
        let connected = gfids.is_some();
        let mut entries = Vec::new();
        for gfid in gfids.unwrap_or_default() {
            let known = match judged.entry(gfid) {
                Entry::Occupied(known) => known.get().clone(),
                Entry::Vacant(slot) => slot.insert(set.judge(gfid).await).clone(),
            };
            let Some((verdict, why)) = known else { continue };
            entries.push(Pending { gfid, path: find_path(&session, child, gfid).await, verdict, why });
        }
        bricks.push(BrickPending { child, connected, entries });
    }
    bricks
}

async fn find_path(session: &Calls<'_>, child: SubvolId, gfid: Gfid) -> Option<Bytes> {
    let others = session.all().minus(ChildSet::only(child));
    for brick in ChildSet::only(child).iter().chain(others.iter()) {
        if !session.children[brick].is_up() {
            continue;
        }
        let path = session.path(brick, gfid).await;
        // A parked inode has no place in the tree.
        if path.as_ref().is_some_and(|path| !path.starts_with(b"/.glusterfs-anonymous-inode-")) {
            return path;
        }
    }
    None
}
