//! The marks for a change of a name that was not seen to succeed, but found afterwards ([`crate::change::confirm`]).

use mortar_logic::replicate::unsynced::ChangedAspect;
use mortar_logic::replicate::verdict::{Answer, Mark, Verdict};
use mortar_types::fop::Lookup;
use mortar_types::{Context, Gfid, Outcome, Request};

use super::NameChanges;
use super::informed::named;

impl NameChanges {
    /// Accuses all copies on which the name is not seen to lead to `gfid`. Returns false, and accuses none, unless a quorum
    /// and all informed copies that answer agree.
    pub(crate) async fn record_found(&self, ctx: &Context, lookup: &Lookup, gfid: Option<Gfid>) -> Outcome<bool> {
        let (dir, name) = (lookup.parent, &lookup.name);
        let request: Request = Lookup { gfid: Gfid::NULL, name: name.clone(), xdata: None, ..*lookup }.into();
        let turn = self.take_turn(ctx, &request).await?;
        let begun = self.begin_patiently(ctx, &request, &turn).await?;
        let sessions = self.children.disk_sessions();
        let replies = self.children.broadcast(&Context::internal(ctx.pid), begun.targets, &request).await;
        let seen = replies.map(|_, reply| named(reply.as_ref()).map(|(there, _)| there));
        let done = seen.select(|_, there| *there == Some(gfid.unwrap_or(Gfid::NULL)));
        let missed = self.children.everybody().minus(done);
        let informed = if missed.is_empty() { done } else { self.marks.changelogs.informed_of(dir).await };
        let is_agreed = self.children.is_quorum(done) && informed.and(missed).iter().all(|id| seen[id].is_none());
        let Some(from) = informed.and(done).first().filter(|_| is_agreed) else {
            self.marks.lower(&turn.plan, begun.dirty_marks()).await;
            return Ok(false);
        };
        if missed.is_empty() {
            self.marks.lower(&turn.plan, begun.dirty_marks()).await;
        } else {
            cov_mark::hit!(found_change_is_recorded);
            let verdict = Verdict { answer: Answer::From(from), done, mark: Mark::Accuse(missed) };
            self.marks.settle(&turn.plan, &verdict, begun.dirty_marks()).await?;
        }
        self.unsynced.note(dir, ChangedAspect::Name(name), done, &sessions).await;
        self.unsynced.note_found(dir, name, gfid);
        Ok(true)
    }
}
