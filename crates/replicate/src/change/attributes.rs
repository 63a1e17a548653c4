//! Changes of attributes: under the kept metadata lock, without a dirty mark while every child takes part.

use std::sync::Arc;
use std::time::Duration;

use mortar_logic::replicate::changelog::{Changelog, Slot};
use mortar_logic::replicate::informed::PresenceReport;
use mortar_logic::replicate::unsynced::ChangedAspect;
use mortar_logic::replicate::verdict::{self, Mark, Terms};
use mortar_set::all_children::{Replies, answer, outcomes};
use mortar_set::children::Children;
use mortar_set::locks::gate::Range;
use mortar_set::locks::gone;
use mortar_set::locks::kept::LockKind;
use mortar_types::{ChildSet, Context, Errno, Failure, FileType, Gfid, Moment, Outcome, Reply, Request, Timespec};

use super::follow::send_and_follow;
use super::unsynced::Unsynced;
use super::writers::StoppedWriters;
use super::{Tries, stale_stat};
use crate::changelogs::Changelogs;
use crate::inode::Inode;
use crate::read::copies::Copies;
use crate::scheme::{Fds, Hold, KeptLocks, OpenFd};

/// How long the first attempt waits for the metadata lock while it keeps writers waiting.
const WRITERS_STOPPED_FOR: Duration = Duration::from_millis(200);

/// A change that is locked, and marked where that is needed.
struct LockedAttributes {
    /// The metadata lock. `None` if the caller already holds it.
    hold: Option<Hold>,
    writers: Option<StoppedWriters>,
    /// See [`Context::granted_at`].
    granted_at: Option<Moment>,
    kind: FileType,
    /// The copies with good attributes.
    good: ChildSet,
    /// The copies that the change goes to: a quorum.
    targets: ChildSet,
    /// The errno that explains why children are missing from `targets`.
    refused: Option<Errno>,
    marked: bool,
    /// The children that no longer have the inode.
    gone: ChildSet,
}

pub(crate) struct AttributeChanges {
    pub(crate) children: Arc<Children>,
    pub(crate) fds: Arc<Fds>,
    pub(crate) copies: Arc<Copies>,
    pub(crate) changelogs: Arc<Changelogs>,
    pub(crate) locks: Arc<KeptLocks>,
    pub(crate) unsynced: Arc<Unsynced>,
    /// Skip the dirty mark while every child takes part (`cluster.optimistic-change-log`).
    pub(crate) is_optimistic: bool,
}

