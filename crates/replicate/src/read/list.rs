//! Listing a directory from one child, and going on at another one when that is lost.
//!
//! Offsets belong to one brick, so a listing stays with the child where it began. When that child is lost half-way, even if it
//! is back by now, the listing starts again at a good one and leaves out the names that the caller has had: it neither
//! fails nor shows a name twice. A caller that goes back to an earlier offset has not had the names after it: a mount drops
//! what it has fetched ahead.

use std::sync::Arc;

use mortar_logic::listed::{Listed, retain, set_offset};
use mortar_set::children::Children;
use mortar_types::fop::ReaddirpReply;
use mortar_types::{ChildSet, Context, Errno, Failure, Fd, FileType, Gfid, Outcome, Reply, Request, SubvolId, keys};
use tokio::time::Instant;

use super::Reader;
use super::copies::Copies;
use super::lookup::is_hidden;
use crate::changelogs::strip_counters;
use crate::scheme::{Fds, OpenFd};

/// The progress of the listing of an open directory.
#[derive(Default)]
pub(crate) struct Listing {
    lister: Option<Lister>,
    listed: Listed,
}

/// The child whose offsets the caller has. In a later epoch it may have missed names, or have another disk.
#[derive(Clone, Copy)]
struct Lister {
    child: SubvolId,
    epoch: u64,
}

pub(crate) struct Listings {
    pub(crate) children: Arc<Children>,
    pub(crate) fds: Arc<Fds>,
    pub(crate) copies: Arc<Copies>,
    pub(crate) reader: Arc<Reader>,
}

impl Listings {
    /// READDIR and READDIRP.
    pub(crate) async fn list(
        &self,
        ctx: &Context,
        gfid: Gfid,
        fd: Fd,
        offset: u64,
        mut request: Request,
    ) -> Outcome<Reply> {
        self.children.up_quorum()?;
        let open = self.fds.get(fd)?;
        match &open {
            Some(open) if offset == 0 => *open.listing.lock() = Listing::default(),
            Some(open) => set_offset(&mut request, open.listing.lock().listed.resume(offset)),
            None => {}
        }
        let mut lister = open.as_ref().and_then(|open| open.listing.lock().lister);
        let (mut reply, child) = loop {
            let (mut reply, from) = match lister {
                Some(lister) => self.go_on(ctx, gfid, open.as_ref(), (lister, offset), &mut request).await?,
                // An offset without an open directory comes from the child that reads of this inode prefer.
                None => self.list_elsewhere(ctx, gfid, open.as_ref(), None, &request).await?,
            };
            let Some(next) = tidy(gfid, open.as_deref(), &mut reply) else { break (reply, from.child) };
            set_offset(&mut request, next);
            lister = Some(from);
        };
        *self.copies.inodes.get(gfid).listed.lock() = Some(Instant::now());
        if let Reply::ReaddirpReply(reply) = &mut reply {
            reply.entries.iter_mut().for_each(|entry| strip_counters(&mut entry.xdata));
            self.distrust_entries(ctx, gfid, open.as_ref(), child, reply).await;
        }
        Ok(reply)
    }

    /// The next page from `lister`, or the first page of a new beginning for a caller that has got as far as `offset`.
    async fn go_on(
        &self,
        ctx: &Context,
        gfid: Gfid,
        open: Option<&Arc<OpenFd>>,
        (lister, offset): (Lister, u64),
        request: &mut Request,
    ) -> Outcome<(Reply, Lister)> {
        let outcome = self.fds.send_one(ctx, request.clone(), lister.child, open).await;
        // EBADFD: the directory was not there when the connection began, as on an exchanged disk.
        let is_lost = outcome.as_ref().is_err_and(|failure| matches!(failure.errno, Errno::ENOTCONN | Errno::EBADFD));
        let must_restart = is_lost || self.children.epoch(lister.child) != lister.epoch;
        let Some(open) = open.filter(|open| must_restart && open.listing.lock().listed.is_whole()) else {
            return Ok((outcome?, lister));
        };
        set_offset(request, 0);
        let first = self.list_elsewhere(ctx, gfid, Some(open), is_lost.then_some(lister.child), request).await?;
        let listed = &mut open.listing.lock().listed;
        listed.outdate();
        listed.resume(offset);
        Ok(first)
    }

