//! Snapshots that bricks lack, schedules that fail, and restores that have ended half-way.

use mortar_api::snapshot::{PastReport, SnapshotSummary};
use mortar_api::status::Finding;

use super::{Observation, at, faults, finding, remedy};
use crate::pool::{Brick, Volume};
use crate::snapshot::schedule;

/// A schedule that has reported no failure is late after this time, as when the pool has no leader.
const LATE_AFTER_MS: u64 = 600_000;
/// The reports of bricks are a few seconds old.
const REPORTED_AFTER_MS: u64 = 15_000;

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    let of_started = observed.started().flat_map(|it| missing(observed, it).into_iter().chain(failing(observed, it)));
    of_started.chain(observed.state.volumes.values().filter_map(|volume| unfinished(observed, volume))).collect()
}

pub(super) fn summary(observed: &Observation<'_>, volume: &Volume) -> Option<SnapshotSummary> {
    let (kept, schedule) = (&volume.snapshots.kept, volume.snapshots.schedule);
    let of_set = |set: &[Brick]| set.iter().filter_map(|brick| Some(past(observed, volume, brick)?.bytes)).max();
    (!kept.is_empty() || !schedule.is_off()).then(|| SnapshotSummary {
        count: volume.snapshots.counted(),
        newest_ms: kept.iter().rfind(|snapshot| !snapshot.origin.is_mirror()).map(|newest| newest.created_ms),
        bytes: volume.sets().filter_map(of_set).sum(),
        schedule,
    })
}

fn past<'a>(observed: &'a Observation<'_>, volume: &Volume, brick: &Brick) -> Option<&'a PastReport> {
    observed.brick_report(volume, brick)?.past.as_ref().filter(|_| !brick.arbiter)
}

/// Whether the brick at `index` is known to hold all snapshots of its set.
pub(super) fn holds_all(observed: &Observation<'_>, volume: &Volume, index: usize) -> bool {
    let (past, set) = (past(observed, volume, &volume.bricks[index]), index / volume.layout.set_len());
    let mut wanted = volume.snapshots.kept.iter().filter(|snapshot| set < snapshot.sets);
    wanted.all(|snapshot| past.is_some_and(|past| past.held.contains(&snapshot.number)))
}

fn missing(observed: &Observation<'_>, volume: &Volume) -> Vec<Finding> {
    let of_brick = |(index, brick): (usize, &Brick)| {
        let (held, set) = (&past(observed, volume, brick)?.held, index / volume.layout.set_len());
        let wanted = volume.snapshots.kept.iter().filter(|it| set < it.sets && !held.contains(&it.number));
        let lacking: Vec<_> = wanted.filter(|it| it.created_ms.abs_diff(observed.now_ms) > REPORTED_AFTER_MS).collect();
        let copies = || volume.bricks[volume.set_of(index)].iter().filter(|other| !other.arbiter);
        let is_lost =
            |number| copies().all(|it| past(observed, volume, it).is_some_and(|it| !it.held.contains(number)));
        let lost = lacking.iter().find(|snapshot| is_lost(&snapshot.number));
        let (subject, count) = (at(brick).to_string(), volume.snapshots.kept.len());
        let what = format!("Brick {subject} lacks {} of the {count} snapshots of {}", lacking.len(), volume.name);
        let look = remedy(&["mortar", "snapshot", "status", "volume", &volume.name], "which bricks hold them?");
        (!lacking.is_empty()).then(|| Finding {
            volume: Some(volume.name.clone()),
            effect: Some(lost.map_or_else(|| "They have a copy less".to_owned(), |it| format!("{} is lost", it.name))),
            doing: lost.is_none().then(|| "It copies them from its replica set when its files are healed".to_owned()),
            remedies: vec![look],
            ..finding(&faults::SNAPSHOT_MISSING, subject, what)
        })
    };
    volume.bricks.iter().enumerate().filter_map(of_brick).collect()
}

