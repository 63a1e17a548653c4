//! Mirrors that fail, fall behind, or have stopped in the middle of a promotion.

use mortar_api::mirror::{MirrorActivity, MirrorRole, MirrorState, MirrorSummary, MirrorWork};
use mortar_api::status::{BrickReport, Finding, Remedy};

use super::{Observation, faults, finding, remedy};
use crate::pool::Volume;
use crate::pool::mirror::{Handover, Mirror};
use crate::values;

/// A mirror gives its snapshots up when a disk has less than one part in so many free.
const FULL_PARTS: u64 = 20;

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    let all = observed.state.volumes.values().flat_map(|volume| volume.mirrors.all.iter().map(move |it| (volume, it)));
    all.filter_map(|(volume, mirror)| trouble(observed, volume, mirror)).collect()
}

pub fn summary(observed: &Observation<'_>, volume: &Volume, mirror: &Mirror) -> MirrorSummary {
    let told = observed.leader_reports().find_map(|report| report.mirrors.get(&mirror.key(volume)));
    let mut work = told.cloned().unwrap_or_default();
    if !mirror.calls() {
        work = MirrorWork { last: work.last, ..MirrorWork::default() };
    } else if !observed.has_quorum {
        work.failure = Some("The pool has no majority, which a snapshot needs.".to_owned());
    }
    let state = match (mirror.role, mirror.activity) {
        _ if work.failure.is_some() => MirrorState::Faulty,
        (MirrorRole::Secondary, _) if mirror.handover == Some(Handover::Wanted) => MirrorState::FailingBack,
        (MirrorRole::Secondary | MirrorRole::Promoting, _) => MirrorState::Passive,
        (_, MirrorActivity::Created) => MirrorState::Created,
        (_, MirrorActivity::Paused) => MirrorState::Paused,
        (_, MirrorActivity::Stopped) => MirrorState::Stopped,
        (_, MirrorActivity::Started) if mirror.synced.is_none() => MirrorState::Initializing,
        (_, MirrorActivity::Started) => MirrorState::Active,
    };
    let Mirror { role, settings, synced, checkpoint, .. } = *mirror;
    let (other, other_id, lag_ms) = (mirror.remote(), mirror.other.volume_id, mirror.lag_ms(observed.now_ms));
    MirrorSummary { other, other_id, role, state, settings, synced, lag_ms, checkpoint, work }
}

/// Whether a primary that cannot send is to delete the snapshots of this mirror, which keep all that has been overwritten or removed since.
/// The next transfer then compares everything, which a short outage is not worth while they take little.
pub fn must_give_way(observed: &Observation<'_>, volume: &Volume, mirror: &Mirror) -> bool {
    let is_pressed = |report: &BrickReport| {
        let is_worth_it =
            |free| mirror.is_late(observed.now_ms) || report.past.as_ref().is_some_and(|it| it.bytes > free);
        report
            .disk
            .as_ref()
            .is_some_and(|disk| disk.bytes_free < disk.bytes_total / FULL_PARTS && is_worth_it(disk.bytes_free))
    };
    let mut reports = volume.bricks.iter().filter_map(|brick| observed.brick_report(volume, brick));
    mirror.role == MirrorRole::Primary && reports.any(is_pressed)
}

