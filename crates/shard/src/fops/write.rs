//! WRITE, FALLOCATE, ZEROFILL and DISCARD.
//!
//! The pieces change first and the size afterwards, so no client sees a size whose bytes it cannot read. If the client
//! dies in between, the change was not answered, and its bytes are [`leftovers`].

use std::ops::Range;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use mortar_logic::quota::Notice;
use mortar_types::fop::{ChangeReply, Discard, Fallocate, Fsync, Read, ReadReply, Statfs, Write, WriteReply, Zerofill};
use mortar_types::open_flags::{O_APPEND, O_DSYNC, O_SYNC};
use mortar_types::{Errno, Failure, Fd, Gfid, Outcome, Reply, Request, Value, keys};
use parking_lot::Mutex;

use super::read::read;
use super::{leftovers, torn};
use crate::geometry::{self, Span};
use crate::layer::{PIECES_AT_ONCE, as_root};
use crate::state::file::{Appended, Base};
use crate::steps::base::Target;
use crate::steps::pieces::{self, IfMissing, PieceReply};
use crate::steps::timers::time_of;
use crate::steps::{markers, sweep};

const FALLOC_FL_KEEP_SIZE: u32 = 1;

/// How far a change of several pieces has come.
struct Progress {
    /// The change is done up to this offset of the file.
    end: u64,
    has_new_piece: bool,
    /// Why it stopped there; `None` also after a short write.
    failure: Option<Failure>,
}

pub(super) async fn write(target: Target<'_>, mut request: Write) -> Outcome<Reply> {
    let flags = request.flags | target.layer.fds.get(target.fd).map_or(0, |open| open.flags);
    request.flags = request.flags & !O_APPEND | flags & O_SYNC;
    let Write { gfid: _, fd: _, offset: _, flags: _, data: _, then_sync, xdata } = &mut request;
    // The sync of one piece is not the sync of the file, so the caller must send an FSYNC.
    *then_sync = None;
    xdata.get_or_insert_default().set(keys::WRITE_UPDATE_ATOMIC, Value::Uint(4));
    let pre = target.whole(&target.base().await?);
    let (written, after) = if flags & O_APPEND == 0 {
        let range = geometry::range(request.offset, request.data.len() as u64).ok_or(Errno::EFBIG)?;
        leftovers::extending(target, range, || write_in_place(target, &request)).await?
    } else {
        let _contents = target.file.contents.read().await;
        let in_doubt = Mutex::new(None);
        target.until_turn_holds(|| append(target, &request, &in_doubt)).await?
    };
    if flags & O_DSYNC != 0 {
        sync_size(target).await?;
    }
    let written = u32::try_from(written.end - written.start).map_err(|_| Errno::EINVAL)?;
    let mut xdata = None;
    if target.layer.has_limits.load(Ordering::Relaxed) {
        Notice::Late.tell(&mut xdata);
    }
    Ok(WriteReply { written, pre, post: target.whole(&after), is_synced: false, xdata }.into())
}

/// Writes at the request's offset. Returns where the bytes are, and the new base.
async fn write_in_place(target: Target<'_>, request: &Write) -> Outcome<(Range<u64>, Base)> {
    let _contents = target.file.contents.read().await;
    let before = target.base().await?;
    let done = write_at(target, &before, request.offset, request).await?;
    let after = if done.end > request.offset { target.grow(done.end, done.has_new_piece).await? } else { before };
    Ok((request.offset..done.end, after))
}

/// Appends in one turn. Returns where the bytes are, and the new base.
///
/// `in_doubt`: where an earlier turn wrote the bytes before it lost its lock. Its size may have reached one copy.
async fn append(
    target: Target<'_>,
    request: &Write,
    in_doubt: &Mutex<Option<Range<u64>>>,
) -> Outcome<(Range<u64>, Base)> {
    let mut turn = target.size_turn().await?;
    let checked = target.layer.files.tick();
    torn::mend_in_turn(target, &mut turn).await?;
    let start = turn.base.size();
    let earlier = in_doubt.lock().clone();
    if let Some(range) = earlier.filter(|range| range.end <= start)
        && is_stored(target, &range, &request.data).await?
    {
        turn.grow_to(range.end).await?;
        return Ok((range, turn.base));
    }
    *in_doubt.lock() = None;
    let done = write_at(turn.target(), &turn.base, start, request).await?;
    // Another host's append could follow a short one. So what the first pieces have got stays beyond the size.
    if let Some(failure) = done.failure.filter(|failure| !matches!(failure.errno, Errno::ENOSPC | Errno::EDQUOT)) {
        return Err(failure);
    }
    *in_doubt.lock() = Some(start..done.end);
    if request.flags & O_DSYNC == 0 {
        let appended = Appended { from: start, to: done.end, checked };
        target.file.memory.lock().note_append(appended, turn.base.stat.mtime);
    }
    turn.grow_to(done.end).await?;
    Ok((start..done.end, turn.base))
}

