//! Whether some order of the operations explains each answer.

use std::collections::{BTreeMap, BTreeSet};

use mortar_types::Gfid;

use super::{Access, Accesses, HistoryData, NEVER, Register, THE_END, Value, client};

/// Within this time after a pause, a client learns which of its caches are stale.
const WAKES_UP_MS: u64 = 1_000;

impl HistoryData {
    /// Fails with the first reply that no order of the operations explains.
    pub(super) fn check(&self) -> Result<(), String> {
        let gone = self.gone_with_power();
        for (register, accesses) in &self.registers {
            let is_gone = register.file().is_some_and(|file| gone.contains(&file));
            let until = self.lost_power.filter(|_| is_gone).unwrap_or(NEVER);
            for read in accesses.reads.iter().filter(|read| read.ended < until) {
                let others_until = self.others_until(register, read);
                let shows =
                    |write: &Access| write.value == read.value && write.began < read.ended && read.began < write.ended;
                if !accesses.transient.iter().any(shows) && !self.is_explained(register, accesses, read, others_until) {
                    let got = format!("{} got {:?} [{}..{}]", read.who, read.value, read.began, read.ended);
                    return Err(describe(register, accesses, &got));
                }
            }
            if let Some((one, two)) = two_winners(accesses) {
                let both = format!("both {} and {} were the first", one.who, two.who);
                return Err(describe(register, accesses, &both));
            }
        }
        Ok(())
    }

    /// Files whose last names were taken away before all bricks lost their power.
    fn gone_with_power(&self) -> BTreeSet<Gfid> {
        let Some(lost) = self.lost_power else { return BTreeSet::new() };
        let (mut named, mut removed) = (Vec::new(), BTreeMap::<Gfid, u64>::new());
        for (_, accesses) in self.registers.iter().filter(|(register, _)| register.file().is_none()) {
            for write in &accesses.writes {
                let Value::Inode(file) = write.value else { continue };
                let later = accesses.writes.iter().filter(|other| other.began >= write.ended && other.began < lost);
                match later.map(|other| other.began).min() {
                    Some(moment) => {
                        let last = removed.entry(file).or_default();
                        *last = moment.max(*last);
                    }
                    None => named.push((file, write)),
                }
            }
        }
        for (file, write) in named {
            // A link of unknown outcome that began after the last name was removed cannot have succeeded.
            let is_vain = |removed: &u64| write.ended == NEVER && write.began > *removed;
            if !removed.get(&file).is_some_and(is_vain) {
                removed.remove(&file);
            }
        }
        removed.into_keys().collect()
    }

    /// The moment before which the acknowledged writes of other clients must be visible to `read`.
    fn others_until(&self, register: &Register, read: &Access) -> u64 {
        let mut until = read.began;
        if matches!(register, Register::Block(..) | Register::Line(..)) && read.who != THE_END {
            until = self.moment_before(read.began, self.stale_ms);
        }
        let reads_at = self.times.get(read.began as usize - 1).copied().unwrap_or(0);
        let own = self.pauses.iter().filter(|pause| pause.client == client(&read.who) && pause.from < read.ended);
        let old = own.filter(|pause| pause.until.is_none_or(|until| reads_at <= until + WAKES_UP_MS));
        old.fold(until, |until, pause| until.min(pause.from))
    }

    /// The first moment that is not earlier than `ms` before `moment`.
    fn moment_before(&self, moment: u64, ms: u64) -> u64 {
        if ms == 0 { moment } else { self.moment_at(self.times[moment as usize - 1].saturating_sub(ms)) }
    }

    /// The first moment at or after a time.
    pub(super) fn moment_at(&self, ms: u64) -> u64 {
        self.times.partition_point(|then| *then < ms) as u64 + 1
    }

    fn is_explained(&self, register: &Register, accesses: &Accesses, read: &Access, others_until: u64) -> bool {
        let initial = match register {
            Register::Name(..) => Value::Absent,
            Register::Block(..) | Register::Line(..) | Register::Xattr(_) => Value::Number(0),
            Register::Mode(_) => Value::Number(0o644),
        };
        let initial = Access::new("", initial, 0, 0);
        let candidates = accesses.writes.iter().chain([&initial]);
        let mut candidates = candidates.filter(|write| write.began < read.ended && write.value.matches(read.value));
        candidates.any(|write| {
            let is_superseded = |other: &Access| {
                if other.ended == NEVER
                    || other.may_be_lost
                    || read.began <= other.vouched_at
                    || write.ended >= other.began
                {
                    return false;
                }
                if client(&other.who) == client(&read.who) {
                    return other.ended < read.began;
                }
                let is_late = other.late_until > 0 && read.who != THE_END;
                other.ended < others_until && !(is_late && self.moment_at(other.late_until) >= others_until)
            };
            !accesses.writes.iter().any(is_superseded)
        })
    }
}

/// Finds two exclusive creations of one name that both succeeded although the name was not removed in between.
fn two_winners(accesses: &Accesses) -> Option<(&Access, &Access)> {
    let made: Vec<&Access> = accesses
        .writes
        .iter()
        .filter(|write| write.is_exclusive && write.ended != NEVER && !write.may_be_lost)
        .collect();
    made.iter().enumerate().find_map(|(at, one)| {
        let two = made[at + 1..].iter().find(|two| {
            let (from, until) = (one.began.min(two.began), one.ended.max(two.ended));
            let takes_away =
                |write: &&Access| write.value == Value::Absent && write.began < until && write.ended > from;
            !accesses.writes.iter().any(|write| takes_away(&write))
        });
        two.map(|two| (*one, *two))
    })
}

fn describe(register: &Register, accesses: &Accesses, what: &str) -> String {
    let mut text = format!("{register:?}: {what}; writes:");
    for write in accesses.writes.iter().filter(|write| write.began != NEVER) {
        let ended = if write.ended == NEVER { "?".to_owned() } else { write.ended.to_string() };
        let lost = if write.may_be_lost { " (may be lost)" } else { "" };
        text.push_str(&format!(" {} {:?} [{}..{ended}]{lost}", write.who, write.value, write.began));
    }
    text
}

/// Whether the volume, not an actor, chose this name. If a client or a brick is cut off while a directory is replaced,
/// two directories may be left with one name, and one of them gets its gfid appended to the name.
pub(super) fn is_own_name(register: &Register, value: Value) -> bool {
    match (register, value) {
        (Register::Name(_, name), Value::Inode(gfid)) => is_with_gfid(name, gfid),
        _ => false,
    }
}

fn is_with_gfid(name: &[u8], gfid: Gfid) -> bool {
    name.ends_with(format!(".{gfid}").as_bytes())
}
