//! Changes that bricks have answered and may not have on their disks yet.
//!
//! A brick whose host loses power comes back without these changes and does not know it. Its clients do know. When a
//! brick returns with a new disk session ([`mortar_types::DiskSession`]), they accuse it of every recent
//! unsynced change that it had answered, before they use it again. If a directory is synced while a brick that changed
//! names in it is away, the brick is accused immediately: this client may be gone when the brick returns.

mod doubts;
mod hand_over;
mod inherit;
mod memory;
mod places;
mod rescue;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_logic::replicate::informed::{PresenceReport, is_accused};
use mortar_logic::replicate::unsynced::{ChangedAspect, Forgotten, InodeChanges, Lost, Sessions};
use mortar_set::all_children::{Replies, first_success};
use mortar_set::children::Children;
use mortar_types::{ChildSet, Context, Dict, Errno, Gfid, Outcome, Reply, Request, SubvolId, SubvolMap, Value, keys};
use tokio::time::Instant;

use super::lost::{ANY_INODE, Evidence, Loss, Losses, Rescue};
use super::torn::{Grown, Mender};
use crate::changelogs::Changelogs;
use crate::scheme::{Fds, OpenFd};
use memory::{Entry, INODES_MAX, LostChild, Memory};

/// Limits how many inodes are marked concurrently.
const MARKED_AT_ONCE: usize = 32;

pub(crate) struct Unsynced {
    children: Arc<Children>,
    fds: Arc<Fds>,
    changelogs: Arc<Changelogs>,
    memory: Memory,
    pub(crate) losses: Arc<Losses>,
    mender: Mender,
    /// Write-locked while a returned child is being accused. During that time, the changes taken out of `memory` are
    /// recorded nowhere else, so syncs must wait.
    accusing: Arc<tokio::sync::RwLock<()>>,
    /// Whether the bricks' indexes list the names that a copy missed (`granular-entry-heal`).
    names_are_indexed: bool,
    /// A task waits to mark the doubts.
    will_settle: AtomicBool,
    this: Weak<Self>,
}

impl Unsynced {
    pub(crate) fn new(
        children: Arc<Children>,
        fds: Arc<Fds>,
        changelogs: Arc<Changelogs>,
        names_are_indexed: bool,
    ) -> Arc<Self> {
        let (memory, losses, accusing) = Default::default();
        let mender = Mender::new(&children);
        Arc::new_cyclic(|this| Self {
            children,
            fds,
            changelogs,
            memory,
            losses,
            mender,
            accusing,
            names_are_indexed,
            will_settle: AtomicBool::new(false),
            this: Weak::clone(this),
        })
    }

    /// Notes a change that the children in `done` have made and may not have on disk. `asked`: the sessions of their disks when
    /// they were asked.
    pub(crate) async fn note(&self, gfid: Gfid, what: ChangedAspect<'_>, done: ChildSet, asked: &SubvolMap<u64>) {
        if done.is_empty() {
            return;
        }
        if !matches!(what, ChangedAspect::Name(_)) {
            self.losses.note_changed(gfid);
        }
        let alive_at = self.children.up().iter().map(|id| self.alive_at(id)).min().unwrap_or_else(Instant::now);
        self.memory.note(gfid, what, asked.map(|id, session| done[id].then_some(*session)), alive_at);
        // A brick that has since lost its power and come back may have been accused before this change was noted.
        if done.iter().any(|id| self.children.disk_session(id) != asked[id])
            && let Some(changes) = self.memory.take(gfid)
        {
            self.accuse_of(gfid, changes, Evidence::default(), self.children.up()).await;
        }
    }

    /// Notes what the names of a request lead to after its success. `made`: the inode that has its new name.
    pub(crate) fn note_results(&self, request: &Request, made: Option<Gfid>) {
        let (new, old) = request.made_and_removed();
        if let Some(((dir, name), gfid)) = new.zip(made) {
            let is_new = !matches!(request, Request::Link(_) | Request::Rename(_));
            if let Some(entry) = self.memory.state.lock().inodes.get_mut(&gfid) {
                // A copy, because the name may be a part of a large buffer.
                entry.place = is_new.then(|| (dir, Bytes::copy_from_slice(name)));
            }
            if !is_new {
                self.losses.note_place(gfid, dir, name, self.memory.committed_after());
            }
        }
        let results = old.map(|old| (old, None)).into_iter().chain(new.zip(made).map(|(new, gfid)| (new, Some(gfid))));
        for ((dir, name), gfid) in results {
            self.losses.forget_name(dir, name);
            self.memory.note_result(dir, (name.clone(), gfid));
        }
    }

