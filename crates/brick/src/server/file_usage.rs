//! Which files and directories clients use most, for `volume top` and `mortar top`.
//!
//! Counted by inode in a table of bounded size: when it is full, the half that was used least is forgotten, so that what is used
//! much stays and its counts are right.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use mortar_api::metrics::{FileCount, Speed};
use mortar_types::fop::Getxattr;
use mortar_types::{Context, Fops, Gfid, Reply, Request};
use parking_lot::Mutex;

/// The number of tables, so that threads that count different files seldom wait for each other.
const SHARDS: usize = 8;
const FILES_PER_SHARD: usize = 1024;
/// The smallest transfer whose speed counts: shorter ones say more about the clock than about the disk.
const SPEED_BYTES_MIN: u64 = 4096;

/// What a request does with which file, as far as it is counted here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Use {
    Open(Gfid),
    Create,
    Read(Gfid),
    Write(Gfid, u64),
    Opendir(Gfid),
    Readdir(Gfid),
}

impl Use {
    pub(super) fn of(request: &Request) -> Option<Self> {
        Some(match request {
            Request::Open(request) => Self::Open(request.gfid),
            Request::Create(_) => Self::Create,
            Request::Read(request) => Self::Read(request.gfid),
            Request::Write(request) => Self::Write(request.gfid, request.data.len() as u64),
            Request::Opendir(request) => Self::Opendir(request.gfid),
            Request::Readdir(request) => Self::Readdir(request.gfid),
            Request::Readdirp(request) => Self::Readdir(request.gfid),
            _ => return None,
        })
    }
}

#[derive(Default)]
pub(super) struct FileUsage([Mutex<HashMap<Gfid, FileCount>>; SHARDS]);

impl FileUsage {
    pub(super) fn count(&self, done: Use, reply: &Reply, took: Duration) {
        let gfid = match (done, reply) {
            (Use::Open(gfid) | Use::Read(gfid) | Use::Write(gfid, _) | Use::Opendir(gfid) | Use::Readdir(gfid), _) => {
                gfid
            }
            (Use::Create, Reply::CreateReply(created)) => created.stat.gfid,
            (Use::Create, _) => return,
        };
        let mut files = self.0[usize::from(gfid.0[15]) % SHARDS].lock();
        if files.len() >= FILES_PER_SHARD && !files.contains_key(&gfid) {
            forget_half(&mut files);
        }
        let file = files.entry(gfid).or_default();
        match (done, reply) {
            (Use::Open(_) | Use::Create, _) => file.opens += 1,
            (Use::Opendir(_), _) => file.opendirs += 1,
            (Use::Readdir(_), _) => file.readdirs += 1,
            (Use::Write(_, bytes), _) => {
                file.writes += 1;
                file.written_bytes += bytes;
                fastest(&mut file.fastest_write, bytes, took);
            }
            (Use::Read(_), Reply::ReadReply(read)) => {
                file.reads += 1;
                file.read_bytes += read.data.len() as u64;
                fastest(&mut file.fastest_read, read.data.len() as u64, took);
            }
            (Use::Read(_), _) => {}
        }
    }

    /// The top `limit` files by each count, with their paths. `volume` is asked for the paths.
    pub(super) async fn busiest(&self, volume: &dyn Fops, limit: usize) -> Vec<FileCount> {
        let all: Vec<(Gfid, FileCount)> = self
            .0
            .iter()
            .flat_map(|shard| shard.lock().iter().map(|(gfid, file)| (*gfid, file.clone())).collect::<Vec<_>>())
            .collect();
        let mut shown = HashSet::new();
        for key in KEYS {
            let mut order: Vec<&(Gfid, FileCount)> = all.iter().filter(|(_, file)| key(file) > 0.0).collect();
            order.sort_by(|(_, one), (_, other)| key(other).total_cmp(&key(one)));
            shown.extend(order.into_iter().take(limit).map(|(gfid, _)| *gfid));
        }
        let mut busiest = Vec::new();
        for (gfid, file) in all.into_iter().filter(|(gfid, _)| shown.contains(gfid)) {
            busiest.push(FileCount { path: path(volume, gfid).await, ..file });
        }
        busiest
    }
}

