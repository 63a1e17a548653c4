//! Which lost bricks the pool replaces by itself, when, and in which spare (ADR 36).
//!
//! This judges the members' reports, which are some seconds old. The replacement itself reads the disks again, as
//! `replace-brick` does.

use std::collections::BTreeMap;

use mortar_api::spares::{FailedReplacement, Loss};
use mortar_api::status::{BrickProcess, BrickReport, Disk, Trouble};
use mortar_api::volume::BrickRef;
use mortar_types::{ChildSet, SubvolId};

use super::{Observation, at, bricks, disks, snapshots};
use crate::pool::spares::Spare;
use crate::pool::{Brick, TaskMode, Volume, fence};
use crate::values::size;

/// What an arbiter needs for each file.
const INODE_BYTES: u64 = 4096;
/// No more of the time between two looks counts as waited. A leader that has stood still has seen nothing meanwhile.
const LOOK_GAP_MAX_MS: u64 = 10_000;

#[derive(Debug, Clone, Copy)]
pub struct LostBrick<'a> {
    pub volume: &'a Volume,
    pub index: usize,
    pub loss: Loss,
}

/// Why a lost brick is not replaced.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Hold {
    #[error("the pool is in maintenance")]
    Maintenance,
    #[error("the pool has no majority")]
    NoQuorum,
    #[error("an upgrade is under way")]
    Upgrade,
    #[error("{0} hosts are away, which looks like a fault of the network or the power")]
    ManyAway(usize),
    #[error("its host is not known to be down")]
    HostMayRun,
    #[error("clients still write to it")]
    StillUsed,
    #[error("brick {0} of its replica set is down too, or its disk fails")]
    OtherIsDown(BrickRef),
    #[error("it may have the only good copy, because brick {0} of its replica set is being filled")]
    OtherIsFilled(BrickRef),
    #[error("it may have the only good copy, because clients have worked without {0}")]
    OtherIsFenced(BrickRef),
    #[error(
        "it may have the only good copy, because without a witness or a quorum clients may have written to it alone"
    )]
    MayHaveServedAlone,
    #[error("it may have the only good copy of blocks that are damaged on the other bricks")]
    OthersAreDamaged,
    #[error("it may have the only copy of a snapshot")]
    OthersLackSnapshots,
    #[error("bricks are being removed from the volume")]
    Shrinking,
    #[error("no spare on a host without another brick of its set is ready and has {} free", size(*.0))]
    NoSpare(u64),
    #[error("spare {0} first fills another brick")]
    SpareIsBusy(BrickRef),
}

/// Why a spare cannot take a brick now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SpareTrouble {
    #[error("its host has not reported on it")]
    Unseen,
    #[error("its folder is missing, or its disk is not mounted")]
    Missing,
    #[error("its disk fails, hangs or is read-only")]
    Failing,
    #[error("its folder lies in a brick")]
    InBrick,
    #[error("a brick on its disk is being filled")]
    Filling,
}

/// The bricks of replicated volumes that are down because of their disk or host. None if the pool has no spares.
pub fn lost_bricks<'a>(observed: &'a Observation<'_>) -> Vec<LostBrick<'a>> {
    let volumes =
        observed.started().filter(|volume| volume.layout.heals() && !observed.state.spares.folders.is_empty());
    let bricks = volumes.flat_map(|volume| (0..volume.bricks.len()).map(move |index| (volume, index)));
    let lost = |(volume, index): (&'a Volume, usize)| {
        Some(LostBrick { volume, index, loss: loss_of(observed, volume, &volume.bricks[index])? })
    };
    bricks.filter_map(lost).collect()
}

