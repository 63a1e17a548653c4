//! Tidies the directories in which heals park inodes ([`ReplicaSet::parking_name`]).

use mortar_types::{ChildSet, Gfid, SubvolId};

use crate::{Error, Healable as _, ReplicaSet, Session, entry, listing};

/// Cleans the children's parking directories. Removes inodes that no good copy has any more, and the parked names of
/// files that have a proper name again.
pub(crate) async fn empty(set: &ReplicaSet) -> Result<(), Error> {
    if !set.are_all_up() {
        return Ok(());
    }
    let session = Session::new(set);
    for child in set.all().iter() {
        for name in listing::names(&session, child, set.parking_gfid()).await? {
            let Some(gfid) = std::str::from_utf8(&name).ok().and_then(|text| text.parse::<Gfid>().ok()) else {
                continue;
            };
            if !has_use(&session, child, gfid).await? {
                entry::throw_away_parked(&session, child, gfid).await?;
            } else {
                // A healer may have died between linking the inode into its directory and unparking it.
                entry::unpark_linked(&session, gfid, child).await?;
            }
        }
    }
    level(&session).await
}

/// Makes the parking directory on all children if one has it, so that a comparison of the bricks finds them equal. It
/// is never removed, because another healer may be about to use it.
pub(crate) async fn level(session: &Session<'_>) -> Result<(), Error> {
    let mut without = Vec::new();
    for child in session.there.iter() {
        if session.exists(child, session.set.parking_gfid()).await?.is_none() {
            without.push(child);
        }
    }
    if without.len() < session.there.len() {
        for child in without {
            entry::ensure_parking(session, child).await?;
        }
    }
    Ok(())
}

/// Whether a parked inode may still be wanted: it lives outside of the parking directory on another child.
async fn has_use(session: &Session<'_>, child: SubvolId, gfid: Gfid) -> Result<bool, Error> {
    for other in session.set.all().minus(ChildSet::only(child)).iter() {
        if session.exists(other, gfid).await?.is_some() && !entry::is_parked(session, other, gfid).await? {
            return Ok(true);
        }
    }
    Ok(false)
}
