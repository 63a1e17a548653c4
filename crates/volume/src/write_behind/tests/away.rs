//! Changes that meet a broken connection, or a disk that does not answer.

use mortar_types::fop::{Flock, Lk, LockCmd, LockType};
use mortar_types::open_flags::O_APPEND;

use super::*;

impl Setting {
    async fn contents(&self, name: &'static str) -> Bytes {
        let gfid = self.lookup(name).await.unwrap().gfid;
        let fd = self.layer.fop(&ctx(), Open { gfid, flags: 0, xdata: None }).await.unwrap().fd;
        self.layer.fop(&ctx(), Read { gfid, fd, offset: 0, size: 99, flags: 0, xdata: None }).await.unwrap().data
    }

    /// Waits until the connection is down.
    async fn loses_connection(&self) {
        let lost = async {
            while self.slow.connection.is_up() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(PATIENCE, lost).await.expect("the change is sent");
    }

    pub(super) async fn unlink(&self, name: &'static str) -> Outcome<()> {
        let request = Unlink { parent: Gfid::ROOT, name: Bytes::from(name), flags: 0, xdata: None };
        self.layer.fop(&ctx(), request).await.map(drop)
    }
}

/// A change whose reply is lost is done exactly once, and no error is reported.
#[tokio::test]
async fn a_lost_connection_is_no_failure() {
    use FopKind as K;
    for lost in [K::Create, K::Mkdir, K::Write, K::Rename, K::Unlink, K::Setattr] {
        let setting = Setting::new();
        setting.warm_up_renames().await;
        setting.warm_up_mode().await;
        let request = Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0o22, name: "c".into(), xdata: fresh() };
        setting.layer.fop(&ctx(), request).await.unwrap();
        setting.lookup("d").await.unwrap_err();
        setting.lookup("e").await.unwrap_err();
        setting.create("e").await.unwrap();
        setting.unlink("e").await.unwrap();
        setting.create("e").await.unwrap();
        setting.behind.all_done().await;
        setting.slow.connection.take_kinds();
        let held_up = setting.hold_up().await;
        setting.slow.takes_sequences.store(false, Ordering::SeqCst);
        setting.slow.connection.cut_before_answer_to(lost);
        let file = setting.create("a").await.unwrap();
        setting.write(file, b"hello").await.unwrap();
        let stat = Iatt { mode: 0o600, ..Iatt::default() };
        let setattr = Setattr { gfid: file.0, stat, valid: setattr_valid::MODE, xdata: None };
        setting.layer.fop(&ctx(), setattr).await.unwrap();
        let mkdir = Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0o22, name: "d".into(), xdata: fresh() };
        let directory = setting.layer.fop(&ctx(), mkdir).await.unwrap().stat.gfid;
        setting.rename("a", "first").await.unwrap();
        setting.unlink("e").await.unwrap();
        drop(held_up);
        setting.loses_connection().await;
        setting.slow.connection.mend();
        tokio::time::timeout(PATIENCE, setting.behind.all_done()).await.expect("all is sent again");
        assert!(setting.behind.core.state.lock().failures.is_empty(), "{lost:?}");
        assert_eq!(&setting.contents("first").await[..], b"hello", "{lost:?}");
        assert_eq!(setting.lookup("first").await.unwrap().mode & 0o777, 0o600);
        assert_eq!(setting.lookup("d").await.unwrap().gfid, directory);
        for name in ["a", "e"] {
            assert_eq!(setting.lookup(name).await, Err(Errno::ENOENT.into()), "{lost:?}");
        }
    }
}

