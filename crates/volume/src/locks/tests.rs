//! Locks of applications over a replica set of bricks in memory.

use std::time::Duration;

use mortar_distribute::Distribute;
use mortar_fakes::{Brick, Fault};
use mortar_replicate::{Options, Replicate};
use mortar_types::fop::{Create, Flush, Mkdir, Write};
use mortar_types::{Along, Dict, Fd, FopKind, LkOwner, Pid, Value, keys};

use super::*;

/// A process on a mount of its own, with the one file open.
struct Application {
    mount: Arc<dyn Fops>,
    ctx: Context,
    gfid: Gfid,
    fd: Fd,
}

impl Application {
    async fn on(bricks: &[Arc<Brick>], owner: u64) -> Self {
        let options =
            Options::new("v-replicate-0", (0..bricks.len()).map(|at| format!("v-client-{at}")).collect::<Vec<_>>());
        let set = Replicate::new(options, bricks.iter().map(|brick| brick.connect() as Arc<dyn Fops>).collect());
        let mount: Arc<dyn Fops> = HeldLocks::new(set);
        let ctx =
            Context { lk_owner: LkOwner::from_u64(owner), pid: Pid(7), thread: Some(Pid(7)), ..Context::default() };
        let create = Create {
            parent: Gfid::ROOT,
            flags: 2,
            mode: 0o644,
            umask: 0,
            name: "f".into(),
            along: Along::NOTHING,
            xdata: None,
        };
        let file = mount.fop(&ctx, create).await.unwrap();
        Self { mount, ctx, gfid: file.stat.gfid, fd: file.fd }
    }

    async fn call(&self, request: impl Into<Request>) -> Result<(), Errno> {
        self.mount.call(&self.ctx, request.into()).await.map(drop).map_err(|failure| failure.errno)
    }

    async fn lk(&self, cmd: LockCmd, kind: LockType) -> Result<(), Errno> {
        let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 7, owner: self.ctx.lk_owner.clone() };
        let xdata = Some(Dict::new().with(keys::LOCK_KEEPS, Value::Int(1)));
        self.call(Lk { gfid: self.gfid, fd: self.fd, cmd, kind, flock, xdata }).await
    }

    async fn lock(&self) -> Result<(), Errno> {
        self.lk(LockCmd::Set, LockType::Write).await
    }

    async fn unlock(&self) {
        self.lk(LockCmd::Set, LockType::Unlock).await.unwrap();
    }

    async fn write(&self) -> Result<(), Errno> {
        self.call(Write::new(self.gfid, self.fd, 0, "x")).await
    }
}

async fn volume(replicas: usize) -> (Vec<Arc<Brick>>, Application, Application) {
    let bricks: Vec<_> = (0..replicas).map(|at| Brick::new(format!("v-client-{at}"))).collect();
    let (one, two) = (Application::on(&bricks, 1).await, Application::on(&bricks, 100).await);
    pause().await;
    (bricks, one, two)
}

async fn pause() {
    tokio::time::sleep(Duration::from_secs(3)).await;
}

