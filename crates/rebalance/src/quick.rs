//! The fast move of a small file that no client is using. It packs the steps of [`super::migrate`] into six messages,
//! each to all bricks of the source or the target. The replicate layer adds one lookup of its own.
//!
//! ```text
//!  source                                                target
//!  lock: migration, contents, attributes;                lock: the name
//!    look: attributes, xattrs, contents
//!                                                        make: link file with the contents and xattrs, synced
//!  mark: link xattr, mode + S + T; synced
//!                                                        flip: owner, mode, times, ACLs; link xattr off; synced; unlock
//!  leave: mode 01000, name off, unlock
//! ```
//! All locks that clients take are held from the look to the end, so nothing need be looked at again. Only a removal by
//! an old layout takes none: after the mark it removes both ends, and before it the mark's reply shows it. Every message,
//! and every part of one, leaves the bricks in a state that the ordinary way could have left, too. So that way can continue
//! whatever fails here.

use std::collections::BTreeMap;

use bytes::Bytes;
use mortar_logic::distribute::linkto::{self, COPYING_MARKS, Phase};
use mortar_types::fop::{
    ChangeReply, EntrylkCmd, Fsync, Mknod, Removexattr, Setattr, Setxattr, Unlink, Write, setattr_valid,
};
use mortar_types::{Context, Dict, Fd, FileType, Iatt, Outcome, Request, Value, keys};
use mortar_wire::fop::Sequence;

use super::lock::{Step, name_unlock, size_lock};
use super::look::FileState;
use super::own_requests::{early_xattrs, internal, late_xattrs, only_if_link, pointer};
use super::{File, Migration, Moved, Mover, Subvolume, WriterLock};

struct Quick<'a> {
    mover: Mover,
    source: MortarSet<'a>,
    target: MortarSet<'a>,
    migration: Migration<'a>,
}

/// A replica set that consists of Mortar's bricks, all of them up.
struct MortarSet<'a> {
    subvolume: &'a Subvolume,
    writers: &'a WriterLock,
}

impl<'a> MortarSet<'a> {
    fn new(subvolume: &'a Subvolume) -> Option<Self> {
        let writers = subvolume.writers.as_ref().filter(|_| subvolume.fops.abilities().compounds)?;
        Some(Self { subvolume, writers })
    }
}

/// Moves the file. Returns `None` if the file must be moved by [`super::migrate`] instead.
pub(super) async fn migrate(migration: Migration<'_>) -> Option<Moved> {
    let Migration { subvolumes, source, target, hashed, .. } = migration;
    if source == target || target != hashed {
        return None;
    }
    let (source, target) = (MortarSet::new(&subvolumes[source])?, MortarSet::new(&subvolumes[target])?);
    let quick = Quick { mover: Mover::new(), source, target, migration };
    let moved = quick.run().await;
    if moved.is_none() {
        quick.unlock().await;
    }
    moved
}

