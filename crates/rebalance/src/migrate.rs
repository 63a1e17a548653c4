//! The move of one file.
//!
//! ```text
//!  lock      dht.file.migrate on the file, dht.entry.sync on its name, writers stopped
//!  look      attributes, xattrs, and the contents of small files                   crash: nothing has happened
//!  make      at the target: link file (mode 01000, link xattr = source);           crash: a link file, as valid as any, and
//!            at the source: link xattr = target, which says nothing by itself      an xattr that the next move sets anew
//!  mark      at the source: mode + S + T ("phase 1"), fsync                        crash: clients write to both, read the
//!  copy      contents to the target, fsync                                         source; the target is still a link file:
//!  check     the source again: differences are brought over, or the move is undone copied anew, or undone
//!  flip      at the target: owner, mode, times: it is the file now.                crash: both are files, the target is
//!            fsync; link xattr off                                                 complete: finished from here on
//!  wait      both are files for a moment: lookups on their way find one of them
//!  leave     at the source: mode 01000 ("phase 2"): a link file                    crash: a stale link file, which lookups
//!  clean     name off the source                                                   and the next run clean up
//! ```
//! Within a step, requests to source and target are sent concurrently: a small file takes a dozen round trips. A step
//! may have reached only some bricks of a replica set, and the next mover may read any of them. That mover therefore
//! repeats on all bricks each step that it finds done, before it continues.
//!
//! The source is the file until the target has everything on disk, and the target's mode alone says which of the two is
//! the file. GlusterFS's mover uses the same marks, which its clients and Mortar's understand. Three things differ:
//! writers are stopped while a block is copied; the target is also synced after its flip (if a power cut undoes the
//! flip, the source must still exist); and the source is not truncated before its name is removed, so a client with an
//! old fd never reads zeros.

mod handover;
mod leftover;
mod marks;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use mortar_api::rebalance::SkipReason;
use mortar_logic::distribute::linkto::{self, COPYING_MARKS, Phase};
use mortar_types::fop::{Create, EntrylkCmd, Fsync, Release, Setattr, Setxattr, Truncate, setattr_valid};
use mortar_types::{Along, Dict, Errno, Fd, FopKind, Iatt, Value, keys};

pub use super::Migration;
use super::copy::Copies;
use super::lock::size_lock;
use super::look::FileState;
use super::own_requests::{early_xattrs, internal, only_if_link, pointer};
use super::{Error, File, Moved, Mover, Subvolume, links, quick};

/// A file that clients keep writing is given up after this many copies.
const PASSES_MAX: u32 = 4;

/// Up to this many bytes are compared while writers are stopped, so that even a busy file can move.
const MEND_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Writers wait no longer than this for the removal of a link file.
const UNLINKED_WITHIN: Duration = Duration::from_secs(2);

/// Moves the file. Must run to its end: a dropped future leaves what a crash leaves.
pub async fn migrate_file(migration: Migration<'_>) -> Result<Moved, Error> {
    if let Some(moved) = quick::migrate(migration).await {
        return Ok(moved);
    }
    let mover = &Mover::new();
    let (file, source, hashed) =
        (migration.file, &migration.subvolumes[migration.source], &migration.subvolumes[migration.hashed]);
    let stop_writers = async {
        match &source.writers {
            Some(writers) => mover.stop_writers(file.gfid, writers).await.map(|()| true),
            None => Ok(false),
        }
    };
    let (locked, stopped) = tokio::join!(mover.lock(file, source, hashed), stop_writers);
    let is_locked = locked.is_ok();
    let mut running = Move::new(mover, migration);
    running.stopped = matches!(stopped, Ok(true));
    let result = match locked.and(stopped) {
        Ok(_) => running.run().await,
        Err(failure) => Err(lock_error(source, failure.errno)),
    };
    let (target, fd) = (running.target(), running.fd);
    tokio::join!(
        running.let_write(),
        async {
            if !fd.is_anonymous() {
                // The data is on disk, or the move has failed, so the result of the close does not matter.
                let _ = mover.must(target, Release { gfid: file.gfid, fd, xdata: None }).await;
            }
        },
        async {
            if is_locked {
                mover.unlock(file, source, hashed).await;
            }
        }
    );
    result.or_else(skip_or_fail)
}

fn lock_error(at: &Subvolume, errno: Errno) -> Error {
    Error::Fop { subvolume: at.name().to_owned(), kind: FopKind::Inodelk, errno }
}

