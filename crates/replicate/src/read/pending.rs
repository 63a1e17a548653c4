//! Whether anything in the volume awaits a heal, as the bricks said last.
//!
//! Every lookup asks the bricks whether their indexes, which list what awaits a heal, are empty. While they are, every copy is
//! good, and a listing from one brick may be believed with all its attributes. Otherwise an entry is believed only if its own
//! inode is known to be good there (GlusterFS's `afr_readdir_transform_entries` checks every entry).

use std::time::Duration;

use mortar_types::{ChildSet, keys};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::lookup::LookupReplies;

/// How long the reported state of the indexes is cached. This time adds to the age of the attributes that are trusted
/// because of it. Asking again costs a listing one round trip.
const BELIEVED_FOR: Duration = Duration::from_millis(100);

/// What is known of the bricks' indexes.
#[derive(Default)]
pub(crate) struct IndexStatus {
    said: Mutex<Option<IndexReport>>,
}

#[derive(Clone, Copy)]
struct IndexReport {
    generation: u64,
    at: Instant,
    nothing: bool,
}

impl IndexStatus {
    /// Reads the state of the indexes from the replies to a lookup that was sent to all of `up` at `asked`.
    pub(crate) fn learn(&self, generation: u64, asked: Instant, up: ChildSet, replies: &LookupReplies) {
        let mut nothing = true;
        for id in up.iter() {
            let Some(Ok(reply)) = &replies[id] else { return };
            let Some(count) = reply.xdata.as_ref().and_then(|xdata| xdata.get_i64(keys::LINK_COUNT)) else { return };
            nothing &= count == 0;
        }
        let mut said = self.said.lock();
        if said.is_none_or(|said| said.at <= asked) {
            *said = Some(IndexReport { generation, at: asked, nothing });
        }
    }

    /// Whether there is nothing to heal. `None` when the bricks have not said so lately.
    pub(crate) fn is_nothing(&self, generation: u64) -> Option<bool> {
        let said = (*self.said.lock())?;
        (said.generation == generation && said.at.elapsed() < BELIEVED_FOR).then_some(said.nothing)
    }
}
