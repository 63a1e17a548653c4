//! The store: one directory in GlusterFS's on-disk format, as a layer of fops.
//!
//! [`Store`] is the shell: it decides what may block and sends that to a thread that may. [`brick::StoreParts`] does the work,
//! synchronously. Nothing is remembered that is not on disk, except open files; see [`crate::tree::inode`].
//!
//! ```text
//! opening   checks and prepares the directory at the start
//! brick     the store's state, and the table from a request to its function
//! changes   the steps that every change of contents or names takes
//! fops/     one file for each family of requests
//! quota/    the sizes of folders, and their limits
//! repair/   repairs what does not fit its checksums; the scrub
//! snapshots what the store does for a snapshot; `view` serves one
//! upkeep/   syncs, replay, free space, the landfill, the health check
//! ```
//!
//! Invariants:
//! * No symbolic link below the brick is ever followed, and no name has a slash: nothing outside the brick is reached.
//! * `.glusterfs` is never seen nor touched through a name.
//! * No inode's lock is held across an await: the only awaits are in this file, in `repair`, `snapshots` and `view`, and for rounds of `quota`.
//! * What was acknowledged after an fsync is on disk, or the fd says EIO from then on.
//!
//! It can fail with whatever the file system says: ENOSPC, EDQUOT, EIO and EROFS are answered as they are.

mod brick;
mod changes;
mod fops;
mod opening;
mod quota;
mod repair;
mod snapshots;
mod upkeep;
mod view;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use brick::StoreParts;
use mortar_api::quota::{FillingFolder, QuotaAnswer, QuotaQuestion};
use mortar_types::{Context, Dict, Errno, Failure, Fops, Gfid, Outcome, Reply, Request, keys};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedRwLockReadGuard, OwnedRwLockWriteGuard};
use upkeep::health::{self, HealthCheck};
use upkeep::landfill::{self, Janitor};

use crate::index::change_list::Expiry;
use crate::intents::Keeper;
use crate::tree::open_flags;

pub use crate::tree::modes::ModeRule;
pub use crate::tree::options::{HealthFailure, OnHealthFailure, OpenError, Reserve, StoreOptions, SumsOptions};
pub(crate) use fops::below::Whereabouts;
pub use opening::{initialise, needs_replay};
pub use repair::BrickDialer;
pub use view::ViewRights;

/// Reads and writes up to this size are done where the request came in: the page cache takes them faster than a thread could
/// be woken.
const INLINE_IO_BYTES: usize = 256 * 1024;

/// A brick's directory, served.
pub struct Store {
    brick: Arc<StoreParts>,
    name: String,
    /// See [`Self::commit_soon`].
    hurry: Notify,
    _intents: Option<Keeper>,
    _change_list: Option<Expiry>,
    /// Threads that end with the store. They are restarted when their options change.
    background: Mutex<Background>,
}

/// No change is made until this is dropped.
pub struct AtRest {
    _held: OwnedRwLockWriteGuard<()>,
}

struct Background {
    health: Option<HealthCheck>,
    janitor: Option<Janitor>,
}

impl Background {
    pub(crate) fn start(brick: &Arc<StoreParts>) -> Self {
        let options = brick.tree.settings.get();
        Self {
            health: health::start(brick.tree.root.clone(), &options),
            janitor: landfill::start(Arc::downgrade(&brick.landfill), options.landfill_purge_interval),
        }
    }
}

impl Store {
    /// Opens the directory: checks that it belongs to the volume, prepares `.glusterfs`, starts the health check and the
    /// landfill's janitor. Sets the process's umask to 0 and its limit of open files to the most it may have.
    pub fn open(options: StoreOptions) -> Result<Arc<Self>, OpenError> {
        let name = options.name.clone();
        let brick = Arc::new(StoreParts::open_brick(options)?);
        let (intents, change_list) = (brick.intents.tend(), brick.change_list.expire());
        let background = Mutex::new(Background::start(&brick));
        Ok(Arc::new(Self {
            brick,
            name,
            hurry: Notify::new(),
            _intents: intents,
            _change_list: change_list,
            background,
        }))
    }

