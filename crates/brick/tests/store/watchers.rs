//! The step before a change, the record after it, and the barrier. The model's test adds up the records of most requests.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use mortar_brick::store::{Change, StoreOptions, Watcher, Watchers};
use mortar_testkit::wait;
use mortar_types::fop::{CopyFileRange, Put, Rmdir, Stat, Unlink};
use mortar_types::open_flags::O_TRUNC;
use mortar_types::{Errno, Fd, Fops as _, Gfid, Iatt};
use parking_lot::Mutex;

use crate::intents::{logging, synced};
use crate::support::{Brick, gfid_req, options, xattrs_on_disk};

/// What a brick holds.
#[derive(Clone, Default, PartialEq, Debug)]
struct Holdings {
    names: BTreeMap<(Gfid, Vec<u8>), Gfid>,
    /// Of all regular files, also those without a name.
    files: i64,
    bytes: i64,
}

/// The sum of the records.
#[derive(Clone, Default)]
pub(crate) struct Ledger(Arc<Mutex<Holdings>>);

impl Watcher for Ledger {
    fn before(&self, _: &Change<'_>, _: Option<&Iatt>) -> Result<(), Errno> {
        Ok(())
    }

    fn after(&self, change: &Change<'_>, before: Option<&Iatt>, after: Option<&Iatt>) {
        let mut sum = self.0.lock();
        if let Change::Name { parent, name } = change {
            let name = (*parent, name.as_bytes().to_vec());
            assert_eq!(sum.names.remove(&name), before.map(|stat| stat.gfid), "{change:?}");
            return sum.names.extend(after.map(|stat| (name, stat.gfid)));
        }
        for (sign, stat) in [(-1, before), (1, after)] {
            if let Some(stat) = stat.filter(|stat| stat.is_regular()) {
                sum.files += sign;
                sum.bytes += sign * stat.size as i64;
            }
        }
    }
}

impl Ledger {
    pub(crate) fn options(&self, root: &Path) -> StoreOptions {
        StoreOptions { watchers: Watchers(vec![Arc::new(self.clone())]), ..options(root) }
    }

    #[track_caller]
    pub(crate) fn assert_adds_up(&self, root: &Path) {
        assert_eq!(*self.0.lock(), walk(root));
    }
}

fn list(dir: PathBuf) -> Vec<PathBuf> {
    std::fs::read_dir(dir).expect("it lists").map(|entry| entry.expect("an entry").path()).collect()
}

fn walk(root: &Path) -> Holdings {
    let (mut found, hidden) = (Holdings::default(), root.join(".glusterfs"));
    let mut dirs = vec![(Gfid::ROOT, root.to_owned())];
    while let Some((parent, dir)) = dirs.pop() {
        for path in list(dir).into_iter().filter(|path| *path != hidden) {
            let gfid = Gfid::from_slice(&xattrs_on_disk(&path)["trusted.gfid"]).expect("16 bytes");
            found.names.insert((parent, path.file_name().expect("a name").as_bytes().to_vec()), gfid);
            if path.symlink_metadata().expect("it is there").is_dir() {
                dirs.push((gfid, path));
            }
        }
    }
    let is_level = |path: &PathBuf| path.file_name().is_some_and(|name| name.len() == 2);
    let handles = list(hidden.clone()).into_iter().filter(is_level).flat_map(list).flat_map(list);
    let inodes = handles.chain(list(hidden.join("unlink"))).map(|path| path.symlink_metadata().expect("it is there"));
    for file in inodes.filter(std::fs::Metadata::is_file) {
        found.files += 1;
        found.bytes += file.len() as i64;
    }
    found
}

#[test]
fn the_records_of_a_replay_add_up() {
    let Some((disk, brick)) = logging("the_records_of_a_replay_add_up") else { return };
    for number in 0..20 {
        synced(&brick, Gfid::ROOT, &format!("mail{number}"), &vec![b'm'; 1000 * number]);
    }
    let ledger = Ledger::default();
    let brick = brick.reopened_as(|root| {
        disk.lose_power().expect("nothing is open");
        *ledger.0.lock() = walk(root);
        assert!(ledger.0.lock().bytes < 190_000, "the power cut has lost nothing");
        ledger.options(root)
    });
    ledger.assert_adds_up(brick.root());
    for number in 0..20 {
        assert_eq!(std::fs::read(brick.root().join(format!("mail{number}"))).unwrap(), vec![b'm'; 1000 * number]);
    }
}

