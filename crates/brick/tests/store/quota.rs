//! What a store counts, and what it refuses. No daemon runs, so the brick judges by itself.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use mortar_api::quota::{FolderUse, LimitId, QuotaAnswer, QuotaQuestion, Unit};
use mortar_brick::store::StoreOptions;
use mortar_logic::quota::{self, Bounds, QuotaTerms};
use mortar_testkit::wait;
use mortar_types::fop::{Mkdir, Mknod, Rename, Rmdir, Setattr, Truncate, setattr_valid};
use mortar_types::keys::{INTERNAL_FOP, PARKING_PREFIX, RENAMES, XATTR_DHT_LINKTO};
use mortar_types::{Context, Dict, Errno, Fd, Gfid, Iatt, Pid, Value};

use crate::support::{Brick, VOLUME, bytes, gfid_req, options};

const MIB: u64 = 1 << 20;

fn brick() -> Option<Brick> {
    let mut brick = Brick::new()?;
    brick.runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    Some(brick)
}

fn limit(brick: &Brick, limits: &[(Gfid, Unit, u64)]) {
    let limits = limits
        .iter()
        .map(|&(gfid, unit, hard)| (LimitId { subject: quota::folder(gfid), unit }, Bounds { hard, soft: hard }));
    let terms =
        QuotaTerms { sets: 1, is_arbiter: false, deems_statfs: true, limits: limits.collect::<BTreeMap<_, _>>() };
    brick.store.reconfigure(StoreOptions { quota: Some(terms), ..options(brick.root()) });
}

/// `None` while the brick counts.
fn counted(brick: &Brick, folder: Gfid) -> Option<FolderUse> {
    let answer =
        brick.runtime.block_on(brick.store.answer(QuotaQuestion::Look { subjects: vec![quota::folder(folder)] }));
    let Ok(QuotaAnswer::Seen { mut folders }) = answer else { panic!("{answer:?}") };
    folders.remove(0).filter(|seen| seen.is_counted).map(|seen| seen.used)
}

fn await_count(brick: &Brick) -> FolderUse {
    assert!(wait::until(Duration::from_secs(60), || counted(brick, Gfid::ROOT).is_some()));
    counted(brick, Gfid::ROOT).unwrap()
}

fn on_disk(path: &Path) -> FolderUse {
    let mut sum = FolderUse { directories: 1, ..FolderUse::default() };
    for entry in std::fs::read_dir(path).unwrap().map(Result::unwrap).filter(|it| it.file_name() != ".glusterfs") {
        let facts = entry.metadata().unwrap();
        let bytes = if facts.is_file() { facts.size().next_multiple_of(512) } else { 0 };
        let own = if facts.is_dir() { on_disk(&entry.path()) } else { FolderUse { bytes, files: 1, directories: 0 } };
        sum = FolderUse { directories: sum.directories + own.directories, ..sum.beside(own) };
    }
    sum
}

fn resize(brick: &Brick, gfid: Gfid, offset: u64) -> Result<(), Errno> {
    brick.call(Truncate { gfid, offset, xdata: None }).map(drop)
}

#[test]
fn the_sums_are_right_when_changes_race_with_each_other_and_with_the_count() {
    let Some(brick) = brick() else { return };
    let folders: Vec<Gfid> = (0..4).map(|number| brick.mkdir(Gfid::ROOT, &number.to_string()).unwrap()).collect();
    for number in 0..1200 {
        brick.create(folders[number % 4], &format!("old{number}"), b"x").unwrap();
    }
    let work = |seed: u64| {
        let mut state = seed;
        let mut draw = |count: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % count
        };
        for _ in 0..3000 {
            let [(from, one), (to, other)] = [(); 2].map(|()| (folders[draw(4) as usize], format!("n{}", draw(3))));
            let found = brick.lookup(from, &one).map(|stat| stat.gfid);
            let _refused_or_not = match draw(8) {
                0 => brick.mkdir(from, &one).and_then(|gfid| brick.create_open(gfid, "inside")).map(drop),
                1 => brick.create_open(from, &one).map(drop),
                2 => found.and_then(|gfid| brick.link(gfid, to, &other)).map(drop),
                3 => brick.rename((from, &one), (to, &other)),
                4 => found.and_then(|gfid| resize(&brick, gfid, draw(9000))),
                5 => found.and_then(|gfid| brick.write(gfid, Fd::ANONYMOUS, draw(9000), b"data")).map(drop),
                6 => brick.call(Rmdir { parent: from, flags: 1, name: bytes(&one), xdata: None }).map(drop),
                _ => brick.unlink(from, &one),
            };
        }
    };
    std::thread::scope(|scope| {
        (1..=3).for_each(|seed| _ = scope.spawn(move || work(seed)));
        limit(&brick, &[]);
    });
    // A recount would mend any mistake, so it must not be needed here.
    assert_eq!(await_count(&brick), on_disk(brick.root()));
    for (number, folder) in folders.iter().enumerate() {
        assert_eq!(counted(&brick, *folder), Some(on_disk(&brick.root().join(number.to_string()))));
    }
}

