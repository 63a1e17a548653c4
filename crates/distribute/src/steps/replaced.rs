//! The marks by which any client can finish a rename that replaces a file on another subvolume.
//!
//! Such a rename gives the file its new name, then removes the replaced file and the old name. If it ends in between,
//! two files have one name, and one file has two. So it first gives a [`Mark`] to the replaced file, where it only raises
//! a doubt, and to the renamed file, where it is the proof. A mark without an old name stays, because a power cut can
//! undo the removal later.

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::fop::{LookupReply, Removexattr, Setxattr};
use mortar_types::{Context, Dict, Errno, Gfid, Outcome, SubvolId, Value};

use crate::state::memory::Name;
use crate::state::subvols::{Replies, Subvol};
use crate::steps::ask::lacks_quorum;
use crate::steps::own_requests::internal_xdata;

/// Holds the fields of a [`Mark`] in their order, with a slash before the last one.
pub(crate) const XATTR: &str = "trusted.glusterfs.dht.replaced";

pub(crate) struct Mark {
    pub(crate) replaced: Gfid,
    pub(crate) new: Name,
    /// Only on a renamed file that may have both names.
    pub(crate) old: Option<Name>,
}

impl Mark {
    pub(crate) fn of(xdata: Option<&Dict>) -> Option<Self> {
        let (replaced, rest) = xdata?.get_bytes(XATTR)?.split_first_chunk()?;
        let (parent, rest) = rest.split_first_chunk()?;
        let mut parts = rest.splitn(2, |byte| *byte == b'/');
        let name = |(parent, name): (&[u8; 16], &[u8])| (Gfid(*parent), Bytes::copy_from_slice(name));
        let new = name((parent, parts.next()?));
        Some(Self { replaced: Gfid(*replaced), new, old: parts.next().and_then(<[u8]>::split_first_chunk).map(name) })
    }

    pub(crate) fn is_about(&self, place: (Gfid, &Bytes)) -> bool {
        self.old.iter().chain([&self.new]).any(|(parent, name)| (*parent, name) == place)
    }

    pub(crate) async fn put(&self, root: &Context, at: &Subvol, gfid: Gfid) -> Outcome<()> {
        let mut value = [&self.replaced.0[..], &self.new.0.0, &self.new.1].concat();
        if let Some((parent, name)) = &self.old {
            value.extend([&b"/"[..], &parent.0, name].concat());
        }
        let dict = Some(Dict::new().with(XATTR, Value::ptr(value)));
        match at.fop(root, Setxattr { gfid, flags: 0, dict, xdata: internal_xdata() }).await {
            Err(failure) if matches!(failure.errno, Errno::ENOTCONN | Errno::EIO | Errno::ENOENT | Errno::ESTALE) => {
                Err(failure)
            }
            // An inode without room for another xattr must still be renamed.
            _ => Ok(()),
        }
    }

    pub(crate) async fn clear(root: &Context, at: &Subvol, gfid: Gfid) {
        // The next lookup tries again.
        drop(at.fop(root, Removexattr { gfid, name: XATTR.into(), xdata: internal_xdata() }).await);
    }
}

/// The file that is to lose the name `place`, by the mark of an inode.
pub(crate) fn marked(xdata: Option<&Dict>, place: (Gfid, &Bytes)) -> Option<Gfid> {
    Mark::of(xdata).filter(|mark| (mark.new.0, &mark.new.1) == place).map(|mark| mark.replaced)
}

/// The subvolumes of a replaced file that still has the name, and of the file that has replaced it.
pub(crate) fn left_at(replies: &Replies<LookupReply>, place: (Gfid, &Bytes)) -> Option<(SubvolId, SubvolId)> {
    let found = || replies.iter().filter_map(|(id, reply)| Some((id, reply.as_ref()?.as_ref().ok()?)));
    let is_file =
        |reply: &LookupReply| !reply.stat.is_dir() && linkto::target(&reply.stat, reply.xdata.as_ref()).is_none();
    let file = |gfid| found().find(|(_, reply)| reply.stat.gfid == gfid && is_file(reply)).map(|(id, _)| id);
    let mut proven = found().filter_map(|(_, new)| {
        let old = marked(new.xdata.as_ref(), place).filter(|old| *old != new.stat.gfid)?;
        file(old).zip(file(new.stat.gfid))
    });
    // Two files that have each replaced the other prove nothing.
    proven.next().filter(|first| proven.all(|other| other == *first))
}

/// Leaves one of the two files that [`left_at`] has found: the new one, unless a heal may take its name back.
pub(crate) fn hide_one(replies: &mut Replies<LookupReply>, (replaced_at, renamed_at): (SubvolId, SubvolId)) {
    let hidden = if may_be_undone(replies[renamed_at].as_ref()) {
        cov_mark::hit!(replaced_file_stays_until_a_quorum_has_the_new_one);
        renamed_at
    } else {
        replaced_at
    };
    replies[hidden] = Some(Err(Errno::ENOENT.into()));
}

/// Whether a rename may have replaced the file that was found, and the subvolume that could tell is away. That is the name's
/// hashed one, `home`, or any if the layout lacks that part.
pub(crate) fn may_be_replaced(replies: &Replies<LookupReply>, home: Option<SubvolId>, place: (Gfid, &Bytes)) -> bool {
    let is_away = |reply: &Option<Outcome<_>>| {
        reply.as_ref().is_none_or(|reply| reply.as_ref().is_err_and(|failure| failure.errno == Errno::ENOTCONN))
    };
    let mut found = replies.iter().filter_map(|(_, reply)| reply.as_ref()?.as_ref().ok());
    replies.iter().any(|(id, reply)| home.is_none_or(|home| home == id) && is_away(reply))
        && found.any(|reply| marked(reply.xdata.as_ref(), place) == Some(reply.stat.gfid))
}

/// Whether a rename has given the file its new name on so few copies that a heal may take it back.
pub(crate) fn may_be_undone(renamed: Option<&Outcome<LookupReply>>) -> bool {
    matches!(renamed, Some(Ok(reply)) if lacks_quorum(reply) && is_unfinished(reply))
}

/// Whether the file has the mark of a rename that has not removed the old name yet.
pub(crate) fn is_unfinished(reply: &LookupReply) -> bool {
    Mark::of(reply.xdata.as_ref()).is_some_and(|mark| mark.old.is_some())
}
