//! One directory: makes its subdirectories on all subvolumes, spans its layout over all of them, and moves its files to
//! where their names belong.
//!
//! The order matters: a layout that gave a subdirectory's name to a subvolume without that subdirectory would hide it.
//! The directory is settled last, when every lookup finds its file at the first subvolume that it asks, itself or as a
//! link file: from then on lookups ask no others.

use std::collections::{BTreeMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::join_all;
use mortar_api::rebalance::{Mode, SkipReason};
use mortar_logic::distribute::layout::Layout;
use mortar_logic::distribute::moves::{self, MoveDecision, Order, Skip};
use mortar_logic::distribute::space::{self, SpaceLimits, Usage};
use mortar_logic::rebalance::checkpoint::Directory;
use mortar_logic::rebalance::judge::{Judged, ListedKind, ListedName, judge};
use mortar_logic::rebalance::pending::{Ended, Visit};
use mortar_logic::rebalance::share;
use mortar_types::fop::Lookup;
use mortar_types::{Errno, FopKind, Fops as _, Gfid, Outcome, SubvolId, SubvolMap};
use mortar_volume::pace::Slot;
use tokio::task::JoinSet;

use super::crawl::Crawl;
use super::listing::{Entry, Listing};
use super::migrate::{Migration, migrate_file};
use super::owners::Share;
use super::{Error, File, Moved, Mover, Subvolume};

/// Subdirectories looked up at once.
const LOOKUPS_AT_ONCE: usize = 16;
/// More misplaced files than this are not compared with their link files: the directory is not settled.
const MISPLACED_MAX: usize = 1_000_000;

pub(super) async fn visit(crawl: &Arc<Crawl>, visit: &Visit) -> Result<Ended, Error> {
    let gfid = visit.directory.gfid().unwrap_or(Gfid::NULL);
    let directory = OneDirectory { crawl, visit, gfid };
    if !visit.directory.expanded {
        directory.expand().await?;
    }
    let layout = directory.lay_out().await?;
    if crawl.job.mode == Mode::FixLayout {
        return Ok(Ended::Done);
    }
    directory.spread(layout).await
}

struct OneDirectory<'a> {
    crawl: &'a Arc<Crawl>,
    visit: &'a Visit,
    gfid: Gfid,
}

/// The results of the moves of a directory's files.
#[derive(Default)]
struct MoveResults {
    /// Some file was not moved, and a retry may succeed soon.
    again: AtomicBool,
    /// Some file must leave a brick that is being removed, but an application has locked it.
    locked: AtomicBool,
}

/// The bricks whose listings are read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    /// The listing of each subvolume. A replica set reads it from one of its bricks.
    Subvolumes,
    /// The listing of every brick that is up. A mover that died may have removed a name from one and not from another,
    /// and neither accuses the other. Names that only some bricks have are looked up like all others, since a healer may
    /// have settled them.
    Bricks,
}

