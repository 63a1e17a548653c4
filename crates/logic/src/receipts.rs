//! Tells a change from an equal one.
//!
//! A mount that gets no reply looks for the effect of its change before it sends it again. But any host may have
//! appended an equal line, or removed the same name. So such changes carry a receipt, and bricks keep the latest ones.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use mortar_types::{Gfid, Request};
use xxhash_rust::xxh64::Xxh64;

/// Receipts that a brick keeps, 40 bytes each.
const KEPT_MAX: usize = 65_536;
/// Appends count as equal if they begin with so many equal bytes.
const COMPARED_BYTES: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Receipt {
    mount: u64,
    number: u64,
    /// The same for changes with the same effect.
    effect: u64,
}

impl Receipt {
    /// `subject`: the inode that a change of names is about.
    pub fn new(mount: u64, number: u64, request: &Request, subject: Option<Gfid>) -> Self {
        let (mut hash, (made, removed)) = (Xxh64::new(0), request.made_and_removed());
        if let Request::Write(write) = request {
            hash.update(&write.gfid.0);
            hash.update(&write.data[..write.data.len().min(COMPARED_BYTES)]);
        } else if let Some((parent, name)) = removed.or(made) {
            let inode = if let Request::Link(link) = request { Some(link.gfid) } else { subject };
            for part in [&[u8::from(removed.is_some())][..], &inode.unwrap_or(Gfid::NULL).0, &parent.0, name] {
                hash.update(part);
            }
        }
        Self { mount, number, effect: hash.digest() }
    }

    pub fn to_bytes(self) -> Bytes {
        [self.mount, self.number, self.effect].into_iter().flat_map(u64::to_be_bytes).collect()
    }

    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let [mount, number, effect] = <[[u8; 8]; 3]>::try_from(bytes.as_chunks().0).ok()?.map(u64::from_be_bytes);
        Some(Self { mount, number, effect })
    }
}

/// The bits of a brick's answer.
const HAS_OWN: u8 = 1;
const HAS_EQUAL: u8 = 2;
const MAY_HAVE_FORGOTTEN: u8 = 4;
/// Stands for a copy that has not answered. It may have the only receipt of a change that a heal has spread since.
pub const NO_ANSWER: u8 = 8 | MAY_HAVE_FORGOTTEN;
/// An equal change was made after this one was first sent.
const HAS_RIVAL: u8 = 16;

/// The receipts of the changes that a brick has made. Times count from its start.
#[derive(Default)]
pub struct Receipts {
    kept: VecDeque<(Receipt, Duration)>,
    complete_since: Duration,
}

impl Receipts {
    pub fn keep(&mut self, receipt: Receipt, now: Duration) {
        if self.kept.len() >= KEPT_MAX
            && let Some((_, at)) = self.kept.pop_front()
        {
            self.complete_since = at;
        }
        self.kept.push_back((receipt, now));
    }

    /// What the brick knows of a change that was first sent `age` ago.
    pub fn answer(&self, asked: Receipt, age: Duration, now: Duration) -> u8 {
        let bits = |(kept, at): &(Receipt, Duration)| match (*kept == asked, kept.effect == asked.effect) {
            (true, _) => HAS_OWN,
            (false, true) if now.saturating_sub(*at) <= age => HAS_EQUAL | HAS_RIVAL,
            (false, true) => HAS_EQUAL,
            (false, false) => 0,
        };
        let gap = MAY_HAVE_FORGOTTEN * u8::from(now.saturating_sub(self.complete_since) < age);
        self.kept.iter().fold(gap, |all, kept| all | bits(kept))
    }
}

/// What has caused the effect that a mount has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    ThisChange,
    EqualChange,
    /// An equal change was made, and this one may have been too.
    Unknown,
}

impl Cause {
    /// Judges the [`Receipts::answer`] of each brick.
    pub fn of(answers: &[u8]) -> Self {
        let any = |bit| answers.iter().any(|answer| answer & bit != 0);
        let count = |bits| answers.iter().filter(|answer| *answer & (HAS_OWN | HAS_RIVAL) == bits).count();
        // If most copies have made only a rival, the heal may have taken this change back on the others.
        if any(HAS_OWN) && count(HAS_RIVAL) >= count(HAS_OWN) + count(HAS_OWN | HAS_RIVAL) {
            return Self::Unknown;
        }
        match (any(HAS_EQUAL) && !any(HAS_OWN), any(MAY_HAVE_FORGOTTEN)) {
            (false, _) => Self::ThisChange,
            (true, false) => Self::EqualChange,
            (true, true) => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_only_a_minority_has_made_is_in_doubt_beside_a_rival() {
        let (own, at) = (Receipt { mount: 1, number: 1, effect: 7 }, Duration::from_secs);
        let (earlier, rival) = ((Receipt { number: 0, ..own }, at(1)), (Receipt { mount: 2, ..own }, at(8)));
        let answer = |made: &[(Receipt, Duration)]| {
            let mut receipts = Receipts::default();
            made.iter().for_each(|(receipt, at)| receipts.keep(*receipt, *at));
            receipts.answer(own, at(5), at(10))
        };
        let [made, missed] = [answer(&[earlier, (own, at(6))]), answer(&[earlier])];
        let [both, other] = [answer(&[(own, at(6)), rival]), answer(&[rival])];
        assert_eq!(Cause::of(&[made, missed, missed]), Cause::ThisChange, "a heal has spread it");
        assert_eq!(Cause::of(&[made, both, other]), Cause::ThisChange);
        assert_eq!([[made, other, other], [both, other, other]].map(|all| Cause::of(&all)), [Cause::Unknown; 2]);
    }

    #[test]
    fn a_change_is_denied_only_by_a_brick_that_would_remember_it() {
        let (own, at) = (Receipt { mount: 1, number: 1, effect: 7 }, Duration::from_secs);
        assert_eq!(Receipt::parse(&own.to_bytes()), Some(own));
        let (mut receipts, cause) =
            (Receipts::default(), |kept: &Receipts, age| Cause::of(&[kept.answer(own, at(age), at(10))]));
        receipts.keep(Receipt { number: 0, effect: 8, ..own }, at(1));
        assert_eq!(cause(&receipts, 20), Cause::ThisChange);
        receipts.keep(Receipt { number: 2, ..own }, at(2));
        assert_eq!([5, 20].map(|age| cause(&receipts, age)), [Cause::EqualChange, Cause::Unknown]);
        receipts.keep(own, at(6));
        assert_eq!(cause(&receipts, 5), Cause::ThisChange);
        (0..KEPT_MAX).for_each(|_| receipts.keep(Receipt { mount: 2, ..own }, at(7)));
        assert_eq!(cause(&receipts, 5), Cause::Unknown);
    }
}
