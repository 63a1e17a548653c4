//! The disks below this node's bricks: room, whether they can be written, and how quickly they answer.

use std::collections::{HashMap, HashSet, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mortar_api::status::Disk;
use mortar_logic::values;
use mortar_sys::mount_table::{self, Mount};
use parking_lot::Mutex;
use rustix::fs::{StatVfsMountFlags, stat, statvfs};
use rustix::io::Errno;

/// A file system that has not answered by then is silent.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Request times are averaged over this many samples.
const LOOKS: usize = 4;
/// The reserve of a brick unless `storage.reserve` says otherwise, in percent.
const RESERVE: f64 = 1.0;

/// The state of the disks that is kept between samples.
#[derive(Default)]
pub(super) struct Disks {
    /// Bricks whose file system has been asked and has not answered yet.
    asked: Arc<Mutex<HashSet<String>>>,
    /// The last result for each brick, reported while its file system does not answer.
    known: HashMap<String, Disk>,
    requests: VecDeque<HashMap<(u64, u64), Requests>>,
}

/// A line of `/proc/diskstats`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Requests {
    done: u64,
    took_ms: u64,
    under_way: u64,
}

impl Disks {
    /// Reads `/proc/diskstats`. Call it once per sample, before [`Self::look`] for the bricks.
    pub(super) fn begin(&mut self) {
        let table = std::fs::read_to_string("/proc/diskstats").unwrap_or_default();
        self.requests.push_back(parse(&table));
        if self.requests.len() > LOOKS {
            self.requests.pop_front();
        }
    }

    /// Examines the disk below `path`. `reserve` is the volume's `storage.reserve`. `None`: the path does not exist.
    pub(super) async fn look(&mut self, path: &str, reserve: Option<&str>) -> Option<Disk> {
        let silent = |known: Option<&Disk>| Some(Disk { silent: true, ..known.cloned().unwrap_or_default() });
        if !self.asked.lock().insert(path.to_owned()) {
            // The previous query still hangs. Do not block another thread.
            return silent(self.known.get(path));
        }
        let (asked, at, reserve) = (Arc::clone(&self.asked), path.to_owned(), reserve.map(str::to_owned));
        let looking = tokio::task::spawn_blocking(move || {
            let found = look_at(Path::new(&at), reserve.as_deref());
            asked.lock().remove(&at);
            found
        });
        let Ok(found) = tokio::time::timeout(ANSWER_TIMEOUT, looking).await else {
            return silent(self.known.get(path));
        };
        let (mut disk, number) = match found.ok()? {
            Ok(found) => found,
            // XFS does not even tell attributes once it has given its disk up.
            Err(Errno::IO) => return self.known.get(path).cloned(),
            Err(_) => return None,
        };
        let (request_ms, hangs) = self.speed(number);
        (disk.request_ms, disk.silent) = (request_ms, hangs);
        self.known.insert(path.to_owned(), disk.clone());
        Some(disk)
    }

    /// The average time of a device's requests, and whether the device hangs: it has requests under way and completes
    /// none.
    fn speed(&self, device: (u64, u64)) -> (Option<u64>, bool) {
        let (Some(first), Some(last)) = (self.requests.front(), self.requests.back()) else { return (None, false) };
        let (Some(before), Some(now)) = (first.get(&device), last.get(&device)) else { return (None, false) };
        let done = now.done.saturating_sub(before.done);
        let always_busy =
            self.requests.iter().all(|look| look.get(&device).is_some_and(|requests| requests.under_way > 0));
        let hangs = done == 0 && always_busy && self.requests.len() == LOOKS;
        (now.took_ms.saturating_sub(before.took_ms).checked_div(done), hangs)
    }
}

/// The disk below a folder that is not sampled. Blocks the thread.
pub(crate) fn disk_below(path: &Path) -> std::io::Result<Disk> {
    Ok(look_at(path, None)?.0)
}

