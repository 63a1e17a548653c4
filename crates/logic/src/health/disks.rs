//! Disks below bricks: full, without inodes, read-only, failing, slow.

use std::collections::BTreeSet;

use mortar_api::status::{Disk, Finding, Remedy, Severity};

use super::faults::{self, Fault};
use super::{Observation, at, finding, remedy, remedy_on};
use crate::pool::{Brick, Volume};

/// A disk with a smaller share of free space gets a warning. This is GlusterFS's default of `cluster.min-free-disk`.
const FEW_BYTES: f64 = 0.10;
const FEW_INODES: f64 = 0.05;
const NO_INODES: f64 = 0.001;
/// The request time from which a disk counts as slow. A disk with a queue takes tens of milliseconds, and perhaps a
/// hundred during a heal.
const SLOW_MS: u64 = 300;

/// A disk with one of the bricks on it.
struct Below<'a> {
    volume: &'a Volume,
    brick: &'a Brick,
    host: &'a str,
    disk: &'a Disk,
}

pub(super) fn find(observed: &Observation<'_>) -> Vec<Finding> {
    let (mut findings, mut looked_at) = (Vec::new(), BTreeSet::new());
    for volume in observed.started() {
        for brick in volume.bricks.iter().filter(|brick| !brick.reset) {
            let Some(disk) = observed.brick_report(volume, brick).and_then(|report| report.disk.as_ref()) else {
                continue;
            };
            // Several bricks may share a disk. Report the disk once.
            if looked_at.insert((brick.node, &*disk.mounted_at)) {
                findings.extend(Below { volume, brick, host: &brick.host, disk }.find());
            }
        }
    }
    findings
}

/// Whether this disk explains that a brick does not run.
pub(super) fn explains(disk: &Disk) -> bool {
    disk.read_only || disk.errors > 0 || disk.silent
}

impl Below<'_> {
    /// The most severe finding for the disk, if any: a failing disk is not also reported as slow.
    fn find(&self) -> Option<Finding> {
        let disk = self.disk;
        if disk.read_only {
            return Some(self.read_only());
        }
        if disk.errors > 0 {
            return Some(self.errors());
        }
        if disk.silent || disk.request_ms.is_some_and(|took| took >= SLOW_MS) {
            return Some(self.slow());
        }
        self.full().or_else(|| self.inodes())
    }

    fn told(&self, fault: &Fault, what: String, remedies: Vec<Remedy>) -> Finding {
        let subject = format!("{}:{}", self.host, self.disk.mounted_at);
        Finding { volume: Some(self.volume.name.clone()), remedies, ..finding(fault, subject, what) }
    }

    fn place(&self) -> String {
        format!("{} on {}", self.disk.mounted_at, self.host)
    }

    fn brick(&self) -> String {
        at(self.brick).to_string()
    }

    fn read_only(&self) -> Finding {
        let mounted = &*self.disk.mounted_at;
        let remedies = vec![remedy_on(
            self.host,
            &["mount", "-o", "remount,rw", mounted],
            "after a look into dmesg; fsck first if it names errors",
        )];
        Finding {
            effect: Some("The brick takes no changes; volumes go on with the copies on other hosts".to_owned()),
            doing: Some(
                "The brick starts again by itself when the file system can be written, and is healed".to_owned(),
            ),
            ..self.told(&faults::DISK_READ_ONLY, format!("{} is read-only", self.place()), remedies)
        }
    }

    fn errors(&self) -> Finding {
        let reset = ["mortar", "volume", "reset-brick", &self.volume.name, &self.brick(), "start"];
        let remedies = vec![
            remedy_on(self.host, &["smartctl", "-a", &self.disk.device], "how ill is the disk?"),
            remedy(&reset, "takes the brick out, to exchange its disk"),
        ];
        let what = format!("The disk below {} answers with I/O errors", self.place());
        Finding {
            effect: Some(
                "What is only on this disk cannot be read; other copies serve where there are some".to_owned(),
            ),
            ..self.told(&faults::DISK_ERRORS, what, remedies)
        }
    }

    fn slow(&self) -> Finding {
        let reset = ["mortar", "volume", "reset-brick", &self.volume.name, &self.brick(), "start"];
        let remedies = vec![
            remedy_on(self.host, &["iostat", "-x", "2", "5"], "who keeps it busy?"),
            remedy(&reset, "works without this brick until the disk is mended"),
        ];
        let (severity, how) = match self.disk.request_ms.filter(|_| !self.disk.silent) {
            Some(took) => (Severity::Warning, format!("takes {took} ms for each request")),
            None => (Severity::Error, "does not answer".to_owned()),
        };
        Finding {
            severity,
            effect: Some(format!("Every change of volume {} waits for it", self.volume.name)),
            ..self.told(&faults::DISK_SLOW, format!("The disk below {} {how}", self.place()), remedies)
        }
    }

    fn full(&self) -> Option<Finding> {
        let share = self.disk.bytes_free as f64 / self.disk.bytes_total.max(1) as f64;
        if share >= FEW_BYTES {
            return None;
        }
        let is_full = self.disk.bytes_free == 0;
        let volume = &*self.volume.name;
        let mut remedies = vec![remedy_on(
            self.host,
            &["du", "-xh", "--max-depth=2", &self.disk.mounted_at],
            "what takes the room? Files beside the brick can go",
        )];
        if !self.volume.snapshots.kept.is_empty() {
            remedies.push(remedy(&["mortar", "snapshot", "info", "volume", volume], "what would deleting each free?"));
        }
        if self.volume.subvolumes() > 1 {
            remedies.push(remedy(
                &["mortar", "volume", "rebalance", volume, "start"],
                "moves files to bricks with more room",
            ));
        }
        let (what, effect) = if is_full {
            (format!("{} is full", self.place()), format!("New data for volume {volume} is refused (ENOSPC)"))
        } else {
            let percent = (share * 100.0).ceil();
            (
                format!("{} has {percent} % of its room left", self.place()),
                format!("Volume {volume} takes no new data when it is full"),
            )
        };
        let severity = if is_full { Severity::Error } else { Severity::Warning };
        Some(Finding { severity, effect: Some(effect), ..self.told(&faults::DISK_FULL, what, remedies) })
    }

    fn inodes(&self) -> Option<Finding> {
        // File systems that make inodes as needed have none to count.
        let share = self.disk.inodes_free as f64 / self.disk.inodes_total.max(1) as f64;
        if self.disk.inodes_total == 0 || share >= FEW_INODES {
            return None;
        }
        let is_full = share < NO_INODES;
        let mounted = &*self.disk.mounted_at;
        let left = if is_full { "no inodes".to_owned() } else { format!("{} inodes", self.disk.inodes_free) };
        let remedies = vec![remedy_on(
            self.host,
            &["du", "-x", "--inodes", "--max-depth=2", mounted],
            "where are the many files?",
        )];
        Some(Finding {
            severity: if is_full { Severity::Error } else { Severity::Warning },
            effect: Some(format!(
                "Without inodes no file can be created there, whatever room is left (volume {})",
                self.volume.name
            )),
            ..self.told(&faults::INODES_FULL, format!("{} has {left} left", self.place()), remedies)
        })
    }
}

