//! Judges an inode of a replica set, without taking a lock or changing anything (`afr_get_heal_info`).

use bytes::Bytes;
use mortar_logic::heal::name::{self, Conflict};
use mortar_logic::heal::verdict::verdict;
use mortar_logic::heal::{HealVerdict, Inspection, Locks, SLOTS, data, entry, find_direction, metadata};
use mortar_logic::replicate::changelog::Slot;
use mortar_types::{ChildSet, Dict, Errno, FopKind, Gfid, Pid, SubvolId, Value, keys};

use crate::calls::nameless;
use crate::entry::seen;
use crate::error::SplitBrain;
use crate::healable::Judgement;
use crate::inode::Need;
use crate::look::CopyStates;
use crate::set::{ReplicaSet, Session};
use crate::{Error, Healable as _, index};

/// The most names of a directory that are checked for conflicts.
const NAMES_MAX: usize = 1024;
/// How often an inode that has only a dirty mark is checked before it is reported as needing a heal.
const LOOKS_MAX: usize = 3;

/// `None`: nothing to report (healthy, or gone from every brick). That takes the word of the `listers`, whose indexes name
/// the inode: they may be the only copies with marks.
pub(crate) async fn judge(session: &Session<'_>, gfid: Gfid, listers: ChildSet) -> Option<Judgement> {
    let mut judged = None;
    for _ in 0..LOOKS_MAX {
        judged = judge_once(session, gfid, listers).await;
        // Marks and locks are not read atomically. Writes that began or ended in between look like those of a dead
        // client.
        if !matches!(judged, Some((HealVerdict::Heal, _))) {
            break;
        }
    }
    judged
}

async fn judge_once(session: &Session<'_>, gfid: Gfid, listers: ChildSet) -> Option<Judgement> {
    let all = session.set.all().filter(|child| session.set.children[child].is_up());
    let before = locks(session, gfid, all).await;
    let looks = session.look(gfid).await;
    let answered = session.set.all().filter(|child| looks.get(child).is_some());
    if !listers.minus(answered).minus(looks.missing()).is_empty() {
        return Some((HealVerdict::HealPending, unanswered(&looks).or(Some(Error::NotAllUp))));
    }
    looks.first()?;
    let inspected = match inspect(session, gfid, &looks, answered).await {
        Ok(inspected) => inspected,
        Err(error @ Error::SplitBrain(_)) => return Some((HealVerdict::SplitBrain, Some(error))),
        Err(error) => return Some((HealVerdict::HealPending, Some(error))),
    };
    let after = locks(session, gfid, answered).await;
    let locks = Locks { operation: before.operation || after.operation, heal: before.heal || after.heal };
    match verdict(&inspected.kinds, locks) {
        HealVerdict::NoHeal => None,
        verdict => Some((verdict, inspected.why)),
    }
}

/// Whether the copies of a file contradict each other so that no heal can decide which is right.
pub(crate) async fn split_brain(set: &ReplicaSet, gfid: Gfid) -> Result<mortar_replicate::SplitBrain, Error> {
    let session = Session::with_pid(set, Pid::HEAL_INFO);
    let looks = session.look(gfid).await;
    let answered = set.all().filter(|child| looks.get(child).is_some());
    let Some(look) = looks.first() else { return Err(Error::fop(SubvolId(0), FopKind::Lookup, Errno::ENOENT)) };
    if look.stat.is_dir() {
        return Ok(mortar_replicate::SplitBrain::default());
    }
    let [metadata, data, _] = inspect(&session, gfid, &looks, answered).await?.kinds;
    Ok(mortar_replicate::SplitBrain { data: data.split_brain, metadata: metadata.split_brain })
}

struct Inspected {
    kinds: [Inspection; 3],
    why: Option<Error>,
}