async fn restart(bricks: &[Arc<Brick>]) {
    for is_up in [false, true] {
        bricks.iter().for_each(|brick| brick.set_up(is_up));
        pause().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_outlives_restarts_in_turn_while_another_host_waits_for_it() {
    for replicas in [2, 3] {
        let (bricks, one, two) = volume(replicas).await;
        one.lock().await.unwrap();
        let waiting = tokio::spawn(async move { two.lk(LockCmd::SetWait, LockType::Write).await });
        for brick in bricks.chunks(1).chain(bricks.chunks(1)) {
            restart(brick).await;
        }
        assert!(!waiting.is_finished());
        one.write().await.unwrap();
        one.unlock().await;
        assert_eq!(waiting.await.unwrap(), Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_only_a_restarted_brick_has_granted_does_not_cost_the_owner_its_lock() {
    // The other host asks the first brick again each second.
    for back_after_ms in (1000..2200).step_by(40) {
        let (bricks, one, two) = volume(2).await;
        one.lock().await.unwrap();
        let waiting = tokio::spawn(async move { two.lk(LockCmd::SetWait, LockType::Write).await });
        for brick in &bricks {
            brick.set_plan(|call| match call.request.xdata() {
                Some(xdata) if xdata.contains(keys::LOCK_RECLAIM) => Fault::Fail(Errno::ENOTCONN),
                _ => Fault::None,
            });
        }
        restart(&bricks[..1]).await;
        tokio::time::sleep(Duration::from_millis(back_after_ms)).await;
        bricks.iter().for_each(|brick| brick.clear_plan());
        assert_eq!(one.write().await, Ok(()), "after {back_after_ms} ms");
        assert!(!waiting.is_finished());
        one.unlock().await;
        assert_eq!(waiting.await.unwrap(), Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_brick_gets_a_lock_that_was_granted_without_it_once_it_has_the_file() {
    for is_away in [true, false] {
        let (bricks, one, two) = volume(2).await;
        bricks[0].set_up(!is_away);
        bricks[0]
            .set_plan(|call| if call.request.kind() == FopKind::Lk { Fault::Fail(Errno::ESTALE) } else { Fault::None });
        one.lock().await.unwrap();
        bricks[0].set_up(true);
        pause().await;
        bricks[0].clear_plan();
        pause().await;
        bricks[1].set_up(false);
        assert_eq!(two.lock().await, Err(Errno::EAGAIN));
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_given_back_while_bricks_are_away_is_not_taken_again() {
    for (flushes, away) in [(false, 1), (true, 1), (false, 2), (true, 2)] {
        let (bricks, one, two) = volume(2).await;
        one.lock().await.unwrap();
        bricks[..away].iter().for_each(|brick| brick.set_up(false));
        if flushes {
            one.call(Flush { gfid: one.gfid, fd: one.fd, xdata: None }).await.unwrap();
        } else {
            one.unlock().await;
        }
        restart(&bricks[..away]).await;
        assert_eq!((two.lock().await, one.write().await), (Ok(()), Ok(())));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_lock_stops_the_changes_of_its_file_and_its_thread_until_the_unlock() {
    let (bricks, mut one, _two) = volume(2).await;
    one.lock().await.unwrap();
    // These connections never say that they saw a restart.
    restart(&bricks).await;
    let mkdir = Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0, name: "d".into(), xdata: None };
    assert_eq!([one.write().await, one.lock().await, one.call(mkdir.clone()).await], [Err(LOST); 3]);
    one.ctx.thread = Some(Pid(8));
    assert_eq!((one.write().await, one.call(mkdir).await), (Err(LOST), Ok(())));
    one.unlock().await;
    assert_eq!((one.lock().await, one.write().await), (Ok(()), Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_lock_on_which_two_bricks_disagree_is_lost_if_the_third_stays_away() {
    let (bricks, one, two) = volume(3).await;
    one.lock().await.unwrap();
    let is_reclaim = |request: &Request| request.xdata().is_some_and(|xdata| xdata.contains(keys::LOCK_RECLAIM));
    bricks[1].set_plan(move |call| if is_reclaim(&call.request) { Fault::Fail(Errno::EAGAIN) } else { Fault::None });
    bricks[0].set_up(false);
    pause().await;
    assert_eq!((one.write().await, two.lock().await), (Err(Errno::ENOTCONN), Err(Errno::EAGAIN)));
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!((one.write().await, two.lock().await), (Err(LOST), Ok(())));
}

#[tokio::test(start_paused = true)]
async fn the_second_of_two_upgrades_is_a_deadlock_and_keeps_its_read_lock() {
    let (_bricks, one, two) = volume(2).await;
    for reader in [&one, &two] {
        reader.lk(LockCmd::Set, LockType::Read).await.unwrap();
    }
    let first = tokio::spawn(async move { one.lk(LockCmd::SetWait, LockType::Write).await });
    pause().await;
    assert_eq!(two.lk(LockCmd::SetWait, LockType::Write).await, Err(Errno::EDEADLK));
    pause().await;
    assert!(!first.is_finished());
    two.unlock().await;
    assert_eq!(first.await.unwrap(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_deadlock_is_found_though_the_first_brick_returns_between_two_upgrades() {
    let (bricks, one, two) = volume(3).await;
    bricks[0].set_up(false);
    for reader in [&one, &two] {
        reader.lk(LockCmd::Set, LockType::Read).await.unwrap();
    }
    let upgrade = async |reader: &Application| {
        let outcome = reader.lk(LockCmd::SetWait, LockType::Write).await;
        reader.unlock().await;
        outcome
    };
    let later = async {
        pause().await;
        bricks[0].set_up(true);
        pause().await;
        upgrade(&two).await
    };
    let both = tokio::time::timeout(Duration::from_secs(30), async { tokio::join!(upgrade(&one), later) });
    assert_eq!(both.await, Ok((Ok(()), Err(Errno::EDEADLK))));
}

impl Application {
    /// Another process on the same mount.
    fn fork(&self) -> Self {
        let ctx = Context { lk_owner: LkOwner::from_u64(2), pid: Pid(8), thread: Some(Pid(8)), ..Context::default() };
        Self { mount: Arc::clone(&self.mount), ctx, ..*self }
    }

    async fn set(&self, kind: LockType, start: u64, len: u64) -> bool {
        let flock = Flock { kind, whence: 0, start, len, pid: 7, owner: self.ctx.lk_owner.clone() };
        let outcome = self.call(Lk { gfid: self.gfid, fd: self.fd, cmd: LockCmd::Set, kind, flock, xdata: None }).await;
        assert!(matches!(outcome, Ok(()) | Err(Errno::EAGAIN)), "{outcome:?}");
        outcome.is_ok()
    }

    /// Locks the file under a delegation.
    async fn lock_again(&self) {
        cov_mark::check!(lock_granted_under_delegation);
        self.lock().await.unwrap();
        self.unlock().await;
        self.lock().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_processes_of_a_lone_host_lock_any_range_without_a_message() {
    let (bricks, one, _two) = volume(2).await;
    let other = one.fork();
    assert!(one.set(LockType::Write, 0, 1).await && one.set(LockType::Read, 1, 1).await);
    bricks[0].set_plan(|call| panic!("{:?} is sent", call.request));
    for at in 2..1000 {
        assert!(one.set(LockType::Write, at, 1).await && !other.set(LockType::Read, at, 1).await);
        one.unlock().await;
        assert!(other.set(LockType::Read, at, 1).await);
        other.unlock().await;
    }
    bricks[0].clear_plan();
    pause().await;
    assert_eq!(bricks[0].locks_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn processes_that_always_wait_for_each_other_get_a_delegation() {
    cov_mark::check!(lock_granted_under_delegation);
    let (_bricks, one, _two) = volume(2).await;
    let work = async |owner| {
        let mut process = one.fork();
        process.ctx.lk_owner = LkOwner::from_u64(owner);
        for _ in 0..20 {
            process.lk(LockCmd::SetWait, LockType::Write).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
            process.unlock().await;
        }
    };
    tokio::join!(work(2), work(3), work(4));
}

#[tokio::test(start_paused = true)]
async fn a_delegated_lock_outlives_one_brick_and_is_lost_with_both() {
    for (away, write, others) in [(1, Ok(()), Err(Errno::EAGAIN)), (2, Err(LOST), Ok(()))] {
        let (bricks, one, two) = volume(2).await;
        one.lock_again().await;
        restart(&bricks[..away]).await;
        assert_eq!((two.lock().await, one.write().await), (others, write));
    }
}

#[tokio::test(start_paused = true)]
async fn a_process_waits_for_a_delegated_lock_however_long_it_is_held() {
    for ms in [1, 5000] {
        let (_bricks, one, _two) = volume(2).await;
        one.lock_again().await;
        let other = one.fork();
        let waiting = tokio::spawn(async move { other.lk(LockCmd::SetWait, LockType::Write).await });
        tokio::time::sleep(Duration::from_millis(ms)).await;
        assert!(!waiting.is_finished());
        one.unlock().await;
        assert_eq!((waiting.await.unwrap(), one.lock().await), (Ok(()), Err(Errno::EAGAIN)));
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_hosts_that_wait_for_each_other_on_different_sets_gets_edeadlk() {
    let bricks = [Brick::new("a"), Brick::new("b")];
    let host = async |owner| {
        let subvolumes = bricks.iter().map(|brick| brick.connect() as Arc<dyn Fops>).collect();
        let mount: Arc<dyn Fops> =
            HeldLocks::new(Distribute::new("v", subvolumes, mortar_distribute::Options::default()));
        let ctx =
            Context { lk_owner: LkOwner::from_u64(owner), pid: Pid(7), thread: Some(Pid(7)), ..Context::default() };
        let mut on_each = [None, None];
        for name in ["c", "d", "e", "f", "g", "h", "i", "j"] {
            let create = Create {
                parent: Gfid::ROOT,
                flags: 2,
                mode: 0o644,
                umask: 0,
                name: name.into(),
                along: Along::NOTHING,
                xdata: None,
            };
            let (file, mount, ctx) = (mount.fop(&ctx, create).await.unwrap(), Arc::clone(&mount), ctx.clone());
            on_each[usize::from(bricks[1].at(&[name]).is_some())] =
                Some(Application { mount, ctx, gfid: file.stat.gfid, fd: file.fd });
        }
        on_each.map(Option::unwrap)
    };
    let (one, two) = (host(1).await, host(2).await);
    let in_turn = async |first: &Application, second: &Application| {
        first.lock().await.unwrap();
        pause().await;
        let outcome = second.lk(LockCmd::SetWait, LockType::Write).await;
        first.unlock().await;
        outcome
    };
    let both = async { tokio::join!(in_turn(&one[0], &one[1]), in_turn(&two[1], &two[0])) };
    assert_eq!(tokio::time::timeout(Duration::from_secs(30), both).await, Ok((Ok(()), Err(Errno::EDEADLK))));
}

proptest::proptest! {
    /// Two processes of one host lock six bytes, and now and then one of another host does.
    #[test]
    fn applications_cannot_tell_that_locks_are_delegated(
        steps in proptest::collection::vec((0..13usize, 0..3usize, 0..6usize, 0..6usize, 0..60u64), 0..80),
    ) {
        use LockType::{Read, Unlock, Write};
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(async {
            let (_bricks, one, two) = volume(2).await;
            let (owners, mut model) = ([one.fork(), one, two], [[Unlock; 6]; 3]);
            for (owner, kind, a, b, ms) in steps {
                let (owner, kind, bytes) = (owner / 6, [Read, Write, Unlock][kind], a.min(b)..a.max(b) + 1);
                let mut others = (0..3).filter(|other| *other != owner).flat_map(|other| &model[other][bytes.clone()]);
                let is_free = kind == Unlock || others.all(|held| *held == Unlock || [*held, kind] == [Read; 2]);
                assert_eq!(owners[owner].set(kind, bytes.start as u64, bytes.len() as u64).await, is_free);
                if is_free {
                    model[owner][bytes].fill(kind);
                }
                tokio::time::sleep(Duration::from_millis(if ms < 5 { 3000 } else { ms })).await;
            }
        });
    }
}