    /// Takes changed options. Which directory it is, the watchlists of its index and the size of its caches stay.
    pub fn reconfigure(&self, options: StoreOptions) {
        let old = Arc::clone(&self.brick.tree.settings.get());
        let on_health_failure = old.on_health_failure.clone();
        let of_background = |options: &StoreOptions| {
            (options.health_check_interval, options.health_check_timeout, options.landfill_purge_interval)
        };
        let is_restarted = of_background(&old) != of_background(&options);
        self.brick.reconfigure(StoreOptions { root: old.root.clone(), on_health_failure, ..options });
        if is_restarted {
            *self.background.lock() = Background::start(&self.brick);
        }
    }

    /// Open fds, for the brick's figures.
    pub fn open_fds(&self) -> usize {
        self.brick.tree.fds.len()
    }

    /// Waits for the changes under way, holds new ones back until the result is dropped, and brings everything to the
    /// disk. Reads go on. Until the next change, GlusterFS can serve the brick, although it does not know of the intent
    /// log, and a start asks for no comparison of directories.
    ///
    /// # Errors
    /// What the file system says.
    pub async fn come_to_rest(&self) -> mortar_sys::Result<AtRest> {
        let (held, brick) = (Arc::clone(&self.brick.tree.barrier).write_owned().await, Arc::clone(&self.brick));
        let resting = tokio::task::spawn_blocking(move || {
            brick.change_list.forget_older_than(Duration::ZERO);
            brick.rest_sums();
            brick.intents.rest().map(|()| AtRest { _held: held })
        });
        resting.await.unwrap_or(Err(Errno::EIO))
    }

    /// Waits while the store is at rest. The store stays busy until the result is dropped.
    async fn pass_barrier(&self) -> OwnedRwLockReadGuard<()> {
        // To wait may yield even for a free lock, and would let a connection's next request overtake this one.
        match Arc::clone(&self.brick.tree.barrier).try_read_owned() {
            Ok(pass) => pass,
            Err(_) => Arc::clone(&self.brick.tree.barrier).read_owned().await,
        }
    }

    /// Entries of the index: inodes that wait for heal.
    pub fn pending_count(&self) -> u64 {
        self.brick.index.pending_count()
    }

    /// Answers the node's daemon.
    ///
    /// # Errors
    /// A sentence: quota is off, or the disk fails.
    pub async fn answer(&self, question: QuotaQuestion) -> Result<QuotaAnswer, String> {
        self.brick.quota.answer(question).await
    }

    /// Returns when mounts must forget what they have learned of the limits, because one has come near.
    pub async fn until_limits_change(&self) {
        self.brick.quota.until_recall().await;
    }

    /// Whether the request moves a directory under a limit that is not above it now.
    pub(crate) fn enters_limit(&self, request: &mortar_types::fop::Rename) -> bool {
        self.brick.quota.enters_limit(request)
    }

    pub(crate) fn filling_folders(&self) -> Vec<FillingFolder> {
        self.brick.quota.filling()
    }

    /// Whether an inode lies below the directory `folder`.
    pub(crate) fn locate(&self, folder: Gfid, gfid: Gfid) -> Whereabouts {
        fops::below::whereabouts(&self.brick.tree, &self.brick.index, folder, gfid)
    }
}

/// A store that can keep removed files for clients that may still open them.
#[async_trait]
pub trait HoldsFiles: Send + Sync {
    /// Keeps the files for this long, even if they lose their last name and are not open.
    async fn hold(&self, files: &[Gfid], time: Duration);
}

#[async_trait]
impl HoldsFiles for Store {
    async fn hold(&self, files: &[Gfid], time: Duration) {
        let _pass = self.pass_barrier().await;
        upkeep::hold::hold_all(&self.brick.tree, files, time);
    }
}

#[async_trait]
impl Fops for Store {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let admitted = self.brick.quota.admit(ctx, &request).await?;
        let mut outcome = match self.brick.tree.sums.is_on() {
            true => Box::pin(self.brick.perform_repairing(request, |request| self.perform(ctx, request))).await,
            false => self.perform(ctx, request).await,
        };
        if let Some(admitted) = admitted {
            admitted.end(&mut outcome);
        }
        if outcome.as_ref().is_err_and(may_be_of_the_disk) {
            let checked = self.background.lock().health.as_ref().map(HealthCheck::ask);
            if let Some(checked) = checked {
                checked.await;
            }
        }
        outcome
    }

    fn name(&self) -> &str {
        &self.name
    }
}

