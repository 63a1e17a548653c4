//! Listings: opendir, readdir with and without attributes, fsyncdir, releasedir.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mortar_logic::changes::{Changes, Watch};
use mortar_logic::listed::Listed;
use mortar_types::fop::{Fsyncdir, Opendir, Releasedir};
use mortar_types::{Context, Errno, Fd};

use super::handles::DirHandle;
use super::inodes::Inode;
use super::listing::{Listing, Portion, Question};
use super::pages::Pages;
use super::response::{Grant, Response, Result};
use super::volume::{Call, Volume};
use super::walk::{Stretch, Walker};
use crate::kernel::abi::fopen;
use crate::kernel::reply::{Answer, Body};
use crate::kernel::request::HandleId;
use crate::nodes::{NodeId, NodeTable};

/// The largest answer to one READDIR(PLUS). The kernel may ask for a mebibyte, and the application is idle until the
/// whole answer has arrived.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

pub(super) async fn opendir(call: Call<'_>, inode: Inode<'_>) -> Result<Response> {
    let Inode { node, gfid, known } = inode;
    let (nodes, caller) = (&known.nodes, (call.ctx.uid, call.ctx.gid));
    let recalls = nodes.recalls(node);
    // Before the flags are chosen: a listing that ends meanwhile must know of this reader.
    let reading = nodes.read_listing(node);
    let flags = listing_flags(nodes, node, known.trust.now().promised);
    let reading = reading.filter(|_| flags & fopen::CACHE_DIR != 0);
    // The kernel has a cached listing, so the OPENDIR is deferred until the kernel asks for entries. OPENDIR also
    // checks ACLs, so it is deferred only if the volume has already allowed it for the same caller.
    let fd = if flags == fopen::CACHE_DIR | fopen::KEEP_CACHE && nodes.would_open_for(node, caller) {
        None
    } else {
        let reply = call.ask(Opendir { gfid, xdata: None }).await?;
        nodes.opened_for(node, caller);
        Some(reply.fd)
    };
    let handle = known.handles.insert_dir(gfid, fd, recalls, reading, nodes.cached_listing(node));
    Ok(Response { answer: Answer::Body(Body::opened(handle, flags)), grant: Grant::Dir(handle) })
}

/// The cache flags for an OPENDIR. While the bricks promise recalls, the kernel caches listings. A cached listing gives
/// it names without attributes, so the listing is reused for only half the timeout of the attributes that came with it.
fn listing_flags(nodes: &NodeTable, node: NodeId, promised: Duration) -> u32 {
    if promised.is_zero() {
        0
    } else if nodes.is_listing_being_filled(node) {
        // The kernel takes entries from every reader that continues where the cached listing ends. Those of the earlier
        // reader may be older than this OPENDIR, so the new reader must not use the cache.
        fopen::KEEP_CACHE
    } else if nodes.was_listed(node, Instant::now(), promised / 2) {
        fopen::CACHE_DIR | fopen::KEEP_CACHE
    } else {
        fopen::CACHE_DIR
    }
}

/// The volume's fd of an open directory. Sends the OPENDIR now if it was deferred.
async fn dir_fd(call: Call<'_>, dir: &DirHandle) -> Result<Fd> {
    let request = || Opendir { gfid: dir.gfid, xdata: None };
    let open = || async {
        match call.ask(request()).await {
            // The rights were checked at the open. The mode or the caller has changed since.
            Err(Errno::EACCES) => Ok(call.asked_by(&Context::internal(call.ctx.pid)).ask(request()).await?.fd),
            opened => Ok(opened?.fd),
        }
    };
    dir.fd.get_or_try_init(open).await.copied()
}

pub(super) async fn fsyncdir(call: Call<'_>, dir: &DirHandle, datasync: bool) -> Result<Response> {
    let fd = match dir_fd(call, dir).await {
        Ok(fd) => fd,
        // The directory was removed while it was open: there is nothing to sync.
        Err(Errno::ENOENT | Errno::ESTALE) => return Ok(Response::empty()),
        Err(errno) => return Err(errno),
    };
    call.ask(Fsyncdir { gfid: dir.gfid, fd, datasync: i32::from(datasync), xdata: None }).await?;
    Ok(Response::empty())
}

