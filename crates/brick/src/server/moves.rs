//! The files that a mover is copying away, and has not yet handed over ([`keys::HANDOVER_DOMAIN`]).
//!
//! A source looks the same before and after its handover, until the mover makes it a link file. Mortar's clients ask the
//! target about it, but GlusterFS's do not. The brick notes the safe case, so that a restart leaves it in doubt and not wrong.

use std::collections::HashSet;

use mortar_types::fop::LockType;
use mortar_types::{Context, Errno, Gfid, Outcome, Pid, Request, keys};
use parking_lot::Mutex;

/// What a mover's request says about a file, if it succeeds.
#[derive(Clone, Copy)]
pub(super) enum MoveStep {
    Begins(Gfid),
    /// The file is handed over, or its move is undone.
    Ends(Gfid),
}

impl MoveStep {
    pub(super) fn of(ctx: &Context, request: &Request) -> Option<Self> {
        match request {
            _ if ctx.pid != Pid::REBALANCE => None,
            Request::Setxattr(set) if set.dict.as_ref()?.contains(keys::XATTR_DHT_LINKTO) => {
                Some(Self::Begins(set.gfid))
            }
            Request::Removexattr(remove) if remove.name == keys::XATTR_DHT_LINKTO => Some(Self::Ends(remove.gfid)),
            Request::Inodelk(lock) if lock.kind == LockType::Write && lock.domain == keys::HANDOVER_DOMAIN => {
                Some(Self::Ends(lock.gfid))
            }
            _ => None,
        }
    }

    /// A request that failed says nothing, unless the file has been removed.
    pub(super) fn after<T>(self, outcome: &Outcome<T>) -> Option<Self> {
        let (Self::Begins(gfid) | Self::Ends(gfid)) = self;
        match outcome {
            Ok(_) => Some(self),
            Err(failure) => matches!(failure.errno, Errno::ENOENT | Errno::ESTALE).then_some(Self::Ends(gfid)),
        }
    }
}

#[derive(Default)]
pub(super) struct Moves(Mutex<HashSet<Gfid>>);

impl Moves {
    pub(super) fn note(&self, step: MoveStep, is_in_handover: impl FnOnce(Gfid) -> bool) {
        match step {
            // A small file's whole move is one handover.
            MoveStep::Begins(gfid) if !is_in_handover(gfid) => self.0.lock().insert(gfid),
            MoveStep::Begins(gfid) | MoveStep::Ends(gfid) => self.0.lock().remove(&gfid),
        };
    }

    pub(super) fn is_before_handover(&self, gfid: Gfid) -> bool {
        self.0.lock().contains(&gfid)
    }
}