fn loss_of(observed: &Observation<'_>, volume: &Volume, brick: &Brick) -> Option<Loss> {
    let Some(report) = observed.brick_report(volume, brick) else {
        return (!brick.reset && is_away(observed, brick.node)).then_some(Loss::Host);
    };
    match (&report.process, &report.disk) {
        _ if brick.reset => None,
        (BrickProcess::Running { .. } | BrickProcess::AtRest, _) => None,
        (_, Some(disk)) if disk.errors > 0 || disk.read_only => Some(Loss::Disk),
        (_, Some(disk)) => disk.silent.then_some(Loss::Host),
        (_, None) => Some(Loss::Host),
    }
}

fn is_away(observed: &Observation<'_>, node: uuid::Uuid) -> bool {
    !observed.nodes.get(&node).is_some_and(|seen| seen.connected || seen.report.is_some())
}

fn hold_of_pool(observed: &Observation<'_>) -> Option<Hold> {
    let members = &observed.state.members;
    let away = members.keys().filter(|node| is_away(observed, **node)).count();
    let own_program = observed.report(observed.local).map(|report| &report.program);
    let is_upgrading = members.values().any(crate::pool::Member::is_left_to_glusterfs)
        || observed.nodes.values().any(|seen| seen.has_left_in_upgrade)
        || observed.reports().any(|(_, report)| !report.outdated.is_empty() || Some(&report.program) != own_program);
    let holds = [
        (observed.state.spares.is_in_maintenance, Hold::Maintenance),
        (!observed.has_quorum, Hold::NoQuorum),
        (is_upgrading, Hold::Upgrade),
        (away > 1 && away * 4 > members.len(), Hold::ManyAway(away)),
    ];
    holds.into_iter().find_map(|(applies, hold)| applies.then_some(hold))
}