fn trouble(observed: &Observation<'_>, volume: &Volume, mirror: &Mirror) -> Option<Finding> {
    let (name, other, seen) = (&volume.name, mirror.remote().to_string(), summary(observed, volume, mirror));
    let command = |verb: &str, note: &str| -> Remedy {
        remedy(&["mortar", "volume", "geo-replication", name, &other, verb], note)
    };
    let of =
        |fault, what: String| Finding { volume: Some(name.clone()), ..finding(fault, format!("{name} {other}"), what) };
    let lag = seen.lag_ms.map(|ms| values::duration(ms / 1000));
    if mirror.role == MirrorRole::Promoting {
        return Some(Finding {
            effect: Some("It takes changes neither from mounts nor from the other site".to_owned()),
            remedies: vec![command("promote", "if no such command is running")],
            ..of(&faults::PROMOTION_UNFINISHED, format!("The promotion of {name} has not ended"))
        });
    }
    let is_late = mirror.is_late(observed.now_ms);
    let mut found = match (&seen.work.failure, &lag) {
        (_, Some(lag)) if is_late => {
            let why = seen.work.failure.clone().unwrap_or_else(|| format!("It is {}", seen.state.word()));
            of(
                &faults::MIRROR_LATE,
                format!("The mirror of {name} with {other} is {lag} behind. {}", why.trim_end_matches('.')),
            )
        }
        (Some(why), _) => of(
            &faults::MIRROR_FAILING,
            format!("The mirror of {name} with {other} fails: {}", why.trim_end_matches('.')),
        ),
        (None, _) => return None,
    };
    found.effect = Some(match (mirror.role, lag) {
        (MirrorRole::Yielding, _) => "The volume is read-only until its last changes have arrived".to_owned(),
        (_, Some(lag)) => format!("A loss of the primary would take the changes of the last {lag}"),
        (_, None) => "The secondary has no whole copy yet".to_owned(),
    });
    let is_pinning =
        mirror.role == MirrorRole::Primary && volume.snapshots.kept.iter().any(|it| it.origin == mirror.origin());
    found.doing = super::snapshots::summary(observed, volume).filter(|_| is_late && is_pinning && seen.work.running.is_none()).map(|snapshots| {
        format!(
            "Its snapshot keeps what is overwritten or removed, and all snapshots take {}. It is deleted when a disk is {} % full",
            values::size(snapshots.bytes),
            100 - 100 / FULL_PARTS
        )
    });
    found.remedies = vec![match (mirror.role, seen.state) {
        (MirrorRole::Yielding, _) => command("promote", "makes it writable again"),
        (MirrorRole::Secondary, MirrorState::Passive) => command("promote", "only if the primary is lost"),
        (_, MirrorState::Stopped) => command("start", ""),
        (_, MirrorState::Paused) => command("resume", ""),
        _ => command("status", "how far is it?"),
    }];
    Some(found)
}

#[cfg(test)]
mod tests {
    use mortar_api::mirror::SyncedSnapshot;
    use uuid::Uuid;

    use super::super::fixture::Pool;
    use super::*;
    use crate::pool::mirror::MirrorSite;

    /// Its last snapshot is from the time 0.
    fn mirrored() -> Pool {
        let (mut pool, (volume_id, members, keys)) = (Pool::replica_2(), Default::default());
        let other = MirrorSite { volume: "copy".to_owned(), volume_id, members, keys };
        let synced = Some(SyncedSnapshot { id: Uuid::nil(), taken_ms: 0 });
        let mirror = Mirror::new(other, "far".to_owned(), Default::default(), MirrorRole::Primary);
        pool.volume().mirrors.all.push(Mirror { synced, activity: MirrorActivity::Stopped, ..mirror });
        pool
    }

    #[test]
    fn a_mirror_that_is_stopped_and_forgotten_becomes_a_finding() {
        let pool = mirrored();
        let found = |now_ms| find(&Observation { now_ms, ..pool.observed() });
        assert!(found(290_000).is_empty());
        assert_eq!(found(310_000)[0].remedies[0].command, "mortar volume geo-replication imap0 far::copy start");
    }

    #[test]
    fn a_mirror_gives_way_to_a_full_disk_if_it_is_late_or_keeps_much() {
        for (now_ms, bytes_free, bytes, expected) in
            [(310_000, 49, 0, true), (310_000, 50, 900, false), (5000, 20, 20, false), (5000, 20, 21, true)]
        {
            let pool = mirrored().told(2, |report| {
                report.bricks[0].disk.as_mut().unwrap().bytes_free = bytes_free;
                report.bricks[0].past = Some(mortar_api::snapshot::PastReport { bytes, ..Default::default() });
            });
            let observed = Observation { now_ms, ..pool.observed() };
            let volume = &observed.state.volumes["imap0"];
            assert_eq!(must_give_way(&observed, volume, &volume.mirrors.all[0]), expected);
        }
    }
}
