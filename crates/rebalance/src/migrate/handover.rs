//! The end of a move: the complete copy becomes the file, and the source goes.

use std::time::Duration;

use mortar_logic::distribute::linkto;
use mortar_types::fop::{Fsync, Setattr, setattr_valid};
use mortar_types::{Dict, Errno, Fd, Iatt, keys};
use tokio::time::Instant;

use super::{Failed, Move, lock_error};
use crate::lock::{Step, handover};
use crate::look::FileState;
use crate::own_requests::late_xattrs;
use crate::{Error, File, Moved, Mover, Subvolume};

/// The attributes that a flip sets.
const FLIPPED: i32 =
    setattr_valid::MODE | setattr_valid::UID | setattr_valid::GID | setattr_valid::ATIME | setattr_valid::MTIME;

/// The pauses between the attempts to get the lock of the handover. A client holds it for a round trip.
const TRIED_AGAIN_AFTER: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(100)];

impl Move<'_> {
    /// Makes the complete copy the file, and removes the source.
    pub(super) async fn hand_over(&mut self) -> Result<Moved, Failed> {
        let (mover, source, gfid) = (self.mover, self.source(), self.file().gfid);
        self.lock_handover().await.map_err(Failed::Before)?;
        // A client that changes attributes after this look waits for the lock, and repeats its change at the target.
        let flipped = match self.look_again().await {
            Ok(look) => self.flip(&look).await.map(|()| look),
            Err(error) => Err(Failed::Before(error)),
        };
        // Whoever gets a lock from now on finds the file at the target. A brick that went away has dropped this one.
        let _ = mover.must(source, handover(gfid, Step::Unlock)).await;
        let look = flipped?;
        self.finish(&look).await.map_err(Failed::After)?;
        Ok(Moved::Moved(look.stat.size))
    }

    async fn lock_handover(&self) -> Result<(), Error> {
        let mut pauses = TRIED_AGAIN_AFTER.into_iter();
        loop {
            match (self.mover.must(self.source(), handover(self.file().gfid, Step::Try)).await, pauses.next()) {
                (Err(error), Some(pause)) if error.errno() == Some(Errno::EAGAIN) => tokio::time::sleep(pause).await,
                (locked, _) => return locked.map(drop),
            }
        }
    }

    /// Makes the target the real file, by giving it the file's mode, owner and times.
    async fn flip(&self, look: &FileState) -> Result<(), Failed> {
        let stat = Iatt { mode: look.mode(), ..look.stat };
        let request = Setattr { gfid: self.file().gfid, stat, valid: FLIPPED, xdata: None };
        let Err(error) = self.mover.must(self.target(), request).await else { return Ok(()) };
        // The request may have succeeded on the brick despite the error.
        match self.mover.look(self.file(), self.target(), false).await {
            Ok(Some(there)) if there.is_link() && self.revoke_flip(self.target()).await.is_ok() => {
                Err(Failed::Before(error))
            }
            Ok(None) => Err(Failed::Before(error)),
            _ => Err(Failed::After(error)),
        }
    }

    /// Makes sure that a target which looks like a link file stays one. The flip may have reached a brick that is away or
    /// behind, and a heal would spread it after the copy has been emptied or has become stale.
    pub(super) async fn revoke_flip(&self, at: &Subvolume) -> Result<(), Error> {
        cov_mark::hit!(possible_flip_is_revoked);
        self.set_mode(at, linkto::MODE).await?;
        let request = Fsync { gfid: self.file().gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
        self.mover.must(at, request).await.map(drop)
    }

    /// Repeats a flip that is found done, with the attributes that are `there`: a mover that died during the step may have
    /// reached only one brick, and neither brick accuses the other.
    pub(super) async fn repeat_flip(&self, there: &FileState) -> Result<(), Error> {
        let request = Setattr { gfid: self.file().gfid, stat: there.stat, valid: FLIPPED, xdata: None };
        let last = there.with_stat(self.mover.must(self.target(), request).await?.pre);
        // No lock has kept clients from changing the attributes since the lookup.
        if last.is_link() { Ok(()) } else { self.mover.catch_up(self.target(), there, &last).await }
    }

    /// Sets the xattrs that the target lacks after its flip. Clients change them at both ends from now on.
    async fn complete_xattrs(&self) -> Result<(), Error> {
        let look = |at| self.mover.look_at_inode(self.file().gfid, at);
        // In this order: an xattr that a client removes leaves the source first.
        let Some(there) = look(self.target()).await? else { return Ok(()) };
        let Some(here) = look(self.source()).await? else { return Ok(()) };
        self.set_xattrs(self.target(), late_xattrs(&here.xattrs, &there.xattrs)).await
    }

    /// Everything after the flip; can be repeated.
    pub(super) async fn finish(&mut self, look: &FileState) -> Result<(), Error> {
        let come = Instant::now();
        self.complete_xattrs().await?;
        // In this order: while the source's name is there, a later run finds what is left to clean.
        tokio::try_join!(self.sync(), self.remove_xattr(self.target(), keys::XATTR_DHT_LINKTO))?;
        tokio::time::sleep_until(come + self.migration.overlap).await;
        self.point_to_others().await?;
        match self.leave(look).await {
            // A client has removed the file, and removes the target, too.
            Err(error) if error.errno().is_some_and(crate::is_absent) => return Ok(()),
            outcome => outcome?,
        }
        // GlusterFS's bricks refuse an unlock when the file has no name.
        self.unlock_size().await;
        for name in &self.others {
            if !self.is_found_at(name, self.source()).await? {
                self.unlink_name(name, self.source()).await?;
            }
        }
        self.unlink_link(self.source()).await
    }

    /// Whether lookups of another name begin at `at`. Then a link file there shows them the way and must stay.
    pub(super) async fn is_found_at(&self, name: &File, at: &Subvolume) -> Result<bool, Error> {
        let Some(layer) = self.migration.layer else { return Ok(false) };
        match layer.locate(&Mover::new().ctx, name.parent, &name.name).await {
            Ok(located) => Ok(located.hashed.is_some_and(|hashed| hashed.name() == at.name())),
            Err(failure) if crate::is_absent(failure.errno) => Ok(false),
            Err(failure) => Err(lock_error(at, failure.errno)),
        }
    }

    /// The other names belong on other subvolumes, perhaps in settled directories, where lookups find them only by their
    /// link files.
    pub(super) async fn point_to_others(&self) -> Result<(), Error> {
        let Some(layer) = self.migration.layer else { return Ok(()) };
        for name in &self.others {
            cov_mark::hit!(other_name_gets_its_link_file);
            match layer.point_to(&Mover::new().ctx, name.parent, &name.name).await {
                Err(failure) if !crate::is_absent(failure.errno) => {
                    return Err(lock_error(self.target(), failure.errno));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Turns the source into a link file. If clients have changed its attributes since they were copied, copies them
    /// again.
    async fn leave(&self, look: &FileState) -> Result<(), Error> {
        let last = look.before(&self.swap_mode(linkto::MODE, Dict::new()).await?);
        if last.is_link() {
            return Ok(());
        }
        if last.mode() != look.mode() {
            cov_mark::hit!(new_mode_follows_a_moved_file);
        }
        self.mover.catch_up(self.target(), look, &last).await
    }
}
