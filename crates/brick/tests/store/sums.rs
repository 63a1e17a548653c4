//! Checksums: damage is found and repaired, and neither a change nor a power cut passes for damage.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mortar_api::bitrot::ScrubReport;
use mortar_brick::store::{BrickDialer, Store, StoreOptions, SumsOptions};
use mortar_testkit::loop_disk::LoopDisk;
use mortar_types::fop::{CopyFileRange, Discard, Fallocate, Rchecksum, Truncate, Zerofill};
use mortar_types::open_flags::{O_APPEND, O_RDWR, O_TRUNC, O_WRONLY};
use mortar_types::{Context, Dict, Errno, Fd, Fops, Gfid, Outcome, Reply, Request, Value, keys};

use crate::intents::{Random, unused_on};
use crate::support::{Brick, bytes, gfid_req, options};

fn with_sums(root: &Path) -> StoreOptions {
    let sums = SumsOptions { other_copies: vec!["other".to_owned()], ..SumsOptions::default() };
    StoreOptions { sums: Some(sums), ..options(root) }
}

fn summing() -> Option<Brick> {
    Some(Brick::new()?.reopened_as(with_sums))
}

/// The other brick, as its server shows it.
#[derive(Clone)]
struct Neighbour(Arc<Store>);

impl std::fmt::Debug for Neighbour {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Neighbour")
    }
}

#[async_trait::async_trait]
impl BrickDialer for Neighbour {
    async fn connect(&self, _: &str, _: Option<u64>) -> Result<Arc<dyn Fops>, Errno> {
        Ok(Arc::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl Fops for Neighbour {
    async fn call(&self, _: &Context, request: Request) -> Outcome<Reply> {
        let Request::Read(read) = request else { panic!("a repair only reads") };
        Ok(self.0.read_unchecked(read).await?.into())
    }

    fn name(&self) -> &'static str {
        "neighbour"
    }
}

fn put(brick: &Brick, gfid: Gfid, contents: &[u8]) {
    let name = bytes(&gfid.to_string());
    let mknod =
        mortar_types::fop::Mknod { parent: Gfid::ROOT, dev: 0, mode: 0o644, umask: 0, name, xdata: gfid_req(gfid) };
    brick.call(mknod).unwrap();
    brick.write(gfid, Fd::ANONYMOUS, 0, contents).unwrap();
}

/// Two copies of a file, whose sums are stored. The first brick can ask the second.
fn pair() -> Option<(Brick, Brick, Gfid, Vec<u8>)> {
    let (gfid, contents) = (Gfid::random(), (0..2_500_000_u32).map(|at| (at % 253) as u8).collect::<Vec<_>>());
    let [one, other] = [summing()?, summing()?].map(|brick| {
        put(&brick, gfid, &contents);
        brick.come_to_rest();
        brick.reopened_as(with_sums)
    });
    one.store.reach_other_bricks_by(Arc::new(Neighbour(Arc::clone(&other.store))));
    Some((one, other, gfid, contents))
}

fn on_disk(brick: &Brick, gfid: Gfid) -> std::fs::File {
    std::fs::OpenOptions::new().read(true).write(true).open(brick.handle(gfid)).unwrap()
}

fn flip(brick: &Brick, gfid: Gfid, at: u64) {
    let (file, mut byte) = (on_disk(brick, gfid), [0]);
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 4], at).unwrap();
}

fn scrub(brick: &Brick) -> ScrubReport {
    scrub_until(brick, |report| report.running.is_none())
}

fn scrub_until(brick: &Brick, is_enough: impl Fn(&ScrubReport) -> bool) -> ScrubReport {
    let ended = async {
        brick.store.scrub_report(true).expect("it keeps sums");
        loop {
            tokio::time::sleep(Duration::from_millis(5)).await;
            if let Some(report) = brick.store.scrub_report(false).filter(|it| is_enough(it) || it.running.is_none()) {
                return report;
            }
        }
    };
    brick.runtime.block_on(async {
        tokio::select! {
            report = ended => report,
            () = Arc::clone(&brick.store).scrub() => unreachable!("it never returns"),
        }
    })
}

#[test]
fn every_way_to_contents_gets_the_right_bytes() {
    let Some((brick, other, gfid, contents)) = pair() else { return };
    let sum = |brick: &Brick| {
        brick
            .call(Rchecksum { gfid, fd: Fd::ANONYMOUS, offset: 0, len: 1 << 20, flags: 0, xdata: None })
            .unwrap()
            .strong
    };
    let (copy, right_sum) = (brick.create(Gfid::ROOT, "copy", b"x").unwrap(), sum(&other));
    flip(&other, gfid, 20_000);
    let ways: [&dyn Fn() -> bool; 4] = [
        &|| brick.read_all(gfid).unwrap() == contents,
        &|| brick.read(gfid, Fd::ANONYMOUS, 4999, 3).unwrap() == contents[4999..5002],
        &|| sum(&brick) == right_sum,
        &|| {
            let (fd_in, fd_out, size) = (Fd::ANONYMOUS, Fd::ANONYMOUS, 9000);
            let request = CopyFileRange {
                gfid_in: gfid,
                gfid_out: copy,
                fd_in,
                fd_out,
                offset_in: 0,
                offset_out: 0,
                size,
                flags: 0,
                xdata: None,
            };
            brick.call(request).is_ok() && brick.read_all(copy).unwrap() == contents[..9000]
        },
    ];
    for (number, way) in ways.iter().enumerate() {
        flip(&brick, gfid, 5000);
        let time = || on_disk(&brick, gfid).metadata().unwrap().modified().unwrap();
        let before = time();
        assert!(way() && std::fs::read(brick.handle(gfid)).unwrap() == contents, "way {number}");
        assert_eq!(time(), before);
    }

    let asked = || Some(Dict::new().with(keys::CONTENT, Value::Uint(1 << 16)));
    let has_contents =
        || brick.lookup_with(Gfid::ROOT, "copy", asked()).unwrap().xdata.unwrap().contains(keys::CONTENT);
    assert!(has_contents());
    flip(&brick, copy, 1);
    assert!(!has_contents());
}

