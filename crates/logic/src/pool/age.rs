//! Whether a brick's state is older than what it has acknowledged, because its disk was set back to a snapshot, restored
//! from a backup, or is a clone.
//!
//! Each brick of a replica set has an *age*, a number that its node raises whenever the brick starts and from time to
//! time while it serves. The brick stores it, and so do the other bricks of the set. It is always raised on the brick's
//! own disk first, then sent to the others. So another brick never remembers more than the brick has reached, unless the
//! brick's disk was set back.
//!
//! The age is raised only while another brick's node answers, which is also when it is compared. A brick that was set
//! back and serves alone therefore stays below what the others remember, however long that lasts.
//!
//! All of this is stored on the bricks. When all are restored from one backup, they agree, and none counts as old.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The version of the stored format of [`Record`].
pub const FORMAT: u32 = 1;

/// What a brick keeps of its age and of the others'.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub format: u32,
    pub volume: Uuid,
    /// `VOL-client-K`: the brick whose contents these are.
    pub brick: String,
    pub age: u64,
    /// The last known ages of the other bricks of the set.
    #[serde(default)]
    pub others: BTreeMap<String, u64>,
    /// The session of the disk in which the brick has served last.
    #[serde(default)]
    pub session: Option<String>,
    /// The brick has served without any other brick of the set for a while, so it has all changes.
    #[serde(default)]
    pub is_alone: bool,
}

impl Record {
    pub fn new(volume: Uuid, brick: impl Into<String>) -> Self {
        let (others, session, is_alone) = Default::default();
        Self { format: FORMAT, volume, brick: brick.into(), age: 0, others, session, is_alone }
    }

    /// Gives a brick that takes another one's id an age that its predecessor cannot reach. That one may go on raising its
    /// age among hosts that do not know of the change yet. `version` is the volume's, which every change raises.
    pub fn succeed(&mut self, version: u64) {
        self.age = self.age.max(version << u32::BITS);
    }

    /// Whether the brick's host was down, and another brick may have served on.
    pub fn may_lack_changes(&self, session: Option<&str>) -> bool {
        !self.is_alone && self.session.is_some() && self.session.as_deref() != session
    }

    /// Records the age that another brick reports. Returns true if it is higher than the remembered one.
    pub fn hear(&mut self, brick: &str, age: u64) -> bool {
        let known = self.others.entry(brick.to_owned()).or_default();
        let is_news = age > *known;
        *known = age.max(*known);
        is_news
    }

    pub fn remembers(&self, brick: &str) -> u64 {
        self.others.get(brick).copied().unwrap_or(0)
    }
}

/// What is known of another brick of the set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Other {
    pub record: Record,
    /// The brick is not being filled by a heal.
    pub is_whole: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AgeVerdict {
    /// The brick was not set back, as far as the others know.
    Current,
    /// The brick was set back. The bricks in `good` have all changes.
    SetBack { good: Vec<String> },
    /// It was set back, and every other brick that answers was, too, or is not healed completely.
    NoneIsBetter,
}

/// Compares a brick with those that answer.
pub fn judge(own: &Record, others: &[Other]) -> AgeVerdict {
    if !is_set_back(own, own, others) {
        return AgeVerdict::Current;
    }
    let good = good_ones(own, others);
    if good.is_empty() { AgeVerdict::NoneIsBetter } else { AgeVerdict::SetBack { good } }
}

/// The other bricks that are completely healed and not known to be set back.
pub fn good_ones(own: &Record, others: &[Other]) -> Vec<String> {
    let good = others.iter().filter(|other| other.is_whole && !is_set_back(&other.record, own, others));
    good.map(|other| other.record.brick.clone()).collect()
}

fn is_set_back(record: &Record, own: &Record, others: &[Other]) -> bool {
    let mut all = std::iter::once(own).chain(others.iter().map(|other| &other.record));
    all.any(|witness| witness.brick != record.brick && witness.remembers(&record.brick) > record.age)
}

