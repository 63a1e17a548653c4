//! Settling split-brain as a person says: which copy of a file, or of all files of a replica set, is to be kept
//! (`heal/src/glfs-heal.c` glfsh_heal_splitbrain_file, `afr_heal_splitbrain_file`).
//!
//! Nothing that is not in split-brain is touched, and all bricks of the set must be up.

pub mod sharded;

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use mortar_logic::heal::data::Copy;
use mortar_logic::heal::name::NameOnChild;
use mortar_logic::heal::{HealVerdict, Resolve};
use mortar_logic::shard::PIECES;
use mortar_types::{ChildSet, Errno, FileType, Gfid, SubvolId, SubvolMap};

use crate::entry::{self, Scope, seen};
use crate::error::SplitBrain;
use crate::inode::{self, HealOutcome};
use crate::look::CopyStates;
use crate::set::{ReplicaSet, Session};
use crate::{Error, Healable as _, index, judge};

const BUSY_RETRIES: usize = 30;
const BUSY_PAUSE: Duration = Duration::from_millis(100);

/// What is to be settled.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Target {
    /// From the volume's root, `/a/b`.
    Path(Bytes),
    Gfid(Gfid),
}

/// Why something was not settled.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Failure {
    /// The file does not exist, or its lookup failed.
    #[error("{}", .0.text())]
    Lookup(Errno),
    #[error("File not in split-brain")]
    NotInSplitBrain,
    #[error("No bigger file")]
    NoBiggerFile,
    #[error("No difference in mtime")]
    NoDifferenceInMtime,
    #[error("That brick does not have the file's contents")]
    NoContents,
    #[error("'bigger-file' not a valid option for directories")]
    NotForDirectories,
    #[error("Shards in {0} are still in split-brain; repeat with source-brick and a brick of that replica set")]
    PiecesLeft(String),
    /// The rule settles nothing here.
    #[error("{0}")]
    Heal(Error),
}

/// What was tried for one entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settled {
    pub gfid: Gfid,
    pub is_directory: bool,
    pub outcome: Result<(), Failure>,
}

/// Settles one file or directory by `rule`.
///
/// # Errors
/// [`Failure::Lookup`] if the file does not exist. Other failures are in [`Settled::outcome`].
pub async fn settle(set: &ReplicaSet, target: &Target, rule: Resolve) -> Result<Settled, Failure> {
    if !set.are_all_up() {
        return Err(Failure::Heal(Error::NotAllUp));
    }
    let set = &set.with_policy(rule);
    let session = Session::new(set);
    let gfid = match target {
        Target::Gfid(gfid) => *gfid,
        Target::Path(path) => match find(&session, path).await? {
            PathTarget::Inode(gfid) => gfid,
            PathTarget::Conflict { dir, name, gfid } => {
                let outcome = settle_name(&session, dir, &name).await;
                return Ok(Settled { gfid, is_directory: false, outcome });
            }
        },
    };
    settle_inode(&session, gfid, rule, &mut HashSet::new()).await
}

/// Settles everything that the index of `child`, or of all children, names, by `rule`; in the order of the index.
///
/// # Errors
/// When a brick does not answer.
pub async fn settle_all(set: &ReplicaSet, child: Option<SubvolId>, rule: Resolve) -> Result<Vec<Settled>, Error> {
    if !set.are_all_up() {
        return Err(Error::NotAllUp);
    }
    let set = &set.with_policy(rule);
    let session = Session::new(set);
    let mut gfids: Vec<Gfid> = Vec::new();
    for child in set.all().iter().filter(|brick| child.is_none_or(|child| child == *brick)) {
        for gfid in index::all_entries(&session, child).await? {
            if !gfids.contains(&gfid) {
                gfids.push(gfid);
            }
        }
    }
    let (mut settled, mut done) = (Vec::with_capacity(gfids.len()), HashSet::new());
    for gfid in gfids {
        match settle_inode(&session, gfid, rule, &mut done).await {
            Ok(one) => settled.push(one),
            // The heal of an earlier entry has removed this inode.
            Err(Failure::Lookup(Errno::ENOENT)) => {}
            Err(failure) => settled.push(Settled { gfid, is_directory: false, outcome: Err(failure) }),
        }
    }
    Ok(settled)
}

/// `done`: the bases of the sharded files that this command has settled.
async fn settle_inode(
    session: &Session<'_>,
    gfid: Gfid,
    rule: Resolve,
    done: &mut HashSet<Gfid>,
) -> Result<Settled, Failure> {
    let looks = session.look(gfid).await;
    let Some(look) = looks.first() else { return Err(Failure::Lookup(Errno::ENOENT)) };
    let is_directory = look.stat.file_type() == Some(FileType::Directory);
    if let Some(base) = sharded::file_of(&looks) {
        let outcome = if done.contains(&base) { Ok(()) } else { sharded::settle_in_set(session, base).await };
        done.extend(outcome.is_ok().then_some(base));
        return Ok(Settled { gfid, is_directory, outcome });
    }
    if gfid == PIECES {
        return Ok(Settled { gfid, is_directory, outcome: sharded::settle_directory(session).await });
    }
    let outcome = match refusal(session, gfid, is_directory, &looks, rule).await {
        Some(failure) => Err(failure),
        None => heal(session, gfid).await,
    };
    Ok(Settled { gfid, is_directory, outcome })
}

