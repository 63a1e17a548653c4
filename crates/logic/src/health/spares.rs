//! What will become of lost bricks, spares that could not take one, and maintenance.

use mortar_api::spares::{SpareList, SpareSummary};
use mortar_api::status::{Finding, Room};

use super::replacement::{Hold, LostBrick, SpareTrouble, disk_of, lost_bricks, reported};
use super::{Observation, faults, finding, remedy};
use crate::pool::spares::Spare;
use crate::values::duration;

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    let spares = &observed.state.spares;
    let mut findings: Vec<Finding> = lost_bricks(observed).iter().map(|lost| foretold(observed, lost)).collect();
    findings.extend(spares.folders.iter().filter_map(|spare| unfit(observed, spare)));
    findings.extend(spares.is_in_maintenance.then(|| Finding {
        effect: Some("Lost bricks are not replaced, and growths take no further step".to_owned()),
        remedies: vec![remedy(&["mortar", "pool", "maintenance", "off"], "when the work is done")],
        ..finding(&faults::MAINTENANCE, "pool", "The pool is in maintenance")
    }));
    findings
}

pub(super) fn list(observed: &Observation<'_>) -> SpareList {
    let spares = &observed.state.spares;
    let summary = |spare: &Spare| SpareSummary {
        at: spare.at(),
        room: reported(observed, spare).ok().map(|it| Room { bytes_total: it.bytes_total, bytes_free: it.bytes_free }),
        trouble: disk_of(observed, spare).err().map(|trouble| trouble.to_string()),
    };
    SpareList {
        spares: spares.folders.iter().map(summary).collect(),
        waits: spares.waits,
        is_in_maintenance: spares.is_in_maintenance,
    }
}

fn foretold(observed: &Observation<'_>, lost: &LostBrick<'_>) -> Finding {
    let (brick, volume) = (lost.name(), &lost.volume.name);
    let held = |why: &dyn std::fmt::Display, remedies| Finding {
        effect: Some("Its replica set has a copy less meanwhile".to_owned()),
        remedies,
        ..finding(&faults::REPLACEMENT_HELD, &brick, format!("Brick {brick} of volume {volume} is not replaced: {why}"))
    };
    let by_hand = ["mortar", "volume", "replace-brick", volume, &brick, "HOST:/DIR", "commit", "force"];
    let found = match (lost.spare(observed), lost.failures(observed).last()) {
        (Err(hold @ Hold::NoSpare(_)), _) => {
            held(&hold, vec![remedy(&["mortar", "pool", "spare", "add", "HOST:/DIR"], "it is used at once")])
        }
        (Err(hold @ Hold::Upgrade), _) => held(&hold, vec![remedy(&["mortar", "pool", "upgrade"], "completes it")]),
        (Err(hold @ Hold::MayHaveServedAlone), _) => {
            held(&hold, vec![remedy(&by_hand, "if the brick is lost for good; keep its disk")])
        }
        (Err(hold), _) => held(&hold, Vec::new()),
        (Ok(_), Some(failure)) => Finding {
            doing: Some("It is tried again and again".to_owned()),
            ..held(&format!("the attempt with spare {} has failed. {}", failure.spare, failure.why), Vec::new())
        },
        (Ok(spare), None) => {
            let waited_s =
                observed.leader_reports().filter_map(|it| it.waited_ms.get(&brick)).max().map_or(0, |ms| ms / 1000);
            let left_s = u64::from(observed.state.spares.waits.seconds_after(lost.loss)).saturating_sub(waited_s);
            let when = if left_s == 0 { "now".to_owned() } else { format!("in {}", duration(left_s)) };
            let what =
                format!("Brick {brick} of volume {volume} will be replaced {when}, by one in spare {}", spare.at());
            Finding {
                effect: Some(
                    "The new brick is filled from the other copies. The old one's files are left alone".to_owned(),
                ),
                remedies: vec![remedy(
                    &["mortar", "pool", "maintenance", "on"],
                    "holds that back, if the brick will return",
                )],
                ..finding(&faults::REPLACEMENT_DUE, &brick, what)
            }
        }
    };
    Finding { volume: Some(volume.clone()), ..found }
}

fn unfit(observed: &Observation<'_>, spare: &Spare) -> Option<Finding> {
    let trouble =
        disk_of(observed, spare).err().filter(|it| !matches!(it, SpareTrouble::Unseen | SpareTrouble::Filling))?;
    let subject = spare.at().to_string();
    Some(Finding {
        effect: Some("No lost brick is replaced there".to_owned()),
        remedies: vec![remedy(&["mortar", "pool", "spare", "remove", &subject], "if it is gone for good")],
        ..finding(&faults::SPARE_UNFIT, &subject, format!("Spare {subject} cannot be used: {trouble}"))
    })
}

#[cfg(test)]
mod tests {
    use mortar_api::status::Trouble;

    use super::super::fixture::Pool;

    #[test]
    fn every_member_says_when_the_leader_will_replace_a_brick_or_why_not() {
        let pool = Pool::replica_2().guarded().spare_on(3);
        assert_eq!(pool.found(), [""; 0]);
        assert_eq!(pool.clone().told(3, |it| it.spares[0].disk = None).found(), ["spare-unfit gfs3:/spare/bricks"]);
        let lost = pool.without(2, Trouble::Silent);
        let what =
            |pool: &Pool| pool.findings().into_iter().find(|it| it.code.starts_with("replacement-")).unwrap().what;
        let waited =
            lost.clone().told(3, |it| _ = it.leader.waited_ms.insert("gfs2:/srv/gfs/brick".to_owned(), 600_000));
        assert!(what(&waited).ends_with("will be replaced in 20 min, by one in spare gfs3:/spare/bricks"));
        assert!(what(&lost.fenced(1)).contains("is not replaced: it may have the only good copy"));
    }
}
