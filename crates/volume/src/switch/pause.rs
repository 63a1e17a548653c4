//! Pauses the mount for the cut of a snapshot, so that none of its operations is half done (ADR 33).

use std::sync::Arc;

use mortar_logic::snapshot::PAUSE_MAX;
use mortar_types::{Recalled, Upcall};

use super::SwitchCore;

impl SwitchCore {
    /// Returns whether the upcall was about a cut. A pause is answered when no operation is under way.
    pub(super) fn heed_cut(self: &Arc<Self>, upcall: &Upcall) -> bool {
        let Upcall::Recall { what, release, .. } = upcall else { return false };
        let Some((cut, flags)) = what.first().and_then(|recalled| Some((recalled.cut()?, recalled.flags))) else {
            return false;
        };
        if flags & Recalled::PAUSE == 0 {
            self.resumed.send_modify(|resumed| *resumed = cut);
            return true;
        }
        let (core, mut release) = (Arc::clone(self), Some(release.clone()));
        tokio::spawn(async move {
            let (closed, mut resumed) = (core.gate.close(), core.resumed.subscribe());
            let answering = async {
                if closed.drained(PAUSE_MAX).await {
                    core.graph.load_full().complete_changes().await;
                    release = None;
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                _ = resumed.wait_for(|resumed| *resumed == cut) => {}
                () = tokio::time::sleep(PAUSE_MAX) => tracing::warn!("a snapshot was not cut in time; the mount goes on"),
                () = answering => {}
            }
            drop(release);
        });
        true
    }
}
