//! Repairs contents that do not fit their [sums](crate::tree::sums), with bytes of the other bricks of the replica set.
//!
//! A repair needs no lock of the set and leaves no mark, because it writes only bytes that fit this brick's own sums (ADR 35).
//!
//! ```text
//! copies   reads from the other bricks
//! record   what is remembered of scrubs and damage
//! saved    repairs what only snapshots have
//! scrub    reads the whole brick, and tries failed repairs again
//! ```

mod copies;
mod record;
mod saved;
mod scrub;

use std::ops::Range;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mortar_api::bitrot::{DamageSummary, ScrubReport};
use mortar_logic::snapshot::diff::escaped;
use mortar_sys::at::OpenFlags;
use mortar_sys::brick_file::backend_iatt;
use mortar_sys::clock::now_ms;
use mortar_sys::{Loc, Result, file};
use mortar_types::fop::{Rchecksum, Read, ReadReply};
use mortar_types::keys::{DAMAGED, UNCHECKED, XATTR_AFR_DIRTY};
use mortar_types::{Dict, Errno, Failure, Gfid, Outcome, Reply, Request, Value};
use parking_lot::Mutex;
use tokio::sync::Notify;

use copies::OtherCopies;
use record::ScrubRecord;

use super::Store;
use super::brick::StoreParts;
use crate::tree::open_files::open_place;
use crate::tree::resolve::is_regular;
use crate::tree::sums::{BLOCK_BYTES, Damage, OtherCopy, ROW_BYTES, ReadFrom, SummedFile, parts};

pub use copies::BrickDialer;

pub(super) struct Repairs {
    copies: OtherCopies,
    record: Mutex<ScrubRecord>,
    /// Wakes the scrub.
    pub(super) wake: Notify,
    /// Counts requests for contents, to which the scrub yields.
    requests: AtomicU64,
}

impl Repairs {
    pub(super) fn new(root: &Path) -> Self {
        let (copies, wake, requests) = Default::default();
        Self { copies, record: Mutex::new(ScrubRecord::load(root)), wake, requests }
    }
}

/// A file that is open for a repair.
struct RepairedFile {
    gfid: Gfid,
    fd: OwnedFd,
}

impl RepairedFile {
    fn file(&self) -> SummedFile<'_> {
        SummedFile { gfid: self.gfid, fd: self.fd.as_fd() }
    }
}

fn span(offset: u64, size: impl Into<u64>) -> Range<u64> {
    offset..offset.saturating_add(size.into())
}

/// The contents that a request sends to its client.
fn read_range(request: &Request) -> Option<(Gfid, Range<u64>)> {
    match *request {
        Request::Read(Read { gfid, offset, size, .. })
        | Request::Rchecksum(Rchecksum { gfid, offset, len: size, .. }) => Some((gfid, span(offset, size))),
        _ => None,
    }
}

fn damaged() -> Failure {
    Failure { errno: Errno::EIO, xdata: Some(Dict::new().with(DAMAGED, Value::Int(1))) }
}

impl Store {
    pub fn reach_other_bricks_by(&self, dialer: Arc<dyn BrickDialer>) {
        self.brick.repairs.copies.dialer.get_or_init(|| dialer);
    }

    /// `starts`: a scrub begins, unless one runs. `None` if the brick keeps no sums.
    pub fn scrub_report(&self, starts: bool) -> Option<ScrubReport> {
        let mut record = self.brick.tree.sums.is_on().then(|| self.brick.repairs.record.lock())?;
        if starts {
            record.start();
            self.brick.repairs.wake.notify_one();
        }
        Some(record.report())
    }

    pub(crate) fn damage(&self) -> Option<DamageSummary> {
        self.brick.tree.sums.is_on().then(|| self.brick.repairs.record.lock().summary())
    }

