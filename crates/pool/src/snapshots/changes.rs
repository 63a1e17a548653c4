//! Finds what differs between two snapshots of a volume, on one brick of each replica set that holds both.

use mortar_api::snapshot::Holdings;
use mortar_api::{Error, ErrorKind};
use mortar_logic::pool::snapshot::Snapshot;
use mortar_logic::pool::{Volume, VolumeState};
use mortar_logic::snapshot::diff::VolumeDiff;
use mortar_snapshot::diff::{self, SetView};

use super::holdings;
use crate::members::node::Node;
use crate::{connect, volgen};

/// `from`: the older one; `None` for an empty volume.
pub(crate) async fn between(
    node: &Node,
    volume: &Volume,
    from: Option<&Snapshot>,
    to: &Snapshot,
) -> Result<VolumeDiff, Error> {
    compare(node, volume, from, to).await.map_err(|error| {
        let view = node.view();
        let is_gone = |old: &&Snapshot| !view.state.snapshot(&old.name).is_ok_and(|(_, now)| now.id == old.id);
        from.into_iter().chain([to]).find(is_gone).map_or(error, |gone| {
            Error::new(ErrorKind::NotFound, format!("Snapshot {} was deleted while it was compared.", gone.name))
        })
    })
}

async fn compare(node: &Node, volume: &Volume, from: Option<&Snapshot>, to: &Snapshot) -> Result<VolumeDiff, Error> {
    if volume.state != VolumeState::Started {
        return Err(Error::new(ErrorKind::Conflict, format!("Volume {} is not started. Start it first.", volume.name)));
    }
    let (held, set_len, mut sets) = (holdings(node, volume).await, volume.layout.set_len(), Vec::new());
    for set in 0..to.sets {
        let older = from.filter(|from| set < from.sets);
        let first = older.unwrap_or(to);
        let holds_both = |it: &Holdings| it.held.contains(&first.number) && it.held.contains(&to.number);
        let holders = volume.set_of(set * set_len).filter(|at| held[*at].as_ref().is_ok_and(holds_both));
        let Some(index) = holders.min_by_key(|at| volume.bricks[*at].node != node.uuid()) else {
            let message = format!(
                "No brick of replica set {} that answers holds both {} and {}. See 'snapshot status', and try again when one does.",
                set + 1,
                first.name,
                to.name
            );
            return Err(Error::new(ErrorKind::Unreachable, message));
        };
        let graph =
            connect::serving(node, volume, &volgen::one_brick(volume, index, Some(first.number)), "mortard").await?;
        sets.push(SetView { view: graph.top, is_new: older.is_none() });
    }
    diff::between(sets, to.number).await.map_err(|errno| {
        let message =
            format!("A brick cannot compare the snapshots: {}. See 'snapshot status', and try again.", errno.text());
        Error::new(ErrorKind::Unreachable, message)
    })
}
