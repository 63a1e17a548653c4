//! Lists what is pending on each brick, without taking a lock or changing anything (`glfsheal`).

use std::collections::HashMap;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use mortar_logic::heal::HealVerdict;
use mortar_types::{ChildSet, Gfid, Pid, SubvolId};

use crate::healable::Judgement;
use crate::{Calls, Error, Healable, index};

/// Entries that are judged together. Each takes up to sixteen round trips.
const AT_A_TIME: usize = 16;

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
    let mut judged: HashMap<Gfid, Judgement> = HashMap::new();
    let mut bricks = Vec::with_capacity(set.children().len());
    for (child, brick) in set.children().iter() {
        let gfids = if brick.is_up() { index::all_entries(&session, child).await.ok() } else { None };
        let connected = gfids.is_some();
        let (session, known) = (&session, &judged);
        let describe = move |gfid: Gfid| async move {
            let judgement = match known.get(&gfid) {
                Some(judgement) => Some(judgement.clone()),
                None => set.judge(gfid, child).await,
            };
            let path = if judgement.is_some() { find_path(session, child, gfid).await } else { None };
            (gfid, judgement, path)
        };
        let described: Vec<_> =
            stream::iter(gfids.unwrap_or_default()).map(describe).buffered(AT_A_TIME).collect().await;
        let mut entries = Vec::new();
        for (gfid, judgement, path) in described {
            entries.extend(judgement.clone().map(|(verdict, why)| Pending { gfid, path, verdict, why }));
            judged.extend(judgement.map(|judgement| (gfid, judgement)));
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
