//! POSIX locks while children go and come back.

use mortar_fakes::Fault;
use mortar_types::fop::{Flock, Flush, Lk, LockCmd, LockType};
use mortar_types::{Errno, Fd, FopKind, Gfid, LkOwner};

use super::{Client, Volume};

async fn lock(client: &Client, file: (Gfid, Fd), kind: LockType) -> Result<(), Errno> {
    lock_range(client, file, LockCmd::Set, kind, (0, 0)).await
}

async fn lock_range(
    client: &Client,
    file: (Gfid, Fd),
    cmd: LockCmd,
    kind: LockType,
    (start, len): (u64, u64),
) -> Result<(), Errno> {
    let owner = LkOwner::from_u64(1);
    let flock = Flock { kind, whence: 0, start, len, pid: 1, owner: owner.clone() };
    let lk = Lk { gfid: file.0, fd: file.1, cmd, kind, flock, xdata: None };
    client.fops.fop(&client.ctx.with_owner(owner), lk).await.map(drop).map_err(|failure| failure.errno)
}

/// Two clients with the same file open.
async fn pair(volume: &Volume) -> [(Client, (Gfid, Fd)); 2] {
    let (one, two) = (volume.client(), volume.client());
    let file = one.file("f").await;
    let other = (file.0, two.open(file.0, 2).await.unwrap());
    [(one, file), (two, other)]
}

#[tokio::test(start_paused = true)]
async fn a_child_that_comes_up_knows_the_locks_that_were_granted_without_it() {
    let volume = Volume::new(2);
    let [(one, file), (two, other)] = pair(&volume).await;
    volume.bricks[0].set_up(false);
    lock(&one, file, LockType::Write).await.unwrap();
    volume.bricks[0].set_up(true);
    super::idle().await;
    volume.bricks[1].set_up(false);
    assert_eq!(lock(&two, other, LockType::Write).await, Err(Errno::EAGAIN));
    lock(&one, file, LockType::Unlock).await.unwrap();
    lock(&two, other, LockType::Write).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_child_gets_the_locks_and_writes_of_an_open_file_once_a_heal_has_brought_it() {
    for is_locked_while_away in [true, false] {
        let volume = Volume::new(3);
        let (one, two) = (volume.client(), volume.client());
        let made = one.file("f").await;
        one.release(made).await;
        super::idle().await;
        volume.bricks[0].set_up(false);
        let file = (made.0, one.open(made.0, 2).await.unwrap());
        let lacks_it = |kind| if kind == FopKind::Open { Fault::Fail(Errno::ESTALE) } else { Fault::None };
        volume.bricks[0].set_plan(move |call| lacks_it(call.request.kind()));
        if is_locked_while_away {
            lock(&one, file, LockType::Write).await.unwrap();
        }
        volume.bricks[0].set_up(true);
        super::idle().await;
        if !is_locked_while_away {
            lock(&one, file, LockType::Write).await.unwrap();
        }
        super::idle().await;
        volume.bricks[0].clear_plan();
        super::idle().await;

        let other = (file.0, two.open(file.0, 2).await.unwrap());
        volume.clear_logs();
        assert_eq!(lock(&two, other, LockType::Write).await, Err(Errno::EAGAIN));
        assert!(!volume.bricks[1].take_kinds().contains(&FopKind::Lk), "the first child has refused");
        one.write(file, 0, "new").await.unwrap();
        assert!(volume.bricks[0].take_kinds().contains(&FopKind::Write));
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_given_back_while_a_child_is_away_is_not_taken_there_again() {
    for flushes in [false, true] {
        let volume = Volume::new(2);
        let [(one, file), (two, other)] = pair(&volume).await;
        lock(&one, file, LockType::Write).await.unwrap();
        volume.bricks[0].set_up(false);
        if flushes {
            let ctx = one.ctx.with_owner(LkOwner::from_u64(1));
            one.fops.fop(&ctx, Flush { gfid: file.0, fd: file.1, xdata: None }).await.unwrap();
        } else {
            lock(&one, file, LockType::Unlock).await.unwrap();
        }
        volume.bricks[0].set_up(true);
        super::idle().await;
        lock(&two, other, LockType::Write).await.unwrap();
    }
}

/// The unlock must work without a quorum, or the connections would take the lock again when they are back.
#[tokio::test(start_paused = true)]
async fn without_a_quorum_a_lock_can_be_given_back() {
    let volume = Volume::new(3);
    let [(one, file), (two, other)] = pair(&volume).await;
    lock(&one, file, LockType::Write).await.unwrap();
    volume.bricks[0].set_up(false);
    volume.bricks[1].set_up(false);
    assert_eq!(lock(&one, file, LockType::Write).await, Err(Errno::ENOTCONN));
    lock(&one, file, LockType::Unlock).await.unwrap();
    volume.bricks[0].set_up(true);
    volume.bricks[1].set_up(true);
    super::idle().await;
    lock(&two, other, LockType::Write).await.unwrap();
}

/// The first child grants the request. The others show a conflict, or fail so that there is no quorum.
#[tokio::test(start_paused = true)]
async fn a_failed_request_leaves_the_locks_that_its_owner_had() {
    use LockType::{Read, Write};
    for (cmd, errno) in [(LockCmd::Set, Errno::EAGAIN), (LockCmd::Set, Errno::ENOLCK), (LockCmd::SetWait, Errno::EINTR)]
    {
        for (had, wanted) in [(Read, Write), (Write, Read), (Write, Write)] {
            let volume = Volume::new(3);
            let [(one, file), (two, other)] = pair(&volume).await;
            for range in [(30, 10), (10, 10)] {
                lock_range(&one, file, LockCmd::Set, had, range).await.unwrap();
            }
            for brick in &volume.bricks[1..] {
                brick.set_plan(
                    move |call| if call.request.kind() == FopKind::Lk { Fault::Fail(errno) } else { Fault::None },
                );
            }
            assert_eq!(lock_range(&one, file, cmd, wanted, (0, 0)).await, Err(errno));
            volume.bricks.iter().for_each(|brick| brick.clear_plan());
            volume.clear_logs();
            let conflicting = if had == Read { Write } else { Read };
            for range in [(10, 1), (19, 1), (30, 10)] {
                assert_eq!(lock_range(&two, other, LockCmd::Set, conflicting, range).await, Err(Errno::EAGAIN));
            }
            assert!(!volume.bricks[1].take_kinds().contains(&FopKind::Lk), "the first child has refused");
            for range in [(0, 10), (20, 10), (40, 0)] {
                lock_range(&two, other, LockCmd::Set, Write, range).await.unwrap();
            }
            assert_eq!(lock_range(&two, other, LockCmd::Set, Read, (10, 10)).await.is_ok(), had == Read);
        }
    }
}
