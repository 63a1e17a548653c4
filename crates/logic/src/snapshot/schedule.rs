//! When a schedule takes a snapshot, and which of its snapshots it keeps. Times are milliseconds since 1970.
//!
//! One snapshot may be the first of an hour, a day and a week. Only periods that have a snapshot count, so a pool that was
//! off for a month, or a clock that jumps, deletes no more than one snapshot of each kind at a time.

use mortar_api::snapshot::Schedule;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// 1970 began on a Thursday, and weeks begin on Monday.
const SINCE_MONDAY_MS: u64 = 3 * DAY_MS;

/// The lengths of the periods with their counts, the shortest first.
fn periods(schedule: Schedule) -> impl Iterator<Item = (u64, u32)> {
    let all = [(HOUR_MS, schedule.hourly), (DAY_MS, schedule.daily), (7 * DAY_MS, schedule.weekly)];
    all.into_iter().filter(|(_, count)| *count > 0)
}

const fn period_of(at_ms: u64, length_ms: u64) -> u64 {
    (at_ms + SINCE_MONDAY_MS) / length_ms
}

/// Whether the period of `now_ms` lacks its snapshot. `taken`: the times of the schedule's snapshots.
pub fn is_due(schedule: Schedule, taken: &[u64], now_ms: u64) -> bool {
    let lacks = |(length, _)| taken.iter().all(|at| period_of(*at, length) != period_of(now_ms, length));
    periods(schedule).next().is_some_and(lacks)
}

/// The places in `taken`, which has the oldest first, of the snapshots to delete. Without a schedule all stay.
pub fn expired(schedule: Schedule, taken: &[u64]) -> Vec<usize> {
    let mut stays = vec![schedule.is_off(); taken.len()];
    for (length, count) in periods(schedule) {
        let is_first =
            |at: &usize| taken[..*at].iter().all(|it| period_of(*it, length) != period_of(taken[*at], length));
        (0..taken.len()).rev().filter(is_first).take(count as usize).for_each(|at| stays[at] = true);
    }
    (0..taken.len()).filter(|at| !stays[*at]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Monday, 2027-01-04.
    const MONDAY_MS: u64 = 1_799_020_800_000;
    const SCHEDULE: Schedule = Schedule { hourly: 3, daily: 2, weekly: 2 };

    /// Looks twice in each of these hours since [`MONDAY_MS`], and returns the hours of the snapshots that are left.
    fn left_after(schedule: Schedule, hours: impl Iterator<Item = u64>) -> Vec<u64> {
        let mut taken = Vec::new();
        for now_ms in hours.flat_map(|hour| [5, HOUR_MS - 5].map(|ms| MONDAY_MS + hour * HOUR_MS + ms)) {
            taken.extend(is_due(schedule, &taken, now_ms).then_some(now_ms));
            expired(schedule, &taken).into_iter().rev().for_each(|at| _ = taken.remove(at));
        }
        taken.iter().map(|at| (at - MONDAY_MS) / HOUR_MS).collect()
    }

    #[test]
    fn the_first_of_each_hour_day_and_week_stays() {
        assert_eq!(left_after(SCHEDULE, 5..17 * 24 + 9), [168, 336, 384, 408, 414, 415, 416]);
        assert_eq!(left_after(Schedule { daily: 3, ..Schedule::default() }, 5..50), [5, 24, 48]);
    }

    #[test]
    fn a_long_pause_deletes_little_and_no_schedule_nothing() {
        assert_eq!(left_after(SCHEDULE, (0..27).chain([9000])), [0, 24, 25, 26, 9000]);
        assert!(left_after(SCHEDULE, (0..27).chain([9000, 71])).contains(&0), "the clock has come back");
        assert!(expired(Schedule::default(), &[1, 2]).is_empty() && !is_due(Schedule::default(), &[], 1));
    }
}
