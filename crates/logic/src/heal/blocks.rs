//! How the content of a file is brought over: by comparing blocks, by copying them, or by leaving holes.

use std::ops::Range;

/// One locked step of a data heal, in bytes: the largest that every peer's transport carries in one message
/// (`data-self-heal-window-size` 8 times 128 KiB).
pub const BLOCK_BYTES: u64 = 1 << 20;

/// How to find out what differs (`cluster.data-self-heal-algorithm`).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Algorithm {
    /// Compare where both sides have something, copy where only the source has.
    #[default]
    Auto,
    /// Always read and write.
    Full,
    /// Always compare checksums first.
    Diff,
}

/// How one block is brought to one sink.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockStep {
    /// Compare checksums and copy when they differ.
    Compare,
    /// The sink has nothing here (it was extended by truncate): write, except for a sparse source's zeros, which
    /// the hole already is.
    Fill,
    /// Write whatever is there.
    Copy,
}

/// The blocks of a file of `size` bytes: offset and length.
pub fn blocks(size: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..size.div_ceil(BLOCK_BYTES)).map(move |at| {
        let offset = at * BLOCK_BYTES;
        (offset, BLOCK_BYTES.min(size - offset))
    })
}

/// The step for the block at `offset` on a sink that held `sink_size` bytes before it was cut or extended.
pub const fn step(algorithm: Algorithm, offset: u64, sink_size: u64) -> BlockStep {
    match algorithm {
        _ if offset >= sink_size => BlockStep::Fill,
        Algorithm::Full => BlockStep::Copy,
        Algorithm::Auto | Algorithm::Diff => BlockStep::Compare,
    }
}

/// Bytes of the blocks in which a file's use of its disk is counted.
const SECTOR_BYTES: u64 = 512;

/// Whether a file takes less space than its size, so that its copies may have holes too. Any other file is written in
/// full, because an application may have preallocated the space.
pub const fn is_sparse(size: u64, sectors: u64) -> bool {
    sectors.saturating_mul(SECTOR_BYTES) < size
}

/// The granularity of hole detection: a block of the usual file systems. With a larger one, the copy of a thin image
/// would take more space than its source.
pub const HOLE_BYTES: usize = 4 << 10;

/// The runs of zeros and of data in `data`, in order, each with whether it is zeros.
pub fn zeros_and_data(data: &[u8]) -> Vec<(Range<usize>, bool)> {
    static ZEROS: [u8; HOLE_BYTES] = [0; HOLE_BYTES];
    runs(data.chunks(HOLE_BYTES).map(|chunk| (chunk.len(), *chunk == ZEROS[..chunk.len()])))
}

/// Joins neighbours that have the same flag. Each item is a length with its flag.
pub fn runs(items: impl IntoIterator<Item = (usize, bool)>) -> Vec<(Range<usize>, bool)> {
    let mut runs: Vec<(Range<usize>, bool)> = Vec::new();
    for (len, flag) in items {
        let start = runs.last().map_or(0, |(run, _)| run.end);
        match runs.last_mut() {
            Some((run, last)) if *last == flag => run.end += len,
            _ => runs.push((start..start + len, flag)),
        }
    }
    runs
}

/// The parts of a block that differs are compared on their own, and have this many bytes.
pub const PART_BYTES: usize = 64 << 10;

/// Whether comparing the parts of a block is worth its checksums. It is not where a file was written anew.
#[derive(Default, Debug)]
pub struct Refinement {
    /// So many more blocks that differ are copied whole.
    skipped: u32,
}

impl Refinement {
    /// The blocks that are copied whole after one in which most parts differed.
    const SKIPPED: u32 = 7;

    /// To be asked once for each block that differs.
    pub const fn is_due(&mut self) -> bool {
        let is_due = self.skipped == 0;
        self.skipped = self.skipped.saturating_sub(1);
        is_due
    }

    /// Notes that `unequal` of a block's `all` parts have differed.
    pub const fn note(&mut self, unequal: usize, all: usize) {
        self.skipped = if 4 * unequal > 3 * all { Self::SKIPPED } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_block_is_short() {
        let all: Vec<_> = blocks(2 * BLOCK_BYTES + 7).collect();
        assert_eq!(all, [(0, BLOCK_BYTES), (BLOCK_BYTES, BLOCK_BYTES), (2 * BLOCK_BYTES, 7)]);
        assert_eq!(blocks(0).count(), 0);
    }

    #[test]
    fn runs_of_zeros_are_not_written() {
        let mut data = vec![0; 5 * HOLE_BYTES + 3];
        assert_eq!(zeros_and_data(&data), [(0..data.len(), true)]);
        data[HOLE_BYTES] = 1;
        data[2 * HOLE_BYTES + 9] = 1;
        data[5 * HOLE_BYTES] = 1;
        let [one, three, five] = [1, 3, 5].map(|count| count * HOLE_BYTES);
        let expected = [(0..one, true), (one..three, false), (three..five, true), (five..five + 3, false)];
        assert_eq!(zeros_and_data(&data), expected);
    }

    #[test]
    fn parts_are_compared_seldom_while_most_of_them_differ() {
        let mut refinement = Refinement::default();
        assert!(refinement.is_due());
        refinement.note(3, 16);
        assert!(refinement.is_due());
        refinement.note(16, 16);
        assert_eq!((0..8).position(|_| refinement.is_due()), Some(7));
    }

    #[test]
    fn room_that_is_reserved_is_no_hole() {
        assert!(is_sparse(1 << 20, 8));
        assert!(!is_sparse(1 << 20, 2048) && !is_sparse(100, 8) && !is_sparse(0, 0));
    }

    #[test]
    fn what_the_sink_never_had_is_filled_and_the_rest_compared() {
        assert_eq!(step(Algorithm::Auto, 0, 1), BlockStep::Compare);
        assert_eq!(step(Algorithm::Auto, BLOCK_BYTES, BLOCK_BYTES), BlockStep::Fill);
        assert_eq!(step(Algorithm::Full, 0, 1), BlockStep::Copy);
        assert_eq!(step(Algorithm::Full, 0, 0), BlockStep::Fill);
    }
}
