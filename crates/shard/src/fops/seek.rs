//! SEEK_DATA and SEEK_HOLE. A missing piece is a hole, and so is what follows the end of a short piece.

use mortar_types::fop::{Seek, SeekReply, SeekWhat};
use mortar_types::{Errno, Outcome, Reply};

use crate::layer::as_root;
use crate::steps::base::Target;
use crate::steps::pieces::{self, IfMissing};

/// After this many full pieces, the rest of the file is reported as data. That is always allowed, and qemu asks for the
/// next hole at every step through an image.
const FULL_PIECES_MAX: usize = 64;
/// How much further each search for the next piece with data looks than the one before.
const WINDOW_GROWTH: u64 = 8;

pub(super) async fn seek(target: Target<'_>, request: &Seek) -> Outcome<Reply> {
    let base = if target.layer.child.abilities().promises { target.base().await? } else { target.fresh_base().await? };
    let size = base.size();
    if request.offset >= size {
        return Err(Errno::ENXIO.into());
    }
    let offset = match request.what {
        SeekWhat::Data => next_data(target, request.offset, size).await?.filter(|at| *at < size).ok_or(Errno::ENXIO)?,
        SeekWhat::Hole => next_hole(target, request.offset, size).await?.min(size),
    };
    Ok(SeekReply { offset, xdata: None }.into())
}

async fn next_data(target: Target<'_>, from: u64, size: u64) -> Outcome<Option<u64>> {
    let (geometry, root) = (target.file.geometry, as_root(target.ctx));
    let first = from / geometry.0;
    if let Some(found) = seek_in(target, first, from % geometry.0, SeekWhat::Data).await? {
        return Ok(Some(found));
    }
    let (mut next, mut window, count) = (first + 1, 1_u64, geometry.count(size));
    while next < count {
        let indexes = next..next.saturating_add(window).min(count);
        (next, window) = (indexes.end, window.saturating_mul(WINDOW_GROWTH));
        for (index, _) in pieces::existing(target.layer, &root, target.file.gfid, indexes).await? {
            if let Some(found) = seek_in(target, index, 0, SeekWhat::Data).await? {
                return Ok(Some(found));
            }
        }
    }
    Ok(None)
}

async fn next_hole(target: Target<'_>, from: u64, size: u64) -> Outcome<u64> {
    for span in target.file.geometry.spans(from..size).take(FULL_PIECES_MAX) {
        let hole = seek_in(target, span.index, span.offset, SeekWhat::Hole).await?.unwrap_or(span.start);
        if hole < span.end() {
            return Ok(hole);
        }
    }
    Ok(size)
}

/// Seeks in one piece, and returns the offset in the file. `None` if the piece has nothing from `offset` on.
async fn seek_in(target: Target<'_>, index: u64, offset: u64, what: SeekWhat) -> Outcome<Option<u64>> {
    // Another client may have replaced the remembered piece. A brick still answers for a removed piece for a moment, and
    // the reply to a seek has no link count that would show it.
    if index != 0 && target.find_piece(&as_root(target.ctx), index).await?.is_none() {
        return Ok(None);
    }
    let build = |gfid, fd| Seek { gfid, fd, offset, what, xdata: None }.into();
    match target.at_piece(index, IfMissing::Skip, build).await {
        Ok(Some(found)) => {
            Ok(Some(target.file.geometry.start_of(index).saturating_add(SeekReply::try_from(found.reply)?.offset)))
        }
        Err(failure) if failure.errno != Errno::ENXIO => Err(failure),
        Ok(None) | Err(_) => Ok(None),
    }
}