/// What files are ordered by.
const KEYS: [fn(&FileCount) -> f64; 7] = [
    |file| file.opens as f64,
    |file| file.reads as f64,
    |file| file.writes as f64,
    |file| file.opendirs as f64,
    |file| file.readdirs as f64,
    |file| file.fastest_read.mb_per_s,
    |file| file.fastest_write.mb_per_s,
];

fn forget_half(files: &mut HashMap<Gfid, FileCount>) {
    let uses = |file: &FileCount| file.opens + file.reads + file.writes + file.opendirs + file.readdirs;
    let mut counts: Vec<u64> = files.values().map(uses).collect();
    let middle = counts.len() / 2;
    let (_, median, _) = counts.select_nth_unstable(middle);
    let median = *median;
    files.retain(|_, file| uses(file) > median);
}

fn fastest(fastest: &mut Speed, bytes: u64, took: Duration) {
    let mb_per_s = bytes as f64 / 1e6 / took.as_secs_f64().max(1e-6);
    if bytes >= SPEED_BYTES_MIN && mb_per_s > fastest.mb_per_s {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        *fastest = Speed { mb_per_s, at_ms: u64::try_from(now.as_millis()).unwrap_or(0) };
    }
}

/// The file's path from the volume's root; `gfid:` and the gfid when the file no longer has a name.
pub(super) async fn path(volume: &dyn Fops, gfid: Gfid) -> String {
    const KEY: &str = "glusterfs.ancestry.path";
    if gfid.is_root() {
        return "/".to_owned();
    }
    let request = Getxattr { gfid, name: Some(Bytes::from_static(KEY.as_bytes())), xdata: None };
    let answer = volume.fop(&Context::default(), request).await.ok();
    let value = answer.and_then(|reply| reply.dict).and_then(|dict| dict.get_bytes(KEY).cloned());
    let path = value.as_deref().and_then(|value| value.split(|byte| *byte == 0).next());
    match path.map(String::from_utf8_lossy) {
        Some(path) if path.starts_with('/') => path.trim_end_matches('/').to_owned(),
        _ => format!("gfid:{gfid}"),
    }
}

#[cfg(test)]
mod tests {
    use mortar_types::Fd;
    use mortar_types::fop::{AckReply, OpenReply};

    use super::*;

    fn opened() -> Reply {
        OpenReply { fd: Fd(1), xdata: None }.into()
    }

    fn gfid(number: u64) -> Gfid {
        Gfid(u128::from(number + 1).to_be_bytes())
    }

    fn known(files: &FileUsage) -> Vec<FileCount> {
        files.0.iter().flat_map(|shard| shard.lock().values().cloned().collect::<Vec<_>>()).collect()
    }

    #[test]
    fn what_is_used_much_stays_when_many_files_come_by() {
        let files = FileUsage::default();
        for _ in 0..9 {
            files.count(Use::Open(gfid(7)), &opened(), Duration::ZERO);
        }
        for number in 0..100_000 {
            files.count(Use::Open(gfid(number)), &opened(), Duration::ZERO);
        }
        let known = known(&files);
        assert!(known.len() <= SHARDS * FILES_PER_SHARD, "{}", known.len());
        assert_eq!(known.iter().map(|file| file.opens).max(), Some(10));
    }

    #[test]
    fn the_fastest_transfer_is_kept() {
        let files = FileUsage::default();
        let written: Reply = AckReply { xdata: None }.into();
        for ms in [4, 1, 2] {
            files.count(Use::Write(gfid(0), 1_000_000), &written, Duration::from_millis(ms));
        }
        let file = &known(&files)[0];
        assert_eq!((file.writes, file.written_bytes), (3, 3_000_000));
        assert!((file.fastest_write.mb_per_s - 1000.0).abs() < 1.0, "{file:?}");
    }
}
