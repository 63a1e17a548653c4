//! The sums of one file's blocks, and how a change moves them. No I/O: stored rows and old bytes are handed in.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use mortar_sys::Result;
use rangemap::RangeSet;

/// Each block of this size has a sum.
pub(crate) const BLOCK_BYTES: u64 = 4096;
/// The sums of so many bytes are stored together, as a row.
pub(crate) const ROW_BYTES: u64 = 1 << 20;
const ROW_BLOCKS: u64 = ROW_BYTES / BLOCK_BYTES;

/// Sums beyond its end are 0.
pub(super) type Row = Vec<u32>;

/// The sum of a block that has `bytes` at `at`, and zeros elsewhere: a CRC-32 without its two inversions.
///
/// So a hole has the sum 0, and the sum of a block is the XOR of those of its parts.
fn sum(at: u64, bytes: &[u8]) -> u32 {
    static ZEROS: [u8; BLOCK_BYTES as usize] = [0; BLOCK_BYTES as usize];
    if bytes.is_empty() {
        return 0;
    }
    let mut crc = crc32fast::Hasher::new_with_initial(!0);
    crc.update(bytes);
    crc.update(&ZEROS[at as usize + bytes.len()..]);
    !crc.finalize()
}

/// Cuts a range at the multiples of `unit`. Gives each part with the number of its unit.
pub(crate) fn parts(range: Range<u64>, unit: u64) -> impl Iterator<Item = (u64, Range<u64>)> {
    let numbers = if range.is_empty() { 0..0 } else { range.start / unit..range.end.div_ceil(unit) };
    numbers.map(move |number| (number, range.start.max(number * unit)..range.end.min((number + 1) * unit)))
}

/// What `bytes`, which begin at `offset` of their file, have of a range.
pub(crate) fn within<'a>(bytes: &'a [u8], offset: u64, range: &Range<u64>) -> &'a [u8] {
    let place = |at: u64| (at - offset).min(bytes.len() as u64) as usize;
    &bytes[place(range.start)..place(range.end)]
}

/// How far a file has sums.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Reach {
    /// The sums cover the bytes before this offset, and no others.
    pub(super) until: u64,
    /// The file ends there. After a crash that is unknown, because it may have grown.
    pub(super) is_end: bool,
}

impl Reach {
    pub(super) const fn contradicts(self, size: u64) -> bool {
        size < self.until || self.is_end && size > self.until
    }
}

/// Rows that differ from those below.
#[derive(Default)]
pub(super) struct RowChanges {
    pub(super) rows: BTreeMap<u64, Row>,
    /// The numbers of rows that are empty, unless they are in `rows`.
    pub(super) emptied: RangeSet<u64>,
}

/// The rows in the ledger.
pub(super) type StoredRows<'a> = &'a dyn Fn(u64) -> Result<Row>;

/// The sums of the bytes that a change leaves in its first and last block, by the block's number.
pub(super) type KeptParts = Vec<(u64, u32)>;

/// A file's sums: what the ledger has, and two layers of changes above that.
#[derive(Default)]
pub(super) struct FileSums {
    pub(super) reach: Reach,
    /// No stored or sealed sum covers a byte from here on.
    pub(super) stored_until: u64,
    /// The ledger has, or is about to have, a reach of the file.
    is_recorded: bool,
    /// `None`: nothing has changed since the last seal.
    open: Option<RowChanges>,
    /// What goes to the ledger when the contents are on the disk.
    sealed: Option<Arc<(Reach, RowChanges)>>,
}

impl FileSums {
    pub(super) fn stored(reach: Reach) -> Self {
        Self { reach, stored_until: reach.until, is_recorded: reach != Reach::default(), ..Self::default() }
    }

    pub(super) const fn is_stored(&self) -> bool {
        self.open.is_none() && self.sealed.is_none()
    }

    pub(super) const fn has_wrong_size(&self, size: u64) -> bool {
        self.reach.contradicts(size)
    }