/// Turns expected failures into reasons to skip the file, which a later run can move.
fn skip_or_fail(error: Error) -> Result<Moved, Error> {
    let reason = match error.errno() {
        Some(Errno::EAGAIN) => SkipReason::Busy,
        Some(Errno::EBUSY) => SkipReason::Changing,
        Some(Errno::ENOSPC | Errno::EDQUOT) => SkipReason::NoSpace,
        Some(Errno::ENOTCONN) => SkipReason::SubvolumeDown,
        Some(Errno::ENOENT | Errno::ESTALE) => SkipReason::Gone,
        _ => return Err(error),
    };
    Ok(Moved::Skipped(reason))
}

struct Move<'a> {
    mover: &'a Mover,
    migration: Migration<'a>,
    /// The fd on the target, if this move has created it. Otherwise the anonymous fd.
    fd: Fd,
    made: bool,
    /// Writers are held back now.
    stopped: bool,
    size: SizeLock,
    /// The file's other names, besides the one by which it was found.
    others: Vec<File>,
}

/// The state of the lock on the size of a sharded file, which is held whenever writers are to be stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SizeLock {
    NotNeeded,
    Free,
    Held,
}

/// How far a move came before it failed.
enum Failed {
    /// Before the flip: the target is still a link file, and the move is undone.
    Before(Error),
    /// The target is, or may be, the file. A later run finishes the move.
    After(Error),
}

impl<'a> Move<'a> {
    const fn new(mover: &'a Mover, migration: Migration<'a>) -> Self {
        Self {
            mover,
            migration,
            fd: Fd::ANONYMOUS,
            made: false,
            stopped: false,
            size: SizeLock::NotNeeded,
            others: Vec::new(),
        }
    }

