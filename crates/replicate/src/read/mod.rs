//! Reads: from one good copy, and from the next one as well when that fails or is late.
//!
//! * [`copies`]: which copies of an inode are good, and when the bricks are asked again;
//! * [`lookup`], [`list`]: names; [`known_names`], [`hints`], [`pending`]: caches that save requests for names;
//! * [`told_size`], [`gaps`]: copies that are behind while a file grows; [`link_count`]: those whose names are healed;
//! * [`split_brain`]: the xattrs with which a user inspects and resolves a split-brain.

pub(crate) mod copies;
pub(crate) mod gaps;
pub(crate) mod hints;
pub(crate) mod known_names;
pub(crate) mod link_count;
pub(crate) mod list;
pub(crate) mod lookup;
pub(crate) mod pending;
pub(crate) mod split_brain;
pub(crate) mod told_size;
mod unmarked;

use std::sync::{Arc, OnceLock};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mortar_logic::replicate::read_child;
use mortar_logic::replicate::read_child::HashMode;
use mortar_set::children::Children;
use mortar_types::{ChildSet, Context, Errno, Failure, FileType, Gfid, Outcome, Remarks, Reply, Request, SubvolId};
use tokio::time::Instant;

use crate::inode::{Inode, LastLookup};
use crate::missed::{self, GoodCopies};
use crate::scheme::{Fds, OpenFd};
use copies::Copies;
use told_size::end_of_file;

/// Which good copy a read goes to.
pub(crate) struct Preference {
    /// The child that the volume's options name.
    pub(crate) configured: Option<SubvolId>,
    /// The child on this node, once known.
    pub(crate) local: OnceLock<SubvolId>,
    pub(crate) mode: HashMode,
}

pub(crate) struct Reader {
    pub(crate) children: Arc<Children>,
    pub(crate) fds: Arc<Fds>,
    pub(crate) copies: Arc<Copies>,
    pub(crate) preference: Preference,
}

impl Reader {
    /// The child to read from, among those in `readable` that are up.
    pub(crate) fn choose(&self, readable: ChildSet, gfid: Gfid, ctx: &Context, kind: FileType) -> Option<SubvolId> {
        let Preference { configured, local, mode } = &self.preference;
        let policy = read_child::Policy { preferred: configured.or_else(|| local.get().copied()), mode: *mode };
        let readable = readable.and(self.children.up());
        let is_dir = kind == FileType::Directory;
        read_child::choose(&policy, readable, &gfid, ctx.pid.0, is_dir, &self.children.load())
    }

    /// Like [`Self::choose`], but takes a copy that may lack the last change only if no other is left.
    pub(crate) fn choose_latest(
        &self,
        readable: ChildSet,
        gfid: Gfid,
        ctx: &Context,
        known: &LastLookup,
    ) -> Option<SubvolId> {
        let latest = readable.and(known.readable.latest);
        self.choose(latest, gfid, ctx, known.kind).or_else(|| self.choose(readable, gfid, ctx, known.kind))
    }

    /// A read-only request about an inode, perhaps through an open file.
    pub(crate) async fn read(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let gfid = request.gfid().ok_or(Errno::EINVAL)?;
        let fd = self.fds.of(&request)?;
        self.children.up_quorum()?;
        self.read_one(ctx, gfid, fd.as_ref(), request).await
    }

    pub(crate) async fn read_one(
        &self,
        ctx: &Context,
        gfid: Gfid,
        fd: Option<&Arc<OpenFd>>,
        request: Request,
    ) -> Outcome<Reply> {
        let inode = self.copies.inodes.get(gfid);
        let locked_since = inode.data.held_since();
        let is_writer = || locked_since.is_some() && locked_since == inode.data.held_since();
        let known = self.copies.known(ctx, &inode, fd).await?;
        let known = self.with_own_changes(ctx, &inode, fd, known).await?;
        let told = inode.told_size.get();
        let mut reply = match self.read_at(ctx, gfid, fd, &request, &known, told).await {
            // All copies cached as good are down. Ask again: another copy may have been healed since.
            Err(failure) if failure.errno == Errno::ENOTCONN => {
                let again = self.copies.refresh(ctx, &inode, fd).await.map_err(|_| failure)?;
                let again = self.with_own_changes(ctx, &inode, fd, again).await?;
                self.read_at(ctx, gfid, fd, &request, &again, told).await?
            }
            outcome if known.contents.may_show_gap(&request, &outcome, is_writer()) => {
                cov_mark::hit!(new_zeros_are_read_again);
                // Read again even from the same copy: a heal may have filled the gap and taken the accusation back.
                let again = Box::pin(self.copies.refresh(ctx, &inode, fd)).await?;
                let again = self.with_own_changes(ctx, &inode, fd, again).await?;
                self.read_at(ctx, gfid, fd, &request, &again, told).await?
            }
            outcome => outcome?,
        };
        if let Some(shown) = link_count::shown_in(&mut reply)
            && known.links.is_some_and(|links| links.doubts(shown.nlink))
            && let Some(links) = self.copies.link_count(ctx, &inode, fd).await?
        {
            links.correct(&mut shown.nlink);
        }
        if let Some(size) = end_of_file(&request, &reply) {
            inode.told_size.tell(size, told);
        }
        if matches!(request, Request::Stat(_))
            && !self.children.quorum.is_met(known.readable.metadata_sources, self.children.len())
        {
            Remarks::of_mut(reply.xdata_mut()).lacks_quorum = true;
        }
        Ok(reply)
    }

