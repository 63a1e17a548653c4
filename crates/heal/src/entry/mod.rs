//! Entry heal of one directory: the names of the good copies for the stale ones, or the union of all names when no copy
//! can be trusted to know every deletion.
//!
//! Names are healed in batches, each under AFR's lock on the whole directory, so that clients get in between. The
//! direction is found anew under every lock.

mod batch;
mod create;
mod delete;
mod last_name;
mod name;
mod names;
mod plain;
mod unequal;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use mortar_logic::distribute::crashed::Crashed;
use mortar_logic::distribute::layout::Part;
use mortar_logic::heal::Matrix;
use mortar_logic::heal::entry::{EntryDecision, decide, lacking_only_unsynced, needs_full_crawl};
use mortar_logic::heal::name::Conflict;
use mortar_logic::replicate::changelog::Slot;
use mortar_types::fop::Setxattr;
use mortar_types::{ChildSet, Dict, Errno, FileType, Gfid, SubvolId, Value, keys};

use crate::entry::batch::{SiblingInodes, find_all};
use crate::entry::name::{Decided, NameHeal};
use crate::entry::plain::Change;
use crate::error::SplitBrain;
use crate::lock::Lock;
use crate::look::CopyStates;
use crate::progress::Job;
use crate::set::Session;
use crate::small::new_files::{LockedNewFile, settle};
use crate::{Error, Healed};

pub(crate) use delete::{ensure_parking, is_parked, throw_away_parked, unpark_linked};
use names::find;
pub(crate) use names::{Names, seen};

/// Names healed under one lock: enough to pay for the lock, few enough that a client waiting for the directory does not
/// notice.
const BATCH_NAMES_MAX: usize = 64;
/// Names healed under one lock when all simple changes go to a brick in one message.
const BATCH_NAMES_TOGETHER: usize = 16;
/// Names healed under one lock when no application is at work: most directories are then listed only once.
const BATCH_NAMES_ALONE: usize = 128;

/// Which names are looked at.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Those that the index names, if it can be relied on.
    Changed,
    /// All of them.
    All,
}

/// Heals the names of a directory. With a `job`, pauses between batches to leave room for applications.
pub(super) async fn heal(
    session: &Session<'_>,
    dir: Gfid,
    scope: Scope,
    job: Option<Job<'_>>,
) -> Result<Healed, Error> {
    let heal_lock = session.entry_heal_lock(dir);
    session.lock_unless_busy(&heal_lock).await?;
    let result = EntryHeal::new(session, dir).run(scope, job).await;
    session.unlock(&heal_lock).await;
    result
}

/// Heals one name (during a lookup): under the lock on just this name, following the directory's direction.
pub async fn heal_name(session: &Session<'_>, dir: Gfid, name: &Bytes) -> Result<Healed, Error> {
    heal_name_from(session, dir, name, None).await
}

/// As [`heal_name`]. With a `source`, the name becomes what it is there, whatever the directory's marks say.
pub(crate) async fn heal_name_from(
    session: &Session<'_>,
    dir: Gfid,
    name: &Bytes,
    source: Option<SubvolId>,
) -> Result<Healed, Error> {
    let lock = session.name_lock(dir, Some(name.clone()));
    session.lock(&lock).await?;
    let mut heal = EntryHeal::new(session, dir);
    let result = heal.name_alone(name, source).await;
    session.unlock(&lock).await;
    result?;
    Ok(heal.verdict())
}

/// A directory being healed.
struct EntryHeal<'a> {
    session: &'a Session<'a>,
    dir: Gfid,
    healed: Healed,
    /// The directory may be small enough to list in one request. False once a batch could not use a listing.
    is_small: bool,
    /// Simple changes are still sent together ([`plain`]). False once a stale child has failed such a message.
    is_plain: bool,
    /// Whether some listed name was already equal on all children, as after an earlier heal. `right_is_synced`: whether
    /// the directory has been synced on all children since.
    found_right: bool,
    right_is_synced: bool,
    /// New files that the last batch copied. They are still locked on their sources.
    brought: Vec<LockedNewFile>,
    /// Names to heal after the batches: those that were put off, and the new ones (`NAME.GFID`) of directories that shared
    /// a name with another inode.
    next: Vec<Bytes>,
    /// Names that lead to different inodes on different children.
    conflicts: Vec<(Bytes, Conflict)>,
    /// The children on which a change failed, with the errors.
    failed: Vec<(SubvolId, Error)>,
}

