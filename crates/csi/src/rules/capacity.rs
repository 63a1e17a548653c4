//! Sizes: what a claim gets, whether a volume has room for it, and what a node reports.

use crate::error::{Error, Result};
use crate::spec::{CapacityRange, VolumeUsage};

/// The size of a claim that names none.
const DEFAULT_BYTES: u64 = 1 << 30;

/// A checked [`CapacityRange`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Bounds {
    least: u64,
    most: u64,
}

impl Bounds {
    pub(crate) fn of(range: Option<&CapacityRange>) -> Result<Self> {
        let wrong = |why| Error::Invalid { field: "capacity_range", why };
        let (least, most) = range.map_or((0, 0), |range| (range.required_bytes, range.limit_bytes));
        match (u64::try_from(least), u64::try_from(most)) {
            (Ok(least), Ok(0)) => Ok(Self { least, most: u64::MAX }),
            (Ok(least), Ok(most)) if least <= most => Ok(Self { least, most }),
            (Ok(_), Ok(_)) => Err(wrong("the limit is below the required size")),
            _ => Err(wrong("a size is negative")),
        }
    }

    pub(crate) fn admit(self, size: u64) -> bool {
        (self.least..=self.most).contains(&size)
    }

    pub(crate) fn first_size(self) -> u64 {
        if self.least > 0 { self.least } else { DEFAULT_BYTES.min(self.most) }
    }

    /// The size after an expansion. One that has been overtaken by a larger one changes nothing.
    pub(crate) fn expanded(self, size: u64) -> Result<u64> {
        if size > self.most { Err(Error::Shrinks { size, limit: self.most }) } else { Ok(size.max(self.least)) }
    }
}

/// A whole volume, as statvfs(3) shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Space {
    pub(crate) bytes: u64,
    pub(crate) bytes_free: u64,
    pub(crate) inodes: u64,
    pub(crate) inodes_free: u64,
}

/// What a volume can still give out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Budget {
    /// What all claims may add up to.
    most: u64,
    /// What no claim has, and is free on the disks too: folders may outgrow their claims, and other data lie beside them.
    pub(crate) available: u64,
}

impl Budget {
    pub(crate) fn new(space: Space, claim_percent: u32, claims: impl IntoIterator<Item = u64>) -> Self {
        let most = u64::try_from(u128::from(space.bytes) * u128::from(claim_percent) / 100).unwrap_or(u64::MAX);
        Self { most, available: claims.into_iter().fold(most, u64::saturating_sub).min(space.bytes_free) }
    }

    /// Whether a claim may grow from `before` bytes, 0 for a new one, to `size`.
    pub(crate) fn allow(self, before: u64, size: u64) -> Result<()> {
        let wanted = size.saturating_sub(before);
        if size > self.most {
            Err(Error::TooLarge { size, most: self.most })
        } else if wanted > self.available {
            Err(Error::NoRoom { wanted, available: self.available })
        } else {
            Ok(())
        }
    }
}

/// What a folder holds.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Contents {
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
}

/// What a node reports: the folder's own numbers once they are counted, and the whole volume's until then.
pub(crate) fn report(space: Space, claim: Option<u64>, contents: Option<Contents>) -> Vec<VolumeUsage> {
    let row = |unit, total, used, available| VolumeUsage {
        unit,
        total: signed(total),
        used: signed(used),
        available: signed(available),
    };
    let total = claim.filter(|_| contents.is_some()).unwrap_or(space.bytes);
    let used = contents.unwrap_or_else(|| Contents {
        bytes: space.bytes.saturating_sub(space.bytes_free),
        inodes: space.inodes.saturating_sub(space.inodes_free),
    });
    vec![
        row(VolumeUsage::BYTES, total, used.bytes, total.saturating_sub(used.bytes).min(space.bytes_free)),
        row(VolumeUsage::INODES, used.inodes.saturating_add(space.inodes_free), used.inodes, space.inodes_free),
    ]
}

/// A number as the messages hold it.
pub(crate) fn signed(number: u64) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPACE: Space = Space { bytes: 1000, bytes_free: 600, inodes: 50, inodes_free: 30 };

    fn bounds(required_bytes: i64, limit_bytes: i64) -> Result<Bounds> {
        Bounds::of(Some(&CapacityRange { required_bytes, limit_bytes }))
    }

    #[test]
    fn a_claim_gets_what_it_requires_or_a_default_within_its_limit() {
        let size = |least, most| bounds(least, most).ok().map(Bounds::first_size);
        assert_eq!([size(5, 9), size(5, 0), size(0, 9), size(0, 0)], [5, 5, 9, 1 << 30].map(Some));
        assert_eq!([size(9, 5), size(-1, 0), size(1, -1)], [None; 3]);
    }

    #[test]
    fn a_claim_never_shrinks() {
        assert_eq!(bounds(20, 0).unwrap().expanded(10).unwrap(), 20);
        assert_eq!(bounds(5, 0).unwrap().expanded(10).unwrap(), 10);
        assert!(matches!(bounds(5, 9).unwrap().expanded(10), Err(Error::Shrinks { size: 10, limit: 9 })));
    }

    #[test]
    fn what_is_available_is_both_unclaimed_and_free() {
        let available = |percent, claims: &[u64]| Budget::new(SPACE, percent, claims.iter().copied()).available;
        assert_eq!(available(100, &[100]), 600);
        assert_eq!(available(100, &[400, 500]), 100);
        assert_eq!(available(150, &[400, 700]), 400);
        assert_eq!(available(100, &[u64::MAX, u64::MAX]), 0);
    }

    #[test]
    fn only_the_growth_of_a_claim_needs_room() {
        let budget = Budget::new(SPACE, 100, [900]);
        assert!(budget.allow(900, 1000).is_ok());
        assert!(matches!(budget.allow(0, 101), Err(Error::NoRoom { wanted: 101, available: 100 })));
        assert!(matches!(budget.allow(900, 1001), Err(Error::TooLarge { size: 1001, most: 1000 })));
    }

    #[test]
    fn a_report_has_the_claim_as_its_total_once_the_folder_is_counted() {
        let rows = |claim, bytes: Option<u64>| -> Vec<_> {
            let rows = report(SPACE, claim, bytes.map(|bytes| Contents { bytes, inodes: 3 }));
            rows.iter().map(|row| (row.total, row.used, row.available)).collect()
        };
        assert_eq!(rows(Some(100), Some(40)), [(100, 40, 60), (33, 3, 30)]);
        assert_eq!(rows(Some(100), Some(140))[0], (100, 140, 0));
        assert_eq!(rows(Some(900), Some(40))[0], (900, 40, 600));
        assert_eq!(rows(None, Some(40))[0], (1000, 40, 600));
        assert_eq!(rows(Some(100), None), [(1000, 400, 600), (50, 20, 30)]);
    }
}
