//! Metadata heal of one inode: owner, mode, xattrs and times of the good copy for the stale ones, under AFR's metadata
//! lock.

use mortar_logic::heal::metadata::{Attributes, MetadataDecision, MetadataPlan, decide};
use mortar_logic::heal::undo::drop_accusations;
use mortar_logic::replicate::changelog::Slot;
use mortar_types::fop::{Removexattr, Setattr, Setxattr, setattr_valid};
use mortar_types::{ChildSet, Dict, Errno, FileType, FopKind, Gfid, SubvolId, Value, key, keys};

use crate::error::SplitBrain;
use crate::look::{CopyState, CopyStates};
use crate::set::Session;
use crate::{Error, Healed};

pub async fn heal(session: &Session<'_>, gfid: Gfid) -> Result<Healed, Error> {
    if let Some(healed) = under_lock(session, gfid, false).await? {
        return Ok(healed);
    }
    // A write removes capabilities without the lock of the attributes. The heal would give them back to its sinks.
    let contents = session.range_lock(gfid, 0, 0);
    session.lock(&contents).await?;
    let result = under_lock(session, gfid, true).await;
    session.unlock(&contents).await;
    result.map(Option::unwrap_or_default)
}

/// `None` if a copy has capabilities, unless the caller `stops_writers`.
async fn under_lock(session: &Session<'_>, gfid: Gfid, stops_writers: bool) -> Result<Option<Healed>, Error> {
    let lock = session.metadata_lock(gfid);
    session.lock(&lock).await?;
    let looks = session.look(gfid).await;
    let is_capable = |child| looks.get(child).is_some_and(|look| look.xattrs.contains(keys::XATTR_CAPABILITY));
    let result = if stops_writers || !session.there.iter().any(is_capable) {
        heal_locked(session, gfid, looks).await.map(Some)
    } else {
        Ok(None)
    };
    session.unlock(&lock).await;
    result
}

/// Whether a symlink, fifo or device has marks for contents. They were meant for its link file, which had the same gfid.
pub(crate) fn has_void_marks(session: &Session<'_>, looks: &CopyStates) -> bool {
    let is_special = looks.first().is_some_and(|look| !look.stat.is_regular() && !look.stat.is_dir());
    is_special && looks.matrix(Slot::Data).asks_for_heal(session.there)
}

async fn heal_locked(session: &Session<'_>, gfid: Gfid, looks: CopyStates) -> Result<Healed, Error> {
    let set = session.set;
    looks.complete()?;
    let mut read = looks.matrix(Slot::Metadata);
    let direction = session.direction(Slot::Metadata, &read)?;
    let kind = looks.first().and_then(|look| look.stat.file_type()).unwrap_or(FileType::Regular);
    let had_void_marks = has_void_marks(session, &looks);
    if had_void_marks {
        let corrections = session.undo(&looks.matrix(Slot::Data), session.there, ChildSet::NONE);
        session.correct(gfid, kind, &[(Slot::Data, corrections)], None).await?;
    }
    let plan = match decide(&direction, session.there, &looks.attributes(), set.policy) {
        MetadataDecision::Heal(plan) => plan,
        MetadataDecision::Clean => {
            let changed = read.asks_for_heal(session.there);
            if changed {
                let corrections = session.undo(&read, session.there, ChildSet::NONE);
                session.correct(gfid, kind, &[(Slot::Metadata, corrections)], None).await?;
            }
            return Ok(Healed { changed: changed || had_void_marks, ..Healed::default() });
        }
        MetadataDecision::SplitBrain => return Err(Error::SplitBrain(SplitBrain::Metadata)),
    };
    if plan.resolved_split_brain {
        let corrections = drop_accusations(&read, plan.source, plan.sinks);
        session.correct(gfid, kind, &[(Slot::Metadata, corrections)], None).await?;
    } else if !plan.unmarked_sinks.is_empty() {
        let count = session.count_for_unmarked();
        session.accuse_by(count, gfid, plan.sources, plan.unmarked_sinks, &[Slot::Metadata]).await?;
    }
    if plan.resolved_split_brain || !plan.unmarked_sinks.is_empty() {
        // The marks just made are to be taken back too.
        let marked = session.look(gfid).await;
        marked.complete()?;
        read = marked.matrix(Slot::Metadata);
    }
    assert!(
        plan.sinks.minus(session.there).is_empty() && plan.sinks.and(plan.sources).is_empty(),
        "a heal overwrites only copies that take part and are no sources"
    );
    let mut failed = copy(session, gfid, &plan, &looks).await;
    let healed = plan.sinks.filter(|sink| !failed.iter().any(|(child, _)| *child == sink));
    failed.extend(session.sync(gfid, kind, healed).await);
    let failed_children: ChildSet = failed.iter().map(|(child, _)| *child).collect();
    let good = plan.sources.or(plan.sinks.minus(failed_children));
    session.correct(gfid, kind, &[(Slot::Metadata, session.undo(&read, good, failed_children))], None).await?;
    match failed.into_iter().next() {
        Some((_, error)) => Err(error),
        None => Ok(Healed { changed: true, ..Healed::default() }),
    }
}