    /// Returns `known`, or waits for a later state if all of its good copies have missed a change of this client.
    async fn with_own_changes(
        &self,
        ctx: &Context,
        inode: &Arc<Inode>,
        fd: Option<&Arc<OpenFd>>,
        mut known: LastLookup,
    ) -> Outcome<LastLookup> {
        loop {
            let good = GoodCopies { copies: known.readable.data, generation: known.generation };
            let Some(until) = missed::check((&self.children, &self.fds), inode, fd, good).await? else {
                return Ok(known);
            };
            self.children.wait_for_change(good.generation, until).await;
            known = Box::pin(self.copies.refresh(ctx, inode, fd)).await?;
        }
    }

    /// Reads from the copies that are known to be good, one after the other, until one has `told` bytes.
    async fn read_at(
        &self,
        ctx: &Context,
        gfid: Gfid,
        fd: Option<&Arc<OpenFd>>,
        request: &Request,
        known: &LastLookup,
        told: u64,
    ) -> Outcome<Reply> {
        // A copy that is good enough to list a directory is also believed when it says that a name is absent.
        let decides_absence = matches!(request, Request::Lookup(_));
        let mut untried = known.readable.both();
        if untried.is_empty() && known.kind == FileType::Directory {
            // The copies with the right attributes lack names, as before a merge or when only the arbiter has missed none.
            untried = if decides_absence { known.readable.informed } else { known.readable.metadata };
        }
        if untried.is_empty() {
            untried = self.copies.chosen(gfid);
        }
        if untried.is_empty() {
            // With good contents on one copy and good attributes on another there is no split-brain, and a heal soon
            // makes one of them whole. The heal of the attributes itself may accuse the copy with the contents.
            let will_heal = !known.readable.data.is_empty() && !known.readable.metadata_sources.is_empty();
            return Err(if will_heal { Failure::without_good_copy() } else { Errno::EIO.into() });
        }
        let is_short = |reply: &Reply| end_of_file(request, reply).is_some_and(|end| end < told);
        let mut short = None;
        let mut last = Errno::ENOTCONN.into();
        // Healers and movers can wait, so their slow reads are not repeated on a second copy.
        let hurries = !ctx.pid.is_internal();
        let mut asked = FuturesUnordered::new();
        let mut next = self.choose_latest(untried, gfid, ctx, known);
        loop {
            let Some(child) = next.take() else { return short.ok_or(last) };
            untried.remove(child);
            asked.push(self.ask_one(ctx, request.clone(), child, fd));
            let late = tokio::time::sleep(self.children.late_after(child));
            tokio::pin!(late);
            // Wait until another copy must be asked too: one has failed or is too short, or this one is late.
            while next.is_none() {
                tokio::select! {
                    biased;
                    answered = asked.next() => match answered {
                        Some(Ok(reply)) if is_short(&reply) => {
                            short.get_or_insert(reply);
                            untried = untried.and(known.readable.latest);
                            next = self.choose(untried, gfid, ctx, known.kind);
                        }
                        Some(Ok(reply)) => return Ok(reply),
                        Some(Err(failure)) if decides_absence && failure.errno == Errno::ENOENT => return Err(failure),
                        Some(Err(failure)) if may_differ_elsewhere(failure.errno) => {
                            last = failure;
                            next = self.choose_latest(untried, gfid, ctx, known);
                        }
                        Some(Err(failure)) => return Err(failure),
                        None => return short.ok_or(last),
                    },
                    // Skip copies that may lack the last change: their stale reply could arrive first.
                    () = &mut late, if hurries && !late.is_elapsed() => {
                        next = self.choose(untried.and(known.readable.latest), gfid, ctx, known.kind);
                    }
                }
            }
        }
    }

    async fn ask_one(
        &self,
        ctx: &Context,
        request: Request,
        child: SubvolId,
        fd: Option<&Arc<OpenFd>>,
    ) -> Outcome<Reply> {
        let sent = Instant::now();
        let outcome = self.fds.send_one(ctx, request, child, fd).await;
        if outcome.is_ok() {
            self.children.answered(child, sent.elapsed());
        }
        outcome
    }
}

/// Whether another copy could answer better: this one is gone, broken or not open here. Any other error (no permission, no such
/// xattr, bad range) would come from every good copy.
const fn may_differ_elsewhere(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::ENOTCONN
            | Errno::EIO
            | Errno::ENOENT
            | Errno::ESTALE
            | Errno::EBADF
            | Errno::EBADFD
            | Errno::ETIMEDOUT
            | Errno::EUCLEAN
            | Errno::ENOSYS
            | Errno::EPROTO
    )
}
