//! A snapshot shows what the store showed when it was taken, whatever happens afterwards.

mod healing;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use mortar_brick::store::{StoreOptions, ViewRights};
use mortar_logic::snapshot::SnapshotTerms;
use mortar_testkit::wait;
use mortar_types::fop::{
    Discard, Getxattr, Mkdir, Mknod, Open, Read, Readdirp, Readlink, Rmdir, Setattr, Stat, Truncate, Unlink, Zerofill,
    setattr_valid,
};
use mortar_types::keys::INTERNAL_FOP;
use mortar_types::open_flags::O_TRUNC;
use mortar_types::{Context, Errno, Fd, Fop, Fops, Gfid, Iatt, Timespec, Value};

use crate::intents::{logging, synced};
use crate::support::{Brick, bytes, gfid_req, options};

/// Larger than a block of the past, so that files have saved and unsaved ranges.
const SIZE_MAX: u64 = 300_000;

/// Each path with its gfid, mode, owner, links and times, its contents' hash, and the xattr `user.x`.
type Picture = BTreeMap<String, (Gfid, [u32; 3], [Timespec; 2], u64, Option<Value>)>;

fn picture(brick: &Brick, layer: &dyn Fops) -> Picture {
    fn call<F: Fop>(brick: &Brick, layer: &dyn Fops, request: F) -> Result<F::Reply, Errno> {
        brick.runtime.block_on(layer.fop(&Context::default(), request)).map_err(|failure| failure.errno)
    }
    let (mut picture, mut left, fd) = (Picture::new(), vec![(String::new(), Gfid::ROOT)], Fd::ANONYMOUS);
    while let Some((path, gfid)) = left.pop() {
        let stat =
            call(brick, layer, Stat { gfid, xdata: None }).unwrap_or_else(|errno| panic!("{path}: {errno}")).stat;
        let (mut contents, mut offset, mut is_listed) = (Vec::new(), 0, !stat.is_dir());
        while !is_listed {
            let listing = call(brick, layer, Readdirp { gfid, fd, offset, size: 1000, xdata: None }).unwrap();
            (is_listed, offset) = (listing.eof, listing.entries.last().map_or(0, |last| last.entry.offset));
            let named = listing.entries.iter().filter(|it| !it.entry.name.starts_with(b"."));
            left.extend(named.map(|it| (format!("{path}/{}", String::from_utf8_lossy(&it.entry.name)), it.stat.gfid)));
        }
        while stat.is_regular() && (contents.len() as u64) < stat.size {
            let read = Read { gfid, fd, offset: contents.len() as u64, size: 100_000, flags: 0, xdata: None };
            contents
                .extend_from_slice(&call(brick, layer, read).unwrap_or_else(|errno| panic!("{path}: {errno}")).data);
        }
        if !stat.is_dir() && !stat.is_regular() {
            contents.extend_from_slice(&call(brick, layer, Readlink { gfid, size: 4096, xdata: None }).unwrap().target);
        }
        let xattr = call(brick, layer, Getxattr { gfid, name: Some(bytes("user.x")), xdata: None }).ok();
        let xattr = xattr.and_then(|reply| reply.dict?.get("user.x").cloned());
        let hash = xxhash_rust::xxh64::xxh64(&contents, stat.size * u64::from(stat.is_regular()));
        picture.insert(path, (gfid, [stat.mode, stat.uid, stat.nlink], [stat.mtime, stat.ctime], hash, xattr));
    }
    picture
}

/// The snapshots that a pool would have recorded, with their pictures.
#[derive(Default)]
struct Album {
    last: u64,
    pictures: BTreeMap<u64, Picture>,
}

impl Album {
    fn options(&self, root: &Path) -> StoreOptions {
        let kept = self.pictures.keys().map(|it| (*it, true)).collect();
        let snapshots = SnapshotTerms { last: self.last, kept, is_closed: false };
        // With checksums, every read of a view also shows that they have followed the records.
        let (sums, landfill_purge_interval) =
            (Some(mortar_brick::store::SumsOptions::default()), Some(Duration::from_secs(1)));
        StoreOptions { snapshots, sums, landfill_purge_interval, ..options(root) }
    }

    fn take(&mut self, brick: &Brick) {
        self.last += 1;
        let held = brick.runtime.block_on(brick.store.hold_changes());
        self.pictures.insert(self.last, picture(brick, &*brick.store));
        brick.runtime.block_on(brick.store.take_snapshot(self.last, held)).unwrap();
        brick.store.reconfigure(self.options(brick.root()));
    }

