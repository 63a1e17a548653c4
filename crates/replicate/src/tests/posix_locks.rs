//! POSIX locks while children go and come back.

use mortar_types::fop::{Flock, Flush, Lk, LockCmd, LockType};
use mortar_types::{Errno, Fd, Gfid, LkOwner};

use super::{Client, Volume};

async fn lock(client: &Client, file: (Gfid, Fd), kind: LockType) -> Result<(), Errno> {
    let owner = LkOwner::from_u64(1);
    let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 1, owner: owner.clone() };
    let lk = Lk { gfid: file.0, fd: file.1, cmd: LockCmd::Set, kind, flock, xdata: None };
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
