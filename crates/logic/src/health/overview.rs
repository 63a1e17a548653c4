//! The pool's nodes and volumes as the screen, the console and programs show them.

use std::collections::BTreeSet;

use mortar_api::status::{BrickSummary, Client, HealSummary, Job, Node, Rates, Room, VolumeSummary};
use mortar_api::volume::VolumePhase;

use super::{Observation, Standing, at};
use crate::pool::{self, TaskMode, VolumeState};

pub(super) fn nodes(observed: &Observation<'_>) -> Vec<Node> {
    let of = |member: &pool::Member| {
        let seen = observed.nodes.get(&member.uuid);
        Node {
            name: member.hostname.clone(),
            uuid: member.uuid,
            connected: seen.is_some_and(|seen| seen.connected || seen.report.is_some()),
            program: observed.report(member.uuid).map(|report| report.program.clone()),
            clock_ahead_ms: seen.and_then(|seen| seen.clock_ahead_ms),
        }
    };
    let mut nodes: Vec<Node> = observed.state.members.values().map(of).collect();
    nodes.sort_by(|one, other| by_number(&one.name).cmp(&by_number(&other.name)));
    nodes
}

/// Sorts names by what is before their number, and gfs2 before gfs10.
fn by_number(name: &str) -> (&str, usize, &str) {
    (name.split(|letter: char| letter.is_ascii_digit()).next().unwrap_or_default(), name.len(), name)
}

pub(super) fn volumes(observed: &Observation<'_>) -> Vec<VolumeSummary> {
    observed.state.volumes.values().map(|volume| of_volume(observed, volume)).collect()
}

fn of_volume(observed: &Observation<'_>, volume: &pool::Volume) -> VolumeSummary {
    let group = volume.layout.set_len();
    let of_brick = |(index, brick): (usize, &pool::Brick)| {
        let report = observed.brick_report(volume, brick);
        let standing = (volume.state == VolumeState::Started).then(|| observed.standing(volume, brick));
        BrickSummary {
            at: at(brick),
            node: brick.node,
            set: index / group,
            arbiter: brick.arbiter,
            online: standing == Some(Standing::Serves),
            unknown: standing == Some(Standing::Unknown),
            disk: report.and_then(|report| report.disk.clone()),
            rates: report.map(|report| report.rates).unwrap_or_default(),
            damage: report.and_then(|report| report.damage),
        }
    };
    let bricks: Vec<BrickSummary> = volume.bricks.iter().enumerate().map(of_brick).collect();
    let copies = volume.bricks.iter().take(group).filter(|brick| !brick.arbiter).count();
    let clients = volume.bricks.iter().filter_map(|brick| observed.brick_report(volume, brick));
    let mut clients: Vec<Client> = clients.flat_map(|report| report.clients.iter().cloned()).collect();
    // A client of several bricks is listed once, with the age of its oldest connection.
    clients.sort_by(|one, other| (&one.process, other.connected_ms).cmp(&(&other.process, one.connected_ms)));
    clients.dedup_by(|again, first| {
        let is_same = again.process == first.process;
        if is_same {
            first.calls += again.calls;
            first.received += again.received;
            first.sent += again.sent;
        }
        is_same
    });
    VolumeSummary {
        name: volume.name.clone(),
        state: match volume.state {
            VolumeState::Created => VolumePhase::Created,
            VolumeState::Started => VolumePhase::Started,
            VolumeState::Stopped => VolumePhase::Stopped,
        },
        copies: u32::try_from(copies).unwrap_or(u32::MAX),
        room: room(&bricks),
        rates: rates(&bricks),
        clients,
        heal: heal(observed, volume),
        job: job(observed, volume),
        snapshots: super::snapshots::summary(observed, volume),
        mirrors: volume.mirrors.all.iter().map(|it| super::mirrors::summary(observed, volume, it)).collect(),
        bricks,
    }
}

/// The volume's space: each replica set counts with its smallest disk, and bricks on one disk share it equally. `None`
/// if no disk of some set is known.
fn room(bricks: &[BrickSummary]) -> Option<Room> {
    let sharing = |brick: &BrickSummary, mounted: &str| {
        let same = |other: &&BrickSummary| {
            other.node == brick.node && other.disk.as_ref().is_some_and(|disk| disk.mounted_at == mounted)
        };
        bricks.iter().filter(same).count().max(1) as u64
    };
    let sets: BTreeSet<usize> = bricks.iter().map(|brick| brick.set).collect();
    let of_set = |set: usize| {
        let disks = bricks.iter().filter(|brick| brick.set == set && !brick.arbiter).filter_map(|brick| {
            let disk = brick.disk.as_ref()?;
            let share = sharing(brick, &disk.mounted_at);
            Some(Room { bytes_total: disk.bytes_total / share, bytes_free: disk.bytes_free / share })
        });
        disks.reduce(|one, other| Room {
            bytes_total: one.bytes_total.min(other.bytes_total),
            bytes_free: one.bytes_free.min(other.bytes_free),
        })
    };
    sets.into_iter().map(of_set).try_fold(Room::default(), |sum, set| {
        let set = set?;
        Some(Room { bytes_total: sum.bytes_total + set.bytes_total, bytes_free: sum.bytes_free + set.bytes_free })
    })
}

