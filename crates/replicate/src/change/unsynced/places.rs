//! The names of a file that is synced while a copy is away.
//!
//! A file's sync covers its name on the copies that take part. One that is away may lose the name. If all then lose power,
//! a heal that follows that copy removes the file. So the copy is accused on the directory, as at a sync of the directory.

use mortar_types::fop::Fsyncdir;
use mortar_types::{ChildSet, Context, Errno, Fd, Gfid, Outcome};

use super::Unsynced;

impl Unsynced {
    /// Syncs those directories above a file's new name in which one of the copies `by` has made unsynced changes.
    pub(crate) async fn sync_place(&self, ctx: &Context, file: Gfid, by: ChildSet) -> Outcome<()> {
        // GlusterFS's bricks report no power cuts, and sync no directory that is not open.
        if self.children.ids().any(|id| self.children.is_up(id) && self.children.get(id).disk_session().is_none()) {
            return Ok(());
        }
        let mut next = self.losses.directory_of(file);
        while let Some(gfid) = next {
            let made_by;
            (made_by, next) = match self.memory.state.lock().inodes.get(&gfid) {
                Some(entry) => (entry.changes.by(), entry.place.as_ref().map(|(dir, _)| *dir)),
                None => break,
            };
            if made_by.and(by).is_empty() {
                continue;
            }
            cov_mark::hit!(sync_of_a_file_reaches_its_directory);
            let request = Fsyncdir { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: None }.into();
            match self.sync_names(&Context::internal(ctx.pid), gfid, &request, None, self.children.up_quorum()?).await {
                Err(failure) if !matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => return Err(failure),
                _ => {}
            }
        }
        Ok(())
    }
}
