//! How many requests the changes of real programs cost. The clock is paused, so that a busy machine changes no count.

use FopKind::{Create as CREATE, Release as RELEASE, Write as WRITE};

use super::*;

impl Setting {
    /// A volume that has allowed each kind of change once. The tests may use the names `a`, `b` and `c`.
    async fn warm() -> Self {
        let setting = Self::new();
        setting.warm_up_renames().await;
        setting.warm_up_mode().await;
        setting.link(setting.lookup("first").await.unwrap().gfid, "second").await.unwrap();
        setting.lookup("c").await.unwrap_err();
        setting.sent().await;
        tokio::time::pause();
        setting
    }

    /// The requests that the brick has got since the last call, once it has all changes.
    async fn sent(&self) -> Vec<FopKind> {
        self.behind.all_done().await;
        self.slow.connection.take_kinds()
    }

    async fn send(&self, request: impl Into<Request>) -> Reply {
        let reply = self.layer.call(&ctx(), request.into()).await.unwrap();
        // The sending task runs between two requests of the kernel.
        tokio::task::yield_now().await;
        reply
    }

    async fn link(&self, gfid: Gfid, name: &'static str) -> Outcome<()> {
        self.layer
            .fop(&ctx(), Link { gfid, new_parent: Gfid::ROOT, new_name: name.into(), xdata: None })
            .await
            .map(drop)
    }

    async fn written_file(&self, name: &'static str) -> Gfid {
        let (gfid, fd) = self.create(name).await.unwrap();
        self.send(Write::new(gfid, fd, 0, "text")).await;
        self.send(Release { gfid, fd, xdata: None }).await;
        gfid
    }

    async fn on_brick(&self, name: &'static str) -> Outcome<Iatt> {
        let request = Lookup { gfid: Gfid::NULL, parent: Gfid::ROOT, flags: 0, name: name.into(), xdata: None };
        (&*self.slow as &dyn Fops).fop(&ctx(), request).await.map(|reply| reply.stat)
    }
}

#[tokio::test]
async fn a_file_that_rsync_copies_is_one_request() {
    let setting = Setting::warm().await;
    let gfid = setting.written_file("a").await;
    let stat = Iatt { mode: 0o600, uid: 5, mtime: Timespec::new(7, 8), ..Iatt::default() };
    let Reply::OpenReply(opened) = setting.send(Open { gfid, flags: 0, xdata: None }).await else { panic!("no fd") };
    for valid in [setattr_valid::UID, setattr_valid::MTIME, setattr_valid::MODE] {
        setting.send(Setattr { gfid, stat, valid, xdata: None }).await;
    }
    setting.send(Release { gfid, fd: opened.fd, xdata: None }).await;
    setting.rename("a", "b").await.unwrap();
    let told = setting.lookup("b").await.unwrap();
    // The layers below answer the RELEASE of a file that the brick has closed.
    assert_eq!(setting.sent().await, [CREATE, RELEASE]);
    assert_eq!(setting.on_brick("b").await, Ok(told));
    assert_eq!((told.size, told.uid, told.mode & 0o777, told.mtime), (4, 5, 0o600, stat.mtime));
    assert_eq!(setting.on_brick("a").await, Err(Errno::ENOENT.into()));
}

#[tokio::test]
async fn an_object_that_git_links_into_place_is_one_request() {
    let setting = Setting::warm().await;
    setting.link(setting.written_file("a").await, "b").await.unwrap();
    setting.unlink("a").await.unwrap();
    let told = setting.lookup("b").await.unwrap();
    assert_eq!(setting.sent().await, [CREATE, RELEASE]);
    assert_eq!(setting.on_brick("b").await, Ok(told));
}

#[tokio::test]
async fn a_file_that_is_removed_again_is_sent_only_for_the_time_of_its_directory() {
    let setting = Setting::warm().await;
    for name in ["a", "b", "c"] {
        setting.written_file(name).await;
        setting.unlink(name).await.unwrap();
    }
    assert_eq!(setting.sent().await, [CREATE, RELEASE, FopKind::Unlink]);
    assert!(setting.behind.core.state.lock().failures.is_empty());
}

