//! The split-brain of a sharded file: in each replica set, one brick wins for the base and all pieces.
//!
//! A file has *diverged* when the contents or the size of its base are in split-brain. Its pieces in the base's replica
//! set are then *held*: none is healed, even if only one brick has changed it, so that both versions stay whole. The base
//! is settled last, so the rest stays held if the work is interrupted.
//!
//! Elsewhere nothing shows that there are two versions, and the winner decides only the pieces that are in split-brain.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use mortar_logic::heal::Resolve;
use mortar_logic::heal::data::Copy;
use mortar_logic::heal::metadata::{self, MetadataDecision};
use mortar_logic::heal::name::NameOnChild;
use mortar_logic::replicate::changelog::Slot;
use mortar_logic::shard::{self, Form, PIECES};
use mortar_types::fop::Unlink;
use mortar_types::{ChildSet, Errno, FileType, Gfid, SubvolId, SubvolMap};

use super::{Failure, PathTarget, Settled, Target, find, heal, is_split, settle_name, tie, without_contents};
use crate::entry::{self, seen};
use crate::look::{CopyState, CopyStates};
use crate::set::{ReplicaSet, Session};
use crate::{Error, HealOutcome, Healable as _, Healed, SplitBrain, listing};

/// The most pieces that are looked at together.
const PIECES_AT_ONCE: usize = 16;

/// Settles the sharded file that `target` is a part of. `sets` are all of the volume, each with its rule as its policy.
/// `None` if the target is something else.
///
/// Succeeds also if nothing is left to settle, because scripts name one piece after the other.
pub async fn settle(sets: &[ReplicaSet], target: &Target) -> Option<Settled> {
    let done = |gfid, outcome| Some(Settled { gfid, is_directory: false, outcome });
    // The piece may have gone with the version that has lost.
    if let Target::Path(path) = target
        && let Some(base) = shard::base_of_path(path)
    {
        return done(base, settle_everywhere(sets, base, Some(target)).await);
    }
    for set in sets.iter().filter(|set| set.are_all_up()) {
        let session = &Session::new(set);
        match locate(session, target).await {
            Ok(PathTarget::Inode(gfid)) => {
                let Some(base) = file_of(&session.look(gfid).await) else { continue };
                return done(base, settle_everywhere(sets, base, (base != gfid).then_some(target)).await);
            }
            Ok(PathTarget::Conflict { dir, name, gfid }) => {
                let Ok(rivals) = look_at_name(session, dir, &name).await else { continue };
                if file_of(&rivals).is_some() {
                    return done(gfid, settle_rivals(sets, session, (dir, &name), &rivals).await);
                }
            }
            Err(_) => {}
        }
    }
    None
}

/// Settles a file in each set whose rule chooses a brick. What is left in the other sets is a failure, unless the command
/// has named a `piece` that is not among it.
async fn settle_everywhere(sets: &[ReplicaSet], base: Gfid, piece: Option<&Target>) -> Result<(), Failure> {
    let mut outcome = Ok(());
    for set in sets {
        let session = &Session::new(set);
        if let Some(piece) = piece.filter(|_| set.policy == Resolve::Leave) {
            match locate(session, piece).await {
                Ok(PathTarget::Conflict { .. }) => {}
                Ok(PathTarget::Inode(gfid)) if is_split(session, gfid).await => {}
                _ => continue,
            }
        }
        outcome = outcome.and(settle_in_set(session, base).await);
    }
    outcome
}

async fn locate(session: &Session<'_>, target: &Target) -> Result<PathTarget, Failure> {
    match target {
        Target::Gfid(gfid) => Ok(PathTarget::Inode(*gfid)),
        Target::Path(path) => find(session, path).await,
    }
}

