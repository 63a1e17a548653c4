//! With every child up: which requests each brick sees, in which order, for each kind of change.

use super::*;
use mortar_set::SetLayer as _;

/// Asserts that both bricks got the same requests, and returns them.
pub(super) fn both(kinds: &[Vec<&'static str>]) -> Vec<&'static str> {
    assert_eq!(kinds[0], kinds[1]);
    kinds[0].clone()
}

#[tokio::test(start_paused = true)]
async fn the_second_create_in_a_directory_is_one_request_per_brick() {
    let volume = Volume::new(2);
    let client = volume.client();
    client.look_at(Gfid::ROOT).await;
    client.create(Gfid::ROOT, "a").await.unwrap();
    assert_eq!(both(&volume.kinds()), ["LOOKUP", "ENTRYLK", "CREATE"]);
    client.create(Gfid::ROOT, "b").await.unwrap();
    assert_eq!(both(&volume.kinds()), ["CREATE"]);
    client.mkdir(Gfid::ROOT, "d").await.unwrap();
    assert_eq!(both(&volume.kinds()), ["MKDIR"]);
    idle().await;
    assert_eq!(both(&volume.kinds()), ["ENTRYLK"], "given back when idle");
    volume.assert_clean(&[&[], &["a"], &["b"], &["d"]]);
}

#[tokio::test(start_paused = true)]
async fn all_bricks_give_a_new_inode_the_same_gfid() {
    let volume = Volume::new(3);
    let client = volume.client();
    let (gfid, _) = client.file("a").await;
    assert!(volume.bricks.iter().all(|brick| brick.at(&["a"]).unwrap().gfid == gfid));
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_writes_pays_for_lock_and_mark_once() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    volume.clear_logs();
    client.write(file, 0, "one").await.unwrap();
    assert_eq!(both(&volume.kinds()), ["FINODELK", "FXATTROP", "WRITE"]);
    assert_eq!(volume.counters(0, &["a"], "trusted.afr.dirty"), "00000001 00000000 00000000");
    client.write(file, 3, "two").await.unwrap();
    assert_eq!(both(&volume.kinds()), ["WRITE"]);
    idle().await;
    assert_eq!(both(&volume.kinds()), ["ENTRYLK", "FXATTROP", "FINODELK"], "appends need no flush");
    volume.assert_clean(&[&["a"]]);
    assert_eq!(client.read(file).await.unwrap(), "onetwo");
}

#[tokio::test(start_paused = true)]
async fn an_overwrite_is_flushed_before_its_mark_goes() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "one").await.unwrap();
    client.write(file, 0, "two").await.unwrap();
    volume.clear_logs();
    idle().await;
    let kinds = volume.kinds();
    let kinds: Vec<_> = kinds[0].iter().filter(|kind| **kind != "ENTRYLK").copied().collect();
    assert_eq!(kinds, ["FSYNC", "FXATTROP", "FINODELK"]);
}

#[tokio::test(start_paused = true)]
async fn fsync_reaches_every_disk_and_spares_the_later_flush() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "one").await.unwrap();
    client.write(file, 0, "two").await.unwrap();
    volume.clear_logs();
    client.fsync(file).await.unwrap();
    assert_eq!(both(&volume.kinds()), ["FSYNC"]);
    for brick in &volume.bricks {
        assert_eq!(brick.at(&["a"]).unwrap().synced, b"two");
    }
    idle().await;
    assert!(!volume.kinds()[0].contains(&"FSYNC"));
    client.fsync(file).await.unwrap();
    assert_eq!(both(&volume.kinds()), ["FSYNC"], "nothing stands: no lock, no mark");
}

#[tokio::test(start_paused = true)]
async fn attributes_share_one_lock_and_need_no_mark() {
    let volume = Volume::new(2);
    let client = volume.client();
    let (gfid, _) = client.file("a").await;
    volume.clear_logs();
    client.chmod(gfid, 0o600).await.unwrap();
    client.setxattr(gfid, "user.x").await.unwrap();
    assert_eq!(both(&volume.kinds()), ["INODELK", "SETATTR", "SETXATTR"]);
    idle().await;
    volume.assert_clean(&[&["a"]]);
}

