//! Keeps the link count of a copy whose names are being healed from callers.
//!
//! A missed link, unlink or rename is marked on the directories, not on the file. The heal then adds and removes the
//! file's names one by one, so a count that was right at the last lookup may be wrong at the next read.

use mortar_types::{ChildSet, Iatt, Reply, SubvolId, keys};

use super::lookup::LookupReplies;

/// The right count, as a lookup has found it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkCount {
    pub(super) count: u32,
    /// A brick had something that awaits a heal.
    pub(super) may_be_healed: bool,
}

impl LinkCount {
    /// Whether the count that one copy shows later may be the work of a heal.
    pub(super) const fn doubts(self, shown: u32) -> bool {
        self.may_be_healed && shown != self.count
    }

    /// Corrects the count of one copy. Zero also tells the layers above that a file has moved, so it is neither set nor
    /// replaced here.
    pub(crate) const fn correct(self, shown: &mut u32) {
        if self.count != 0 && *shown != 0 {
            *shown = self.count;
        }
    }
}

pub(super) fn on(replies: &LookupReplies, id: SubvolId) -> Option<u32> {
    Some(replies[id].as_ref()?.as_ref().ok()?.stat.nlink)
}

/// The count that all of `copies` have answered.
pub(super) fn agreed(replies: &LookupReplies, copies: ChildSet) -> Option<u32> {
    let count = on(replies, copies.first()?)?;
    copies.iter().all(|id| on(replies, id) == Some(count)).then_some(count)
}

pub(super) fn may_be_healed(replies: &LookupReplies) -> bool {
    let mut answers = replies.iter().filter_map(|(_, reply)| reply.as_ref()?.as_ref().ok()?.xdata.as_ref());
    answers.any(|xdata| xdata.get_i64(keys::LINK_COUNT).is_some_and(|pending| pending > 0))
}

/// The attributes with which a reply leaves a file.
pub(crate) fn shown_in(reply: &mut Reply) -> Option<&mut Iatt> {
    let stat = match reply {
        Reply::StatReply(reply) => &mut reply.stat,
        Reply::ReadReply(reply) => &mut reply.stat,
        Reply::EntryReply(reply) => &mut reply.stat,
        Reply::RenameReply(reply) => &mut reply.stat,
        Reply::ChangeReply(reply) => &mut reply.post,
        _ => return None,
    };
    (!stat.is_dir() && !stat.gfid.is_null()).then_some(stat)
}
