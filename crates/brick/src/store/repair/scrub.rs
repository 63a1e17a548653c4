//! The scrub: compares every file on the disk with its sums, and makes the sums that are missing.

use std::ops::Range;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mortar_api::bitrot::{ScrubPass, ScrubSettings, ScrubThrottle};
use mortar_sys::at::{self, OpenFlags};
use mortar_sys::clock::now_ms;
use mortar_sys::{Result, dirents, file};
use mortar_types::{Errno, Gfid};

use super::record::{ScrubPlace, ScrubRecord};
use crate::store::Store;
use crate::store::brick::StoreParts;
use crate::tree::handle_path::{HandlePath, parse_gfid};
use crate::tree::past::SavedFile;
use crate::tree::resolve::is_regular;
use crate::tree::sums::{ROW_BYTES, ReadFrom, SummedFile};

/// After a step of about this length the scrub may rest, pause or repair.
const STEP: Duration = Duration::from_millis(20);
const IDLE_LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often the record is saved, and a ledger that is missing is made.
const UPKEEP_EVERY: Duration = Duration::from_secs(5);
/// Damaged files are tried again after this time, and after this many times as long as the last try took.
const RETRY_EVERY: Duration = Duration::from_secs(5);
const RETRY_RESTS: u32 = 20;
/// The handles of a folder share the first two bytes of their gfids.
const IN_FOLDER_BITS: u32 = 112;

/// A pass between two steps.
struct ScrubWalk {
    pass: ScrubPass,
    place: ScrubPlace,
    /// The gfids from the place on that are in its folder, or have saved files, the last first. `None`: it is not listed yet.
    listed: Option<Vec<u128>>,
    has_ended: bool,
}

/// How many times as long as a step the scrub rests, if clients have used the brick during it.
const fn rests(throttle: ScrubThrottle) -> u32 {
    match throttle {
        ScrubThrottle::Lazy => 15,
        ScrubThrottle::Normal => 2,
        ScrubThrottle::Aggressive => 0,
    }
}

impl Store {
    /// Never returns. Scrubs when that is due, and looks after the sums and the damaged files.
    pub async fn scrub(self: Arc<Self>) {
        tokio::join!(self.scrub_when_due(), self.keep_sums(), self.retry_damaged());
    }

    fn scrub_settings(&self) -> Option<ScrubSettings> {
        self.brick.tree.settings.get().sums.as_ref().map(|sums| sums.scrub)
    }

