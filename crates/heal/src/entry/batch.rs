//! Names of a directory that are healed together: what they are on every child, and which of them lead to the same inode.

use std::collections::{HashMap, HashSet};

use crate::Healable as _;
use bytes::Bytes;
use futures::future::join_all;
use mortar_types::fop::Readdirp;
use mortar_types::{Errno, Fd, Gfid, SubvolId, SubvolMap};

use crate::entry::names::{Inode, NameOnCopies, find};
use crate::set::Session;

/// Fewer names than this are looked up one by one: most directories are too large for a listing to be cheaper.
const NAMES_MIN: usize = 8;
/// An entry of a listing costs a tenth of a lookup, so up to this many of them are read for each wanted name.
const ENTRIES_PER_NAME: usize = 8;
/// The approximate size of one entry in a READDIRP reply.
const ENTRY_BYTES: usize = 320;

/// What the other names of a batch show about the directory's inodes. Valid only while the directory is locked.
#[derive(Default)]
pub(super) struct SiblingInodes {
    inodes: HashMap<(SubvolId, Gfid), Inode>,
    linked: HashSet<(SubvolId, Gfid)>,
}

impl SiblingInodes {
    /// Collects the inodes of a batch's names. Call it before any of the names is removed.
    pub(super) fn found(found: &[NameOnCopies]) -> Self {
        let inodes = found.iter().flat_map(|found| found.inodes.iter());
        let known = inodes.filter_map(|(child, inode)| inode.clone().map(|inode| ((child, inode.stat.gfid), inode)));
        Self { inodes: known.collect(), ..Self::default() }
    }

    /// Records the inodes that have just got an additional name, each with its child.
    pub(super) fn linked<'a>(linked: impl Iterator<Item = &'a (SubvolId, Gfid)>) -> Self {
        Self { linked: linked.copied().collect(), ..Self::default() }
    }

    /// The inode, if one of the batch's names leads to it on this child.
    pub(super) fn inode(&self, child: SubvolId, gfid: Gfid) -> Option<&Inode> {
        self.inodes.get(&(child, gfid))
    }

    /// Whether the inode has got another name here just now.
    pub(super) fn is_linked(&self, child: SubvolId, gfid: Gfid) -> bool {
        self.linked.contains(&(child, gfid))
    }
}

/// What each of the names is on every child: by lookups, or from a listing while the directory turns out to be small.
pub(super) async fn find_all(
    session: &Session<'_>,
    dir: Gfid,
    names: &[Bytes],
    is_small: &mut bool,
) -> Vec<NameOnCopies> {
    let listings = if *is_small { list(session, dir, names.len()).await } else { None };
    *is_small = listings.is_some();
    let find = async |name| match listings.as_ref().and_then(|listings| look_up(listings, name)) {
        Some(found) => found,
        None => find(session, dir, name).await,
    };
    join_all(names.iter().map(find)).await
}

/// The inodes of a directory by name. The gfid is null for an entry that was listed without attributes, for example
/// because a crash left it without a gfid.
type Listing = HashMap<Bytes, Inode>;

/// The whole directory as every child has it. `None` when it is too large for the number of wanted names, or a child does
/// not answer.
async fn list(session: &Session<'_>, dir: Gfid, names: usize) -> Option<SubvolMap<Listing>> {
    if names < NAMES_MIN || !session.is_complete() || !session.all_compound() {
        return None;
    }
    let size = (names * ENTRIES_PER_NAME * ENTRY_BYTES) as u32;
    let xdata = Inode::questions();
    let request = |_| Readdirp { gfid: dir, fd: Fd::ANONYMOUS, offset: 0, size, xdata: Some(xdata.clone()) };
    let answers = session.each(session.set.all(), request).await;
    let mut listings = SubvolMap::from_fn(answers.len(), |_| Listing::new());
    for (child, answer) in answers.iter() {
        let page = answer.as_ref()?.as_ref().ok().filter(|page| page.eof)?;
        let inodes = page.entries.iter().map(|listed| Inode::new(listed.stat, listed.xdata.as_ref()));
        listings[child] = page.entries.iter().map(|listed| listed.entry.name.clone()).zip(inodes).collect();
    }
    Some(listings)
}

/// What a name is on every child, from the listings. `None` if a listing has the name without a gfid.
fn look_up(listings: &SubvolMap<Listing>, name: &Bytes) -> Option<NameOnCopies> {
    let inodes = listings.map(|_, listing| listing.get(name).cloned().ok_or(Errno::ENOENT));
    let tells = |inode: &Result<Inode, Errno>| !inode.as_ref().is_ok_and(|inode| inode.stat.gfid.is_null());
    inodes.iter().all(|(_, inode)| tells(inode)).then(|| NameOnCopies::new(&inodes))
}
