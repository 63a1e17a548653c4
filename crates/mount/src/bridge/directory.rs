//! Listings: opendir, readdir with and without attributes, fsyncdir, releasedir.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mortar_logic::changes::{Changes, Watch};
use mortar_types::fop::{Fsyncdir, Opendir, Releasedir};
use mortar_types::{Context, Errno, Fd};

use super::handles::DirHandle;
use super::inodes::Inode;
use super::listing::{Listing, Portion, Question};
use super::response::{Grant, Response, Result};
use super::volume::{Call, Volume};
use crate::kernel::abi::fopen;
use crate::kernel::reply::{Answer, Body};
use crate::nodes::{NodeId, NodeTable};

/// The most that one READDIR(PLUS) is answered with: the kernel may ask for a mebibyte, and until it has the answer its
/// caller does nothing.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

pub(super) async fn opendir(call: Call<'_>, inode: Inode<'_>) -> Result<Response> {
    let Inode { node, gfid, known } = inode;
    let (nodes, caller) = (&known.nodes, (call.ctx.uid, call.ctx.gid));
    let recalls = nodes.recalls(node);
    let flags = listing_flags(nodes, node, known.trust.now().promised);
    // The kernel has a listing, and the volume hears of this one when more is asked. It checks ACLs, too, so it has to have said
    // yes to the same caller.
    let fd = if flags & fopen::KEEP_CACHE != 0 && nodes.would_open_for(node, caller) {
        None
    } else {
        let reply = call.ask(Opendir { gfid, xdata: None }).await?;
        nodes.opened_for(node, caller);
        Some(reply.fd)
    };
    let handle = known.handles.insert_dir(gfid, fd, recalls);
    Ok(Response { answer: Answer::Body(Body::opened(handle, flags)), grant: Grant::Dir(handle) })
}

/// Where recalls are promised the kernel keeps listings. It takes names without attributes from one that it has, so a listing
/// serves for half of the time only for which the attributes that came with it are believed.
fn listing_flags(nodes: &NodeTable, node: NodeId, promised: Duration) -> u32 {
    if promised.is_zero() {
        0
    } else if nodes.was_listed(node, Instant::now(), promised / 2) {
        fopen::CACHE_DIR | fopen::KEEP_CACHE
    } else {
        fopen::CACHE_DIR
    }
}

/// The volume's fd of an open directory, which it opens now if it has not yet.
async fn dir_fd(call: Call<'_>, dir: &DirHandle) -> Result<Fd> {
    let open = || async { Ok(call.ask(Opendir { gfid: dir.gfid, xdata: None }).await?.fd) };
    dir.fd.get_or_try_init(open).await.copied()
}

pub(super) async fn fsyncdir(call: Call<'_>, dir: &DirHandle, datasync: bool) -> Result<Response> {
    let fd = match dir_fd(call, dir).await {
        Ok(fd) => fd,
        // Removed while it was open: there is nothing to bring to the disk.
        Err(Errno::ENOENT | Errno::ESTALE) => return Ok(Response::empty()),
        Err(errno) => return Err(errno),
    };
    call.ask(Fsyncdir { gfid: dir.gfid, fd, datasync: i32::from(datasync), xdata: None }).await?;
    Ok(Response::empty())
}

/// Closes a directory in the background.
pub(super) fn release(volume: &Volume, dir: Arc<DirHandle>) {
    // Nobody waits for what was asked ahead.
    drop(std::mem::take(&mut *dir.listing.lock()));
    let Some(fd) = dir.fd.get().copied() else { return };
    let fops = Arc::clone(&volume.fops);
    volume.background.spawn(async move {
        let request = Releasedir { gfid: dir.gfid, fd, xdata: None };
        if let Err(failure) = fops.fop(&Context::default(), request).await {
            tracing::debug!(gfid = %dir.gfid, errno = %failure.errno, "releasedir failed");
        }
    });
}

