//! Dates and times of day from seconds since 1970, in UTC.

use std::fmt;

const SECONDS_A_DAY: u64 = 86_400;

/// A point in time as a calendar and a clock show it. Displays as `2026-11-23 03:28:53`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CivilTime {
    pub year: u64,
    /// From 1.
    pub month: u64,
    /// From 1.
    pub day: u64,
    /// 0 is Sunday.
    pub weekday: u64,
    pub hour: u64,
    pub minute: u64,
    pub second: u64,
}

impl CivilTime {
    /// Counts in eras of 400 years that begin in March, so that a leap day ends a year (Howard Hinnant, "chrono-Compatible
    /// Low-Level Date Algorithms").
    pub const fn from_seconds(seconds: u64) -> Self {
        let (days, time) = (seconds / SECONDS_A_DAY, seconds % SECONDS_A_DAY);
        let since_year_zero = days + 719_468;
        let (era, day_of_era) = (since_year_zero / 146_097, since_year_zero % 146_097);
        let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        let month_from_march = (5 * day_of_year + 2) / 153;
        let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
        Self {
            year: year_of_era + era * 400 + if month <= 2 { 1 } else { 0 },
            month,
            day: day_of_year - (153 * month_from_march + 2) / 5 + 1,
            // 1970 began on a Thursday.
            weekday: (days + 4) % 7,
            hour: time / 3600,
            minute: time / 60 % 60,
            second: time % 60,
        }
    }
}

impl fmt::Display for CivilTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { year, month, day, hour, minute, second, .. } = self;
        write!(f, "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leap_days_count() {
        let at = |seconds| CivilTime::from_seconds(seconds).to_string();
        // As `date -u -d @SECONDS` has them.
        assert_eq!(at(0), "1970-01-01 00:00:00");
        assert_eq!(at(951_827_696), "2000-02-29 12:34:56");
        assert_eq!(at(1_709_251_200), "2024-03-01 00:00:00");
        assert_eq!(at(4_102_444_799), "2099-12-31 23:59:59");
    }
}
