//! What mounts tell each other, through the bricks, of the power cuts that they have dealt with (ADR 10).

use std::sync::Arc;
use std::time::Duration;

use mortar_logic::replicate::accounts::{Account, Packed as _, unaccounted};
use mortar_set::children::Children;
use mortar_types::fop::Ipc;
use mortar_types::{ChildSet, Context, Dict, DiskSession, Request, SubvolId, SubvolMap, keys};
use tokio::time::{Instant, sleep};

/// How long a new client waits for the other bricks, which know whether one has just lost its power. Asking them costs
/// a new mount two round trips.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
const CONNECT_POLL: Duration = Duration::from_millis(1);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Tells the bricks which power cuts this client has dealt with. After any other, a healer accuses in its place. A brick
/// that misses this is told again when it is back.
pub(crate) async fn tell(children: Arc<Children>) {
    if let Some(sessions) = children.accounted_sessions() {
        children.broadcast(&Context::default(), listening(&children), &request(keys::IPC_ACCOUNTED, &sessions)).await;
    }
}

/// Waits until the child is accused of the changes of all mounts, or is lost again. A fixed time would be too short for
/// thousands of changes. The bricks end the wait if no healer stands in for a silent mount.
pub(crate) async fn wait_for_others(children: &Arc<Children>, id: SubvolId, epoch: u64) {
    let began = Instant::now();
    while children.is_any_connecting() && began.elapsed() < CONNECT_WITHIN {
        sleep(CONNECT_POLL).await;
    }
    // This client must not wait for itself.
    tell(Arc::clone(children)).await;
    while children.epoch(id) == epoch && is_unaccounted(children, id).await {
        sleep(ASK_EVERY).await;
    }
}

async fn is_unaccounted(children: &Children, id: SubvolId) -> bool {
    let Some(session) = children.get(id).abilities().disk_session else { return false };
    let question = request(keys::IPC_ACCOUNTS, &[session]);
    let replies = children.broadcast(&Context::default(), listening(children), &question).await;
    let answers =
        replies.iter().filter_map(|(_, reply)| reply.as_ref()?.as_ref().ok()?.xdata()?.get_bytes(keys::ANSWERS));
    let accounts: Vec<_> = answers.filter_map(|bytes| Account::unpack(bytes)).flatten().collect();
    !unaccounted(&accounts, &SubvolMap::filled(1, Some(session))).is_empty()
}

/// The connected bricks, except GlusterFS's, which would log these requests as errors.
fn listening(children: &Children) -> ChildSet {
    children.everybody().filter(|id| children.get(id).is_up() && children.get(id).abilities().disk_session.is_some())
}

fn request(op: i32, sessions: &[DiskSession]) -> Request {
    Ipc { op, xdata: Some(Dict::new().with(keys::SESSIONS, DiskSession::pack(sessions))) }.into()
}