    fn delete(&mut self, brick: &Brick, number: u64) {
        self.pictures.remove(&number);
        brick.store.reconfigure(self.options(brick.root()));
    }

    fn check(&self, brick: &Brick) {
        for (number, taken) in &self.pictures {
            let shown = picture(brick, &*brick.store.view(*number, ViewRights::default()).expect("it is held"));
            let mut paths = taken.keys().chain(shown.keys());
            let differs = paths.find(|path| taken.get(*path) != shown.get(*path));
            assert_eq!(differs.map(|path| (number, path, taken.get(path), shown.get(path))), None);
        }
    }

    /// Waits until the epochs of deleted snapshots are gone.
    fn await_merges(&self, brick: &Brick) {
        let epochs = || std::fs::read_dir(brick.root().join(".glusterfs/mortar/past")).map_or(1, Iterator::count);
        assert!(wait::until(Duration::from_secs(60), || epochs() == self.pictures.len() + 1));
    }
}

fn brick() -> Option<Brick> {
    let brick = Brick::new()?.reopened_as(|root| Album::default().options(root));
    // The root has no times of its own before.
    brick.create(Gfid::ROOT, "first", b"").unwrap();
    Some(brick)
}

/// Changes of all kinds, also a healer's, on a few names. Many of them fail.
struct Churn {
    state: u64,
    /// Every file and every directory that has existed. A healer never gives the gfid of one to the other.
    known: [Vec<Gfid>; 2],
    open: Vec<(Gfid, Fd)>,
}

impl Churn {
    fn new(seed: u64) -> Self {
        Self { state: seed, known: Default::default(), open: Vec::new() }
    }

    fn draw(&mut self, count: u64) -> u64 {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.state >> 33) % count
    }

    /// A name, up to two directories deep.
    fn place(&mut self, brick: &Brick) -> (Gfid, String) {
        let mut parent = Gfid::ROOT;
        for _ in 0..self.draw(4) {
            let found = brick.lookup(parent, &format!("n{}", self.draw(5)));
            parent = found.ok().filter(Iatt::is_dir).map_or(parent, |stat| stat.gfid);
        }
        (parent, format!("n{}", self.draw(5)))
    }

    fn step(&mut self, brick: &Brick) {
        let ((parent, name), (to, other), fd) = (self.place(brick), self.place(brick), Fd::ANONYMOUS);
        let gfid = brick.lookup(parent, &name).map_or(Gfid::TRASH, |stat| stat.gfid);
        let (offset, size, fill) = (self.draw(SIZE_MAX), self.draw(SIZE_MAX / 4) + 1, self.draw(255) as u8 + 1);
        let (data, step) = (vec![fill; size as usize], self.draw(23));
        let of_kind = self.known[usize::from(step == 22)].clone();
        let former = of_kind.get(self.draw(of_kind.len() as u64 + 1) as usize).copied();
        let gone = former.filter(|gfid| brick.lookup_gfid(*gfid).is_err()).unwrap_or_else(Gfid::random);
        let healing = gfid_req(gone).map(|xdata| xdata.with(INTERNAL_FOP, Value::Int(1)));
        let _refused_or_not = match step {
            0..=2 => brick.create(parent, &name, &data.repeat(3)).map(|gfid| self.known[0].push(gfid)),
            3 => brick.mkdir(parent, &name).map(|gfid| self.known[1].push(gfid)),
            4 => brick.symlink(parent, &name, &other).map(drop),
            5 => brick.link(gfid, to, &other).map(drop),
            6 | 7 => brick.rename((parent, &name), (to, &other)),
            8 | 9 => brick.unlink(parent, &name),
            10 => brick.call(Rmdir { parent, flags: i32::from(fill < 80), name: bytes(&name), xdata: None }).map(drop),
            11..=13 => brick.write(gfid, fd, offset, &data).map(drop),
            14 => brick.call(Truncate { gfid, offset, xdata: None }).map(drop),
            15 => brick.call(Discard { gfid, fd, offset, size, xdata: None }).map(drop),
            16 => brick.call(Zerofill { gfid, fd, offset, size, xdata: None }).map(drop),
            17 => brick.setxattr(gfid, "user.x", &data[..data.len().min(usize::from(fill))]),
            18 => {
                let stat = Iatt { uid: fill.into(), mode: 0o700 | u32::from(fill & 7), ..Iatt::default() };
                brick
                    .call(Setattr { gfid, stat, valid: setattr_valid::UID | setattr_valid::MODE, xdata: None })
                    .map(drop)
            }
            19 => {
                let flags = if fill < 80 { O_TRUNC | 1 } else { 1 };
                brick.open(gfid, flags).map(|fd| self.open.push((gfid, fd)))
            }
            20 => self.open.pop().map_or(Ok(()), |(gfid, fd)| {
                let written = brick.write(gfid, fd, offset / 4, &data).map(drop);
                brick.release(gfid, fd);
                written
            }),
            21 => brick
                .call(Mknod { parent, dev: 0, mode: 0o100_644, umask: 0, name: bytes(&name), xdata: healing })
                .map(drop),
            _ => {
                brick.call(Mkdir { parent, mode: 0o755, umask: 0, name: bytes(&name), xdata: gfid_req(gone) }).map(drop)
            }
        };
    }
}