/// Whether the range of the file holds the beginning of `data`.
async fn is_stored(target: Target<'_>, range: &Range<u64>, data: &[u8]) -> Outcome<bool> {
    // The caller may have no right to read.
    let target = Target { ctx: &as_root(target.ctx), fd: Fd::ANONYMOUS, ..target };
    let (gfid, size) = (target.file.gfid, (range.end - range.start) as u32);
    let request = Read { gfid, fd: target.fd, offset: range.start, size, flags: 0, xdata: None };
    Ok(ReadReply::try_from(read(target, &request).await?)?.data == data[..size as usize])
}

/// Writes the pieces. Fails only if nothing was written at `offset`.
async fn write_at(target: Target<'_>, base: &Base, offset: u64, request: &Write) -> Outcome<Progress> {
    let range = geometry::range(offset, request.data.len() as u64).ok_or(Errno::EFBIG)?;
    if range.end > base.size() && target.layer.has_limits.load(Ordering::Relaxed) {
        target.check_room(range.end).await?;
    }
    let build = |span: Span, gfid, fd| {
        let from = (span.start - offset) as usize;
        let data = request.data.slice(from..from + span.bytes as usize);
        Write {
            gfid,
            fd,
            offset: span.offset,
            flags: request.flags,
            data,
            then_sync: None,
            xdata: request.xdata.clone(),
        }
        .into()
    };
    let (end, spans) = (range.end, target.file.geometry.spans(range));
    let done = change_pieces(target, offset, spans, IfMissing::Make(base.stat.mode), build).await;
    if done.end < end && done.has_new_piece && base.stat.nlink == 0 {
        // The size will not cover the new piece, and no removal is left that could find it.
        markers::leave(target.layer, &as_root(target.ctx), target.file, end.max(base.size())).await;
        sweep::wake(target.layer);
    }
    match done {
        Progress { end, failure: Some(failure), .. } if end == offset => Err(failure),
        done => Ok(done),
    }
}

/// Brings a changed size to the disks, as a synchronous write must.
async fn sync_size(target: Target<'_>) -> Outcome<()> {
    let planned = target.file.memory.lock().unsynced_size();
    if planned.is_some() {
        let fsync = Fsync { gfid: target.file.gfid, fd: target.fd, datasync: 0, xdata: None };
        target.layer.child.fop(target.ctx, fsync).await?;
        target.file.memory.lock().size_synced(planned);
    }
    Ok(())
}

/// FALLOCATE, ZEROFILL and DISCARD.
pub(super) async fn change_range(target: Target<'_>, request: Request) -> Outcome<Reply> {
    let (offset, size, keeps_size) = match &request {
        Request::Fallocate(r) => (r.offset, r.size, r.flags & FALLOC_FL_KEEP_SIZE != 0),
        Request::Zerofill(r) => (r.offset, r.size, false),
        Request::Discard(r) => (r.offset, r.size, true),
        _ => return Err(Errno::EINVAL.into()),
    };
    let mut range = geometry::range(offset, size).ok_or(Errno::EFBIG)?;
    if !keeps_size {
        leftovers::clear_gap(target, target.base().await?.size()..range.end).await?;
    }
    let _contents = target.file.contents.read().await;
    let mut base =
        if target.layer.child.abilities().promises { target.base().await? } else { target.fresh_base().await? };
    let (pre, geometry) = (target.whole(&base), target.file.geometry);
    let last_piece_end = geometry.start_of(geometry.count(base.size()));
    let mut missing = IfMissing::Make(base.stat.mode);
    if matches!(request, Request::Discard(_)) {
        (range.end, missing) = (range.end.min(last_piece_end), IfMissing::Skip);
    } else if keeps_size && range.end > last_piece_end {
        // The size tells which pieces a file has, so pieces beyond it could not be found for their removal.
        return Err(Errno::EOPNOTSUPP.into());
    } else if !keeps_size && range.end > base.size() && geometry.pieces(&range).nth(1).is_some() {
        target.check_room(range.end).await?;
    }
    let build = |Span { offset, bytes: size, .. }, gfid, fd| match &request {
        Request::Fallocate(r) => Fallocate { gfid, fd, offset, size, flags: r.flags, xdata: None }.into(),
        Request::Zerofill(_) => Zerofill { gfid, fd, offset, size, xdata: None }.into(),
        _ => Discard { gfid, fd, offset, size, xdata: None }.into(),
    };
    let is_long = geometry.pieces(&range).nth(PIECES_AT_ONCE).is_some();
    let done = if is_long && missing == IfMissing::Skip {
        change_pieces(target, offset, stored_spans(target, &range).await?.into_iter(), missing, build).await
    } else if is_long && exceeds_volume(target, size).await {
        return Err(Errno::ENOSPC.into());
    } else {
        change_pieces(target, offset, geometry.spans(range), missing, build).await
    };
    // After a failure the size still grows over what was done, as on ext4.
    if done.end > offset && (!keeps_size || done.has_new_piece) {
        base = target.grow(if keeps_size { 0 } else { done.end }, done.has_new_piece).await?;
    }
    match done.failure {
        Some(failure) => Err(failure),
        None => Ok(ChangeReply { pre, post: target.whole(&base), xdata: None }.into()),
    }
}

