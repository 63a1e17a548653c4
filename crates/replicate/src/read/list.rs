//! Listing a directory from one child, and going on at another one when that is lost.
//!
//! Offsets belong to one brick, so a listing stays with the child where it began. When that child is lost half-way, the listing
//! starts again at another one and leaves out the names that the caller has had: it neither fails nor shows a name twice.
//! A caller that goes back to an earlier offset has not had the names after it: a mount drops what it has fetched ahead.

use std::collections::{HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use mortar_set::children::Children;
use mortar_types::fop::{Dirent, ReaddirpReply};
use mortar_types::{ChildSet, Context, Errno, Failure, Fd, FileType, Gfid, Outcome, Reply, Request, SubvolId, keys};
use tokio::time::Instant;

use super::Reader;
use super::copies::Copies;
use super::lookup::is_hidden;
use crate::changelogs::strip_counters;
use crate::scheme::{Fds, OpenFd};

/// Names remembered per open directory, 8 bytes each. A longer listing fails when its child is lost.
const SEEN_MAX: usize = 500_000;
/// How many entries a caller may go back: several times what a mount fetches ahead.
const LATEST_MAX: usize = 16_384;

/// An entry that was given to the caller.
struct GivenEntry {
    /// The offset after the entry, and the child to which that offset belongs.
    offset: u64,
    child: Option<SubvolId>,
    /// The hash of the name, if this entry added it to [`Listing::seen`].
    added: Option<u64>,
}

/// The progress of the listing of an open directory.
#[derive(Default)]
pub(crate) struct Listing {
    /// The child whose offsets the caller has.
    child: Option<SubvolId>,
    /// Hashes of the names given out since the start.
    seen: HashSet<u64>,
    /// Set when the listing has restarted at another child. Names in `seen` are then skipped.
    moved: bool,
    /// The entries given out last, in their order.
    latest: VecDeque<GivenEntry>,
}

impl Listing {
    fn restart(&mut self) {
        *self = Self::default();
    }

    /// Takes back the names that were given after `offset`. Returns the offset at which to read the current child: 0 if
    /// `offset` belongs to a lost one.
    fn continues_at(&mut self, offset: u64) -> u64 {
        let Some(at) = self.latest.iter().rposition(|given| given.offset == offset) else { return offset };
        for hash in self.latest.drain(at + 1..).filter_map(|given| given.added) {
            self.seen.remove(&hash);
        }
        if self.latest[at].child == self.child { offset } else { 0 }
    }

    /// Whether the caller has not had this name yet.
    fn is_new(&mut self, entry: &Dirent) -> bool {
        let mut hasher = DefaultHasher::new();
        entry.name.hash(&mut hasher);
        let hash = hasher.finish();
        if self.moved && self.seen.contains(&hash) {
            return false;
        }
        let added = (self.seen.len() < SEEN_MAX && self.seen.insert(hash)).then_some(hash);
        if self.latest.len() == LATEST_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back(GivenEntry { offset: entry.offset, child: self.child, added });
        true
    }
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
            Some(open) if offset == 0 => open.listing.lock().restart(),
            Some(open) => set_offset(&mut request, open.listing.lock().continues_at(offset)),
            None => {}
        }
        let lister = open.as_ref().and_then(|open| open.listing.lock().child);
        let (mut reply, child) = match lister {
            Some(child) => match self.fds.send_one(ctx, request.clone(), child, open.as_ref(), None).await {
                Err(failure) if failure.errno == Errno::ENOTCONN && can_move(open.as_deref()) => {
                    self.list_elsewhere(ctx, gfid, open.as_ref(), Some(child), &mut request).await?
                }
                outcome => (outcome?, child),
            },
            // An offset without an open directory comes from the child that reads of this inode prefer.
            None => self.list_elsewhere(ctx, gfid, open.as_ref(), None, &mut request).await?,
        };
        *self.copies.inodes.get(gfid).listed.lock() = Some(Instant::now());
        while let Some(next) = self.tidy(gfid, open.as_deref(), &mut reply) {
            // All entries of this page were filtered out. Fetch the next one: the caller would take an empty page for
            // the end.
            set_offset(&mut request, next);
            reply = self.fds.send_one(ctx, request.clone(), child, open.as_ref(), None).await?;
        }
        if let Reply::ReaddirpReply(reply) = &mut reply {
            self.distrust_entries(ctx, gfid, open.as_ref(), child, reply).await;
        }
        Ok(reply)
    }

    /// Lists from a good child other than `lost`, and returns the reply with that child. Restarts at offset 0 if a
    /// child was lost.
    async fn list_elsewhere(
        &self,
        ctx: &Context,
        gfid: Gfid,
        open: Option<&Arc<OpenFd>>,
        lost: Option<SubvolId>,
        request: &mut Request,
    ) -> Outcome<(Reply, SubvolId)> {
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
            // Names that differ are united by a heal; until then one side is shown.
            untried = self.children.up();
        }
        let mut tried = ChildSet::NONE;
        if let Some(lost) = lost {
            untried.remove(lost);
            tried.insert(lost);
            set_offset(request, 0);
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
            match self.fds.send_one(ctx, request.clone(), child, open, None).await {
                Ok(reply) => {
                    if let Some(open) = open {
                        let mut listing = open.listing.lock();
                        listing.child = Some(child);
                        listing.moved |= lost.is_some();
                    }
                    return Ok((reply, child));
                }
                Err(failure) => last = failure,
            }
        }
    }

    /// Removes what the caller must not see. When that leaves nothing before the end of the directory, returns the offset to go on
    /// at.
    fn tidy(&self, gfid: Gfid, open: Option<&OpenFd>, reply: &mut Reply) -> Option<u64> {
        let mut listing = open.map(|open| open.listing.lock());
        let mut shown = |entry: &Dirent| {
            !is_hidden(gfid, &entry.name) && listing.as_mut().is_none_or(|listing| listing.is_new(entry))
        };
        match reply {
            Reply::ReaddirReply(reply) => {
                let last = reply.entries.last().map(|entry| entry.offset);
                reply.entries.retain(shown);
                last.filter(|_| reply.entries.is_empty() && !reply.eof)
            }
            Reply::ReaddirpReply(reply) => {
                let last = reply.entries.last().map(|entry| entry.entry.offset);
                reply.entries.retain(|entry| shown(&entry.entry));
                for entry in &mut reply.entries {
                    strip_counters(&mut entry.xdata);
                }
                last.filter(|_| reply.entries.is_empty() && !reply.eof)
            }
            _ => None,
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
        for entry in &mut reply.entries {
            if matches!(&entry.entry.name[..], b"." | b"..") || entry.stat.gfid.is_null() {
                continue;
            }
            let known = self.copies.inodes.peek(entry.stat.gfid).and_then(|inode| inode.known(generation));
            let needs_data = entry.stat.file_type() == Some(FileType::Regular);
            let is_good = known.is_some_and(|known| {
                known.readable.latest[child]
                    && known.readable.metadata[child]
                    && (known.readable.data[child] || !needs_data)
            });
            if !is_good {
                entry.stat.gfid = Gfid::NULL;
                if let Some(xdata) = &mut entry.xdata {
                    xdata.remove(keys::CONTENT);
                }
            }
        }
    }
}

fn can_move(open: Option<&OpenFd>) -> bool {
    open.is_some_and(|open| open.listing.lock().seen.len() < SEEN_MAX)
}

const fn set_offset(request: &mut Request, offset: u64) {
    match request {
        Request::Readdir(request) => request.offset = offset,
        Request::Readdirp(request) => request.offset = offset,
        _ => {}
    }
}
