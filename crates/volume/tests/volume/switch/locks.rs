//! POSIX locks across a change of the graph: held locks stay held, and waiting requests keep waiting.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mortar_client::ConnectionState;
use mortar_types::fop::{Fd, Flock, Flush, Lk, LockCmd, LockType, Open, Write};
use mortar_types::{Context, Errno, Fops as _, Gfid, LkOwner, Outcome};
use mortar_volume::switch::Limits;

use super::bricks::{Client, Local, key, volfile};

async fn lock(client: &Client, gfid: Gfid, fd: Fd, owner: u64, cmd: LockCmd, kind: LockType) -> Outcome<()> {
    let owner = LkOwner::from_u64(owner);
    let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 1, owner: owner.clone() };
    let ctx = Context::default().with_owner(owner);
    client.top.fop(&ctx, Lk { gfid, fd, cmd, kind, flock, xdata: None }).await.map(drop)
}

async fn open(client: &Client, gfid: Gfid) -> Fd {
    client.top.fop(&Context::default(), Open { gfid, flags: 2, xdata: None }).await.unwrap().fd
}

const BUSY: Outcome<()> = Err(mortar_types::Failure { errno: Errno::EAGAIN, xdata: None });

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_held_before_and_after_and_gone_after_unlock_or_flush() {
    let Some([one, two, three]) = Local::several() else { return };
    let first = volfile(&[&one, &two], &[]);
    let (holder, other) = (Client::new(&first).await, Client::new(&first).await);
    let file = holder.create("f").await;
    let (gfid, fd) = (file.stat.gfid, file.fd);
    let theirs = open(&other, gfid).await;
    lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Write).await.unwrap();
    // Two is replaced by three: brick one is the one that both have.
    one.accuse(&key(&three));
    let next = volfile(&[&one, &three], &[]);
    holder.take(&next).await;
    assert_eq!(lock(&other, gfid, theirs, 2, LockCmd::Set, LockType::Write).await, BUSY);
    other.take(&next).await;
    assert_eq!(lock(&other, gfid, theirs, 2, LockCmd::Set, LockType::Write).await, BUSY);
    lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Unlock).await.unwrap();
    lock(&other, gfid, theirs, 2, LockCmd::Set, LockType::Write).await.unwrap();
    // What was unlocked is not taken again by the next change.
    let third = volfile(&[&one, &three], &[("cluster/replicate", "eager-lock", "off")]);
    holder.take(&third).await;
    other.take(&third).await;
    assert_eq!(lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Write).await, BUSY);
    let flush = Flush { gfid, fd: theirs, xdata: None };
    other.top.fop(&Context::default().with_owner(LkOwner::from_u64(2)), flush).await.unwrap();
    lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Write).await.unwrap();
}

