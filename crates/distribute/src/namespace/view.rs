//! One directory as all subvolumes report it: its layout, the subvolume that keeps its metadata, and the merged answer.

use mortar_logic::distribute::layout::{Layout, LayoutSlot, Part};
use mortar_logic::distribute::merge;
use mortar_types::fop::LookupReply;
use mortar_types::{Errno, Gfid, Iatt, Outcome, SubvolId, keys};

use crate::state::subvols::{Replies, failures, worst};
use crate::steps::own_requests::strip_own_keys;

/// What all subvolumes say about one directory.
pub(crate) struct View {
    pub(crate) gfid: Gfid,
    pub(crate) replies: Replies<LookupReply>,
    pub(crate) layout: Layout,
    /// The subvolume that keeps the metadata.
    pub(crate) mds: Option<SubvolId>,
    /// The mds says that others missed a change of user xattrs.
    pub(crate) is_stale: bool,
    /// A reader has left the directory incomplete ([`crate::state::subvols::Subvols::spares_repairs`]).
    pub(crate) is_spared: bool,
}

impl View {
    /// `None` when no subvolume has a directory. `home`: where the name that was asked for belongs.
    pub(crate) fn new(replies: Replies<LookupReply>, home: Option<SubvolId>) -> Option<Self> {
        let at_home = home.and_then(|home| directory_in(&replies[home]));
        let gfid = at_home.or_else(|| replies.iter().find_map(|(_, reply)| directory_in(reply)))?;
        for (id, reply) in replies.iter() {
            if let Some(other) = directory_in(reply).filter(|other| *other != gfid) {
                // The contents of the other directory stay hidden until a lookup of the name has separated the two.
                tracing::warn!(%gfid, %other, subvol = id.0, "two directories of one name have different gfids");
            }
        }
        let layout = Layout::new(replies.map(|_, reply| slot(reply.as_ref(), gfid)));
        let mds_value = |reply: &Option<Outcome<LookupReply>>| match reply {
            Some(Ok(reply)) => {
                let value: [u8; 4] = reply.xdata.as_ref()?.get_bytes(keys::XATTR_DHT_MDS)?[..].try_into().ok()?;
                Some(i32::from_be_bytes(value))
            }
            _ => None,
        };
        let mds = replies.iter().find_map(|(id, reply)| mds_value(reply).map(|value| (id, value)));
        let is_stale = mds.is_some_and(|(_, value)| value < 0);
        Some(Self { gfid, layout, mds: mds.map(|(id, _)| id), is_stale, is_spared: false, replies })
    }

    pub(crate) fn reply(&self, id: SubvolId) -> Option<&LookupReply> {
        match &self.replies[id] {
            Some(Ok(reply)) if reply.stat.gfid == self.gfid => Some(reply),
            _ => None,
        }
    }

    pub(crate) fn has(&self) -> impl Iterator<Item = (SubvolId, &LookupReply)> {
        self.replies.ids().filter_map(|id| self.reply(id).map(|reply| (id, reply)))
    }

    /// The subvolume whose owner and mode count, with the attributes there.
    pub(crate) fn keeper(&self) -> Option<(SubvolId, Iatt)> {
        let mds = self.mds.and_then(|id| self.reply(id).map(|reply| (id, reply.stat)));
        if mds.is_some() && !self.gfid.is_root() {
            return mds;
        }
        // A copy that was just made has the latest ctime, but none of the attributes that count. It has an empty part, or as
        // a root no layout yet. Neither has the root of a volume that has grown from one subvolume, which is the first.
        let rank = |(id, reply): &(SubvolId, &LookupReply)| {
            let laid = match self.layout.part(*id) {
                Some(part) if !part.is_empty() => Some(2),
                _ if self.gfid.is_root() => None,
                Some(_) => Some(0),
                None => Some(1),
            };
            (laid.map(|laid| (laid, reply.stat.ctime)), std::cmp::Reverse(*id))
        };
        self.has().max_by_key(rank).map(|(id, reply)| (id, reply.stat))
    }

    /// Merges the replies of all subvolumes into one.
    pub(crate) fn answer(&self) -> Outcome<LookupReply> {
        let mut stat = Iatt::default();
        let mut postparent = Iatt::default();
        let mut xdata = None;
        for (id, reply) in self.has() {
            merge::directory(&mut stat, &reply.stat);
            merge::directory(&mut postparent, &reply.postparent);
            if xdata.is_none() || self.mds == Some(id) {
                xdata = reply.xdata.clone();
            }
        }
        if stat.is_empty() {
            return Err(worst(failures(&self.replies)));
        }
        if let Some((_, keeper)) = self.keeper() {
            merge::owner(&mut stat, &keeper);
        }
        strip_own_keys(&mut xdata);
        Ok(LookupReply { stat, postparent, xdata })
    }
}

/// The gfid in a subvolume's reply, if the reply is a directory.
pub(crate) fn directory_in(reply: &Option<Outcome<LookupReply>>) -> Option<Gfid> {
    match reply {
        Some(Ok(reply)) if reply.stat.is_dir() => Some(reply.stat.gfid),
        _ => None,
    }
}

fn slot(reply: Option<&Outcome<LookupReply>>, gfid: Gfid) -> LayoutSlot {
    match reply {
        Some(Ok(reply)) if reply.stat.is_dir() && reply.stat.gfid == gfid => {
            let part = reply.xdata.as_ref().and_then(|xdata| xdata.get_bytes(keys::XATTR_DHT));
            part.and_then(|bytes| Part::decode(bytes)).map_or(LayoutSlot::NoLayout, LayoutSlot::Part)
        }
        Some(Ok(_)) => LayoutSlot::Odd,
        Some(Err(failure)) => match failure.errno {
            Errno::ENOENT | Errno::ESTALE => LayoutSlot::Missing,
            Errno::ENOTCONN => LayoutSlot::Down,
            _ => LayoutSlot::Odd,
        },
        None => LayoutSlot::Down,
    }
}
