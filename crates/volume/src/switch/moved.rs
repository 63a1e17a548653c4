//! Opens files at their new place as soon as they have moved, so that they stay usable when another host removes them.

use std::sync::Arc;

use futures::future::join_all;
use mortar_types::fop::Fstat;
use mortar_types::{Context, Recalled, Upcall};

use super::SwitchCore;

impl SwitchCore {
    /// The recall is answered, and the mover goes on, when the files are open.
    pub(super) fn follow_moved_files(self: &Arc<Self>, upcall: &Upcall) {
        let Upcall::Recall { what, release, .. } = upcall else { return };
        for gfid in what.iter().filter(|it| it.flags & Recalled::MOVED != 0).map(|it| it.gfid) {
            let (core, fds, release) = (Arc::clone(self), self.files.fds_of(gfid), release.clone());
            tokio::spawn(async move {
                // Any request makes distribute follow the file. After a failure, the application's next one does.
                let ctx = Context::default();
                join_all(fds.into_iter().map(|fd| core.pass(&ctx, Fstat { gfid, fd, xdata: None }.into()))).await;
                drop(release);
            });
        }
    }
}
