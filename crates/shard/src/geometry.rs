//! Which pieces a range of a file lies in.

use std::num::NonZeroU64;
use std::ops::Range;

/// The part of a range that lies in one piece.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Span {
    /// The piece; 0 is the base.
    pub(crate) index: u64,
    /// Where the part begins in the piece.
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
    /// Where the part begins in the file.
    pub(crate) start: u64,
}

impl Span {
    /// Where the part ends in the file.
    pub(crate) const fn end(&self) -> u64 {
        self.start + self.bytes
    }
}

/// How a file is cut: the bytes of a full piece.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Geometry(pub(crate) NonZeroU64);

impl Geometry {
    /// The parts of a range, in order.
    pub(crate) fn spans(self, range: Range<u64>) -> impl Iterator<Item = Span> + Send + use<> {
        let first = move |start: u64| {
            let offset = start % self.0;
            let bytes = (self.0.get() - offset).min(range.end.saturating_sub(start));
            (bytes > 0).then_some(Span { index: start / self.0, offset, bytes, start })
        };
        std::iter::successors(first(range.start), move |span| first(span.end()))
    }

    /// The pieces other than the base that a range lies in.
    pub(crate) fn pieces(self, range: &Range<u64>) -> Range<u64> {
        if range.is_empty() { 1..1 } else { (range.start / self.0).max(1)..self.count(range.end) }
    }

    /// The part of a range that lies in one piece.
    pub(crate) fn span_in(self, index: u64, range: &Range<u64>) -> Option<Span> {
        self.spans(range.start.max(self.start_of(index))..range.end).next().filter(|span| span.index == index)
    }

    /// How many pieces a file of this size can have. The base exists even if the file is empty.
    pub(crate) fn count(self, size: u64) -> u64 {
        size.div_ceil(self.0.get()).max(1)
    }

    /// Where a piece begins in the file.
    pub(crate) const fn start_of(self, index: u64) -> u64 {
        index.saturating_mul(self.0.get())
    }

    /// The last piece of a file of this size, and the bytes that belong to it.
    pub(crate) fn last(self, size: u64) -> (u64, u64) {
        let index = self.count(size) - 1;
        (index, size - self.start_of(index))
    }
}

/// The range of `bytes` at `offset`; `None` if it ends beyond the largest size of a file.
pub(crate) fn range(offset: u64, bytes: u64) -> Option<Range<u64>> {
    offset.checked_add(bytes).filter(|end| i64::try_from(*end).is_ok()).map(|end| offset..end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEN: Geometry = Geometry(NonZeroU64::new(10).unwrap());

    #[test]
    fn a_full_last_piece_is_not_followed_by_an_empty_one() {
        assert_eq!([0, 1, 10, 11, 20].map(|size| TEN.last(size)), [(0, 0), (0, 1), (0, 10), (1, 1), (1, 10)]);
    }

    #[test]
    fn no_range_ends_beyond_the_largest_file() {
        let largest = i64::MAX.cast_unsigned();
        assert_eq!([range(largest, 0), range(largest, 1), range(2, u64::MAX)], [Some(largest..largest), None, None]);
    }

    proptest! {
        #[test]
        fn spans_hold_each_byte_of_the_range_once(start in 0_u64..50, end in 0_u64..50) {
            let bytes = |span: Span| (0..span.bytes).map(move |at| (span.start + at, span.index, span.offset + at));
            let found: Vec<_> = TEN.spans(start..end).flat_map(bytes).collect();
            let expected: Vec<_> = (start..end).map(|at| (at, at / 10, at % 10)).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
