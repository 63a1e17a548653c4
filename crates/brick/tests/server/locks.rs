//! Locks between two clients on the wire.

use std::time::Duration;

use bytes::Bytes;
use mortar_logic::distribute::linkto;
use mortar_types::fop::{Flock, Inodelk, Lk, LockCmd, LockType, Open, Setattr, Setxattr, Unlink, setattr_valid};
use mortar_types::open_flags::O_RDWR;
use mortar_types::{Context, Dict, Errno, Gfid, Iatt, LkOwner, Pid, Upcall, Value, keys};

use crate::brick::{Directory, Local};
use crate::client::{Client, name_of, params};

fn inodelk(gfid: Gfid, cmd: LockCmd, kind: LockType) -> Inodelk {
    let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 0, owner: LkOwner::default() };
    Inodelk { gfid, cmd, kind, flock, domain: Bytes::from_static(b"t-replicate-0"), xdata: None }
}

#[tokio::test]
async fn the_holder_is_told_and_its_end_frees_the_lock() {
    let Some(directory) = Directory::new("contention") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let mut one = Client::mount(local.address, &directory).await;
    let two = Client::mount(local.address, &directory).await;
    let lock = |cmd| inodelk(Gfid::ROOT, cmd, LockType::Write);
    one.fop(lock(LockCmd::Set)).await.unwrap();
    assert_eq!(two.fop(lock(LockCmd::Set)).await.map(|_| ()), Err(Errno::EAGAIN));
    let upcall = one.upcalls.recv().await.unwrap();
    assert!(matches!(upcall, Upcall::InodelkContention { gfid: Gfid::ROOT, domain, .. } if domain == "t-replicate-0"));
    let (granted, ()) = tokio::join!(two.fop(lock(LockCmd::SetWait)), async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        one.connection.close();
    });
    granted.unwrap();
}

/// The client's host may have got another address: the brick would then take long to notice that the old connection is
/// dead.
#[tokio::test]
async fn a_client_that_connects_anew_leaves_no_locks_behind() {
    let Some(directory) = Directory::new("anew") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let name = |number: u32| Value::str(format!("CTX_ID:a-PID:1-HOST:h-PC_NAME:c-RECON_NO:-{number}"));
    let connect =
        async |number| Client::mount_with(local.address, &params(&directory).with("process-uuid", name(number))).await;
    let (before, other) = (connect(0).await, Client::mount(local.address, &directory).await);
    before.fop(inodelk(Gfid::ROOT, LockCmd::Set, LockType::Write)).await.unwrap();
    let _now = connect(1).await;
    other.fop(inodelk(Gfid::ROOT, LockCmd::Set, LockType::Write)).await.unwrap();
}

#[tokio::test]
async fn a_connection_inherits_posix_locks_and_keeps_those_that_it_takes_again() {
    let Some(directory) = Directory::new("heir") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let connect = async |number: u32| {
        let name = Value::str(format!("CTX_ID:a-PID:1-HOST:h-PC_NAME:c-RECON_NO:-{number}"));
        let params = params(&directory).with("process-uuid", name).with(keys::TAKES_LOCKS_OVER, Value::Int(1));
        Client::mount_with(local.address, &params).await
    };
    let (before, other) = (connect(0).await, Client::mount(local.address, &directory).await);
    let gfid = before.create(Gfid::ROOT, "f").await.unwrap().stat.gfid;
    let lock = async |client: &Client, cmd, start| {
        let fd = client.fop(Open { gfid, flags: O_RDWR, xdata: None }).await?.fd;
        let flock = Flock { kind: LockType::Write, whence: 0, start, len: 1, pid: 0, owner: LkOwner::from_u64(1) };
        client.fop(Lk { gfid, fd, cmd, kind: LockType::Write, flock, xdata: None }).await.map(drop)
    };
    assert_eq!([lock(&before, LockCmd::Set, 0).await, lock(&before, LockCmd::Set, 5).await], [Ok(()); 2]);
    let now = connect(1).await;
    assert_eq!([lock(&other, LockCmd::Set, 0).await, lock(&other, LockCmd::Set, 5).await], [Err(Errno::EAGAIN); 2]);
    assert_eq!(lock(&now, LockCmd::Set, 0).await, Ok(()));
    assert_eq!(lock(&other, LockCmd::SetWait, 5).await, Ok(()));
    assert_eq!(lock(&other, LockCmd::Set, 0).await, Err(Errno::EAGAIN));
}