    /// As [`Self::note_results`], for a change that a lookup has found.
    pub(crate) fn note_found(&self, dir: Gfid, name: &Bytes, gfid: Option<Gfid>) {
        self.memory.note_result(dir, (name.clone(), gfid));
    }

    /// Notes that a file of size `from` has been appended to by the children in `done`, or may have been.
    pub(crate) fn note_grown(&self, gfid: Gfid, from: u64, done: ChildSet, asked: &SubvolMap<u64>) {
        let made = asked.map(|id, session| done[id].then_some(*session));
        self.memory.note_grown(gfid, Grown { from, made, mended: ChildSet::NONE });
    }

    /// Notes a synchronous write, which brings earlier appends to the disks as well.
    pub(crate) fn note_written_through(&self, gfid: Gfid) {
        self.memory.forget_grown(gfid);
    }

    /// When the child certainly ran for the last time.
    fn alive_at(&self, id: SubvolId) -> Instant {
        let now = Instant::now();
        now.checked_sub(self.children.get(id).unproven_for()).unwrap_or(now)
    }

    /// Notes that a child is down. Its changes do not count as committed by time that has passed since it last ran.
    pub(crate) fn child_is_lost(&self, id: SubvolId) {
        let alive_at = self.alive_at(id);
        self.memory.state.lock().disks.lost.entry(id).or_insert_with(|| {
            let noticed = Instant::now();
            self.hand_over_later(id, noticed);
            LostChild { noticed, alive_at }
        });
    }

    /// See [`mortar_types::Upcall::Backlog`].
    pub(crate) fn child_has_backlog(&self, id: SubvolId, age: Duration) {
        self.memory.note_backlog(id, age);
    }

    /// Whether a child that is gone may be back soon.
    fn is_awaited(&self, id: SubvolId) -> bool {
        self.memory
            .state
            .lock()
            .disks
            .lost
            .get(&id)
            .is_none_or(|lost| lost.noticed.elapsed() < crate::missed::AWAITED_FOR)
    }

    /// Notes that a returned child has been accused of what it may have forgotten.
    pub(crate) fn child_is_told(&self, id: SubvolId) {
        self.memory.state.lock().disks.lost.remove(&id);
    }

    fn forgotten(&self, changes: &InodeChanges, now: &Sessions) -> Forgotten {
        changes.forgotten(now, self.children.arbiters)
    }

    fn loss(&self, evidence: &Evidence, forgotten: &Forgotten, witnesses: ChildSet) -> Option<Loss> {
        let arbiters = self.children.arbiters.unwrap_or(ChildSet::NONE);
        evidence.loss(forgotten, (witnesses, arbiters), self.fds.next_fd())
    }

    /// See [`Evidence::is_removed`].
    pub(crate) fn note_removed(&self, gfid: Gfid) {
        self.memory.note_removed(gfid);
        self.losses.forget_place(gfid, Instant::now());
    }

    /// Notes that a file's contents and attributes are on the disks of the children in `synced`. Copies that missed the
    /// contents are accused already. Before it returns, this also accuses the children that may have forgotten
    /// attributes.
    pub(crate) async fn note_synced(&self, gfid: Gfid, synced: ChildSet) {
        let _nobody_is_being_accused = self.accusing.read().await;
        self.memory.forget_grown(gfid);
        let place = self.memory.state.lock().inodes.get_mut(&gfid).and_then(|entry| entry.place.take());
        if let Some((dir, name)) = place.filter(|_| synced.and(self.children.up()) != self.children.everybody()) {
            self.losses.note_place(gfid, dir, &name, self.memory.committed_after());
        }
        let Some(changes) = self.memory.take(gfid) else { return };
        let changes = InodeChanges { attributes: changes.attributes, ..InodeChanges::default() };
        let forgotten = self.forgotten(&changes, &self.children.sessions_of(synced));
        if !self.accuse_forgetful(gfid, &forgotten, synced).await {
            self.doubt_all(gfid, &changes);
        }
    }