#[tokio::test]
async fn a_commit_to_a_log_is_one_request() {
    let setting = Setting::warm().await;
    let file @ (gfid, fd) = setting.create("a").await.unwrap();
    for (commit, request) in [(0, CREATE), (1, WRITE), (2, WRITE)] {
        for (offset, data) in [(0, "head"), (4, "old page"), (4, "new")] {
            setting.send(Write::new(gfid, fd, commit * 12 + offset, data)).await;
        }
        setting.fsync(file).await.unwrap();
        assert_eq!(setting.sent().await, [request]);
    }
    let read = Read { gfid, fd, offset: 0, size: 99, flags: 0, xdata: None };
    assert_eq!(setting.layer.fop(&ctx(), read).await.unwrap().data, "headnew page".repeat(3));
}

#[tokio::test]
async fn a_database_that_was_there_is_asked_for_its_size_once() {
    let setting = Setting::warm().await;
    let gfid = setting.lookup("private").await.unwrap().gfid;
    let fd = setting.layer.fop(&ctx(), Open { gfid, flags: O_RDWR, xdata: None }).await.unwrap().fd;
    setting.sent().await;
    for page in 0..3 {
        setting.send(Write::new(gfid, fd, page * 4, "page")).await;
        assert_eq!(setting.layer.fop(&ctx(), Stat { gfid, xdata: None }).await.unwrap().stat.size, page * 4 + 4);
    }
    assert_eq!(setting.sent().await, [WRITE, FopKind::Stat, WRITE]);
    setting.unlink("private").await.unwrap();
    setting.sent().await;
    let _ = setting.layer.fop(&ctx(), Stat { gfid, xdata: None }).await;
    assert_eq!(setting.sent().await, [FopKind::Stat], "it has lost a name");
}

#[tokio::test]
async fn a_request_hurries_only_the_changes_that_it_waits_for_and_the_others_go_by_their_age() {
    let setting = Setting::warm().await;
    let (other, synced) = (setting.create("a").await.unwrap(), setting.create("b").await.unwrap());
    for file in [other, synced] {
        setting.write(file, b"text").await.unwrap();
    }
    setting.fsync(synced).await.unwrap();
    assert_eq!(setting.slow.connection.take_kinds(), [CREATE]);
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(setting.slow.connection.take_kinds(), [CREATE]);
}

#[tokio::test]
async fn a_new_file_without_its_contents_does_not_keep_its_later_name() {
    let setting = Setting::warm().await;
    setting.slow.drops_contents.store(true, Ordering::SeqCst);
    setting.written_file("a").await;
    setting.rename("a", "b").await.unwrap();
    setting.slow.loses_next_lookup.store(true, Ordering::SeqCst);
    setting.sent().await;
    assert_eq!(setting.on_brick("b").await, Err(Errno::ENOENT.into()));
    assert_eq!(setting.on_brick("a").await.map(|stat| stat.size), Ok(0));
}

#[tokio::test]
async fn a_file_keeps_its_old_name_if_it_does_not_get_the_new_one() {
    let setting = Setting::warm().await;
    let gfid = setting.written_file("a").await;
    setting.sent().await;
    // Another client that the layer was not told of.
    (&*setting.slow as &dyn Fops).fop(&ctx(), create(Gfid::ROOT, "b", 0o644)).await.unwrap();
    setting.link(gfid, "b").await.unwrap();
    setting.unlink("a").await.unwrap();
    setting.sent().await;
    assert_eq!(setting.on_brick("a").await.map(|stat| stat.size), Ok(4));
}

#[tokio::test]
async fn writes_in_one_place_follow_each_other() {
    let setting = Setting::warm().await;
    let (gfid, fd) = setting.create("a").await.unwrap();
    setting.sent().await;
    for (offset, data) in [(4, "1111"), (0, "22"), (2, "333"), (7, "44"), (4, "5"), (8, "66")] {
        setting.send(Write::new(gfid, fd, offset, data)).await;
    }
    let read = Read { gfid, fd, offset: 0, size: 99, flags: 0, xdata: None };
    assert_eq!(setting.layer.fop(&ctx(), read).await.unwrap().data, "2233511466");
}

/// The mount would cache a link count that lacks the subdirectory.
#[tokio::test]
async fn a_change_that_overtakes_a_held_one_tells_nothing_of_their_directory() {
    let setting = Setting::warm().await;
    for name in ["a", "b"] {
        setting.send(Mkdir { parent: Gfid::ROOT, mode: 0o755, umask: 0, name: name.into(), xdata: fresh() }).await;
    }
    let reply = setting.layer.fop(&ctx(), create(Gfid::ROOT, "unknown", 0o644)).await.unwrap();
    assert_eq!(setting.sent().await, [FopKind::Mkdir, CREATE, FopKind::Mkdir]);
    assert_eq!(reply.postparent, Iatt::default());
}

