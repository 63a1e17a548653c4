//! `volume profile` and `volume top` in GlusterFS's words (`cli/src/cli-rpc-ops.c: cmd_profile_volume_brick_out`,
//! `gf_cli_top_volume_cbk`).

use std::fmt::Write as _;

use mortar_api::metrics::{Counted, FileCount, OperationCounts};
use mortar_api::profile::{BrickProfile, BrickTop, ProfileAction};
use mortar_logic::calendar::CivilTime;

use crate::profile::{Parts, TopBy};

/// Block sizes on one line.
const SIZES_PER_LINE: usize = 3;

pub(super) fn steered(name: &str, action: ProfileAction) -> String {
    let verb = if action == ProfileAction::Start { "Starting" } else { "Stopping" };
    format!("{verb} volume profile on {name} has been successful \n")
}

pub(super) fn profile(action: ProfileAction, parts: Parts, bricks: &[BrickProfile]) -> String {
    let mut text = String::new();
    for brick in bricks {
        let title = format!("Brick: {}", brick.brick);
        let _ = writeln!(text, "{title}\n{}", "-".repeat(title.len()));
        match &brick.stats {
            None => text.push_str("Brick is not online.\n \n"),
            Some(_) if action == ProfileAction::Clear => text.push_str("Cleared stats.\n"),
            Some(stats) => {
                if parts != Parts::Interval {
                    text.push_str("Cumulative Stats:\n");
                    counted(&mut text, &stats.cumulative, stats.cumulative_s);
                }
                if parts != Parts::Cumulative {
                    let _ = writeln!(text, "Interval {} Stats:", stats.interval_number);
                    counted(&mut text, &stats.interval, stats.interval_s);
                }
            }
        }
    }
    text
}

fn counted(text: &mut String, counted: &Counted, seconds: u64) {
    let sizes: Vec<(usize, u64, u64)> = sizes(counted).filter(|(_, reads, writes)| reads + writes > 0).collect();
    for line in sizes.chunks(SIZES_PER_LINE) {
        let cells = |cell: fn(&(usize, u64, u64)) -> String| line.iter().map(cell).collect::<String>();
        let _ = writeln!(text, "   Block Size:{}", cells(|(size, ..)| format!("{size:>19}b+ ")));
        let _ = writeln!(text, " No. of Reads:{}", cells(|(_, reads, _)| format!("{reads:>21} ")));
        let _ = writeln!(text, "No. of Writes:{}\n ", cells(|(.., writes)| format!("{writes:>21} ")));
    }
    if !counted.operations.is_empty() {
        text.push_str(" %-latency   Avg-latency   Min-Latency   Max-Latency   No. of calls         Fop\n");
        text.push_str(" ---------   -----------   -----------   -----------   ------------        ----\n");
        let all: f64 = counted.operations.iter().map(|operation| operation.total_ns as f64).sum();
        let mut operations: Vec<&OperationCounts> = counted.operations.iter().collect();
        operations.sort_by_key(|operation| operation.total_ns);
        for operation in operations {
            let OperationCounts { kind, count, total_ns, min_ns, max_ns, .. } = operation;
            let (share, average) = (*total_ns as f64 * 100.0 / all.max(1.0), average(operation));
            let (min, max) = (*min_ns as f64, *max_ns as f64);
            let _ =
                writeln!(text, "{share:>10.2} {average:>10.2} ns {min:>10.2} ns {max:>10.2} ns {count:>14} {kind:>11}");
        }
    }
    let (read, written) = (counted.bytes_read, counted.bytes_written);
    let _ = writeln!(
        text,
        " \n    Duration: {seconds} seconds\n   Data Read: {read} bytes\nData Written: {written} bytes\n "
    );
}

pub(super) fn average(operation: &OperationCounts) -> f64 {
    operation.total_ns as f64 / operation.count.max(1) as f64
}

/// The block size of each histogram slot, with its number of reads and writes.
pub(super) fn sizes(counted: &Counted) -> impl Iterator<Item = (usize, u64, u64)> {
    const SLOTS: usize = 32;
    let of = |sizes: &[u64], at: usize| sizes.get(at).copied().unwrap_or(0);
    (0..SLOTS).map(move |at| (1 << at, of(&counted.read_sizes, at), of(&counted.write_sizes, at)))
}

/// The `limit` files with the highest values of `by`, highest first. Files with a value of zero are left out.
pub(super) fn ordered(by: TopBy, files: &[FileCount], limit: usize) -> Vec<&FileCount> {
    let mut files: Vec<&FileCount> = files.iter().filter(|file| by.of(file) > 0.0).collect();
    files.sort_by(|one, other| by.of(other).total_cmp(&by.of(one)).then_with(|| one.path.cmp(&other.path)));
    files.truncate(limit);
    files
}

