//! Which copies are *informed* about a directory or an inode: they have missed no change of names there.
//!
//! When some copies have an object and others do not, either the copies without it missed its creation, or the copies
//! with it missed its removal. The counters on the object and on the directories above it tell which.

use bytes::Bytes;
use mortar_client::path;
use mortar_logic::replicate::changelog::Slot;
use mortar_logic::replicate::informed::{self, PresenceReport};
use mortar_set::all_children::Replies;
use mortar_types::fop::{Lookup, LookupReply};
use mortar_types::{ChildSet, Context, Dict, Errno, Gfid, SubvolId, SubvolMap};

use crate::changelogs::Changelogs;
use crate::read::lookup::{is_hidden, typed};

/// How many names of a file are followed upwards at most: each costs a message per directory on its way.
const PATHS_MAX: usize = 32;

/// What the children say of one inode.
pub(crate) type Reports = SubvolMap<PresenceReport>;

/// The directories above one name of an inode.
struct Ancestry {
    /// The nearest one first. For a parked name, without the parking directory and the root, whose marks say nothing
    /// about it.
    directories: Vec<Gfid>,
    /// A heal has removed the name, or one above it, and has parked the inode only because a good copy still had it. A
    /// copy that lacks the inode now has seen its removal.
    is_parked: bool,
}

impl Changelogs {
    /// The copies that are informed about a directory or an inode, as the bricks say now.
    pub(crate) async fn informed_of(&self, gfid: Gfid) -> ChildSet {
        self.find_informed(gfid, &self.reports_of(gfid).await).await
    }

    /// Asks all copies for their counters of an inode.
    pub(crate) async fn reports_of(&self, gfid: Gfid) -> Reports {
        self.reports_on(gfid, self.children.up()).await
    }

    pub(crate) async fn reports_on(&self, gfid: Gfid, copies: ChildSet) -> Reports {
        self.reports(&self.look_on(gfid, copies).await)
    }

    /// Looks an inode up on `copies`, with its counters.
    pub(crate) async fn look_on(&self, gfid: Gfid, copies: ChildSet) -> Replies<LookupReply> {
        let mut xdata = Dict::new();
        self.keys.request(&mut xdata);
        let (parent, name) = (Gfid::NULL, Bytes::new());
        let lookup = Lookup { gfid, parent, flags: 0, name, xdata: Some(xdata) };
        let ctx = Context::internal(Context::default().pid);
        typed(self.children.broadcast(&ctx, copies, &lookup.into()).await)
    }

    /// Reads the counters from the replies to a lookup by gfid.
    pub(crate) fn reports(&self, replies: &Replies<LookupReply>) -> Reports {
        replies.map(|_, reply| match reply {
            Some(Ok(reply)) => PresenceReport::Present(self.keys.parse(reply.xdata.as_ref())),
            Some(Err(failure)) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => PresenceReport::Absent,
            _ => PresenceReport::Silent,
        })
    }

    /// The informed copies, from the counters that all copies sent. Where these do not tell, the directories above are asked;
    /// where they do not tell either, no copy is informed.
    pub(crate) async fn find_informed(&self, gfid: Gfid, reports: &Reports) -> ChildSet {
        if let Some(informed) = informed::find(reports, self.children.quorum) {
            return informed;
        }
        let has_it = reports.select(|_, report| matches!(report, PresenceReport::Present(_)));
        let lacking = reports.select(|_, report| *report == PresenceReport::Absent);
        let mut found = Vec::new();
        for above in self.ancestries(has_it, gfid).await {
            let informed = self.informed_above(&above.directories, reports).await;
            if informed.is_none() && above.is_parked {
                cov_mark::hit!(parked_file_counts_as_removed);
            }
            found.extend(informed.or_else(|| above.is_parked.then_some(lacking)));
        }
        // Different names of the file may give different results. "Removed" takes precedence over "new".
        let rank = |informed: &ChildSet| (!informed.and(has_it).is_empty(), informed.is_empty());
        found.into_iter().min_by_key(rank).unwrap_or(ChildSet::NONE)
    }

