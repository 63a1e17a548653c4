//! Detects a *walk*, in which the files of a directory are looked up one after another, and answers the later lookups
//! from a prefetched listing.
//!
//! A lookup costs a round trip to every replica, an entry of a listing a fraction of that. So when several lookups miss
//! in one directory, portions of its listing are fetched in the background, at most a few entries for each lookup that
//! was made. Lookups are answered from them with what remains of the attribute timeout, counted from when the portion
//! was requested. Each entry is used once; a second lookup of the name (after ESTALE, say) goes to the volume. Entries
//! that this mount or another client has changed since are not used (see [`mortar_logic::changes`]). Nor are
//! directories, whose lookup does more than return attributes.
//!
//! ```text
//!   Idle --lookups--> Fetching --portion--> Idle ... --end--> Listed --timeout--> Idle
//!                                              \--few answers come of it--> Useless
//! ```
//!
//! A useless walk starts again with the stretch that the application has listed, if there is one ([`listed`]). A
//! stretch that has answered many lookups is fetched again when its entries expire.

mod listed;
mod pace;
mod table;

use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use mortar_logic::changes::Changes;
use mortar_types::fop::{Opendir, Readdirp, Releasedir};
use mortar_types::{Context, Dict, Fd, Gfid, Iatt, Value, keys};

pub(super) use self::listed::Stretch;
use self::pace::PACE;
use self::table::{ListingPosition, NextFetch, PortionRequest, Walks};
use super::timeouts::{Timeouts, Trust};
use super::volume::Volume;

/// Wire bytes requested for one portion.
const PORTION_BYTES: u32 = 48 * 1024;
/// Wire bytes requested for one portion that includes the contents of small files.
const CONTENTS_BYTES: u32 = 256 * 1024;

/// Prefetches listings, and answers lookups from them.
pub(super) struct Walker {
    volume: Volume,
    trust: Trust,
    changes: Arc<Changes>,
    walks: Walks,
}

impl Walker {
    /// `changes`: the recent changes that prefetched entries are checked against.
    pub(super) fn new(volume: Volume, trust: Trust, changes: Arc<Changes>) -> Arc<Self> {
        Arc::new(Self { volume, trust, changes, walks: Walks::default() })
    }

    /// The prefetched attributes for a name and what remains of their timeouts; `None` if there is no fresh entry.
    pub(super) fn find(self: &Arc<Self>, ctx: &Context, dir: Gfid, name: &Bytes) -> Option<(Iatt, Timeouts)> {
        let timeouts = self.trust.now();
        let (found, wanted) = self.walks.find(dir, name, Instant::now(), timeouts.both())?;
        if let Some(wanted) = wanted {
            self.fetch_in_background(ctx, dir, wanted);
        }
        Some((found.stat, timeouts.after(found.age)))
    }

    /// Records that the volume answered the lookup of a file in `dir`, and starts a prefetch if one is due.
    pub(super) fn walk_on(self: &Arc<Self>, ctx: &Context, dir: Gfid) {
        let believed_for = self.trust.now().both();
        if believed_for.is_zero() {
            return;
        }
        let wanted = self.walks.missed(dir, Instant::now(), believed_for);
        for (ended, fd) in self.walks.take_unneeded() {
            let walker = Arc::clone(self);
            self.volume.background.spawn(async move { walker.close(ended, fd).await });
        }
        if self.walks.needs_sweeper() {
            // Not a background task of the volume: the unmount closes all that is open, and need not wait for it.
            tokio::spawn(sweep(Arc::downgrade(self)));
        }
        if let Some(wanted) = wanted {
            self.fetch_in_background(ctx, dir, wanted);
        }
    }

    /// Records that an application got these entries of `dir` without attributes.
    pub(super) fn note_listed(&self, dir: Gfid, page: Stretch) {
        self.walks.listed(dir, page, Instant::now());
    }

    /// Records that a file was opened for reading, so that prefetches in its directory include contents. `dir` returns
    /// that directory.
    pub(super) fn note_opened(&self, dir: impl FnOnce() -> Option<Gfid>) {
        if self.walks.is_empty() {
            return;
        }
        if let Some(dir) = dir() {
            self.walks.opened(dir);
        }
    }

    fn fetch_in_background(self: &Arc<Self>, ctx: &Context, dir: Gfid, wanted: NextFetch) {
        let (walker, ctx) = (Arc::clone(self), ctx.clone());
        self.volume.background.spawn(async move { walker.fetch(&ctx, dir, wanted).await });
    }

    async fn fetch(&self, ctx: &Context, dir: Gfid, wanted: NextFetch) {
        let (call, begun) = (self.volume.asked_by(ctx), Instant::now());
        let place = match wanted.place {
            Some(place) => place,
            None => match call.ask(Opendir { gfid: dir, xdata: None }).await {
                Ok(reply) => ListingPosition { fd: reply.fd, offset: wanted.from, begun },
                Err(_) => return self.walks.failed(dir, Instant::now()),
            },
        };
        let asked = PortionRequest { at: Instant::now(), watch: self.changes.watch() };
        let (size, xdata) = match wanted.contents {
            // The layer below that caches contents fills in the size limit.
            true => (CONTENTS_BYTES, Some(Dict::new().with(keys::CONTENT, Value::Uint(0)))),
            false => (PORTION_BYTES, None),
        };
        let request = Readdirp { gfid: dir, fd: place.fd, offset: place.offset, size, xdata };
        let unneeded = match call.ask(request).await {
            Ok(reply) => {
                let next = reply.entries.last().map(|last| last.entry.offset).filter(|_| !reply.eof);
                self.walks.fetched(dir, asked, reply.entries, place, next)
            }
            Err(_) => {
                self.walks.failed(dir, Instant::now());
                Some(place.fd)
            }
        };
        if let Some(fd) = unneeded {
            self.close(dir, fd).await;
        }
    }

    async fn close(&self, gfid: Gfid, fd: Fd) {
        // No caller waits for the result, and a brick that is gone has already closed the directory.
        let _ = self.volume.asked_by(&Context::default()).ask(Releasedir { gfid, fd, xdata: None }).await;
    }
}

/// Periodically drops expired entries and walks. Ends when no walk is left.
async fn sweep(walker: Weak<Walker>) {
    while let Some(walker) = walker.upgrade() {
        let (closed, more) = walker.walks.sweep(Instant::now(), walker.trust.now().both());
        for (dir, fd) in closed {
            walker.close(dir, fd).await;
        }
        let rest = walker.trust.now().both().max(PACE);
        drop(walker);
        if !more {
            return;
        }
        tokio::time::sleep(rest).await;
    }
}