/// The base of the file that the inode is a part of, if that has several pieces or its copies record different sizes.
/// The size is an xattr, which must come from the same copy as the contents.
pub(crate) fn file_of(looks: &CopyStates) -> Option<Gfid> {
    let size = looks.first().map(whole_size);
    let has_parts = |look: &&CopyState| match form(look) {
        Form::Sharded { block_bytes, totals } => totals.bytes() > block_bytes.get() || Some(totals.bytes()) != size,
        Form::Plain | Form::Damaged => false,
    };
    looks.piece_of().or_else(|| states(looks).find(has_parts).map(|look| look.stat.gfid))
}

/// Whether the parts of this file must not be healed. A session that has a winner is the one that settles them.
pub(crate) async fn is_held(session: &Session<'_>, base: Gfid) -> bool {
    !matches!(session.set.policy, Resolve::Child(_)) && has_diverged(session, &session.look(base).await)
}

pub(crate) async fn is_name_held(session: &Session<'_>, dir: Gfid, name: &[u8]) -> bool {
    let Some((base, _)) = Some(name).filter(|_| dir == PIECES).and_then(shard::parse_piece_name) else { return false };
    is_held(session, base).await
}

/// The heal of a file that is held. Boxed, because it heals inodes in its turn.
pub(crate) fn settle_by_policy<'a>(session: &'a Session<'_>, base: Gfid) -> BoxFuture<'a, Result<HealOutcome, Error>> {
    Box::pin(async move {
        match settle_in_set(session, base).await {
            Ok(()) => Ok(HealOutcome::Healed(Healed { changed: true, ..Healed::default() })),
            Err(Failure::Heal(error)) => Err(error),
            Err(_) => Err(Error::SplitBrain(SplitBrain::Data)),
        }
    })
}

/// Settles the parts of a file that lie in one set, by the set's policy.
pub(super) async fn settle_in_set(session: &Session<'_>, base: Gfid) -> Result<(), Failure> {
    if !session.is_complete() {
        return Err(Failure::Heal(Error::NotAllUp));
    }
    let looks = session.look(base).await;
    if !has_diverged(session, &looks) {
        return settle_split_parts(session, base, &looks).await;
    }
    let winner = choose(session.set, &[&looks])?;
    let decided = session.set.with_policy(Resolve::Child(winner));
    let session = &Session::new(&decided);
    let pieces = unequal_pieces(session, base).await.map_err(Failure::Heal)?;
    for (name, piece) in &pieces {
        if !is_one_inode(piece) {
            let healed = entry::heal_name_from(session, PIECES, name, Some(winner)).await;
            healed.and_then(|healed| healed.left.map_or(Ok(()), Err)).map_err(Failure::Heal)?;
        }
        if let Some(kept) = piece.get(winner) {
            impose(session, kept.stat.gfid, winner).await?;
        }
    }
    // After a power cut, a piece of the other version would be back and no longer be held.
    if !pieces.is_empty()
        && let Some((_, error)) = session.sync(PIECES, FileType::Directory, session.there).await.pop()
    {
        return Err(Failure::Heal(error));
    }
    impose(session, base, winner).await
}

/// Settles those parts of a file that are in split-brain themselves. `looks` are those of the base.
async fn settle_split_parts(session: &Session<'_>, base: Gfid, looks: &CopyStates) -> Result<(), Failure> {
    let pieces = unequal_pieces(session, base).await.map_err(Failure::Heal)?;
    let (mut parts, mut names, mut inodes) = (Vec::new(), Vec::new(), Vec::new());
    for (name, part) in pieces.iter().map(|(name, piece)| (Some(name), piece)).chain([(None, looks)]) {
        match gfids(part)[..] {
            [gfid] if is_split(session, gfid).await => inodes.push(gfid),
            [_, _, ..] => names.extend(name),
            _ => continue,
        }
        parts.push(part);
    }
    if parts.is_empty() {
        return Ok(());
    }
    let decided = session.set.with_policy(Resolve::Child(choose(session.set, &parts)?));
    let session = &Session::new(&decided);
    for name in names {
        settle_name(session, PIECES, name).await?;
    }
    for gfid in inodes {
        heal(session, gfid).await?;
    }
    Ok(())
}