impl<'a> LostBrick<'a> {
    pub fn brick(&self) -> &'a Brick {
        &self.volume.bricks[self.index]
    }

    /// `HOST:PATH`.
    pub fn name(&self) -> String {
        at(self.brick()).to_string()
    }

    /// The other bricks of its set, with their indexes.
    pub fn others(&self) -> impl Iterator<Item = (usize, &'a Brick)> + use<'a> {
        let Self { volume, index, .. } = *self;
        volume.set_of(index).filter(move |other| *other != index).map(move |other| (other, &volume.bricks[other]))
    }

    /// Why the brick may not be lost for good. Its wait begins anew when that has passed.
    fn doubt(&self, observed: &Observation<'_>) -> Option<Hold> {
        let node = self.brick().node;
        let is_silent = |trouble: &Trouble| matches!(trouble, Trouble::Silent | Trouble::Other { .. });
        let is_down = || observed.reports().all(|(_, report)| report.unreached.get(&node).is_some_and(is_silent));
        // A write that misses the brick leaves an accusation on all that get it, and it needs all others for a quorum.
        let others = || self.others().filter_map(|(_, other)| observed.brick_report(self.volume, other));
        let is_used = || others().any(|it| it.rates.written_bytes_per_s > 0.0) && others().any(|it| !it.accuses);
        hold_of_pool(observed).or_else(|| match is_away(observed, node) {
            true if !is_down() => Some(Hold::HostMayRun),
            true if is_used() => Some(Hold::StillUsed),
            _ => None,
        })
    }

    /// The spare that gets the brick at the end of its wait.
    ///
    /// # Errors
    /// Why the brick stays.
    pub fn spare<'b>(&self, observed: &Observation<'b>) -> Result<&'b Spare, Hold> {
        self.doubt(observed).map_or(Ok(()), Err)?;
        let copies = self.good_copies(observed)?;
        if self.volume.task_in_progress().is_some_and(|task| task.mode == TaskMode::Decommission) {
            return Err(Hold::Shrinking);
        }
        let needed =
            copies.iter().filter_map(|(brick, report)| self.estimate(observed, brick, report)).min().unwrap_or(0);
        let failed = self.failures(observed);
        let spares = observed.state.spares.folders.iter();
        let apart = spares.filter(|spare| self.others().all(|(_, other)| other.node != spare.node));
        let busy = apart.clone().find(|spare| disk_of(observed, spare) == Err(SpareTrouble::Filling));
        let ready = apart.filter_map(|spare| Some((spare, disk_of(observed, spare).ok()?.bytes_free)));
        let preferred = ready.filter(|(_, free)| *free >= needed).min_by_key(|(spare, free)| {
            (failed.iter().position(|failure| failure.spare == spare.at()), std::cmp::Reverse(*free))
        });
        preferred
            .map(|(spare, _)| spare)
            .ok_or_else(|| busy.map_or(Hold::NoSpare(needed), |spare| Hold::SpareIsBusy(spare.at())))
    }

    /// The attempts to replace the brick that have failed, the latest last.
    pub(super) fn failures<'b>(&self, observed: &'b Observation<'_>) -> Vec<&'b FailedReplacement> {
        let (all, name) = (observed.leader_reports().flat_map(|report| &report.failed_replacements), self.name());
        all.filter(|failure| failure.brick == name).collect()
    }

    /// The other bricks that have every acknowledged change, unless one of the others accuses them.
    ///
    /// One that is being filled is no obstacle beside such a brick: its filling cannot end without the lost one.
    ///
    /// # Errors
    /// If there is none.
    pub fn good_copies<'b>(&self, observed: &'b Observation<'_>) -> Result<Vec<(&'a Brick, &'b BrickReport)>, Hold> {
        let (volume, mut others) = (self.volume, Vec::new());
        for (_, other) in self.others() {
            others.push((other, observed.sound(volume, other).ok_or_else(|| Hold::OtherIsDown(at(other)))?));
            if fence::fenced(observed.state, volume).any(|id| id == other.brick_id) {
                return Err(Hold::OtherIsFenced(at(other)));
            }
        }
        let is_doubted = |brick: &Brick| others.iter().any(|(_, report)| report.doubts.contains(&brick.brick_id));
        let copies = others.iter().filter(|(other, report)| !other.arbiter && report.is_whole && !is_doubted(other));
        let copies: Vec<_> = copies.copied().collect();
        if copies.is_empty() {
            let new = others.iter().find(|(_, report)| !report.is_whole).map_or_else(|| self.brick(), |(new, _)| new);
            return Err(Hold::OtherIsFilled(at(new)));
        }
        if self.brick().arbiter {
            return Ok(copies);
        }
        let set = volume.set_of(self.index);
        let is_a_quorum = bricks::quorum(volume).is_met(ChildSet::only(SubvolId(self.index - set.start)), set.len());
        let has_ended_clean = observed.brick_report(volume, self.brick()).is_some_and(|report| report.has_ended_clean);
        if is_a_quorum && !fence::is_used(volume) && !has_ended_clean {
            Err(Hold::MayHaveServedAlone)
        } else if copies.iter().all(|(_, report)| report.damage.is_some_and(|damage| damage.damaged_files > 0)) {
            Err(Hold::OthersAreDamaged)
        } else if !self.others().any(|(index, other)| !other.arbiter && snapshots::holds_all(observed, volume, index)) {
            Err(Hold::OthersLackSnapshots)
        } else {
            Ok(copies)
        }
    }

    /// The room that the brick needs, by the disk of a `copy`. Whatever else is on that disk counts as the volume's.
    fn estimate(&self, observed: &Observation<'_>, copy: &Brick, report: &BrickReport) -> Option<u64> {
        let disk = report.disk.as_ref()?;
        let beside = self.volume.bricks.iter().filter(|other| other.node == copy.node && !other.arbiter);
        let beside = beside.filter_map(|other| observed.brick_report(self.volume, other)?.disk.as_ref());
        let sharing = beside.filter(|other| other.mounted_at == disk.mounted_at).count().max(1) as u64;
        let bytes = disk.bytes_total.saturating_sub(disk.bytes_free);
        let of_inodes = disk.inodes_total.saturating_sub(disk.inodes_free).saturating_mul(INODE_BYTES);
        Some(if self.brick().arbiter { bytes.min(of_inodes) } else { bytes } / sharing)
    }
}

