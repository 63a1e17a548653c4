//! Carries out a plan by one request after the other, which every brick understands.

use bytes::Bytes;
use mortar_types::fop::{Read, Truncate, Write};
use mortar_types::{ChildSet, Errno, Fd, FileType, FopKind, Gfid, SubvolId};

use super::BYTES_MAX;
use super::plan::{Plan, Transfer, differing_bits};
use crate::look::CopyStates;
use crate::metadata::copy_to;
use crate::set::Session;
use crate::{Error, Healed};

/// Heals a small file. `None`: the file needs the general heal.
pub(super) async fn heal(session: &Session<'_>, gfid: Gfid) -> Option<Healed> {
    let locks = session.file_locks(gfid);
    if !session.lock_all_at_once(&locks).await {
        return None;
    }
    let healed = heal_locked(session, gfid).await;
    session.unlock_all(&locks).await;
    match healed {
        Ok(healed) => healed,
        Err(error) => {
            tracing::debug!(%gfid, %error, "a small file is healed in parts");
            None
        }
    }
}

async fn heal_locked(session: &Session<'_>, gfid: Gfid) -> Result<Option<Healed>, Error> {
    let looks = session.look(gfid).await;
    looks.complete()?;
    let Some(Plan { copy, marks }) = Plan::new(session, &looks) else { return Ok(None) };
    let mut bytes = 0;
    if let Some(copy) = &copy {
        bytes = copy_content(session, gfid, copy, &looks).await?;
        let others = copy_attributes(session, gfid, copy, &looks).await?;
        // Set the times once for content and attributes, after all requests that change them.
        if let Some(model) = looks.get(copy.source) {
            all_done(session.set_times_and(model, copy.sinks, others).await.failed)?;
        }
    }
    let sinks = copy.map_or(ChildSet::NONE, |copy| copy.sinks);
    let synced = sinks.or(session.there.filter(|child| marks.is_dirty_on(child)));
    if synced != sinks {
        cov_mark::hit!(dirty_source_is_synced);
    }
    all_done(session.sync(gfid, FileType::Regular, synced).await)?;
    if !marks.are_none {
        session.correct(gfid, FileType::Regular, &marks.corrections, None).await?;
    }
    Ok(Some(Healed { changed: copy.is_some() || !marks.are_none, bytes, ..Healed::default() }))
}

/// Gives the sinks the source's content. Returns the number of bytes written.
async fn copy_content(session: &Session<'_>, gfid: Gfid, copy: &Transfer, looks: &CopyStates) -> Result<u64, Error> {
    let size_of = |child: SubvolId| looks.get(child).map_or(0, |look| look.stat.size);
    let (sinks, size) = (copy.content_to, size_of(copy.source));
    let longer = sinks.filter(|child| size_of(child) > size);
    all_done(session.failures(longer, |_| Truncate { gfid, offset: size, xdata: None }).await)?;
    if sinks.is_empty() || size == 0 {
        return Ok(0);
    }
    let read = Read { gfid, fd: Fd::ANONYMOUS, offset: 0, size: BYTES_MAX as u32, flags: 0, xdata: None };
    let content: Bytes = session.must(copy.source, read).await?.data;
    if content.len() as u64 != size {
        return Err(Error::SourceChanged);
    }
    let request = |_| Write::new(gfid, Fd::ANONYMOUS, 0, content.clone());
    for (child, answer) in session.each(sinks, request).await.iter() {
        match answer {
            Some(Ok(reply)) if u64::from(reply.written) != size => {
                return Err(Error::fop(child, FopKind::Write, Errno::ENOSPC));
            }
            Some(Err(failure)) => return Err(Error::fop(child, FopKind::Write, failure.errno)),
            _ => {}
        }
    }
    Ok(size * sinks.len() as u64)
}

/// Copies xattrs to the sinks where they differ. Returns which other attributes are to be set with the times.
pub(super) async fn copy_attributes(
    session: &Session<'_>,
    gfid: Gfid,
    copy: &Transfer,
    looks: &CopyStates,
) -> Result<i32, Error> {
    let Some(model) = looks.get(copy.source) else { return Ok(0) };
    let (wanted, mut others) = (model.attributes(), 0);
    for (sink, stale) in copy.attributes_to.iter().filter_map(|sink| Some((sink, looks.get(sink)?))) {
        match differing_bits(&wanted, &stale.attributes()) {
            Some(bits) => others |= bits,
            None => copy_to(session, gfid, model, sink, stale).await?,
        }
    }
    Ok(others)
}

fn all_done(failed: Vec<(SubvolId, Error)>) -> Result<(), Error> {
    failed.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))
}