#[tokio::test]
async fn calls_behind_a_waiting_one_are_answered() {
    let Some(directory) = Directory::new("behind") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let (one, two) = (Client::mount(local.address, &directory).await, Client::mount(local.address, &directory).await);
    one.fop(inodelk(Gfid::ROOT, LockCmd::Set, LockType::Write)).await.unwrap();
    let waiting = two.fop(inodelk(Gfid::ROOT, LockCmd::SetWait, LockType::Write));
    let (granted, ()) = tokio::join!(waiting, async {
        tokio::task::yield_now().await;
        two.create(Gfid::ROOT, "a").await.unwrap();
        one.fop(inodelk(Gfid::ROOT, LockCmd::Set, LockType::Unlock)).await.unwrap();
    });
    granted.unwrap();
}

#[tokio::test]
async fn an_unlink_waits_for_the_other_clients_inodelk() {
    let Some(directory) = Directory::new("barrier") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let (mut one, two) =
        (Client::mount(local.address, &directory).await, Client::mount(local.address, &directory).await);
    let gfid = one.create(Gfid::ROOT, "a").await.unwrap().stat.gfid;
    one.fop(inodelk(gfid, LockCmd::Set, LockType::Write)).await.unwrap();
    let unlink = two.fop(Unlink { parent: Gfid::ROOT, name: name_of("a"), flags: 0, xdata: None });
    let (removed, ()) = tokio::join!(unlink, async {
        let upcall = one.upcalls.recv().await.unwrap();
        assert!(matches!(upcall, Upcall::InodelkContention { .. }));
        one.lookup(Gfid::ROOT, "a").await.unwrap();
        one.fop(inodelk(gfid, LockCmd::Set, LockType::Unlock)).await.unwrap();
    });
    removed.unwrap();
    assert_eq!(one.lookup(Gfid::ROOT, "a").await, Err(Errno::ENOENT));
}

#[tokio::test]
async fn glusterfs_locks_the_source_of_a_move_only_before_its_handover() {
    let Some(directory) = Directory::new("handover") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let (mover, moving) = (Client::mount(local.address, &directory).await, Context::internal(Pid::REBALANCE));
    let theirs =
        Client::mount_with(local.address, &params(&directory).with("client-version", Value::str("10.3"))).await;
    // The mover takes these steps, and then stops.
    let lock_after = async |steps: &str| {
        let file = theirs.create(Gfid::ROOT, steps).await.unwrap();
        let (gfid, fd) = (file.stat.gfid, file.fd);
        let handover = |kind| Inodelk { domain: keys::HANDOVER_DOMAIN.into(), ..inodelk(gfid, LockCmd::Set, kind) };
        let chmod =
            |mode| Setattr { gfid, stat: Iatt { mode, ..Iatt::default() }, valid: setattr_valid::MODE, xdata: None };
        let dict = Some(Dict::new().with(keys::XATTR_DHT_LINKTO, linkto::value("target")));
        let point = Setxattr { gfid, flags: 0, dict, xdata: None };
        for step in steps.split(' ') {
            let done = match step {
                "point" => mover.fop_as(&moving, point.clone()).await.map(drop),
                "unseen" => mover.fop(point.clone()).await.map(drop),
                "mark" => mover.fop_as(&moving, chmod(0o644 | linkto::COPYING_MARKS)).await.map(drop),
                "leave" => mover.fop_as(&moving, chmod(linkto::MODE)).await.map(drop),
                "lock" => mover.fop_as(&moving, handover(LockType::Write)).await.map(drop),
                "unlock" => mover.fop_as(&moving, handover(LockType::Unlock)).await.map(drop),
                _ => unreachable!(),
            };
            assert_eq!(done, Ok(()), "{step} of {steps}");
        }
        let flock = Flock { owner: LkOwner::from_u64(1), ..handover(LockType::Write).flock };
        theirs.fop(Lk { gfid, fd, cmd: LockCmd::Set, kind: LockType::Write, flock, xdata: None }).await.map(drop)
    };
    let cases = [
        ("mark", Ok(())),
        ("point mark", Ok(())),
        ("point mark lock unlock", Err(Errno::ENOLCK)),
        ("point mark lock unlock point", Ok(())),
        ("point mark lock unlock leave", Err(Errno::EREMOTE)),
        ("lock point mark unlock", Err(Errno::ENOLCK)),
        ("unseen mark", Err(Errno::ENOLCK)),
    ];
    for (steps, wanted) in cases {
        assert_eq!(lock_after(steps).await, wanted, "{steps}");
    }
}