impl OneDirectory<'_> {
    fn path_of(&self, name: &[u8]) -> String {
        let (path, name) = (&self.visit.directory.path, String::from_utf8_lossy(name));
        if path == "/" { format!("/{name}") } else { format!("{path}/{name}") }
    }

    fn failed<T>(&self, kind: FopKind, outcome: Outcome<T>) -> Result<T, Error> {
        let subvolume = self.crawl.volume.layer.name().to_owned();
        outcome.map_err(|failure| Error::Fop { subvolume, kind, errno: failure.errno })
    }

    /// Makes sure that every subdirectory is on all subvolumes, and adds the subdirectories to the work.
    async fn expand(&self) -> Result<(), Error> {
        let mut names = self.subdirectories().await?;
        // Each node starts at another name, so that one node makes a missing directory and the others only find it.
        let begin = self.crawl.job.node.as_u128() % (names.len().max(1) as u128);
        names.rotate_left(begin as usize);
        let looked = names.into_iter().map(|name| async move { (self.subdirectory(&name).await, name) });
        let mut looked = futures::stream::iter(looked).buffered(LOOKUPS_AT_ONCE);
        let mut children = Vec::new();
        while let Some((child, name)) = looked.next().await {
            if let Some(gfid) = child? {
                children.push(Directory::new(gfid, self.path_of(&name)));
            }
        }
        children.sort_by_cached_key(|child| child.gfid().map(|gfid| share::turn(gfid, self.crawl.job.node)));
        self.crawl.pending.lock().expand(self.visit, children);
        self.crawl.changed.notify_waiters();
        Ok(())
    }

    async fn subdirectories(&self) -> Result<Vec<Bytes>, Error> {
        let (mut seen, mut names) = (HashSet::new(), Vec::new());
        for (_, subvolume) in self.crawl.volume.subvolumes.iter() {
            if self.is_leaf(subvolume).await? {
                continue;
            }
            let Some(mut listing) = Listing::open(subvolume, self.gfid).await? else { continue };
            while let Some(page) = listing.page().await? {
                for entry in page.into_iter().filter(Entry::is_dir) {
                    if seen.insert(entry.name.clone()) {
                        names.push(entry.name);
                    }
                }
            }
            listing.close().await;
        }
        Ok(names)
    }

    /// Whether the directory has no subdirectories on this subvolume, by its link count of 2: its name and its own `.`
    /// (`inode(7)`). File systems that do not count these links report 1.
    async fn is_leaf(&self, subvolume: &Subvolume) -> Result<bool, Error> {
        let lookup = Lookup { gfid: self.gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
        let found = Mover::new().find(subvolume, lookup).await?;
        Ok(found.is_some_and(|found| found.stat.nlink == 2))
    }

    /// Looks up a subdirectory, which also makes it where it is missing. Returns its gfid, or `None` if it was removed.
    async fn subdirectory(&self, name: &Bytes) -> Result<Option<Gfid>, Error> {
        let (layer, ctx) = (&self.crawl.volume.layer, Mover::new().ctx);
        let lookup = Lookup { gfid: Gfid::NULL, parent: self.gfid, flags: 0, name: name.clone(), xdata: None };
        if self.crawl.job.dry_run {
            // Ask the subvolumes directly, because a lookup through the layer would heal.
            return self.look_without_healing(lookup).await;
        }
        let gfid = match self.crawl.volume.ask(lookup).await {
            Ok(reply) if reply.stat.is_dir() => reply.stat.gfid,
            Ok(_) => return Ok(None),
            Err(failure) if super::is_absent(failure.errno) => return Ok(None),
            Err(failure) => return self.failed(FopKind::Lookup, Err(failure)),
        };
        match layer.layout(&ctx, gfid).await {
            Ok(layout) if layout.anomalies().missing == 0 => Ok(Some(gfid)),
            Ok(_) => self.failed(FopKind::Mkdir, Err(Errno::EBUSY.into())),
            Err(failure) if super::is_absent(failure.errno) => Ok(None),
            Err(failure) => self.failed(FopKind::Lookup, Err(failure)),
        }
    }

    async fn look_without_healing(&self, lookup: Lookup) -> Result<Option<Gfid>, Error> {
        for (_, subvolume) in self.crawl.volume.subvolumes.iter() {
            let found = Mover::new().find(subvolume, lookup.clone()).await?;
            if let Some(found) = found.filter(|found| found.stat.is_dir()) {
                return Ok(Some(found.stat.gfid));
            }
        }
        Ok(None)
    }

    /// Fixes the directory's layout and returns it. A dry run only returns the layout that would be written.
    async fn lay_out(&self) -> Result<Layout, Error> {
        let (layer, ctx) = (&self.crawl.volume.layer, Mover::new().ctx);
        if self.crawl.job.dry_run {
            return self.failed(FopKind::Lookup, layer.planned_layout(&ctx, self.gfid).await);
        }
        self.failed(FopKind::Setxattr, layer.fix_layout(&ctx, self.gfid).await)?;
        // `fix_layout` leaves a correct layout in the cache, and drops a changed one, which is then read again.
        self.failed(FopKind::Lookup, layer.known_layout(&ctx, self.gfid).await)
    }

    /// Moves this node's share of the files. Settles the directory when no node has anything left to move.
    async fn spread(&self, layout: Layout) -> Result<Ended, Error> {
        let crawl = self.crawl;
        let share = crawl.owners.share(&crawl.volume.subvolumes).await;
        let found = Arc::new(MoveResults::default());
        let mut misplaced = self.spread_all(&layout, &share, &found, Reading::Subvolumes).await?;
        if crawl.resumed.load(Ordering::Relaxed) && !crawl.job.dry_run {
            misplaced |= self.spread_all(&layout, &share, &found, Reading::Bricks).await?;
        }
        if crawl.desk.orders.is_ended() {
            return Ok(Ended::Interrupted);
        }
        if found.locked.load(Ordering::Relaxed) {
            return Ok(Ended::Waits);
        }
        if found.again.load(Ordering::Relaxed) && !self.visit.is_last() {
            return Ok(if crawl.volume.away().is_some() { Ended::Interrupted } else { Ended::Again });
        }
        // The node that moves the last file finds nothing left to move. Where no file has to move, one node checks for
        // all; in a removal each does, because that one may not take part.
        let may_settle = !crawl.job.dry_run && layout.commit_hash() != crawl.job.commit_hash();
        let checks = misplaced || crawl.job.mode == Mode::Decommission || share.keeps(self.gfid);
        if may_settle && checks && self.all_are_found(&layout).await? {
            self.settle().await;
        }
        Ok(Ended::Done)
    }

    /// Reads the subvolumes of which this node has a share. Returns whether any file is in the wrong place, whichever
    /// node moves it.
    async fn spread_all(
        &self,
        layout: &Layout,
        share: &Share,
        found: &Arc<MoveResults>,
        reading: Reading,
    ) -> Result<bool, Error> {
        let (mut misplaced, mut moving) = (Ok(false), JoinSet::new());
        for (at, subvolume) in self.crawl.volume.subvolumes.iter().filter(|(at, _)| share.has_any(*at)) {
            let asked = (layout, share, found);
            let begun = match reading {
                Reading::Subvolumes => self.spread_listed(at, subvolume, &HashSet::new(), asked, &mut moving).await,
                Reading::Bricks => self.spread_unlisted(at, subvolume, asked, &mut moving).await,
            };
            misplaced = misplaced.and_then(|misplaced| Ok(misplaced | begun?));
        }
        // Every move must be finished, even if a listing has failed.
        while moving.join_next().await.is_some() {}
        misplaced
    }

    /// Starts the moves of names that single bricks have but the subvolume does not list.
    async fn spread_unlisted(
        &self,
        at: SubvolId,
        subvolume: &Subvolume,
        asked: (&Layout, &Share, &Arc<MoveResults>),
        moving: &mut JoinSet<()>,
    ) -> Result<bool, Error> {
        let Some(mut listing) = Listing::open(subvolume, self.gfid).await? else { return Ok(false) };
        let (mut listed, mut misplaced) = (HashSet::new(), false);
        while let Some(page) = listing.page().await? {
            listed.extend(page.into_iter().map(|entry| entry.name));
        }
        listing.close().await;
        for brick in subvolume.bricks().filter(|brick| brick.is_up()) {
            let place = Subvolume::plain(Arc::clone(brick));
            misplaced |= self.spread_listed(at, &place, &listed, asked, moving).await?;
        }
        Ok(misplaced)
    }

    /// Starts the moves for one listing, except for the names in `but`. Returns whether any file is misplaced.
    async fn spread_listed(
        &self,
        at: SubvolId,
        place: &Subvolume,
        but: &HashSet<Bytes>,
        asked: (&Layout, &Share, &Arc<MoveResults>),
        moving: &mut JoinSet<()>,
    ) -> Result<bool, Error> {
        let Some(mut listing) = Listing::open(place, self.gfid).await? else { return Ok(false) };
        let misplaced = self.spread_from(at, &mut listing, but, asked, moving).await;
        listing.close().await;
        misplaced
    }

    async fn spread_from(
        &self,
        at: SubvolId,
        listing: &mut Listing<'_>,
        but: &HashSet<Bytes>,
        (layout, share, found): (&Layout, &Share, &Arc<MoveResults>),
        moving: &mut JoinSet<()>,
    ) -> Result<bool, Error> {
        let crawl = self.crawl;
        let mut misplaced = false;
        while let Some(entries) = listing.page().await? {
            crawl.desk.tally.looked_at(entries.iter().filter(|entry| !entry.is_dir()).count() as u64);
            for entry in entries.into_iter().filter(|entry| !but.contains(&entry.name)) {
                let judged = self.judge(at, layout, &entry);
                misplaced |= matches!(judged, Judged::Misplaced { .. });
                let hashed = match judged {
                    Judged::Misplaced { hashed, moves: true } => hashed,
                    Judged::Marked if !crawl.job.dry_run => at,
                    Judged::Leftover { hashed } if !crawl.job.dry_run => hashed,
                    _ => continue,
                };
                if !share.has(entry.stat.gfid, at) {
                    continue;
                }
                let Some(slot) = crawl.slot().await else { return Ok(misplaced) };
                // Reap the moves that have finished.
                while moving.try_join_next().is_some() {}
                moving.spawn(self.one_file(entry, at, hashed, found).go(slot));
            }
        }
        Ok(misplaced)
    }

    fn one_file(&self, entry: Entry, at: SubvolId, hashed: SubvolId, found: &Arc<MoveResults>) -> OneFile {
        OneFile {
            crawl: Arc::clone(self.crawl),
            path: self.path_of(&entry.name),
            parent: self.gfid,
            entry,
            at,
            hashed,
            is_last: self.visit.is_last(),
            found: Arc::clone(found),
        }
    }

    fn judge(&self, at: SubvolId, layout: &Layout, entry: &Entry) -> Judged {
        let options = self.crawl.volume.layer.options();
        let volume = &self.crawl.volume;
        let kind = if entry.is_dir() {
            ListedKind::Directory
        } else if entry.is_copied {
            ListedKind::Copied
        } else {
            entry.link.as_ref().map_or(ListedKind::File, |name| ListedKind::Link(volume.by_name(name)))
        };
        let hashed = layout.search(options.names.of(&entry.name));
        let leaving = options.decommissioned.contains(volume.subvolumes[at].name());
        judge(&ListedName { at, hashed, kind }, self.crawl.job.mode == Mode::Decommission, leaving)
    }

    /// Whether a lookup finds every file at the first subvolume that it asks, now and later: the file is there, or a link
    /// file is and no process moves it. A mover that dies leaves names that are found only by asking every subvolume. For
    /// files that this job does not move, a lookup makes a missing link file. The last leftovers of interrupted moves are
    /// removed here, too.
    async fn all_are_found(&self, layout: &Layout) -> Result<bool, Error> {
        let mut pointers: HashSet<(SubvolId, u64)> = HashSet::new();
        let mut misplaced: BTreeMap<(SubvolId, u64), Option<Bytes>> = BTreeMap::new();
        for (at, subvolume) in self.crawl.volume.subvolumes.iter() {
            let Some(listing) = Listing::open(subvolume, self.gfid).await? else { continue };
            let (mut listing, mut is_moving) = (listing.with_all_xattrs(), false);
            while !is_moving && let Some(page) = listing.page().await? {
                for entry in page {
                    is_moving |= entry.has_pointer && !self.forget_move(entry.clone(), at, layout).await;
                    match self.judge(at, layout, &entry) {
                        Judged::Pointer => {
                            pointers.insert((at, hash_of(&entry.name)));
                            self.forget_if_dangling(entry).await;
                        }
                        Judged::Misplaced { hashed, moves } => {
                            let name = if moves { None } else { Some(entry.name.clone()) };
                            misplaced.insert((hashed, hash_of(&entry.name)), name);
                            is_moving |= moves && self.is_moving(entry, at, hashed).await;
                        }
                        Judged::Marked => is_moving = true,
                        _ => {}
                    }
                }
            }
            listing.close().await;
            if is_moving || misplaced.len() > MISPLACED_MAX {
                return Ok(false);
            }
        }
        misplaced.retain(|place, _| !pointers.contains(place));
        let Some(names) = misplaced.into_values().collect::<Option<Vec<Bytes>>>() else { return Ok(false) };
        for name in names {
            if !self.crawl.point_to(self.gfid, name).await {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Lets a lookup remove a link file that points to a leaving subvolume, if the file is not there. Without that
    /// subvolume, the volume may have a single one, whose link files are shown as files.
    async fn forget_if_dangling(&self, entry: Entry) {
        let leaving = &self.crawl.volume.layer.options().decommissioned;
        if entry.link.as_ref().is_some_and(|target| leaving.contains(target)) {
            self.crawl.point_to(self.gfid, entry.name).await;
        }
    }

    /// Whether some process is moving the file, or would decide to move it.
    async fn is_moving(&self, entry: Entry, at: SubvolId, hashed: SubvolId) -> bool {
        entry.is_copied || matches!(self.one_file(entry, at, hashed, &Arc::default()).decide().await, Ok(Some(_)))
    }

    /// Removes a stale link xattr from a file that stays here. Returns false if that is not possible now, for example
    /// because the file is being moved.
    async fn forget_move(&self, entry: Entry, at: SubvolId, layout: &Layout) -> bool {
        let hashed = layout.search(self.crawl.volume.layer.options().names.of(&entry.name)).unwrap_or(at);
        let forgotten = self.one_file(entry, at, hashed, &Arc::default()).migrate(at, Duration::ZERO).await;
        if matches!(forgotten, Ok(Moved::Link)) {
            cov_mark::hit!(pointer_of_an_interrupted_move_is_removed);
        }
        matches!(forgotten, Ok(Moved::Link | Moved::Skipped(SkipReason::HardLinks | SkipReason::Gone)))
    }

    /// Marks the directory as settled. A failure is harmless: lookups then keep asking all subvolumes.
    async fn settle(&self) {
        let commit_hash = self.crawl.job.commit_hash();
        if let Err(failure) = self.crawl.volume.layer.settle(&Mover::new().ctx, self.gfid, commit_hash).await {
            tracing::info!(path = self.visit.directory.path, errno = %failure.errno, "not settled");
        }
    }
}

impl Crawl {
    /// Makes sure that lookups find a name. Returns `false` if that failed.
    async fn point_to(&self, parent: Gfid, name: Bytes) -> bool {
        match self.volume.layer.point_to(&Mover::new().ctx, parent, &name).await {
            Ok(()) => true,
            Err(failure) => super::is_absent(failure.errno),
        }
    }
}

fn hash_of(name: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}

/// A file to be moved.
struct OneFile {
    crawl: Arc<Crawl>,
    path: String,
    parent: Gfid,
    entry: Entry,
    at: SubvolId,
    hashed: SubvolId,
    is_last: bool,
    found: Arc<MoveResults>,
}

impl OneFile {
    async fn go(self, mut slot: Slot) {
        let tally = &self.crawl.desk.tally;
        match self.decide().await {
            Ok(Some(target)) if self.crawl.job.dry_run => {
                let _ = target;
                tally.moved(self.entry.stat.size);
            }
            Ok(Some(target)) => match self.migrate(target, slot.overlap()).await {
                Ok(Moved::Moved(bytes)) => {
                    slot.waited(slot.overlap());
                    tally.moved(bytes);
                }
                Ok(Moved::Link) => {}
                Ok(Moved::Skipped(reason)) => self.skipped(reason),
                Err(error) if self.is_last => tally.failed(&self.path, error.to_string()),
                Err(error) => {
                    tracing::info!(path = self.path, %error, "a file will be tried again later");
                    self.found.again.store(true, Ordering::Relaxed);
                }
            },
            Ok(None) => {}
            Err(reason) => self.skipped(reason),
        }
        drop(slot);
    }

    /// The subvolume to move the file to. `None` if the file stays where it is.
    async fn decide(&self) -> Result<Option<SubvolId>, SkipReason> {
        if self.entry.link.is_some() || self.hashed == self.at {
            // Only what a move has left is cleaned away.
            return Ok(Some(self.hashed));
        }
        let (job, layer) = (&self.crawl.job, &self.crawl.volume.layer);
        let order = Order {
            force: job.mode == Mode::Force,
            leaves: job.mode == Mode::Decommission,
            limits: layer.options().limits,
        };
        let stat = &self.entry.stat;
        let file = moves::File {
            hashed: self.hashed,
            cached: self.at,
            // Holes are not copied, and a thin image may be larger than any brick.
            size_bytes: stat.size.min(stat.blocks.saturating_mul(512)),
            links: stat.nlink,
            // The mover checks for locks itself, because they may change until then.
            is_locked: false,
            stays_on_a_host: self
                .crawl
                .owners
                .share(&self.crawl.volume.subvolumes)
                .await
                .have_a_host_in_common(self.at, self.hashed),
        };
        let (source, target) = tokio::join!(self.usage(self.at), self.usage(self.hashed));
        match moves::decide(&file, &order, source, target) {
            MoveDecision::Move { to } => Ok(Some(to)),
            MoveDecision::Skip(Skip::NoRoom) if order.leaves => {
                let other = self.with_most_room(&order.limits).await;
                let room = self.usage(other).await;
                match moves::decide(&moves::File { hashed: other, ..file }, &order, source, room) {
                    MoveDecision::Move { to } => Ok(Some(to)),
                    _ => Err(SkipReason::NoSpace),
                }
            }
            MoveDecision::Stay => Ok(None),
            MoveDecision::Skip(Skip::HardLinks) => Err(SkipReason::HardLinks),
            MoveDecision::Skip(Skip::Locked) => Err(SkipReason::Locked),
            MoveDecision::Skip(Skip::WouldUnbalance) => Err(SkipReason::TargetFuller),
            MoveDecision::Skip(Skip::NoRoom) => Err(SkipReason::NoSpace),
        }
    }

    /// The subvolume that takes a file which must leave, when the one where it belongs is full. Lookups find the file by
    /// a link file there.
    async fn with_most_room(&self, limits: &SpaceLimits) -> SubvolId {
        let volume = &self.crawl.volume;
        let leaving = &volume.layer.options().decommissioned;
        let usages = volume.subvolumes.iter().map(|(id, subvolume)| async move {
            if leaving.contains(subvolume.name()) { None } else { self.usage(id).await }
        });
        space::choose(self.hashed, &SubvolMap::from(join_all(usages).await), limits)
    }

    async fn usage(&self, at: SubvolId) -> Option<Usage> {
        self.crawl.volume.layer.usage(at).await
    }

    async fn migrate(&self, target: SubvolId, overlap: Duration) -> Result<Moved, Error> {
        let file = File { parent: self.parent, name: self.entry.name.clone(), gfid: self.entry.stat.gfid };
        let (subvolumes, source, hashed) = (&self.crawl.volume.subvolumes, self.at, self.hashed);
        let with_links = self.crawl.job.mode == Mode::Decommission;
        let (layer, shard_domain) = (Some(&*self.crawl.volume.layer), &self.crawl.volume.shard_domain());
        let migration =
            Migration { subvolumes, layer, file: &file, source, target, hashed, with_links, overlap, shard_domain };
        let moved = migrate_file(migration).await;
        // A file that was removed during its move may have left a dangling link file, which the lookup removes.
        let is_gone = moved == Ok(Moved::Skipped(SkipReason::Gone));
        if is_gone && with_links || target != hashed && matches!(moved, Ok(Moved::Moved(_))) {
            // If no link file can be made, lookups find the file by asking all subvolumes.
            self.crawl.point_to(file.parent, file.name).await;
        }
        moved
    }

    fn skipped(&self, reason: SkipReason) {
        let passes = matches!(
            reason,
            SkipReason::Busy
                | SkipReason::Changing
                | SkipReason::NeedsHeal
                | SkipReason::SubvolumeDown
                | SkipReason::Gone
        );
        if passes {
            self.found.again.store(true, Ordering::Relaxed);
        }
        match reason {
            // If the file was renamed, the next visit finds its new name.
            SkipReason::Gone => {}
            // The bricks cannot be removed before the file has moved, and an application may keep a lock for any time.
            SkipReason::Locked if self.crawl.job.mode == Mode::Decommission => {
                self.found.locked.store(true, Ordering::Relaxed);
                let message = format!("waits for an application to unlock {}", self.path);
                self.crawl.desk.tally.say(Some(message));
            }
            _ if passes && !self.is_last => {
                tracing::debug!(path = self.path, ?reason, "a file will be tried again later");
            }
            _ => self.crawl.desk.tally.skipped(&self.path, reason),
        }
    }
}
