//! The leftovers of an interrupted move: continued, removed, or reverted.

use mortar_logic::distribute::linkto;
use mortar_types::fop::Truncate;
use mortar_types::{Errno, SubvolId, keys};

use super::{Move, Moved, lock_error};
use crate::look::FileState;
use crate::own_requests::{internal, only_if_link};
use crate::{Error, Subvolume, by_name, is_absent, links, unlink};

impl Move<'_> {
    /// Resumes the move of a process that died. If the file has arrived at the target, finishes the move and returns
    /// its result. Otherwise removes what was made at another target and returns `None`: the move starts again.
    pub(super) async fn take_up(&mut self, look: &FileState) -> Result<Option<Moved>, Error> {
        let name = look.points_to.as_deref().unwrap_or_default();
        let there = by_name(self.migration.subvolumes, name);
        let there = there.ok_or_else(|| Error::UnknownTarget(name.to_owned()))?;
        if let Some((place, copy)) = self.find_elsewhere(there).await? {
            self.migration.target = place;
            tracing::info!(gfid = %self.file().gfid, target = self.target().name(), "finishing a move that was cut off");
            return self.finish_cut_off(look, &copy).await.map(Some);
        }
        let begun_at = &self.migration.subvolumes[there];
        match self.mover.look_at_inode(self.file().gfid, begun_at).await? {
            Some(copy) if copy.is_link() => self.revoke_flip(begun_at).await?,
            // A brick that has the flip has just come back.
            Some(_) if there != self.migration.source => return Err(lock_error(begun_at, Errno::EAGAIN)),
            _ => {}
        }
        if there != self.migration.target {
            self.discard_copy(begun_at, there == self.migration.hashed).await?;
        }
        Ok(None)
    }

    /// The subvolume that has the real file, if the source has only a leftover. That need not be `there`, the target of
    /// the interrupted move, and the file may have another name: clients may have renamed it, and other movers moved it
    /// on.
    async fn find_elsewhere(&self, there: SubvolId) -> Result<Option<(SubvolId, FileState)>, Error> {
        let (mover, source) = (self.mover, self.migration.source);
        let (mut is_awaited, mut is_leaving) = (false, None);
        for (place, subvolume) in self.migration.subvolumes.iter().filter(|(place, _)| *place != source) {
            match mover.look_at_inode(self.file().gfid, subvolume).await? {
                Some(copy) if copy.is_link() => {
                    is_awaited |= place == there && copy.points_to.as_deref() == Some(self.source().name());
                }
                Some(copy) if copy.is_leaving() => is_leaving = Some(subvolume),
                Some(copy) => return Ok(Some((place, copy))),
                None => {}
            }
        }
        match is_leaving {
            // Two copies are both marked as being moved. The one whose target has a link file for it is moved first;
            // the other one then turns out to be a leftover.
            Some(subvolume) if !is_awaited => Err(lock_error(subvolume, Errno::EAGAIN)),
            _ => Ok(None),
        }
    }

    /// The last steps of a move to the target, where `copy` is the file.
    async fn finish_cut_off(&mut self, look: &FileState, copy: &FileState) -> Result<Moved, Error> {
        if self.mover.look(self.file(), self.target(), false).await?.is_some() {
            self.repeat_flip(copy).await?;
        } else if look.stat.nlink == 1 {
            // A client has renamed the file after it arrived at the target, so the name at the source is stale.
            self.set_mode(self.source(), linkto::MODE).await?;
            self.unlink_link(self.source()).await?;
            return Ok(Moved::Link);
        } else {
            // A client that still took the source for the file has given it names. Keep them all: there is no way to
            // find out which were removed since.
            for name in self.others.iter().chain([self.file()]) {
                links::link(self.mover, name, self.target(), internal()).await?;
            }
        }
        self.finish(look).await?;
        Ok(Moved::Moved(copy.stat.size))
    }

    /// Removes a link file on a subvolume where no lookup looks for it. An interrupted move leaves one, perhaps on one
    /// brick only: another brick may still have the marks of a file being copied, and a removal that is for link files
    /// only would skip that one.
    pub(super) async fn clean(&mut self, look: &FileState) -> Result<(), Error> {
        let name = look.points_to.as_deref().unwrap_or_default();
        let there = by_name(self.migration.subvolumes, name);
        let Some(there) = there.filter(|there| *there != self.migration.source) else {
            return self.unlink_link(self.source()).await;
        };
        self.migration.target = there;
        if look.stat.nlink == 1 {
            return self.clean_up().await;
        }
        // Another process may be moving a file here with all its names, under the lock of another name.
        let (mover, file, there) = (self.mover, self.file(), self.target());
        match mover.lock_file(file, there).await {
            Err(failure) if is_absent(failure.errno) => return self.unlink_link(self.source()).await,
            locked => locked.map_err(|failure| lock_error(there, failure.errno))?,
        }
        let cleaned = self.clean_up().await;
        mover.unlock_file(file, there).await;
        cleaned
    }

    /// The last steps of the move to the target, if that is where the file is.
    async fn clean_up(&self) -> Result<(), Error> {
        if let Some(there) = self.mover.look(self.file(), self.target(), false).await?
            && !there.is_link()
            && !there.is_leaving()
        {
            // Most stale link files are left by renames, not by moves. Setting the owner would remove capabilities.
            if there.points_to.is_some() {
                self.repeat_flip(&there).await?;
            }
            self.set_mode(self.source(), linkto::MODE).await?;
            self.remove_xattr(self.target(), keys::XATTR_DHT_LINKTO).await?;
        }
        self.unlink_link(self.source()).await
    }

    /// Whether `there` is the source of the move that has brought the file here. A power cut can undo its last steps on
    /// some bricks, while a listing shows the link file of the others.
    pub(super) fn has_come_from(&self, there: &FileState, look: &FileState) -> bool {
        let is_source = there.is_leaving() && there.points_to.as_deref() == Some(self.source().name());
        is_source && !look.is_leaving() && there.stat.nlink == 1
    }

    /// Adds the file's name to a link file that the target has under other names only, because a client died during a
    /// rename. Returns the state of that link file.
    pub(super) async fn adopt_link(&self) -> Result<FileState, Error> {
        let (mover, file, target) = (self.mover, self.file(), self.target());
        match mover.look_at_inode(file.gfid, target).await? {
            Some(there) if there.is_link() => {
                cov_mark::hit!(link_file_of_another_name_is_adopted);
                links::link(mover, file, target, internal()).await?;
            }
            Some(_) => return Err(Error::TwoFiles { subvolume: target.name().to_owned() }),
            None => {}
        }
        let there = mover.look_at_name(file, target, false).await?;
        there.ok_or_else(|| lock_error(target, Errno::EAGAIN))
    }

    /// Removes those names of the link file at the target that the file has lost: it would get them back at the flip. Its
    /// present names stay, because only they keep clients from making them a second time.
    pub(super) async fn forget_other_names(&self, count: u32) -> Result<(), Error> {
        let others = links::other_names(self.mover, self.file(), self.target(), count).await?;
        for other in others.ok_or_else(|| lock_error(self.target(), Errno::EAGAIN))? {
            if self.others.contains(&other) {
                cov_mark::hit!(link_file_keeps_a_present_name);
                continue;
            }
            cov_mark::hit!(link_file_loses_an_old_name);
            unlink(self.mover, &other, self.target(), only_if_link()).await?;
        }
        Ok(())
    }

    /// Removes an unfinished copy. Names that belong on its subvolume stay as an empty link file, which shows lookups
    /// the way and keeps clients from making them a second time. `keeps_name`: so does the name by which the file was
    /// found. Otherwise that name goes last, so that a later run finds the leftovers by it.
    async fn discard_copy(&self, at: &Subvolume, keeps_name: bool) -> Result<(), Error> {
        for name in &self.others {
            if !self.is_found_at(name, at).await? {
                self.unlink_name(name, at).await?;
            }
        }
        if !keeps_name {
            self.unlink_link(at).await?;
        }
        self.empty_link_file(at).await
    }

    async fn empty_link_file(&self, at: &Subvolume) -> Result<(), Error> {
        let gfid = self.file().gfid;
        if self.mover.look_at_inode(gfid, at).await?.is_some_and(|left| left.is_link() && left.stat.size > 0) {
            self.mover.must(at, Truncate { gfid, offset: 0, xdata: None }).await?;
        }
        Ok(())
    }

    /// Reverts the move. A failure is left for a later run: until then clients keep both copies equal.
    pub(super) async fn undo(&self) {
        let undone = async {
            if let Some(now) = self.mover.look(self.file(), self.source(), false).await?
                && now.points_to.is_some()
                && !now.is_link()
            {
                self.unmark(&now).await?;
            }
            if self.made {
                self.discard_copy(self.target(), false).await
            } else {
                self.empty_link_file(self.target()).await
            }
        };
        if let Err(error) = undone.await {
            tracing::warn!(gfid = %self.file().gfid, %error, "a move could not be undone completely");
        }
    }
}