/// Distribute answers so when it finds the file of an earlier attempt.
#[tokio::test]
async fn changes_that_a_create_has_made_without_saying_so_are_made_once() {
    let setting = Setting::warm().await;
    setting.slow.hides_contents.store(true, Ordering::SeqCst);
    let flags = O_RDWR | O_CREAT | mortar_types::open_flags::O_APPEND;
    let made = setting.layer.fop(&ctx(), Create { flags, ..create(Gfid::ROOT, "a", 0o644) }).await.unwrap();
    setting.write((made.stat.gfid, made.fd), b"line").await.unwrap();
    setting.rename("a", "b").await.unwrap();
    setting.sent().await;
    assert_eq!(setting.on_brick("b").await.map(|stat| stat.size), Ok(4));
    assert!(setting.behind.core.state.lock().failures.is_empty());
}

impl Setting {
    /// An early fd of the file `a`, which the brick has with its contents.
    async fn reopened(&self) -> (Gfid, Fd) {
        let gfid = self.written_file("a").await;
        self.sent().await;
        (gfid, self.layer.fop(&ctx(), Open { gfid, flags: O_RDWR, xdata: None }).await.unwrap().fd)
    }
}

#[tokio::test]
async fn a_file_that_is_opened_to_be_read_or_synced_is_not_opened_on_the_brick() {
    let setting = Setting::warm().await;
    let (gfid, fd) = setting.reopened().await;
    let read = Read { gfid, fd, offset: 0, size: 9, flags: 0, xdata: None };
    assert_eq!(setting.layer.fop(&ctx(), read).await.unwrap().data, "text");
    setting.send(Fsync { gfid, fd, datasync: 0, xdata: None }).await;
    setting.send(Release { gfid, fd, xdata: None }).await;
    assert_eq!(setting.sent().await, [FopKind::Read, FopKind::Fsync]);
}

#[tokio::test]
async fn a_read_that_a_removal_overtakes_gets_the_contents() {
    cov_mark::check!(request_without_its_fd_is_repeated);
    let setting = Setting::warm().await;
    let (gfid, fd) = setting.reopened().await;
    setting.slow.misses_next_read.store(true, Ordering::SeqCst);
    let read = Read { gfid, fd, offset: 0, size: 9, flags: 0, xdata: None };
    assert_eq!(setting.layer.fop(&ctx(), read).await.unwrap().data, "text");
    assert_eq!(setting.sent().await, [FopKind::Open, FopKind::Read]);
}

#[tokio::test]
async fn the_sync_of_a_directory_is_one_request() {
    let (setting, gfid) = (Setting::warm().await, Gfid::ROOT);
    for wanted in [&[FopKind::Opendir, FopKind::Fsyncdir, FopKind::Releasedir][..], &[FopKind::Fsyncdir]] {
        let fd = setting.layer.fop(&ctx(), Opendir { gfid, xdata: None }).await.unwrap().fd;
        setting.send(mortar_types::fop::Fsyncdir { gfid, fd, datasync: 0, xdata: None }).await;
        setting.send(Releasedir { gfid, fd, xdata: None }).await;
        assert_eq!(setting.sent().await, wanted);
    }
    let fd = setting.layer.fop(&ctx(), Opendir { gfid, xdata: None }).await.unwrap().fd;
    setting.send(mortar_types::fop::Readdir { gfid, fd, offset: 0, size: 4096, xdata: None }).await;
    setting.send(Releasedir { gfid, fd, xdata: None }).await;
    assert_eq!(setting.sent().await, [FopKind::Opendir, FopKind::Readdir, FopKind::Releasedir]);
}

#[tokio::test]
async fn a_held_close_causes_no_further_lookup() {
    let setting = Setting::warm().await;
    let (gfid, fd) = setting.create("a").await.unwrap();
    setting.sent().await;
    setting.send(Write::new(gfid, fd, 0, "text")).await;
    setting.send(Release { gfid, fd, xdata: None }).await;
    let lookup = Lookup { gfid: Gfid::NULL, parent: Gfid::ROOT, flags: 0, name: "a".into(), xdata: None };
    assert_eq!(setting.layer.fop(&Context { confirms: true, ..ctx() }, lookup).await.unwrap().stat.size, 4);
    assert_eq!(setting.sent().await, [FopKind::Lookup, WRITE, FopKind::Lookup, RELEASE]);
}
