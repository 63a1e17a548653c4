//! The names of a file that is synced while a copy is away.
//!
//! A file's sync covers its name on the copies that take part. One that is away may lose the name. If all then lose power,
//! a heal that follows that copy removes the file. So the copy is accused on the directory, as at a sync of the directory.

use std::sync::Arc;

use mortar_logic::replicate::unsynced::{InodeChanges, Sessions};
use mortar_types::fop::Fsyncdir;
use mortar_types::{ChildSet, Context, Errno, Fd, Gfid, Outcome};

use super::Unsynced;

impl Unsynced {
    /// Syncs those directories above a file's new name in which one of the copies `by` has made unsynced changes.
    pub(crate) async fn sync_place(&self, ctx: &Context, file: Gfid, by: ChildSet) -> Outcome<()> {
        // GlusterFS's bricks report no power cuts, and sync no directory that is not open.
        if self
            .children
            .ids()
            .any(|id| self.children.is_up(id) && self.children.get(id).abilities().disk_session.is_none())
        {
            return Ok(());
        }
        let mut next = self.losses.directory_of(file);
        while let Some(gfid) = next {
            let _nobody_is_being_accused = self.accusing.read().await;
            let up = self.children.connected();
            self.children.check_quorum(up)?;
            let mut names = InodeChanges::default();
            // Changes that one of the present copies has missed were recorded then, and are not this file's concern.
            let is_due =
                |made: &Arc<Sessions>| up.iter().all(|id| made[id].is_some()) && by.iter().any(|id| made[id].is_some());
            next = self.memory.state.lock().inodes.get_mut(&gfid).and_then(|entry| {
                names.names.extend(entry.changes.names.extract_if(.., |(_, made)| is_due(made)));
                names.more_names = entry.changes.more_names.take_if(|made| is_due(made));
                entry.place.as_ref().map(|(dir, _)| *dir)
            });
            if !names.is_nothing() {
                cov_mark::hit!(sync_of_a_file_reaches_its_directory);
                self.sync_on(ctx, gfid, &names, up).await.inspect_err(|_| self.memory.put_back(gfid, names))?;
            }
        }
        Ok(())
    }

    /// Accuses all but `up` of `names`, and syncs the directory there. After ENOTCONN the caller tries again.
    async fn sync_on(&self, ctx: &Context, gfid: Gfid, names: &InodeChanges, up: ChildSet) -> Outcome<()> {
        if !self.accuse_forgetful(gfid, &self.forgotten(names, &self.children.sessions_of(up)), up).await {
            return Err(Errno::ENOTCONN.into());
        }
        let request = Fsyncdir { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: None }.into();
        let replies = self.children.broadcast(&Context::internal(ctx.pid), up, &request).await;
        let mut failures = replies.iter().filter_map(|(_, reply)| reply.as_ref()?.as_ref().err());
        failures.find(|failure| !mortar_set::locks::is_gone(failure.errno)).cloned().map_or(Ok(()), Err)
    }
}