fn failing(observed: &Observation<'_>, volume: &Volume) -> Option<Finding> {
    let (name, (_, taken)) = (&volume.name, volume.snapshots.scheduled());
    let is_due = |at_ms| schedule::is_due(volume.snapshots.schedule, &taken, at_ms);
    let is_late = !observed.has_quorum && is_due(observed.now_ms.saturating_sub(LATE_AFTER_MS));
    let told = observed.reports().find_map(|(_, report)| report.schedule_failures.get(name).map(String::as_str));
    let why = told.or_else(|| is_late.then_some("the pool has no majority")).filter(|_| is_due(observed.now_ms))?;
    Some(Finding {
        volume: Some(name.clone()),
        effect: Some("Newer changes are in no snapshot".to_owned()),
        doing: Some("It is tried again every minute".to_owned()),
        remedies: vec![remedy(&["mortar", "snapshot", "list", name], "when was the last one taken?")],
        ..finding(&faults::SCHEDULE_FAILING, name, format!("The schedule of {name} takes no snapshot: {why}"))
    })
}

fn unfinished(observed: &Observation<'_>, volume: &Volume) -> Option<Finding> {
    let (name, restoring) = (&volume.name, volume.snapshots.restoring.as_ref()?);
    let path = restoring.path.iter().flat_map(|path| ["path", path]);
    let again: Vec<&str> = ["mortar", "snapshot", "restore", &restoring.snapshot].into_iter().chain(path).collect();
    let remedy = match observed.state.snapshot(&restoring.snapshot) {
        Ok((origin, _)) if origin.name == *name => remedy(&again, "goes on where it has ended"),
        Ok(_) => {
            remedy(&["mortar", "volume", "delete", name], "once it is stopped; then empty its bricks, and clone again")
        }
        Err(_) => remedy(
            &["mortar", "snapshot", "list", name],
            "shows what is left to restore. To keep the files as they are, take a snapshot and restore that",
        ),
    };
    let what = format!("Volume {name} has got only a part of snapshot {}", restoring.snapshot);
    observed.reports().all(|(_, report)| !report.restores.contains(name)).then(|| Finding {
        volume: Some(name.clone()),
        effect: Some(if restoring.is_closed { "It cannot be mounted" } else { "Its files are a mixture" }.to_owned()),
        remedies: vec![remedy],
        ..finding(&faults::RESTORE_UNFINISHED, name, what)
    })
}

#[cfg(test)]
mod tests {
    use mortar_api::snapshot::SnapshotOrigin;

    use super::super::fixture::Pool;
    use super::*;
    use crate::pool::snapshot::{Restoring, Snapshot};

    fn with_snapshot() -> Pool {
        let mut pool = Pool::replica_3().guarded();
        pool.volume().snapshots.kept.push(Snapshot {
            name: "s".to_owned(),
            id: uuid::Uuid::nil(),
            number: 1,
            created_ms: 60_000,
            description: None,
            sets: 1,
            is_active: false,
            origin: SnapshotOrigin::Admin,
        });
        pool
    }

    #[test]
    fn a_brick_that_lacks_a_snapshot_is_named_and_an_older_program_is_not() {
        let pool = with_snapshot().told(2, |report| report.bricks[0].past = Some(PastReport::default()));
        assert_eq!(pool.found(), ["snapshot-missing gfs2:/srv/gfs/brick"]);
    }

    #[test]
    fn a_failure_counts_while_a_snapshot_is_due() {
        let mut pool =
            with_snapshot().told(1, |report| _ = report.schedule_failures.insert("imap0".into(), "no".into()));
        assert!(pool.found().is_empty());
        pool.volume().snapshots.schedule.hourly = 1;
        assert_eq!(pool.found(), ["schedule-failing imap0"]);
    }

    #[test]
    fn a_restore_is_unfinished_when_no_daemon_runs_it() {
        let mut pool = with_snapshot();
        pool.volume().snapshots.restoring = Some(Restoring { snapshot: "s".to_owned(), path: None, is_closed: true });
        assert_eq!(pool.found(), ["restore-unfinished imap0"]);
        assert!(pool.told(3, |report| report.restores.push("imap0".to_owned())).found().is_empty());
    }
}
