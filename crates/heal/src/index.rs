//! The bricks' indexes: which inodes and which names are pending (`index/index.c`). They are directories with gfids that
//! a brick invents at each start and reports as virtual xattrs of the root.

use bytes::Bytes;
use mortar_types::fop::{Getxattr, Lookup, Unlink};
use mortar_types::{Errno, FopKind, Gfid, SubvolId, keys};

use crate::Calls;
use crate::{Error, listing};

/// One of a brick's indexes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Index {
    /// Inodes with accusations.
    Xattrop,
    /// Inodes with an operation of unknown outcome.
    Dirty,
    /// Directories with changed names.
    EntryChanges,
}

impl Index {
    pub const ALL: [Self; 3] = [Self::Xattrop, Self::Dirty, Self::EntryChanges];

    const fn key(self) -> &'static str {
        match self {
            Self::Xattrop => keys::XATTROP_INDEX_GFID,
            Self::Dirty => keys::XATTROP_DIRTY_GFID,
            Self::EntryChanges => keys::XATTROP_ENTRY_CHANGES_GFID,
        }
    }
}

/// The gfid of the virtual directory that lists the child's index. `None` for a brick without that index.
async fn directory(session: &Calls<'_>, child: SubvolId, index: Index) -> Result<Option<Gfid>, Error> {
    let name = Some(Bytes::from_static(index.key().as_bytes()));
    match session.call(child, Getxattr { gfid: Gfid::ROOT, name, xdata: None }).await {
        Ok(reply) => Ok(reply.dict.as_ref().and_then(|dict| dict.get_gfid(index.key()))),
        Err(failure) if matches!(failure.errno, Errno::ENODATA | Errno::EOPNOTSUPP | Errno::ENOENT) => Ok(None),
        Err(failure) => Err(Error::fop(child, FopKind::Getxattr, failure.errno)),
    }
}

/// The inodes that the index lists. Its base files (`xattrop-UUID`) are skipped.
pub async fn entries(session: &Calls<'_>, child: SubvolId, index: Index) -> Result<Vec<Gfid>, Error> {
    let Some(directory) = directory(session, child, index).await? else { return Ok(Vec::new()) };
    let names = listing::names(session, child, directory).await?;
    Ok(names.iter().filter_map(|name| std::str::from_utf8(name).ok()?.parse().ok()).collect())
}

/// The inodes that any of the child's indexes names, each once.
pub async fn all_entries(session: &Calls<'_>, child: SubvolId) -> Result<Vec<Gfid>, Error> {
    let mut gfids = Vec::new();
    for index in Index::ALL {
        gfids.extend(entries(session, child, index).await?);
    }
    gfids.sort_unstable();
    gfids.dedup();
    Ok(gfids)
}

/// Removes an inode that exists nowhere any more from the child's indexes.
pub async fn forget(session: &Calls<'_>, child: SubvolId, gfid: Gfid) -> Result<(), Error> {
    for index in [Index::Xattrop, Index::Dirty] {
        let Some(parent) = directory(session, child, index).await? else { continue };
        remove(session, child, parent, gfid.to_string().into()).await?;
    }
    let Some(parent) = directory(session, child, Index::EntryChanges).await? else { return Ok(()) };
    let name = Bytes::from(gfid.to_string());
    let request = mortar_types::fop::Rmdir { parent, flags: 0, name, xdata: None };
    match session.call(child, request).await {
        Ok(_) => Ok(()),
        Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Ok(()),
        Err(failure) => Err(Error::fop(child, FopKind::Rmdir, failure.errno)),
    }
}

/// The names of one directory that a child's index has.
pub(crate) struct Changed {
    pub(crate) child: SubvolId,
    /// The gfid of the virtual directory in which the names are read and removed. Valid until the brick restarts.
    directory: Gfid,
    pub(crate) names: Vec<Bytes>,
}

/// The names that changed in a directory while some child was away; `None`: the index has none of it.
pub(crate) async fn changed_names(session: &Calls<'_>, child: SubvolId, dir: Gfid) -> Result<Option<Changed>, Error> {
    let Some(directory) = names_directory(session, child, dir).await? else { return Ok(None) };
    Ok(Some(Changed { child, directory, names: listing::names(session, child, directory).await? }))
}

/// Whether the child has taken part in a change of this name that is not yet healed.
pub(crate) async fn has_changed(session: &Calls<'_>, child: SubvolId, dir: Gfid, name: &Bytes) -> Result<bool, Error> {
    let Some(directory) = names_directory(session, child, dir).await? else { return Ok(false) };
    Ok(find(session, child, directory, name.clone()).await?.is_some())
}

impl Changed {
    /// Removes a name that is right everywhere. Best effort: the mark on the directory decides, not the index.
    pub(crate) async fn forget(&self, session: &Calls<'_>, name: &Bytes) {
        let _removed = remove(session, self.child, self.directory, name.clone()).await;
    }
}

async fn names_directory(session: &Calls<'_>, child: SubvolId, dir: Gfid) -> Result<Option<Gfid>, Error> {
    let Some(parent) = directory(session, child, Index::EntryChanges).await? else { return Ok(None) };
    find(session, child, parent, dir.to_string().into()).await
}

async fn find(session: &Calls<'_>, child: SubvolId, parent: Gfid, name: Bytes) -> Result<Option<Gfid>, Error> {
    match session.call(child, Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None }).await {
        Ok(reply) => Ok(Some(reply.stat.gfid)),
        Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Ok(None),
        Err(failure) => Err(Error::fop(child, FopKind::Lookup, failure.errno)),
    }
}

async fn remove(session: &Calls<'_>, child: SubvolId, parent: Gfid, name: Bytes) -> Result<(), Error> {
    match session.call(child, Unlink { parent, name, flags: 0, xdata: None }).await {
        Ok(_) => Ok(()),
        Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Ok(()),
        Err(failure) => Err(Error::fop(child, FopKind::Unlink, failure.errno)),
    }
}
