//! Compares the contents of two files by the hashes of their pages, so that only one side needs the bytes of both.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// The most bytes that are compared in one question.
pub(super) const CHUNK_BYTES: u64 = 1 << 20;
const PAGE_BYTES: usize = 4096;

/// For each page of a chunk its hash, or `None` if it has only zeros. So have all pages after the last.
pub(super) type PageHashes = Vec<Option<[u8; 16]>>;

/// Pages that differ.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Patch {
    Data { offset: u64, bytes: Vec<u8> },
    Hole { offset: u64, length: u64 },
}

impl Patch {
    /// `None` if it ends beyond the largest offset.
    pub(super) fn range(&self) -> Option<Range<u64>> {
        let (offset, length) = match self {
            Self::Data { offset, bytes } => (*offset, bytes.len() as u64),
            Self::Hole { offset, length } => (*offset, *length),
        };
        Some(offset..offset.checked_add(length)?)
    }
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(PAGE_BYTES).all(|page| *page == [0; PAGE_BYTES][..page.len()])
}

fn hash(page: &[u8]) -> Option<[u8; 16]> {
    (!is_zero(page)).then(|| *blake3::hash(page).as_bytes().first_chunk().expect("it has 32 bytes"))
}

pub(super) fn hashes(bytes: &[u8]) -> PageHashes {
    let mut hashes: PageHashes = bytes.chunks(PAGE_BYTES).map(hash).collect();
    while hashes.pop_if(|last| last.is_none()).is_some() {}
    hashes
}

/// What turns the bytes at `start` that have the hashes `known` into `wanted`.
pub(super) fn between(start: u64, known: &PageHashes, wanted: &[u8]) -> Vec<Patch> {
    let mut patches: Vec<Patch> = Vec::new();
    for (index, page) in wanted.chunks(PAGE_BYTES).enumerate() {
        let (offset, is_hole) = (start + (index * PAGE_BYTES) as u64, is_zero(page));
        if known.get(index).copied().flatten().map_or(is_hole, |known| Some(known) == hash(page)) {
            continue;
        }
        match (patches.last_mut().filter(|last| last.range().is_some_and(|it| it.end == offset)), is_hole) {
            (Some(Patch::Data { bytes, .. }), false) => bytes.extend_from_slice(page),
            (Some(Patch::Hole { length, .. }), true) => *length += page.len() as u64,
            (_, false) => patches.push(Patch::Data { offset, bytes: page.to_vec() }),
            (_, true) => patches.push(Patch::Hole { offset, length: page.len() as u64 }),
        }
    }
    patches
}

/// Cuts ranges of a file into sorted chunks that begin with a page and do not overlap.
pub(super) struct FileChunks {
    /// The last one comes first.
    ranges: Vec<Range<u64>>,
    next: u64,
}

impl FileChunks {
    pub(super) fn of(ranges: Vec<Range<u64>>, size: u64) -> Self {
        let page = PAGE_BYTES as u64;
        let whole_pages = |it: Range<u64>| {
            it.start - it.start % page..it.end.checked_next_multiple_of(page).map_or(size, |end| end.min(size))
        };
        let mut ranges: Vec<_> = ranges.into_iter().filter(|it| it.start < it.end.min(size)).map(whole_pages).collect();
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|later, first| {
            let touch = later.start <= first.end;
            first.end = if touch { first.end.max(later.end) } else { first.end };
            touch
        });
        ranges.reverse();
        Self { ranges, next: 0 }
    }

    pub(super) fn skip_to(&mut self, offset: u64) {
        self.next = self.next.max(offset - offset % PAGE_BYTES as u64);
    }

    pub(super) fn bytes_left(&self) -> u64 {
        self.ranges.iter().map(|range| range.end.saturating_sub(range.start.max(self.next))).sum()
    }
}

impl Iterator for FileChunks {
    type Item = Range<u64>;

    fn next(&mut self) -> Option<Range<u64>> {
        while self.ranges.pop_if(|first| first.end <= self.next).is_some() {}
        let range = self.ranges.last()?;
        let start = range.start.max(self.next);
        self.next = range.end.min(start.saturating_add(CHUNK_BYTES));
        Some(start..self.next)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Pages of a few kinds, so that some are equal and some are zero, and a last one that is cut short.
    fn contents() -> impl Strategy<Value = Vec<u8>> {
        (proptest::collection::vec(0..3_u8, 0..9), 0..PAGE_BYTES).prop_map(|(pages, cut)| {
            let mut bytes: Vec<u8> = pages.into_iter().flat_map(|kind| [kind; PAGE_BYTES]).collect();
            bytes.truncate(bytes.len().saturating_sub(cut));
            bytes
        })
    }

    proptest! {
        #[test]
        fn patches_make_the_contents_equal_and_hold_no_equal_page(mut had in contents(), wanted in contents()) {
            had.truncate(wanted.len());
            let patches = between(0, &hashes(&had), &wanted);
            had.resize(wanted.len(), 0);
            for patch in patches {
                let Range { start, end } = patch.range().unwrap();
                let old = &mut had[start as usize..end as usize];
                let new = if let Patch::Data { bytes, .. } = patch { bytes } else { vec![0; old.len()] };
                prop_assert!(old.chunks(PAGE_BYTES).zip(new.chunks(PAGE_BYTES)).all(|(old, new)| old != new));
                old.copy_from_slice(&new);
            }
            prop_assert_eq!(had, wanted);
        }

        #[test]
        fn chunks_cover_the_ranges_once(
            ranges in proptest::collection::vec((0..5_000_000_u64, 0..3_000_000_u64), 0..6),
            size in 0..6_000_000_u64,
        ) {
            let ranges: Vec<_> = ranges.into_iter().map(|(start, length)| start..start + length).collect();
            let left = FileChunks::of(ranges.clone(), size).bytes_left();
            let chunks: Vec<_> = FileChunks::of(ranges.clone(), size).collect();
            prop_assert!(chunks.windows(2).all(|pair| pair[0].end <= pair[1].start));
            prop_assert!(chunks.iter().all(|it| it.end <= size && (1..=CHUNK_BYTES).contains(&(it.end - it.start))));
            prop_assert_eq!(chunks.iter().map(|it| it.end - it.start).sum::<u64>(), left);
            for range in ranges {
                let end = range.end.min(size);
                let shared = chunks.iter().map(|it| it.end.min(end).saturating_sub(it.start.max(range.start)));
                prop_assert_eq!(shared.sum::<u64>(), end.saturating_sub(range.start));
            }
        }
    }
}
