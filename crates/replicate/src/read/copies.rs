//! Which copies of an inode are good, as the bricks said last, and when they are asked again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mortar_logic::replicate::lookup as rules;
use mortar_logic::replicate::readable::{self, InodeReport};
use mortar_set::children::Children;
use mortar_types::fop::{Fstat, Lookup, LookupReply};
use mortar_types::{ChildSet, Context, Dict, Errno, FileType, Gfid, Iatt, Moment, Outcome, Reply, Value, keys};
use tokio::time::Instant;

use super::gaps::SeenContents;
use super::link_count::{self, LinkCount};
use super::lookup::{LookupReplies, failure_with, identity, report, typed, without_displaced};
use super::pending::IndexStatus;
use crate::changelogs::Changelogs;
use crate::healer::Healer;
use crate::inode::{Inode, Inodes, LastLookup};
use crate::scheme::{Fds, OpenFd};

/// How long a change relies on a cached accusation before the bricks are asked again. Limits the cost of asking while a
/// heal runs.
const DISTRUST_LASTS: Duration = Duration::from_millis(100);

/// How long the result of a lookup is cached. Limits how stale a read can be when only another client has lost a copy.
/// Equal to the time for which a mount caches attributes of bricks that make no promises (`attribute-timeout`).
pub(crate) const BELIEVED_FOR: Duration = Duration::from_secs(1);

/// The longest time that the result of a lookup is used while a brick is slow to answer a new one: about as long as it
/// takes to give such a brick up.
const BELIEVED_AT_MOST: Duration = Duration::from_secs(2);

/// How long a read waits for a new lookup before it goes on with the cached result.
const ANSWER_WAIT: Duration = Duration::from_millis(50);

/// The parent and name of an inode, for the healer; null and empty if unknown.
#[derive(Clone, Copy)]
pub(crate) struct NameInParent<'a> {
    pub(crate) parent: Gfid,
    pub(crate) name: &'a Bytes,
}

pub(crate) struct Copies {
    pub(crate) children: Arc<Children>,
    pub(crate) fds: Arc<Fds>,
    pub(crate) inodes: Arc<Inodes>,
    pub(crate) changelogs: Arc<Changelogs>,
    pub(crate) healer: Arc<Healer>,
    pub(crate) pending: IndexStatus,
}

impl Copies {
    /// What is known of an inode's copies. Asks the bricks when nothing is known, or when children came or went since. When no copy
    /// is good, it asks each time, because a healer that settles a split-brain tells no client.
    pub(crate) async fn known(
        &self,
        ctx: &Context,
        inode: &Arc<Inode>,
        fd: Option<&Arc<OpenFd>>,
    ) -> Outcome<LastLookup> {
        let remembered = inode.known(self.children.generation()).filter(|known| !known.readable.both().is_empty());
        let Some(known) = remembered else { return self.refresh(ctx, inode, fd).await };
        let age = known.learnt.elapsed();
        if age < BELIEVED_FOR {
            return Ok(known);
        }
        if age >= BELIEVED_AT_MOST {
            return self.refresh(ctx, inode, fd).await;
        }
        tokio::time::timeout(ANSWER_WAIT, self.refresh(ctx, inode, fd)).await.unwrap_or(Ok(known))
    }

    /// As [`Self::known`], but waits for the volume's policy to settle a split-brain. The caller must hold no lock.
    pub(crate) async fn known_or_settled(&self, ctx: &Context, inode: &Arc<Inode>) -> Outcome<LastLookup> {
        let known = self.known(ctx, inode, None).await?;
        if known.readable.both().is_empty() && !ctx.pid.is_internal() && self.healer.apply_policy(inode.gfid).await {
            return self.refresh(ctx, inode, None).await;
        }
        Ok(known)
    }

    /// As [`Self::known`], before a change that only good copies may make. A heal makes a distrusted copy good and tells no
    /// client, so while a copy that is up is distrusted, the bricks are asked again from time to time.
    pub(crate) async fn known_lately(
        &self,
        ctx: &Context,
        inode: &Arc<Inode>,
        fd: Option<&Arc<OpenFd>>,
    ) -> Outcome<LastLookup> {
        let known = self.known(ctx, inode, fd).await?;
        let up = self.children.up();
        let with_contents = self.children.with_contents(up);
        if with_contents.minus(known.readable.both()).is_empty() || known.learnt.elapsed() < DISTRUST_LASTS {
            return Ok(known);
        }
        Ok(self.refresh(ctx, inode, fd).await.unwrap_or(known))
    }

    /// Asks all bricks about an inode's copies.
    pub(crate) async fn refresh(
        &self,
        ctx: &Context,
        inode: &Arc<Inode>,
        fd: Option<&Arc<OpenFd>>,
    ) -> Outcome<LastLookup> {
        self.ask_all(ctx, inode, fd, false).await
    }