    fn row(&self, number: u64, stored: StoredRows<'_>) -> Result<Cow<'_, [u32]>> {
        for layer in self.open.iter().chain(self.sealed.iter().map(|sealed| &sealed.1)) {
            match layer.rows.get(&number) {
                Some(row) => return Ok(row.into()),
                None if layer.emptied.contains(&number) => return Ok(Cow::default()),
                None => {}
            }
        }
        if number * ROW_BYTES < self.stored_until { stored(number).map(Cow::Owned) } else { Ok(Cow::default()) }
    }

    /// The sums of some blocks of one row.
    fn slots(&mut self, blocks: Range<u64>, stored: StoredRows<'_>) -> Result<&mut [u32]> {
        let (number, start) = (blocks.start / ROW_BLOCKS, (blocks.start % ROW_BLOCKS) as usize);
        let is_open = self.open.as_ref().is_some_and(|open| open.rows.contains_key(&number));
        let below = if is_open { Row::new() } else { self.row(number, stored)?.into_owned() };
        let row = self.open.get_or_insert_default().rows.entry(number).or_insert(below);
        let end = start + (blocks.end - blocks.start) as usize;
        row.resize(row.len().max(end), 0);
        Ok(&mut row[start..end])
    }

    /// The summed parts of the blocks that do not fit. `range` begins and ends at blocks, and `bytes` are its first
    /// ones; zeros follow.
    pub(super) fn unfit(&self, range: Range<u64>, bytes: &[u8], stored: StoredRows<'_>) -> Result<Vec<Range<u64>>> {
        debug_assert!(range.start.is_multiple_of(BLOCK_BYTES), "only whole blocks have sums");
        let mut unfit = Vec::new();
        for (number, part) in parts(range.start..range.end.min(self.reach.until), ROW_BYTES) {
            let row = self.row(number, stored)?;
            let differs = |(block, part): &(u64, Range<u64>)| {
                sum(0, within(bytes, range.start, part)) != *row.get((block % ROW_BLOCKS) as usize).unwrap_or(&0)
            };
            unfit.extend(parts(part, BLOCK_BYTES).filter(differs).map(|(_, part)| part));
        }
        Ok(unfit)
    }

    /// The parts of a range whose old bytes a change needs: those that share a block with bytes that stay.
    pub(super) fn edges(&self, range: &Range<u64>) -> Vec<Range<u64>> {
        let Range { start, end } = range.start..range.end.min(self.reach.until);
        let last = start.max(end.saturating_sub(1) / BLOCK_BYTES * BLOCK_BYTES);
        let mut edges: Vec<_> = parts(start..end, BLOCK_BYTES).take(1).chain(parts(last..end, BLOCK_BYTES)).collect();
        edges.dedup();
        edges.retain(|(block, part)| *part != (block * BLOCK_BYTES..self.reach.until.min((block + 1) * BLOCK_BYTES)));
        edges.into_iter().map(|(_, part)| part).collect()
    }

    /// Subtracts the old bytes of an edge from their block's sum. Damage in the rest of the block still shows afterwards.
    pub(super) fn kept(&self, offset: u64, old: &[u8], stored: StoredRows<'_>) -> Result<(u64, u32)> {
        let (block, row) = (offset / BLOCK_BYTES, self.row(offset / ROW_BYTES, stored)?);
        Ok((block, row.get((block % ROW_BLOCKS) as usize).unwrap_or(&0) ^ sum(offset % BLOCK_BYTES, old)))
    }

    /// Takes a change that has made `range` zeros, and moved the file's size from `old_size` to `size`. Returns the
    /// part of the range whose new bytes the caller must [`Self::add`].
    pub(super) fn clear(
        &mut self,
        (range, kept): (Range<u64>, KeptParts),
        (old_size, size): (u64, u64),
        stored: StoredRows<'_>,
    ) -> Result<Range<u64>> {
        let until = self.reach.until;
        self.zero(range.start..range.end.min(until), stored)?;
        for (block, kept) in kept {
            self.slots(block..block + 1, stored)?[0] = kept;
        }
        let reached = match () {
            () if until == old_size => size,
            () if range.start <= until => until.max(range.end).min(size),
            () => until,
        };
        self.extend(reached, size);
        Ok(range.start..range.end.min(reached))
    }

    /// Sets the sums of all blocks that the range touches to 0.
    pub(super) fn zero(&mut self, range: Range<u64>, stored: StoredRows<'_>) -> Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        let blocks = range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES);
        let is_last = blocks.end * BLOCK_BYTES >= self.reach.until;
        let end = if is_last { blocks.end.div_ceil(ROW_BLOCKS) } else { blocks.end / ROW_BLOCKS };
        let rows = blocks.start.div_ceil(ROW_BLOCKS)..end;
        let head = blocks.start..blocks.end.min(rows.start * ROW_BLOCKS);
        for part in [head.clone(), head.end.max(rows.end * ROW_BLOCKS)..blocks.end] {
            if !part.is_empty() {
                self.slots(part, stored)?.fill(0);
            }
        }
        if !rows.is_empty() {
            let open = self.open.get_or_insert_default();
            while let Some(number) = open.rows.range(rows.clone()).next().map(|(number, _)| *number) {
                open.rows.remove(&number);
            }
            open.emptied.insert(rows);
        }
        Ok(())
    }

    /// Takes bytes where the sums have counted zeros.
    pub(super) fn add(&mut self, offset: u64, bytes: &[u8], stored: StoredRows<'_>) -> Result<()> {
        for (_, part) in parts(offset..offset + bytes.len() as u64, ROW_BYTES) {
            let slots = self.slots(part.start / BLOCK_BYTES..part.end.div_ceil(BLOCK_BYTES), stored)?;
            for (slot, (_, part)) in slots.iter_mut().zip(parts(part, BLOCK_BYTES)) {
                *slot ^= sum(part.start % BLOCK_BYTES, within(bytes, offset, &part));
            }
        }
        Ok(())
    }

    /// The sums that a part of one row would have in a file of zeros. Damage in its blocks shows in them. `read` gives these
    /// blocks, and is called only where the part ends within one, or has no sums.
    pub(super) fn of_part(
        &self,
        part: Range<u64>,
        read: impl Fn() -> Option<Vec<u8>>,
        stored: StoredRows<'_>,
    ) -> Result<Option<Row>> {
        let (row, start) = (self.row(part.start / ROW_BYTES, stored)?, part.start - part.start % BLOCK_BYTES);
        let bytes = LazyCell::new(read);
        let of_block = |(block, part): (u64, Range<u64>)| {
            let known = *row.get((block % ROW_BLOCKS) as usize).unwrap_or(&0);
            let covered = block * BLOCK_BYTES..self.reach.until.clamp(block * BLOCK_BYTES, (block + 1) * BLOCK_BYTES);
            if part == covered {
                return Some(known);
            }
            let of = |range: &Range<u64>| Some(sum(range.start % BLOCK_BYTES, within(bytes.as_ref()?, start, range)));
            Some(known ^ of(&covered)? ^ of(&part)?)
        };
        Ok(parts(part, BLOCK_BYTES).map(of_block).collect())
    }

    /// As [`Self::add`], with the result of [`Self::of_part`].
    pub(super) fn add_part(&mut self, offset: u64, sums: &[u32], stored: StoredRows<'_>) -> Result<()> {
        let first = offset / BLOCK_BYTES;
        let blocks = first..(first + sums.len() as u64).min(self.reach.until.div_ceil(BLOCK_BYTES));
        if !blocks.is_empty() {
            self.slots(blocks, stored)?.iter_mut().zip(sums).for_each(|(slot, sum)| *slot ^= sum);
        }
        Ok(())
    }

    /// Has the sums end at `until`, in a file of this size. What they did not cover counts as zeros.
    pub(super) fn extend(&mut self, until: u64, size: u64) {
        self.reach = Reach { until, is_end: until == size };
        self.open.get_or_insert_default();
    }

    /// Gives up the sums from the block at `offset` on.
    pub(super) fn cut(&mut self, offset: u64, stored: StoredRows<'_>) -> Result<()> {
        let Reach { until, .. } = self.reach;
        let kept = if offset < until { offset - offset % BLOCK_BYTES } else { until };
        self.zero(kept..until, stored)?;
        self.extend(kept, u64::MAX);
        if kept == 0 && !self.is_recorded {
            self.open = None;
        }
        Ok(())
    }

    /// What is to be stored next. An earlier seal stays until it is stored.
    pub(super) fn seal(&mut self) -> Option<Arc<(Reach, RowChanges)>> {
        if self.sealed.is_none() {
            self.sealed = Some(Arc::new((self.reach, self.open.take()?)));
            (self.stored_until, self.is_recorded) = (self.stored_until.max(self.reach.until), true);
        }
        self.sealed.clone()
    }

    /// The ledger has what was sealed.
    pub(super) fn unseal(&mut self) {
        self.stored_until = self.sealed.take().map_or(self.stored_until, |sealed| sealed.0.until);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Write(u64, u64, u8),
        Zero(u64, u64),
        Resize(u64),
        Cut(u64),
        Seal,
        Store,
    }

    /// Near the ends of blocks and rows.
    fn offset() -> impl Strategy<Value = u64> {
        let near = |far: u64| prop_oneof![Just(0), Just(1), Just(far - 1), 0..far];
        (0..3_u64, near(ROW_BLOCKS), near(BLOCK_BYTES)).prop_map(|(row, block, at)| row * ROW_BYTES + block * 4096 + at)
    }

    fn step() -> impl Strategy<Value = Step> {
        let length = || prop_oneof![1..9000_u64, offset()];
        prop_oneof![
            4 => (offset(), length(), any::<u8>()).prop_map(|(at, length, seed)| Step::Write(at, length, seed)),
            2 => (offset(), length()).prop_map(|(at, length)| Step::Zero(at, length)),
            2 => offset().prop_map(Step::Resize),
            1 => offset().prop_map(Step::Cut),
            2 => Just(Step::Seal),
            2 => Just(Step::Store),
        ]
    }

    fn change(sums: &mut FileSums, file: &mut Vec<u8>, range: Range<u64>, new: (&[u8], u64), stored: StoredRows<'_>) {
        let kept = |edge: Range<u64>| sums.kept(edge.start, within(file, 0, &edge), stored).unwrap();
        let (kept, old_size, (bytes, size)) = (sums.edges(&range).into_iter().map(kept).collect(), file.len(), new);
        file.resize(size as usize, 0);
        file[range.start.min(size) as usize..range.end.min(size) as usize].fill(0);
        file[range.start.min(size) as usize..][..bytes.len()].copy_from_slice(bytes);
        let added = sums.clear((range.clone(), kept), (old_size as u64, size), stored).unwrap();
        if !added.is_empty() {
            sums.add(added.start, within(bytes, range.start, &added), stored).unwrap();
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn sums_follow_every_change(steps in prop::collection::vec(step(), 1..14)) {
            let (ledger, mut sums, mut file) = (RefCell::new(BTreeMap::new()), FileSums::default(), Vec::new());
            let stored = |number| Ok(ledger.borrow().get(&number).cloned().unwrap_or_default());
            let mut is_cut = false;
            for step in steps {
                let size = file.len() as u64;
                match step {
                    Step::Write(at, length, seed) => {
                        let bytes: Vec<u8> = (0..length).map(|it| (it % 251) as u8 ^ seed).collect();
                        change(&mut sums, &mut file, at..at + length, (&bytes, size.max(at + length)), &stored);
                    }
                    Step::Zero(at, length) => change(&mut sums, &mut file, at..at + length, (&[], size), &stored),
                    Step::Resize(to) => change(&mut sums, &mut file, to..u64::MAX, (&[], to), &stored),
                    Step::Cut(at) => is_cut = sums.cut(at, &stored).is_ok(),
                    Step::Seal => drop(sums.seal()),
                    Step::Store => {
                        if let Some(sealed) = sums.seal() {
                            ledger.borrow_mut().retain(|number, _| !sealed.1.emptied.contains(number));
                            ledger.borrow_mut().extend(sealed.1.rows.clone());
                        }
                        sums.unseal();
                    }
                }
                prop_assert!(is_cut || sums.reach.until == file.len() as u64);
                prop_assert!(!sums.has_wrong_size(file.len() as u64));
                prop_assert_eq!(sums.unfit(0..u64::MAX, &file, &stored).unwrap(), []);
            }
        }
    }

    #[test]
    fn a_copied_part_keeps_the_sums_of_the_right_bytes() {
        let (mut sums, mut file, stored) = (FileSums::default(), Vec::new(), &|_| Ok(Row::new()));
        change(&mut sums, &mut file, 0..14_000, (&[7; 14_000], 14_000), stored);
        sums.cut(13_000, stored).unwrap();
        for part in [0..14_000, 4096..9000, 100..8192] {
            let (mut copy, mut copied) = (FileSums::default(), vec![0; part.start as usize]);
            copied.resize(part.end as usize, 7);
            file[5000] ^= 1;
            let read = || Some(file[(part.start / BLOCK_BYTES * BLOCK_BYTES) as usize..].to_vec());
            let carried = sums.of_part(part.clone(), read, stored).unwrap().unwrap();
            file[5000] ^= 1;
            copy.extend(part.end, part.end);
            copy.add_part(part.start, &carried, stored).unwrap();
            assert_eq!(copy.unfit(0..16_384, &copied, stored).unwrap(), []);
        }
    }

    #[test]
    fn a_write_beside_damage_leaves_the_sum_of_the_right_bytes() {
        let (mut sums, mut file, stored) = (FileSums::default(), Vec::new(), &|_| Ok(Row::new()));
        change(&mut sums, &mut file, 0..5000, (&[7; 5000], 5000), stored);
        file[4500] ^= 1;
        change(&mut sums, &mut file, 4000..4200, (&[9; 200], 5000), stored);
        change(&mut sums, &mut file, 5000..5100, (&[8; 100], 5100), stored);
        assert_eq!(sums.unfit(0..8192, &file, stored).unwrap(), [Range { start: 4096, end: 5100 }]);
        file[4500] ^= 1;
        assert_eq!(sums.unfit(0..8192, &file, stored).unwrap(), []);
    }
}
