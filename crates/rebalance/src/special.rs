//! Symlinks, devices, fifos, sockets: made anew at the target, then removed from the source. They have no contents, so
//! there is nothing for clients to follow; between the two steps lookups find both alike.

use bytes::Bytes;
use mortar_types::fop::{Mknod, Readlink, Setattr, Setxattr, Symlink, setattr_valid};
use mortar_types::{Dict, Errno, FileType, Iatt, Value, keys};

use super::look::FileState;
use super::own_requests::{internal, only_if_link};
use super::{Error, File, Moved, Mover, Subvolume, links, unlink};

/// Moves a special file with its other names. Can be repeated after a crash at any point.
pub(super) async fn migrate(
    mover: &Mover,
    (file, others): (&File, &[File]),
    source: &Subvolume,
    target: &Subvolume,
    look: &FileState,
) -> Result<Moved, Error> {
    if look.stat.nlink as usize > others.len() + 1 {
        return Ok(Moved::Skipped(mortar_api::rebalance::SkipReason::HardLinks));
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
    dress(mover, file, target, look).await?;
    for name in names() {
        // Only the name of `file` is locked, so another one may have a new file by now.
        unlink(mover, name, source, internal().with(keys::ONLY_INODE, Value::Gfid(file.gfid))).await?;
    }
    Ok(Moved::Moved(0))
}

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
    let (parent, name, xdata) = (file.parent, file.name.clone(), Some(xdata));
    if look.stat.file_type() == Some(FileType::Symlink) {
        let request = Readlink { gfid: file.gfid, size: 4096, xdata: None };
        let link: Bytes = mover.must(source, request).await?.target;
        mover.must(target, Symlink { parent, name, umask: 0, target: link, xdata }).await?;
    } else {
        let dev = look.stat.encoded_rdev().into();
        let made = mover.must(target, Mknod { parent, dev, mode: look.stat.mode, umask: 0, name, xdata }).await?;
        // An older brick that still has the link file links that instead.
        if made.stat.file_type() != look.stat.file_type() {
            return Err(Error::OtherFile { subvolume: target.name().to_owned() });
        }
    }
    Ok(())
}

async fn dress(mover: &Mover, file: &File, target: &Subvolume, look: &FileState) -> Result<(), Error> {
    let mut valid = setattr_valid::UID | setattr_valid::GID | setattr_valid::ATIME | setattr_valid::MTIME;
    if look.stat.file_type() != Some(FileType::Symlink) {
        valid |= setattr_valid::MODE;
    }
    let stat = Iatt { mode: look.mode(), ..look.stat };
    mover.must(target, Setattr { gfid: file.gfid, stat, valid, xdata: None }).await?;
    let mut dict = Dict::new();
    for (key, value) in &look.xattrs {
        dict.set(key.clone(), Value::Ptr(value.clone()));
    }
    if dict.keys().next().is_none() {
        return Ok(());
    }
    let request = Setxattr { gfid: file.gfid, flags: 0, dict: Some(dict), xdata: Some(internal()) };
    match mover.must(target, request).await {
        Err(error) if error.errno() == Some(Errno::EOPNOTSUPP) => Ok(()),
        outcome => outcome.map(drop),
    }
}