    /// Sends an FSYNCDIR to all in `up`. A child that had changed names there and cannot sync them is accused, on disk, before the
    /// caller hears of success.
    pub(crate) async fn sync_names(
        &self,
        ctx: &Context,
        gfid: Gfid,
        request: &Request,
        fd: Option<&Arc<OpenFd>>,
        up: ChildSet,
    ) -> Outcome<Reply> {
        let _nobody_is_being_accused = self.accusing.read().await;
        let changes = self.memory.take(gfid);
        let (synced, outcome) = self.sync_directory(ctx, request, fd, up).await;
        let outcome = self.changelogs.fences.fence_all_but(synced).await.and(outcome);
        let Some(changes) = changes else { return outcome };
        if outcome.is_err() {
            self.memory.put_back(gfid, changes);
            return outcome;
        }
        let forgotten = self.forgotten(&changes, &self.children.sessions_of(synced));
        if forgotten.is_nothing() {
            return outcome;
        }
        if !self.leaves_names_to_arbiter(gfid, &forgotten, synced).await
            && self.accuse_forgetful(gfid, &forgotten, synced).await
        {
            let outcome = self.sync_directory(ctx, request, fd, synced).await.1;
            if outcome.is_err() {
                // The names are on some disks and the accusation may be on none: a power cut would leave unequal copies without a mark.
                self.memory.put_back(gfid, changes);
            }
            return outcome;
        }
        let is_gone = |id| !self.children.is_up(id) || !self.children.get(id).is_up();
        if synced.iter().any(is_gone) || forgotten.by().iter().any(|id| is_gone(id) && self.is_awaited(id)) {
            // The copies that have synced are gone too, or the only one that made a change has just gone, as in restarts
            // in turn. A sync after their return finds out what is left.
            self.memory.put_back(gfid, changes);
            return Err(Errno::ENOTCONN.into());
        }
        // No accusation could be recorded, so the copies are compared when all are back.
        self.doubt_all(gfid, &changes);
        tracing::warn!(%gfid, layer = %self.children.layer, "a directory was synced where not all of its changes are");
        Err(Errno::EIO.into())
    }

    /// Whether only the arbiter has some of the names among `synced`; see [`Evidence::loss`].
    async fn leaves_names_to_arbiter(&self, gfid: Gfid, forgotten: &Forgotten, synced: ChildSet) -> bool {
        let is_arbiters = |kept: ChildSet| !kept.is_empty() && self.children.with_contents(kept).is_empty();
        let mut names = forgotten.names.iter().map(|(_, lost)| lost).chain([&forgotten.more_names]);
        match names.find(|lost| !lost.by.is_empty() && is_arbiters(lost.kept)) {
            Some(lost) => is_arbiters(self.accusers(gfid, synced, *lost, Slot::Entry).await),
            None => false,
        }
    }

    /// Sends an FSYNCDIR to all in `up`, and returns which ones did it.
    pub(crate) async fn sync_directory(
        &self,
        ctx: &Context,
        request: &Request,
        fd: Option<&Arc<OpenFd>>,
        up: ChildSet,
    ) -> (ChildSet, Outcome<Reply>) {
        let replies = self.fds.send(ctx, request, up, fd).await;
        let synced = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
        let gone = mortar_set::locks::gone(&replies);
        let outcome = match self.children.check_quorum(synced) {
            Ok(()) => synced_everywhere(replies),
            // Another client has removed the directory. Fewer copies may only have missed its creation.
            Err(_) if gone.is_majority_of(self.children.len()) => Err(Errno::ESTALE.into()),
            Err(failure) => Err(failure),
        };
        (synced, outcome)
    }

    /// Whether some child has forgotten changes and no child was up on which that could be recorded.
    pub(crate) fn owes_accusations(&self) -> bool {
        self.memory.state.lock().is_owed
    }

    /// Accuses the children that have returned with a new disk session of the changes that they may have forgotten.
    /// `id` is the child that has just returned.
    pub(crate) async fn accuse_returned(&self, id: SubvolId) {
        let _accusing = self.accusing.write().await;
        // The child that is back may accuse others: it has the changes of its current session.
        let witnesses = self.children.up().or(ChildSet::only(id));
        let recent = self.memory.take_all();
        let count = recent.len();
        let accused = futures::stream::iter(recent).map(|(gfid, entry)| self.tell_of(gfid, entry, witnesses));
        accused.buffer_unordered(MARKED_AT_ONCE).for_each(|()| std::future::ready(())).await;
        tracing::info!(child = id.0, count, layer = %self.children.layer, "a brick may have lost what was not synced");
    }