#[tokio::test(start_paused = true)]
async fn a_rename_of_a_known_file_is_one_request_and_of_a_directory_locks_the_target() {
    let volume = Volume::new(2);
    let client = volume.client();
    client.look_at(Gfid::ROOT).await;
    client.file("a").await;
    let source = client.mkdir(Gfid::ROOT, "s").await.unwrap();
    let target = client.mkdir(Gfid::ROOT, "t").await.unwrap();
    volume.clear_logs();
    client.rename((Gfid::ROOT, "a"), (Gfid::ROOT, "b")).await.unwrap();
    assert_eq!(both(&volume.kinds()), ["RENAME"]);
    client.rename((Gfid::ROOT, "s"), (Gfid::ROOT, "t")).await.unwrap();
    let logs: Vec<_> = volume.bricks[0].take_log().into_iter().map(|call| call.request).collect();
    let locks_target =
        |request: &Request| matches!(request, Request::Entrylk(lock) if lock.gfid == target && lock.name.is_none());
    assert!(logs.iter().any(locks_target), "{logs:?}");
    assert_eq!(volume.bricks[1].at(&["t"]).unwrap().gfid, source);
}

/// A kernel sends such a rename only if it does not know yet that another client has moved the name.
#[tokio::test(start_paused = true)]
async fn a_name_cannot_replace_its_own_directory() {
    for clients in [1, 2] {
        let volume = Volume::new(2);
        let all: Vec<Client> = (0..clients).map(|_| volume.client()).collect();
        let client = &all[0];
        let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
        client.mkdir(dir, "x").await.unwrap();
        let others = all[1..].iter().map(|other| other.create(dir, "busy"));
        futures::future::join_all(others).await;
        let renamed = client.rename((dir, "x"), (Gfid::ROOT, "d"));
        let renamed = tokio::time::timeout(Duration::from_secs(60), renamed).await.expect("waits for itself");
        assert_eq!(renamed.unwrap_err().errno, Errno::ENOTEMPTY);
    }
}

#[tokio::test(start_paused = true)]
async fn rmdir_locks_the_victim_and_reports_a_full_one() {
    let volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.create(dir, "x").await.unwrap();
    let rmdir = Rmdir { parent: Gfid::ROOT, flags: 0, name: Bytes::from_static(b"d"), xdata: None };
    assert_eq!(client.fop(rmdir.clone()).await.unwrap_err().errno, Errno::ENOTEMPTY);
    client.unlink(dir, "x").await.unwrap();
    client.fop(rmdir).await.unwrap();
    idle().await;
    volume.assert_clean(&[&[]]);
    assert!(volume.bricks[0].at(&["d"]).is_none());
}

#[tokio::test(start_paused = true)]
async fn reads_ask_one_child_and_closing_asks_none() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "hello").await.unwrap();
    volume.clear_logs();
    assert_eq!(client.read(file).await.unwrap(), "hello");
    client.fop(Stat { gfid: file.0, xdata: None }).await.unwrap();
    let kinds = volume.kinds();
    assert_eq!(kinds.iter().map(Vec::len).sum::<usize>(), 2, "{kinds:?}");
    client.fop(Flush { gfid: file.0, fd: file.1, xdata: None }).await.unwrap();
    assert_eq!(both(&volume.kinds()), [""; 0]);
    client.release(file).await;
    idle().await;
    assert!(volume.bricks.iter().all(|brick| brick.open_count(file.0) == 0));
}

#[tokio::test(start_paused = true)]
async fn the_same_refusal_everywhere_leaves_no_trace() {
    let volume = Volume::new(2);
    let client = volume.client();
    client.file("a").await;
    assert!(client.create(Gfid::ROOT, "a").await.is_ok(), "without O_EXCL it is opened");
    assert_eq!(client.mkdir(Gfid::ROOT, "a").await.unwrap_err().errno, Errno::EEXIST);
    assert_eq!(client.unlink(Gfid::ROOT, "missing").await.unwrap_err().errno, Errno::ENOENT);
    idle().await;
    volume.assert_clean(&[&[], &["a"]]);
}

