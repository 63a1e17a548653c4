//! Synced writes in the intent log: they survive a power cut, and their replay undoes nothing that came after them.

use std::process::Command;

use mortar_types::fop::{Create, Truncate, Write};
use mortar_types::open_flags::{O_CREAT, O_EXCL, O_RDWR, O_SYNC, O_TRUNC};
use mortar_types::{Along, Errno, Fd, Gfid, ThenSync};

use crate::intents::{LOG, Random, is_logged, logging, unused_on, wait_for_log};
use crate::support::{Brick, bytes, gfid_req, xattrs_on_disk};

/// More synced writes in a row than the log waits for.
const STREAK: usize = 12;
/// Larger than a file that the log takes as a whole.
const OLD_BYTES: usize = 70_000;

/// An open file, and what it must hold.
struct Table {
    gfid: Gfid,
    fd: Fd,
    name: String,
    contents: Vec<u8>,
}

/// How a write asks for its sync.
#[derive(Clone, Copy)]
enum Syncs {
    Not,
    Data,
    All,
    ByFlag,
}

impl Table {
    fn new(brick: &Brick, name: &str, size: usize) -> Self {
        let (gfid, reply) = brick.create_open(Gfid::ROOT, name).unwrap();
        let mut table = Self { gfid, fd: reply.fd, name: name.to_owned(), contents: Vec::new() };
        table.write(brick, 0, &vec![b'.'; size], Syncs::Not);
        table
    }

    fn write(&mut self, brick: &Brick, at: usize, data: &[u8], syncs: Syncs) {
        let (flags, then_sync) = match syncs {
            Syncs::Not => (0, None),
            Syncs::Data => (0, Some(ThenSync::Data)),
            Syncs::All => (0, Some(ThenSync::All)),
            Syncs::ByFlag => (O_SYNC, None),
        };
        let write = Write { flags, then_sync, ..Write::new(self.gfid, self.fd, at as u64, data.to_vec()) };
        assert_eq!(brick.call(write).unwrap().is_synced, then_sync.is_some());
        self.contents.resize(self.contents.len().max(at + data.len()), 0);
        self.contents[at..at + data.len()].copy_from_slice(data);
    }

    fn append_streak(&mut self, brick: &Brick) {
        for _ in 0..STREAK {
            self.write(brick, self.contents.len(), b"line\n", Syncs::Data);
        }
    }

    /// Makes a change that no record of a write covers.
    fn change(&mut self, brick: &Brick, kind: u64, at: usize) {
        let gfid = self.gfid;
        match kind {
            0 => self.write(brick, at, b"not synced", Syncs::Not),
            1 => self.write(brick, at / 2, &[b'L'; 20_000], Syncs::All),
            2 => {
                brick.call(Truncate { gfid, offset: at as u64, xdata: None }).unwrap();
                self.contents.resize(at, 0);
            }
            3 => {
                brick.release(gfid, brick.open(gfid, O_RDWR | O_TRUNC).unwrap());
                self.contents.clear();
            }
            4 => brick.setxattr(gfid, "user.note", &at.to_be_bytes()).unwrap(),
            _ => {
                let new = format!("{}+", self.name);
                brick.rename((Gfid::ROOT, &self.name), (Gfid::ROOT, &new)).unwrap();
                self.name = new;
            }
        }
    }

    fn is_whole_on(&self, brick: &Brick) -> bool {
        brick.read_all(self.gfid).is_ok_and(|found| found == self.contents)
    }
}

#[test]
fn appends_survive_a_power_cut_with_their_times() {
    let test = "appends_survive_a_power_cut_with_their_times";
    let xfs = unused_on(test, ("mkfs.xfs", "xfsprogs"), |disk| disk.mount_xfs().expect("an XFS"));
    for (disk, brick) in [logging(test), xfs].into_iter().flatten() {
        wait_for_log(&brick);
        let mut tables = [("old", OLD_BYTES), ("new", 1)].map(|(name, size)| Table::new(&brick, name, size));
        tables.iter_mut().for_each(|table| table.append_streak(&brick));
        assert!(is_logged(&brick, tables[0].gfid));
        let times = |brick: &Brick| {
            tables.each_ref().map(|table| brick.stat(table.gfid).map(|stat| (stat.mtime, stat.ctime)).unwrap())
        };
        let before = times(&brick);
        let brick = brick.reopened_with(|_| disk.lose_power().expect("nothing is open"));
        assert!(tables.iter().all(|table| table.is_whole_on(&brick)));
        assert_eq!(times(&brick), before);
    }
}

#[test]
fn writes_that_need_no_commit_of_the_journal_stay_out_of_the_log() {
    let Some((_disk, brick)) = logging("writes_that_need_no_commit_of_the_journal_stay_out_of_the_log") else { return };
    let mut table = Table::new(&brick, "f", OLD_BYTES);
    (0..2 * STREAK).for_each(|at| table.write(&brick, at, b"x", Syncs::Data));
    assert!(!is_logged(&brick, table.gfid));
    (0..STREAK).for_each(|at| table.write(&brick, at, b"y", Syncs::All));
    assert!(is_logged(&brick, table.gfid));
}