/// Why the rule cannot be applied to this inode. `None` if it can.
async fn refusal(
    session: &Session<'_>,
    gfid: Gfid,
    is_directory: bool,
    looks: &CopyStates,
    rule: Resolve,
) -> Option<Failure> {
    if is_directory && rule == Resolve::Size {
        return Some(Failure::NotForDirectories);
    }
    if !is_split(session, gfid).await {
        return Some(Failure::NotInSplitBrain);
    }
    if is_directory {
        return None;
    }
    let copies = looks.copies(session.set.arbiter);
    without_contents(rule, &copies).filter(|_| session.is_content_split(looks)).or_else(|| tie(rule, &copies))
}

fn without_contents(rule: Resolve, copies: &SubvolMap<Option<Copy>>) -> Option<Failure> {
    let Resolve::Child(chosen) = rule else { return None };
    copies[chosen]?.lacks_contents.then_some(Failure::NoContents)
}

async fn is_split(session: &Session<'_>, gfid: Gfid) -> bool {
    // Judge without the rule: with it, nothing would count as split-brain.
    let unruled = session.set.with_policy(Resolve::Leave);
    let verdict = judge::judge(&Session::new(&unruled), gfid, ChildSet::NONE).await.map(|(verdict, _)| verdict);
    verdict.is_some_and(HealVerdict::is_split_brain)
}

/// Why the rule prefers none of these copies. `None` if it does.
fn tie(rule: Resolve, copies: &SubvolMap<Option<Copy>>) -> Option<Failure> {
    let copies: Vec<_> = copies.iter().filter_map(|(_, copy)| *copy).filter(|copy| !copy.lacks_contents).collect();
    let largest = copies.iter().map(|copy| copy.size).max();
    match rule {
        Resolve::Size if copies.iter().filter(|copy| Some(copy.size) == largest).count() != 1 => {
            Some(Failure::NoBiggerFile)
        }
        Resolve::Mtime if copies.windows(2).all(|pair| pair[0].mtime == pair[1].mtime) => {
            Some(Failure::NoDifferenceInMtime)
        }
        _ => None,
    }
}

/// Heals the inode, and waits for a daemon that is just looking at it: that one will leave a split-brain as it is.
async fn heal(session: &Session<'_>, gfid: Gfid) -> Result<(), Failure> {
    for _ in 0..BUSY_RETRIES {
        match heal_once(session, gfid).await {
            Err(Failure::Heal(Error::Busy)) => tokio::time::sleep(BUSY_PAUSE).await,
            outcome => return outcome,
        }
    }
    heal_once(session, gfid).await
}

async fn heal_once(session: &Session<'_>, gfid: Gfid) -> Result<(), Failure> {
    let state = inode::heal(session.set, gfid, Scope::Changed).await.map_err(Failure::Heal)?;
    match state {
        HealOutcome::Healed(healed) => healed.left.map_or(Ok(()), |error| Err(Failure::Heal(error))),
        HealOutcome::Clean => Ok(()),
        HealOutcome::Gone => Err(Failure::Lookup(Errno::ENOENT)),
    }
}

/// Settles a name that leads to two inodes: removes the loser, and copies the winner with its contents to all children.
async fn settle_name(session: &Session<'_>, dir: Gfid, name: &Bytes) -> Result<(), Failure> {
    let healed = entry::heal_name(session, dir, name).await.map_err(Failure::Heal)?;
    if let Some(error) = healed.left {
        return Err(match (&error, session.set.policy) {
            (Error::SplitBrain(SplitBrain::Names(_)), Resolve::Size) => Failure::NoBiggerFile,
            _ => Failure::Heal(error),
        });
    }
    for gfid in healed.follow {
        heal(session, gfid).await?;
    }
    Ok(())
}

enum PathTarget {
    Inode(Gfid),
    /// The last name of the path leads to two inodes; `gfid` is one of them.
    Conflict {
        dir: Gfid,
        name: Bytes,
        gfid: Gfid,
    },
}

async fn find(session: &Session<'_>, path: &Bytes) -> Result<PathTarget, Failure> {
    let names: Vec<Bytes> =
        path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).map(|name| path.slice_ref(name)).collect();
    let mut dir = Gfid::ROOT;
    for (at, name) in names.iter().enumerate() {
        let seen = seen(session, dir, name).await;
        let gfid = one_of(&seen)?;
        let agree = seen.iter().all(|(_, seen)| match *seen {
            NameOnChild::Present { gfid: theirs, .. } => theirs == gfid,
            NameOnChild::Absent | NameOnChild::Unknown(_) => true,
        });
        if !agree {
            if at + 1 < names.len() {
                // A directory in the path leads to two inodes, and must be settled first.
                return Err(Failure::Lookup(Errno::EIO));
            }
            return Ok(PathTarget::Conflict { dir, name: name.clone(), gfid });
        }
        dir = gfid;
    }
    Ok(PathTarget::Inode(dir))
}

/// The gfid of the first child that has the name.
fn one_of(seen: &SubvolMap<NameOnChild>) -> Result<Gfid, Failure> {
    let first = seen.iter().find_map(|(_, seen)| match *seen {
        NameOnChild::Present { gfid, .. } => Some(gfid),
        _ => None,
    });
    let errno = seen.iter().find_map(|(_, seen)| match *seen {
        NameOnChild::Unknown(errno) => Some(errno),
        _ => None,
    });
    first.ok_or_else(|| Failure::Lookup(errno.unwrap_or(Errno::ENOENT)))
}