#[test]
fn snapshots_stay_through_changes_deletions_and_restarts() {
    let seeds = std::env::var("MORTAR_SEEDS").map_or(4, |count| count.parse().unwrap());
    for seed in 0..seeds {
        let Some(mut brick) = brick() else { return };
        let (mut album, mut churn) = (Album::default(), Churn::new(seed));
        for _ in 0..25 {
            (0..churn.draw(60)).for_each(|_| churn.step(&brick));
            match churn.draw(10) {
                0..=4 => album.take(&brick),
                5..=8 => {
                    let at = churn.draw(album.pictures.len() as u64 + 1) as usize;
                    album.pictures.keys().nth(at).copied().into_iter().for_each(|number| album.delete(&brick, number));
                }
                _ => {
                    album.await_merges(&brick);
                    churn.open.clear();
                    brick = brick.reopened_as(|root| album.options(root));
                }
            }
            album.check(&brick);
        }
        (1..=album.last).for_each(|number| album.delete(&brick, number));
        album.await_merges(&brick);
    }
}

#[test]
fn snapshots_are_read_and_merged_while_the_store_changes() {
    let Some(mut brick) = brick() else { return };
    brick.runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let (mut album, has_ended, brick) = (Album::default(), AtomicBool::new(false), &brick);
    std::thread::scope(|scope| {
        for seed in [1, 2] {
            let (mut churn, has_ended) = (Churn::new(seed), &has_ended);
            scope.spawn(move || {
                (0..5000).take_while(|_| !has_ended.load(Ordering::Relaxed)).for_each(|_| churn.step(brick));
            });
        }
        for round in 1..=15 {
            album.take(brick);
            album.check(brick);
            if round % 3 == 0 {
                [round - round % 2, round - 2].into_iter().for_each(|number| album.delete(brick, number));
            }
        }
        has_ended.store(true, Ordering::Relaxed);
    });
    album.await_merges(brick);
    album.check(brick);
}

#[test]
fn snapshots_survive_power_cuts() {
    let Some((disk, mut brick)) = logging("snapshots_survive_power_cuts") else { return };
    let (mut album, mut churn) = (Album::default(), Churn::new(7));
    let image = brick.create(Gfid::ROOT, "image", &[1; SIZE_MAX as usize]).unwrap();
    for round in 0..6_u8 {
        (0..40).for_each(|_| churn.step(&brick));
        synced(&brick, Gfid::ROOT, &format!("before{round}"), b"mail");
        album.take(&brick);
        (0..40).for_each(|_| churn.step(&brick));
        synced(&brick, Gfid::ROOT, &format!("after{round}"), b"mail");
        brick.write(image, Fd::ANONYMOUS, u64::from(round) * 40_000, &[round + 2; 50_000]).unwrap();
        // The new bytes reach the disk without a commit of the journal.
        let file = std::fs::File::open(brick.root().join("image")).unwrap();
        mortar_sys::file::write_back(std::os::fd::AsFd::as_fd(&file), mortar_sys::file::WriteBack::Finish).unwrap();
        drop(file);
        churn.open.clear();
        brick = brick.reopened_as(|root| {
            assert!(wait::until(Duration::from_secs(10), || disk.lose_power().is_ok()));
            album.options(root)
        });
        album.check(&brick);
    }
}