#[test]
fn no_write_is_replayed_into_a_new_file_with_the_same_gfid() {
    let Some((_disk, brick)) = logging("no_write_is_replayed_into_a_new_file_with_the_same_gfid") else { return };
    let mut table = Table::new(&brick, "f", OLD_BYTES);
    table.append_streak(&brick);
    brick.release(table.gfid, table.fd);
    brick.unlink(Gfid::ROOT, "f").unwrap();
    let (flags, xdata) = (O_RDWR | O_CREAT | O_EXCL, gfid_req(table.gfid));
    brick
        .call(Create {
            parent: Gfid::ROOT,
            flags,
            mode: 0o644,
            umask: 0,
            name: bytes("f"),
            along: Along::NOTHING,
            xdata,
        })
        .unwrap();
    assert_eq!(brick.reopened().read_all(table.gfid), Ok(Vec::new()));
}

#[test]
fn an_unsynced_write_is_on_the_disk_when_its_client_forgets_it() {
    let Some((disk, brick)) = logging("an_unsynced_write_is_on_the_disk_when_its_client_forgets_it") else { return };
    let clock = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let pass = |seconds| clock.block_on(async { tokio::time::sleep(std::time::Duration::from_secs(seconds)).await });
    clock.spawn(std::sync::Arc::clone(&brick.store).commit_in_time(drop));
    pass(1);
    let file = brick.create(Gfid::ROOT, "f", b"mail").unwrap();
    pass(59);
    drop(clock);
    let brick = brick.reopened_with(|_| disk.lose_power().expect("nothing is open"));
    assert_eq!(brick.read_all(file), Ok(b"mail".to_vec()));
}

#[test]
fn more_writes_than_the_log_holds_survive_a_power_cut() {
    let Some((disk, brick)) = logging("more_writes_than_the_log_holds_survive_a_power_cut") else { return };
    let mut table = Table::new(&brick, "f", OLD_BYTES);
    for number in 0..1200 {
        table.write(&brick, number * 7919 % OLD_BYTES, &[number as u8; 16_000], Syncs::All);
    }
    assert!(table.is_whole_on(&brick.reopened_with(|_| disk.lose_power().expect("nothing is open"))));
}

/// The writes overlap, so the log must have them in the order in which the file got them.
#[test]
fn writers_at_the_same_moment_lose_nothing_in_a_power_cut() {
    let Some((disk, brick)) = logging("writers_at_the_same_moment_lose_nothing_in_a_power_cut") else { return };
    let mut table = Table::new(&brick, "f", OLD_BYTES);
    table.append_streak(&brick);
    std::thread::scope(|scope| {
        for writer in 0..4 {
            let (brick, gfid) = (&brick, table.gfid);
            scope.spawn(move || {
                let fd = brick.open(gfid, O_RDWR | O_SYNC).unwrap();
                for number in 0..100 {
                    brick.write(gfid, fd, number * 1000, &[writer; 1500]).unwrap();
                }
            });
        }
    });
    table.contents = brick.read_all(table.gfid).unwrap();
    assert!(table.is_whole_on(&brick.reopened_with(|_| disk.lose_power().expect("nothing is open"))));
}

/// A replay would put the earlier records over the write.
#[test]
fn a_write_is_not_called_synced_while_earlier_records_cannot_be_retracted() {
    let test = "a_write_is_not_called_synced_while_earlier_records_cannot_be_retracted";
    let Some((_disk, brick)) = logging(test) else { return };
    let mut table = Table::new(&brick, "f", OLD_BYTES);
    table.append_streak(&brick);
    assert!(Command::new("chattr").arg("+i").arg(brick.root().join(LOG)).status().unwrap().success());
    let Table { gfid, fd, .. } = table;
    let write = Write { then_sync: Some(ThenSync::All), ..Write::new(gfid, fd, table.contents.len() as u64 - 1, "x") };
    assert!(!brick.call(write).unwrap().is_synced);
    assert_eq!(brick.fsync(gfid, fd), Err(Errno::EIO));
}

/// A streak, another change, and some more synced writes. A killed brick loses nothing, and a power cut nothing that a
/// sync has followed.
#[test]
fn any_change_after_a_streak_stands() {
    let Some((disk, mut brick)) = logging("any_change_after_a_streak_stands") else { return };
    let mut random = Random(0x9E37_79B9_7F4A_7C15);
    for (is_cut, writes_after) in [(false, 0), (true, 0), (true, 1), (true, STREAK), (false, STREAK)] {
        // Each kind alone, because the commit of the journal for one file would save the others too.
        for kind in 0..6 {
            let case = format!("cut-{is_cut}-kind-{kind}-writes-{writes_after}");
            let mut table = Table::new(&brick, &case, OLD_BYTES);
            let mut write = |table: &mut Table| {
                let data = vec![random.below(256) as u8; 1 + random.below(9000) as usize];
                let syncs = [Syncs::All, Syncs::ByFlag][random.below(2) as usize];
                table.write(&brick, OLD_BYTES - 5000 + random.below(9000) as usize, &data, syncs);
            };
            (0..STREAK).for_each(|_| write(&mut table));
            assert!(is_logged(&brick, table.gfid), "{case}");
            table.change(&brick, kind, OLD_BYTES);
            (0..writes_after).for_each(|_| write(&mut table));
            if is_cut && writes_after == 0 {
                brick.fsync(table.gfid, table.fd).unwrap();
            }
            let xattrs = xattrs_on_disk(&brick.root().join(&table.name));
            brick = brick.reopened_with(|_| {
                if is_cut {
                    disk.lose_power().expect("nothing is open");
                }
            });
            assert!(table.is_whole_on(&brick), "{case}");
            assert_eq!(xattrs_on_disk(&brick.root().join(&table.name)), xattrs, "{case}");
            wait_for_log(&brick);
        }
    }
}