    /// Asks all bricks for a file's right link count. Fails only if asking again may help, so that no doubted count is shown
    /// for want of a brick.
    pub(crate) async fn link_count(
        &self,
        ctx: &Context,
        inode: &Arc<Inode>,
        fd: Option<&Arc<OpenFd>>,
    ) -> Outcome<Option<LinkCount>> {
        match Box::pin(self.refresh(ctx, inode, fd)).await {
            Err(failure) if failure.lacks_a_brick() => Err(failure),
            known => Ok(known.ok().and_then(|known| known.links)),
        }
    }

    /// As [`Self::refresh`], for a caller that finds out itself whether the file was removed.
    pub(crate) async fn refresh_even_if_removed(&self, ctx: &Context, inode: &Arc<Inode>) -> Outcome<LastLookup> {
        self.ask_all(ctx, inode, None, true).await
    }

    /// `takes_removed`: a file that only stale copies still have is no error.
    async fn ask_all(
        &self,
        ctx: &Context,
        inode: &Arc<Inode>,
        fd: Option<&Arc<OpenFd>>,
        takes_removed: bool,
    ) -> Outcome<LastLookup> {
        let ctx = &Context::internal(ctx.pid);
        let (up, began) = (self.children.up_quorum()?, Moment::now());
        let generation = self.children.generation();
        let mut xdata = Dict::new();
        self.ask(&mut xdata, false);
        // An application that has found a file by name must be able to finish with it, even if another client removes
        // or replaces the file meanwhile. Bricks keep such files for a moment.
        xdata.set(keys::UNLINKED_LOOKUP, Value::Int(1));
        let gfid = inode.gfid;
        let lookup =
            Lookup { gfid, parent: Gfid::NULL, flags: 0, name: bytes::Bytes::new(), xdata: Some(xdata.clone()) };
        let asked = Instant::now();
        let replies = self.children.broadcast(ctx, up, &lookup.into()).await;
        let mut replies = without_displaced(typed(replies));
        self.changelogs.fences.fence_silent(&replies).await?;
        self.pending.learn(generation, asked, up, &replies);
        if let Some(open) = fd
            && replies.iter().any(|(_, reply)| is_missing(reply.as_ref()))
        {
            let fstat = Fstat { gfid, fd: mortar_types::Fd::ANONYMOUS, xdata: Some(xdata) };
            self.ask_through_open_file(ctx, fstat, open, up, &mut replies).await?;
        }
        let reports = replies.map(|_, reply| report(reply.as_ref()));
        let among = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
        let has_lost = replies.select(|_, reply| is_missing(reply.as_ref()));
        let has_answered = among.or(has_lost);
        if !among.is_empty() && !self.children.is_quorum(has_answered) {
            // The copies that did not answer may accuse those that did.
            let silent = reports.iter().filter(|(id, _)| !has_answered[*id]).filter_map(|(_, report)| match report {
                rules::LookupReport::Failed(errno) => Some(*errno),
                _ => None,
            });
            return Err(rules::final_errno(silent).into());
        }
        let Some((_, kind)) = identity(&reports, among) else {
            let errno = rules::final_errno(reports.iter().filter_map(|(_, report)| match report {
                rules::LookupReport::Failed(errno) => Some(*errno),
                _ => None,
            }));
            return Err(failure_with(replies, errno));
        };
        let is_dir = kind == FileType::Directory;
        if !has_lost.is_empty() && (is_dir || !takes_removed && has_a_name(&replies)) {
            let informed = self.changelogs.find_informed(gfid, &self.changelogs.reports(&replies)).await;
            if informed.is_empty() && self.children.was_any_down(among, began) {
                return Err(Errno::ENOTCONN.into());
            }
            // The copy that has the file may be unable to tell its directory, whose marks would decide.
            let is_outvoted = self.children.quorum.is_configured() && has_lost.is_majority_of(self.children.len());
            let is_certain = is_dir || !informed.is_empty() || is_outvoted || self.changelogs.fences.are_fenced(among);
            if informed.and(among).is_empty() && is_certain {
                // It was removed. A stale copy would go on showing names in a directory, or stand in for a file that
                // has moved to another replica set.
                return Err(Errno::ESTALE.into());
            }
        }
        let known = self.interpret(
            &replies,
            among,
            generation,
            (gfid, kind),
            NameInParent { parent: Gfid::NULL, name: &Bytes::new() },
        );
        let mut known = LastLookup { learnt: asked, ..known };
        self.settle_names(gfid, &replies, &mut known).await;
        if among == up {
            inode.learn(known.clone());
        }
        Ok(known)
    }

