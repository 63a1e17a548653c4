//! Heal of one inode: whatever of metadata, content and names its marks ask for.

use mortar_logic::distribute::linkto;
use mortar_logic::heal::Resolve;
use mortar_logic::heal::metadata::Attributes;
use mortar_logic::replicate::changelog::Slot;
use mortar_types::{ChildSet, Errno, FileType, Gfid};

pub use crate::HealOutcome;
use crate::entry::{self, Scope};
use crate::error::SplitBrain;
use crate::healable::SweepKind;
use crate::look::CopyStates;
use crate::parking;
use crate::progress::Job;
use crate::resolve::sharded;
use crate::set::{ReplicaSet, Session};
use crate::{Error, Healed, data, metadata, small};

/// Heals an inode that a sweep has found, and its name if some brick lacks it.
pub(super) async fn heal_found(
    set: &ReplicaSet,
    gfid: Gfid,
    found: SweepKind,
    job: Job<'_>,
) -> Result<HealOutcome, Error> {
    let heal = async || match found {
        SweepKind::ByIndex => heal_marked(set, gfid, job).await,
        SweepKind::ByWalk(scope) => heal_telling(set, gfid, scope, Some(job)).await,
    };
    let mut result = heal().await;
    if let Err(Error::MissingOn(missing)) = &result
        && bring_name(set, gfid, *missing).await
    {
        result = heal().await;
    }
    result
}

/// Heals the name of an inode that is missing somewhere. Returns whether that changed anything. A power cut may take a
/// new name from one brick and, from the other's directory, the marks that record it. Then no heal of the directory would
/// bring the name back.
async fn bring_name(set: &ReplicaSet, gfid: Gfid, missing: ChildSet) -> bool {
    let session = Session::new(set);
    // No heal of the root makes this name, and the parking directories are tidied only once the index is empty.
    if gfid == set.parking_gfid() {
        return parking::level(&session).await.is_ok();
    }
    for witness in session.there.minus(missing).iter() {
        // A failure here shows again when the directory is healed, and is reported then.
        let Ok(Some((parent, name))) = session.place(witness, gfid).await else { return false };
        if set.returned.is_unmarked(parent).await {
            return false;
        }
        if !set.is_private(parent, &name) {
            return entry::heal_name(&session, parent, &name).await.is_ok_and(|healed| healed.changed);
        }
    }
    false
}

/// Heals an inode that an index lists. Most are small files, so [`small`] is tried first.
async fn heal_marked(set: &ReplicaSet, gfid: Gfid, job: Job<'_>) -> Result<HealOutcome, Error> {
    if set.policy != Resolve::Leave || set.ready_for(gfid).await.is_err() {
        return heal_telling(set, gfid, Scope::Changed, Some(job)).await;
    }
    let session = Session::new(set);
    if !session.is_complete() {
        // While a brick is down, most entries of an index only wait for that brick. Check without locks first.
        let looks = session.look(gfid).await;
        if looks.complete().is_ok() && Need::new(&session, &looks)?.is_nothing() {
            return Ok(HealOutcome::Clean);
        }
    }
    match small::heal(&session, gfid).await {
        Some(healed) if healed.changed => Ok(HealOutcome::Healed(healed)),
        Some(_) => {
            session.touch_index(gfid, Some(&entry::purge())).await;
            Ok(HealOutcome::Clean)
        }
        None => heal_telling(set, gfid, Scope::Changed, Some(job)).await,
    }
}

/// Heals an inode; an error means that nothing was done. Metadata comes first: a file that a heal has just made must
/// get its owner and mode before it gets contents.
pub async fn heal(set: &ReplicaSet, gfid: Gfid, scope: Scope) -> Result<HealOutcome, Error> {
    heal_telling(set, gfid, scope, None).await
}