    async fn tell_of(&self, gfid: Gfid, entry: Entry, witnesses: ChildSet) {
        if let Some(grown) = entry.grown
            && let Some(elsewhere) = self.mender.mend(gfid, grown, witnesses).await
        {
            self.memory.note_grown(gfid, elsewhere);
        }
        self.accuse_of(gfid, entry.changes, entry.evidence, witnesses).await;
    }

    /// Accuses the children that made a change in an earlier session of their disk. A child that is away counts as still being in
    /// its last session until it is back.
    async fn accuse_of(&self, gfid: Gfid, mut changes: InodeChanges, mut evidence: Evidence, witnesses: ChildSet) {
        let sessions = self.children.disk_sessions().map(|_, session| Some(*session));
        let mut forgotten = self.forgotten(&changes, &sessions);
        self.discount_stale_keepers(gfid, &mut forgotten, witnesses).await;
        if forgotten.is_kept() && self.changelogs.fences.fence(forgotten.by()).await.is_err() {
            // Only the fenced copy is sure to have the changes, and its word does not count.
            forgotten.keep_nowhere();
            // A lead's clients remember the same changes, and accuse in its place.
            if self.changelogs.fences.abstains() {
                evidence.rescue = Rescue::Synced;
            }
        }
        match self.loss(&evidence, &forgotten, witnesses) {
            Some(loss) => self.losses.note(gfid, loss),
            None if !forgotten.is_nothing() => self.losses.note_kept(gfid),
            None => {}
        }
        if gfid == ANY_INODE || evidence.is_removed {
            // No copy is to be accused. But if all have lost power, the directory may be back on them in different states.
            if evidence.is_removed && !forgotten.attributes.by.is_empty() && forgotten.attributes.kept.is_empty() {
                cov_mark::hit!(removed_directory_is_compared_after_a_blackout);
                self.doubt(gfid, ChangedAspect::Attributes);
            }
            changes.drop_forgetful(&sessions);
            if !forgotten.contents.kept.and(witnesses).is_empty() {
                evidence.rescue = evidence.rescue.max(Rescue::Accused);
            }
            self.memory.put_back_with(gfid, changes, evidence);
        } else if self.accuse_forgetful(gfid, &forgotten, witnesses).await {
            if !forgotten.is_nothing() {
                evidence.rescue = evidence.rescue.max(Rescue::Accused);
            }
            // The copies that still have the change may yet forget it.
            changes.drop_forgetful(&sessions);
            self.memory.put_back_with(gfid, changes, evidence);
        } else if forgotten.is_kept() {
            // The copies that have the change are away.
            self.memory.put_back_with(gfid, changes, evidence);
            self.memory.state.lock().is_owed = true;
        } else {
            // A copy that has kept some of the changes may lack the accusation, so the heal may follow another one.
            forgotten.keep_nowhere();
            if let Some(loss) = self.loss(&evidence, &forgotten, witnesses) {
                cov_mark::hit!(unrecorded_changes_count_as_lost);
                self.losses.note(gfid, loss);
            }
            self.doubt_all(gfid, &changes);
        }
    }

    /// Counts a change as lost if each copy that has kept it has missed another one. To accuse the others would leave no
    /// good copy, or only the arbiter.
    async fn discount_stale_keepers(&self, gfid: Gfid, forgotten: &mut Forgotten, witnesses: ChildSet) {
        for (slot, lost) in [(Slot::Data, &mut forgotten.contents), (Slot::Metadata, &mut forgotten.attributes)] {
            if lost.by.is_empty() || lost.kept.is_empty() || gfid == ANY_INODE {
                continue;
            }
            let reports = self.changelogs.reports_on(gfid, witnesses).await;
            let keepers = if slot == Slot::Data { self.children.with_contents(lost.kept) } else { lost.kept };
            if keepers.iter().all(|id| is_accused(&reports, id, slot)) {
                cov_mark::hit!(stale_copy_does_not_accuse_the_last_good_one);
                lost.kept = ChildSet::NONE;
            }
        }
    }