    /// Asks about a file that was unlinked while open, which only its fd still reaches. The answers to `fstat` replace
    /// those in `replies`.
    async fn ask_through_open_file(
        &self,
        ctx: &Context,
        fstat: Fstat,
        open: &Arc<OpenFd>,
        up: ChildSet,
        replies: &mut LookupReplies,
    ) -> Outcome<()> {
        let stats = self.fds.send(ctx, &fstat.into(), open.open_at().and(up), Some(open)).await;
        for (id, stat) in stats.iter() {
            if let Some(Ok(Reply::StatReply(stat))) = stat {
                let postparent = Iatt::default();
                replies[id] = Some(Ok(LookupReply { stat: stat.stat, postparent, xdata: stat.xdata.clone() }));
            }
        }
        // An unlinked copy, and its accusations of the others, are lost when its brick stops. So fewer copies than a
        // quorum may all be stale.
        let left = replies.select(|_, reply| matches!(reply, Some(Ok(_))));
        if !left.is_empty() && !self.children.is_quorum(left) {
            return Err(Errno::EIO.into());
        }
        Ok(())
    }

    pub(crate) fn interpret(
        &self,
        replies: &LookupReplies,
        among: ChildSet,
        generation: u64,
        (gfid, kind): (Gfid, FileType),
        place: NameInParent<'_>,
    ) -> LastLookup {
        let reports = replies.map(|id, reply| match reply {
            Some(Ok(reply)) if among[id] => Some(InodeReport {
                kind,
                size: reply.stat.size,
                counters: self.changelogs.keys.parse(reply.xdata.as_ref()),
                locked: reply.xdata.as_ref().and_then(|x| x.get_i64(keys::INODELK_COUNT)).unwrap_or(0) > 0,
                links: reply.stat.nlink,
                changed: reply.stat.ctime,
            }),
            _ => None,
        });
        if readable::needs_heal(&reports) || readable::has_short_copy(&reports, self.children.arbiters) {
            self.healer.suspect(gfid, place.parent, place.name);
        }
        let readable = readable::interpret(&reports, self.children.arbiters, self.children.quorum);
        let good = readable.data.iter().filter_map(|id| Some(&replies[id].as_ref()?.as_ref().ok()?.stat));
        let contents = SeenContents::of(good);
        LastLookup { generation, learnt: Instant::now(), kind, readable, contents, links: None }
    }

    /// Finds the right [link count](link_count), and prefers the copies that have it. Where the counts differ, the change
    /// times are only a hint, because any later change moves them too. The counters of the parent directories decide.
    pub(crate) async fn settle_names(&self, gfid: Gfid, replies: &LookupReplies, known: &mut LastLookup) {
        if known.kind == FileType::Directory {
            return;
        }
        let having = replies.select(|_, reply| matches!(reply, Some(Ok(reply)) if reply.stat.gfid == gfid));
        let (latest, may_be_healed) = (known.readable.latest.and(having), link_count::may_be_healed(replies));
        let mut count = link_count::agreed(replies, if may_be_healed { having } else { latest });
        if count.is_none() {
            let knowing = self.changelogs.that_know_names(gfid, having).await;
            count = link_count::agreed(replies, knowing);
            if count.is_none() && knowing.len() > 1 {
                // A heal may have ended since the replies, and taken the counters back.
                cov_mark::hit!(link_counts_are_asked_for_again);
                let lookup = Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
                let ctx = Context::internal(Context::default().pid);
                let now = typed(self.children.broadcast(&ctx, knowing, &lookup.into()).await);
                count = link_count::agreed(&now, knowing);
            }
            let right = latest.filter(|id| count.map_or(knowing[id], |it| link_count::on(replies, id) == Some(it)));
            if !right.is_empty() {
                known.readable.latest = right;
            }
        }
        let count = count.or_else(|| link_count::agreed(replies, latest));
        known.links = count.map(|count| LinkCount { count, may_be_healed });
    }

    /// Adds this layer's questions to the xdata of a lookup. It never asks a brick to assign a gfid to an object that
    /// has none: that must be done under locks.
    pub(crate) fn ask(&self, xdata: &mut Dict, named: bool) {
        xdata.remove(keys::GFID_REQ);
        self.changelogs.keys.request(xdata);
        xdata.set(keys::INODELK_DOM_COUNT, Value::str(self.children.layer.clone()));
        if named {
            xdata.set(keys::PARENT_ENTRYLK, Value::Uint(0));
        }
        xdata.set(keys::LINK_COUNT, Value::Str(bytes::Bytes::from_static(keys::XATTROP_INDEX_COUNT.as_bytes())));
    }

    /// Whether no brick accuses any copy. `None` when the bricks have not said so lately.
    pub(crate) fn is_nothing_pending(&self, generation: u64) -> Option<bool> {
        self.pending.is_nothing(generation)
    }

    /// The copy that the user has chosen to read in a split-brain.
    pub(crate) fn chosen(&self, gfid: Gfid) -> ChildSet {
        self.inodes.peek(gfid).and_then(|inode| inode.chosen_copy()).into_iter().collect()
    }
}

/// Whether a child says that it does not have the inode.
fn is_missing(reply: Option<&Outcome<LookupReply>>) -> bool {
    matches!(reply, Some(Err(failure)) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE))
}

fn has_a_name(replies: &LookupReplies) -> bool {
    replies.iter().any(|(_, reply)| matches!(reply, Some(Ok(reply)) if reply.stat.nlink > 0))
}