/// Closes a directory in the background.
pub(super) fn release(volume: &Volume, dir: &DirHandle) {
    // Dropping the listing cancels its prefetch.
    drop(std::mem::take(&mut *dir.listing.lock()));
    let Some(fd) = dir.fd.get().copied() else { return };
    // The task must not keep `dir`: the next reader may use the kernel's listing only when that is gone.
    let (fops, gfid) = (Arc::clone(&volume.fops), dir.gfid);
    volume.background.spawn(async move {
        let request = Releasedir { gfid, fd, xdata: None };
        if let Err(failure) = fops.fop(&Context::default(), request).await {
            tracing::debug!(%gfid, errno = %failure.errno, "releasedir failed");
        }
    });
}

/// What a READDIR(PLUS) asks for.
#[derive(Clone, Copy)]
pub(super) struct ReaddirWindow {
    pub(super) handle: HandleId,
    pub(super) offset: u64,
    /// The most bytes that the answer may have.
    pub(super) size: u32,
    /// True for READDIRPLUS, whose entries have attributes.
    pub(super) plus: bool,
}

/// Answers a READDIR(PLUS). `inode`: the directory, as it was opened. `changes`: the recent changes that prefetched
/// entries are checked against.
pub(super) async fn readdir(
    call: Call<'_>,
    inode: Inode<'_>,
    dir: &DirHandle,
    changes: &Arc<Changes>,
    walker: &Walker,
    pages: &Pages,
    wanted: ReaddirWindow,
) -> Result<Response> {
    let nodes = &inode.known.nodes;
    if dir.reading.is_some() {
        let filling = nodes.fill_listing(inode.node, wanted.handle, (wanted.offset == 0).then_some(&dir.listed));
        dir.filling.get_or_init(|| filling);
        take_over_from_cache(dir, wanted.offset);
    }
    // Taken, not borrowed: a concurrent reader of the same open directory fetches its own entries.
    let mut listing = std::mem::take(&mut *dir.listing.lock());
    let result = give(call, inode, dir, changes, &mut listing, wanted).await;
    *dir.listing.lock() = listing;
    let page = result?;
    if !page.plus && page.stretch.entries > 0 {
        walker.note_listed(inode.gfid, page.stretch);
    }
    nodes.listed_since(inode.node, dir.recalls);
    // The empty answer completes the kernel's listing.
    if dir.reading.is_some() && page.body.0.is_empty() && !nodes.end_listing(inode.node, wanted.handle) {
        pages.drop_listing(inode.node).await;
    }
    let grant = if page.lookups.is_empty() { Grant::Nothing } else { Grant::Lookups(page.lookups) };
    Ok(Response { answer: Answer::Body(page.body), grant })
}

/// A reader that loses the kernel's cached listing half-way comes with the offset of another open directory. The volume
/// cannot go on there if files move, because it would not know which names the reader has.
fn take_over_from_cache(dir: &DirHandle, offset: u64) {
    if offset == 0 || dir.listed.lock().has_offset(offset) {
        return;
    }
    if let Some(cached) = dir.cached.as_ref().filter(|cached| cached.lock().has_offset(offset)) {
        let mut listed = cached.lock().clone();
        listed.outdate();
        *dir.listed.lock() = listed;
    }
}