/// Settles `/.shard`: each file of which a piece is not the same inode on all bricks, and then the directory itself.
pub(super) async fn settle_directory(session: &Session<'_>) -> Result<(), Failure> {
    let mut copies: BTreeMap<(Bytes, Gfid), usize> = BTreeMap::new();
    for child in session.there.iter() {
        let listed = listing::with_attributes(session, child, PIECES, None, |found| {
            *copies.entry((found.entry.name, found.stat.gfid)).or_default() += 1;
        });
        listed.await.map_err(Failure::Heal)?;
    }
    copies.retain(|_, count| *count < session.there.len());
    let bases: BTreeSet<Gfid> = copies.keys().filter_map(|(name, _)| Some(shard::parse_piece_name(name)?.0)).collect();
    for base in bases {
        settle_in_set(session, base).await?;
    }
    heal(session, PIECES).await
}

/// Settles a name that leads to two files, and removes the pieces of the one that has lost its last name by that.
async fn settle_rivals(
    sets: &[ReplicaSet],
    session: &Session<'_>,
    (dir, name): (Gfid, &Bytes),
    rivals: &CopyStates,
) -> Result<(), Failure> {
    let decided = session.set.with_policy(Resolve::Child(choose(session.set, &[rivals])?));
    settle_name(&Session::new(&decided), dir, name).await?;
    for base in gfids(rivals) {
        remove_if_orphaned(sets, base).await.map_err(Failure::Heal)?;
    }
    Ok(())
}

async fn remove_if_orphaned(sets: &[ReplicaSet], base: Gfid) -> Result<(), Error> {
    for set in sets {
        if Session::new(set).look(base).await.missing() != set.all() {
            return Ok(());
        }
    }
    for set in sets {
        let session = &Session::new(set);
        for name in piece_names(session, base).await? {
            let lock = session.name_lock(PIECES, Some(name.clone()));
            session.lock(&lock).await?;
            let unlink = |_| Unlink { parent: PIECES, name: name.clone(), flags: 0, xdata: None };
            let mut failed = session.failures(session.there, unlink).await;
            session.unlock(&lock).await;
            failed.retain(|(_, error)| !matches!(error, Error::Fop { errno: Errno::ENOENT | Errno::ESTALE, .. }));
            failed.pop().map_or(Ok(()), |(_, error)| Err(error))?;
        }
    }
    Ok(())
}

/// Gives all bricks the winner's copy of an inode. Where that is the stale one, its accusation makes a split-brain, which
/// the session's policy settles.
async fn impose(session: &Session<'_>, gfid: Gfid, winner: SubvolId) -> Result<(), Failure> {
    let (slots, winner) = (marked_slots(&session.look(gfid).await), ChildSet::only(winner));
    session.accuse(gfid, winner, session.there.minus(winner), &slots).await.map_err(Failure::Heal)?;
    heal(session, gfid).await
}

/// The brick whose copies of these parts the set's policy prefers: by their latest times, and by the whole file's size.
fn choose(set: &ReplicaSet, parts: &[&CopyStates]) -> Result<SubvolId, Failure> {
    let copies = SubvolMap::from_fn(set.children.len(), |child| {
        let own = || parts.iter().filter_map(move |part| part.get(child));
        Some(Copy {
            size: own().map(whole_size).max()?,
            mtime: own().map(|look| look.stat.mtime).max()?,
            ctime: own().map(|look| look.stat.ctime).max()?,
            lacks_contents: set.is_arbiter(child) || CopyStates::is_unfilled(parts, child),
        })
    });
    without_contents(set.policy, &copies).or_else(|| tie(set.policy, &copies)).map_or(Ok(()), Err)?;
    let candidates = set.all().filter(|child| copies[child].is_some_and(|copy| !copy.lacks_contents));
    let winner = set.policy.winner(candidates, &|child| copies[child].unwrap_or_default());
    winner.ok_or_else(|| Failure::PiecesLeft(set.name.clone()))
}