#[test]
fn every_limit_above_a_change_holds_and_a_full_folder_can_be_tidied() {
    let Some(brick) = brick() else { return };
    let (outer, free) = (brick.mkdir(Gfid::ROOT, "outer").unwrap(), brick.mkdir(Gfid::ROOT, "free").unwrap());
    let inner = brick.mkdir(outer, "inner").unwrap();
    limit(&brick, &[(outer, Unit::Bytes, 8 * MIB), (inner, Unit::Bytes, 50 * MIB), (inner, Unit::Objects, 3)]);
    await_count(&brick);
    let (file, outside) = (brick.create(inner, "a", b"").unwrap(), brick.create(free, "b", b"data").unwrap());
    assert_eq!((resize(&brick, file, 10 * MIB), resize(&brick, file, 8 * MIB)), (Err(Errno::EDQUOT), Ok(())));
    assert_eq!(brick.write(file, Fd::ANONYMOUS, 8 * MIB, b"x").map(drop), Err(Errno::EDQUOT));
    assert_eq!(brick.link(outside, inner, "b").map(drop), Err(Errno::EDQUOT));
    assert_eq!(brick.rename((free, "b"), (outer, "b")), Err(Errno::EDQUOT));
    assert_eq!(brick.rename((Gfid::ROOT, "free"), (outer, "free")), Err(Errno::EDQUOT));
    let (old_name, new_name, xdata) = (bytes("free"), bytes("free"), Some(Dict::new().with(RENAMES, Value::Int(1))));
    brick
        .call(Rename { old_parent: Gfid::ROOT, new_parent: outer, old_name, new_name, xdata })
        .expect("it is taken back");
    brick.rename((outer, "free"), (Gfid::ROOT, "free")).unwrap();
    brick.mkdir(inner, "third").unwrap();
    brick.create(free, "new", b"data").unwrap();
    brick.rename((inner, "a"), (inner, "replaced")).unwrap();
    brick.rename((free, "new"), (inner, "replaced")).expect("the replaced file makes room");
    brick.unlink(inner, "replaced").unwrap();
    let file = brick.create(inner, "a", b"").unwrap();
    resize(&brick, file, 8 * MIB).unwrap();
    assert_eq!((brick.mkdir(inner, "fourth"), brick.mkdir(inner, "third")), (Err(Errno::EDQUOT), Err(Errno::EEXIST)));

    brick.write(file, Fd::ANONYMOUS, 0, b"over").unwrap();
    brick.rename((inner, "a"), (outer, "a")).unwrap();
    brick
        .call_as(&Context::internal(Pid::SELF_HEAL_DAEMON), Truncate { gfid: file, offset: 9 * MIB, xdata: None })
        .unwrap();
    brick.unlink(outer, "a").unwrap();
    brick.rename((Gfid::ROOT, "free"), (outer, "free")).unwrap();
    assert_eq!(counted(&brick, outer), Some(on_disk(&brick.root().join("outer"))));
}

#[test]
fn a_link_file_counts_once_it_has_become_the_file_and_a_mode_alone_hides_nothing() {
    let Some(brick) = brick() else { return };
    limit(&brick, &[]);
    await_count(&brick);
    let (moved, plain) = (Gfid::random(), brick.create(Gfid::ROOT, "plain", b"data").unwrap());
    let xdata =
        gfid_req(moved).map(|it| it.with(INTERNAL_FOP, Value::str("yes")).with(XATTR_DHT_LINKTO, Value::str("x")));
    brick.call(Mknod { parent: Gfid::ROOT, dev: 0, mode: 0o101_000, umask: 0, name: bytes("moved"), xdata }).unwrap();
    resize(&brick, moved, MIB).unwrap();
    let chmod = |gfid, mode| {
        brick
            .call(Setattr { gfid, stat: Iatt { mode, ..Iatt::default() }, valid: setattr_valid::MODE, xdata: None })
            .unwrap();
    };
    chmod(plain, 0o1000);
    assert_eq!(await_count(&brick), FolderUse { bytes: 512, files: 1, directories: 1 });
    chmod(moved, 0o644);
    assert_eq!(await_count(&brick), FolderUse { bytes: MIB + 512, files: 2, directories: 1 });
}

#[test]
fn a_file_without_notes_of_its_names_is_found_by_a_recount() {
    let Some(brick) = brick() else { return };
    brick.store.reconfigure(StoreOptions { gfid2path: false, ..options(brick.root()) });
    let folder = brick.mkdir(Gfid::ROOT, "folder").unwrap();
    let file = brick.create(folder, "old", b"data").unwrap();
    limit(&brick, &[(folder, Unit::Bytes, 4 * MIB)]);
    await_count(&brick);
    resize(&brick, file, 4 * MIB).unwrap();
    assert!(wait::until(Duration::from_secs(60), || counted(&brick, folder).is_some_and(|used| used.bytes == 4 * MIB)));
    assert_eq!(resize(&brick, file, 5 * MIB), Err(Errno::EDQUOT));
}

#[test]
fn the_parking_directory_of_heals_is_not_in_the_size_of_the_root() {
    let Some(brick) = brick() else { return };
    limit(&brick, &[]);
    let before = await_count(&brick);
    let (name, xdata) = (format!("{PARKING_PREFIX}{VOLUME}"), gfid_req(mortar_logic::heal::parking_gfid(VOLUME)));
    brick.call(Mkdir { parent: Gfid::ROOT, mode: 0o700, umask: 0, name: bytes(&name), xdata }).unwrap();
    assert_eq!(await_count(&brick), before);
}