/// What the spare's host has reported of its disk.
pub(super) fn reported<'a>(observed: &'a Observation<'_>, spare: &Spare) -> Result<&'a Disk, SpareTrouble> {
    let own = observed.report(spare.node).and_then(|report| report.spares.iter().find(|it| it.path == spare.path));
    let disk = own.ok_or(SpareTrouble::Unseen)?.disk.as_ref();
    disk.filter(|disk| disk.silent || disk.mounted_at == spare.mounted_at).ok_or(SpareTrouble::Missing)
}

/// The disk of a spare that can take a brick now. It takes one at a time, because its free room is not known meanwhile.
pub(super) fn disk_of<'a>(observed: &'a Observation<'_>, spare: &Spare) -> Result<&'a Disk, SpareTrouble> {
    let disk = reported(observed, spare)?;
    if spare.is_in_a_brick(observed.state) {
        return Err(SpareTrouble::InBrick);
    }
    let (mut is_failing, mut is_filling) = (disks::explains(disk), false);
    for volume in observed.started() {
        for brick in volume.bricks.iter().filter(|brick| brick.node == spare.node && !brick.reset) {
            match observed.brick_report(volume, brick).and_then(|report| Some((report, report.disk.as_ref()?))) {
                Some((_, its)) if its.mounted_at != disk.mounted_at => {}
                Some((report, its)) => {
                    is_failing |= disks::explains(its);
                    is_filling |= !report.is_whole;
                }
                // A new brick is reported a few seconds late.
                None => is_filling |= std::path::Path::new(&brick.path).starts_with(&spare.path),
            }
        }
    }
    match (is_failing, is_filling) {
        (true, _) => Err(SpareTrouble::Failing),
        (false, true) => Err(SpareTrouble::Filling),
        (false, false) => Ok(disk),
    }
}

/// For how long the pool's leader has seen each brick lost without a doubt.
#[derive(Debug, Default)]
pub struct Waited(BTreeMap<String, (Loss, u64)>);

impl Waited {
    /// Takes a look that comes `elapsed_ms` after the last one. Returns the bricks whose wait is over.
    pub fn look<'a>(&mut self, observed: &'a Observation<'_>, elapsed_ms: u64) -> Vec<LostBrick<'a>> {
        let (before, mut due) = (std::mem::take(&mut self.0), Vec::new());
        for lost in lost_bricks(observed).into_iter().filter(|lost| lost.doubt(observed).is_none()) {
            // A disk that fails and hangs in turn has been lost all the time. A host that returns with a bad disk has not.
            let earlier = before.get(&lost.name()).filter(|(first, _)| *first == lost.loss || *first == Loss::Disk);
            let (loss, waited) =
                earlier.map_or((lost.loss, 0), |(loss, ms)| (*loss, ms + elapsed_ms.min(LOOK_GAP_MAX_MS)));
            self.0.insert(lost.name(), (loss, waited));
            if waited / 1000 >= u64::from(observed.state.spares.waits.seconds_after(lost.loss)) {
                due.push(lost);
            }
        }
        due
    }

    pub fn milliseconds(&self) -> BTreeMap<String, u64> {
        self.0.iter().map(|(brick, (_, waited))| (brick.clone(), *waited)).collect()
    }
}

#[cfg(test)]
mod tests {
    use mortar_api::bitrot::DamageSummary;
    use mortar_api::pool::Outdated;
    use mortar_api::status::NodeReport;

    use super::super::fixture::Pool;
    use super::*;
    use crate::pool::Command;
    use crate::pool::spares::SpareChange;

    /// For the first lost brick: the host of its spare, or why it stays.
    fn verdict(pool: &Pool) -> Option<Result<String, Hold>> {
        let observed = pool.observed();
        lost_bricks(&observed).first().map(|lost| lost.spare(&observed).map(|spare| spare.host.clone()))
    }

    fn hold(pool: &Pool) -> Hold {
        verdict(pool).expect("a brick is lost").expect_err("it stays")
    }

