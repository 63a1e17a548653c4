//! Since when each fault is known, and a line in the log when one comes or goes.

use std::collections::BTreeMap;

use mortar_api::status::{Finding, Severity};
use mortar_logic::terminal_text::visible;

/// A fault that has not been seen for this long is over. After a shorter gap it counts as the same fault.
const OVER_AFTER_MS: u64 = 10_000;

/// When each finding was first and last seen, by code, volume and subject.
#[derive(Default)]
pub(super) struct FindingAges(BTreeMap<(String, Option<String>, String), Times>);

struct Times {
    first_ms: u64,
    last_ms: u64,
}

impl FindingAges {
    /// Fills in `since_ms`.
    pub(super) fn date(&mut self, findings: &mut [Finding], now_ms: u64) {
        for finding in findings {
            let key = (finding.code.clone(), finding.volume.clone(), finding.subject.clone());
            let times = self.0.entry(key).or_insert_with(|| {
                if finding.severity > Severity::Note {
                    tracing::info!(code = finding.code, "found: {}", visible(&finding.what));
                }
                Times { first_ms: now_ms, last_ms: now_ms }
            });
            times.last_ms = now_ms;
            finding.since_ms = Some(times.first_ms);
        }
        self.0.retain(|(code, _, subject), times| {
            let is_over = now_ms.saturating_sub(times.last_ms) > OVER_AFTER_MS;
            if is_over {
                tracing::info!(code, "over: {}", visible(subject));
            }
            !is_over
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding() -> Finding {
        Finding {
            code: "brick-down".to_owned(),
            severity: Severity::Warning,
            subject: "gfs1:/b".to_owned(),
            volume: None,
            what: String::new(),
            effect: None,
            doing: None,
            remedies: Vec::new(),
            since_ms: None,
        }
    }

    #[test]
    fn a_fault_keeps_its_time_over_a_short_gap_and_not_over_a_long_one() {
        let mut known = FindingAges::default();
        let mut at = |now_ms| {
            let mut findings = [finding()];
            known.date(&mut findings, now_ms);
            findings[0].since_ms
        };
        assert_eq!([at(1000), at(9000)], [Some(1000); 2]);
        assert_eq!(at(15_000), Some(1000));
        known.date(&mut [], 40_000);
        let mut findings = [finding()];
        known.date(&mut findings, 41_000);
        assert_eq!(findings[0].since_ms, Some(41_000));
    }
}
