//! An application locks a file at each step of its move.

use std::sync::Arc;
use std::time::Duration;

use mortar_distribute::{Distribute, Options};
use mortar_rebalance::Moved;
use mortar_types::fop::{Flock, Lk, LockCmd, LockType, Open};
use mortar_types::{Errno, Fd, Fops, Gfid, LkOwner};
use tokio::sync::oneshot;

use crate::fixture::{SOURCE, Stack, TARGET, Volume, user};

/// A client with the file open. Its connections end with `stack`.
async fn open(stack: &Stack, gfid: Gfid) -> (Arc<dyn Fops>, Fd) {
    let subvolumes = [SOURCE, TARGET].map(|at| Arc::clone(stack.fops(at)));
    let client: Arc<dyn Fops> = Distribute::new("v-dht", subvolumes.into(), Options::default());
    let fd = client.fop(&user(1002), Open { gfid, flags: 2, xdata: None }).await.unwrap().fd;
    (client, fd)
}

async fn lock((client, fd): (Arc<dyn Fops>, Fd), gfid: Gfid) -> Result<(), Errno> {
    let (kind, ctx) = (LockType::Write, user(1002).with_owner(LkOwner::from_u64(77)));
    let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 5, owner: ctx.lk_owner.clone() };
    client
        .fop(&ctx, Lk { gfid, fd, cmd: LockCmd::Set, kind, flock, xdata: None })
        .await
        .map(drop)
        .map_err(|failure| failure.errno)
}

#[tokio::test]
async fn a_lock_has_one_owner_whenever_it_meets_a_move() {
    for (layout, end) in
        [Volume::replicated, Volume::plain].into_iter().flat_map(|layout| [(layout, SOURCE), (layout, TARGET)])
    {
        for step in 0.. {
            let volume = layout();
            let creator = volume.stack();
            let file = creator.create("index", b"data", 0o644).await;
            volume.until_unmarked("index").await;
            let (mover, owner) = (volume.stack(), open(&creator, file.gfid).await);
            let (locking, (begun, mut task)) = (lock(owner.clone(), file.gfid), oneshot::channel());
            mover.connections[end.0][0].interpose(step, async move {
                drop(begun.send(tokio::spawn(locking)));
                // The request may have to wait for the mover.
                tokio::time::sleep(Duration::from_millis(20)).await;
            });
            let moved = mover.migrate(&file).await.unwrap();
            let Ok(task) = task.try_recv() else {
                assert_eq!((moved, lock(owner.clone(), file.gfid).await), (Moved::Moved(4), Ok(())));
                assert_eq!(
                    lock(open(&volume.stack(), file.gfid).await, file.gfid).await,
                    Err(Errno::EAGAIN),
                    "after the move"
                );
                break;
            };
            assert_eq!(task.await.unwrap(), Ok(()));
            assert_eq!(
                lock(open(&volume.stack(), file.gfid).await, file.gfid).await,
                Err(Errno::EAGAIN),
                "step {step} at {end:?}"
            );
        }
    }
}
