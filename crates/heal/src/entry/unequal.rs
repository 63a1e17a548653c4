//! Compares the listings of a directory's copies, to find differences that no index names.
//!
//! The directory is not locked. A name that differs only because it is being changed is found equal under the lock.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use mortar_types::fop::DirentPlus;
use mortar_types::{ChildSet, FileType, Gfid};

use crate::set::Session;
use crate::{Error, listing};

/// What differs between the copies of a directory.
#[derive(Default)]
pub(super) struct Unequal {
    /// Names that some copy lacks, or that do not lead to the same inode on all.
    pub(super) names: BTreeSet<Bytes>,
    /// Files whose copies differ in size.
    pub(super) files: BTreeSet<Gfid>,
}

/// A name as the first copy that lists it has it.
struct FirstListed {
    gfid: Gfid,
    /// `None` until a copy with contents has listed a regular file.
    size: Option<u64>,
    /// The copies that have this inode under the name.
    on: ChildSet,
}

pub(super) async fn find(session: &Session<'_>, dir: Gfid) -> Result<Unequal, Error> {
    let (mut listed, mut unequal) = (HashMap::<Bytes, FirstListed>::new(), Unequal::default());
    for child in session.there.iter() {
        let has_contents = !session.set.is_arbiter(child);
        let compare = |DirentPlus { entry, stat, .. }: DirentPlus| {
            let new = FirstListed { gfid: stat.gfid, size: None, on: ChildSet::NONE };
            // A copy of the name, which would otherwise keep the whole reply in memory.
            let first = listed.entry(Bytes::copy_from_slice(&entry.name)).or_insert(new);
            // A crash may have left the inode without a gfid.
            if first.gfid != stat.gfid || stat.gfid.is_null() {
                return;
            }
            first.on.insert(child);
            let is_sized = has_contents && stat.file_type() == Some(FileType::Regular);
            if is_sized && *first.size.get_or_insert(stat.size) != stat.size {
                unequal.files.insert(stat.gfid);
            }
        };
        listing::with_attributes(session, child, dir, None, compare).await?;
    }
    unequal.names = listed.into_iter().filter(|(_, first)| first.on != session.there).map(|(name, _)| name).collect();
    Ok(unequal)
}