    fn file(&self) -> &'a File {
        self.migration.file
    }

    fn source(&self) -> &'a Subvolume {
        &self.migration.subvolumes[self.migration.source]
    }

    fn target(&self) -> &'a Subvolume {
        &self.migration.subvolumes[self.migration.target]
    }

    fn copies(&self) -> Copies<'a> {
        let (source, target) = (self.source(), self.target());
        Copies { mover: self.mover, gfid: self.file().gfid, source, target, fd: self.fd }
    }

    /// Looks at the source, under all locks that this kind of file needs.
    async fn first_look(&mut self) -> Result<Option<FileState>, Error> {
        let look = self.mover.look(self.file(), self.source(), true).await?;
        if !look.as_ref().is_some_and(FileState::is_sharded) {
            return Ok(look);
        }
        self.let_write().await;
        self.size = SizeLock::Free;
        self.stop_writers().await?;
        self.mover.look(self.file(), self.source(), true).await
    }

    async fn run(&mut self) -> Result<Moved, Error> {
        let (mover, file) = (self.mover, self.file());
        let Some(look) = self.first_look().await? else {
            return Ok(Moved::Skipped(SkipReason::Gone));
        };
        // If an earlier mover began to move the file with all its names, continue that.
        let with_links = self.migration.with_links || look.points_to.is_some();
        if look.stat.nlink > 1 && with_links && !look.is_link() {
            match links::other_names(mover, file, self.source(), look.stat.nlink).await? {
                Some(others) => self.others = others,
                None => return Ok(Moved::Skipped(SkipReason::HardLinks)),
            }
        }
        if look.is_link() {
            self.clean(&look).await?;
            return Ok(Moved::Link);
        }
        if look.is_special() {
            let moved = super::special::migrate(mover, (file, &self.others), self.source(), self.target()).await?;
            return self.point_to_others().await.map(|()| moved);
        }
        if look.phase() == Phase::Copying
            && let Some(moved) = self.take_up(&look).await?
        {
            return Ok(moved);
        }
        if self.migration.target == self.migration.source {
            self.undo().await;
            return Ok(Moved::Link);
        }
        if let Some(reason) = self.stays(&look) {
            return Ok(Moved::Skipped(reason));
        }
        let made = match self.make_both(&look).await {
            Ok(()) => self.mark_and_copy(look).await,
            Err(error) => Err(Failed::Before(error)),
        };
        match made {
            Ok(moved) => Ok(moved),
            Err(Failed::After(error)) => Err(error),
            Err(Failed::Before(error)) => {
                self.undo().await;
                Err(error)
            }
        }
    }

    /// Makes the link file at the target, and sets the source's link xattr.
    async fn make_both(&mut self, look: &FileState) -> Result<(), Error> {
        // Make the target first if the file's own mode has the marks: the link xattr alone would then say that the file
        // is being copied, to a target that does not exist yet.
        if look.mode() & COPYING_MARKS == COPYING_MARKS || !self.others.is_empty() {
            self.make(look).await?;
            for name in &self.others {
                links::link(self.mover, name, self.target(), internal()).await?;
            }
            return self.point(look.mode()).await;
        }
        let source = Move::new(self.mover, self.migration);
        let (made, pointed) = tokio::join!(self.make(look), source.point(look.mode()));
        made.and(pointed)
    }

    /// Sets two xattrs on the source: the link to the target, and the mode without marks.
    async fn point(&self, mode: u32) -> Result<(), Error> {
        self.set_xattrs(self.source(), pointer(self.target(), mode)).await
    }

    /// Makes an empty link file at the target that points to the source. It gets the file's owner, as whom a squashed
    /// client repeats its changes there.
    async fn make(&mut self, look: &FileState) -> Result<(), Error> {
        let file = self.file();
        let mut xdata = internal()
            .with(keys::GFID_REQ, Value::Gfid(file.gfid))
            .with(keys::XATTR_DHT_LINKTO, linkto::value(self.source().name()));
        if let Some(mdata) = &look.mdata {
            xdata.set(keys::XATTR_MDATA, mdata.clone());
        }
        let flags = (rustix::fs::OFlags::RDWR | rustix::fs::OFlags::EXCL).bits();
        let (parent, name) = (file.parent, file.name.clone());
        let request =
            Create { parent, flags, mode: linkto::MODE, umask: 0, name, along: Along::NOTHING, xdata: Some(xdata) };
        match self.mover.as_owner_of(&look.stat).must(self.target(), request).await {
            Ok(reply) => {
                self.fd = reply.fd;
                self.made = true;
                Ok(())
            }
            Err(error) if error.errno() == Some(Errno::EEXIST) => self.take_over(look).await,
            Err(error) => Err(error),
        }
    }

    /// Reuses a name that already exists at the target. Fails unless it is a link file of this file.
    async fn take_over(&self, look: &FileState) -> Result<(), Error> {
        let (mover, target) = (self.mover, self.target());
        let subvolume = || target.name().to_owned();
        let there = match mover.look_at_name(self.file(), target, false).await? {
            Some(there) => there,
            None => self.adopt_link().await?,
        };
        if there.stat.gfid != self.file().gfid {
            return Err(Error::OtherFile { subvolume: subvolume() });
        }
        if self.has_come_from(&there, look) {
            cov_mark::hit!(source_of_an_earlier_move_becomes_the_target);
            self.set_mode(target, linkto::MODE).await?;
        } else if !there.is_link() {
            return Err(Error::TwoFiles { subvolume: subvolume() });
        }
        if (there.stat.uid, there.stat.gid) != (look.stat.uid, look.stat.gid) {
            let (gfid, valid) = (self.file().gfid, setattr_valid::UID | setattr_valid::GID);
            mover.must(target, Setattr { gfid, stat: look.stat, valid, xdata: None }).await?;
        }
        if there.stat.nlink > 1 {
            self.forget_other_names(there.stat.nlink).await?;
        }
        // The link file may once have been the file, or a copy.
        for lost in there.xattrs.keys().filter(|key| !look.xattrs.contains_key(*key)) {
            self.remove_xattr(target, lost).await?;
        }
        if there.stat.size > 0 {
            mover.must(target, Truncate { gfid: self.file().gfid, offset: 0, xdata: None }).await?;
        }
        let mut dict = Dict::new();
        if there.points_to.as_deref() != Some(self.source().name()) {
            dict.set(keys::XATTR_DHT_LINKTO, linkto::value(self.source().name()));
        }
        if let Some(mdata) = &look.mdata {
            dict.set(keys::XATTR_MDATA, mdata.clone());
        }
        self.set_xattrs(target, dict).await
    }

    async fn mark_and_copy(&mut self, look: FileState) -> Result<Moved, Failed> {
        // The lookup has returned the whole content, and it is still current if writers are stopped.
        let whole = look.content.clone().filter(|_| self.stopped && !look.has_holes());
        let copied = match whole {
            Some(content) => self.copy_small(look, &content).await,
            None => match self.mark(&look).await {
                Ok(()) => self.copy_and_check().await,
                Err(error) => Err(error),
            },
        };
        copied.map_err(Failed::Before)?;
        if self.others.is_empty() {
            return self.hand_over().await;
        }
        // The lock of this name does not keep a mover from taking the file on under another one.
        let locked = self.mover.lock_file(self.file(), self.target()).await;
        locked.map_err(|failure| Failed::Before(lock_error(self.target(), failure.errno)))?;
        let moved = self.hand_over().await;
        self.mover.unlock_file(self.file(), self.target()).await;
        moved
    }

    /// Copies contents and xattrs to the target, while concurrently marking the source.
    async fn copy_small(&self, look: FileState, content: &Bytes) -> Result<(), Error> {
        let copied = async {
            self.copies().put(content).await?;
            self.set_xattrs(self.target(), early_xattrs(&look.xattrs)).await?;
            self.sync().await
        };
        let marked = async {
            self.mark(&look).await?;
            self.sync_marks().await
        };
        let (copied, marked) = tokio::join!(copied, marked);
        copied.and(marked)?;
        // Only now: the copy may have overwritten an xattr that a client has just set at both ends.
        let now = self.look_again().await?;
        if now.xattrs == look.xattrs { Ok(()) } else { self.dress(now, look.xattrs).await }
    }

    /// Why the file must not move: it has POSIX locks, or names that would stay behind. `None` if it can move.
    const fn stays(&self, look: &FileState) -> Option<SkipReason> {
        if look.is_locked {
            Some(SkipReason::Locked)
        } else if look.stat.nlink as usize != self.others.len() + 1 {
            Some(SkipReason::HardLinks)
        } else {
            None
        }
    }

    /// Copies the contents while clients may write, until the copy is known to be complete. Writers are stopped on
    /// return, if the source has a lock for that.
    async fn copy_and_check(&mut self) -> Result<(), Error> {
        let size_of = |look: &FileState| look.stat.size;
        let mut before = self.look_again().await?;
        self.let_write().await;
        self.sync_marks().await?;
        self.copies().copy(size_of(&before), before.has_holes(), false).await?;
        for pass in 1..=PASSES_MAX {
            self.stop_writers().await?;
            let mut now = self.look_again().await?;
            let quiet = now.has_same_content_as(&before);
            if quiet && self.stopped {
                return self.seal(now).await;
            }
            self.copies().resize(size_of(&now)).await?;
            let may_mend = !self.stopped || size_of(&now) <= MEND_BYTES_MAX || pass == 1;
            if may_mend && size_of(&now) > MEND_BYTES_MAX {
                self.let_write().await;
            }
            if may_mend {
                let differed = self.copies().mend(size_of(&now)).await?;
                if self.stopped || !differed {
                    let again = self.look_again().await?;
                    if again.has_same_content_as(&now) {
                        return self.seal(again).await;
                    }
                    now = again;
                }
            }
            self.let_write().await;
            before = now;
        }
        Err(lock_error(self.source(), Errno::EBUSY))
    }

    /// Syncs the target's complete contents, and copies the xattrs.
    async fn seal(&self, look: FileState) -> Result<(), Error> {
        self.sync().await?;
        self.dress(look, BTreeMap::new()).await
    }

    async fn look_again(&self) -> Result<FileState, Error> {
        let look = self.mover.look(self.file(), self.source(), false).await?;
        let look = look.ok_or_else(|| lock_error(self.source(), Errno::ENOENT))?;
        match self.stays(&look) {
            None if look.phase() == Phase::Copying => Ok(look),
            // Another process has removed the marks, or a lock or a link has appeared. Leave the file for now.
            _ => Err(lock_error(self.source(), Errno::EAGAIN)),
        }
    }

    /// Copies the xattrs to the target, and repeats that if they change meanwhile. Some wait for the flip.
    /// `set`: the xattrs that the target has already.
    async fn dress(&self, look: FileState, mut set: BTreeMap<String, Bytes>) -> Result<(), Error> {
        let mut wanted = look;
        for _ in 0..PASSES_MAX {
            for gone in set.keys().filter(|key| !wanted.xattrs.contains_key(*key)) {
                self.remove_xattr(self.target(), gone).await?;
            }
            self.set_xattrs(self.target(), early_xattrs(&wanted.xattrs)).await?;
            set.clone_from(&wanted.xattrs);
            let now = self.look_again().await?;
            if now.xattrs == wanted.xattrs {
                return Ok(());
            }
            wanted = now;
        }
        Err(lock_error(self.source(), Errno::EBUSY))
    }

    async fn sync(&self) -> Result<(), Error> {
        let request = Fsync { gfid: self.file().gfid, fd: self.fd, datasync: 0, xdata: None };
        self.mover.must(self.target(), request).await.map(drop)
    }

    /// If a power cut took the marks from the source after the flip, nothing would tell which of the two is the file.
    async fn sync_marks(&self) -> Result<(), Error> {
        let (source, request) =
            (self.source(), Fsync { gfid: self.file().gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: None });
        // The replica set would wait for the lock that stops the writers.
        let Some(writers) = &source.writers else { return self.mover.must(source, request).await.map(drop) };
        let up = writers.bricks.iter().filter(|brick| brick.is_up());
        let synced = futures::future::join_all(up.map(|brick| brick.fop(&self.mover.ctx, request.clone()))).await;
        let mut errnos = synced.into_iter().filter_map(|outcome| Some(outcome.err()?.errno));
        match errnos.find(|errno| !matches!(*errno, Errno::ENOENT | Errno::ESTALE)) {
            Some(errno) => Err(Error::Fop { subvolume: source.name().to_owned(), kind: FopKind::Fsync, errno }),
            None => Ok(()),
        }
    }

    async fn stop_writers(&mut self) -> Result<(), Error> {
        if self.size == SizeLock::Free {
            debug_assert!(!self.stopped, "the holder of the size lock may be waiting to write");
            self.mover.must(self.source(), size_lock(&self.migration, EntrylkCmd::Lock)).await?;
            self.size = SizeLock::Held;
        }
        if let Some(writers) = self.source().writers.as_ref().filter(|_| !self.stopped) {
            let stopped = self.mover.stop_writers(self.file().gfid, writers).await;
            stopped.map_err(|failure| lock_error(self.source(), failure.errno))?;
            self.stopped = true;
        }
        Ok(())
    }

    async fn let_write(&mut self) {
        if let Some(writers) = self.source().writers.as_ref().filter(|_| self.stopped) {
            self.mover.let_write(self.file().gfid, writers).await;
            self.stopped = false;
        }
        self.unlock_size().await;
    }

    async fn unlock_size(&mut self) {
        if self.size == SizeLock::Held {
            // A subvolume that went away has dropped the lock already.
            let _ = self.mover.must(self.source(), size_lock(&self.migration, EntrylkCmd::Unlock)).await;
            self.size = SizeLock::Free;
        }
    }

    async fn set_mode(&self, at: &Subvolume, mode: u32) -> Result<(), Error> {
        let stat = Iatt { mode, ..Iatt::default() };
        let request = Setattr { gfid: self.file().gfid, stat, valid: setattr_valid::MODE, xdata: None };
        self.mover.must(at, request).await.map(drop)
    }

    async fn set_xattrs(&self, at: &Subvolume, dict: Dict) -> Result<(), Error> {
        if dict.keys().next().is_none() {
            return Ok(());
        }
        let request = Setxattr { gfid: self.file().gfid, flags: 0, dict: Some(dict), xdata: Some(internal()) };
        self.mover.must(at, request).await.map(drop)
    }

    async fn remove_xattr(&self, at: &Subvolume, key: &str) -> Result<(), Error> {
        self.mover.remove_xattr(at, self.file().gfid, key).await
    }

    /// Removes the file's name at `at`, only if it is a link file there.
    async fn unlink_link(&self, at: &Subvolume) -> Result<(), Error> {
        self.unlink_name(self.file(), at).await
    }

    async fn unlink_name(&self, name: &File, at: &Subvolume) -> Result<(), Error> {
        let mut unlink = std::pin::pin!(super::unlink(self.mover, name, at, only_if_link()));
        // A removal waits for the file's locks. A writer may have one on a brick that has dropped the mover's, and be
        // waiting for the mover's on another. Or its mount may hold the name's lock until the write is done. Only the
        // source's removal ends the move: after any other, a copy may follow.
        let is_last_step = at.name() == self.source().name();
        if let Some(writers) = at.writers.as_ref().filter(|_| self.stopped && is_last_step) {
            if let Ok(unlinked) = tokio::time::timeout(UNLINKED_WITHIN, &mut unlink).await {
                return unlinked;
            }
            cov_mark::hit!(writers_go_on_before_a_late_unlink);
            self.mover.let_write(self.file().gfid, writers).await;
        }
        unlink.await
    }
}