/// The direction of a directory's heal, and the marks that it was derived from.
struct EntryStart {
    direction: EntryDecision,
    /// The marks read then: exactly these are taken back.
    entry: Matrix,
    crawl: Matrix,
    all_names: bool,
    /// A brick has crashed soon after a change of the directory: names may differ that no index has.
    follows_crash: bool,
}

impl EntryStart {
    /// Whether the sources are still to be compared with each other. After a crash they may differ too, and the sinks
    /// follow only one of them. The mark of the crash then stays, so that the next heal merges all copies.
    fn leaves_sources_uncompared(&self) -> bool {
        self.follows_crash && matches!(self.direction, EntryDecision::Follow { sources, .. } if sources.len() > 1)
    }
}

impl<'a> EntryHeal<'a> {
    const fn new(session: &'a Session<'a>, dir: Gfid) -> Self {
        let healed = Healed { changed: false, bytes: 0, follow: Vec::new(), whole: Vec::new(), left: None };
        Self {
            session,
            dir,
            healed,
            is_small: true,
            is_plain: true,
            found_right: false,
            right_is_synced: false,
            brought: Vec::new(),
            next: Vec::new(),
            conflicts: Vec::new(),
            failed: Vec::new(),
        }
    }

    async fn run(mut self, scope: Scope, job: Option<Job<'_>>) -> Result<Healed, Error> {
        let lock = self.session.name_lock(self.dir, None);
        self.session.lock(&lock).await?;
        let begun = self.begin(scope).await;
        self.session.unlock(&lock).await;
        let Some(begun) = begun? else { return Ok(self.healed) };

        let names = self.names(&begun).await?;
        let mut result = Ok(());
        let mut batches = names.names.chunks(self.batch_max()).peekable();
        while let Some(batch) = batches.next() {
            let (session, brought) = (self.session, std::mem::take(&mut self.brought));
            let settled;
            (settled, result) = tokio::join!(settle(session, &brought), self.locked_batch(&lock, &names, batch));
            self.healed.add(settled);
            if result.is_err() {
                break;
            }
            if let Some(job) = job.filter(|_| batches.peek().is_some() && !session.set.slots.is_alone()) {
                let brought = std::mem::take(&mut self.brought);
                self.healed.add(settle(session, &brought).await);
                job.slot.pause().await;
            }
        }
        while let (Ok(()), Some(name)) = (&result, self.next.pop()) {
            result = self.locked_batch(&lock, &names, &[name]).await;
        }
        // Settle the new files even after a failure, because their sources are still locked.
        let (session, brought) = (self.session, std::mem::take(&mut self.brought));
        // Sync the accusing copies, too. Their accusations are synced again, under the lock, when they are taken back,
        // and by then nothing else should be left to sync.
        let (settled, synced) = tokio::join!(settle(session, &brought), self.sync());
        self.healed.add(settled);
        result?;
        self.failed.extend(synced);
        self.session.lock(&lock).await?;
        let result = self.finish(&begun).await;
        self.session.unlock(&lock).await;
        result?;
        Ok(self.verdict())
    }

    /// The names to look at. Files whose copies are found to differ in size are healed next.
    async fn names(&mut self, begun: &EntryStart) -> Result<Names, Error> {
        if !begun.follows_crash {
            return Names::collect(self.session, self.dir, begun.all_names).await;
        }
        let unequal = unequal::find(self.session, self.dir).await?;
        self.healed.follow.extend(unequal.files);
        Names::with_indexed(self.session, self.dir, unequal.names).await
    }

    fn batch_max(&self) -> usize {
        match self.session.may_heal_together() {
            true if self.session.set.slots.is_alone() => BATCH_NAMES_ALONE,
            true => BATCH_NAMES_TOGETHER,
            false => BATCH_NAMES_MAX,
        }
    }

    /// Syncs the directory on all children. Returns the children that failed.
    async fn sync(&self) -> Vec<(SubvolId, Error)> {
        self.session.sync(self.dir, FileType::Directory, self.session.there).await
    }

    /// `None`: there is nothing to heal.
    async fn begin(&mut self, scope: Scope) -> Result<Option<EntryStart>, Error> {
        let looks = self.session.look(self.dir).await;
        looks.complete()?;
        let crawl = looks.matrix(Slot::Data);
        let all_names = scope == Scope::All || needs_full_crawl(&crawl) || !self.session.set.granular;
        let (entry, mut direction) = (looks.matrix(Slot::Entry), self.direction(&looks)?);
        // A comparison that a copy has missed leaves an accusation for a full crawl, and none for names.
        let follows_crash = crawl.dirty_max() != 0 || needs_full_crawl(&crawl) && direction == EntryDecision::Clean;
        if follows_crash {
            direction = merge_if_clean(direction, self.session.there);
        }
        if crawl.dirty_max() != 0 {
            self.record_crash(&looks).await?;
        }
        let begun = EntryStart { direction, entry, crawl, all_names, follows_crash };
        if begun.direction == EntryDecision::Clean && scope == Scope::Changed {
            self.take_back(&begun, self.session.there, ChildSet::NONE).await?;
            return Ok(None);
        }
        Ok(Some(begun))
    }