/// As [`heal`]. With a `job`, reports progress in a large file and pauses in a large directory.
pub(super) async fn heal_telling(
    set: &ReplicaSet,
    gfid: Gfid,
    scope: Scope,
    job: Option<Job<'_>>,
) -> Result<HealOutcome, Error> {
    set.ready_for(gfid).await?;
    let mut session = Session::new(set);
    let looks = session.first_look(gfid).await;
    if is_gone(&session, &looks)? {
        return Ok(HealOutcome::Gone);
    }
    let need = Need::new(&session, &looks)?;
    if !need.is_nothing()
        && let Some(base) = sharded::file_of(&looks)
        && sharded::is_held(&session, base).await
    {
        return sharded::settle_by_policy(&session, base).await;
    }
    let mut total = Healed::default();
    // One kind in split-brain does not keep the others from healing.
    let mut note = |result: Result<Healed, Error>| {
        total.add(result.unwrap_or_else(|error| Healed { left: Some(error), ..Healed::default() }));
    };
    if need.metadata {
        note(metadata::heal(&session, gfid).await);
    }
    if need.data {
        note(data::heal(&session, gfid, job.map(|job| job.progress)).await);
    }
    if need.entry || (scope == Scope::All && need.is_dir) {
        note(entry::heal(&session, gfid, scope, job).await);
    }
    if need.is_nothing() {
        // The index named the inode although nothing is pending (a crash between mark and index). Let the bricks correct
        // it.
        session.touch_index(gfid, Some(&entry::purge())).await;
    }
    if set.policy != Resolve::Leave && total.changed {
        level_change_times(&session, gfid).await;
    }
    match total.left {
        Some(error) if !total.changed => Err(error),
        _ if !total.changed => Ok(HealOutcome::Clean),
        _ => Ok(HealOutcome::Healed(total)),
    }
}

/// The copy that a rule chose may be older than the ones that it replaced, and a brick never moves a change time back. So
/// all copies get the latest. Differing times are no reason for a heal, so a failure does not matter.
async fn level_change_times(session: &Session<'_>, gfid: Gfid) {
    let looks = session.look(gfid).await;
    let Some(latest) = looks.newest(session.there).and_then(|child| looks.get(child)) else { return };
    for (child, look) in session.there.iter().filter_map(|child| Some((child, looks.get(child)?))) {
        if let Err(error) = session.raise_ctime(child, &look.stat, latest.stat.ctime).await {
            tracing::debug!(%gfid, %error, "change times differ");
        }
    }
}

/// An inode that is missing on all bricks that are up was removed: a client that had made it without them would have
/// accused them on the directory.
fn is_gone(session: &Session<'_>, looks: &CopyStates) -> Result<bool, Error> {
    if looks.missing() == session.there {
        return Ok(true);
    }
    looks.complete().map(|()| false)
}

/// What an inode's marks and copies ask for, seen without locks: each heal looks again under its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Need {
    pub(crate) metadata: bool,
    pub(crate) data: bool,
    pub(crate) entry: bool,
    pub(crate) is_dir: bool,
}

impl Need {
    pub(crate) fn new(session: &Session<'_>, looks: &CopyStates) -> Result<Self, Error> {
        let there = session.there;
        let Some(kind) = looks.first().and_then(|look| look.stat.file_type()) else {
            return Err(Error::fop(mortar_types::SubvolId(0), mortar_types::FopKind::Lookup, Errno::EIO));
        };
        let link_files = linkto::displaced(there, |child| looks.get(child)?.stat.file_type());
        if !link_files.is_empty() {
            return Err(Error::MissingOn(link_files));
        }
        if there.iter().filter_map(|child| looks.get(child)).any(|look| look.stat.file_type() != Some(kind)) {
            return Err(Error::SplitBrain(SplitBrain::Type));
        }
        let is_dir = kind == FileType::Directory;
        let (data, metadata) = (looks.matrix(Slot::Data), looks.matrix(Slot::Metadata));
        let entry = looks.matrix(Slot::Entry);
        Ok(Self {
            metadata: metadata.asks_for_heal(there)
                || attributes_differ(looks)
                || crate::metadata::has_void_marks(session, looks),
            data: kind == FileType::Regular && (data.asks_for_heal(there) || sizes_differ(session, looks)),
            entry: is_dir && (entry.asks_for_heal(there) || data.asks_for_heal(there)),
            is_dir,
        })
    }

    pub(crate) const fn is_nothing(self) -> bool {
        !self.metadata && !self.data && !self.entry
    }
}

fn attributes_differ(looks: &CopyStates) -> bool {
    let attributes: Vec<Attributes> = looks.attributes().iter().filter_map(|(_, copy)| copy.clone()).collect();
    attributes.windows(2).any(|pair| !pair[0].is_like(&pair[1]))
}

fn sizes_differ(session: &Session<'_>, looks: &CopyStates) -> bool {
    let content: ChildSet = session.there.filter(|child| !session.set.is_arbiter(child));
    let sizes: Vec<u64> = content.iter().filter_map(|child| looks.get(child).map(|look| look.stat.size)).collect();
    sizes.windows(2).any(|pair| pair[0] != pair[1])
}