#[test]
fn damage_stays_visible_when_it_is_saved_and_merged() {
    use std::os::unix::fs::FileExt as _;
    let (Some(brick), mut album) = (Brick::new(), Album::default()) else { return };
    brick.store.reconfigure(album.options(brick.root()));
    let [changed, removed] = ["changed", "removed"].map(|name| brick.create(Gfid::ROOT, name, &[7; 100_000]).unwrap());
    album.take(&brick);
    brick.write(changed, Fd::ANONYMOUS, 70_000, b"saved by the first").unwrap();
    album.take(&brick);
    for gfid in [changed, removed] {
        std::fs::File::options().write(true).open(brick.handle(gfid)).unwrap().write_all_at(&[6], 5000).unwrap();
    }
    brick.write(changed, Fd::ANONYMOUS, 0, &[8; 8192]).unwrap();
    brick.unlink(Gfid::ROOT, "removed").unwrap();
    album.delete(&brick, 2);
    album.await_merges(&brick);
    let view = brick.store.view(1, ViewRights::default()).unwrap();
    for (gfid, offset) in [changed, removed].into_iter().flat_map(|gfid| [0, 4096, 8192].map(|at| (gfid, at))) {
        let read = mortar_types::fop::Read { gfid, fd: Fd::ANONYMOUS, offset, size: 4096, flags: 0, xdata: None };
        let found = brick.runtime.block_on(view.fop(&brick.ctx(), read)).map(|it| it.data).map_err(|it| it.errno);
        assert_eq!(found, if offset == 4096 { Err(Errno::EIO) } else { Ok(vec![7; 4096].into()) });
    }
}

#[test]
fn what_comes_and_goes_between_two_snapshots_leaves_nothing() {
    let Some((_disk, brick)) = logging("what_comes_and_goes_between_two_snapshots_leaves_nothing") else { return };
    Album::default().take(&brick);
    brick.create(Gfid::ROOT, "tmp", b"mail").unwrap();
    brick.rename((Gfid::ROOT, "tmp"), (Gfid::ROOT, "new")).unwrap();
    brick.unlink(Gfid::ROOT, "new").unwrap();
    let count = |folder: &str| {
        std::fs::read_dir(brick.root().join(".glusterfs/mortar/past/1.held").join(folder)).unwrap().count()
    };
    assert_eq!(
        ["inodes", &format!("names/{}", Gfid::ROOT), "ranges", "ends"].map(count),
        [1, 0, 0, 0],
        "only the root"
    );
}

#[test]
fn a_change_that_cannot_be_saved_is_not_made() {
    let Some(brick) = brick() else { return };
    let (root, gfid) = (Gfid::ROOT, brick.create(Gfid::ROOT, "file", b"kept").unwrap());
    brick.mkdir(root, "dir").unwrap();
    let mut album = Album::default();
    album.take(&brick);
    std::fs::remove_dir(brick.root().join(".glusterfs/mortar/past/1.held/inodes")).unwrap();
    let outcomes = [
        brick.write(gfid, Fd::ANONYMOUS, 0, b"lost").map(drop),
        brick.open(gfid, O_TRUNC | 2).map(drop),
        brick.setxattr(gfid, "user.x", b"x"),
        brick.create_open(root, "new").map(drop),
        brick.mkdir(root, "new").map(drop),
        brick.symlink(root, "new", "file").map(drop),
        brick.link(gfid, root, "new").map(drop),
        brick.rename((root, "file"), (root, "new")),
        brick.unlink(root, "file"),
        brick.rmdir(root, "dir"),
    ];
    assert_eq!(outcomes, [Err(Errno::ENOENT); 10]);
    assert_eq!(picture(&brick, &*brick.store), album.pictures[&1]);
}

#[test]
fn a_view_has_the_rights_of_its_time_and_changes_nothing() {
    let Some(brick) = brick() else { return };
    let gfid = brick.create(Gfid::ROOT, "file", b"secret").unwrap();
    let chmod = |mode| {
        let stat = Iatt { mode, ..Iatt::default() };
        brick.call(Setattr { gfid, stat, valid: setattr_valid::MODE, xdata: None }).unwrap();
    };
    let mut album = Album::default();
    chmod(0o600);
    album.take(&brick);
    chmod(0o644);
    let view = brick.store.view(1, ViewRights::default()).unwrap();
    let open = |uid, flags| {
        let ctx = Context { uid, gid: uid, ..Context::default() };
        brick.runtime.block_on(view.fop(&ctx, Open { gfid, flags, xdata: None })).map(drop).map_err(|it| it.errno)
    };
    assert_eq!([open(0, 0), open(1000, 0), open(0, 1)], [Ok(()), Err(Errno::EACCES), Err(Errno::EROFS)]);
    album.delete(&brick, 1);
    assert_eq!(open(0, 0), Err(Errno::EIO));
}