/// Whether a failure may be that of a disk. A stale layout of the parent is refused with EIO too, and damage is reported apart.
pub(crate) fn may_be_of_the_disk(failure: &Failure) -> bool {
    let is_explained = |xdata: &Dict| xdata.contains(keys::PREOP_CHECK_FAILED) || xdata.contains(keys::DAMAGED);
    failure.errno == Errno::EIO && !failure.xdata.as_ref().is_some_and(is_explained)
}

impl Store {
    async fn perform(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        if let Request::Read(read) = &request
            && read.size as usize <= INLINE_IO_BYTES
            && let Some(reply) = self.brick.data().read_cached(read)?
        {
            self.brick.data().touch_read(ctx, read, &reply.stat);
            return Ok(reply.into());
        }
        // The last close of a removed file frees it, and a sync may go to the intent log.
        let is_change = request.effect().is_change() || matches!(request, Request::Release(_) | Request::Fsync(_));
        let pass = if is_change { Some(self.pass_barrier().await) } else { None };
        if matches!(&request, Request::Rmdir(rmdir) if rmdir.flags & fops::remove::FLAG_TREE != 0) {
            let reply = self.brick.perform(ctx, request)?;
            drop(pass);
            let emptied = self.background.lock().janitor.as_ref().map(Janitor::hurry);
            if let Some(emptied) = emptied {
                emptied.await;
            }
            return Ok(reply);
        }
        if !self.may_block(&request) {
            return self.brick.perform(ctx, request);
        }
        let (brick, ctx) = (self.brick.clone(), ctx.clone());
        match tokio::task::spawn_blocking(move || (brick.perform(&ctx, request), pass).0).await {
            Ok(outcome) => outcome,
            Err(error) => {
                tracing::error!(%error, "a fop has panicked");
                Err(Errno::EIO.into())
            }
        }
    }

