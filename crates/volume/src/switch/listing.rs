//! Continues a directory listing in a new graph, where the old offsets are not valid. The listing restarts there and
//! skips the names that the caller already has. A name that exists throughout is thus listed exactly once.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use mortar_types::fop::Readdir;
use mortar_types::{Context, Fd, Fops, Gfid, Outcome, Reply, Request};

/// The most names remembered of one listing, 24 bytes each. A longer listing may repeat names after a change of the
/// graph.
const NAMES_MAX: usize = 1 << 20;
/// The size of each READDIR with which a listing is read again.
const PAGE_BYTES: u32 = 128 << 10;

/// Hashes of names. A collision would hide a name, so they have 64 bits and a random key.
type NameHashes = HashSet<u64>;

/// The position of the listing of one open directory.
#[derive(Default)]
pub(super) struct Listing {
    /// The offset behind the last entry that was given out, 0 at the beginning.
    at: u64,
    /// What earlier graphs returned; `None` if the graph has not changed during this listing.
    before: Option<Arc<EarlierListing>>,
    /// The offsets that the current graph has returned.
    given: HashSet<u64>,
    /// The names to skip in the current graph.
    skip: Arc<NameHashes>,
}

/// A listing as earlier graphs gave it out.
#[derive(Default)]
struct EarlierListing {
    /// The names that were already skipped in the previous graph.
    skipped: Arc<NameHashes>,
    /// The hashes of the names, in listing order.
    names: Vec<u64>,
    /// An old offset, and how many of `names` lie before it.
    offsets: HashMap<u64, usize>,
    hasher: RandomState,
}

/// Where to read, and what to leave out.
struct Start {
    offset: u64,
    skip: Arc<NameHashes>,
    hasher: Option<RandomState>,
}

impl Listing {
    fn start(&mut self, offset: u64) -> Start {
        if offset == 0 {
            *self = Self::default();
        }
        let Some(before) = &self.before else { return Start { offset, skip: Arc::default(), hasher: None } };
        let hasher = Some(before.hasher.clone());
        if !self.given.contains(&offset)
            && let Some(seen) = before.offsets.get(&offset)
        {
            let seen = before.names.iter().take(*seen).chain(&*before.skipped).copied().collect();
            self.skip = Arc::new(seen);
            return Start { offset: 0, skip: Arc::clone(&self.skip), hasher };
        }
        Start { offset, skip: Arc::clone(&self.skip), hasher }
    }

    fn gave(&mut self, last: Option<u64>, offsets: impl Iterator<Item = u64>) {
        self.at = last.unwrap_or(self.at);
        if self.before.is_some() {
            self.given.extend(offsets);
        }
    }

    /// Whether the caller has received any entries.
    pub(super) const fn is_under_way(&self) -> bool {
        self.at != 0
    }
}

/// Answers READDIR or READDIRP of a directory that is open at `top`; the request has its fd there.
pub(super) async fn list(
    listing: &parking_lot::Mutex<Listing>,
    top: &Arc<dyn Fops>,
    ctx: &Context,
    mut request: Request,
) -> Outcome<Reply> {
    let start = listing.lock().start(offset_of(&request));
    set_offset(&mut request, start.offset);
    loop {
        let mut reply = top.call(ctx, request.clone()).await?;
        let last = last_offset(&reply);
        let filtered = start.hasher.as_ref().is_some_and(|hasher| leave_out(&mut reply, &start.skip, hasher));
        match last {
            // An empty page would be taken for the end.
            Some(last) if filtered && last_offset(&reply).is_none() && !is_end(&reply) => {
                set_offset(&mut request, last);
            }
            _ => {
                listing.lock().gave(last_offset(&reply), offsets(&reply));
                return Ok(reply);
            }
        }
    }
}

/// Reads the listing again in the old graph, to record which names the caller has received. No other request may be
/// listing the directory.
pub(super) async fn remember(
    listing: &parking_lot::Mutex<Listing>,
    top: &Arc<dyn Fops>,
    gfid: Gfid,
    fd: Fd,
) -> Outcome<()> {
    let (at, skipped, hasher) = {
        let listing = listing.lock();
        let hasher = listing.before.as_ref().map(|before| before.hasher.clone()).unwrap_or_default();
        (listing.at, Arc::clone(&listing.skip), hasher)
    };
    let mut before = EarlierListing { skipped, hasher, ..EarlierListing::default() };
    let mut offset = 0;
    'pages: while before.names.len() < NAMES_MAX {
        let request = Readdir { gfid, fd, offset, size: PAGE_BYTES, xdata: None };
        let reply = top.fop(&Context::default(), request).await?;
        for entry in &reply.entries {
            before.names.push(before.hasher.hash_one(&entry.name[..]));
            before.offsets.insert(entry.offset, before.names.len());
            offset = entry.offset;
            if offset == at {
                break 'pages;
            }
        }
        if reply.eof || reply.entries.is_empty() {
            break;
        }
    }
    // The last entry may have been removed, and its offset with it.
    let all = before.names.len();
    before.offsets.entry(at).or_insert(all);
    *listing.lock() = Listing { at, before: Some(Arc::new(before)), ..Listing::default() };
    Ok(())
}

/// Removes the names in `skip` from the reply. Returns false if the reply is not a listing.
fn leave_out(reply: &mut Reply, skip: &NameHashes, hasher: &RandomState) -> bool {
    match reply {
        Reply::ReaddirReply(reply) => reply.entries.retain(|entry| !skip.contains(&hasher.hash_one(&entry.name[..]))),
        Reply::ReaddirpReply(reply) => {
            reply.entries.retain(|entry| !skip.contains(&hasher.hash_one(&entry.entry.name[..])));
        }
        _ => return false,
    }
    true
}

fn offsets(reply: &Reply) -> Box<dyn Iterator<Item = u64> + '_> {
    match reply {
        Reply::ReaddirReply(reply) => Box::new(reply.entries.iter().map(|entry| entry.offset)),
        Reply::ReaddirpReply(reply) => Box::new(reply.entries.iter().map(|entry| entry.entry.offset)),
        _ => Box::new(std::iter::empty()),
    }
}

fn last_offset(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::ReaddirReply(reply) => reply.entries.last().map(|entry| entry.offset),
        Reply::ReaddirpReply(reply) => reply.entries.last().map(|entry| entry.entry.offset),
        _ => None,
    }
}

const fn is_end(reply: &Reply) -> bool {
    match reply {
        Reply::ReaddirReply(reply) => reply.eof,
        Reply::ReaddirpReply(reply) => reply.eof,
        _ => true,
    }
}

const fn offset_of(request: &Request) -> u64 {
    match request {
        Request::Readdir(request) => request.offset,
        Request::Readdirp(request) => request.offset,
        _ => 0,
    }
}

const fn set_offset(request: &mut Request, offset: u64) {
    match request {
        Request::Readdir(request) => request.offset = offset,
        Request::Readdirp(request) => request.offset = offset,
        _ => {}
    }
}