/// The volume's rates as clients see them: they read from one copy and write to all.
fn rates(bricks: &[BrickSummary]) -> Rates {
    let sets: BTreeSet<usize> = bricks.iter().map(|brick| brick.set).collect();
    let most = |set: usize, of: fn(&Rates) -> f64| {
        bricks.iter().filter(|brick| brick.set == set).map(|brick| of(&brick.rates)).fold(0.0, f64::max)
    };
    Rates {
        operations_per_s: bricks.iter().map(|brick| brick.rates.operations_per_s).sum(),
        read_bytes_per_s: bricks.iter().map(|brick| brick.rates.read_bytes_per_s).sum(),
        written_bytes_per_s: sets.iter().map(|set| most(*set, |rates| rates.written_bytes_per_s)).sum(),
        p99_us: bricks.iter().filter_map(|brick| brick.rates.p99_us).max(),
    }
}

pub(super) fn heal(observed: &Observation<'_>, volume: &pool::Volume) -> Option<HealSummary> {
    let reports = observed.reports().flat_map(|(_, report)| &report.heals).filter(|heal| heal.volume == volume.name);
    reports.map(|report| report.heal.clone()).reduce(|one, other| HealSummary {
        pending: one.pending.max(other.pending),
        split_brain: one.split_brain.max(other.split_brain),
        entries_per_s: one.entries_per_s + other.entries_per_s,
        bytes_per_s: one.bytes_per_s + other.bytes_per_s,
        eta_s: one.eta_s.max(other.eta_s),
    })
}

fn job(observed: &Observation<'_>, volume: &pool::Volume) -> Option<Job> {
    let task = volume.task_in_progress()?;
    let kind = match task.mode {
        TaskMode::FixLayout => "fix-layout",
        TaskMode::Rebalance | TaskMode::Force => "rebalance",
        TaskMode::Decommission => "remove-brick",
    };
    let mut job = Job {
        kind: kind.to_owned(),
        paused: task.paused,
        files: 0,
        bytes: 0,
        failures: 0,
        files_per_s: 0.0,
        bytes_per_s: 0.0,
        eta_s: None,
    };
    for progress in observed.reports().filter_map(|(_, report)| report.jobs.get(&volume.name)) {
        job.files += progress.files;
        job.bytes += progress.bytes;
        job.failures += progress.failures;
        job.files_per_s += progress.files_per_s;
        job.bytes_per_s += progress.bytes_per_s;
        job.eta_s = job.eta_s.max(progress.eta_s);
    }
    Some(job)
}

#[cfg(test)]
mod tests {
    use mortar_api::status::{Rates, Room, Trouble};

    use super::super::fixture::Pool;

    #[test]
    fn nodes_are_listed_by_name_and_number() {
        let mut names = ["mail", "gfs10", "db12", "gfs2"];
        names.sort_by(|one, other| super::by_number(one).cmp(&super::by_number(other)));
        assert_eq!(names, ["db12", "gfs2", "gfs10", "mail"]);
    }

    #[test]
    fn a_set_has_the_room_of_its_smallest_disk() {
        let pool = Pool::replica_2().told(2, |report| {
            let disk = report.bricks[0].disk.as_mut().expect("has a disk");
            (disk.bytes_total, disk.bytes_free) = (500, 400);
        });
        assert_eq!(pool.look().volumes[0].room, Some(Room { bytes_total: 500, bytes_free: 400 }));
        assert_eq!(pool.told(2, |report| report.bricks[0].disk = None).look().volumes[0].copies, 2);
    }

    #[test]
    fn what_clients_write_is_counted_once_and_not_per_copy() {
        let rates =
            Rates { operations_per_s: 10.0, read_bytes_per_s: 5.0, written_bytes_per_s: 7.0, p99_us: Some(250) };
        let busy = move |report: &mut mortar_api::status::NodeReport| report.bricks[0].rates = rates;
        let status = Pool::replica_2().told(1, busy).told(2, busy).look();
        let seen = status.volumes[0].rates;
        assert_eq!((seen.read_bytes_per_s, seen.written_bytes_per_s, seen.p99_us), (10.0, 7.0, Some(250)));
    }

    #[test]
    fn a_brick_that_nobody_sees_is_not_online() {
        let second = |trouble| {
            let brick = &Pool::replica_2().without(2, trouble).look().volumes[0].bricks[1];
            (brick.online, brick.unknown)
        };
        assert_eq!(second(Trouble::Refused), (false, true));
        assert_eq!(second(Trouble::Silent), (false, false));
    }
}