    /// Leaves a record that outlasts the dirty mark, if some names of the directory belong to other replica sets.
    async fn record_crash(&self, looks: &CopyStates) -> Result<(), Error> {
        let part = |child| Part::decode(looks.get(child)?.xattrs.get_bytes(keys::XATTR_DHT)?);
        if self.session.there.iter().filter_map(part).all(|part| part.contains(0) && part.contains(u32::MAX)) {
            return Ok(());
        }
        let (gfid, dict) = (self.dir, Crashed::Healed.added_to(None));
        let record = |_| Setxattr { gfid, flags: 0, dict: dict.clone(), xdata: Some(delete::internal()) };
        let mut errors = self.session.failures(self.session.there, record).await.into_iter().map(|(_, error)| error);
        // A directory without room for another xattr must still be healed.
        errors.find(|error| !matches!(error, Error::Fop { errno: Errno::ENOSPC, .. })).map_or(Ok(()), Err)
    }

    fn direction(&self, looks: &CopyStates) -> Result<EntryDecision, Error> {
        let direction = self.session.direction(Slot::Entry, &looks.matrix(Slot::Entry))?;
        Ok(decide(&direction, self.session.there))
    }

    fn outvoted(&self, looks: &CopyStates) -> ChildSet {
        looks.matrix(Slot::Entry).outvoted(self.session.set.quorum)
    }

    fn unaccused(&self, looks: &CopyStates) -> ChildSet {
        let marks = looks.matrix(Slot::Entry);
        self.session.there.filter(|child| marks.all_accusers(child) == 0)
    }

    /// See [`NameHeal::uneven`].
    fn uneven(&self, looks: &CopyStates) -> ChildSet {
        let follows_crash = looks.matrix(Slot::Data).dirty_max() != 0;
        if follows_crash { self.unaccused(looks) } else { ChildSet::NONE }
    }

    /// See [`NameHeal::tentative`].
    fn tentative(&self, looks: &CopyStates) -> ChildSet {
        let lacking = lacking_only_unsynced(&looks.matrix(Slot::Entry), &looks.matrix(Slot::Data));
        lacking.filter(|_| self.session.set.is_witnessed)
    }