impl Quick<'_> {
    /// Takes all locks and looks up the file. `None` on any failure; some locks may be held then.
    async fn lock_and_look(&self) -> Option<FileState> {
        let (mover, file) = (&self.mover, self.migration.file);
        let looked = mover.lock_and_look(file, self.source.writers);
        let (look, on_name) = tokio::join!(looked, mover.lock_name(file, self.target.subvolume));
        // The bricks were asked directly, bypassing the replicate layer, which knows the good copies. Check again that
        // all are up: a brick that has lost its power meanwhile must not count.
        look.filter(|_| on_name.is_ok() && self.source.subvolume.fops.abilities().compounds)
    }

    /// Releases all locks. Harmless where a lock is not held.
    async fn unlock(&self) {
        let (mover, file) = (&self.mover, self.migration.file);
        tokio::join!(
            mover.unlock_all(file.gfid, self.source.writers),
            mover.unlock_all(file.gfid, self.target.writers),
            mover.unlock_name(file, self.target.subvolume)
        );
    }

    async fn run(&self) -> Option<Moved> {
        let look = self.lock_and_look().await?;
        let content = content(&look)?;
        if !look.is_sharded() {
            return self.transfer(&look, content).await;
        }
        let size = |cmd| self.mover.must(self.source.subvolume, size_lock(&self.migration, cmd));
        size(EntrylkCmd::LockNonBlocking).await.ok()?;
        let moved = self.transfer(&look, content).await;
        // A brick that went away has dropped the lock already.
        let _ = size(EntrylkCmd::Unlock).await;
        moved
    }

    async fn transfer(&self, look: &FileState, content: Bytes) -> Option<Moved> {
        self.make(look, content).await?;
        self.mark(look).await?;
        self.flip(look).await?;
        tokio::time::sleep(self.migration.overlap).await;
        self.leave().await?;
        Some(Moved::Moved(look.stat.size))
    }

    async fn make(&self, look: &FileState, content: Bytes) -> Option<()> {
        let gfid = self.migration.file.gfid;
        let mut after = Vec::with_capacity(4);
        if !content.is_empty() {
            after.push(Write::new(gfid, Fd::ANONYMOUS, 0, content).into());
        }
        let xattrs = early_xattrs(&look.xattrs);
        if xattrs.keys().next().is_some() {
            after.push(Setxattr { gfid, flags: 0, dict: Some(xattrs), xdata: Some(internal()) }.into());
        }
        after.push(self.sync());
        after.push(self.target.writers.attributes(gfid, Step::Try).into());
        // Not an internal fop: the brick would then link an existing file of this gfid instead of failing.
        let mut xdata = Dict::new()
            .with(keys::GFID_REQ, Value::Gfid(gfid))
            .with(keys::XATTR_DHT_LINKTO, linkto::value(self.source.subvolume.name()))
            .with(keys::SEQUENCE, Sequence::after(after).encode());
        if let Some(mdata) = &look.mdata {
            xdata.set(keys::XATTR_MDATA, mdata.clone());
        }
        let (parent, name) = (self.migration.file.parent, self.migration.file.name.clone());
        let mode = FileType::Regular.mode_bits() | linkto::MODE;
        let mknod = Mknod { parent, dev: 0, mode, umask: 0, name, xdata: Some(xdata) };
        self.mover.must(self.target.subvolume, mknod).await.ok().map(drop)
    }

    async fn mark(&self, look: &FileState) -> Option<()> {
        let (gfid, mode) = (self.migration.file.gfid, look.mode());
        let dict = Some(pointer(self.target.subvolume, mode));
        let point = Setxattr { gfid, flags: 0, dict, xdata: Some(internal()) };
        let stat = Iatt { mode: mode | COPYING_MARKS, ..Iatt::default() };
        let sequence = Sequence { before: vec![point.into()], after: vec![self.sync()] };
        let marked = self.set_locked(self.source.subvolume, (stat, setattr_valid::MODE), sequence).await;
        if marked.as_ref().map_or_else(|failure| crate::is_absent(failure.errno), |reply| reply.post.nlink == 0) {
            cov_mark::hit!(file_is_removed_before_its_mark);
            // A removal waits for the file's locks. If it fails, a lookup removes the link file.
            self.mover.unlock_all(gfid, self.target.writers).await;
            let _ = super::unlink(&self.mover, self.migration.file, self.target.subvolume, only_if_link()).await;
            return None;
        }
        marked.ok().map(drop)
    }

    async fn flip(&self, look: &FileState) -> Option<()> {
        let gfid = self.migration.file.gfid;
        let mut after: Vec<Request> = Vec::with_capacity(5);
        let late = late_xattrs(&look.xattrs, &BTreeMap::new());
        if late.keys().next().is_some() {
            after.push(Setxattr { gfid, flags: 0, dict: Some(late), xdata: Some(internal()) }.into());
        }
        let name = Bytes::from_static(keys::XATTR_DHT_LINKTO.as_bytes());
        after.push(Removexattr { gfid, name, xdata: Some(internal()) }.into());
        after.push(self.sync());
        after.push(self.target.writers.attributes(gfid, Step::Unlock).into());
        after.push(name_unlock(self.migration.file).into());
        let stat = Iatt { mode: look.mode(), ..look.stat };
        let valid =
            setattr_valid::MODE | setattr_valid::UID | setattr_valid::GID | setattr_valid::ATIME | setattr_valid::MTIME;
        self.set_locked(self.target.subvolume, (stat, valid), Sequence::after(after)).await.ok().map(drop)
    }

    /// Changes attributes whose lock the mover already holds.
    async fn set_locked(&self, at: &Subvolume, (stat, valid): (Iatt, i32), sequence: Sequence) -> Outcome<ChangeReply> {
        let xdata = Some(internal().with(keys::SEQUENCE, sequence.encode()));
        let ctx = Context { has_lock: true, ..self.mover.ctx.clone() };
        at.fops.fop(&ctx, Setattr { gfid: self.migration.file.gfid, stat, valid, xdata }).await
    }

    async fn leave(&self) -> Option<()> {
        let File { parent, name, gfid } = self.migration.file.clone();
        let stat = Iatt { mode: linkto::MODE, ..Iatt::default() };
        let before = vec![Setattr { gfid, stat, valid: setattr_valid::MODE, xdata: None }.into()];
        let after = self.source.writers.all(gfid, Step::Unlock);
        let xdata = only_if_link().with(keys::SEQUENCE, Sequence { before, after }.encode());
        let unlink = Unlink { parent, name, flags: 0, xdata: Some(xdata) };
        self.mover.must(self.source.subvolume, unlink).await.ok().map(drop)
    }

    fn sync(&self) -> Request {
        Fsync { gfid: self.migration.file.gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: None }.into()
    }
}

/// The file's whole content. `None` if the file is not a small regular one without holes, locks, marks or hard links.
fn content(look: &FileState) -> Option<Bytes> {
    let is_plain = look.stat.file_type() == Some(FileType::Regular)
        && look.phase() == Phase::Resting
        && look.points_to.is_none()
        && look.mode() & COPYING_MARKS != COPYING_MARKS
        && look.stat.nlink == 1
        && !look.is_locked
        && !look.has_holes();
    let content = if look.stat.size == 0 { Some(Bytes::new()) } else { look.content.clone() };
    content.filter(|_| is_plain)
}
