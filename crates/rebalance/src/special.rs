//! Symlinks, devices, fifos, sockets: made anew at the target, then removed from the source. They have no contents, so
//! there is nothing for clients to follow; between the two steps lookups find both alike.
//!
//! A replica set holds changes of the source back meanwhile. On a single brick they are brought over afterwards.

use bytes::Bytes;
use mortar_api::rebalance::SkipReason;
use mortar_types::fop::{Mknod, Readlink, Setxattr, Symlink, Unlink};
use mortar_types::{Dict, Errno, FileType, FopKind, Iatt, Value, keys};

use super::look::FileState;
use super::own_requests::{internal, only_if_link};
use super::{Error, File, Moved, Mover, Subvolume, links, unlink};

/// Moves a special file with its other names. Can be repeated after a crash at any point.
pub(super) async fn migrate(
    mover: &Mover,
    names: (&File, &[File]),
    source: &Subvolume,
    target: &Subvolume,
) -> Result<Moved, Error> {
    let moved = mover.with_attributes_locked((names.0.gfid, source), Box::pin(transfer(mover, names, source, target)));
    let subvolume = source.name().to_owned();
    moved.await.map_err(|failure| Error::Fop { subvolume, kind: FopKind::Inodelk, errno: failure.errno })?
}

async fn transfer(
    mover: &Mover,
    (file, others): (&File, &[File]),
    source: &Subvolume,
    target: &Subvolume,
) -> Result<Moved, Error> {
    let Some(look) = &mover.look(file, source, false).await? else { return Ok(Moved::Skipped(SkipReason::Gone)) };
    if look.stat.nlink as usize > others.len() + 1 {
        return Ok(Moved::Skipped(SkipReason::HardLinks));
    }
    let names = || others.iter().chain([file]);
    let (mut is_made, mut link_files) = (false, Vec::new());
    for name in names() {
        match mover.look_at_name(name, target, false).await? {
            Some(there) if there.stat.gfid != file.gfid => {
                return Err(Error::OtherFile { subvolume: target.name().to_owned() });
            }
            Some(there) if there.is_link() => link_files.push(name),
            there => is_made |= there.is_some(),
        }
    }
    if !is_made {
        // The rebalance is at work in this name's directory, so lookups that find nothing here ask all subvolumes.
        // Other names may be in settled directories, and keep their link files until they are replaced in one step.
        if link_files.pop_if(|name| *name == file).is_some() {
            unlink(mover, file, target, only_if_link()).await?;
        }
        // Older bricks take an internal MKNOD for one more name of the link file. They refuse an ordinary one.
        let xdata = if link_files.is_empty() { internal() } else { Dict::new() };
        make(mover, file, source, target, look, xdata).await?;
    }
    for name in names().filter(|_| !others.is_empty()) {
        links::link(mover, name, target, internal().with(keys::FORCE_REPLACE, Value::str("yes"))).await?;
    }
    let copy = mover.look(file, target, false).await?;
    if let Some(copy) = copy.filter(|copy| !is_in_use(copy, look)) {
        update(mover, target, &copy, look).await?;
    }
    let mut last = mover.look(file, source, false).await?.unwrap_or_else(|| look.clone());
    for name in names() {
        // Only the name of `file` is locked, so another one may have a new file by now.
        let xdata = internal().with(keys::ONLY_INODE, Value::Gfid(file.gfid)).with(keys::IATT_IN_XATTR, Value::Int(1));
        let request = Unlink { parent: name.parent, name: name.name.clone(), flags: 0, xdata: Some(xdata) };
        let xdata = mover.find(source, request).await?.and_then(|reply| reply.xdata);
        // Its times are those of the brick's disk, not the file's.
        if let Some(&Iatt { mode, uid, gid, .. }) = xdata.as_ref().and_then(|it| it.get(keys::IATT_IN_XATTR)?.as_iatt())
        {
            last = last.with_stat(Iatt { mode, uid, gid, ..last.stat });
        }
    }
    update(mover, target, look, &last).await?;
    Ok(Moved::Moved(0))
}

/// Whether clients have changed a copy that has got its owner. Only their changes move the change time, if the bricks
/// keep times.
fn is_in_use(copy: &FileState, look: &FileState) -> bool {
    look.mdata.is_some() && copy.stat.ctime > look.stat.ctime && (copy.stat.uid != 0 || look.stat.uid == 0)
}

/// Makes the copy with its owner, times and xattrs, because clients may find it at once.
async fn make(
    mover: &Mover,
    file: &File,
    source: &Subvolume,
    target: &Subvolume,
    look: &FileState,
    mut xdata: Dict,
) -> Result<(), Error> {
    xdata.set(keys::GFID_REQ, Value::Gfid(file.gfid));
    if let Some(mdata) = &look.mdata {
        xdata.set(keys::XATTR_MDATA, mdata.clone());
    }
    look.xattrs.iter().for_each(|(key, value)| xdata.set(key.clone(), Value::Ptr(value.clone())));
    let owner = mover.as_owner_of(&look.stat);
    let (parent, name, xdata) = (file.parent, file.name.clone(), Some(xdata));
    if look.stat.file_type() == Some(FileType::Symlink) {
        let request = Readlink { gfid: file.gfid, size: 4096, xdata: None };
        let link: Bytes = mover.must(source, request).await?.target;
        owner.must(target, Symlink { parent, name, umask: 0, target: link, xdata }).await?;
    } else {
        let dev = look.stat.encoded_rdev().into();
        let made = owner.must(target, Mknod { parent, dev, mode: look.stat.mode, umask: 0, name, xdata }).await?;
        // An older brick that still has the link file links that instead.
        if made.stat.file_type() != look.stat.file_type() {
            return Err(Error::OtherFile { subvolume: target.name().to_owned() });
        }
    }
    Ok(())
}

/// Gives the copy the attributes and xattrs in which `new` differs from `old`.
async fn update(mover: &Mover, target: &Subvolume, old: &FileState, new: &FileState) -> Result<(), Error> {
    let gfid = old.stat.gfid;
    mover.catch_up(target, old, new).await?;
    // The target's host may have given the copy a label of its own.
    for gone in old.xattrs.keys().filter(|key| !new.xattrs.contains_key(*key) && *key != "security.selinux") {
        mover.remove_xattr(target, gfid, gone).await?;
    }
    let changed = new.xattrs.iter().filter(|(key, value)| old.xattrs.get(*key) != Some(value));
    let dict: Dict = changed.map(|(key, value)| (key.clone().into(), Value::Ptr(value.clone()))).collect();
    if dict.keys().next().is_none() {
        return Ok(());
    }
    let request = Setxattr { gfid, flags: 0, dict: Some(dict), xdata: Some(internal()) };
    match mover.must(target, request).await {
        Err(error) if error.errno() == Some(Errno::EOPNOTSUPP) => Ok(()),
        outcome => outcome.map(drop),
    }
}