    /// Records which copies may have forgotten what, on those of the `witnesses` that have it. Returns `false` if some of it could
    /// not be recorded.
    async fn accuse_forgetful(&self, gfid: Gfid, forgotten: &Forgotten, witnesses: ChildSet) -> bool {
        let slots = [(Slot::Data, &forgotten.contents), (Slot::Metadata, &forgotten.attributes)];
        let mut all = true;
        for (slot, lost) in slots.into_iter().filter(|(_, lost)| !lost.by.is_empty()) {
            all &= self.accuse(gfid, witnesses, *lost, slot, None).await;
        }
        if !forgotten.more_names.by.is_empty() || !forgotten.names.is_empty() && !self.names_are_indexed {
            return all & self.accuse_of_all_names(gfid, forgotten, witnesses).await;
        }
        for (name, lost) in &forgotten.names {
            let index = Dict::new().with(keys::XATTROP_ENTRY_CREATE, Value::Str(name.clone()));
            all &= self.accuse(gfid, witnesses, *lost, Slot::Entry, Some(index)).await;
        }
        all
    }

    async fn accuse_of_all_names(&self, gfid: Gfid, forgotten: &Forgotten, witnesses: ChildSet) -> bool {
        let lost = forgotten.names.iter().map(|(_, lost)| lost).chain([&forgotten.more_names]);
        let (accused, kept) =
            lost.fold((ChildSet::NONE, ChildSet::NONE), |(by, kept), lost| (by.or(lost.by), kept.or(lost.kept)));
        // A non-zero data counter on a directory makes the heal compare all names.
        let pending = self.changelogs.clean().map(|id, clean| if accused[id] { Changelog([1, 0, 1]) } else { *clean });
        let witnesses = self.accusers(gfid, witnesses, Lost { by: accused, kept }, Slot::Entry).await;
        if witnesses.is_empty() {
            return false;
        }
        let marked = self.changelogs.mark_with(gfid, witnesses, &pending, Changelog::CLEAN, None).await;
        self.changelogs.must_be_recorded(&marked).is_ok()
    }

    async fn accuse(&self, gfid: Gfid, witnesses: ChildSet, lost: Lost, slot: Slot, index: Option<Dict>) -> bool {
        let witnesses = self.accusers(gfid, witnesses, lost, slot).await;
        if witnesses.is_empty() {
            return false;
        }
        let marked = self.changelogs.mark(gfid, witnesses, lost.by, slot, Changelog::CLEAN, index).await;
        self.changelogs.must_be_recorded(&marked).is_ok()
    }

    /// The `witnesses` that have a change. Where those that made it are no quorum, a copy counts that has been healed
    /// since. Only these get the mark, because it makes a copy look like the good one.
    async fn accusers(&self, gfid: Gfid, witnesses: ChildSet, lost: Lost, slot: Slot) -> ChildSet {
        let (others, keepers) = (witnesses.minus(lost.by), witnesses.and(lost.kept).minus(lost.by));
        if keepers.is_empty() || keepers == others || self.children.is_quorum(keepers) {
            return keepers;
        }
        let reports = self.changelogs.reports_on(gfid, others).await;
        let answered = others.filter(|id| matches!(reports[id], PresenceReport::Present(_)));
        keepers.or(answered.filter(|id| keepers.minus(answered).is_empty() && !is_accused(&reports, id, slot)))
    }
}

/// The combined reply to an FSYNCDIR. It fails if any child failed, except one that is away or lacks the directory. A
/// child whose disk has failed counts as away: its process answers until the next health check.
fn synced_everywhere(mut replies: Replies) -> Outcome<Reply> {
    // EBADFD: the directory was not there when the connection began, as on an exchanged disk.
    const EXCUSED: [Errno; 6] =
        [Errno::ENOTCONN, Errno::ENOENT, Errno::ESTALE, Errno::EBADFD, Errno::EIO, Errno::EROFS];
    let failed = replies.iter_mut().find_map(|(_, reply)| match reply {
        Some(Err(failure)) if !EXCUSED.contains(&failure.errno) => Some(failure.clone()),
        _ => None,
    });
    failed.map_or_else(|| first_success(replies), Err)
}
