//! Inodes that clients have removed while another copy was away ([`keys::TOMBSTONE`]).
//!
//! That copy is accused of the name that was removed. After a power cut of all, it may alone have kept a rename of the
//! inode to another directory, where no mark speaks against it. Its heal would then bring the inode back, with all
//! that was in it.
//!
//! All removals by GlusterFS's clients are remembered too ([`keys::UNASKED_TOMBSTONE`]). Such a client may remove the only
//! copy with a file's contents, and with it the only mark that another copy is still empty.

use bytes::Bytes;
use mortar_logic::recent::RecentMap;
use mortar_types::fop::Lookup;
use mortar_types::{Context, Errno, Failure, Fops, Gfid, Pid, Reply, Request, Value, keys};

/// Half of the inodes that are remembered at most. None outlasts the brick's process.
const GENERATION: usize = 65_536;

#[derive(Default)]
pub(super) struct Tombstones {
    asked: RecentMap<Gfid, (), GENERATION>,
    unasked: RecentMap<Gfid, (), GENERATION>,
}

impl Tombstones {
    /// Whether a removal asks to leave a tombstone, or a lookup asks for one.
    pub(super) fn concern(request: &Request) -> bool {
        request.xdata().is_some_and(|xdata| xdata.contains(keys::TOMBSTONE))
    }

    /// To be called when an inode has lost a name. It may have others.
    pub(super) async fn leave_if_gone(&self, store: &dyn Fops, gfid: Gfid, is_asked: bool) {
        let lookup = Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
        if store.fop(&Context::internal(Pid(0)), lookup).await.is_err_and(|failure| is_gone(&failure)) {
            if is_asked { &self.asked } else { &self.unasked }.insert(gfid, ());
        }
    }

    /// Takes the tombstone of an inode that is made again, as by a rebalance.
    pub(super) fn note_made(&self, reply: &Reply) {
        let gfid = match reply {
            Reply::CreateReply(made) => made.stat.gfid,
            Reply::EntryReply(made) => made.stat.gfid,
            _ => return,
        };
        self.asked.remove(&gfid);
        self.unasked.remove(&gfid);
    }

    /// Says in the failure of a lookup that the inode was removed.
    pub(super) fn explain(&self, gfid: Gfid, mut failure: Failure) -> Failure {
        for (removed, key) in [(&self.asked, keys::TOMBSTONE), (&self.unasked, keys::UNASKED_TOMBSTONE)] {
            if is_gone(&failure) && removed.get(&gfid).is_some() {
                failure.xdata.get_or_insert_default().set(key, Value::Int(1));
            }
        }
        failure
    }
}

const fn is_gone(failure: &Failure) -> bool {
    matches!(failure.errno, Errno::ENOENT | Errno::ESTALE)
}

#[cfg(test)]
mod tests {
    use mortar_types::Iatt;
    use mortar_types::fop::EntryReply;

    use super::*;

    fn gfid(number: usize) -> Gfid {
        Gfid((number as u128).to_be_bytes())
    }

    fn is_told(tombstones: &Tombstones, gfid: Gfid) -> bool {
        tombstones.explain(gfid, Errno::ESTALE.into()).xdata.is_some()
    }

    #[test]
    fn an_inode_that_is_made_again_loses_its_tombstone() {
        let tombstones = Tombstones::default();
        tombstones.asked.insert(gfid(7), ());
        tombstones.unasked.insert(gfid(7), ());
        assert!(is_told(&tombstones, gfid(7)));
        let stat = Iatt { gfid: gfid(7), ..Iatt::default() };
        tombstones.note_made(&EntryReply { stat, preparent: stat, postparent: stat, xdata: None }.into());
        assert!(!is_told(&tombstones, gfid(7)));
    }

    #[test]
    fn the_latest_removals_are_remembered_and_the_oldest_are_not() {
        let tombstones = Tombstones::default();
        let last = 2 * GENERATION + 10;
        (0..=last).for_each(|number| tombstones.asked.insert(gfid(number), ()));
        assert_eq!([0, last - GENERATION + 1, last].map(|at| is_told(&tombstones, gfid(at))), [false, true, true]);
    }
}
