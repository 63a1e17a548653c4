//! Keeps a read from returning the zeros of a gap in a stale copy.
//!
//! A client believes for a while that a copy is good. If the copy misses another client's write meanwhile, the next
//! write or the heal extends it, and it has zeros in place of those bytes. Both come after the accusation, so a new
//! lookup shows it. The file may have been emptied first, so the gap can be anywhere. Zeros are therefore believed only
//! while no other client has changed the file since the last lookup, or since this client took the file's lock, which
//! shows the accusations too.

use std::ops::RangeInclusive;

use mortar_types::fop::{Read, ReadReply, SeekWhat};
use mortar_types::{Errno, Iatt, Outcome, Reply, Request, Timespec};

/// How the good copies of a file looked at the last lookup, or after this client's own changes since.
#[derive(Clone, Debug)]
pub(crate) struct SeenContents {
    size: u64,
    /// The copies may have stamped a write by their own clocks.
    mtimes: RangeInclusive<Timespec>,
}

impl SeenContents {
    pub(crate) fn of<'a>(good: impl IntoIterator<Item = &'a Iatt>) -> Self {
        let mut good = good.into_iter();
        let (size, mtime) = good.next().map(|first| (first.size, first.mtime)).unwrap_or_default();
        let mut seen = Self { size, mtimes: mtime..=mtime };
        for stat in good {
            seen.size = seen.size.min(stat.size);
            seen.admit(stat.mtime);
        }
        seen
    }

    /// Notes a change by this client. It counts only if no other client has changed the size before.
    pub(crate) fn note_own_change(&mut self, pre: &Iatt, post: &Iatt) {
        if self.size == pre.size {
            self.size = post.size;
            self.admit(post.mtime);
        }
    }

    fn admit(&mut self, mtime: Timespec) {
        self.mtimes = mtime.min(*self.mtimes.start())..=mtime.max(*self.mtimes.end());
    }

    /// Whether an answer tells of zeros that may be a gap. `is_writer`: this client has had the file's lock
    /// throughout the read, so a later time is that of an own write which is under way.
    pub(crate) fn may_show_gap(&self, request: &Request, outcome: &Outcome<Reply>, is_writer: bool) -> bool {
        match (request, outcome) {
            (Request::Read(read), Ok(Reply::ReadReply(reply))) => self.has_new_zeros(read, reply, is_writer),
            // cp(1) and tar(1) do not read what a seek for data has skipped. Its reply has no attributes.
            (Request::Seek(seek), Ok(Reply::SeekReply(found))) => {
                seek.what == SeekWhat::Data && found.offset > seek.offset
            }
            (Request::Seek(seek), Err(failure)) => seek.what == SeekWhat::Data && failure.errno == Errno::ENXIO,
            _ => false,
        }
    }

    fn has_new_zeros(&self, read: &Read, ReadReply { stat, data, .. }: &ReadReply, is_writer: bool) -> bool {
        let has_other_time = !is_writer && !self.mtimes.contains(&stat.mtime);
        let has_changed = stat.is_regular() && (stat.size != self.size || has_other_time);
        let seen_bytes = if has_changed { 0 } else { self.size.saturating_sub(read.offset) };
        let new_bytes = usize::try_from(seen_bytes).ok().and_then(|seen| data.get(seen..));
        new_bytes.is_some_and(|bytes| bytes.contains(&0))
    }
}

#[cfg(test)]
mod tests {
    use mortar_types::fop::{Seek, SeekReply};
    use mortar_types::{Fd, Gfid};

    use super::*;

    #[test]
    fn a_seek_for_data_is_doubted_if_it_skips_bytes() {
        let doubts = |offset, found: Result<u64, Errno>| {
            let seek = Seek { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, offset, what: SeekWhat::Data, xdata: None };
            let outcome = found.map(|offset| SeekReply { offset, xdata: None }.into()).map_err(Into::into);
            SeenContents::of([&Iatt { size: 4096, ..Iatt::default() }]).may_show_gap(&seek.into(), &outcome, false)
        };
        assert!(doubts(0, Ok(4096)) && doubts(4096, Ok(8192)) && doubts(4096, Err(Errno::ENXIO)));
        assert!(!doubts(8192, Ok(8192)) && !doubts(0, Err(Errno::EIO)));
    }
}