    async fn locked_batch(&mut self, lock: &Lock, names: &Names, batch: &[Bytes]) -> Result<(), Error> {
        if self.found_right && !self.right_is_synced {
            self.sync().await.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))?;
            self.right_is_synced = true;
        }
        self.session.lock(lock).await?;
        let mut done = self.batch(names, batch).await;
        while let Ok(false) = done {
            done = self.batch(names, batch).await;
        }
        self.session.unlock(lock).await;
        done.map(drop)
    }

    /// Looks up all names of a batch, then heals them. Names that are only added come first: a file that moved within
    /// the directory is linked to its new name before the old one is removed, so it need not be parked.
    ///
    /// Returns false if only some changes were made, and the batch must be repeated.
    async fn batch(&mut self, names: &Names, batch: &[Bytes]) -> Result<bool, Error> {
        let looks = self.session.look(self.dir).await;
        looks.complete()?;
        let direction = merge_if_clean(self.direction(&looks)?, self.session.there);
        let (unfinished, outvoted, uneven) = (unfinished(&looks), self.outvoted(&looks), self.uneven(&looks));
        let (session, dir, direction, tentative) = (self.session, self.dir, &direction, self.tentative(&looks));
        let unaccused = self.unaccused(&looks);
        let found = find_all(session, dir, batch, &mut self.is_small).await;
        let beside = SiblingInodes::found(&found);
        let one = |name, beside| NameHeal {
            session,
            dir,
            direction,
            unfinished,
            outvoted,
            unaccused,
            uneven,
            tentative,
            name,
            beside,
        };
        let decided = join_all(batch.iter().zip(&found).map(|(name, found)| one(name, &beside).decide(found))).await;
        let (mut right, mut left, mut come, mut go) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for ((name, found), decided) in batch.iter().zip(&found).zip(decided) {
            match decided? {
                Decided::Right => right.push(name),
                Decided::Left(healed) => left.push((name, healed)),
                Decided::Heal(plan) if plan.delete.is_empty() => come.push((name, plan, found)),
                Decided::Heal(plan) => go.push((name, plan, found)),
            }
        }
        self.put_off_rivals(&mut come, &mut go);
        let [came, gone] = if self.is_plain && session.may_heal_together() {
            let Some(done) = plain::apply(session, dir, &beside, &come, &go).await else {
                self.is_plain = false;
                return Ok(false);
            };
            done
        } else {
            [&come, &go].map(|changes| changes.iter().map(|_| None).collect())
        };
        let came = come.iter().zip(came).map(|(change, done)| apply(one(change.0, &beside), change, done));
        let came = join_all(came).await;
        let linked = SiblingInodes::linked(came.iter().flat_map(|healed| &healed.linked));
        let gone = go.iter().zip(gone).map(|(change, done)| apply(one(change.0, &linked), change, done));
        let gone = join_all(gone).await;
        let changed = come.iter().chain(&go).map(|(name, ..)| *name);
        for (name, healed) in changed.zip(came.into_iter().chain(gone)).chain(left) {
            self.note(name, healed);
        }
        // Names that were healed just now leave the index together with the directory's marks. The names in `right`
        // remain from an earlier heal that was interrupted or incomplete. They may leave the index once they are synced
        // on all children.
        if self.right_is_synced && session.is_complete() {
            names.forget(self.session, &right).await;
        }
        self.found_right |= !right.is_empty();
        Ok(true)
    }

    /// Leaves only the changes that follow the newest copy of an inode which the copies have under different names. Each
    /// change relies on a copy that the others would alter. The other names are looked at again afterwards.
    fn put_off_rivals<'c>(&mut self, come: &mut Vec<Change<'c>>, go: &mut Vec<Change<'c>>) {
        let brought = |(name, plan, found): &Change<'c>| {
            let from = plan.from?;
            let stat = found.inodes[from].as_ref()?.stat;
            Some((stat.gfid, (stat.ctime, *name, from)))
        };
        let mut all: Vec<_> = come.iter().chain(&*go).filter_map(brought).collect();
        all.sort();
        let newest: BTreeMap<_, _> = all.into_iter().collect();
        let is_rival =
            |change: &mut Change<'c>| brought(change).is_some_and(|(gfid, (.., from))| newest[&gfid].2 != from);
        for (name, ..) in come.extract_if(.., is_rival).chain(go.extract_if(.., is_rival)) {
            cov_mark::hit!(inode_follows_one_copy_at_a_time);
            self.next.push(name.clone());
        }
    }

    async fn name_alone(&mut self, name: &Bytes, source: Option<SubvolId>) -> Result<(), Error> {
        let looks = self.session.look(self.dir).await;
        looks.complete()?;
        let (direction, unfinished) = match source {
            Some(source) => {
                let sources = ChildSet::only(source);
                (EntryDecision::Follow { source, sources, sinks: self.session.there.minus(sources) }, ChildSet::NONE)
            }
            None => (merge_if_clean(self.direction(&looks)?, self.session.there), unfinished(&looks)),
        };
        let (session, dir, direction, beside) = (self.session, self.dir, &direction, &SiblingInodes::default());
        let [unaccused, uneven] =
            if source.is_some() { [ChildSet::NONE; 2] } else { [self.unaccused(&looks), self.uneven(&looks)] };
        let (outvoted, tentative) = (self.outvoted(&looks), self.tentative(&looks));
        let one =
            NameHeal { session, dir, direction, unfinished, outvoted, unaccused, uneven, tentative, name, beside };
        let found = find(session, dir, name).await;
        match one.decide(&found).await? {
            Decided::Right => {}
            Decided::Left(healed) => self.note(name, healed),
            Decided::Heal(plan) => {
                let healed = one.apply(&plan, &found).await;
                self.note(name, healed);
            }
        }
        while let Some(name) = self.next.pop() {
            Box::pin(self.name_alone(&name, None)).await?;
        }
        Ok(())
    }

    fn note(&mut self, name: &Bytes, healed: name::NameOutcome) {
        self.healed.changed |= healed.changed;
        self.healed.follow.extend(healed.follow);
        self.brought.extend(healed.whole.map(|whole| *whole));
        self.failed.extend(healed.failures);
        self.next.extend(healed.apart);
        self.conflicts.extend(healed.conflict.map(|conflict| (name.clone(), conflict)));
    }

    /// Copies the directory's times and takes back its marks. The caller holds the directory's lock.
    async fn finish(&mut self, begun: &EntryStart) -> Result<(), Error> {
        if !self.conflicts.is_empty() {
            return Ok(());
        }
        let looks = self.session.look(self.dir).await;
        looks.complete()?;
        let all = self.session.there;
        let model = match begun.direction {
            EntryDecision::Clean => return Ok(()),
            EntryDecision::Follow { source, .. } => {
                let now = looks.matrix(Slot::Entry);
                if all.iter().any(|witness| now.count(witness, source) != begun.entry.count(witness, source)) {
                    return Err(Error::SourceChanged);
                }
                Some(source)
            }
            EntryDecision::Merge { .. } => looks.newest(all),
        };
        let Some(model) = model.filter(|model| !self.has_failed(*model)) else { return Ok(()) };
        if let Some(look) = looks.get(model) {
            let others = all.filter(|child| child != model && !self.has_failed(child));
            let failed = self.session.copy_times(model, look, others).await;
            self.failed.extend(failed);
        }
        let failed = all.filter(|child| self.has_failed(child));
        if matches!(begun.direction, EntryDecision::Merge { .. }) && !failed.is_empty() {
            // A merge that failed on one child takes back no marks at all.
            return Ok(());
        }
        self.take_back(begun, all.minus(failed), failed).await
    }

    fn has_failed(&self, child: SubvolId) -> bool {
        self.failed.iter().any(|(failed, _)| *failed == child)
    }

    /// Takes back the directory's entry marks, and its data marks, which mean "needs a full crawl".
    async fn take_back(&mut self, begun: &EntryStart, good: ChildSet, failed: ChildSet) -> Result<(), Error> {
        let session = self.session;
        if !begun.entry.asks_for_heal(session.there) && !begun.crawl.asks_for_heal(session.there) {
            return Ok(());
        }
        let names = session.undo(&begun.entry, good, failed);
        let mut crawl = session.undo(&begun.crawl, good, failed);
        for (child, names) in names.iter() {
            let (Some(names), Some(crawl)) = (names, &mut crawl[child]) else { continue };
            if begun.leaves_sources_uncompared() {
                cov_mark::hit!(mark_of_a_crash_stays_for_the_sources);
                crawl.dirty = 0;
            }
            // A copy that accuses anew does not have the changed names in its index, so all names are to be compared.
            for (accused, _) in names.pending.iter().filter(|(_, delta)| **delta == 1) {
                if begun.crawl.count(child, accused) == 0 {
                    crawl.pending[accused] = 1;
                }
            }
        }
        // A sweep goes round again as long as something changes.
        self.healed.changed |=
            names.iter().chain(crawl.iter()).any(|(_, it)| it.as_ref().is_some_and(|it| !it.is_zero()));
        let xdata = failed.is_empty().then(purge);
        session
            .correct(self.dir, FileType::Directory, &[(Slot::Entry, names), (Slot::Data, crawl)], xdata.as_ref())
            .await
    }

    fn verdict(mut self) -> Healed {
        let count = self.failed.len();
        let first = self.failed.into_iter().next().map(|(_, error)| error);
        self.healed.left = if self.conflicts.is_empty() {
            first.map(|first| Error::Names { count, first: Box::new(first) })
        } else if !self.session.is_complete() {
            // A brick that is down may resolve the conflict when it is back.
            Some(Error::NotAllUp)
        } else {
            Some(Error::SplitBrain(SplitBrain::Names(self.conflicts)))
        };
        self.healed
    }
}

/// The result of a change: `done` if it was made together with others. Otherwise makes the change now.
async fn apply(one: NameHeal<'_>, (_, plan, found): &Change<'_>, done: Option<name::NameOutcome>) -> name::NameOutcome {
    match done {
        Some(done) => done,
        None => one.apply(plan, found).await,
    }
}

/// The xdata that makes a brick remove a directory's names from its index when nothing is pending any more.
pub(crate) fn purge() -> Dict {
    Dict::new().with(keys::XATTROP_PURGE_INDEX, Value::Int(1))
}

/// The copies of a directory that have a dirty mark. Under the directory's lock, no change is under way.
fn unfinished(looks: &CopyStates) -> ChildSet {
    let marks = looks.matrix(Slot::Entry);
    marks.children().filter(|child| marks.dirty(child) != 0)
}

/// Turns "clean" into a merge. If a name differs although no mark says so (after a crash), nothing may be deleted.
const fn merge_if_clean(direction: EntryDecision, all: ChildSet) -> EntryDecision {
    match direction {
        EntryDecision::Clean => EntryDecision::Merge { children: all, right: all },
        other => other,
    }
}