#[tokio::test(start_paused = true)]
async fn an_unlinked_open_file_is_still_written_and_leaves_no_mark() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    client.write(file, 0, "x").await.unwrap();
    assert_eq!(client.read(file).await.unwrap(), "x");
    idle().await;
    let dirty = volume.bricks[0].node(file.0).unwrap().xattrs["trusted.afr.dirty"].clone();
    assert!(dirty.iter().all(|byte| *byte == 0));
    assert!(volume.bricks.iter().all(|brick| brick.locks_count() == 0));
}

#[tokio::test(start_paused = true)]
async fn removing_a_file_just_written_clears_its_mark_first() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "x").await.unwrap();
    client.release(file).await;
    volume.clear_logs();
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    let kinds = volume.kinds();
    let at = |kind| kinds[0].iter().position(|known| *known == kind);
    assert!(at("FXATTROP") < at("UNLINK"), "{kinds:?}");
}

#[tokio::test(start_paused = true)]
async fn quiesce_leaves_nothing_behind() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "x").await.unwrap();
    client.chmod(file.0, 0o600).await.unwrap();
    client.layer.quiesce().await;
    volume.assert_clean(&[&[], &["a"]]);
}

#[tokio::test(start_paused = true)]
async fn counters_are_hidden_from_callers_and_cannot_be_set() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "x").await.unwrap();
    let list = client.fop(Getxattr { gfid: file.0, name: None, xdata: None }).await.unwrap();
    assert!(!list.dict.unwrap().keys().any(|key| key.starts_with("trusted.afr")));
    assert_eq!(client.setxattr(file.0, "trusted.afr.dirty").await.unwrap_err().errno, Errno::EPERM);
    let lookup = client.lookup(Gfid::ROOT, "a").await.unwrap();
    assert!(!lookup.xdata.unwrap().keys().any(|key| key.starts_with("trusted.afr")));
}

#[tokio::test(start_paused = true)]
async fn pathinfo_wraps_every_child() {
    let volume = Volume::new(2);
    let client = volume.client();
    let name = Some(Bytes::from_static(keys::PATHINFO.as_bytes()));
    let reply = client.fop(Getxattr { gfid: Gfid::ROOT, name, xdata: None }).await.unwrap();
    assert_eq!(
        reply.dict.unwrap().get_str(keys::PATHINFO),
        Some(
            "(<REPLICATE:v-replicate-0> <POSIX(/v-client-0):host-v-client-0:/v-client-0/x> \
             <POSIX(/v-client-1):host-v-client-1:/v-client-1/x>)"
        )
    );
}

#[tokio::test(start_paused = true)]
async fn a_listing_stays_with_one_child() {
    let volume = Volume::new(2);
    let client = volume.client();
    client.file("a").await;
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    client.fop(Stat { gfid: Gfid::ROOT, xdata: None }).await.unwrap();
    volume.clear_logs();
    for offset in [0, 1] {
        client.fop(Readdirp { gfid: Gfid::ROOT, fd, offset, size: 4096, xdata: None }).await.unwrap();
    }
    let kinds = volume.kinds();
    assert!(kinds.contains(&vec!["READDIRP", "READDIRP"]) && kinds.contains(&vec![]), "{kinds:?}");
}