    /// Answers another brick that repairs its copy ([`UNCHECKED`]).
    ///
    /// # Errors
    /// What the file system says.
    pub async fn read_unchecked(&self, Read { gfid, offset, size, .. }: Read) -> Outcome<ReadReply> {
        let reading = self.brick.blocking(move |brick| {
            let opened = brick.open_regular(gfid, OpenFlags::RDONLY)?.ok_or(Errno::ENOENT)?;
            let data = file::read_at(opened.fd.as_fd(), offset, u64::from(size).min(ROW_BYTES) as usize)?;
            let is_vouched = brick.tree.sums.vouch(opened.file(), offset, &data) == Some(true);
            let stat = backend_iatt(gfid, &Loc::Fd(opened.fd.as_fd()).stat()?);
            let (eof, xdata) = (data.len() < size as usize, Dict::new().with(UNCHECKED, Value::Int(is_vouched.into())));
            Ok(ReadReply { stat, data: data.into(), eof, xdata: Some(xdata) })
        });
        Ok(reading.await?)
    }
}

impl StoreParts {
    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let brick = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&brick)).await.unwrap_or(Err(Errno::EIO))
    }

    /// Performs a request. What it reads is repaired if that fails, and what it copies is repaired before.
    pub(super) async fn perform_repairing<F: Future<Output = Outcome<Reply>>>(
        self: &Arc<Self>,
        request: Request,
        perform: impl Fn(Request) -> F,
    ) -> Outcome<Reply> {
        if matches!(request, Request::Read(_) | Request::Write(_) | Request::Put(_)) {
            self.repairs.requests.fetch_add(1, Ordering::Relaxed);
        }
        if let Request::CopyFileRange(copy) = &request {
            Box::pin(self.repair(copy.gfid_in, span(copy.offset_in, copy.size), ReadFrom::Cache)).await?;
        }
        let Some((gfid, range)) = read_range(&request) else { return perform(request).await };
        match perform(request.clone()).await {
            Err(failure) if failure.errno == Errno::EIO => Box::pin(self.repair(gfid, range, ReadFrom::Cache)).await?,
            outcome => return outcome,
        }
        perform(request).await
    }

    /// `None` if the brick has no such regular file.
    fn open_regular(&self, gfid: Gfid, flags: OpenFlags) -> Result<Option<Arc<RepairedFile>>> {
        let opened = self
            .tree
            .find_with_stat(gfid)
            .and_then(|(node, stat)| stat.filter(is_regular).map(|_| open_place(&node, flags)).transpose());
        match opened {
            Err(Errno::ENOENT | Errno::ESTALE) => Ok(None),
            opened => Ok(opened?.map(|fd| Arc::new(RepairedFile { gfid, fd }))),
        }
    }

    /// Succeeds if the range has no damage afterwards.
    async fn repair(self: &Arc<Self>, gfid: Gfid, range: Range<u64>, from: ReadFrom) -> Outcome<()> {
        let opening = self.blocking(move |brick| {
            let flags = if from == ReadFrom::Disk { OpenFlags::DIRECT } else { OpenFlags::RDONLY };
            let Some(opened) =
                brick.open_regular(gfid, flags).or_else(|_| brick.open_regular(gfid, OpenFlags::RDONLY))?
            else {
                return Ok(None);
            };
            Ok(Some((brick.tree.sums.coverage(opened.file())?, opened)))
        });
        let (until, opened) = match opening.await? {
            Some((covered, opened)) if covered.until > 0 || covered.has_wrong_size => (covered.until.max(1), opened),
            _ => {
                self.repairs.record.lock().damaged.note(gfid, Default::default(), 0..u64::MAX, Vec::new());
                return Ok(());
            }
        };
        // Beyond the sums only the size can be wrong, which a look at any block shows.
        let (start, mut is_whole) = (range.start.min(until - 1), true);
        let blocks = start - start % BLOCK_BYTES..range.end.clamp(start + 1, until).next_multiple_of(BLOCK_BYTES);
        for (_, part) in parts(blocks, ROW_BYTES) {
            let (looked_at, seen) = (Arc::clone(&opened), part.clone());
            let found = self.blocking(move |brick| brick.tree.sums.find_damage(looked_at.file(), &seen, from)).await?;
            let left = if found.is_none() { found } else { self.mend(gfid, &part, found).await };
            is_whole &= left.is_none();
            let is_known = self.repairs.record.lock().damaged.name_of(gfid).is_some();
            if !left.is_none() || is_known {
                let path = self.path_of(gfid).await;
                if !is_known {
                    tracing::error!(%gfid, path, ?left, "a file does not fit its checksums, and no other copy does");
                }
                let damaged = &mut self.repairs.record.lock().damaged;
                damaged.note(gfid, (path.clone(), None), until..u64::MAX, Vec::new());
                damaged.note(gfid, (path, None), part, left.blocks.into_iter().chain(left.end).collect());
            }
        }
        if is_whole { Ok(()) } else { Err(damaged()) }
    }

    /// Tries the brick's own page cache, and then the other bricks. Returns the damage that is left.
    async fn mend(self: &Arc<Self>, gfid: Gfid, part: &Range<u64>, found: Damage) -> Damage {
        let (settings, mut others) = (Arc::clone(&self.tree.settings.get()), Vec::new());
        let ids = settings.sums.iter().flat_map(|sums| &sums.other_copies);
        let wanted = found.blocks.first().zip(found.blocks.last()).map(|(first, last)| first.start..last.end);
        let wanted = wanted.unwrap_or(part.start..part.start + 1);
        let offset = wanted.start;
        let size = (wanted.end - offset) as usize;
        let own = self.mend_step(gfid, found.clone(), move |brick, file, left| {
            let bytes = file::read_at(file.fd, offset, size)?.into();
            brick.tree.sums.mend(file, left, &OtherCopy { offset, bytes, size: None, is_vouched: false })
        });
        let mut left = own.await;
        for id in ids.clone() {
            if left.is_none() {
                break;
            }
            match self.repairs.copies.read((id, None), gfid, &wanted).await {
                Ok(other) => {
                    others.push(other.clone());
                    left = self
                        .mend_step(gfid, left, move |brick, file, left| brick.tree.sums.mend(file, left, &other))
                        .await;
                }
                Err(errno) => tracing::debug!(%gfid, %errno, id, "another copy cannot be read"),
            }
        }
        if !left.is_none() && others.len() == ids.count() {
            let outvoting = self.mend_step(gfid, left, move |brick, file, left| {
                // A copy that lacks a write agrees with a disk that has lost it.
                let accuses = brick.marks(gfid)?.iter().any(|(key, _)| key != XATTR_AFR_DIRTY);
                if accuses { Ok(left.clone()) } else { brick.tree.sums.outvote(file, left, &others) }
            });
            left = outvoting.await;
        }
        let count = |damage: &Damage| (damage.blocks.len() + damage.end.iter().len()) as u64;
        if let blocks @ 1.. = count(&found).saturating_sub(count(&left)) {
            self.repairs.record.lock().note_repair(blocks, now_ms());
            let path = self.path_of(gfid).await;
            tracing::warn!(%gfid, path, offset, blocks, "blocks did not fit their checksums, and are repaired");
        }
        left
    }

    /// Runs a step that may write to the file, and syncs that. Returns the damage that is left.
    async fn mend_step(
        self: &Arc<Self>,
        gfid: Gfid,
        damage: Damage,
        step: impl FnOnce(&Self, SummedFile<'_>, &Damage) -> Result<Damage> + Send + 'static,
    ) -> Damage {
        let (pass, before) = (Arc::clone(&self.tree.barrier).read_owned().await, damage.clone());
        let stepping = self.blocking(move |brick| {
            let Some(opened) = brick.open_regular(gfid, OpenFlags::RDWR)? else { return Ok(Damage::default()) };
            let left = step(brick, opened.file(), &before)?;
            drop(pass);
            if left == before { Ok(left) } else { file::fdatasync(opened.fd.as_fd()).map(|()| left) }
        });
        stepping
            .await
            .inspect_err(|errno| tracing::debug!(%gfid, %errno, "a step of a repair has failed"))
            .unwrap_or(damage)
    }

    async fn path_of(self: &Arc<Self>, gfid: Gfid) -> String {
        let paths = self.blocking(move |brick| brick.tree.notes().paths_of(gfid, brick.tree.find(gfid)?.loc())).await;
        paths.ok().and_then(|paths| Some(escaped(paths.first()?))).unwrap_or_default()
    }
}