pub(super) fn top(by: TopBy, bricks: &[BrickTop], limit: usize) -> String {
    let mut text = String::new();
    for brick in bricks {
        let _ = writeln!(text, "Brick: {}", brick.brick);
        let Some(files) = &brick.files else {
            text.push_str("Brick is not online.\n");
            continue;
        };
        if by == TopBy::Open {
            let _ =
                writeln!(text, "Current open fds: {}, Max open fds: {}, Max openfd time: N/A", brick.open, brick.open);
        }
        let is_speed = matches!(by, TopBy::ReadPerf | TopBy::WritePerf);
        if is_speed {
            let _ = writeln!(text, "MBps {:<47} {:<26}\n==== {:<47} {:<26}", "Filename", "Time", "========", "====");
        } else {
            text.push_str("Count\t\tfilename\n=======================\n");
        }
        for file in ordered(by, files, limit) {
            let path = mortar_logic::terminal_text::visible(&file.path);
            if is_speed {
                let (clock, micros) = when(by, file);
                let _ = writeln!(text, "{:>4} {path:<47} {clock} +0000.{micros:06}", by.of(file) as u64);
            } else {
                let _ = writeln!(text, "{}\t\t{path}", by.of(file) as u64);
            }
        }
    }
    text
}

/// When the fastest transfer was: date and time, and microseconds.
pub(super) fn when(by: TopBy, file: &FileCount) -> (String, u64) {
    let at_ms = if by == TopBy::ReadPerf { file.fastest_read.at_ms } else { file.fastest_write.at_ms };
    (CivilTime::from_seconds(at_ms / 1000).to_string(), at_ms % 1000 * 1000)
}

#[cfg(test)]
mod tests {
    use mortar_api::metrics::Speed;
    use mortar_api::profile::Stats;
    use mortar_api::volume::BrickRef;

    use super::*;

    fn brick() -> BrickRef {
        BrickRef { host: "gfs1".to_owned(), path: "/srv/gfs/b".to_owned() }
    }

    /// Columns and texts as GlusterFS 10.3 prints them.
    #[test]
    fn a_profile_is_written_as_glusterfs_does() {
        let operation = |kind: &str, count, total_ns, min_ns, max_ns| OperationCounts {
            kind: kind.to_owned(),
            count,
            total_ns,
            min_ns,
            max_ns,
            ..OperationCounts::default()
        };
        let mut cumulative = Counted {
            operations: vec![
                operation("READ", 6, 632_585, 54_452, 174_617),
                operation("GETXATTR", 1, 87_203, 87_203, 87_203),
            ],
            bytes_read: 524_300,
            bytes_written: 1_572_900,
            read_sizes: vec![0; 32],
            write_sizes: vec![0; 32],
            ..Counted::default()
        };
        for (slot, reads, writes) in [(2, 2, 6), (16, 0, 18), (17, 4, 3)] {
            (cumulative.read_sizes[slot], cumulative.write_sizes[slot]) = (reads, writes);
        }
        let stats = Stats { cumulative, cumulative_s: 16, interval_number: 2, interval_s: 1, ..Stats::default() };
        let text = profile(
            ProfileAction::Info { peek: true },
            Parts::All,
            &[BrickProfile { brick: brick(), stats: Some(stats) }],
        );
        let expected = "Brick: gfs1:/srv/gfs/b
----------------------
Cumulative Stats:
   Block Size:                  4b+               65536b+              131072b+ 
 No. of Reads:                    2                     0                     4 
No. of Writes:                    6                    18                     3 
 
 %-latency   Avg-latency   Min-Latency   Max-Latency   No. of calls         Fop
 ---------   -----------   -----------   -----------   ------------        ----
     12.12   87203.00 ns   87203.00 ns   87203.00 ns              1    GETXATTR
     87.88  105430.83 ns   54452.00 ns  174617.00 ns              6        READ
 
    Duration: 16 seconds
   Data Read: 524300 bytes
Data Written: 1572900 bytes
 
Interval 2 Stats:
 
    Duration: 1 seconds
   Data Read: 0 bytes
Data Written: 0 bytes
 
";
        assert_eq!(text, expected);
    }

    #[test]
    fn files_are_listed_as_glusterfs_does() {
        let fastest_read = Speed { mb_per_s: 1.9, at_ms: 1_798_008_756_676 };
        let file = |path: &str, reads| FileCount { path: path.to_owned(), reads, fastest_read, ..FileCount::default() };
        let files = Some(vec![file("/e/f3", 1), file("/d/big2", 2)]);
        let bricks = [BrickTop { brick: brick(), files, open: 0 }];
        let counts = "Brick: gfs1:/srv/gfs/b\nCount\t\tfilename\n=======================\n2\t\t/d/big2\n1\t\t/e/f3\n";
        assert_eq!(top(TopBy::Read, &bricks, 100), counts);
        let speeds = "Brick: gfs1:/srv/gfs/b
MBps Filename                                        Time                      
==== ========                                        ====                      
   1 /d/big2                                         2026-12-23 06:52:36 +0000.676000
";
        assert_eq!(top(TopBy::ReadPerf, &bricks, 1), speeds);
        assert!(top(TopBy::Open, &bricks, 9).contains("Current open fds: 0, Max open fds: 0, Max openfd time: N/A\n"));
    }
}
