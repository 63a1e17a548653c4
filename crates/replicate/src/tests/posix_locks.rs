//! POSIX locks on several children. `mortar_volume` tests how they outlive children that go and come back.

use std::sync::Arc;

use bytes::Bytes;
use mortar_fakes::Fault;
use mortar_set::SetLayer as _;
use mortar_types::fop::{Flock, Lk, LockCmd, LockType};
use mortar_types::{Errno, Fd, FopKind, Gfid, LkOwner};
use parking_lot::Mutex;

use super::{Client, Volume};
use crate::HealHook;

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
async fn a_request_holds_no_child_while_it_waits_at_another() {
    let volume = Volume::new(2);
    let [(one, file), (two, other)] = pair(&volume).await;
    volume.bricks[0].set_up(false);
    lock(&one, file, LockType::Write).await.unwrap();
    volume.bricks[0].set_up(true);
    let owner = async {
        super::idle().await;
        let again = lock(&one, file, LockType::Write).await;
        lock(&one, file, LockType::Unlock).await.and(again)
    };
    assert_eq!(
        tokio::join!(lock_range(&two, other, LockCmd::SetWait, LockType::Write, (0, 0)), owner),
        (Ok(()), Ok(()))
    );
}

#[tokio::test(start_paused = true)]
async fn a_downgrade_succeeds_although_a_child_that_has_come_back_refuses_it() {
    let volume = Volume::new(3);
    let [(mut one, file), (two, other)] = pair(&volume).await;
    lock(&one, file, LockType::Write).await.unwrap();
    let held = |kind| Some([Flock { kind, whence: 0, start: 0, len: 0, pid: 1, owner: LkOwner::from_u64(1) }].into());
    volume.bricks[0]
        .set_plan(|call| if call.request.kind() == FopKind::Lk { Fault::Fail(Errno::EAGAIN) } else { Fault::None });
    one.ctx.held = held(LockType::Write);
    assert_eq!(lock(&one, file, LockType::Read).await, Ok(()));
    one.ctx.held = held(LockType::Read);
    assert_eq!(lock(&one, file, LockType::Write).await, Err(Errno::EAGAIN), "another reader may be there");
    volume.bricks[0].clear_plan();
    assert_eq!(lock(&two, other, LockType::Write).await, Err(Errno::EAGAIN));
}

/// A new brick may get the file from the heal, so ENOENT would not be the truth.
#[tokio::test(start_paused = true)]
async fn a_lock_waits_for_an_absent_copy_if_another_lacks_the_file() {
    let volume = Volume::new(3);
    let [(one, file), _] = pair(&volume).await;
    volume.bricks[2].set_up(false);
    volume.bricks[1]
        .set_plan(|call| if call.request.kind() == FopKind::Lk { Fault::Fail(Errno::ENOENT) } else { Fault::None });
    assert_eq!(lock(&one, file, LockType::Write).await, Err(Errno::ENOTCONN));
}

#[tokio::test(start_paused = true)]
async fn a_lock_waits_for_the_old_brick_if_that_dies_before_a_new_one_has_the_file() {
    cov_mark::check!(new_brick_does_not_call_a_file_gone);
    let volume = Volume::new(2);
    let (gfid, _) = volume.client().file("f").await;
    volume.bricks[0].exchange();
    let client = volume.client();
    let fd = client.open(gfid, 2).await.unwrap();
    volume.bricks[1].set_plan(|_| Fault::Die);
    assert_eq!(lock(&client, (gfid, fd), LockType::Write).await, Err(Errno::ENOTCONN));
}

/// The unlock must work without a quorum, or the lock would stay on the children that are up.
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
            let [(mut one, file), (two, other)] = pair(&volume).await;
            let held = [(30, 10), (10, 10)];
            for range in held {
                lock_range(&one, file, LockCmd::Set, had, range).await.unwrap();
            }
            let flock = |(start, len)| Flock { kind: had, whence: 0, start, len, pid: 1, owner: LkOwner::from_u64(1) };
            one.ctx.held = Some(held.map(flock).into());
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

/// Notes the names that it is asked to heal.
#[derive(Default)]
struct AskedNames(Mutex<Vec<Bytes>>);

#[async_trait::async_trait]
impl HealHook for AskedNames {
    fn suspect(&self, _gfid: Gfid, _parent: Gfid, _name: &Bytes) {}

    async fn heal_name(&self, _parent: Gfid, name: &Bytes) -> Result<(), Errno> {
        self.0.lock().push(name.clone());
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_heals_only_the_names_that_a_new_brick_lacks() {
    let volume = Volume::new(3);
    volume.bricks[2].exchange();
    let (client, asked) = (volume.client(), Arc::new(AskedNames::default()));
    let there = client.mkdir(Gfid::ROOT, "there").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[2].set_up(false);
    let file = client.create(client.mkdir(there, "missing").await.unwrap(), "f").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[2].set_up(true);
    client.layer.set_heal_hook(Arc::clone(&asked) as Arc<dyn HealHook>);
    lock(&client, (file.stat.gfid, file.fd), LockType::Write).await.unwrap();
    assert_eq!(*asked.0.lock(), ["missing", "f"]);
}