#[cfg(test)]
mod tests {
    use mortar_api::status::{Disk, Severity};

    use super::super::fixture::Pool;

    fn with(change: impl Fn(&mut Disk)) -> Pool {
        Pool::replica_2().guarded().told(2, |report| change(report.bricks[0].disk.as_mut().expect("has a disk")))
    }

    #[test]
    fn each_ill_of_a_disk_has_its_name() {
        assert_eq!(with(|disk| disk.bytes_free = 0).found(), ["disk-full gfs2:/srv/gfs"]);
        assert_eq!(with(|disk| disk.inodes_free = 3).found(), ["inodes-full gfs2:/srv/gfs"]);
        assert_eq!(with(|disk| disk.read_only = true).found(), ["disk-read-only gfs2:/srv/gfs"]);
        assert_eq!(with(|disk| disk.errors = 1).found(), ["disk-errors gfs2:/srv/gfs"]);
        assert_eq!(with(|disk| disk.request_ms = Some(400)).found(), ["disk-slow gfs2:/srv/gfs"]);
        assert_eq!(with(|disk| disk.silent = true).found(), ["disk-slow gfs2:/srv/gfs"]);
    }

    #[test]
    fn there_is_a_warning_before_the_disk_is_full() {
        let nearly = with(|disk| disk.bytes_free = disk.bytes_total / 20).findings();
        assert_eq!((nearly[0].severity, nearly.len()), (Severity::Warning, 1));
        assert!(nearly[0].what.contains("5 %"), "{}", nearly[0].what);
        assert_eq!(with(|disk| disk.bytes_free = 0).findings()[0].severity, Severity::Error);
    }

    #[test]
    fn file_systems_without_a_number_of_inodes_are_not_short_of_them() {
        assert_eq!(with(|disk| (disk.inodes_total, disk.inodes_free) = (0, 0)).found(), Vec::<String>::new());
    }

    #[test]
    fn a_disk_that_two_bricks_share_is_told_once() {
        let pool = Pool::replica_2().guarded().second_volume().told(2, |report| {
            report.bricks.iter_mut().filter_map(|brick| brick.disk.as_mut()).for_each(|disk| disk.bytes_free = 0);
        });
        assert_eq!(pool.found(), ["disk-full gfs2:/srv/gfs"]);
    }
}
