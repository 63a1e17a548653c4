//! Marks on good replicas that say: this other brick holds nothing yet.
//!
//! A brick that joins a replica set is empty, but it neither accuses another brick nor is accused, so it would look
//! like a good copy of an empty volume. The roots of the other bricks are therefore marked against it first; heal then
//! proceeds from the root, and marks what it creates. (GlusterFS mounts the volume for that and sets
//! `trusted.add-brick` or `trusted.replace-brick` on its root: `glusterd_handle_replicate_brick_ops`,
//! `afr_handle_empty_brick`.)

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use mortar_api::{Error, ErrorKind};
use mortar_client::BrickClient;
use mortar_logic::pool::{Command, Volume, fence};
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_logic::values::boolean;
use mortar_types::fop::{Fsyncdir, Xattrop, XattropOp};
use mortar_types::{Context, Dict, Fd, Fops, Gfid, Outcome, Pid, Value, keys};

use crate::connect;
use crate::members::node::Node;

/// Bricks that run on a network that works answer in milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const MARK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long further witnesses are awaited once enough have the mark. With one of them down, the set has no quorum until
/// the empty brick runs.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a command waits for the dirty mark of a new brick, which it can do without.
const DIRTY_TIMEOUT: Duration = Duration::from_secs(2);

/// How a mark is set where the root accuses the brick already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Marking {
    /// It is counted once more. A heal that is under way takes back only what it has read.
    Anew,
    /// The accusation is left as it is: it was made for the same brick, while that was empty.
    Again,
}

/// A good brick whose root gets the marks: its index in the volume, and the ids of the empty bricks that it must
/// accuse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Accuser {
    pub brick: usize,
    pub empty: Vec<String>,
}

/// Marks the roots. For each empty brick, at least one witness that is no arbiter must take the mark; with `all`, every
/// witness must. Returns the indexes of those that have.
///
/// # Errors
/// When too few witnesses take the mark. Marks that were set stay; they only cost a heal that finds nothing.
pub(crate) async fn accuse(
    node: &Node,
    volume: &Volume,
    witnesses: &[Accuser],
    all: bool,
    marking: Marking,
) -> Result<Vec<usize>, Error> {
    let graph = connect::as_client(node, volume)?;
    let bricks = graph.bricks();
    let marks = witnesses.iter().map(|witness| async move {
        let brick = bricks.get(witness.brick)?;
        match tokio::time::timeout(MARK_TIMEOUT, mark(brick, volume, &witness.empty, marking)).await {
            Ok(true) => Some(witness),
            Ok(false) | Err(_) => None,
        }
    });
    let is_enough = |marked: &[&Accuser]| {
        // An arbiter has nothing to fill a brick with.
        let has_data = |witness: &&&Accuser| volume.bricks.get(witness.brick).is_some_and(|brick| !brick.arbiter);
        let known = |id: &String| marked.iter().filter(has_data).any(|witness| witness.empty.contains(id));
        (!all || marked.len() == witnesses.len()) && witnesses.iter().flat_map(|witness| &witness.empty).all(known)
    };
    let (mut marks, mut marked) = (marks.collect::<FuturesUnordered<_>>(), Vec::new());
    loop {
        let limit = if is_enough(&marked) { OTHERS_TIMEOUT } else { 2 * MARK_TIMEOUT };
        let Ok(Some(witness)) = tokio::time::timeout(limit, marks.next()).await else { break };
        marked.extend(witness);
    }
    if !is_enough(&marked) {
        return Err(Error::new(
            ErrorKind::Unreachable,
            format!(
                "The bricks of volume {} that hold the data could not be marked as the only good ones. Bring \
                 them online, and repeat the command.",
                volume.name
            ),
        )
        .with_hint("'volume status' shows which bricks are down."));
    }
    Ok(marked.iter().map(|witness| witness.brick).collect())
}

/// Has the witness fence the brick at `index`, which is about to start empty, so that no client uses it alone.
///
/// # Errors
/// The other brick of the pair is fenced, unless what that one lacks `is_given_up`; or the pool has no majority.
pub(crate) async fn fence_empty(node: &Node, volume: &Volume, index: usize, is_given_up: bool) -> Result<(), Error> {
    if !fence::is_used(volume) {
        return Ok(());
    }
    let (name, other) = (&volume.name, &volume.bricks[index ^ 1].brick_id);
    if is_given_up && fence::fenced(&node.view().state, volume).any(|fenced| fenced == other) {
        for done in [false, true] {
            node.write(Command::LiftFence { volume: name.clone(), brick: other.clone(), number: 0, done }).await?;
        }
    }
    node.write(Command::Fence { volume: name.clone(), brick: volume.bricks[index].brick_id.clone() }).await.map(drop)
}