/// The size of the file as one of its parts tells it; 0 for a piece, which does not know it.
fn whole_size(look: &CopyState) -> u64 {
    match form(look) {
        Form::Sharded { totals, .. } => totals.bytes(),
        _ if look.xattrs.contains(shard::PIECE_OF) => 0,
        Form::Plain | Form::Damaged => look.stat.size,
    }
}

fn has_diverged(session: &Session<'_>, base: &CopyStates) -> bool {
    let is_size_split = || {
        states(base).any(|look| Some(form(look)) != base.first().map(form))
            && session.direction(Slot::Metadata, &base.matrix(Slot::Metadata)).is_ok_and(|direction| {
                metadata::decide(&direction, session.there, &base.attributes(), Resolve::Leave)
                    == MetadataDecision::SplitBrain
            })
    };
    base.complete().is_ok() && (session.is_content_split(base) || is_size_split())
}

/// The pieces of a file that have marks, or are not one inode on all bricks.
async fn unequal_pieces(session: &Session<'_>, base: Gfid) -> Result<Vec<(Bytes, CopyStates)>, Error> {
    let look = |name: Bytes| async move { look_at_name(session, PIECES, &name).await.map(|looks| (name, looks)) };
    let mut looked = stream::iter(piece_names(session, base).await?).map(look).buffered(PIECES_AT_ONCE);
    let mut unequal = Vec::new();
    while let Some((name, piece)) = looked.next().await.transpose()? {
        if !is_one_inode(&piece) || !marked_slots(&piece).is_empty() {
            unequal.push((name, piece));
        }
    }
    Ok(unequal)
}

async fn piece_names(session: &Session<'_>, base: Gfid) -> Result<BTreeSet<Bytes>, Error> {
    let mut names = BTreeSet::new();
    for child in session.there.iter() {
        let listed = listing::names(session, child, PIECES).await?.into_iter();
        names.extend(listed.filter(|name| shard::parse_piece_name(name).is_some_and(|(of, _)| of == base)));
    }
    Ok(names)
}

/// Looks at the inode that the name leads to on each brick. Fails unless every brick tells whether it has one.
async fn look_at_name(session: &Session<'_>, dir: Gfid, name: &Bytes) -> Result<CopyStates, Error> {
    let seen = seen(session, dir, name).await;
    let mut looks = CopyStates { answers: seen.map(|_, _| Err(Errno::ENOENT)), asked: session.there };
    for child in session.there.iter() {
        looks.answers[child] = match seen[child] {
            NameOnChild::Present { gfid, .. } => {
                session.look_asking(gfid, ChildSet::only(child), mortar_types::Dict::new()).await.answers[child].clone()
            }
            NameOnChild::Absent => Err(Errno::ENOENT),
            NameOnChild::Unknown(errno) => Err(errno),
        };
    }
    match looks.complete() {
        Ok(()) | Err(Error::MissingOn(_)) => Ok(looks),
        Err(error) => Err(error),
    }
}

fn marked_slots(looks: &CopyStates) -> Vec<Slot> {
    [Slot::Data, Slot::Metadata].into_iter().filter(|slot| looks.matrix(*slot).asks_for_heal(looks.asked)).collect()
}

fn is_one_inode(looks: &CopyStates) -> bool {
    looks.missing().is_empty() && gfids(looks).len() == 1
}

fn gfids(looks: &CopyStates) -> Vec<Gfid> {
    states(looks).map(|look| look.stat.gfid).collect::<BTreeSet<_>>().into_iter().collect()
}

fn states(looks: &CopyStates) -> impl Iterator<Item = &CopyState> {
    looks.answers.iter().filter_map(|(_, answer)| answer.as_ref().ok())
}

fn form(look: &CopyState) -> Form {
    Form::of(Some(&look.xattrs))
}