/// What a READDIR(PLUS) asks for.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    pub(super) offset: u64,
    /// The most bytes that it takes.
    pub(super) size: u32,
    /// With attributes.
    pub(super) plus: bool,
}

/// `inode`: the directory, as it was opened. `changes`: what entries fetched ahead are compared with.
pub(super) async fn readdir(
    call: Call<'_>,
    inode: Inode<'_>,
    dir: &DirHandle,
    changes: &Arc<Changes>,
    wanted: Wanted,
) -> Result<Response> {
    // Taken, not borrowed: a second reader of the same open directory asks for itself.
    let mut listing = std::mem::take(&mut *dir.listing.lock());
    let result = match dir_fd(call, dir).await {
        Ok(fd) => give(call, inode, fd, changes, &mut listing, wanted).await,
        Err(errno) => Err(errno),
    };
    *dir.listing.lock() = listing;
    let page = result?;
    inode.known.nodes.listed_since(inode.node, dir.recalls);
    let grant = if page.lookups.is_empty() { Grant::Nothing } else { Grant::Lookups(page.lookups) };
    Ok(Response { answer: Answer::Body(page.body), grant })
}

/// Answers with what is at hand from the offset on, and asks ahead for the rest. Waits for the volume only when there is nothing at
/// hand.
async fn give(
    call: Call<'_>,
    inode: Inode<'_>,
    fd: Fd,
    changes: &Arc<Changes>,
    listing: &mut Listing,
    Wanted { offset, size, plus }: Wanted,
) -> Result<Page> {
    let (volume, timeout) = (call.volume, inode.known.trust.now().attributes);
    let question = |offset| Question { ctx: call.ctx.clone(), gfid: inode.gfid, fd, offset, plus };
    // Attributes that nobody may believe are not worth fetching before they are asked for.
    let ahead = !(plus && timeout.is_zero());
    let mut page = Page::new((size as usize).min(ANSWER_BYTES_MAX), plus);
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
        page.fill(inode, &mut portion);
        if !portion.entries.is_empty() || portion.eof || !listing.has_arrived(portion.offset) {
            break;
        }
        match listing.take_coming(portion.offset, plus, timeout).await {
            Some(next) => portion = next,
            None => break,
        }
    }
    let fits_none = page.body.0.is_empty() && !portion.entries.is_empty();
    listing.put_back(portion);
    if fits_none { Err(Errno::EINVAL) } else { Ok(page) }
}

/// An answer to READDIR(PLUS) being filled.
struct Page {
    body: Body,
    /// The most bytes of it.
    limit: usize,
    plus: bool,
    /// The nodes in it, of each of which the kernel counts a lookup.
    lookups: Vec<NodeId>,
}

impl Page {
    fn new(limit: usize, plus: bool) -> Self {
        Self { body: Body::with_capacity(limit), limit, plus, lookups: Vec::new() }
    }

    /// Moves as many entries as fit from the portion to the answer. What may have changed since the portion was asked is
    /// given without attributes, so that the kernel looks it up.
    fn fill(&mut self, Inode { node, gfid: dir, known }: Inode<'_>, portion: &mut Portion) {
        let Portion { entries, offset: at, watch, asked, .. } = portion;
        let look = watch.as_ref().filter(|_| self.plus).map(Watch::look).filter(|look| !look.is_quiet());
        let left = known.trust.now().after(asked.elapsed());
        while let Some(next) = entries.front() {
            let name = &next.entry.name;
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
                        || look.as_ref().is_some_and(|look| look.is_stale(dir, name, &next.stat));
                    let entry = if bare { None } else { known.entry_ahead(node, name, &next.stat, &left).ok() };
                    self.lookups.extend(entry.map(|entry| NodeId(entry.node)));
                    self.body.push_direntplus(self.limit, &entry.unwrap_or_default(), ino, offset, kind, name)
                }
            };
            if !fits {
                break;
            }
            *at = offset;
            entries.pop_front();
        }
    }
}
