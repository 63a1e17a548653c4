//! Names that are the last ones of a file on some copies only.
//!
//! A copy that has missed one name of a file loses the contents when the last name that it knows is removed. If the
//! file is still open there, the contents stay while the brick process lives, and further changes would go to contents
//! that no name leads to.

use std::sync::Arc;

use bytes::Bytes;
use mortar_logic::replicate::changelog::Changelog;
use mortar_logic::replicate::informed::PresenceReport;
use mortar_logic::replicate::last_contents::{NamedFile, must_keep_name};
use mortar_logic::replicate::verdict::{self, NewInode};
use mortar_set::all_children::Replies;
use mortar_set::locks::kept::LockKind;
use mortar_types::fop::{Lookup, LookupReply};
use mortar_types::{ChildSet, Context, Dict, Errno, FileType, Gfid, Outcome, Pid, Reply, Request, Value, keys};

use super::Plan;
use crate::changelogs::Changelogs;
use crate::inode::Inodes;
use crate::read::hints::{Hint, Hints};
use crate::scheme::KeptLocks;

pub(crate) struct LastNames {
    pub(crate) inodes: Arc<Inodes>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) changelogs: Arc<Changelogs>,
    pub(crate) locks: Arc<KeptLocks>,
    /// The pool fences a copy that is left out.
    pub(crate) is_witnessed: bool,
}

impl LastNames {
    /// The inode whose name an UNLINK removes or a RENAME replaces, if there is a hint for that name.
    pub(crate) fn removed(&self, request: &Request) -> Option<Hint> {
        match request {
            Request::Unlink(unlink) => self.hints.get(unlink.parent, &unlink.name),
            Request::Rename(rename) => self.hints.get(rename.new_parent, &rename.new_name),
            _ => None,
        }
    }

    /// Makes the next reader ask the bricks which copies have the right link count, after a change that some copy may
    /// have missed. No brick recalls a client's own changes. `removed`: the file that has lost a name.
    pub(crate) fn doubt_link_count(&self, request: &Request, removed: Option<Hint>) {
        let gfid = if let Request::Link(link) = request { Some(link.gfid) } else { removed.map(|hint| hint.gfid) };
        if let Some(inode) = gfid.and_then(|gfid| self.inodes.peek(gfid)) {
            inode.forget();
        }
    }

    /// Has `targets` remember the inode that they remove, if the other copies cannot go on using it meanwhile.
    pub(crate) fn ask_tombstone(&self, request: &mut Request, targets: ChildSet) {
        let children = &self.changelogs.children;
        let others = children.everybody().minus(targets);
        if super::takes_away(request) && !others.is_empty() && (self.is_witnessed || !children.is_quorum(others)) {
            request.xdata_mut().get_or_insert_default().set(keys::TOMBSTONE, Value::Int(1));
        }
    }

    /// Before a file loses its name: clears its dirty mark, because afterwards no client could.
    pub(crate) async fn settle_victims(&self, plan: &Plan, request: &Request) {
        let Some((parent, name)) = victim_name(plan, request) else { return };
        let Some(hint) = self.hints.get(*parent, name) else { return };
        if hint.kind == FileType::Regular
            && let Some(inode) = self.inodes.peek(hint.gfid)
            && !inode.data.is_free()
        {
            self.locks.give_back_now(&inode, LockKind::Data).await;
        }
    }

    /// Those of `targets` that the change must leave out, because it would destroy the only good contents of a file that
    /// has other names elsewhere. These copies are then accused like any that missed the change, and the heal keeps the
    /// contents when it removes the name. The bricks are asked only while a power cut may have left unequal names.
    pub(crate) async fn that_keep_contents(&self, plan: &Plan, request: &Request, targets: ChildSet) -> ChildSet {
        let children = &self.changelogs.children;
        let victim = victim_name(plan, request).filter(|_| targets.len() > 1 && children.lost_power_lately());
        let Some((parent, name)) = victim else { return ChildSet::NONE };
        let (keys, mut xdata) = (&self.changelogs.keys, Dict::new());
        keys.request(&mut xdata);
        let lookup = Lookup { gfid: Gfid::NULL, parent: *parent, flags: 0, name: name.clone(), xdata: Some(xdata) };
        let replies = children.broadcast(&Context::internal(Context::default().pid), targets, &lookup.into()).await;
        must_keep_name(&replies.map(|_, reply| match reply {
            Some(Ok(Reply::LookupReply(found))) if !found.stat.is_dir() => {
                let LookupReply { stat, xdata, .. } = &**found;
                Some(NamedFile { gfid: stat.gfid, links: stat.nlink, counters: keys.parse(xdata.as_ref()) })
            }
            _ => None,
        }))
    }

