//! A brick that is taken out of service first hands on what the other copies of its set lack. Without it, such files
//! may have no good copy, or too few copies for a quorum.

use std::time::Duration;

use mortar_api::heal::{BrickPending, EntryState};
use mortar_logic::pool::{Volume, VolumeState};

use crate::mortard::Mortard;
use crate::supervisor::heals;

/// A command does not wait longer: the brick's disk may be failing.
const WAIT_MAX: Duration = Duration::from_secs(20);
const ASKED_EVERY: Duration = Duration::from_millis(250);

/// Waits for the heals that the volume's brick at `index` is the source of. Returns a warning if some remain.
pub(super) async fn wait_for(mortard: &Mortard, volume: &Volume, index: usize) -> Option<String> {
    let (node, brick) = (&mortard.node, &volume.bricks[index]);
    if !volume.is_replicate() || volume.state != VolumeState::Started || !node.peers.is_connected(brick.node) {
        return None;
    }
    let mut entries = 0;
    let waiting = async {
        while let Ok(bricks) = crate::heal::info::pending(node, &mortard.heal_connections, volume).await {
            entries = bricks[index].entries.len();
            if !heals(volume) || !can_be_healed(&bricks, index) {
                break;
            }
            tokio::time::sleep(ASKED_EVERY).await;
        }
    };
    let _ = tokio::time::timeout(WAIT_MAX, waiting).await;
    (entries > 0).then(|| {
        let named = format!("{}:{}", brick.host, brick.path);
        format!(
            "{named} had entries that waited for a heal ({entries}). Keep its disk: it may have their only good copy."
        )
    })
}

/// Whether the brick at `index` lists an entry that may heal by itself now.
fn can_be_healed(bricks: &[BrickPending], index: usize) -> bool {
    let leaving = &bricks[index];
    let mut of_set = bricks.iter().filter(|brick| brick.replica_set == leaving.replica_set);
    of_set.all(|brick| brick.connected) && leaving.entries.iter().any(|entry| entry.state != EntryState::SplitBrain)
}
