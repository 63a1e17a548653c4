//! Lookups and stats. This client answers them itself where it can.

use std::sync::atomic::Ordering;

use mortar_logic::changes::Watch;
use mortar_logic::turns::Use;
use mortar_types::fop::{Lookup, LookupReply, StatReply};
use mortar_types::{Context, Errno, Exclusivity, Gfid, Iatt, Outcome, Reply, Request};
use tokio::time::Instant;

use super::Core;
use super::dependencies::{InodeOrName, Wait};

/// The most attempts of one lookup. If the inode keeps changing, the last reply is returned as it is.
const LOOKS_MAX: usize = 8;

impl Core {
    /// Answers a lookup or stat from the forecast; `None` if the bricks must be asked.
    pub(super) fn look_here(&self, request: &Request) -> Option<Outcome<Reply>> {
        let looks = match request {
            Request::Lookup(lookup) => !lookup.name.is_empty(),
            request => matches!(request, Request::Stat(_) | Request::Fstat(_)),
        };
        if !looks || !self.may_be_sole.load(Ordering::Relaxed) || (self.window_bytes)() == 0 {
            return None;
        }
        let outcome = {
            let (now, known) = (Instant::now(), &self.state.lock().known);
            match request {
                Request::Lookup(Lookup { parent, name, .. }) => {
                    if known.is_promised_missing(*parent, name, now) {
                        Err(Errno::ENOENT.into())
                    } else {
                        let (stat, postparent) = (known.attributes_at(*parent, name, now)?, Iatt::default());
                        Ok(LookupReply { stat, postparent, xdata: None }.into())
                    }
                }
                request => Ok(StatReply { stat: known.attributes(request.gfid()?, now)?, xdata: None }.into()),
            }
        };
        (self.child.sole() != Exclusivity::Nowhere).then_some(outcome)
    }

    /// Sends a lookup or a listing. Only the reply shows which inodes it concerns, so a lookup is repeated if a queued
    /// change makes its reply stale.
    pub(super) async fn look(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        for _ in 1..LOOKS_MAX {
            let watch = (!self.state.lock().queue.is_empty()).then(|| self.changes.watch());
            let mut reply = self.child.call(ctx, request.clone()).await?;
            let Some(watch) = watch else { return Ok(reply) };
            match self.old(&request, &mut reply, &watch) {
                Some(gfid) => self.wait(Wait::For(vec![(InodeOrName::Inode(gfid), Use::Reads)])).await?,
                None => return Ok(reply),
            }
        }
        self.child.call(ctx, request).await
    }

    /// For a lookup: returns the inode if the reply is stale. For a listing: clears the attributes of stale entries, so
    /// that the caller looks them up if it needs them, and returns `None`.
    fn old(&self, request: &Request, reply: &mut Reply, watch: &Watch) -> Option<Gfid> {
        let (state, look) = (self.state.lock(), watch.look());
        let is_old = |directory: Gfid, name: &[u8], stat: &Iatt| {
            state.queue.is_changed(&InodeOrName::Inode(stat.gfid)) || look.is_stale(directory, name, stat)
        };
        match (request, reply) {
            (Request::Lookup(lookup), Reply::LookupReply(reply)) => {
                is_old(lookup.parent, &lookup.name, &reply.stat).then_some(reply.stat.gfid)
            }
            (Request::Readdirp(listing), Reply::ReaddirpReply(reply)) => {
                for entry in &mut reply.entries {
                    if is_old(listing.gfid, &entry.entry.name, &entry.stat) {
                        entry.stat = Iatt::default();
                    }
                }
                None
            }
            _ => None,
        }
    }
}