    /// Accuses the copies on which the file `removed` lost its last name while other copies still have a name for it.
    /// The accusation is recorded on those other copies before the caller gets its reply. It is made under the data
    /// lock, so that writers check the copies again.
    pub(crate) async fn accuse_emptied(&self, ctx: &Context, removed: Option<Hint>, replies: &Replies) -> Outcome<()> {
        let names = replies.map(|_, reply| match reply {
            Some(Ok(reply)) => reply.xdata()?.get_u64(keys::GET_LINK_COUNT),
            _ => None,
        });
        let had = |is: fn(u64) -> bool| names.select(|_, names| names.is_some_and(is));
        let (emptied, keeping) = (had(|names| names == 1), had(|names| names > 1));
        if emptied.is_empty() || keeping.is_empty() {
            return Ok(());
        }
        let Some(Hint { gfid, kind: FileType::Regular }) = removed else { return Ok(()) };
        let inode = self.inodes.get(gfid);
        // If locking fails because a brick was just lost, go on: the mark still informs every later client.
        let hold = if ctx.pid == Pid::REBALANCE {
            // A mover has taken that lock itself, past this layer.
            cov_mark::hit!(mover_does_not_wait_for_its_own_lock);
            None
        } else {
            self.locks.hold_inode(&inode, LockKind::Data, None).await.ok()
        };
        // The hint may be stale, so check which copies have the file.
        let reports = self.changelogs.reports_of(gfid).await;
        let emptied = emptied.filter(|id| reports[id] == PresenceReport::Absent);
        let keeping = keeping.filter(|id| matches!(reports[id], PresenceReport::Present(_)));
        // The remaining name may be one whose removal its copies missed. Or another client is just creating it, and
        // will get the error that the file is gone. In both cases the copies without the file have missed nothing.
        let emptied = match emptied.is_empty() || keeping.is_empty() {
            true => emptied,
            false => emptied.and(self.changelogs.missed_by(gfid, &reports).await),
        };
        let mut is_recorded = true;
        if !emptied.is_empty() && !keeping.is_empty() {
            cov_mark::hit!(copy_that_lost_its_last_name_is_accused);
            tracing::info!(%gfid, "some copies have removed a file that has other names on the rest");
            let pending = verdict::new_inode_accusations(emptied, replies.len(), NewInode::Regular);
            let marked = self.changelogs.mark_with(gfid, keeping, &pending, Changelog::CLEAN, None).await;
            is_recorded = marked.is_recorded();
            inode.forget();
        }
        if let Some(hold) = hold {
            hold.give_back();
        }
        if is_recorded { Ok(()) } else { Err(Errno::EIO.into()) }
    }
}

/// The name that an UNLINK removes or a RENAME replaces, with its directory.
fn victim_name<'a>(plan: &'a Plan, request: &Request) -> Option<&'a (Gfid, Bytes)> {
    match request {
        Request::Unlink(_) => plan.places.first(),
        Request::Rename(_) => plan.places.get(1),
        _ => None,
    }
}

/// Asks the bricks to report the link count of the file that loses a name. If `removed` is unknown, also asks for the
/// file's attributes: the reply to a rename does not otherwise say which file was replaced.
pub(crate) fn ask_names(request: &mut Request, removed: Option<Hint>) {
    if matches!(request, Request::Unlink(_) | Request::Rename(_)) {
        let xdata = request.xdata_mut().get_or_insert_default();
        xdata.set(keys::GET_LINK_COUNT, Value::Uint(0));
        if removed.is_none() {
            xdata.set(keys::IATT_IN_XATTR, Value::Int(1));
        }
    }
}

/// The file that has lost a name, as the replies to [`ask_names`] tell it.
pub(crate) fn told_removed(replies: &Replies) -> Option<Hint> {
    let told = |reply: &Outcome<Reply>| reply.as_ref().ok()?.xdata()?.get(keys::IATT_IN_XATTR)?.as_iatt().copied();
    replies.iter().find_map(|(_, reply)| told(reply.as_ref()?)).and_then(|stat| Hint::of(&stat))
}
