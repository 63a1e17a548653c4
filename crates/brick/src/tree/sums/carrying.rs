//! Sums of the files in which [the past](crate::tree::past) keeps contents. Nobody reads a range of these while it changes.

use std::ops::Range;

use mortar_sys::Result;

use super::blocks::{ROW_BYTES, parts};
use super::checks::{ReadFrom, read, widened};
use super::{NewContents, SummedChange, SummedFile, Sums};

impl Sums {
    /// As [`Self::change`], for a file that is open for reading too.
    pub(crate) fn change_saved(
        &self,
        file: SummedFile<'_>,
        (range, new): (Range<u64>, NewContents<'_>),
        make: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let (length, read) = (range.end - range.start, &|part: &Range<u64>| read(file.fd, part, ReadFrom::Cache));
        self.change(&SummedChange { file, range, new, read }, || make().map(|()| length as usize)).map(drop)
    }

    /// Has `copy` copy a range to the same offsets of another file. The sums go along unchecked, so damage stays visible.
    pub(crate) fn carry(
        &self,
        (from, to): (SummedFile<'_>, SummedFile<'_>),
        range: &Range<u64>,
        copy: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        self.change_saved(to, (range.clone(), NewContents::Zeros), copy)?;
        if !self.is_on() {
            return Ok(());
        }
        let ((source, _), (key, size)) = (from.key()?, to.key()?);
        self.using(|ledger| {
            for (_, part) in parts(range.start..range.end.min(size), ROW_BYTES) {
                let read = || read(from.fd, &widened(&part), ReadFrom::Cache).ok();
                let carried = ledger.with(source, |entry, stored| entry.sums.of_part(part.clone(), read, stored))?;
                if carried.as_ref().is_some_and(|sums| sums.iter().all(|sum| *sum == 0)) {
                    continue;
                }
                ledger.with(key, |entry, stored| {
                    ledger.announce(key, entry, part.start)?;
                    match carried.filter(|_| entry.sums.reach.until >= part.end) {
                        Some(sums) => entry.sums.add_part(part.start, &sums, stored),
                        None => entry.sums.cut(part.start, stored),
                    }
                })?;
            }
            Ok(())
        });
        Ok(())
    }
}