#[test]
fn the_records_of_a_put_a_copy_and_the_landfill_add_up() {
    let Some(brick) = Brick::new() else { return };
    let (ledger, landfill_purge_interval) = (Ledger::default(), Some(Duration::from_millis(10)));
    let brick = brick.reopened_as(|root| StoreOptions { landfill_purge_interval, ..ledger.options(root) });
    let (parent, gfid_in) = (brick.mkdir(Gfid::ROOT, "tree").unwrap(), Gfid::random());
    let (name, data, xdata) = ("put".into(), "hello".into(), gfid_req(gfid_in));
    brick.call(Put { parent, name, mode: 0o644, umask: 0, flags: 0, offset: 0, xattr: None, data, xdata }).unwrap();
    let (gfid_out, fd_in, fd_out) = (brick.create(parent, "copy", b"").unwrap(), Fd::ANONYMOUS, Fd::ANONYMOUS);
    let (offset_in, offset_out, size) = (0, 2, 9);
    let copy = CopyFileRange { gfid_in, gfid_out, fd_in, fd_out, offset_in, offset_out, size, flags: 0, xdata: None };
    brick.call(copy).unwrap();
    ledger.assert_adds_up(brick.root());
    assert_eq!(ledger.0.lock().bytes, 12);

    brick.call(Rmdir { parent: Gfid::ROOT, flags: 1, name: "tree".into(), xdata: None }).unwrap();
    assert!(wait::until(Duration::from_secs(60), || ledger.0.lock().files == 0));
    ledger.0.lock().names.retain(|(dir, _), _| *dir != parent);
    ledger.assert_adds_up(brick.root());
}

struct Refusal;

impl Watcher for Refusal {
    fn before(&self, _: &Change<'_>, _: Option<&Iatt>) -> Result<(), Errno> {
        Err(Errno::EDQUOT)
    }

    fn after(&self, change: &Change<'_>, _: Option<&Iatt>, _: Option<&Iatt>) {
        panic!("{change:?} was made");
    }
}

#[test]
fn a_refused_change_is_not_made() {
    let Some(brick) = Brick::new() else { return };
    let (root, gfid) = (Gfid::ROOT, brick.create(Gfid::ROOT, "file", b"kept").unwrap());
    brick.mkdir(root, "dir").unwrap();
    let before = walk(brick.root());
    let brick = brick.reopened_as(|root| StoreOptions { watchers: Watchers(vec![Arc::new(Refusal)]), ..options(root) });
    let outcomes = [
        brick.write(gfid, Fd::ANONYMOUS, 0, b"lost").map(drop),
        brick.open(gfid, O_TRUNC | 2).map(drop),
        brick.create_open(root, "new").map(drop),
        brick.mkdir(root, "new").map(drop),
        brick.symlink(root, "new", "file").map(drop),
        brick.link(gfid, root, "new").map(drop),
        brick.rename((root, "file"), (root, "new")),
        brick.unlink(root, "file"),
        brick.rmdir(root, "dir"),
    ];
    assert_eq!(outcomes, [Err(Errno::EDQUOT); 9]);
    assert_eq!((walk(brick.root()), brick.read_all(gfid)), (before, Ok(b"kept".to_vec())));
}

#[test]
fn a_store_at_rest_holds_changes_back_and_serves_reads() {
    let Some(brick) = Brick::new() else { return };
    let (gfid, ctx) = (brick.create(Gfid::ROOT, "file", b"").unwrap(), brick.ctx());
    brick.runtime.block_on(async {
        let rest = brick.store.come_to_rest().await.unwrap();
        let unlink = Unlink { parent: Gfid::ROOT, name: "file".into(), flags: 0, xdata: None };
        let mut removal = brick.store.call(&ctx, unlink.into());
        assert!(removal.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert!(brick.store.call(&ctx, Stat { gfid, xdata: None }.into()).await.is_ok());
        drop(rest);
        assert!(removal.await.is_ok());
    });
}
