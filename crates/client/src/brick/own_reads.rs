//! Connects reads and recalls to [`OwnBrick`], which reads the files of a brick on this machine directly.

use std::path::Path;
use std::sync::Arc;

use mortar_types::fop::Read;
use mortar_types::open_flags::{O_ACCMODE, O_WRONLY};
use mortar_types::{Context, Outcome, Reply, Request, Upcall};

use super::shared::Shared;
use crate::fds::Generation;
use crate::link::Link;
use crate::own_brick::OwnBrick;

impl Shared {
    /// Whether the request is a READ through an fd that allows reading.
    pub(super) fn is_for_reading(&self, request: &Request) -> bool {
        let Request::Read(Read { fd, .. }) = request else { return false };
        let flags = self.fds.lock().file(*fd).and_then(|file| file.flags);
        fd.is_anonymous() || flags.is_some_and(|flags| flags & O_ACCMODE != O_WRONLY)
    }

    pub(super) async fn read(&self, link: &Link, ctx: &Context, request: Read) -> Outcome<Reply> {
        let (is_allowed, keeps_times) = {
            let options = self.options.load();
            (options.own_brick, options.keeps_times)
        };
        if is_allowed && let Some(reply) = link.read_here(ctx, &request, keeps_times).await {
            return Ok(reply.into());
        }
        link.call(ctx, &request.into()).await
    }

    /// Ends the direct reads that the upcall revokes. Call it before the layers above get the upcall, because they
    /// answer recalls.
    pub(super) fn end_ways(&self, generation: Generation, upcall: &Upcall) {
        let link = self.link.load();
        let own_brick = link.as_ref().filter(|link| link.generation == generation).and_then(|link| link.own_brick());
        match (own_brick, upcall) {
            (Some(own), Upcall::Recall { what, .. }) => own.recalled(what),
            (Some(own), Upcall::Down) => own.end_all(),
            _ => {}
        }
    }

    /// Checks in the background whether the brick's directory is on this machine.
    pub(super) fn find_own_brick(&self, link: &Arc<Link>, place: Arc<str>) {
        let options = self.options.load_full();
        // Direct reads rely on recalls, which need promises. A subdirectory mount sees some gfids differently.
        if !options.own_brick || !link.abilities.promises || options.subdir.is_some() {
            return;
        }
        let (link, name) = (Arc::downgrade(link), self.name.clone());
        tokio::task::spawn_blocking(move || {
            if let Some(own) = OwnBrick::find(&place, Path::new(&options.subvolume))
                && let Some(link) = link.upgrade()
            {
                tracing::info!(brick = %name, "the brick is on this machine, and its files are read without it");
                link.set_own_brick(own);
            }
        });
    }
}