/// Fills an answer with the entries that have arrived from `offset` on, and prefetches the next ones. Waits for the
/// volume only if no entry has arrived.
async fn give(
    call: Call<'_>,
    inode: Inode<'_>,
    dir: &DirHandle,
    changes: &Arc<Changes>,
    listing: &mut Listing,
    ReaddirWindow { offset, size, plus, .. }: ReaddirWindow,
) -> Result<Page> {
    let fd = dir_fd(call, dir).await?;
    let offset = dir.listed.lock().resume(offset);
    let (volume, timeout) = (call.volume, inode.known.trust.now().attributes);
    let question = |offset| Question { ctx: call.ctx.clone(), gfid: inode.gfid, fd, offset, plus };
    // With a timeout of zero, prefetched attributes would be stale before they are used.
    let ahead = !(plus && timeout.is_zero());
    let mut page = Page::new((size as usize).min(ANSWER_BYTES_MAX), plus, offset);
    let here = listing.take_here(offset, plus, timeout);
    let mut portion = match here {
        Some(here) => here,
        None => match listing.take_coming(offset, plus, timeout).await {
            Some(portion) => portion,
            None => question(offset).ask(Arc::clone(&volume.fops), Arc::clone(changes)).await?,
        },
    };
    loop {
        if ahead {
            listing.ask_ahead(&portion, question(offset), volume, changes).await;
        }
        let is_last = portion.eof || portion.entries.is_empty();
        page.fill(inode, &mut portion, &mut dir.listed.lock());
        // An empty answer would be taken for the end.
        let must_go_on = page.body.0.is_empty();
        if !portion.entries.is_empty() || is_last || !(must_go_on || listing.has_arrived(portion.offset)) {
            break;
        }
        match listing.take_coming(portion.offset, plus, timeout).await {
            Some(next) => portion = next,
            None if must_go_on => {
                portion = question(portion.offset).ask(Arc::clone(&volume.fops), Arc::clone(changes)).await?;
            }
            None => break,
        }
    }
    let fits_none = page.body.0.is_empty() && !portion.entries.is_empty();
    listing.put_back(portion);
    listing.note_taken(page.stretch.entries, plus);
    if fits_none { Err(Errno::EINVAL) } else { Ok(page) }
}

/// An answer to READDIR(PLUS) being filled.
struct Page {
    body: Body,
    /// The most bytes that `body` may have.
    limit: usize,
    plus: bool,
    /// The nodes in `body`. The kernel counts one lookup for each.
    lookups: Vec<NodeId>,
    /// The entries in `body`.
    stretch: Stretch,
}

impl Page {
    fn new(limit: usize, plus: bool, offset: u64) -> Self {
        let stretch = Stretch { from: offset, until: offset, entries: 0 };
        Self { body: Body::with_capacity(limit), limit, plus, lookups: Vec::new(), stretch }
    }

    /// Moves as many entries as fit from the portion to the answer. An entry that may have changed since the portion
    /// was requested goes without attributes, so that the kernel looks it up.
    fn fill(&mut self, Inode { node, gfid: dir, known }: Inode<'_>, portion: &mut Portion, listed: &mut Listed) {
        let Portion { entries, offset: at, watch, asked, .. } = portion;
        // While `look` is held, no recall can miss a node that is not in the table yet.
        let look = watch.as_ref().filter(|_| self.plus).map(Watch::look);
        let left = known.trust.now().after(asked.elapsed());
        while let Some(next) = entries.front() {
            let name = &next.entry.name;
            if listed.skips(name) {
                *at = next.entry.offset;
                entries.pop_front();
                continue;
            }
            let ino = match next.stat.gfid.is_null() {
                true => known.numbers.shown(next.entry.ino),
                false => known.numbers.of(&next.stat.gfid),
            };
            let (offset, kind) = (next.entry.offset, next.entry.kind);
            let fits = match self.plus {
                false => self.body.push_dirent(self.limit, ino, offset, kind, name),
                true if !self.body.fits_direntplus(self.limit, name) => false,
                true => {
                    // The kernel counts no lookup for dots and for entries without a node.
                    let bare = matches!(&name[..], b"." | b"..")
                        || look.as_ref().is_some_and(|look| look.is_stale(dir, name, &next.stat))
                        || known.nodes.shortened(&next.stat).is_some();
                    let entry = if bare { None } else { known.entry_ahead(node, name, &next.stat, &left).ok() };
                    self.lookups.extend(entry.map(|entry| NodeId(entry.node)));
                    self.body.push_direntplus(self.limit, &entry.unwrap_or_default(), ino, offset, kind, name)
                }
            };
            if !fits {
                break;
            }
            *at = offset;
            listed.note(&next.entry);
            (self.stretch.until, self.stretch.entries) = (offset, self.stretch.entries + 1);
            entries.pop_front();
        }
    }
}