async fn copy(session: &Session<'_>, gfid: Gfid, plan: &MetadataPlan, looks: &CopyStates) -> Vec<(SubvolId, Error)> {
    let Some(model) = looks.get(plan.source) else { return Vec::new() };
    let mut failed = Vec::new();
    for sink in plan.sinks.iter() {
        let Some(stale) = looks.get(sink) else { continue };
        if let Err(error) = copy_to(session, gfid, model, sink, stale).await {
            failed.push((sink, error));
        }
    }
    let healed = plan.sinks.filter(|sink| !failed.iter().any(|(child, _)| *child == sink));
    // The times tell which contents are newer. They are copied with the contents that are chosen.
    if !session.is_content_split(looks) {
        failed.extend(session.copy_times(plan.source, model, healed).await);
    }
    failed
}

/// Owner before xattrs (a change of owner drops file capabilities), mode again after them (an ACL carries its own mask).
/// Equal xattrs leave nothing between the two, and a brick sets the owner first.
pub(super) async fn copy_to(
    session: &Session<'_>,
    gfid: Gfid,
    model: &CopyState,
    sink: SubvolId,
    stale: &CopyState,
) -> Result<(), Error> {
    let stat = model.stat;
    let owner = setattr_valid::UID | setattr_valid::GID;
    let mode = if stat.file_type() == Some(FileType::Symlink) { 0 } else { setattr_valid::MODE };
    let (wanted, found) = (model.attributes(), stale.attributes());
    if wanted.xattrs == found.xattrs && !is_capable(&found) {
        session.must(sink, Setattr { gfid, stat, valid: owner | mode, xdata: None }).await?;
        return Ok(());
    }
    session.must(sink, Setattr { gfid, stat, valid: owner, xdata: None }).await?;
    copy_xattrs(session, gfid, &wanted, sink, &found).await?;
    if mode != 0 {
        session.must(sink, Setattr { gfid, stat, valid: mode, xdata: None }).await?;
    }
    Ok(())
}

/// Gives sinks the capabilities back that a heal of their contents has removed. Returns those that failed.
pub(crate) async fn restore_capabilities(
    session: &Session<'_>,
    model: &CopyState,
    sinks: ChildSet,
) -> Vec<(SubvolId, Error)> {
    let Some(value) = model.xattrs.get(keys::XATTR_CAPABILITY) else { return Vec::new() };
    let (gfid, dict) = (model.stat.gfid, Some(Dict::new().with(keys::XATTR_CAPABILITY, value.clone())));
    session.failures(sinks, |_| Setxattr { gfid, flags: 0, dict: dict.clone(), xdata: None }).await
}

fn is_capable(attributes: &Attributes) -> bool {
    attributes.xattrs.iter().any(|(name, _)| name == keys::XATTR_CAPABILITY)
}

async fn copy_xattrs(
    session: &Session<'_>,
    gfid: Gfid,
    model: &Attributes,
    sink: SubvolId,
    stale: &Attributes,
) -> Result<(), Error> {
    for (name, _) in &stale.xattrs {
        if model.xattrs.iter().any(|(wanted, _)| wanted == name) {
            continue;
        }
        let request = Removexattr { gfid, name: key::to_bytes(name).into_owned().into(), xdata: None };
        match session.call(sink, request).await {
            Ok(_) => {}
            Err(failure) if failure.errno == Errno::ENODATA => {}
            Err(failure) => return Err(Error::fop(sink, FopKind::Removexattr, failure.errno)),
        }
    }
    let differing: Dict = model
        .xattrs
        .iter()
        .filter(|pair| !stale.xattrs.contains(pair) || pair.0 == keys::XATTR_CAPABILITY)
        .map(|(name, value)| (name.clone().into(), Value::Ptr(value.clone())))
        .collect();
    if !differing.is_empty() {
        session.must(sink, Setxattr { gfid, flags: 0, dict: Some(differing), xdata: None }).await?;
    }
    Ok(())
}
