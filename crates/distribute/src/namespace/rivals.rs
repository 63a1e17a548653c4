//! Separates inodes that have the same name on different subvolumes. Callers hold the name's lock.

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_logic::heal::name::own_name;
use mortar_types::fop::{LookupReply, Rmdir};
use mortar_types::{Context, Gfid, Iatt, SubvolId};

use crate::namespace::directory::name_apart;
use crate::namespace::view::directory_in;
use crate::state::memory::Dir;
use crate::state::subvols::{Replies, Subvols};
use crate::steps::links;
use crate::steps::own_requests::internal_xdata;
use crate::steps::replaced::Mark;

/// A file that is hidden by the one to which the hashed subvolume `home` leads, as when a power cut has undone a removal
/// there. Files with the mark of a move or of an unfinished rename are left to those.
pub(super) fn hidden_file(replies: &Replies<LookupReply>, home: SubvolId) -> Option<(SubvolId, Iatt)> {
    let found = |id: SubvolId| replies[id].as_ref()?.as_ref().ok();
    let shown = found(home)?.stat.gfid;
    let is_plain = |reply: &&LookupReply| {
        let (stat, xdata) = (&reply.stat, reply.xdata.as_ref());
        // The file that is shown stays, unless another one has the proof of having replaced it.
        let has_part = |mark: &Mark| stat.gfid != shown && [stat.gfid, shown].contains(&mark.replaced);
        let is_renamed = Mark::of(xdata).is_some_and(|mark| mark.old.is_some() || has_part(&mark));
        !stat.is_dir() && !linkto::may_be_link(stat) && linkto::copied_to(stat, xdata).is_none() && !is_renamed
    };
    let files = || replies.ids().filter_map(|id| Some((id, found(id).filter(is_plain)?.stat)));
    files().find(|(_, stat)| stat.gfid != shown).filter(|_| files().any(|(_, stat)| stat.gfid == shown))
}

/// Whether a subvolume that is being removed has another directory of the name than some other subvolume.
pub(super) fn is_on_leaving_subvolume(set: &Subvols, replies: &Replies<LookupReply>) -> bool {
    let directories = || replies.iter().filter_map(|(id, reply)| Some((id, directory_in(reply)?)));
    directories().any(|(id, old)| set.is_decommissioned(id) && directories().any(|(_, other)| other != old))
}

/// Renames the file of `stat` on the subvolume `at` to `NAME.GFID`.
pub(super) async fn name_file_apart(root: &Context, dir: &Dir, name: &Bytes, at: SubvolId, stat: &Iatt) {
    let (set, parent, gfid, other) = (&dir.set, dir.gfid, stat.gfid, own_name(name, stat.gfid));
    // Make the link file first: a file without one is not found, while a link file that leads nowhere is cleaned up.
    if let Some(pointer) = dir.hashed(&other).filter(|pointer| *pointer != at)
        && let Err(failure) = links::force_link(root, set.get(pointer), (parent, &other), stat, set.get(at)).await
    {
        return tracing::debug!(%gfid, errno = %failure.errno, "no link file was made, so the name stays");
    }
    name_apart(root, set.get(at), (parent, name), gfid).await;
}

/// Separates a file and a directory that have the same name: a client was cut off while it replaced one by the other.
/// The kind on the hashed subvolume keeps the name. An inode of the other kind is renamed to `NAME.GFID`, or removed if
/// it is an empty directory. Returns the renamed directories, which the caller must make on the other subvolumes.
pub(super) async fn part(
    root: &Context,
    dir: &Dir,
    name: &Bytes,
    replies: &Replies<LookupReply>,
) -> Vec<(Gfid, Bytes)> {
    let (set, parent) = (&dir.set, dir.gfid);
    let mut moved = Vec::new();
    let Some(home) = dir.hashed(name) else { return moved };
    let is_dir_at = |id: SubvolId| match &replies[id] {
        Some(Ok(reply)) => Some(reply.stat.is_dir()),
        _ => None,
    };
    let keeps_directory = is_dir_at(home).unwrap_or(true);
    for (id, reply) in replies.iter() {
        let Some(Ok(reply)) = reply else { continue };
        if id == home || reply.stat.is_dir() == keeps_directory {
            continue;
        }
        let (gfid, rmdir) = (reply.stat.gfid, Rmdir { parent, flags: 0, name: name.clone(), xdata: internal_xdata() });
        if keeps_directory {
            name_file_apart(root, dir, name, id, &reply.stat).await;
        } else if set.get(id).fop(root, rmdir).await.is_err() {
            moved.extend(name_apart(root, set.get(id), (parent, name), gfid).await.map(|other| (gfid, other)));
        }
    }
    moved
}
