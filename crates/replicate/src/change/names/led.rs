//! Changes of names that the lead makes for this client, and what this client records of them ([`crate::change::led`]).

use bytes::Bytes;
use mortar_logic::replicate::unsynced::ChangedAspect;
use mortar_set::locks::gate::Name;
use mortar_types::{Context, Gfid, Outcome, Reply, Request};
use tokio::time::Instant;

use super::{NameChanges, makes_inode, stat_of};
use crate::change::led::{hear_copy_behind, stay_if_shared};
use crate::read::hints::Hint;

impl NameChanges {
    /// Sends the change to the lead if its directory is contended. `None`: this client must make the change itself.
    pub(super) async fn led(&self, ctx: &Context, request: &mut Request) -> Option<Outcome<Reply>> {
        let (made, removed) = request.made_and_removed();
        let comes_alone = !matches!(&*request, Request::Create(create) if create.along.contents.is_some());
        let parents = [made, removed].map(|place| place.map(|(parent, _)| self.inodes.get(parent)));
        let locks = parents.iter().flatten().map(|parent| &parent.entry);
        if ctx.pid.is_internal() || !comes_alone || !self.leads.may_lead(ctx, locks) {
            return None;
        }
        let named = |place: Option<(Gfid, &Bytes)>| place.map(|(parent, name)| (parent, name.clone()));
        let (made, removed) = (named(made), named(removed));
        let mut places: Vec<(Gfid, Name)> =
            made.iter().chain(&removed).map(|(parent, name)| (*parent, Name::One(name.clone()))).collect();
        places.sort();
        places.dedup();
        let directories: Vec<_> = places.iter().map(|(parent, _)| self.inodes.get(*parent)).collect();
        let _order = self.enter(&places).await;
        let sessions = self.children.disk_sessions();
        let outcome = self.leads.change_names(ctx, request).await?;
        stay_if_shared(&outcome, directories.iter().map(|directory| &directory.entry));
        hear_copy_behind(&outcome, &directories);
        // The lead does not say which copies have made the change.
        self.last_names.doubt_link_count(request, self.last_names.removed(request));
        if let (Request::Unlink(_), Some((parent, name))) = (&*request, &removed)
            && let Some(hint) = self.hints.get(*parent, name)
        {
            self.inodes.removed(hint.gfid);
        }
        let mut reply = match outcome {
            Ok(reply) => reply,
            Err(failure) => return Some(Err(failure)),
        };
        let everybody = self.children.everybody();
        for (parent, name) in made.iter().chain(&removed) {
            self.hints.forget(*parent, name);
            self.unsynced.note(*parent, ChangedAspect::Name(name), everybody, &sessions).await;
        }
        if let (Some((parent, name)), Some(stat)) = (&made, stat_of(&reply)) {
            *self.inodes.get(*parent).led.lock() = Some(Instant::now());
            if let Some(hint) = Hint::of(&stat) {
                self.hints.note(*parent, name, hint);
            }
            if makes_inode(request) {
                let what = if stat.is_regular() { ChangedAspect::Contents } else { ChangedAspect::Attributes };
                self.unsynced.note(stat.gfid, what, everybody, &sessions).await;
            }
        }
        self.unsynced.note_results(request, stat_of(&reply).map(|stat| stat.gfid));
        if let (Reply::CreateReply(created), Request::Create(create)) = (&mut reply, &*request) {
            let (gfid, fd) = (created.stat.gfid, created.fd);
            self.leads.close(ctx, gfid, fd).await;
            let inode = self.inodes.get(gfid);
            // Send the following writes to the lead as well.
            inode.data.contend(self.contended_max);
            created.fd = self.fds.register_closed(ctx, inode, create.flags);
            // Only the lead has closed the file. Layers above must still record this fd, with its flags.
            created.done.is_closed = false;
        }
        Some(Ok(reply))
    }
}