/// As git stores an object: a user makes a read-only file, and links it into place.
#[tokio::test]
async fn a_read_only_file_is_made_and_linked_although_a_reply_is_lost() {
    for lost in [FopKind::Create, FopKind::Link] {
        let (setting, user) = (Setting::new(), Context { uid: 1000, gid: 1000, ..ctx() });
        let stat = Iatt { mode: 0o777, ..Iatt::default() };
        let open_to_all = Setattr { gfid: Gfid::ROOT, stat, valid: setattr_valid::MODE, xdata: None };
        setting.layer.fop(&ctx(), open_to_all).await.unwrap();
        let store = async |temporary: &'static str, name: &'static str| {
            let (layer, parent) = (&setting.layer, Gfid::ROOT);
            let made = layer.fop(&user, create(parent, temporary, 0o444)).await.unwrap();
            layer.fop(&user, Write::new(made.stat.gfid, made.fd, 0, "object")).await.unwrap();
            if lost == FopKind::Link {
                setting.behind.all_done().await;
            }
            layer
                .fop(&user, Link { gfid: made.stat.gfid, new_parent: parent, new_name: name.into(), xdata: None })
                .await
                .unwrap();
            layer.fop(&user, Unlink { parent, name: temporary.into(), flags: 0, xdata: None }).await.unwrap();
        };
        store("a", "b").await;
        setting.lookup("c").await.unwrap_err();
        setting.behind.all_done().await;
        setting.slow.connection.cut_before_answer_to(lost);
        store("a", "c").await;
        setting.loses_connection().await;
        setting.slow.connection.mend();
        tokio::time::timeout(PATIENCE, setting.behind.all_done()).await.expect("all is sent again");
        assert!(setting.behind.core.state.lock().failures.is_empty(), "{lost:?}");
        assert_eq!(
            (setting.contents("c").await, setting.lookup("a").await),
            ("object".into(), Err(Errno::ENOENT.into()))
        );
    }
}

#[tokio::test]
async fn an_append_is_there_once_whether_its_answer_or_itself_was_lost() {
    for arrives in [true, false] {
        let setting = Setting::new();
        setting.warm_up().await;
        let request = Create { flags: O_RDWR | O_CREAT | O_APPEND, ..create(Gfid::ROOT, "a", 0o644) };
        let reply = setting.layer.fop(&ctx(), request).await.unwrap();
        let (gfid, fd) = (reply.stat.gfid, reply.fd);
        for (offset, data) in [(0, "one "), (4, "two ")] {
            let write = Write::new(gfid, fd, offset, Bytes::from(data));
            setting.layer.fop(&ctx(), write).await.unwrap();
            setting.behind.all_done().await;
        }
        let held_up = setting.hold_up().await;
        let write = Write::new(gfid, fd, 8, Bytes::from("two "));
        setting.layer.fop(&ctx(), write).await.unwrap();
        if arrives {
            setting.slow.connection.cut_before_answer_to(FopKind::Write);
        } else {
            setting.slow.connection.cut();
        }
        drop(held_up);
        setting.loses_connection().await;
        setting.slow.connection.mend();
        tokio::time::timeout(PATIENCE, setting.behind.all_done()).await.unwrap();
        assert_eq!(&setting.contents("a").await[..], b"one two two ", "arrives: {arrives}");
    }
}

#[tokio::test]
async fn a_write_does_not_overtake_a_much_older_one() {
    let setting = Setting::new();
    setting.warm_up().await;
    let file @ (gfid, fd) = setting.create("a").await.unwrap();
    setting.behind.all_done().await;
    *setting.slow.stalled.lock() = Some(gfid);
    setting.write(file, b"one ").await.unwrap();
    tokio::time::sleep(mortar_logic::overtaken::OWN_WITHIN).await;
    // The first write stays stalled, and the second would pass.
    *setting.slow.stalled.lock() = None;
    let ctx = ctx();
    let mut second = Box::pin(setting.layer.fop(&ctx, Write::new(gfid, fd, 4, "two")));
    assert!(is_waiting(&mut second).await);
    setting.slow.flows.notify_waiters();
    second.await.unwrap();
    assert_eq!(setting.contents("a").await, "one two");
}

/// The kernel's offset lags behind what other hosts have appended.
#[tokio::test]
async fn an_append_is_answered_early_only_at_the_known_end() {
    let setting = Setting::new();
    setting.warm_up().await;
    let request = Create { flags: O_RDWR | O_CREAT | O_APPEND, ..create(Gfid::ROOT, "a", 0o644) };
    let (ctx, layer) = (ctx(), &setting.layer);
    let reply = layer.fop(&ctx, request).await.unwrap();
    let append = |offset| Box::pin(layer.fop(&ctx, Write::new(reply.stat.gfid, reply.fd, offset, "line ")));
    for (offset, is_at_end) in [(0, true), (0, false), (10, true), (15, true), (15, false)] {
        setting.behind.all_done().await;
        let (held_up, mut appending) = (setting.hold_up().await, append(offset));
        assert_eq!(is_waiting(&mut appending).await, !is_at_end, "at {offset}");
        drop(held_up);
        if !is_at_end {
            appending.await.unwrap();
        }
    }
    setting.behind.all_done().await;
    assert_eq!(setting.contents("a").await, "line ".repeat(5));
}