    fn goes_to(host: &str) -> Option<Result<String, Hold>> {
        Some(Ok(host.to_owned()))
    }

    fn fail_disk(report: &mut NodeReport) {
        report.bricks[0].process = BrickProcess::Starting;
        report.bricks[0].disk.as_mut().unwrap().errors = 1;
    }

    fn pair() -> Pool {
        Pool::replica_2().guarded().spare_on(3)
    }

    fn gfs1() -> BrickRef {
        BrickRef { host: "gfs1".to_owned(), path: "/srv/gfs/brick".to_owned() }
    }

    #[test]
    fn a_failed_disk_and_a_lost_host_are_replaced_and_a_stopped_brick_is_not() {
        assert_eq!(verdict(&pair()), None);
        assert_eq!(verdict(&pair().told(2, fail_disk)), goes_to("gfs3"));
        assert_eq!(verdict(&pair().without(2, Trouble::Silent)), goes_to("gfs3"));
        assert_eq!(verdict(&Pool::replica_3().spare_on(4).without(3, Trouble::Silent)), goes_to("gfs4"));
        assert_eq!(verdict(&pair().told(2, fail_disk).told(2, |it| it.bricks[0].process = BrickProcess::AtRest)), None);
        assert_eq!(verdict(&pair().told(2, |it| it.bricks[0].process = BrickProcess::Starting)), None);
        assert_eq!(verdict(&pair().taken_out(1).without(2, Trouble::Silent)), None);
        assert_eq!(verdict(&Pool::replica_2().guarded().told(2, fail_disk)), None, "no spares");
    }

    #[test]
    fn a_brick_that_may_have_the_only_good_copy_stays() {
        let lost = |pool: Pool| hold(&pool.without(2, Trouble::Silent));
        assert_eq!(lost(pair().fenced(1)), Hold::OtherIsFenced(gfs1()));
        assert_eq!(lost(pair().told(1, |it| it.bricks[0].is_whole = false)), Hold::OtherIsFilled(gfs1()));
        assert_eq!(lost(pair().told(1, |it| it.bricks[0].process = BrickProcess::Silent)), Hold::OtherIsDown(gfs1()));
        let damage = Some(DamageSummary { damaged_files: 1, ..DamageSummary::default() });
        assert_eq!(lost(pair().told(1, |it| it.bricks[0].damage = damage)), Hold::OthersAreDamaged);
        assert_eq!(lost(Pool::replica_2().spare_on(3)), Hold::MayHaveServedAlone);
        assert_eq!(lost(Pool::replica_3().option("cluster.quorum-type", "none").spare_on(4)), Hold::MayHaveServedAlone);
    }

    #[test]
    fn beside_a_brick_that_is_being_filled_a_third_one_must_be_beyond_doubt() {
        let pool =
            Pool::replica_3().spare_on(4).told(2, |it| it.bricks[0].is_whole = false).without(3, Trouble::Silent);
        assert_eq!(verdict(&pool), goes_to("gfs4"));
        let doubting = pool.told(2, |it| it.bricks[0].doubts = vec!["imap0-client-0".to_owned()]);
        assert!(matches!(hold(&doubting), Hold::OtherIsFilled(_)));
    }

    #[test]
    fn in_a_pool_of_two_a_disk_is_replaced_if_its_brick_has_ended_with_nothing_to_heal() {
        let pool = Pool::replica_2().spare_on(1).spare_on(2).told(2, fail_disk);
        assert_eq!(hold(&pool), Hold::MayHaveServedAlone);
        assert_eq!(verdict(&pool.told(2, |it| it.bricks[0].has_ended_clean = true)), goes_to("gfs2"));
    }

