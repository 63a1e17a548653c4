//! Which copies are *informed* about a directory or an inode: they have missed no change of names there.
//!
//! When some copies have an object and others do not, either the copies without it missed its creation, or the copies
//! with it missed its removal. The counters on the object and on the directories above it tell which.

use bytes::Bytes;
use mortar_client::path;
use mortar_logic::replicate::changelog::Slot;
use mortar_logic::replicate::informed::{self, PresenceReport};
use mortar_types::fop::{Lookup, LookupReply};
use mortar_types::{ChildSet, Context, Dict, Errno, Gfid, SubvolId, SubvolMap};

use crate::all_children::Replies;
use crate::changelogs::Changelogs;
use crate::read::lookup::typed;

/// How many names of a file are followed upwards at most: each costs a message per directory on its way.
const PATHS_MAX: usize = 32;

/// What the children say of one inode.
pub(crate) type Reports = SubvolMap<PresenceReport>;

impl Changelogs {
    /// The copies that are informed about a directory or an inode, as the bricks say now.
    pub(crate) async fn informed_of(&self, gfid: Gfid) -> ChildSet {
        self.find_informed(gfid, &self.reports_of(gfid).await).await
    }

    /// Asks all copies for their counters of an inode.
    pub(crate) async fn reports_of(&self, gfid: Gfid) -> Reports {
        let mut xdata = Dict::new();
        self.keys.request(&mut xdata);
        let (parent, name) = (Gfid::NULL, Bytes::new());
        let lookup = Lookup { gfid, parent, flags: 0, name, xdata: Some(xdata) };
        let ctx = Context::internal(Context::default().pid);
        let replies = self.children.broadcast(&ctx, self.children.up(), &lookup.into()).await;
        self.reports(&typed(replies))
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
        let Some(having) = has_it.first() else { return ChildSet::NONE };
        let mut found = Vec::new();
        for above in self.directories_above(having, gfid).await {
            found.extend(self.informed_above(&above, reports).await);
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
        let Some(having) = has_it.first().filter(|_| !lacking.is_empty()) else { return missed };
        for above in self.directories_above(having, gfid).await {
            let mut lacking = lacking;
            for (height, dir) in above.into_iter().enumerate() {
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
            for above in self.directories_above(id, gfid).await {
                let Some(directory) = above.first() else { continue };
                let said = self.reports_of(*directory).await;
                let accuses = |other, report: &PresenceReport| matches!(report, PresenceReport::Present(counters) if counters.accuses(other, Slot::Entry));
                knowing = knowing.filter(|other| !said.iter().any(|(_, report)| accuses(other, report)));
            }
        }
        knowing
    }

    /// For each of an inode's names on a copy that has it, the directories above, the nearest one first.
    async fn directories_above(&self, having: SubvolId, gfid: Gfid) -> Vec<Vec<Gfid>> {
        let ctx = Context::internal(Context::default().pid);
        let child = &**self.children.get(having);
        let mut found = Vec::new();
        for path in path::paths(&ctx, child, gfid).await.into_iter().take(PATHS_MAX) {
            let steps = path::steps(&ctx, child, gfid, &path).await.ok().flatten().unwrap_or_default();
            found.push(steps.into_iter().rev().map(|(dir, _)| dir).collect());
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