async fn inspect(
    session: &Session<'_>,
    gfid: Gfid,
    looks: &CopyStates,
    answered: ChildSet,
) -> Result<Inspected, Error> {
    let set = session.set;
    let need = Need::new(session, looks)?;
    let mut why = unanswered(looks);
    let direction = |slot| find_direction(slot, &looks.matrix(slot), answered, set.quorum);
    if answered != set.all() && SLOTS.iter().any(|slot| direction(*slot).sources.is_empty()) {
        // It looks like a split-brain, but a copy that is away may be the good one.
        let inspection = |slot, needs_heal| Inspection::new(&looks.matrix(slot), needs_heal, false);
        let kinds = [
            inspection(Slot::Metadata, need.metadata),
            inspection(Slot::Data, need.data),
            inspection(Slot::Entry, need.entry),
        ];
        return Ok(Inspected { kinds, why: Some(Error::NotAllUp) });
    }

    let decision = metadata::decide(&direction(Slot::Metadata), answered, &looks.attributes(), set.policy);
    let metadata_split = decision == metadata::MetadataDecision::SplitBrain;
    if metadata_split {
        why = Some(Error::SplitBrain(SplitBrain::Metadata));
    }
    let mut data_split = false;
    if need.data {
        match data::decide(&direction(Slot::Data), answered, &looks.copies(set.arbiter), set.policy) {
            data::DataDecision::SplitBrain => {
                data_split = true;
                why = Some(Error::SplitBrain(SplitBrain::Data));
            }
            data::DataDecision::OnlyArbiterIsGood => why = Some(Error::OnlyArbiterIsGood),
            data::DataDecision::Clean | data::DataDecision::Heal(_) => {}
        }
    }
    let mut entry_split = false;
    if need.entry {
        let conflicts = conflicts(session, gfid, &entry::decide(&direction(Slot::Entry), answered)).await;
        if !conflicts.is_empty() {
            entry_split = true;
            why = Some(Error::SplitBrain(SplitBrain::Names(conflicts)));
        }
    }
    let asks_for_heal = |there| SLOTS.iter().any(|slot| looks.matrix(*slot).asks_for_heal(there));
    if answered != set.all() && !set.healable().is_some_and(asks_for_heal) {
        why = why.or(Some(Error::NotAllUp));
    }
    // On a directory the data counter belongs to its names.
    let mut entry_kind = Inspection::new(&looks.matrix(Slot::Entry), need.entry, entry_split);
    let mut data_kind = Inspection::new(&looks.matrix(Slot::Data), need.data, data_split);
    if need.is_dir {
        entry_kind.pending |= data_kind.pending;
        data_kind = Inspection::default();
    }
    let kinds = [Inspection::new(&looks.matrix(Slot::Metadata), need.metadata, metadata_split), data_kind, entry_kind];
    Ok(Inspected { kinds, why })
}

/// The error of a child that did not answer, if any. A missing inode is no error: the heal of its directory makes it.
fn unanswered(looks: &CopyStates) -> Option<Error> {
    match looks.complete() {
        Ok(()) | Err(Error::MissingOn(_)) => None,
        Err(error) => Some(error),
    }
}

/// Names that a merge could not settle.
async fn conflicts(session: &Session<'_>, dir: Gfid, direction: &entry::EntryDecision) -> Vec<(Bytes, Conflict)> {
    if !matches!(direction, entry::EntryDecision::Merge { .. }) {
        return Vec::new();
    }
    let mut names = std::collections::BTreeSet::new();
    for child in session.set.all().iter() {
        let changed = index::changed_names(session, child, dir).await.ok().flatten();
        names.extend(changed.map(|changed| changed.names).unwrap_or_default());
    }
    let mut conflicts = Vec::new();
    for name in names.into_iter().take(NAMES_MAX) {
        let seen = seen(session, dir, &name).await;
        let conflict = match name::decide(direction, &seen) {
            Ok(_) | Err(Conflict::NoAnswer { .. }) => None,
            Err(Conflict::Gfid { .. } | Conflict::Type { .. }) if direction.is_among_equals(session.set.all()) => None,
            Err(conflict) => Some(conflict),
        };
        conflicts.extend(conflict.map(|conflict| (name, conflict)));
    }
    conflicts
}

/// Which locks any brick reports on the inode.
async fn locks(session: &Session<'_>, gfid: Gfid, children: ChildSet) -> Locks {
    let domain = session.set.name.clone();
    let operation = is_locked(session, gfid, children, domain).await;
    let heal_domain = String::from_utf8_lossy(&session.heal_domain()).into_owned();
    Locks { operation, heal: is_locked(session, gfid, children, heal_domain).await }
}

async fn is_locked(session: &Session<'_>, gfid: Gfid, children: ChildSet, domain: String) -> bool {
    let xdata = Dict::new().with(keys::INODELK_DOM_COUNT, Value::str(domain));
    let answers = session.each(children, |_| nameless(gfid, Some(xdata.clone()))).await;
    // Asked for by domain, answered under the plain count's name (`locks/posix.c: pl_get_inodelk_count`).
    let count = |xdata: &Dict| xdata.get_i64(keys::INODELK_COUNT).unwrap_or(0);
    answers.iter().any(|(_, answer)| match answer {
        Some(Ok(reply)) => reply.xdata.as_ref().is_some_and(|xdata| count(xdata) > 0),
        _ => false,
    })
}
