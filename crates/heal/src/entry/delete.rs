//! Removing a name from a stale child.
//!
//! An inode that a good copy still has is not removed with the last of its names: it was moved, and the heal of its new
//! directory will want it with its content. It waits in the parking directory (`.glusterfs-anonymous-inode-VOLUME-ID`, as
//! in GlusterFS from 9 on).

use std::collections::HashSet;

use bytes::Bytes;
use mortar_logic::heal::name::own_name;
use mortar_types::fop::{Lookup, Mkdir, Rename, Rmdir, Unlink};
use mortar_types::{ChildSet, Dict, Errno, FileType, FopKind, Gfid, Iatt, SubvolId, Value, keys};

use crate::index::{self, Index};
use crate::set::Session;
use crate::{Error, listing};

/// Remove the whole tree (`GF_RMDIR` flag: the brick moves it to its landfill).
const RMDIR_WHOLE_TREE: i32 = 1;

/// The inode that the name leads to on the stale child.
#[derive(Clone, Copy)]
pub(super) struct Victim {
    pub(super) gfid: Gfid,
    pub(super) kind: FileType,
    /// Whether a directory is removed with its contents. If not, removing a full one fails with `ENOTEMPTY`.
    pub(super) with_contents: bool,
}

/// Removes a name on `sink`, or parks its inode if one of `sources`, the good copies of the directory, still has it.
pub(super) async fn delete(
    session: &Session<'_>,
    dir: Gfid,
    name: &Bytes,
    victim: Victim,
    sink: SubvolId,
    sources: ChildSet,
) -> Result<(), Error> {
    let model = if victim.gfid.is_null() { None } else { lives_on(session, victim.gfid, sources).await? };
    // A link file shares its gfid with the symlink, fifo or device that it stands for, and nothing else.
    let model = model.filter(|model| model.file_type() == Some(victim.kind));
    let Some(model) = model else { return remove(session, dir, name, victim, sink).await };
    let Some(theirs) = session.exists(sink, victim.gfid).await? else {
        return remove(session, dir, name, victim, sink).await;
    };
    if victim.kind == FileType::Directory || theirs.nlink <= 1 {
        return park(session, dir, name, victim.gfid, sink).await;
    }
    // The removal changed the inode's ctime on the good copy, and no mark records that. Set it first: once the name is
    // removed, nothing would show that the time is still wrong.
    session.raise_ctime(sink, &theirs, model.ctime).await?;
    unlink_spare(session, dir, name, victim.gfid, sink).await
}

/// Takes away one of several names of a file.
pub(super) async fn unlink_spare(
    session: &Session<'_>,
    dir: Gfid,
    name: &Bytes,
    gfid: Gfid,
    sink: SubvolId,
) -> Result<(), Error> {
    let xdata = Some(internal().with(keys::KEEP_LAST_NAME, Value::Int(1)));
    match session.call(sink, Unlink { parent: dir, name: name.clone(), flags: 0, xdata }).await {
        Ok(_) => Ok(()),
        Err(failure) if failure.errno == Errno::ENOENT => Ok(()),
        // The file's other names were removed since they were counted, so this is the last one.
        Err(failure) if failure.errno == Errno::EBUSY => park(session, dir, name, gfid, sink).await,
        Err(failure) => Err(Error::fop(sink, FopKind::Unlink, failure.errno)),
    }
}

async fn remove(session: &Session<'_>, dir: Gfid, name: &Bytes, victim: Victim, sink: SubvolId) -> Result<(), Error> {
    let gone = if victim.kind == FileType::Directory {
        if victim.with_contents {
            Box::pin(park_moved_out(session, victim.gfid, sink)).await?;
        }
        let flags = if victim.with_contents { RMDIR_WHOLE_TREE } else { 0 };
        let request = Rmdir { parent: dir, flags, name: name.clone(), xdata: Some(internal()) };
        session.must(sink, request).await.map(|_| ())
    } else {
        unlink(session, dir, name, sink).await
    };
    ignore_missing(gone)
}

/// Before a tree is removed on `sink`: parks what was moved out of it, if `sink` may have the only good copy. It may have
/// taken a write alone before it missed the move. Otherwise the new names are healed from the others, and the tree need
/// not be walked.
async fn park_moved_out(session: &Session<'_>, tree: Gfid, sink: SubvolId) -> Result<(), Error> {
    if tree.is_null() || !session.set.sinks_may_be_ahead() {
        return Ok(());
    }
    let accusing: HashSet<Gfid> = index::entries(session, sink, Index::Xattrop).await?.into_iter().collect();
    let (others, mut dirs) = (session.there.minus(ChildSet::only(sink)), vec![tree]);
    while let Some(dir) = dirs.pop().filter(|_| !accusing.is_empty()) {
        let mut entries = Vec::new();
        listing::with_attributes(session, sink, dir, None, |listed| {
            if listed.stat.is_dir() && !listed.stat.gfid.is_null() || accusing.contains(&listed.stat.gfid) {
                entries.push((listed.entry.name, listed.stat));
            }
        })
        .await?;
        for (name, stat) in entries {
            if lives_on(session, stat.gfid, others).await?.is_some() {
                park(session, dir, &name, stat.gfid, sink).await?;
            } else if stat.is_dir() {
                dirs.push(stat.gfid);
            }
        }
    }
    Ok(())
}