#[tokio::test(start_paused = true)]
async fn posix_locks_go_child_by_child_and_a_conflict_takes_nothing() {
    let volume = Volume::new(2);
    let (mut one, mut two) = (volume.client(), volume.client());
    (one.ctx.lk_owner, two.ctx.lk_owner) = (LkOwner::from_u64(1), LkOwner::from_u64(2));
    let file = one.file("a").await;
    let other = (file.0, two.open(file.0, 2).await.unwrap());
    let lock = |file: (Gfid, Fd), kind, owner: u64| {
        let owner = LkOwner::from_u64(owner);
        let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 1, owner };
        Lk { gfid: file.0, fd: file.1, cmd: LockCmd::Set, kind, flock, xdata: None }
    };
    one.fop(lock(file, LockType::Write, 1)).await.unwrap();
    assert_eq!(two.fop(lock(other, LockType::Write, 2)).await.unwrap_err().errno, Errno::EAGAIN);
    let mut get = lock(other, LockType::Write, 2);
    get.cmd = LockCmd::Get;
    assert_eq!(two.fop(get).await.unwrap().flock.kind, LockType::Write);
    one.fop(lock(file, LockType::Unlock, 1)).await.unwrap();
    two.fop(lock(other, LockType::Write, 2)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn one_replica_works_like_many() {
    let volume = Volume::new(1);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "x").await.unwrap();
    assert_eq!(client.read(file).await.unwrap(), "x");
    client.layer.quiesce().await;
    volume.assert_clean(&[&["a"]]);
}

#[tokio::test(start_paused = true)]
async fn a_late_read_is_answered_by_another_child() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "data").await.unwrap();
    for late in [0, 1] {
        // After this read, all copies are cached as good.
        client.read(file).await.unwrap();
        volume.bricks[late].set_delay(|| Duration::from_secs(20));
        let start = tokio::time::Instant::now();
        assert_eq!(client.read(file).await.unwrap(), "data");
        assert!(start.elapsed() < Duration::from_millis(300), "{:?}", start.elapsed());
        volume.bricks[late].set_delay(|| Duration::ZERO);
        // Let the late request finish, which the read did not wait for.
        tokio::time::sleep(Duration::from_secs(30)).await;
    }
}

/// Another client's write reaches the copies one after the other.
#[tokio::test(start_paused = true)]
async fn a_growing_file_is_never_shorter_than_it_was_told_to_be() {
    let volume = Volume::new(2);
    let reader = volume.client_with(|options| options.read_subvolume = Some(SubvolId(0)));
    let file @ (gfid, fd) = reader.file("log").await;
    reader.write(file, 0, "one").await.unwrap();
    let ahead = Write::new(gfid, Fd::ANONYMOUS, 3, "two");
    volume.bricks[1].connect().call(&reader.ctx, ahead.into()).await.unwrap();
    let size = async || reader.fop(Fstat { gfid, fd, xdata: None }).await.unwrap().stat.size;
    volume.bricks[0].set_plan(|_| mortar_fakes::Fault::Fail(Errno::ETIMEDOUT));
    assert_eq!(size().await, 6);
    volume.bricks[0].clear_plan();
    assert_eq!(size().await, 6);
    assert_eq!(reader.read(file).await.unwrap(), "onetwo");
    assert_eq!(reader.lookup(Gfid::ROOT, "log").await.unwrap().stat.size, 6);

    volume.client().truncate(gfid, 2).await.unwrap();
    assert_eq!(size().await, 2);
    volume.clear_logs();
    assert_eq!(reader.read(file).await.unwrap(), "on");
    assert_eq!(volume.kinds().concat(), [FopKind::Read.label()], "one copy is enough again");
}

/// A mount of the whole volume locks the same two directories by their gfids. With another order here, the two would deadlock.
#[tokio::test(start_paused = true)]
async fn a_mount_of_a_subdirectory_locks_in_the_order_of_the_volumes_gfids() {
    for (root, is_root_first) in [(Gfid::ROOT, true), (Gfid([0xff; 16]), false)] {
        let volume = Volume::new(2);
        volume.bricks.iter().for_each(|brick| brick.set_root_gfid(root));
        let client = volume.client();
        client.mkdir(Gfid::ROOT, "d").await.unwrap();
        client.layer.quiesce().await;
        volume.clear_logs();
        let rmdir = mortar_types::fop::Rmdir { parent: Gfid::ROOT, flags: 0, name: "d".into(), xdata: None };
        client.fop(rmdir).await.unwrap();
        let calls = volume.bricks[0].take_log();
        let first = calls.iter().find(|call| call.request.kind() == FopKind::Entrylk).unwrap();
        assert_eq!(first.request.gfid() == Some(Gfid::ROOT), is_root_first);
    }
}