    #[test]
    fn nothing_is_replaced_in_maintenance_an_upgrade_or_a_split() {
        let lost = pair().without(2, Trouble::Silent);
        let maintenance = Command::ChangeSpares(SpareChange::Maintenance { is_on: true });
        assert_eq!(hold(&lost.clone().after(maintenance)), Hold::Maintenance);
        let outdated = Outdated { process: "heald".to_owned(), volume: None };
        assert_eq!(hold(&lost.clone().told(3, |it| it.outdated.push(outdated))), Hold::Upgrade);
        assert_eq!(hold(&lost.clone().without_quorum()), Hold::NoQuorum);
        assert_eq!(hold(&lost.clone().reported(3)), Hold::HostMayRun);
        assert_eq!(hold(&pair().without(2, Trouble::Refused)), Hold::HostMayRun);
        assert_eq!(hold(&lost.told(1, |it| it.bricks[0].rates.written_bytes_per_s = 1.0)), Hold::StillUsed);
        let five = pair().spare_on(4).spare_on(5);
        assert_eq!(hold(&five.without(2, Trouble::Silent).without(5, Trouble::Silent)), Hold::ManyAway(2));
    }

    #[test]
    fn a_host_stays_that_a_client_writes_to_without_the_third_copy() {
        let accuse = |report: &mut mortar_api::status::NodeReport| report.bricks[0].accuses = true;
        let lost = Pool::replica_3().spare_on(4).without(3, Trouble::Silent).told(1, accuse);
        let written = lost.told(1, |it| it.bricks[0].rates.written_bytes_per_s = 1.0);
        assert_eq!(hold(&written), Hold::StillUsed);
        assert_eq!(verdict(&written.told(2, accuse)), goes_to("gfs4"));
    }

    #[test]
    fn a_host_stays_that_was_the_first_of_an_upgrade() {
        let mut lost = pair().without(2, Trouble::Silent);
        lost.seen(2).has_left_in_upgrade = true;
        assert_eq!(hold(&lost), Hold::Upgrade);
    }

    #[test]
    fn a_spare_needs_room_a_sound_disk_and_a_host_outside_the_set() {
        let with =
            |change: fn(&mut Disk)| pair().told(2, fail_disk).told(3, |it| change(it.spares[0].disk.as_mut().unwrap()));
        assert_eq!(verdict(&with(|disk| disk.bytes_free = 100)), goes_to("gfs3"));
        assert_eq!(hold(&with(|disk| disk.bytes_free = 99)), Hold::NoSpare(100));
        assert_eq!(hold(&with(|disk| disk.read_only = true)), Hold::NoSpare(100));
        assert_eq!(hold(&with(|disk| disk.mounted_at = "/".to_owned())), Hold::NoSpare(100));
        assert_eq!(hold(&Pool::replica_2().guarded().spare_on(1).told(2, fail_disk)), Hold::NoSpare(100));
    }

    #[test]
    fn a_spare_that_has_failed_comes_last() {
        let pool = pair().spare_on(4).told(2, fail_disk);
        assert_eq!(verdict(&pool), goes_to("gfs3"));
        let spare = BrickRef { host: "gfs3".to_owned(), path: "/spare/bricks".to_owned() };
        let failure = FailedReplacement { brick: "gfs2:/srv/gfs/brick".to_owned(), spare, why: String::new() };
        assert_eq!(verdict(&pool.told(1, |it| it.leader.failed_replacements.push(failure))), goes_to("gfs4"));
    }

    #[test]
    fn only_unbroken_and_observed_time_counts_as_waited() {
        let (failed, away) = (pair().told(2, fail_disk), pair().without(2, Trouble::Silent));
        let mut waited = Waited::default();
        let mut looks_until_due =
            |pool: &Pool, gap_ms| (1..1000).find(|_| !waited.look(&pool.observed(), gap_ms).is_empty());
        assert_eq!(looks_until_due(&away, 3_600_000), Some(181));
        assert_eq!(looks_until_due(&failed, 2000), Some(31));
        assert_eq!(looks_until_due(&failed.clone().without_quorum(), 2000), None);
        assert_eq!(looks_until_due(&failed, 2000), Some(31));
    }
}
