use mortar_types::Fd;
use mortar_types::fop::LockType::{self, Read, Unlock, Write};
use proptest::prelude::*;

use super::ranges::UNUSED_FOR;
use super::*;
use crate::kernel::request::HandleId;
use crate::locks::book::LockBook;
use crate::nodes::NodeId;

const GFID: Gfid = Gfid([7; 16]);

/// What two owners have on each of six bytes.
#[derive(Clone, Copy, PartialEq, Debug)]
struct LockedFile([[u32; 6]; 2]);

impl LockedFile {
    const FREE: Self = Self([[Unlock.raw(); 6]; 2]);

    fn set(&mut self, lock: &Lock) -> bool {
        let (owner, bytes) = (lock.owner.0 as usize, lock.start as usize..=lock.end as usize);
        let conflict = |kinds: [u32; 2]| kinds.contains(&Write.raw()) && !kinds.contains(&Unlock.raw());
        let is_free = !self.0[1 - owner][bytes.clone()].iter().any(|other| conflict([*other, lock.kind]));
        if is_free {
            self.0[owner][bytes].fill(lock.kind);
        }
        is_free
    }

    fn release(&mut self, surplus: &SurplusLocks<'_>) {
        assert!(surplus.requests().all(|(_, lock)| self.set(lock)));
    }
}

struct LockingMount {
    kept: KeptLocks,
    book: LockBook,
    bricks: LockedFile,
    asked: usize,
    now: Instant,
}

impl LockingMount {
    fn new() -> Self {
        let (kept, book) = Default::default();
        Self { kept, book, bricks: LockedFile::FREE, asked: 0, now: Instant::now() }
    }

    fn set(&mut self, lock: Lock) -> bool {
        self.book.asked(GFID, &lock);
        if !self.set_alone(lock) {
            let (surplus, asking) = self.kept.begin(GFID, &lock, self.now).unwrap();
            surplus.inspect(|surplus| self.bricks.release(surplus));
            self.asked += 1;
            if !self.bricks.set(&lock) {
                return false;
            }
            self.kept.granted(&asking, &lock, &file());
        }
        self.book.granted(GFID, &lock);
        true
    }

    fn set_alone(&self, lock: Lock) -> bool {
        self.kept.set_alone(GFID, &lock, &self.book.as_held(GFID, &lock), self.now)
    }

    fn sweep_after(&mut self, time: Duration) {
        self.now += time;
        self.kept.sweep(self.now, false).0.iter().for_each(|surplus| self.bricks.release(surplus));
    }
}

fn file() -> Arc<FileHandle> {
    let (node, created) = (NodeId::ROOT, Mutex::default());
    Arc::new(FileHandle { node, gfid: GFID, fd: Fd(1), writes: true, is_at_end: false, appends: false, created })
}

fn lock(kind: LockType, start: u64, end: u64) -> Lock {
    Lock { fh: HandleId(1), owner: OwnerId(0), start, end, kind: kind.raw(), pid: 0, flock: false }
}

fn with_surplus() -> LockingMount {
    let mut mount = LockingMount::new();
    assert!(mount.set(lock(Write, 0, 5)) && mount.set(lock(Unlock, 0, 5)) && mount.asked == 1);
    mount
}

proptest! {
    #[test]
    fn applications_cannot_tell_that_locks_are_kept(
        steps in prop::collection::vec((0..2u64, 0..3usize, 0..6u64, 0..6u64, 0..30u64, 0..40), 0..80),
    ) {
        let (mut mount, mut local) = (LockingMount::new(), LockedFile::FREE);
        for (owner, kind, a, b, ms, recall) in steps {
            let lock = Lock { owner: OwnerId(owner), ..lock([Read, Write, Unlock][kind], a.min(b), a.max(b)) };
            prop_assert_eq!(mount.set(lock), local.set(&lock));
            mount.sweep_after(Duration::from_millis(ms));
            for (held, on_bricks) in local.0.as_flattened().iter().zip(mount.bricks.0.as_flattened()) {
                prop_assert!(*held == Unlock.raw() || held == on_bricks || *on_bricks == Write.raw());
            }
            if recall == 0 {
                mount.kept.recall(GFID, mount.now).inspect(|surplus| mount.bricks.release(surplus));
                prop_assert_eq!(mount.bricks, local);
                mount.now += REST;
            }
        }
        mount.sweep_after(UNUSED_FOR);
        prop_assert_eq!(mount.bricks, local);
    }
}

#[test]
fn sqlite_asks_only_in_its_first_transaction() {
    let shared = [lock(Read, 1, 1), lock(Read, 3, 4), lock(Unlock, 1, 1)];
    let commit = [lock(Write, 2, 2), lock(Write, 1, 1), lock(Write, 3, 4), lock(Read, 3, 4), lock(Unlock, 1, 2)];
    let mut mount = LockingMount::new();
    for _ in 0..10 {
        assert!(shared.into_iter().chain(commit).chain([lock(Unlock, 0, 5)]).all(|lock| mount.set(lock)));
        mount.sweep_after(UNUSED_FOR / 2);
        assert_eq!(mount.asked, 5);
    }
}

#[test]
fn an_unlock_reaches_the_bricks_while_another_process_waits() {
    let mut mount = LockingMount::new();
    mount.set(lock(Write, 0, 0));
    let waiting = mount.kept.begin(GFID, &Lock { owner: OwnerId(1), ..lock(Write, 0, 0) }, mount.now);
    assert!(waiting.is_some() && !mount.set_alone(lock(Unlock, 0, 0)));
}

#[test]
fn a_grant_is_not_kept_if_an_unlock_a_recall_or_a_reconnect_may_have_overtaken_it() {
    let beside: [fn(&LockingMount); 4] = [
        |_| {},
        |mount| drop(mount.kept.begin(GFID, &lock(Unlock, 0, 5), mount.now)),
        |mount| drop(mount.kept.recall(GFID, mount.now)),
        |mount| drop(mount.kept.sweep(mount.now, true)),
    ];
    let kept = beside.map(|event| {
        let (mount, wanted) = (LockingMount::new(), lock(Write, 0, 0));
        let (_, asking) = mount.kept.begin(GFID, &wanted, mount.now).unwrap();
        event(&mount);
        mount.kept.granted(&asking, &wanted, &file());
        drop(asking);
        mount.set_alone(wanted)
    });
    assert_eq!(kept, [true, false, false, false]);
}

#[test]
fn no_request_overtakes_the_release_of_surplus() {
    let (mount, wanted) = (with_surplus(), lock(Write, 0, 5));
    let surplus = mount.kept.recall(GFID, mount.now);
    assert!(!mount.set_alone(wanted) && mount.kept.begin(GFID, &wanted, mount.now).is_none());
    drop(surplus);
    assert!(mount.kept.begin(GFID, &wanted, mount.now).is_some());
}

#[test]
fn a_test_for_locks_releases_only_the_surplus_of_others() {
    let mount = with_surplus();
    assert_eq!([0, 1].map(|owner| mount.kept.surplus_of_others(GFID, OwnerId(owner)).is_some()), [false, true]);
}

#[test]
fn nothing_outlasts_the_permission() {
    let mut mount = with_surplus();
    mount.now += PROMISED_FOR;
    assert!(!mount.set_alone(lock(Write, 0, 5)));
    mount.sweep_after(Duration::ZERO);
    assert!(!mount.kept.sweep(mount.now, false).1, "the sweeper ends");
}