    async fn keep_sums(&self) {
        let (repairs, mut saved) = (&self.brick.repairs, None);
        loop {
            repairs.copies.hang_up_old();
            let record = repairs.record.lock().clone();
            let (is_saved, to_save) = (saved.as_ref() == Some(&record), record.clone());
            let keeping = self.brick.blocking(move |brick| {
                if brick.tree.settings.get().sums.is_some() && !brick.tree.sums.is_on() {
                    brick.follow_sums();
                }
                Ok(is_saved || to_save.save(&brick.tree.settings.get().root).is_ok())
            });
            saved = (keeping.await == Ok(true)).then_some(record);
            for _ in 0..UPKEEP_EVERY.as_secs() {
                if self.brick.tree.sums.should_store() {
                    self.hurry.notify_one();
                }
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }

    async fn retry_damaged(&self) {
        loop {
            let began = Instant::now();
            let damaged: Vec<_> = self.brick.repairs.record.lock().all_damaged().cloned().collect();
            for file in damaged {
                for range in file.ranges {
                    self.repair(Gfid(file.gfid.into_bytes()), range, file.snapshot.is_some()).await;
                }
            }
            tokio::time::sleep(RETRY_EVERY.max(began.elapsed().min(RETRY_EVERY) * RETRY_RESTS)).await;
        }
    }

    /// The record has the outcome.
    async fn repair(&self, gfid: Gfid, range: Range<u64>, is_saved: bool) {
        match is_saved {
            true => drop(self.brick.repair_saved(gfid, range, ReadFrom::Disk).await),
            false => drop(self.brick.repair(gfid, range, ReadFrom::Disk).await),
        }
    }

    async fn scrub_when_due(&self) {
        let (repairs, sums, mut walk) = (&self.brick.repairs, &self.brick.tree.sums, None::<ScrubWalk>);
        loop {
            let settings = self.scrub_settings().filter(|_| sums.is_on());
            let running = settings.and_then(|settings| {
                let mut record = repairs.record.lock();
                record.has_gaps |= sums.has_gaps.swap(false, Ordering::Relaxed);
                (!settings.is_paused).then(|| record.start_if_due(settings, now_ms()))?;
                record.running.map(|running| (settings.throttle, running))
            });
            // New sums wait in memory until there is a sync, and room for them.
            let Some((throttle, (pass, place))) = running.filter(|_| !sums.should_store()) else {
                drop(tokio::time::timeout(IDLE_LOOK_EVERY, repairs.wake.notified()).await);
                continue;
            };
            let listed = walk.take().filter(|walk| walk.place == place).and_then(|walk| walk.listed);
            let (began, requests) = (Instant::now(), repairs.requests.load(Ordering::Relaxed));
            let mut next = self.step(ScrubWalk { pass, place, listed, has_ended: false }).await;
            let is_used = || repairs.requests.load(Ordering::Relaxed) != requests;
            if is_used() {
                tokio::time::sleep(began.elapsed().min(STEP * 10) * rests(throttle)).await;
            }
            // The number of saved files is not known beforehand, so they take the last percent.
            let (start, span) = if next.place.saved.is_some() { (990_000, 10_000) } else { (0, 990_000) };
            next.pass.millionths = start + (((next.place.gfid >> 64) * span) >> 64) as u32;
            (next.pass.took_ms, next.pass.at_ms) = (pass.took_ms + began.elapsed().as_millis() as u64, now_ms());
            let mut record = repairs.record.lock();
            // Otherwise the admin has begun another pass meanwhile.
            if record.running == Some((pass, place)) {
                record.running = Some((next.pass, next.place));
                if next.has_ended {
                    tracing::info!(pass = ?next.pass, "the scrub has ended");
                    self.hurry.notify_one();
                    record.end(ScrubPass { millionths: 1_000_000, ..next.pass });
                }
                walk = Some(next);
            }
        }
    }

    async fn step(&self, mut walk: ScrubWalk) -> ScrubWalk {
        let (pass, place) = (walk.pass, walk.place);
        let stepping = self.brick.blocking(move |brick| Ok((walk.step(brick), walk)));
        let Ok((suspect, walk)) = stepping.await else {
            let mut walk = ScrubWalk {
                pass: ScrubPass { skipped: pass.skipped + 1, ..pass },
                place,
                listed: None,
                has_ended: false,
            };
            walk.go_to(place.gfid.checked_add(1));
            return walk;
        };
        if let Some((gfid, range)) = suspect {
            self.repair(gfid, range, walk.place.saved.is_some()).await;
        }
        walk
    }
}

impl StoreParts {
    /// Keeps sums, or discards them, as the options say.
    pub(in crate::store) fn follow_sums(&self) {
        if self.tree.settings.get().sums.is_some() {
            self.tree.sums.turn_on();
        }
        // The options may have changed meanwhile.
        if self.tree.settings.get().sums.is_none() {
            self.tree.sums.turn_off();
            *self.repairs.record.lock() = ScrubRecord::default();
        }
        self.repairs.wake.notify_one();
    }

    /// Stores the sums and the scrub's progress. No change is under way.
    pub(in crate::store) fn rest_sums(&self) {
        if self.tree.sums.is_on() {
            self.tree.sums.rest(|| self.syncing().sync_all_unasked());
            let mut record = self.repairs.record.lock().clone();
            record.has_gaps |= self.tree.sums.has_gaps.load(Ordering::Relaxed);
            // The scrub then repeats its last seconds.
            drop(record.save(&self.tree.settings.get().root));
        }
    }
}

impl ScrubWalk {
    /// Goes on for [`STEP`], or until a range seems damaged. The place is then behind that.
    fn step(&mut self, brick: &StoreParts) -> Option<(Gfid, Range<u64>)> {
        let until = Instant::now() + STEP;
        while !self.has_ended && Instant::now() < until {
            let next = if self.place.saved.is_some() { self.next_saved_file(brick) } else { self.next_file(brick) };
            let Some(gfid) = next else { continue };
            match self.scrub_file(brick, gfid, until) {
                Ok(Some(range)) => return Some((gfid, range)),
                Ok(None) => {}
                Err(errno) => {
                    if errno != Errno::ENOENT {
                        tracing::warn!(%gfid, %errno, "the scrub skips a file");
                        self.pass.skipped += 1;
                    }
                    self.leave_file();
                }
            }
        }
        None
    }

    fn leave_file(&mut self) {
        match self.place.saved {
            Some(saved) => self.place = ScrubPlace { offset: 0, saved: Some(saved.successor()), ..self.place },
            None => self.go_to(self.place.gfid.checked_add(1)),
        }
    }

    /// `None`: beyond the last gfid.
    fn go_to(&mut self, gfid: Option<u128>) {
        let (here, is_in_past) = (self.place.gfid, self.place.saved.is_some());
        self.listed
            .take_if(|_| !is_in_past && gfid.is_none_or(|next| next >> IN_FOLDER_BITS != here >> IN_FOLDER_BITS));
        let saved = (is_in_past || gfid.is_none()).then(SavedFile::default);
        (self.place, self.has_ended) =
            (ScrubPlace { gfid: gfid.unwrap_or(0), offset: 0, saved }, is_in_past && gfid.is_none());
    }

    /// Moves the place to the next saved file of its inode. `None` if it has moved to the next inode instead.
    fn next_saved_file(&mut self, brick: &StoreParts) -> Option<Gfid> {
        let (here, past) = (self.place, &brick.tree.past);
        let listed = self.listed.get_or_insert_with(|| {
            let gfids = past.gfids_with_saved_files().inspect_err(|_| self.pass.skipped += 1).unwrap_or_default();
            gfids.into_iter().rev().map(|gfid| u128::from_be_bytes(gfid.0)).collect()
        });
        while listed.pop_if(|gfid| *gfid < here.gfid).is_some() {}
        let (next, gfid) = (listed.last().copied(), Gfid(here.gfid.to_be_bytes()));
        if next != Some(here.gfid) {
            self.go_to(next);
            return None;
        }
        let files = past.saved_files(gfid).inspect_err(|_| self.pass.skipped += 1).unwrap_or_default();
        let saved = files.into_iter().map(Some).find(|saved| *saved >= here.saved).flatten();
        match saved {
            None => self.go_to(here.gfid.checked_add(1)),
            Some(_) => {
                self.place = ScrubPlace { offset: if saved == here.saved { here.offset } else { 0 }, saved, ..here }
            }
        }
        saved.map(|_| gfid)
    }

    /// Moves the place to the next handle in its folder. `None` if it has moved to the next folder instead.
    fn next_file(&mut self, brick: &StoreParts) -> Option<Gfid> {
        let here = self.place.gfid;
        let listed = self.listed.get_or_insert_with(|| {
            let handle = HandlePath::new(Gfid(here.to_be_bytes()));
            let names =
                at::open_dir(brick.tree.root_fd(), handle.second_level()).and_then(|it| dirents::names(it.as_fd()));
            self.pass.skipped += u64::from(names.as_ref().is_err_and(|errno| *errno != Errno::ENOENT));
            let gfids = names.into_iter().flatten().filter_map(|name| parse_gfid(&name));
            let mut gfids: Vec<u128> = gfids.map(|gfid| u128::from_be_bytes(gfid.0)).collect();
            gfids.retain(|gfid| gfid >> IN_FOLDER_BITS == here >> IN_FOLDER_BITS);
            gfids.sort_unstable_by(|one, other| other.cmp(one));
            gfids
        });
        while listed.pop_if(|gfid| *gfid < here).is_some() {}
        match listed.last().copied() {
            Some(next) => {
                self.place =
                    ScrubPlace { gfid: next, offset: if next == here { self.place.offset } else { 0 }, saved: None };
                Some(Gfid(next.to_be_bytes()))
            }
            None => {
                self.go_to((here | u128::MAX >> (128 - IN_FOLDER_BITS)).checked_add(1));
                None
            }
        }
    }

    /// Goes on with the file at the place. Returns a range that seems damaged.
    fn scrub_file(&mut self, brick: &StoreParts, gfid: Gfid, until: Instant) -> Result<Option<Range<u64>>> {
        let (sums, saved) = (&brick.tree.sums, self.place.saved);
        let open = |flags| open_file(brick, gfid, saved, flags);
        let direct = open(OpenFlags::DIRECT).or_else(|_| open(OpenFlags::RDONLY))?;
        let file = SummedFile { gfid, fd: direct.as_fd() };
        let mut covered = sums.coverage(file)?;
        if covered.has_wrong_size && covered.until == 0 && std::mem::replace(&mut self.place.offset, 1) == 0 {
            return Ok(Some(0..1));
        }
        while !self.pass.only_sums && self.place.offset < covered.until {
            let range = self.place.offset..covered.until.min((self.place.offset / ROW_BYTES + 1) * ROW_BYTES);
            (self.place.offset, self.pass.bytes) = (range.end, self.pass.bytes + range.end - range.start);
            if !sums.find_damage(file, &range, ReadFrom::Disk)?.is_none() {
                return Ok(Some(range));
            }
            if Instant::now() >= until {
                return Ok(None);
            }
        }
        // Only a whole scrub notes anew where each file ends, because that rewrites the ledger.
        while !covered.is_whole && (covered.until < covered.size || !self.pass.only_sums) {
            let (cached, inode, start) = (open(OpenFlags::RDONLY)?, brick.tree.inodes.get(gfid), covered.until);
            if file::seek_data(cached.as_fd(), start).is_ok_and(|data| data < start + ROW_BYTES) {
                // Writers of the file need not wait for the disk then.
                file::read_at(cached.as_fd(), start, (covered.size - start).min(ROW_BYTES) as usize)?;
            }
            let (_serial, _records) = (inode.serialise(), saved.map(|_| inode.past()));
            covered = sums.extend(SummedFile { gfid, fd: cached.as_fd() })?;
            (self.place.offset, self.pass.bytes) =
                (covered.until, self.pass.bytes + covered.until.saturating_sub(start));
            if !covered.is_whole && Instant::now() >= until {
                return Ok(None);
            }
        }
        self.pass.files += u64::from(saved.is_none());
        self.leave_file();
        Ok(None)
    }
}

/// ENOENT if it is no regular file.
fn open_file(brick: &StoreParts, gfid: Gfid, saved: Option<SavedFile>, flags: OpenFlags) -> Result<OwnedFd> {
    let (root, handle, flags) =
        (brick.tree.root_fd(), HandlePath::new(gfid), flags | OpenFlags::NOATIME | OpenFlags::NONBLOCK);
    match saved {
        Some(saved) => brick.tree.past.open_saved(gfid, saved, flags),
        None if is_regular(&at::stat(root, handle.as_bytes())?) => at::open(root, handle.as_bytes(), flags, 0),
        None => Err(Errno::ENOENT),
    }
}