#[test]
fn a_file_gets_its_size_back() {
    let Some((brick, other, gfid, contents)) = pair() else { return };
    for size in [3_000_000, 70_000, 0] {
        on_disk(&brick, gfid).set_len(size).unwrap();
        assert_eq!(brick.lookup(Gfid::ROOT, &gfid.to_string()).unwrap().size, 2_500_000);
        assert!(brick.read_all(gfid).unwrap() == contents, "after {size}");
    }

    on_disk(&brick, gfid).write_all_at(b"junk", 2_500_000).unwrap();
    brick.write(gfid, brick.open(gfid, O_WRONLY | O_APPEND).unwrap(), 0, b"line").unwrap();
    assert!(brick.read_all(gfid).unwrap() == [&contents[..], b"line"].concat());

    let empty = Gfid::random();
    [&brick, &other].into_iter().for_each(|brick| put(brick, empty, b""));
    on_disk(&brick, empty).write_all_at(b"junk", 0).unwrap();
    assert_eq!((brick.stat(empty).unwrap().size, scrub(&brick).damaged), (0, vec![]));
    assert_eq!(std::fs::read(brick.handle(empty)).unwrap(), b"");
}

#[test]
fn what_no_copy_has_is_refused_and_named_until_it_is_overwritten() {
    let Some((brick, other, gfid, contents)) = pair() else { return };
    [&brick, &other].into_iter().for_each(|brick| flip(brick, gfid, 5000));
    flip(&brick, gfid, 2_499_999);
    let report = scrub(&brick);
    assert_eq!((report.damage.repaired_blocks, report.last.unwrap().bytes), (1, 2_500_000));
    let named: Vec<_> = report.damaged.iter().flat_map(|it| it.ranges.iter().map(|range| (&it.path, range))).collect();
    assert_eq!(named, [(&format!("/{gfid}"), &(4096..8192))]);
    assert_eq!(brick.read_all(gfid), Err(Errno::EIO));
    assert_eq!(brick.read(gfid, Fd::ANONYMOUS, 0, 4096).unwrap(), contents[..4096]);

    brick.write(gfid, Fd::ANONYMOUS, 4096, &contents[4096..8192]).unwrap();
    assert!(brick.read_all(gfid).unwrap() == contents);
    assert_eq!(scrub(&brick).damaged, []);
}

#[test]
fn a_small_write_hides_no_damage_and_leaves_none() {
    let Some((brick, other, gfid, mut contents)) = pair() else { return };
    // One flip lies beside the write. The other lies under it, and so spoils the sum.
    for (flipped, at) in [(5000, 4100), (9001, 9000)] {
        flip(&brick, gfid, flipped);
        [&brick, &other].into_iter().for_each(|brick| _ = brick.write(gfid, Fd::ANONYMOUS, at, b"new").unwrap());
        contents[at as usize..][..3].copy_from_slice(b"new");
        assert!(brick.read_all(gfid).unwrap() == contents);
    }
}

#[test]
fn a_lost_ledger_fails_no_read_and_is_made_again() {
    let spoilers: [fn(&Path); 3] = [
        |sums| std::fs::write(sums.join("overwrites"), "mortar sums 2").unwrap(),
        |sums| {
            let mut bytes = std::fs::read(sums.join("sums.redb")).unwrap();
            bytes.iter_mut().skip(4096).step_by(7).for_each(|byte| *byte ^= 0x55);
            std::fs::write(sums.join("sums.redb"), bytes).unwrap();
        },
        // GlusterFS has served the brick.
        |sums| std::fs::write(sums.join("../../health_check"), "2026-11-23 03:28:53").unwrap(),
    ];
    for spoil in spoilers {
        let Some((brick, _other, gfid, mut contents)) = pair() else { return };
        flip(&brick, gfid, 0);
        contents[0] ^= 4;
        let brick = brick.reopened_as(|root| {
            spoil(&root.join(".glusterfs/mortar/sums"));
            with_sums(root)
        });
        assert!(brick.read_all(gfid).unwrap() == contents);
        let brick = brick.reopened_as(with_sums);
        assert_eq!(scrub(&brick).damaged, []);
        flip(&brick, gfid, 0);
        assert_eq!(brick.read_all(gfid), Err(Errno::EIO));
    }
}

