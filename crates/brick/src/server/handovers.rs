//! The files that a mover has just handed over to another subvolume ([`keys::HANDOVER_DOMAIN`]).
//!
//! Until the mover has made such a file a link file, it still looks as if it were being copied. Mortar's clients ask the
//! target about it, but GlusterFS's do not.

use std::collections::VecDeque;
use std::time::Duration;

use mortar_types::fop::LockType;
use mortar_types::{Gfid, Request, keys};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A mover that takes longer has given up or died.
const ENDS_WITHIN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Handovers(Mutex<VecDeque<(Gfid, Instant)>>);

impl Handovers {
    /// The file whose handover begins if the request succeeds.
    pub(super) fn begun_by(request: &Request) -> Option<Gfid> {
        let Request::Inodelk(lock) = request else { return None };
        (lock.kind == LockType::Write && lock.domain == keys::HANDOVER_DOMAIN).then_some(lock.gfid)
    }

    pub(super) fn note(&self, gfid: Gfid) {
        let mut begun = self.0.lock();
        let ended = begun.partition_point(|(_, at)| at.elapsed() >= ENDS_WITHIN);
        begun.drain(..ended);
        begun.push_back((gfid, Instant::now()));
    }

    pub(super) fn may_be_under_way(&self, gfid: Gfid) -> bool {
        self.0.lock().iter().any(|(file, at)| *file == gfid && at.elapsed() < ENDS_WITHIN)
    }
}
