//! Simple ("plain") changes of a directory's names: all their requests go to each stale child in one message.
//!
//! A change is plain if it is a new small file, which is made with its contents and attributes ([`new_files`]), a file
//! that was renamed within the directory, or a file that was removed.

use bytes::Bytes;
use futures::future::join_all;
use mortar_logic::heal::name::{NameOnChild, NamePlan};
use mortar_types::fop::{Link, Unlink};
use mortar_types::{FileType, Gfid, Request, SubvolId, SubvolMap, Value, keys};

use crate::entry::batch::SiblingInodes;
use crate::entry::delete::{internal, lives_on};
use crate::entry::name::NameOutcome;
use crate::entry::names::NameOnCopies;
use crate::look::raising;
use crate::set::Session;
use crate::small::new_files::{self, NewFile};

/// A name, what is to be done for it, and what it was on every child.
pub(super) type Change<'a> = (&'a Bytes, NamePlan, &'a NameOnCopies);

/// The result of a plain change, and the requests that make it on each stale child.
struct Prepared {
    healed: NameOutcome,
    requests: Vec<(SubvolId, Vec<Request>)>,
}

/// Applies the plain ones of `come` (names that only come) and then of `go`. Returns the result for each, or `None` for
/// one that is not plain and was left alone. Returns `None` altogether if some child has not made all changes, so that
/// the names must be looked at again.
pub(super) async fn apply(
    session: &Session<'_>,
    dir: Gfid,
    beside: &SiblingInodes,
    come: &[Change<'_>],
    go: &[Change<'_>],
) -> Option<[Vec<Option<NameOutcome>>; 2]> {
    let come = join_all(come.iter().map(|change| prepare_new(session, dir, beside, change))).await;
    let linked = SiblingInodes::linked(come.iter().flatten().flat_map(|prepared| &prepared.healed.linked));
    let go = join_all(go.iter().map(|change| prepare_removal(session, dir, &linked, change))).await;
    let mut by_sink = SubvolMap::from_fn(session.set.children.len(), |_| Vec::new());
    let healed = [come, go].map(|prepared| {
        let part = prepared.into_iter().map(|prepared| {
            let Prepared { healed, requests } = prepared?;
            requests.into_iter().for_each(|(sink, requests)| by_sink[sink].extend(requests));
            Some(healed)
        });
        part.collect::<Vec<_>>()
    });
    let sent = session.there.iter().map(|sink| session.perform_all(sink, std::mem::take(&mut by_sink[sink])));
    let done = join_all(sent).await.into_iter().all(|done| done);
    if done {
        return Some(healed);
    }
    let brought = healed.into_iter().flatten().flatten().filter_map(|healed| healed.whole);
    join_all(brought.map(async |whole| whole.give_up(session).await)).await;
    None
}

async fn prepare_new(
    session: &Session<'_>,
    dir: Gfid,
    beside: &SiblingInodes,
    change: &Change<'_>,
) -> Option<Prepared> {
    let (name, plan, found) = change;
    let (from, sinks) = (plan.from?, plan.create);
    let model = found.inodes[from].as_ref()?;
    let gfid = model.stat.gfid;
    if model.stat.file_type() != Some(FileType::Regular) || !plan.assign.is_empty() || sinks.is_empty() {
        return None;
    }
    if sinks.iter().all(|sink| beside.inode(sink, gfid).is_none()) {
        let mut sources = session.there.minus(sinks).iter();
        if !sources.all(|source| found.seen[source] == found.seen[from]) {
            return None;
        }
        let new = NewFile { dir, name, from, stat: model.stat, sinks };
        let (whole, requests) = new_files::prepare(session, new).await?;
        let healed = NameOutcome { changed: true, whole: Some(Box::new(whole)), ..NameOutcome::default() };
        return Some(Prepared { healed, requests });
    }
    let link = |sink| {
        let theirs = beside.inode(sink, gfid).filter(|theirs| theirs.stat.file_type() == model.stat.file_type())?;
        // Set the times first: once the name exists, no mark would show that they are still wrong.
        let mut requests: Vec<Request> = raising(&theirs.stat, model.stat.ctime).into_iter().map(Into::into).collect();
        let new_name = Bytes::clone(name);
        requests.push(Link { gfid, new_parent: dir, new_name, xdata: Some(internal()) }.into());
        Some((sink, requests))
    };
    let requests = sinks.iter().map(link).collect::<Option<_>>()?;
    let linked = sinks.iter().map(|sink| (sink, gfid)).collect();
    Some(Prepared { healed: NameOutcome { changed: true, linked, ..NameOutcome::default() }, requests })
}

async fn prepare_removal(
    session: &Session<'_>,
    dir: Gfid,
    linked: &SiblingInodes,
    change: &Change<'_>,
) -> Option<Prepared> {
    let (name, plan, found) = change;
    if plan.from.is_some() || plan.settles {
        return None;
    }
    let mut requests = Vec::new();
    for sink in plan.delete.iter() {
        let NameOnChild::Present { gfid, kind } = found.seen[sink] else { return None };
        if kind == FileType::Directory || gfid.is_null() {
            return None;
        }
        let mut xdata = internal();
        if linked.is_linked(sink, gfid) {
            xdata.set(keys::KEEP_LAST_NAME, Value::Int(1));
        } else if lives_on(session, gfid, session.there.minus(plan.delete)).await.ok()?.is_some() {
            return None;
        }
        let name = Bytes::clone(name);
        requests.push((sink, vec![Unlink { parent: dir, name, flags: 0, xdata: Some(xdata) }.into()]));
    }
    Some(Prepared { healed: NameOutcome { changed: true, ..NameOutcome::default() }, requests })
}