/// Raises the brick's age to the highest that the other bricks remember for it. Call this once it is decided what
/// becomes of a brick that was set back.
pub fn catch_up(own: &mut Record, others: &[Other]) {
    let remembered = others.iter().map(|other| other.record.remembers(&own.brick)).max().unwrap_or(0);
    own.age = own.age.max(remembered);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAMES: [&str; 3] = ["v-client-0", "v-client-1", "v-client-2"];

    fn set(count: usize) -> Vec<Record> {
        NAMES[..count].iter().map(|name| Record::new(Uuid::nil(), *name)).collect()
    }

    /// One brick's node compares and raises the age, and sends it to the bricks that answer.
    fn meet(bricks: &mut [Record], one: usize, there: impl Fn(usize) -> bool) -> AgeVerdict {
        let verdict = look(bricks, one, &there);
        if verdict == AgeVerdict::Current && (0..bricks.len()).any(|other| other != one && there(other)) {
            bricks[one].age += 1;
            let (name, age) = (bricks[one].brick.clone(), bricks[one].age);
            for other in (0..bricks.len()).filter(|other| *other != one && there(*other)) {
                bricks[other].hear(&name, age);
            }
        }
        verdict
    }

    fn look(bricks: &[Record], one: usize, there: impl Fn(usize) -> bool) -> AgeVerdict {
        let others = bricks.iter().enumerate().filter(|(at, _)| *at != one && there(*at));
        let others = others.map(|(_, record)| Other { record: record.clone(), is_whole: true });
        judge(&bricks[one], &others.collect::<Vec<_>>())
    }

    #[test]
    fn after_a_boot_only_a_brick_that_was_alone_has_everything() {
        let mut brick = Record::new(Uuid::nil(), "v-client-0");
        assert!(!brick.may_lack_changes(Some("boot 1")), "it has never served");
        brick.session = Some("boot 1".to_owned());
        assert!(!brick.may_lack_changes(Some("boot 1")) && brick.may_lack_changes(Some("boot 2")));
        brick.is_alone = true;
        assert!(!brick.may_lack_changes(Some("boot 2")));
    }

    #[test]
    fn a_copy_of_the_disk_that_is_put_back_is_noticed_and_the_others_are_right() {
        let mut bricks = set(3);
        meet(&mut bricks, 1, |_| true);
        let copy = bricks[1].clone();
        meet(&mut bricks, 1, |_| true);
        bricks[1] = copy;
        let good = vec![NAMES[0].to_owned(), NAMES[2].to_owned()];
        assert_eq!(look(&bricks, 1, |_| true), AgeVerdict::SetBack { good });
        assert_eq!(look(&bricks, 0, |_| true), AgeVerdict::Current, "what the old copy remembers harms nobody");
    }

    #[test]
    fn a_brick_that_was_set_back_and_served_alone_is_still_noticed() {
        let mut bricks = set(2);
        meet(&mut bricks, 1, |_| true);
        let copy = bricks[1].clone();
        meet(&mut bricks, 1, |_| true);
        bricks[1] = copy;
        for _ in 0..10 {
            assert_eq!(meet(&mut bricks, 1, |other| other == 1), AgeVerdict::Current);
        }
        assert_eq!(meet(&mut bricks, 1, |_| true), AgeVerdict::SetBack { good: vec![NAMES[0].to_owned()] });
    }

    #[test]
    fn bricks_that_were_all_restored_from_one_backup_agree() {
        let mut bricks = set(2);
        meet(&mut bricks, 0, |_| true);
        let copies = bricks.clone();
        meet(&mut bricks, 0, |_| true);
        meet(&mut bricks, 1, |_| true);
        let mut bricks = copies;
        assert_eq!(
            (meet(&mut bricks, 0, |_| true), meet(&mut bricks, 1, |_| true)),
            (AgeVerdict::Current, AgeVerdict::Current)
        );
    }

    #[test]
    fn what_is_not_whole_is_no_better_and_neither_is_what_has_forgotten_too() {
        let mut bricks = set(2);
        let copies = bricks.clone();
        meet(&mut bricks, 1, |_| true);
        let filling = Other { record: bricks[0].clone(), is_whole: false };
        assert_eq!(judge(&copies[1], std::slice::from_ref(&filling)), AgeVerdict::NoneIsBetter);
        // Each of two has forgotten something that the other one has seen.
        let (mut one, mut other) = (copies[0].clone(), copies[1].clone());
        one.hear(NAMES[1], 5);
        other.hear(NAMES[0], 5);
        assert_eq!(judge(&one, &[Other { record: other, is_whole: true }]), AgeVerdict::NoneIsBetter);
    }

    #[test]
    fn a_successor_is_not_older_than_its_predecessor_has_become_beside_another_partner() {
        let mut bricks = set(3);
        for version in [4, 9] {
            for _ in 0..1000 {
                meet(&mut bricks, 0, |other| other == 1);
            }
            bricks[0] = Record::new(Uuid::nil(), NAMES[0]);
            bricks[0].succeed(version);
            assert_eq!(meet(&mut bricks, 0, |other| other == 2), AgeVerdict::Current);
            assert_eq!(meet(&mut bricks, 0, |_| true), AgeVerdict::Current);
        }
    }

    #[test]
    fn a_record_of_a_newer_release_can_be_told_from_ours() {
        let text = serde_json::to_string(&Record::new(Uuid::nil(), NAMES[0])).expect("is JSON");
        assert!(text.contains("\"format\":1"), "{text}");
    }

    proptest! {
        /// Bricks come and go, and no disk is set back: no brick may count as old.
        #[test]
        fn absence_is_not_forgetting(steps in proptest::collection::vec((0..3_usize, 0..8_u8), 0..60)) {
            let mut bricks = set(3);
            for (one, up) in steps {
                prop_assert_eq!(meet(&mut bricks, one, |other| up & (1 << other) != 0), AgeVerdict::Current);
            }
        }

        /// One disk is set back to any earlier moment. That is noticed if and only if its age had been sent to another
        /// brick since.
        #[test]
        fn forgetting_is_noticed(steps in proptest::collection::vec((0..3_usize, 0..8_u8), 1..40), back in 0..40_usize) {
            let mut bricks = set(3);
            let mut copy = bricks[1].clone();
            for (at, (one, up)) in steps.iter().enumerate() {
                if at == back {
                    copy = bricks[1].clone();
                }
                meet(&mut bricks, *one, |other| up & (1 << other) != 0);
            }
            let has_forgotten = copy.age < bricks[0].remembers(NAMES[1]).max(bricks[2].remembers(NAMES[1]));
            bricks[1] = copy;
            prop_assert_eq!(look(&bricks, 1, |_| true) != AgeVerdict::Current, has_forgotten);
            prop_assert_eq!(look(&bricks, 0, |_| true), AgeVerdict::Current);
        }
    }
}
