//! Whether the bricks let this client make pieces.
//!
//! The layers above answer a write early because an earlier one has succeeded. But a client that may write a base may
//! be unable to make a piece: its root is squashed, or it mounts a subdirectory and `/.shard` is missing. So the layer
//! allows early answers only after it has asked.

use std::sync::Arc;

use mortar_types::fop::Access;
use mortar_types::{Context, Exclusivity, LockTerm, PROMISED_FOR};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::directories::Directory;
use crate::format::PIECES;
use crate::layer::Layer;

/// `W_OK | X_OK`.
const CHANGE_NAMES: u32 = 3;

#[derive(Default)]
pub(crate) struct Permit(Mutex<Option<Question>>);

struct Question {
    /// Rights change only with a full recall, which ends the term.
    term: LockTerm,
    asked: Instant,
    is_granted: bool,
}

impl Permit {
    pub(crate) fn is_granted(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|last| last.is_granted && !last.term.has_ended())
    }

    fn is_due(&self) -> bool {
        let is_old = |last: &Question| last.term.has_ended() || !last.is_granted && last.asked.elapsed() > PROMISED_FOR;
        self.0.lock().as_ref().is_none_or(is_old)
    }
}

/// Asks in the background, unless the answer is known or of no use. `ctx` is the caller of a change.
pub(crate) fn ask(layer: &Arc<Layer>, ctx: &Context) {
    if !layer.permit.is_due() || layer.child.sole() == Exclusivity::Nowhere {
        return;
    }
    let (term, asked) = (layer.lock_term.lock().clone(), Instant::now());
    *layer.permit.0.lock() = Some(Question { term: term.clone(), asked, is_granted: false });
    let (own, root) = (Arc::clone(layer), Context { time: ctx.time, ..Context::default() });
    layer.runtime.spawn(async move {
        let is_granted = own.directories.ensure(&root, Directory::Pieces).await.is_ok()
            && own.child.fop(&root, Access { gfid: PIECES, mask: CHANGE_NAMES, xdata: None }).await.is_ok();
        *own.permit.0.lock() = Some(Question { term, asked, is_granted });
    });
}
