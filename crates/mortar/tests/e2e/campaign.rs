//! Two minutes of the campaign (`crates/campaign`). Other tests run beside it, so it judges no times.

use clap::Parser as _;
use mortar_campaign::Settings;
use mortar_testkit::needs::{self, Need};

use crate::cluster;

const TEST: &str = "campaign::data_and_locks_are_safe_when_two_events_meet";

/// On a busy machine any brick may seem silent, which two replicas without a witness are not promised to survive.
const OPTIONS: &str = "--seed 1 --duration 100s --safety-only --layout witness --glusterfs no";

#[test]
fn data_and_locks_are_safe_when_two_events_meet() {
    mortar_campaign::work_if_asked();
    let binary = cluster::binary().display().to_string();
    let mut settings = Settings::parse_from(["mortar-campaign", &binary].into_iter().chain(OPTIONS.split(' ')));
    settings.worker_arguments = ["--exact", TEST, "--nocapture"].map(str::to_owned).to_vec();
    if needs::met(TEST, &[vec![Need::Time], settings.needs()].concat()) {
        let report = mortar_campaign::run(&settings).unwrap();
        assert!(matches!(report.verdict(), Ok(true)), "{report}");
    }
}
