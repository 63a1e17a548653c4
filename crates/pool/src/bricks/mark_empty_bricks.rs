//! Marks on good replicas that say: this other brick holds nothing yet.
//!
//! A brick that joins a replica set is empty, but it neither accuses another brick nor is accused, so it would look
//! like a good copy of an empty volume. The roots of the other bricks are therefore marked against it first; heal then
//! proceeds from the root, and marks what it creates. (GlusterFS mounts the volume for that and sets
//! `trusted.add-brick` or `trusted.replace-brick` on its root: `glusterd_handle_replicate_brick_ops`,
//! `afr_handle_empty_brick`.)

use std::sync::Arc;
use std::time::Duration;

use mortar_api::{Error, ErrorKind};
use mortar_client::BrickClient;
use mortar_logic::pool::Volume;
use mortar_logic::replicate::changelog::Changelog;
use mortar_types::fop::{Fsyncdir, Xattrop, XattropOp};
use mortar_types::{Context, Dict, Fd, Fops, Gfid, Pid, Value, keys};

use crate::connect;
use crate::members::node::Node;

/// Bricks that run on a network that works answer in milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const MARK_TIMEOUT: Duration = Duration::from_secs(10);

/// A good brick whose root gets the marks: its index in the volume, and the ids of the empty bricks that it must
/// accuse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Accuser {
    pub brick: usize,
    pub empty: Vec<String>,
}

/// Marks the roots. For each empty brick, at least one witness that is no arbiter must take the mark; with `all`, every
/// witness must.
///
/// # Errors
/// When too few witnesses take the mark. Marks that were set stay; they only cost a heal that finds nothing.
pub(crate) async fn accuse(node: &Node, volume: &Volume, witnesses: &[Accuser], all: bool) -> Result<(), Error> {
    let graph = connect::as_client(node, volume)?;
    let bricks = graph.bricks();
    let marks = witnesses.iter().map(|witness| async move {
        let brick = bricks.get(witness.brick)?;
        match tokio::time::timeout(MARK_TIMEOUT, mark(brick, &witness.empty)).await {
            Ok(true) => Some(witness),
            Ok(false) | Err(_) => None,
        }
    });
    let marked: Vec<&Accuser> = futures::future::join_all(marks).await.into_iter().flatten().collect();
    // An arbiter has nothing to fill a brick with.
    let has_data = |witness: &&&Accuser| volume.bricks.get(witness.brick).is_some_and(|brick| !brick.arbiter);
    let known = |id: &String| marked.iter().filter(has_data).any(|witness| witness.empty.contains(id));
    if (all && marked.len() < witnesses.len()) || !witnesses.iter().flat_map(|witness| &witness.empty).all(known) {
        return Err(Error::new(
            ErrorKind::Unreachable,
            format!(
                "The bricks of volume {} that hold the data could not be marked as the only good ones.",
                volume.name
            ),
        )
        .with_hint("See 'volume status'; all bricks must be online."));
    }
    Ok(())
}

async fn mark(brick: &Arc<BrickClient>, empty: &[String]) -> bool {
    if !connect::comes_up(brick, CONNECT_TIMEOUT).await {
        return false;
    }
    // On a directory the data counter says that all names are to be compared, not only those that an index has.
    let changelog = Changelog([1; 3]);
    let mut dict = Dict::new();
    for id in empty {
        dict.set(format!("{}{id}", keys::XATTR_AFR_PREFIX), Value::ptr(changelog.to_bytes().to_vec()));
    }
    let request = Xattrop { gfid: Gfid::ROOT, op: XattropOp::AddArray, dict: Some(dict), xdata: None };
    let fops: Arc<dyn Fops> = Arc::clone(brick) as Arc<dyn Fops>;
    let ctx = Context::internal(Pid::SELF_HEAL_DAEMON);
    let marked = match fops.fop(&ctx, request).await {
        // Sync the mark: nothing else keeps clients from using the empty brick's contents.
        Ok(_) => {
            fops.fop(&ctx, Fsyncdir { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, datasync: 0, xdata: None }).await.map(drop)
        }
        Err(failure) => Err(failure),
    };
    match marked {
        Ok(()) => true,
        Err(failure) => {
            tracing::warn!(brick = fops.name(), errno = %failure.errno, "the root could not be marked");
            false
        }
    }
}
