//! READ. Within the size of the file, what no piece holds reads as zeros.

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use mortar_types::fop::{Read, ReadReply};
use mortar_types::{Outcome, Reply};

use crate::geometry::Span;
use crate::layer::PIECES_AT_ONCE;
use crate::steps::base::Target;
use crate::steps::pieces::IfMissing;

pub(super) async fn read(target: Target<'_>, request: &Read) -> Outcome<Reply> {
    let wanted_end = request.offset.saturating_add(request.size.into());
    let base = match target.remembered_base() {
        // Without promises, only the bricks know whether another client has made the file longer.
        Some(base) if wanted_end <= base.size() || target.layer.child.abilities().promises => base,
        _ => target.fresh_base().await?,
    };
    let spans = target.file.geometry.spans(request.offset..wanted_end.min(base.size()));
    let parts = stream::iter(spans).map(|span| read_span(target, request, span)).buffered(PIECES_AT_ONCE);
    let data = join(parts.try_collect().await?);
    Ok(ReadReply { stat: target.whole(&base), data, eof: wanted_end >= base.size(), xdata: None }.into())
}

/// Returns the length of the span, and the bytes that its piece has there.
async fn read_span(target: Target<'_>, request: &Read, span: Span) -> Outcome<(usize, Bytes)> {
    // A span is no longer than the request.
    let (offset, size, flags) = (span.offset, span.bytes as u32, request.flags);
    let build = |gfid, fd| Read { gfid, fd, offset, size, flags, xdata: None }.into();
    let found = target.at_piece(span.index, IfMissing::Skip, build).await?;
    if span.index > 0 {
        target.show();
    }
    let mut data = match found {
        Some(found) => ReadReply::try_from(found.reply)?.data,
        None => Bytes::new(),
    };
    data.truncate(size as usize);
    Ok((size as usize, data))
}

/// Fills each part up to its length with zeros, and joins them.
fn join(parts: Vec<(usize, Bytes)>) -> Bytes {
    if let [(length, data)] = &parts[..]
        && data.len() == *length
    {
        return data.clone();
    }
    let mut joined = BytesMut::with_capacity(parts.iter().map(|(length, _)| length).sum());
    for (length, data) in parts {
        joined.extend_from_slice(&data);
        joined.resize(joined.len() + length - data.len(), 0);
    }
    joined.freeze()
}
