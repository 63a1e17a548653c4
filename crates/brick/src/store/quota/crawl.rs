//! The thread that counts what a brick holds: when quota begins, at each start, and after a doubt.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mortar_logic::quota::{Entry, NameKey};
use mortar_sys::{Loc, Result, at, dirents};
use mortar_types::{EntryName, Gfid};
use rustix::fs::Stat;

use super::Meter;
use super::counting::entry;
use crate::tree::resolve::{self, Parent, gfid_of, is_dir};

/// After a whole count the next waits this long, and this many times as long as the last took.
const REST: Duration = Duration::from_secs(1);
const REST_TIMES: u32 = 9;

/// A directory cannot be opened by its handle while it, or one above it, is renamed.
const OPEN_TRIES: u32 = 5;
const OPEN_AGAIN: Duration = Duration::from_millis(5);

pub(super) fn start(meter: Arc<Meter>) {
    if let Err(error) = std::thread::Builder::new().name("quota".to_owned()).spawn(move || meter.crawl()) {
        tracing::error!(%error, "cannot count the brick's files, so it enforces no limit; start the brick again");
    }
}

impl Meter {
    fn crawl(&self) {
        {
            let _no_change = self.tree.barrier.blocking_write();
            self.is_recording.store(true, Ordering::Release);
        }
        let (mut whole_since, mut rest_until) = (Some(Instant::now()), Instant::now());
        let mut accounts = self.accounts.lock();
        while !self.has_ended.load(Ordering::Relaxed) {
            if let Some(directory) = accounts.ledger.begin_listing() {
                parking_lot::MutexGuard::unlocked(&mut accounts, || self.list(directory));
                accounts.ledger.end_listing(directory);
            } else if let Some(since) = whole_since.take() {
                rest_until = Instant::now() + REST.max(since.elapsed() * REST_TIMES);
                tracing::info!(took = ?since.elapsed(), "the brick's files are counted");
                self.recall.notify_one();
            } else if !accounts.ledger.is_in_doubt() {
                self.work.wait(&mut accounts);
            } else if Instant::now() < rest_until {
                self.work.wait_until(&mut accounts, rest_until);
            } else {
                accounts.ledger.count_again();
                whole_since = Some(Instant::now());
            }
        }
    }

    fn list(&self, directory: Gfid) {
        for _ in 0..OPEN_TRIES {
            let Err(errno) = self.try_to_list(directory) else { return };
            std::thread::sleep(OPEN_AGAIN);
            if self.accounts.lock().ledger.total(directory).is_none() {
                return;
            }
            tracing::debug!(%directory, %errno, "cannot list a directory to count it");
        }
        tracing::warn!(%directory, "a directory cannot be listed, and counts as empty");
    }

    fn try_to_list(&self, directory: Gfid) -> Result<()> {
        let parent = self.tree.parent(directory)?;
        // The shared descriptor has a position of its own.
        for name in dirents::names(at::open_dir(parent.fd.as_fd(), b".")?.as_fd())? {
            if self.has_ended.load(Ordering::Relaxed) {
                break;
            }
            let Ok(name) = resolve::entry_name(directory, name.into()) else { continue };
            if let Some(entry) = self.look(&parent, &name) {
                self.accounts.lock().ledger.see((directory, NameKey::of(name.as_bytes())), entry);
            }
        }
        Ok(())
    }

    fn look(&self, parent: &Parent, name: &EntryName) -> Option<Entry> {
        let stat = parent.at(name).stat().ok()?;
        if is_dir(&stat) {
            return self.subdirectory(parent, name);
        }
        if self.unnoted.lock().contains(&stat.st_ino) {
            self.note(parent, name, &stat);
        }
        Some(entry(parent.at(name), &stat))
    }

    /// `None` for the double of a directory that a heal has made elsewhere. Repairs a handle that a crash has left behind.
    fn subdirectory(&self, parent: &Parent, name: &EntryName) -> Option<Entry> {
        let _entries = parent.inode.read_entries();
        let stat = parent.at(name).stat().ok()?;
        let inode = self.tree.handles().identify(parent, name, &stat, None).ok()?;
        let living = self.tree.open_dir(inode.gfid).and_then(|fd| Loc::Fd(fd.as_fd()).stat());
        let is_double = living.is_ok_and(|living| living.st_ino != stat.st_ino);
        (!is_double).then(|| entry(parent.at(name), &stat))
    }

    /// Tells a file of a name that its notes lacked.
    fn note(&self, parent: &Parent, name: &EntryName, stat: &Stat) {
        let _entries = parent.inode.read_entries();
        let (loc, place) = (parent.at(name), (parent.gfid(), NameKey::of(name.as_bytes())));
        let Some(inode) = gfid_of(loc).ok().flatten().map(|gfid| self.tree.inodes.get(gfid)) else { return };
        let mut file = self.file(&inode);
        if file.number == Some(stat.st_ino) && !file.names.contains(&place) {
            self.tree.notes().add(&inode, loc, parent.gfid(), name);
            file.names.push(place);
            file.unknown_names = file.unknown_names.saturating_sub(1);
        }
        if file.unknown_names == 0 {
            self.unnoted.lock().remove(&stat.st_ino);
        }
    }
}