/// The parts of a range whose pieces exist.
async fn stored_spans(target: Target<'_>, range: &Range<u64>) -> Outcome<Vec<Span>> {
    let Target { layer, ctx, file, .. } = target;
    let mut spans = Vec::from_iter(file.geometry.span_in(0, range));
    for (index, stat) in pieces::existing(layer, &as_root(ctx), file.gfid, file.geometry.pieces(range)).await? {
        layer.files.learn_piece(file, index, stat.gfid);
        spans.extend(file.geometry.span_in(index, range));
    }
    Ok(spans)
}

/// Whether even the empty volume would have no room for so many bytes. To try would fill all bricks, piece by piece.
async fn exceeds_volume(target: Target<'_>, bytes: u64) -> bool {
    let reply = target.layer.child.fop(target.ctx, Statfs { gfid: Gfid::ROOT, xdata: None }).await;
    reply.is_ok_and(|reply| bytes > reply.statfs.blocks.saturating_mul(reply.statfs.frsize))
}

/// Sends a change that begins at `offset` to the piece of each span, until one fails.
async fn change_pieces(
    target: Target<'_>,
    offset: u64,
    spans: impl Iterator<Item = Span> + Send,
    missing: IfMissing,
    build: impl Fn(Span, Gfid, Fd) -> Request + Sync,
) -> Progress {
    let mut done = Progress { end: offset, has_new_piece: false, failure: None };
    let (mut spans, build) = (spans.peekable(), &build);
    let mut is_unbroken = true;
    while is_unbroken && spans.peek().is_some() {
        let change = |span: Span| async move {
            (span, target.at_piece(span.index, missing, move |gfid, fd| build(span, gfid, fd)).await)
        };
        for (span, outcome) in join_all(spans.by_ref().take(PIECES_AT_ONCE).map(change)).await {
            let changed = outcome.and_then(|found| match found {
                Some(found) => record(target, span, &found, &mut done),
                None => Ok(span.bytes),
            });
            if is_unbroken {
                done.end = span.start + changed.as_ref().copied().unwrap_or(0);
                done.failure = changed.err();
                is_unbroken = done.end == span.end();
            }
        }
    }
    if !is_unbroken {
        target.file.memory.lock().made = None;
    }
    target.pay_later();
    done
}

/// Records what the change of a piece means for the file. Returns how many bytes of the span are done.
fn record(target: Target<'_>, span: Span, found: &PieceReply, done: &mut Progress) -> Outcome<u64> {
    let (pre, post, bytes) = match &found.reply {
        Reply::WriteReply(reply) => (&reply.pre, &reply.post, span.bytes.min(reply.written.into())),
        Reply::ChangeReply(reply) => (&reply.pre, &reply.post, span.bytes),
        _ => return Err(Errno::EPROTO.into()),
    };
    let is_limited = Notice::of(found.reply.xdata()) != Notice::Unlimited;
    // A base outside all limits says nothing of the other files.
    if is_limited || span.index > 0 && matches!(found.reply, Reply::WriteReply(_)) {
        target.layer.has_limits.store(is_limited, Ordering::Relaxed);
    }
    let blocks = post.blocks.wrapping_sub(pre.blocks).cast_signed();
    target.file.memory.lock().piece_changed(span.index, found.piece, blocks, time_of(target.ctx));
    if span.index > 0 {
        target.show();
    }
    // GlusterFS's clients make an empty piece wherever they read a hole.
    done.has_new_piece |= span.index > 0 && pre.size == 0 && post.size > 0;
    Ok(bytes)
}