/// The time ends while some files are being opened and locked. Several requests at once then need each of the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_are_kept_when_the_change_has_too_little_time_for_the_files() {
    for ms in [0, 5, 20, 80] {
        let Some([one, two]) = Local::several() else { return };
        let (first, migrate) = (volfile(&[&one, &two], &[]), Duration::from_millis(ms));
        let holder = Client::with_limits(&first, Limits { migrate, ..Limits::default() }).await;
        let (other, mut files) = (Client::new(&first).await, Vec::new());
        for name in 0..100 {
            let file = holder.create(&name.to_string()).await;
            let (gfid, theirs) = (file.stat.gfid, open(&other, file.stat.gfid).await);
            lock(&holder, gfid, file.fd, 1, LockCmd::Set, LockType::Write).await.unwrap();
            assert_eq!(lock(&other, gfid, theirs, 2, LockCmd::Set, LockType::Write).await, BUSY);
            files.push((gfid, file.fd, theirs));
        }
        holder.take(&volfile(&[&one, &two], &[("cluster/replicate", "eager-lock", "off")])).await;
        let write = async |(gfid, fd, _): &(Gfid, Fd, Fd)| {
            let ctx = Context::default();
            let write = || holder.switch.call(&ctx, Write::new(*gfid, *fd, 0, "mail").into());
            assert!(join_all([write(), write()]).await.iter().all(Result::is_ok));
        };
        join_all(files.iter().map(write)).await;
        for (gfid, fd, theirs) in files {
            assert_eq!(lock(&other, gfid, theirs, 2, LockCmd::Set, LockType::Write).await, BUSY, "after {ms} ms");
            holder.write(gfid, fd, 0, b"mail").await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_waits_for_a_lock_gets_it_after_the_change() {
    let Some([one, two]) = Local::several() else { return };
    let first = volfile(&[&one], &[]);
    let (holder, waiter) = (Client::new(&first).await, Arc::new(Client::new(&first).await));
    let file = holder.create("f").await;
    let (gfid, fd) = (file.stat.gfid, file.fd);
    let theirs = open(&waiter, gfid).await;
    lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Write).await.unwrap();
    let waiting = Arc::clone(&waiter);
    let granted = tokio::spawn(async move { lock(&waiting, gfid, theirs, 2, LockCmd::SetWait, LockType::Write).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    one.accuse(&key(&two));
    let next = volfile(&[&one, &two], &[]);
    waiter.take(&next).await;
    holder.take(&next).await;
    assert!(!granted.is_finished());
    lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Unlock).await.unwrap();
    tokio::time::timeout(Duration::from_secs(30), granted).await.unwrap().unwrap().unwrap();
    assert_eq!(lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Write).await, BUSY);
    // The granted lock was recorded, so the next change of the graph carries it over.
    let third = volfile(&[&one, &two], &[("cluster/replicate", "eager-lock", "off")]);
    waiter.take(&third).await;
    assert_eq!(lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Write).await, BUSY);
    lock(&waiter, gfid, theirs, 2, LockCmd::Set, LockType::Unlock).await.unwrap();
    lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Write).await.unwrap();
}

/// Ends the client's connection and waits until it is back.
async fn reconnect(client: &Client) {
    let brick = Arc::clone(&client.switch.graph().bricks()[0]);
    let mut state = brick.state();
    brick.reconnect();
    let up = state.wait_for(|state| *state == ConnectionState::Up);
    tokio::time::timeout(Duration::from_secs(30), up).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_taken_again_on_the_next_connection() {
    let Some([one]) = Local::several() else { return };
    let volfile = volfile(&[&one], &[]);
    let (holder, other) = (Client::new(&volfile).await, Client::new(&volfile).await);
    let file = holder.create("f").await;
    let (gfid, fd) = (file.stat.gfid, file.fd);
    let theirs = open(&other, gfid).await;
    lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Write).await.unwrap();
    reconnect(&holder).await;
    assert_eq!(lock(&other, gfid, theirs, 2, LockCmd::Set, LockType::Write).await, BUSY);
    lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Unlock).await.unwrap();
    reconnect(&holder).await;
    lock(&other, gfid, theirs, 2, LockCmd::Set, LockType::Write).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_that_another_got_meanwhile_is_lost_and_the_file_with_it_until_it_is_unlocked() {
    let Some([one]) = Local::several() else { return };
    let volfile = volfile(&[&one], &[]);
    let (holder, other) = (Client::new(&volfile).await, Arc::new(Client::new(&volfile).await));
    let file = holder.create("f").await;
    let (gfid, fd) = (file.stat.gfid, file.fd);
    let theirs = open(&other, gfid).await;
    lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Write).await.unwrap();
    let waiting = Arc::clone(&other);
    let granted = tokio::spawn(async move { lock(&waiting, gfid, theirs, 2, LockCmd::SetWait, LockType::Write).await });
    // The brick lets the lock go without the holder's knowledge, as after a long absence.
    let below = Client { top: Arc::clone(&holder.switch) as _, switch: Arc::clone(&holder.switch) };
    lock(&below, gfid, fd, 1, LockCmd::Set, LockType::Unlock).await.unwrap();
    granted.await.unwrap().unwrap();
    reconnect(&holder).await;
    let refused = holder.write(gfid, fd, 0, b"as if it were locked").await;
    assert_eq!(refused, Err(Errno::EBADFD.into()));
    other.write(gfid, theirs, 0, b"theirs").await.unwrap();
    lock(&holder, gfid, fd, 1, LockCmd::Set, LockType::Unlock).await.unwrap();
    holder.write(gfid, fd, 0, b"again").await.unwrap();
}
