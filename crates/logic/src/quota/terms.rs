//! The limits of a volume, as its bricks get them.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use mortar_api::quota::{LimitId, Subject, Unit};

/// The two values of a limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    pub hard: u64,
    /// Use beyond this is reported.
    pub soft: u64,
}

/// What a brick enforces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuotaTerms {
    /// The replica sets of the volume.
    pub sets: usize,
    pub is_arbiter: bool,
    /// `features.quota-deem-statfs`: `df` shows the limit.
    pub deems_statfs: bool,
    pub limits: BTreeMap<LimitId, Bounds>,
}

impl QuotaTerms {
    /// The option of the layer `features/quota` for [`Self::sets`]. A brick counts if it is there.
    pub const SETS: &str = "replica-sets";
    /// The option for [`Self::limits`]: `SUBJECT:UNIT:HARD:SOFT`, separated by commas.
    pub const LIMITS: &str = "limits";

    pub fn print_limits(limits: impl Iterator<Item = (LimitId, Bounds)>) -> String {
        let lines = limits.map(|(id, Bounds { hard, soft })| print_line(id, [hard, soft]));
        lines.collect::<Vec<_>>().join(",")
    }

    pub fn parse_limits(text: &str) -> Option<BTreeMap<LimitId, Bounds>> {
        text.split(',').map(|line| parse_line(line).map(|(id, [hard, soft])| (id, Bounds { hard, soft }))).collect()
    }
}

/// A limit with some numbers, separated by colons.
pub(super) fn print_line<const N: usize>(id: LimitId, numbers: [u64; N]) -> String {
    let unit = match id.unit {
        Unit::Bytes => "bytes",
        Unit::Objects => "objects",
    };
    numbers.iter().fold(format!("{}:{unit}", id.subject), |mut line, number| {
        let _ = write!(line, ":{number}");
        line
    })
}

pub(super) fn parse_line<const N: usize>(line: &str) -> Option<(LimitId, [u64; N])> {
    let mut words = line.split(':');
    let first = words.next()?;
    let subject = match first.split_once('=') {
        None => Subject::Folder(first.parse().ok()?),
        Some(("uid", uid)) => Subject::User(uid.parse().ok()?),
        Some(("gid", gid)) => Subject::Group(gid.parse().ok()?),
        Some(_) => return None,
    };
    let unit = match words.next()? {
        "bytes" => Unit::Bytes,
        "objects" => Unit::Objects,
        _ => return None,
    };
    let numbers: Vec<u64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
    Some((LimitId { subject, unit }, numbers.try_into().ok()?))
}
