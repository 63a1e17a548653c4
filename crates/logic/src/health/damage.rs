//! Contents that do not fit their checksums.

use mortar_api::status::Finding;

use super::{Observation, at, faults, finding, remedy};
use crate::pool::{Brick, Volume};

/// A repair is reported for so long.
const REPORTED_FOR_MS: u64 = 7 * 86_400_000;

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    observed.started().flat_map(|volume| volume.bricks.iter().filter_map(move |it| of(observed, volume, it))).collect()
}

fn of(observed: &Observation<'_>, volume: &Volume, brick: &Brick) -> Option<Finding> {
    let (damage, subject) = (observed.brick_report(volume, brick)?.damage?, at(brick).to_string());
    let scrub = |verb, why| vec![remedy(&["mortar", "volume", "bitrot", &volume.name, "scrub", verb], why)];
    let counted = |count: u64, thing: &str| format!("{count} damaged {thing}{}", if count == 1 { "" } else { "s" });
    let found = if damage.damaged_files > 0 {
        let what = format!("Brick {subject} cannot repair {}", counted(damage.damaged_files, "file"));
        Finding {
            effect: Some("Reading the damaged parts fails, unless another copy has them".to_owned()),
            doing: Some("It goes on asking the other copies".to_owned()),
            remedies: scrub("status", "names the files; restore or remove them"),
            ..finding(&faults::FILES_DAMAGED, &subject, what)
        }
    } else {
        damage.repaired_ms.filter(|at_ms| observed.now_ms.saturating_sub(*at_ms) < REPORTED_FOR_MS)?;
        let what = format!("Brick {subject} has repaired {}", counted(damage.repaired_blocks, "block"));
        Finding {
            effect: Some("No application has got wrong bytes from it, but its disk may be failing".to_owned()),
            remedies: scrub("ondemand", "looks for more"),
            ..finding(&faults::DISK_ROTS, &subject, what)
        }
    };
    Some(Finding { volume: Some(volume.name.clone()), ..found })
}

#[cfg(test)]
mod tests {
    use mortar_api::bitrot::DamageSummary;

    use super::super::fixture::Pool;

    fn codes(damage: DamageSummary) -> Vec<String> {
        let found = Pool::replica_3().guarded().told(2, |report| report.bricks[0].damage = Some(damage)).found();
        found.iter().filter_map(|it| Some(it.split_once(' ')?.0.to_owned())).collect()
    }

    #[test]
    fn a_brick_has_one_finding_for_its_damage() {
        let repaired = DamageSummary { repaired_blocks: 3, repaired_ms: Some(u64::MAX), damaged_files: 0 };
        assert!(codes(DamageSummary::default()).is_empty());
        assert_eq!(codes(repaired), ["disk-rots"]);
        assert_eq!(codes(DamageSummary { damaged_files: 1, ..repaired }), ["files-damaged"]);
    }
}