/// The brick refuses all changes until the client has answered the eviction.
#[tokio::test]
async fn an_eviction_is_heard_before_the_changes_that_it_holds_up_are_done() {
    let setting = Setting::new();
    setting.warm_up().await;
    let file = setting.create("a").await.unwrap();
    setting.behind.all_done().await;
    let held_up = setting.hold_up().await;
    setting.write(file, b"hello").await.unwrap();
    let (tell, told) = oneshot::channel::<()>();
    let what = [Recalled::evicted()].into();
    setting.slow.connection.tell(Upcall::Recall { id: 1, what, release: RecallGuard::new(Mutex::new(tell)) });
    assert!(tokio::time::timeout(PATIENCE, told).await.expect("nothing is waited for").is_err());
    drop(held_up);
    assert_eq!(&setting.contents("a").await[..], b"hello");
}

#[tokio::test]
async fn an_fsync_does_not_wait_for_ever_and_its_data_arrive_later() {
    let setting = Setting::new();
    setting.warm_up().await;
    let file = setting.create("a").await.unwrap();
    setting.behind.all_done().await;
    let held_up = setting.hold_up().await;
    setting.write(file, b"hello").await.unwrap();
    setting.slow.connection.cut();
    drop(held_up);
    let fsync = Fsync { gfid: file.0, fd: file.1, datasync: 0, xdata: None };
    let synced = tokio::time::timeout(PATIENCE, setting.layer.fop(&ctx(), fsync.clone())).await;
    assert_eq!(synced.expect("it gives up").map(drop), Err(Errno::ENOTCONN.into()));
    setting.slow.connection.mend();
    assert_eq!(setting.layer.fop(&ctx(), fsync).await.map(drop), Ok(()));
    assert_eq!(&setting.contents("a").await[..], b"hello");
}

#[tokio::test]
async fn an_fsync_waits_for_no_other_file() {
    let setting = Setting::new();
    setting.warm_up_renames().await;
    let stalled: Vec<_> = [setting.create("a").await.unwrap(), setting.create("b").await.unwrap()].into();
    setting.behind.all_done().await;
    *setting.slow.stalled.lock() = Some(stalled[0].0);
    setting.write(stalled[0], b"somewhere else").await.unwrap();
    setting.write(stalled[1], b"hello").await.unwrap();
    let sync = async {
        let (gfid, fd) = stalled[1];
        setting.layer.fop(&ctx(), Fsync { gfid, fd, datasync: 0, xdata: None }).await.unwrap();
        setting.rename("b", "first").await.unwrap();
        let fsyncdir = Fsyncdir { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
        setting.layer.fop(&ctx(), fsyncdir).await.unwrap();
        // Once the queue counts as stalled, other changes do not wait for that file either.
        tokio::time::sleep(Duration::from_millis(1100)).await;
        setting.write(stalled[1], b"again").await.unwrap();
        setting.rename("first", "b").await.unwrap();
        setting.create("c").await.unwrap();
        setting.unlink("b").await.unwrap();
    };
    tokio::time::timeout(PATIENCE, sync).await.expect("it needs nothing of the other file");
    *setting.slow.stalled.lock() = None;
    setting.slow.flows.notify_waiters();
    setting.behind.all_done().await;
    assert_eq!(&setting.contents("a").await[..], b"somewhere else");
}

/// The layer above waits after ENOTCONN, and would pass EBADF on to the application.
#[tokio::test]
async fn the_fd_of_an_open_that_waits_for_the_bricks_is_no_bad_fd() {
    let setting = Setting::new();
    setting.warm_up().await;
    setting.slow.connection.cut_before_answer_to(FopKind::Create);
    let (gfid, fd) = setting.create("a").await.unwrap();
    setting.loses_connection().await;
    for kind in [LockType::Write, LockType::Unlock] {
        let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 7, owner: ctx().lk_owner };
        let lock = Lk { gfid, fd, cmd: LockCmd::Set, kind, flock, xdata: None };
        assert_eq!(setting.layer.fop(&ctx(), lock).await, Err(Errno::ENOTCONN.into()));
    }
}
