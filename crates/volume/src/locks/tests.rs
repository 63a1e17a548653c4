//! Locks of applications over a replica set of bricks in memory.

use std::time::Duration;

use mortar_fakes::{Brick, Fault};
use mortar_replicate::{Options, Replicate};
use mortar_types::fop::{Create, Flush, Mkdir, Write};
use mortar_types::{Dict, Fd, FopKind, LkOwner, Pid, Value, keys};

use super::*;

/// A process on a mount of its own, with the one file open.
struct Application {
    mount: Arc<dyn Fops>,
    ctx: Context,
    gfid: Gfid,
    fd: Fd,
}

impl Application {
    async fn on(bricks: &[Arc<Brick>]) -> Self {
        let options =
            Options::new("v-replicate-0", (0..bricks.len()).map(|at| format!("v-client-{at}")).collect::<Vec<_>>());
        let set = Replicate::new(options, bricks.iter().map(|brick| brick.connect() as Arc<dyn Fops>).collect());
        let mount: Arc<dyn Fops> = HeldLocks::new(set);
        let ctx = Context { lk_owner: LkOwner::from_u64(1), pid: Pid(7), thread: Some(Pid(7)), ..Context::default() };
        let create = Create { parent: Gfid::ROOT, flags: 2, mode: 0o644, umask: 0, name: "f".into(), xdata: None };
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
        self.call(Write { gfid: self.gfid, fd: self.fd, offset: 0, flags: 0, data: "x".into(), xdata: None }).await
    }
}

async fn volume(replicas: usize) -> (Vec<Arc<Brick>>, Application, Application) {
    let bricks: Vec<_> = (0..replicas).map(|at| Brick::new(format!("v-client-{at}"))).collect();
    let (one, two) = (Application::on(&bricks).await, Application::on(&bricks).await);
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