impl AttributeChanges {
    /// SETATTR, SETXATTR, REMOVEXATTR, XATTROP and their forms for open files.
    pub(crate) async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let fd = self.fds.of(&request)?;
        let inode = self.copies.inodes.get(request.gfid().ok_or(Errno::EINVAL)?);
        self.children.up_quorum()?;
        let _order = inode.attributes.enter(Range::ALL).await;
        let mut tries = Tries::default();
        let begun = loop {
            match self.begin(ctx, &request, &inode, fd.as_ref()).await {
                Ok(begun) => break begun,
                Err(failure) => tries.again(&self.children, failure)?,
            }
        };
        let LockedAttributes { hold, writers, granted_at, kind, good, targets, refused, marked, gone: gone_before } =
            begun;
        assert!(marked || targets == self.children.everybody(), "a change that leaves a copy out has a dirty mark");
        let sessions = self.children.disk_sessions();
        let (locked, open) = (&Context { granted_at, ..ctx.clone() }, fd.as_ref());
        let call = |request, id| self.fds.send_one(locked, request, id, open);
        let mut replies = send_and_follow(&self.children, &request, [targets, good], call).await;
        drop(writers);
        // The permissions may have changed, so the bricks must check the next open.
        self.fds.drop_spare(inode.gfid);
        if let Some(mtime) = earliest_mtime(&replies) {
            inode.last_miss.set_time(mtime);
        }
        let terms = Terms { slot: Slot::Metadata, quorum: self.children.quorum, good: Some(good), refused };
        let gone = self.still_lacking(inode.gfid, gone_before.or(gone(&replies)), fd.is_some()).await;
        let verdict = verdict::judge(&outcomes(&replies), &terms);
        let verdict = self.changelogs.fences.confirm(ctx, verdict, &replies, gone).await;
        assert!(
            verdict.accounts_for_all(replies.len()),
            "every copy without the change is accused, or the dirty mark stays"
        );
        match &verdict.mark {
            Mark::Clean if !marked => {}
            Mark::Clean => self.lower(inode.gfid, targets, hold.as_ref()).await,
            Mark::Accuse(missed) => {
                inode.distrust_metadata(*missed);
                if kind == FileType::Regular && !missed.and(gone).is_empty() {
                    cov_mark::hit!(attributes_change_on_a_file_that_a_copy_lacks);
                }
                let pending = verdict::attribute_accusations(*missed, gone, self.children.len(), kind);
                let lowers = marked && verdict.done.and(revoked(hold.as_ref())).is_empty();
                let lower = Changelog::in_slot(Slot::Metadata, u32::from(lowers)).negated();
                let recorded = self.changelogs.record(inode.gfid, verdict.done, &pending, lower, None).await;
                give_back(hold.as_ref());
                let is_recorded = self.changelogs.must_be_recorded(&recorded);
                is_recorded.inspect_err(|_| self.unsynced.doubt(inode.gfid, ChangedAspect::Attributes))?;
            }
            Mark::StayDirty => {
                let mut is_recorded = !verdict.done.is_empty();
                if is_recorded && !marked {
                    let (nobody, raise) = (ChildSet::NONE, Changelog::in_slot(Slot::Metadata, 1));
                    let raised =
                        self.changelogs.mark(inode.gfid, verdict.done, nobody, Slot::Metadata, raise, None).await;
                    is_recorded = raised.is_recorded();
                }
                if !is_recorded {
                    self.unsynced.doubt(inode.gfid, ChangedAspect::Attributes);
                }
                inode.forget();
                give_back(hold.as_ref());
            }
        }
        if verdict.mark != Mark::StayDirty {
            self.unsynced.note(inode.gfid, ChangedAspect::Attributes, verdict.done, &sessions).await;
        }
        stale_stat::correct_link_counts(&self.copies, ctx, &mut replies).await?;
        answer(replies, verdict.answer)
    }

    /// Lowers the dirty mark on those of `marked` that have not revoked the lock.
    async fn lower(&self, gfid: Gfid, marked: ChildSet, hold: Option<&Hold>) {
        let lower = Changelog::in_slot(Slot::Metadata, 1).negated();
        self.changelogs.mark(gfid, marked.minus(revoked(hold)), ChildSet::NONE, Slot::Metadata, lower, None).await;
    }

    /// Those of `gone` that lack the inode now. An open file remembers for a while where it could not be opened, and a heal
    /// may have made it there since. Such a copy has missed the attributes like any other.
    async fn still_lacking(&self, gfid: Gfid, gone: ChildSet, is_open: bool) -> ChildSet {
        if gone.is_empty() || !is_open {
            return gone;
        }
        let reports = Box::pin(self.changelogs.reports_of(gfid)).await;
        let healed = gone.filter(|id| matches!(reports[id], PresenceReport::Present(_)));
        if !healed.is_empty() {
            cov_mark::hit!(healed_copy_misses_attributes);
        }
        gone.minus(healed)
    }

    /// Stops the writers that the request must not meet, and takes the metadata lock unless the caller has it.
    async fn lock(
        &self,
        ctx: &Context,
        request: &Request,
        (inode, kind): (&Arc<Inode>, FileType),
        fd: Option<&Arc<OpenFd>>,
    ) -> Outcome<(Option<StoppedWriters>, Option<Hold>)> {
        if ctx.has_lock {
            return Ok((None, None));
        }
        let mut patience = WRITERS_STOPPED_FOR;
        loop {
            // A mover has stopped the writers itself, and would wait for its own lock.
            let writers = match ctx.pid.is_internal() {
                true => None,
                false => StoppedWriters::for_request(&self.locks, request, (inode, kind), fd).await?,
            };
            let mut locking = std::pin::pin!(self.locks.hold_inode(inode, LockKind::Metadata, fd));
            if writers.is_none() {
                return Ok((None, Some(locking.await?)));
            }
            if let Ok(hold) = tokio::time::timeout(patience, &mut locking).await {
                return Ok((writers, Some(hold?)));
            }
            // A removal of the file waits for the first lock, and meanwhile bars the second one from those who come
            // before this client.
            cov_mark::hit!(stopped_writers_make_way);
            drop(writers);
            drop(locking.await?);
            patience *= 2;
        }
    }

    /// Locks the inode, marks it where that is needed, and finds the copies that the change goes to.
    async fn begin(
        &self,
        ctx: &Context,
        request: &Request,
        inode: &Arc<Inode>,
        fd: Option<&Arc<OpenFd>>,
    ) -> Outcome<LockedAttributes> {
        let known = self.copies.known_lately(ctx, inode, fd).await?;
        let (kind, mut good) = (known.kind, known.readable.metadata);
        if good.is_empty() {
            if !known.readable.metadata_sources.is_empty() {
                cov_mark::hit!(change_waits_while_only_the_arbiter_has_the_attributes);
                return Err(Failure::without_good_copy());
            }
            return Err(Errno::EIO.into());
        }
        let (writers, hold) = Box::pin(self.lock(ctx, request, (inode, kind), fd)).await?;
        let granted_at = Some(Moment::now());
        hold.as_ref().map_or(Ok(()), Hold::check)?;
        writers.as_ref().map_or(Ok(()), StoppedWriters::check)?;
        let mut targets = hold.as_ref().map_or_else(|| self.children.up(), Hold::valid);
        let mut refused = hold.as_ref().and_then(|hold| hold.grant.refused());
        let marked = !self.is_optimistic || targets != self.children.everybody();
        let mark = Changelog::in_slot(Slot::Metadata, 1);
        let up = self.children.up();
        let mut gone = hold.as_ref().map_or_else(|| ChildSet::NONE, |hold| up.and(hold.grant.gone()));
        if marked {
            let raised = self.changelogs.mark(inode.gfid, targets, ChildSet::NONE, Slot::Metadata, mark, None).await;
            good = raised.informed(Slot::Metadata);
            gone = gone.or(raised.gone);
            targets = raised.done;
            refused = refused.or(raised.errno);
        }
        // With no quorum configured, one copy is enough for a change, but it must be a good one.
        let is_on_good = !good.and(targets).is_empty();
        if self.children.is_quorum(targets) && is_on_good {
            match self
                .changelogs
                .fences
                .fence_all_but(targets.or(gone))
                .await
                .and_then(|()| self.changelogs.fences.check_locks(ctx))
            {
                Ok(()) => {
                    return Ok(LockedAttributes {
                        hold,
                        writers,
                        granted_at,
                        kind,
                        good,
                        targets,
                        refused,
                        marked,
                        gone,
                    });
                }
                Err(refusal) => refused = Some(refusal.errno),
            }
        }
        if !is_on_good {
            refused = refused.or(Some(Errno::EIO));
        }
        if marked && !targets.is_empty() {
            self.lower(inode.gfid, targets, hold.as_ref()).await;
        }
        give_back(hold.as_ref());
        Err(refused.unwrap_or(Errno::ENOTCONN).into())
    }
}

/// The earliest modification time that a SETATTR has changed a copy's time to.
fn earliest_mtime(replies: &Replies) -> Option<Timespec> {
    let times = replies.iter().filter_map(|(_, reply)| match reply {
        Some(Ok(Reply::ChangeReply(reply))) if reply.post.mtime != reply.pre.mtime => Some(reply.post.mtime),
        _ => None,
    });
    times.min()
}

fn revoked(hold: Option<&Hold>) -> ChildSet {
    hold.map_or(ChildSet::NONE, Hold::revoked)
}

fn give_back(hold: Option<&Hold>) {
    if let Some(hold) = hold {
        hold.give_back();
    }
}