    /// Whether a fop may wait long for the disk. Then it gets a thread of its own, so that neither its connection's other
    /// requests nor those of other connections wait with it.
    fn may_block(&self, request: &Request) -> bool {
        match request {
            // Small reads from the page cache were answered in `call` already.
            Request::Read(_)
            | Request::Fsync(_)
            | Request::Fsyncdir(_)
            | Request::Fallocate(_)
            | Request::Discard(_)
            | Request::Zerofill(_)
            | Request::Rchecksum(_)
            | Request::CopyFileRange(_)
            | Request::Truncate(_)
            | Request::Ftruncate(_) => true,
            Request::Open(open) => {
                let may_copy = || self.brick.tree.saver().may_copy(open.gfid, &(0..u64::MAX));
                open.flags & open_flags::O_TRUNC != 0
                    && (self.brick.intents.holds(open.gfid) || may_copy() || self.brick.tree.sums.is_on())
            }
            Request::Write(write) => {
                write.data.len() > INLINE_IO_BYTES
                    || self.brick.syncing().must_sync_before(write.gfid, write.offset)
                    || self
                        .brick
                        .tree
                        .saver()
                        .may_copy(write.gfid, &(write.offset..write.offset.saturating_add(write.data.len() as u64)))
                    || fops::data::sync_after(write).is_some()
                    || write.flags & open_flags::O_DSYNC != 0
                    || self.brick.tree.fds.is_synced(write.fd)
                    || self.brick.tree.sums.is_on()
                        && (self.brick.tree.files().file(write.gfid, write.fd))
                            .is_ok_and(|open| self.brick.tree.sums.may_wait(open.summed(), write.offset))
            }
            Request::Seek(_) => self.brick.tree.file_system.waits_for_pool,
            Request::Put(put) => put.data.len() > INLINE_IO_BYTES,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use mortar_types::Along;

    use mortar_types::fop::{Create, Fsync, Rmdir, Unlink, Write};
    use mortar_types::keys::{GFID_REQ, XATTROP_ENTRY_CREATE};
    use mortar_types::{Fd, Value};

    use super::*;
    use crate::tree::fds::VirtualDir;

    #[test]
    fn after_a_failed_fsync_an_fd_says_eio_until_the_file_is_opened_again() {
        let path = std::env::temp_dir().join(format!("mortar-store-latch-{}", std::process::id()));
        std::fs::create_dir_all(&path).expect("the temporary directory is writable");
        if initialise(&path, Gfid::TRASH).is_err() {
            mortar_testkit::needs::skip("no trusted xattrs here");
            return;
        }
        let brick = StoreParts::open_brick(StoreOptions::new(&path, Gfid::TRASH)).expect("it opens");
        let (ctx, gfid) = (Context::default(), Gfid::random());
        let create = Create {
            parent: Gfid::ROOT,
            flags: 0o302,
            mode: 0o644,
            umask: 0,
            name: "f".into(),
            along: Along::NOTHING,
            xdata: Some(Dict::new().with(GFID_REQ, Value::Gfid(gfid))),
        };
        let fd = brick.new_files().create(&ctx, create).expect("it is new").fd;
        let write = |fd| {
            let request = Write::new(gfid, fd, 0, "x");
            brick.data().write(&ctx, &request).map(drop).map_err(|failure| failure.errno)
        };
        let fsync = |fd| {
            let request = Fsync { gfid, fd, datasync: 0, xdata: None };
            brick.data().fsync(&ctx, &request).map(drop).map_err(|failure| failure.errno)
        };
        assert_eq!((write(fd), fsync(fd)), (Ok(()), Ok(())));
        // What sync_file does when the kernel says that data was lost.
        brick.tree.inodes.get(gfid).latch_failure();
        assert_eq!((write(fd), fsync(fd)), (Err(Errno::EIO), Err(Errno::EIO)));
        let open = mortar_types::fop::Open { gfid, flags: 2, xdata: None };
        let again = brick.data().open(&ctx, &open).expect("it opens").fd;
        assert_eq!((write(again), fsync(again), write(fd)), (Ok(()), Ok(()), Err(Errno::EIO)));
        assert_eq!(write(Fd::ANONYMOUS), Ok(()));
        let _ = std::fs::remove_dir_all(path);
    }

    /// An xattrop relies on the entries that it has found or made for as long as it holds the inode's lock.
    #[test]
    fn an_entry_of_the_index_stays_while_its_inode_is_locked() {
        let dir = tempfile::tempdir().expect("the temporary directory is writable");
        if initialise(dir.path(), Gfid::TRASH).is_err() {
            mortar_testkit::needs::skip("no trusted xattrs here");
            return;
        }
        let brick = StoreParts::open_brick(StoreOptions::new(dir.path(), Gfid::TRASH)).expect("it opens");
        let inode = brick.tree.inodes.get(Gfid::random());
        let mark = || Value::ptr(vec![1; 12]);
        let marks = Dict::new().with("trusted.afr.vol-client-1", mark()).with("trusted.afr.dirty", mark());
        let xdata = Dict::new().with(XATTROP_ENTRY_CREATE, Value::str("a"));
        brick.index.before(&inode, &marks, Some(&xdata)).expect("it is entered");
        let name = bytes::Bytes::from(inode.gfid.to_string());
        for folder in [VirtualDir::Pending, VirtualDir::Dirty, VirtualDir::EntryChanges] {
            let parent = brick.index.gfid_of(folder);
            let removal: Request = match folder {
                VirtualDir::EntryChanges => Rmdir { parent, flags: 0, name: name.clone(), xdata: None }.into(),
                _ => Unlink { parent, name: name.clone(), flags: 0, xdata: None }.into(),
            };
            std::thread::scope(|scope| {
                let (serial, users) = (inode.serialise(), Arc::strong_count(&inode));
                let removing = scope.spawn(|| brick.perform(&Context::default(), removal).is_ok());
                // The removal gets the inode from the table before it can wait for the lock.
                while Arc::strong_count(&inode) == users && !removing.is_finished() {
                    std::thread::yield_now();
                }
                assert!(brick.index.lookup(folder, &name).is_ok(), "it is removed without the lock");
                drop(serial);
                assert!(removing.join().expect("it does not panic"));
            });
            assert!(brick.index.lookup(folder, &name).is_err());
        }
        assert_eq!(brick.index.pending_count(), 0);
    }
}
