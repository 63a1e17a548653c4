//! Keeps a file or directory that the heals of two directories would each take a name from.
//!
//! A rename that was left half-way may be kept or dropped, but each of its directories decides that by its own marks.
//! If the old directory follows a copy with the rename and the new one a copy without it, no name would be left.

use bytes::Bytes;
use mortar_logic::heal::entry::{EntryDecision, decide};
use mortar_logic::heal::name::{NameOnChild, NamePlan, own_name};
use mortar_logic::replicate::changelog::Slot;
use mortar_types::fop::Rename;
use mortar_types::{ChildSet, Gfid, SubvolId};

use crate::Error;
use crate::entry::delete::{internal, is_parked, parked_name};
use crate::entry::names::{NameOnCopies, seen};
use crate::look::CopyStates;
use crate::set::Session;

/// The plan that gives the name to all copies, if `plan` would remove the last name of an inode that no application has
/// removed. `unfinished`: the copies of `dir` that have a dirty mark. A copy that the rename has not reached may have none.
pub(super) async fn kept(
    session: &Session<'_>,
    dir: Gfid,
    plan: &NamePlan,
    found: &NameOnCopies,
    unfinished: ChildSet,
) -> Result<Option<NamePlan>, Error> {
    if plan.from.is_some() || plan.settles || unfinished.is_empty() {
        return Ok(None);
    }
    let Some(from) = plan.delete.iter().find(|child| !session.set.is_arbiter(*child)) else { return Ok(None) };
    let Some(stat) = found.inodes[from].as_ref().map(|inode| inode.stat) else { return Ok(None) };
    let is_one_file = plan.delete.iter().all(|child| found.seen[child] == found.seen[from]);
    if !is_one_file || stat.gfid.is_null() || (!stat.is_dir() && stat.nlink != 1) {
        return Ok(None);
    }
    let (looks, others) = (look_where_it_is(session, stat.gfid).await?, session.there.minus(plan.delete));
    let marks = [Slot::Data, Slot::Metadata].map(|slot| looks.matrix(slot));
    for other in others.iter() {
        let may_go = match looks.get(other) {
            Some(_) if stat.is_dir() => name_stays(session, other, stat.gfid, |parent| parent < dir).await?,
            Some(look) => {
                let is_newer = look.stat.ctime > stat.ctime;
                look.stat.nlink > 1 || name_stays(session, other, stat.gfid, |_| is_newer).await?
            }
            // The copy has seen the file's removal, unless it is accused of having missed its creation.
            None => plan.delete.and(unfinished).is_empty() || marks.iter().any(|marks| marks.all_accusers(other) == 0),
        };
        if may_go {
            return Ok(None);
        }
    }
    Ok(Some(NamePlan { create: others, from: Some(from), ..NamePlan::default() }))
}

/// Gives a name back to each inode that the removals of `plan` have left parked on every copy. No application has removed
/// such an inode: two heals have each counted on the other's name. Both look after their change, so the later one sees it.
/// If the name is for another inode, this one becomes `NAME.GFID`. Returns the failures.
pub(super) async fn rescue(
    session: &Session<'_>,
    (dir, name): (Gfid, &Bytes),
    plan: &NamePlan,
    found: &NameOnCopies,
) -> Vec<(SubvolId, Error)> {
    let mut failures = Vec::new();
    for sink in plan.delete.iter() {
        let NameOnChild::Present { gfid, .. } = found.seen[sink] else { continue };
        match is_only_parked(session, gfid).await {
            Ok(false) => {}
            Ok(true) => {
                cov_mark::hit!(inode_without_a_name_is_rescued);
                let new_name = if plan.from.is_some() { own_name(name, gfid) } else { name.clone() };
                tracing::warn!(%dir, name = %new_name.escape_ascii(), "an inode whose rename was interrupted gets this name");
                let (old_parent, old_name) = (session.set.parking_gfid(), parked_name(gfid));
                let request = Rename { old_parent, new_parent: dir, old_name, new_name, xdata: Some(internal()) };
                // One after the other: of two heals that do this at once, only one gets past the first copy.
                for child in session.there.iter() {
                    if let Err(error) = session.must(child, request.clone()).await {
                        failures.push((child, error));
                        break;
                    }
                }
            }
            Err(error) => failures.push((sink, error)),
        }
    }
    failures
}

async fn is_only_parked(session: &Session<'_>, gfid: Gfid) -> Result<bool, Error> {
    for child in session.there.iter() {
        let has_one_name = |stat: mortar_types::Iatt| stat.is_dir() || stat.nlink == 1;
        if !is_parked(session, child, gfid).await? || !session.exists(child, gfid).await?.is_some_and(has_one_name) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether the name that an inode has on `child` outlasts the heal of its directory. True if the brick cannot tell the
/// name.
///
/// `wins`: whether the name in this parent is the one to keep if both heals would remove theirs. A file keeps its newer
/// name, because the other one may be from before an acknowledged rename. A directory keeps the parent with the lower
/// gfid, so that two heals do not move it in opposite directions.
pub(super) async fn name_stays(
    session: &Session<'_>,
    child: SubvolId,
    gfid: Gfid,
    wins: impl FnOnce(Gfid) -> bool,
) -> Result<bool, Error> {
    if is_parked(session, child, gfid).await? {
        return Ok(false);
    }
    let Some((dir, name)) = session.place(child, gfid).await? else {
        // Another heal may have parked it just now.
        return Ok(!is_parked(session, child, gfid).await?);
    };
    let looks = look_where_it_is(session, dir).await?;
    let direction = session.direction(Slot::Entry, &looks.matrix(Slot::Entry))?;
    let EntryDecision::Follow { source, .. } = decide(&direction, session.there) else { return Ok(true) };
    let seen = seen(session, dir, &name).await;
    if seen[child] == NameOnChild::Absent {
        // The name has just gone. Unless a heal has parked the inode, an application has moved or removed it.
        return Ok(!is_parked(session, child, gfid).await?);
    }
    let on_source = seen[source];
    let is_kept_there = wins(dir) && on_source == NameOnChild::Absent && !super::unfinished(&looks).is_empty();
    Ok(is_kept_there
        || looks.get(source).is_none()
        || matches!(on_source, NameOnChild::Present { gfid: there, .. } if there == gfid))
}

/// Whether the name that an inode has on `child` leads to another inode on some copy.
pub(super) async fn has_rival(session: &Session<'_>, child: SubvolId, gfid: Gfid) -> Result<bool, Error> {
    let Some((dir, name)) = session.place(child, gfid).await? else { return Ok(false) };
    let is_rival = |seen: &NameOnChild| matches!(seen, NameOnChild::Present { gfid: other, .. } if *other != gfid);
    Ok(seen(session, dir, &name).await.iter().any(|(_, seen)| is_rival(seen)))
}

/// The state of an inode that some copies may lack. Fails if a copy does not answer.
async fn look_where_it_is(session: &Session<'_>, gfid: Gfid) -> Result<CopyStates, Error> {
    let looks = session.look(gfid).await;
    match looks.complete() {
        Ok(()) | Err(Error::MissingOn(_)) => Ok(looks),
        Err(error) => Err(error),
    }
}
