//! Keeps a read from returning the zeros of a gap in a stale copy.
//!
//! A client believes for a while that a copy is good. If the copy misses another client's append meanwhile, the next
//! write or the heal extends it, and it has zeros in place of those bytes. Both come after the accusation, so a new
//! lookup shows it. Zeros are therefore believed only below the size that the last lookup has seen.

use mortar_types::fop::{Read, ReadReply, SeekWhat};
use mortar_types::{Errno, Outcome, Reply, Request};

/// Whether an answer tells of zeros that may be a gap. `known_size`: the size when the copy was last found good.
pub(crate) fn may_show_gap(request: &Request, outcome: &Outcome<Reply>, known_size: u64) -> bool {
    match (request, outcome) {
        (Request::Read(read), Ok(Reply::ReadReply(reply))) => has_new_zeros(read, reply, known_size),
        // cp(1) and tar(1) do not read what a seek for data has skipped.
        (Request::Seek(seek), Ok(Reply::SeekReply(found))) => {
            seek.what == SeekWhat::Data && found.offset > seek.offset.max(known_size)
        }
        (Request::Seek(seek), Err(failure)) => seek.what == SeekWhat::Data && failure.errno == Errno::ENXIO,
        _ => false,
    }
}

fn has_new_zeros(read: &Read, reply: &ReadReply, known_size: u64) -> bool {
    // A file that has shrunk may have been emptied and written again.
    let has_shrunk = reply.stat.is_regular() && reply.stat.size < known_size;
    let known_bytes = if has_shrunk { 0 } else { known_size.saturating_sub(read.offset) };
    let new_bytes = usize::try_from(known_bytes).ok().and_then(|known| reply.data.get(known..));
    new_bytes.is_some_and(|bytes| bytes.contains(&0))
}

#[cfg(test)]
mod tests {
    use mortar_types::fop::{Seek, SeekReply};
    use mortar_types::{Fd, Gfid};

    use super::*;

    #[test]
    fn a_seek_for_data_is_doubted_if_it_skips_bytes_beyond_the_known_size() {
        let doubts = |offset, found: Result<u64, Errno>| {
            let seek = Seek { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, offset, what: SeekWhat::Data, xdata: None };
            let outcome = found.map(|offset| SeekReply { offset, xdata: None }.into()).map_err(Into::into);
            may_show_gap(&seek.into(), &outcome, 4096)
        };
        assert!(doubts(0, Ok(8192)) && doubts(4096, Ok(8192)) && doubts(4096, Err(Errno::ENXIO)));
        assert!(!doubts(0, Ok(4096)) && !doubts(8192, Ok(8192)) && !doubts(0, Err(Errno::EIO)));
    }
}