#[test]
fn a_limited_host_reads_only_its_folder_and_what_it_may_open() {
    let Some(brick) = brick() else { return };
    let (folder, root) = (brick.mkdir(Gfid::ROOT, "folder").unwrap(), Gfid::ROOT);
    let files = [(folder, "removed"), (folder, "left"), (root, "came"), (folder, "secret")];
    let files = files.map(|(parent, name)| brick.create(parent, name, b"x").unwrap());
    let stat = Iatt { mode: 0o600, ..Iatt::default() };
    brick.call(Setattr { gfid: files[3], stat, valid: setattr_valid::MODE, xdata: None }).unwrap();
    Album::default().take(&brick);
    brick.unlink(folder, "removed").unwrap();
    brick.rename((folder, "left"), (root, "left")).unwrap();
    brick.rename((root, "came"), (folder, "came")).unwrap();
    let view = brick.store.view(1, ViewRights { is_of_pool: false, folder: Some(folder), is_squashed: true }).unwrap();
    let read = |gfid| {
        let (ctx, fd) = (Context { uid: 1000, gid: 1000, ..Context::default() }, Fd::ANONYMOUS);
        let reading = view.fop(&ctx, Read { gfid, fd, offset: 0, size: 1, flags: 0, xdata: None });
        brick.runtime.block_on(reading).map(drop).map_err(|it| it.errno)
    };
    assert_eq!(files.map(read), [Ok(()), Ok(()), Err(Errno::ESTALE), Err(Errno::EACCES)]);
}

#[test]
fn a_view_waits_for_the_slow_rename_of_a_directory() {
    let Some(brick) = brick() else { return };
    let (dir, mut album) = (brick.mkdir(Gfid::ROOT, "old").unwrap(), Album::default());
    album.take(&brick);
    let brick = brick.reopened_as(|root| album.options(root));
    let staged = brick.root().join(format!(".glusterfs/mortar/{dir}"));
    std::os::unix::fs::symlink(format!("../../00/00/{}/new", Gfid::ROOT), &staged).unwrap();
    std::fs::rename(brick.root().join("old"), brick.root().join("new")).unwrap();
    let (view, handle) = (brick.store.view(1, ViewRights::default()).unwrap(), brick.handle(dir));
    let renaming = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(500));
        std::fs::rename(staged, handle).unwrap();
    });
    assert!(brick.runtime.block_on(view.fop(&Context::default(), Stat { gfid: dir, xdata: None })).is_ok());
    renaming.join().unwrap();
}

#[test]
fn a_snapshot_has_the_inodes_that_were_left_without_handles() {
    let Some(brick) = brick() else { return };
    let (dir, mut album) = (brick.mkdir(Gfid::ROOT, "dir").unwrap(), Album::default());
    let handles = [dir, brick.create(dir, "file", b"text").unwrap()].map(|gfid| brick.handle(gfid));
    album.take(&brick);
    album.check(&brick.reopened_as(|root| {
        handles.iter().for_each(|handle| std::fs::remove_file(handle).unwrap());
        album.options(root)
    }));
}

#[test]
fn deleting_a_snapshot_frees_what_no_other_has() {
    let Some(brick) = brick() else { return };
    let (mut album, mebibyte) = (Album::default(), vec![1; 1 << 20]);
    let image = brick.create(Gfid::ROOT, "image", &mebibyte).unwrap();
    brick.create(Gfid::ROOT, "of-both", &mebibyte.repeat(4)).unwrap();
    album.take(&brick);
    brick.write(image, Fd::ANONYMOUS, 0, &mebibyte).unwrap();
    brick.create(Gfid::ROOT, "of-second", &mebibyte.repeat(2)).unwrap();
    album.take(&brick);
    brick.write(image, Fd::ANONYMOUS, 0, &mebibyte).unwrap();
    ["of-both", "of-second"].into_iter().for_each(|name| brick.unlink(Gfid::ROOT, name).unwrap());
    let frees = || {
        let measured = brick.runtime.block_on(brick.store.measure_snapshots()).unwrap();
        measured.into_iter().map(|(number, bytes)| (number, bytes >> 20)).collect::<BTreeMap<_, _>>()
    };
    assert_eq!(frees(), [(1, 1), (2, 3)].into());
    album.delete(&brick, 1);
    assert_eq!(frees(), [(2, 7)].into());
}

#[test]
fn a_store_at_rest_holds_changes_back_and_serves_reads() {
    let Some(brick) = Brick::new() else { return };
    let (gfid, ctx) = (brick.create(Gfid::ROOT, "file", b"").unwrap(), brick.ctx());
    brick.runtime.block_on(async {
        let rest = brick.store.come_to_rest().await.unwrap();
        let unlink = Unlink { parent: Gfid::ROOT, name: "file".into(), flags: 0, xdata: None };
        let mut removal = brick.store.call(&ctx, unlink.into());
        assert!(removal.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())).is_pending());
        assert!(brick.store.call(&ctx, Stat { gfid, xdata: None }.into()).await.is_ok());
        drop(rest);
        assert!(removal.await.is_ok());
    });
}