/// Renames a directory that loses its name to another inode to `NAME.GFID`, so that people find its contents.
pub(super) async fn name_apart(
    session: &Session<'_>,
    dir: Gfid,
    name: &Bytes,
    gfid: Gfid,
    sink: SubvolId,
) -> Result<Bytes, Error> {
    let new_name = own_name(name, gfid);
    let (old_name, xdata) = (name.clone(), Some(internal()));
    let request = Rename { old_parent: dir, new_parent: dir, old_name, new_name: new_name.clone(), xdata };
    session.must(sink, request).await?;
    let (old, new) = (name.escape_ascii(), new_name.escape_ascii());
    tracing::warn!(%dir, %old, %new, "two directories had one name, and one of them got another");
    Ok(new_name)
}

/// The inode's attributes on the first of `sources` that has it. `None` if none has it.
pub(crate) async fn lives_on(session: &Session<'_>, gfid: Gfid, sources: ChildSet) -> Result<Option<Iatt>, Error> {
    for source in sources.iter() {
        if let Some(stat) = session.exists(source, gfid).await? {
            return Ok(Some(stat));
        }
    }
    Ok(None)
}

/// Moves the last name to the parking directory. Never onto another link of the same inode: rename(2) would then do
/// nothing and the name would stay, which is why only last names come here and the target is looked at first.
async fn park(session: &Session<'_>, dir: Gfid, name: &Bytes, gfid: Gfid, sink: SubvolId) -> Result<(), Error> {
    if ensure_parking(session, sink).await? {
        // The bricks should look equal as soon as nothing is pending. After a failure, the end of a sweep sees to that.
        for other in session.there.minus(ChildSet::only(sink)).iter() {
            let _made = ensure_parking(session, other).await;
        }
    }
    if is_parked(session, sink, gfid).await? {
        // The inode is parked already, so it is a file with two links (a directory has only one name). Remove this
        // link.
        return ignore_missing(unlink(session, dir, name, sink).await);
    }
    let request = Rename {
        old_parent: dir,
        new_parent: session.set.parking_gfid(),
        old_name: name.clone(),
        new_name: parked_name(gfid),
        xdata: Some(internal()),
    };
    ignore_missing(session.must(sink, request).await.map(|_| ()))?;
    // Since the links were counted, another healer may have linked the inode into its new directory and found nothing
    // parked. Both healers check after their change, so the later one removes the parked name.
    unpark_linked(session, gfid, sink).await
}

/// Removes a file's name in the parking directory if the file has another name.
pub(crate) async fn unpark_linked(session: &Session<'_>, gfid: Gfid, child: SubvolId) -> Result<(), Error> {
    match session.exists(child, gfid).await? {
        Some(stat) if !stat.is_dir() && stat.nlink > 1 => unpark(session, gfid, child).await,
        _ => Ok(()),
    }
}

pub(super) fn parked_name(gfid: Gfid) -> Bytes {
    gfid.to_string().into()
}

/// Whether the inode waits in the child's parking directory.
pub(crate) async fn is_parked(session: &Session<'_>, child: SubvolId, gfid: Gfid) -> Result<bool, Error> {
    let (parent, name) = (session.set.parking_gfid(), parked_name(gfid));
    let request = Lookup { gfid: Gfid::NULL, parent, flags: 0, name, xdata: None };
    match session.call(child, request).await {
        Ok(reply) => Ok(reply.stat.gfid == gfid),
        Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Ok(false),
        Err(failure) => Err(Error::fop(child, FopKind::Lookup, failure.errno)),
    }
}

/// Takes an inode that has a proper name again out of the parking directory.
pub(super) async fn unpark(session: &Session<'_>, gfid: Gfid, child: SubvolId) -> Result<(), Error> {
    if !is_parked(session, child, gfid).await? {
        return Ok(());
    }
    ignore_missing(unlink(session, session.set.parking_gfid(), &parked_name(gfid), child).await)
}

/// Removes a parked inode for good, with everything below it.
pub(crate) async fn throw_away_parked(session: &Session<'_>, child: SubvolId, gfid: Gfid) -> Result<(), Error> {
    let Some(stat) = session.exists(child, gfid).await? else { return Ok(()) };
    let victim = Victim { gfid, kind: stat.file_type().unwrap_or(FileType::Regular), with_contents: true };
    remove(session, session.set.parking_gfid(), &parked_name(gfid), victim, child).await
}

/// Makes the child's parking directory. Returns whether it was missing.
pub(crate) async fn ensure_parking(session: &Session<'_>, child: SubvolId) -> Result<bool, Error> {
    if session.exists(child, session.set.parking_gfid()).await?.is_some() {
        return Ok(false);
    }
    let xdata = internal().with(keys::GFID_REQ, Value::Gfid(session.set.parking_gfid()));
    let request =
        Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0, name: session.set.parking_name(), xdata: Some(xdata) };
    match session.call(child, request).await {
        Ok(_) => Ok(true),
        Err(failure) if failure.errno == Errno::EEXIST => Ok(true),
        Err(failure) => Err(Error::fop(child, FopKind::Mkdir, failure.errno)),
    }
}

async fn unlink(session: &Session<'_>, parent: Gfid, name: &Bytes, child: SubvolId) -> Result<(), Error> {
    let request = Unlink { parent, name: name.clone(), flags: 0, xdata: Some(internal()) };
    session.must(child, request).await.map(|_| ())
}

/// Treats ENOENT as success: another healer has already removed the name.
fn ignore_missing(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(Error::Fop { errno: Errno::ENOENT, .. }) => Ok(()),
        other => other,
    }
}

/// Marks a change as an internal one: no free-space reserve, no quota, no change log record.
pub(super) fn internal() -> Dict {
    Dict::new().with(keys::INTERNAL_FOP, Value::str("yes"))
}