/// The file system and its device's number.
fn look_at(path: &Path, reserve: Option<&str>) -> Result<(Disk, (u64, u64)), Errno> {
    let figures = statvfs(path)?;
    let device = stat(path)?.st_dev;
    let mount = mount_table::holding(path).unwrap_or_default();
    let total = figures.f_blocks.saturating_mul(figures.f_frsize);
    let free = figures.f_bfree.saturating_mul(figures.f_frsize);
    let disk = Disk {
        device: mount.source.clone(),
        mounted_at: mount.point.display().to_string(),
        bytes_total: total,
        bytes_free: free.saturating_sub(reserved(reserve, total)),
        inodes_total: figures.f_files,
        inodes_free: figures.f_ffree,
        read_only: has_given_up(&mount) || figures.f_flag.contains(StatVfsMountFlags::RDONLY),
        ..Disk::default()
    };
    Ok((disk, (u64::from(rustix::fs::major(device)), u64::from(rustix::fs::minor(device)))))
}

/// The bytes that a brick leaves free. A value up to 100 is a percentage, a larger one is a size.
fn reserved(option: Option<&str>, total: u64) -> u64 {
    let number = option.and_then(|value| values::byte_size(value.trim_end_matches('%'))).unwrap_or(RESERVE);
    if number <= 100.0 { (total as f64 * number / 100.0) as u64 } else { number as u64 }
}

/// ext4 refuses all changes after an error. Newer kernels keep such a mount `rw`, and only add an option.
fn has_given_up(mount: &Mount) -> bool {
    mount.options.iter().any(|option| option == "emergency_ro")
}

fn parse(table: &str) -> HashMap<(u64, u64), Requests> {
    let line = |line: &str| {
        let mut fields = line.split_whitespace();
        let (major, minor) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let numbers: Vec<u64> = fields.skip(1).map_while(|field| field.parse().ok()).collect();
        // Reads done and their time, writes done and theirs, requests under way (Documentation/admin-guide/iostats.rst).
        let [reads, _, _, read_ms, writes, _, _, write_ms, under_way, ..] = numbers[..] else { return None };
        Some(((major, minor), Requests { done: reads + writes, took_ms: read_ms + write_ms, under_way }))
    };
    table.lines().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_times_are_averages_and_a_disk_that_answers_nothing_is_seen() {
        let line = |done: u64, ms: u64, under_way: u64| {
            format!("   7       0 loop0 {done} 0 0 {ms} 0 0 0 0 {under_way} 1 1\n")
        };
        let looks =
            |lines: &[String]| Disks { requests: lines.iter().map(|line| parse(line)).collect(), ..Disks::default() };
        assert_eq!(looks(&[line(10, 100, 0), line(20, 4100, 3)]).speed((7, 0)), (Some(400), false));
        assert_eq!(looks(&[line(10, 100, 0), line(10, 100, 0)]).speed((7, 0)), (None, false));
        let hangs = vec![line(10, 100, 2); LOOKS];
        assert_eq!(looks(&hangs).speed((7, 0)), (None, true));
        assert_eq!(looks(&hangs).speed((8, 0)), (None, false));
    }

    #[test]
    fn an_ext4_that_has_given_up_is_read_only_although_it_says_rw() {
        let table = "1 0 8:1 / / rw - ext4 /dev/a rw,errors=remount-ro\n2 1 8:2 / /srv rw - ext4 /dev/b rw,abort,emergency_ro\n";
        assert_eq!(mount_table::parse(table.as_bytes()).iter().map(has_given_up).collect::<Vec<_>>(), [false, true]);
    }

    #[test]
    fn the_reserve_is_a_share_or_a_size() {
        assert_eq!([reserved(None, 1000), reserved(Some("2%"), 1000), reserved(Some("500"), 1000)], [10, 20, 500]);
        assert_eq!(reserved(Some("1KB"), 10_000), 1024);
    }
}