/// Gives the roots of the `empty` bricks, which run by now, a dirty mark, so that their own indexes and healers know of
/// the heal. A brick gets it only while all others of its set accuse it: among copies that nobody accuses, the one with
/// a dirty mark is taken for the newest.
pub(crate) async fn mark_dirty(node: &Node, volume: &Volume, empty: &[String]) {
    let Ok(graph) = connect::as_client(node, volume) else { return };
    let bricks = graph.bricks();
    let is_empty = |index: &usize| empty.contains(&volume.bricks[*index].brick_id);
    let marks = (0..volume.bricks.len()).filter(is_empty).map(async |index| {
        let id = std::slice::from_ref(&volume.bricks[index].brick_id);
        for other in volume.set_of(index).filter(|other| !is_empty(other)) {
            let other = bricks.get(other)?;
            connect::comes_up(other, DIRTY_TIMEOUT).await.then_some(())?;
            let marks = read(&**other, volume, id).await.ok()?;
            (stored(&marks, &id[0]).get(Slot::Entry) != 0).then_some(())?;
        }
        let own = bricks.get(index)?;
        connect::comes_up(own, DIRTY_TIMEOUT).await.then_some(())?;
        add(&**own, [("dirty", Changelog::in_slot(Slot::Entry, 1))]).await.ok()
    });
    let _marked = tokio::time::timeout(DIRTY_TIMEOUT, futures::future::join_all(marks)).await;
}

async fn mark(brick: &Arc<BrickClient>, volume: &Volume, empty: &[String], marking: Marking) -> bool {
    if !connect::comes_up(brick, CONNECT_TIMEOUT).await {
        return false;
    }
    let fops: &dyn Fops = &**brick;
    let marked = async {
        let marks = if marking == Marking::Again { read(fops, volume, empty).await? } else { Dict::new() };
        let lacking = empty.iter().map(|id| (id.as_str(), lacking(stored(&marks, id), volume)));
        let lacking: Vec<_> = lacking.filter(|(_, counters)| !counters.is_clean()).collect();
        if !lacking.is_empty() {
            add(fops, lacking).await?;
        }
        // Sync the mark: nothing else keeps clients from using the empty brick's contents.
        let sync = Fsyncdir { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
        fops.fop(&Context::internal(Pid::SELF_HEAL_DAEMON), sync).await
    };
    match marked.await {
        Ok(_) => true,
        Err(failure) => {
            tracing::warn!(brick = fops.name(), errno = %failure.errno, "the root could not be marked");
            false
        }
    }
}

/// What must be added to the counters that accuse an empty brick. On a directory the data counter says that all names
/// are to be compared, not only those that an index has. Without granular entry heal, all are compared anyway.
fn lacking(stored: Changelog, volume: &Volume) -> Changelog {
    let is_granular = volume.option("cluster.granular-entry-heal").is_none_or(|value| boolean(value) != Some(false));
    let wanted = [is_granular, true, true];
    Changelog(std::array::from_fn(|slot| u32::from(wanted[slot] && stored.0[slot] == 0)))
}

/// The root's marks against the volume's bricks and `more`. The brick corrects its index by them, so all are named.
async fn read(brick: &dyn Fops, volume: &Volume, more: &[String]) -> Outcome<Dict> {
    let ids = volume.bricks.iter().map(|brick| &brick.brick_id).chain(more);
    add(brick, ids.map(|id| (id.as_str(), Changelog::CLEAN)).collect::<Vec<_>>()).await
}

/// Adds to the root's marks, and returns the sums.
async fn add<'a>(brick: &dyn Fops, marks: impl IntoIterator<Item = (&'a str, Changelog)>) -> Outcome<Dict> {
    let mut dict = Dict::new();
    for (id, counters) in marks {
        dict.set(key(id), Value::ptr(counters.to_bytes().to_vec()));
    }
    let request = Xattrop { gfid: Gfid::ROOT, op: XattropOp::AddArray, dict: Some(dict), xdata: None };
    Ok(brick.fop(&Context::internal(Pid::SELF_HEAL_DAEMON), request).await?.dict.unwrap_or_default())
}

fn stored(marks: &Dict, id: &str) -> Changelog {
    marks.get_bytes(&key(id)).and_then(|bytes| Changelog::from_bytes(bytes)).unwrap_or_default()
}

fn key(id: &str) -> String {
    format!("{}{id}", keys::XATTR_AFR_PREFIX)
}