    /// The copies that lack an inode because they missed its creation, according to the counters on the inode or on the
    /// nearest directory above. The other copies without it have seen its removal, or another client is changing its
    /// names right now.
    pub(crate) async fn missed_by(&self, gfid: Gfid, reports: &Reports) -> ChildSet {
        let mut missed = informed::missed_birth(reports);
        let has_it = reports.select(|_, report| matches!(report, PresenceReport::Present(_)));
        let lacking = reports.select(|_, report| *report == PresenceReport::Absent).minus(missed);
        if lacking.is_empty() {
            return missed;
        }
        for above in self.ancestries(has_it, gfid).await {
            let mut lacking = lacking;
            for (height, dir) in above.directories.into_iter().enumerate() {
                let said = informed::missed_below(&self.reports_of(dir).await, reports, height == 0);
                missed = missed.or(lacking.filter(|id| said[id] == Some(true)));
                lacking = lacking.filter(|id| said[id].is_none());
                if lacking.is_empty() {
                    break;
                }
            }
        }
        missed
    }

    /// Those of `having` that have missed no change of names in any directory where one of them has a name of the file.
    pub(crate) async fn that_know_names(&self, gfid: Gfid, having: ChildSet) -> ChildSet {
        let mut knowing = having;
        for id in having.iter() {
            for above in self.ancestries_on(id, gfid).await {
                let Some(directory) = above.directories.first() else { continue };
                let said = self.reports_of(*directory).await;
                let accuses = |other, report: &PresenceReport| matches!(report, PresenceReport::Present(counters) if counters.accuses(other, Slot::Entry));
                knowing = knowing.filter(|other| !said.iter().any(|(_, report)| accuses(other, report)));
                // The heal of a new brick has not reached this directory yet.
                knowing = knowing.minus(self.missed_by(*directory, &said).await);
            }
        }
        knowing
    }

    /// The ancestries of an inode's names on the first copy of `having` where it is not parked, else on the last one.
    async fn ancestries(&self, having: ChildSet, gfid: Gfid) -> Vec<Ancestry> {
        let mut found = Vec::new();
        for id in having.iter() {
            found = self.ancestries_on(id, gfid).await;
            if !found.iter().any(|ancestry| ancestry.is_parked) {
                break;
            }
        }
        found
    }

    /// The ancestry of each of an inode's names on a copy that has it.
    async fn ancestries_on(&self, having: SubvolId, gfid: Gfid) -> Vec<Ancestry> {
        let ctx = Context::internal(Context::default().pid);
        let child = &**self.children.get(having);
        let mut found = Vec::new();
        for path in path::paths(&ctx, child, gfid).await.into_iter().take(PATHS_MAX) {
            let steps = path::steps(&ctx, child, gfid, &path).await.ok().flatten().unwrap_or_default();
            let is_parked = path.strip_prefix(b"/").is_some_and(|path| is_hidden(Gfid::ROOT, path));
            if !steps.is_empty() && !self.children.root_gfid().is_root() {
                cov_mark::hit!(path_begins_above_the_mounted_folder);
            }
            let left_out = if is_parked { 2 } else { 0 };
            let directories = steps.into_iter().skip(left_out).rev().map(|(dir, _)| dir).collect();
            found.push(Ancestry { directories, is_parked });
        }
        found
    }

    /// The informed copies, according to the nearest directory in `above` whose counters decide it. `None` if none
    /// does.
    async fn informed_above(&self, above: &[Gfid], reports: &Reports) -> Option<ChildSet> {
        for dir in above {
            let informed = informed::by_directory_above(reports, &self.reports_of(*dir).await);
            if informed.is_some() {
                return informed;
            }
        }
        None
    }
}