#[test]
fn a_scrub_goes_on_after_a_restart() {
    let Some(brick) = summing() else { return };
    (1..=200).for_each(|first| put(&brick, Gfid([first; 16]), b"mail"));
    let has_begun = |report: &ScrubReport| report.running.is_some_and(|pass| pass.files > 0);
    let before = scrub_until(&brick, has_begun).running;
    brick.come_to_rest();
    let Brick { scratch, store, runtime, .. } = brick;
    drop((runtime, store));
    let brick = Brick::over(scratch, with_sums);
    assert_eq!(brick.store.scrub_report(false).unwrap().running, before);
    assert_eq!(scrub(&brick).last.map(|pass| (pass.files, pass.bytes)), Some((200, 800)));
}

fn change_at_random(brick: &Brick, random: &mut Random, files: &[Gfid]) {
    let (gfid, from) = (files[random.below(files.len() as u64) as usize], files[0]);
    let name = gfid.to_string();
    if brick.lookup(Gfid::ROOT, &name).is_err() {
        put(brick, gfid, &[9; 6000]);
    }
    let scale = [1, 4096, 1 << 18][random.below(3) as usize];
    let (offset, size) = (random.below(9) * scale + random.below(2), 1 + random.below(5) * scale);
    let fd = brick.open(gfid, [O_RDWR, O_WRONLY, O_WRONLY, O_RDWR | O_TRUNC][random.below(13) as usize / 4]).unwrap();
    let end = brick.stat(gfid).unwrap().size;
    let changed = match random.below(11) {
        0 => brick.call(Truncate { gfid, offset, xdata: None }).map(drop),
        1 => brick.call(Discard { gfid, fd, offset, size, xdata: None }).map(drop),
        2 => brick.call(Zerofill { gfid, fd, offset, size, xdata: None }).map(drop),
        3 => brick.call(Fallocate { gfid, fd, flags: random.below(2) as u32, offset, size, xdata: None }).map(drop),
        4 if gfid != from && brick.stat(from).is_ok() => {
            let (fd_in, size) = (Fd::ANONYMOUS, size as u32);
            let request = CopyFileRange {
                gfid_in: from,
                gfid_out: gfid,
                fd_in,
                fd_out: fd,
                offset_in: 0,
                offset_out: offset,
                size,
                flags: 0,
                xdata: None,
            };
            brick.call(request).map(drop)
        }
        5 => brick.unlink(Gfid::ROOT, &name),
        turn => {
            let bytes = vec![1 + random.below(255) as u8; size as usize];
            brick.write(gfid, fd, if turn < 8 { end } else { offset }, &bytes).map(drop)
        }
    };
    changed.unwrap();
    // Contents reach the disk at any time, also without their inode.
    if random.below(3) == 0 && brick.handle(gfid).exists() {
        let file = on_disk(brick, gfid);
        mortar_sys::file::write_back(std::os::fd::AsFd::as_fd(&file), mortar_sys::file::WriteBack::Finish).unwrap();
    } else if random.below(3) == 0 {
        brick.fsync(gfid, fd).unwrap();
    }
    brick.release(gfid, fd);
}

#[test]
fn no_change_and_no_power_cut_passes_for_damage() {
    let test = "no_change_and_no_power_cut_passes_for_damage";
    let cuts = std::env::var("MORTAR_SEEDS").map_or(8, |count| count.parse().unwrap());
    let mounts: [fn(&LoopDisk); 2] = [|disk| disk.mount_ext4().unwrap(), |disk| disk.mount_xfs().unwrap()];
    for (mkfs, mount) in [("mkfs.ext4", "e2fsprogs"), ("mkfs.xfs", "xfsprogs")].into_iter().zip(mounts) {
        let Some((disk, brick)) = unused_on(test, mkfs, mount) else { return };
        let (mut brick, files) = (brick.reopened_as(with_sums), [(); 6].map(|()| Gfid::random()));
        for seed in 1..=cuts {
            let mut random = Random(seed * 0x9e37_79b9);
            for _ in 0..1 + random.below(3) {
                brick.come_to_rest();
                (0..random.below(25)).for_each(|_| change_at_random(&brick, &mut random, &files));
            }
            assert_eq!(scrub(&brick).damaged, [], "before cut {seed} on {}", mkfs.0);
            disk.fail().unwrap();
            let Brick { scratch, store, runtime, .. } = brick;
            drop((runtime, store));
            disk.remount().unwrap();
            brick = Brick::over(scratch, with_sums);
            let report = scrub(&brick);
            assert_eq!((report.damaged, report.damage.repaired_blocks), (vec![], 0), "cut {seed} on {}", mkfs.0);
        }
        for gfid in files.into_iter().filter(|gfid| brick.stat(*gfid).is_ok_and(|stat| stat.size > 0)) {
            flip(&brick, gfid, brick.stat(gfid).unwrap().size - 1);
            assert_eq!(brick.read_all(gfid), Err(Errno::EIO), "every file has sums again");
        }
    }
}