    /// Lists from a good child other than `lost`, and returns the reply with that child.
    async fn list_elsewhere(
        &self,
        ctx: &Context,
        gfid: Gfid,
        open: Option<&Arc<OpenFd>>,
        lost: Option<SubvolId>,
        request: &Request,
    ) -> Outcome<(Reply, Lister)> {
        let inode = self.copies.inodes.get(gfid);
        let known = match self.copies.is_nothing_pending(self.children.generation()) {
            Some(true) => self.copies.known(ctx, &inode, open).await?,
            // Some heal may be pending, so ask the bricks: the cache could choose a stale copy that lists removed
            // names.
            _ => self.copies.refresh(ctx, &inode, open).await?,
        };
        let mut untried = known.readable.data;
        if untried.is_empty() {
            // An informed arbiter has all names.
            untried = known.readable.informed;
        }
        if untried.is_empty() {
            if self.children.quorum.is_configured() && self.children.up() != self.children.everybody() {
                // The copy that is away may have names that the others have missed, and their listing would look
                // complete.
                return Err(Errno::EIO.into());
            }
            // Names that differ are united by a heal; until then one side is shown. A new brick is no side.
            let old = self.children.up().minus(self.copies.changelogs.fences.filling());
            untried = if old.is_empty() { self.children.up() } else { old };
        }
        let mut tried = ChildSet::NONE;
        if let Some(lost) = lost {
            untried.remove(lost);
            tried.insert(lost);
        }
        let mut last: Failure = Errno::ENOTCONN.into();
        let mut asked_again = false;
        loop {
            let Some(child) = self.reader.choose(untried, gfid, ctx, FileType::Directory) else {
                // All copies cached as good are down. Ask again: another copy may have been healed since.
                if asked_again || last.errno != Errno::ENOTCONN {
                    return Err(last);
                }
                asked_again = true;
                untried =
                    self.copies.refresh(ctx, &inode, open).await.map_err(|_| last.clone())?.readable.data.minus(tried);
                continue;
            };
            untried.remove(child);
            tried.insert(child);
            let lister = Lister { child, epoch: self.children.epoch(child) };
            match self.fds.send_one(ctx, request.clone(), child, open).await {
                Ok(reply) => {
                    if let Some(open) = open {
                        open.listing.lock().lister = Some(lister);
                    }
                    return Ok((reply, lister));
                }
                Err(failure) => last = failure,
            }
        }
    }

    /// Removes the gfid from entries whose attributes on `child` may be those of a copy that missed something. The layers above
    /// look up a name without one before they use it.
    pub(crate) async fn distrust_entries(
        &self,
        ctx: &Context,
        dir: Gfid,
        open: Option<&Arc<OpenFd>>,
        child: SubvolId,
        reply: &mut ReaddirpReply,
    ) {
        let up = self.children.up();
        let is_arbiter = self.children.is_arbiter(child);
        if ctx.pid.is_internal() || !is_arbiter && up.minus(ChildSet::only(child)).is_empty() {
            return;
        }
        let generation = self.children.generation();
        if self.copies.is_nothing_pending(generation).is_none() {
            // This lookup also reports whether heals are pending. If it fails, every entry is checked below.
            drop(self.copies.refresh(ctx, &self.copies.inodes.get(dir), open).await);
        }
        if self.copies.is_nothing_pending(generation) == Some(true) && !is_arbiter {
            return;
        }
        // On a copy that has missed names, a good inode may stand under a name that is in split-brain.
        let known = self.copies.inodes.get(dir).known(generation);
        let has_missed_names = known.is_some_and(|known| !known.readable.data.or(known.readable.informed)[child]);
        for entry in &mut reply.entries {
            if matches!(&entry.entry.name[..], b"." | b"..") || entry.stat.gfid.is_null() {
                continue;
            }
            let known = self.copies.inodes.peek(entry.stat.gfid).and_then(|inode| inode.known(generation));
            let needs_data = entry.stat.file_type() == Some(FileType::Regular);
            let is_good = known.is_some_and(|known| {
                known.readable.latest[child]
                    && !known.links.is_some_and(|links| links.doubts(entry.stat.nlink))
                    && known.readable.metadata[child]
                    && (known.readable.data[child] || !needs_data)
            });
            if !is_good || has_missed_names {
                entry.stat.gfid = Gfid::NULL;
                if let Some(xdata) = &mut entry.xdata {
                    xdata.remove(keys::CONTENT);
                }
            }
        }
    }
}

/// Removes what the caller must not see; see [`retain`].
fn tidy(gfid: Gfid, open: Option<&OpenFd>, reply: &mut Reply) -> Option<u64> {
    let mut listing = open.map(|open| open.listing.lock());
    retain(reply, |entry| !is_hidden(gfid, &entry.name) && listing.as_mut().is_none_or(|it| it.listed.is_new(entry)))
}
