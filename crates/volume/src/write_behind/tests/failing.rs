//! Changes that fail after they were answered.

use mortar_types::fop::Flush;

use super::*;

impl Setting {
    /// Runs `changes`, and makes the brick fail them with ENOSPC.
    async fn fail<T>(&self, changes: impl Future<Output = T>) -> T {
        self.behind.all_done().await;
        self.slow.fails.store(true, Ordering::SeqCst);
        let answered = changes.await;
        self.behind.all_done().await;
        self.slow.fails.store(false, Ordering::SeqCst);
        answered
    }

    async fn open(&self, gfid: Gfid) -> (Gfid, Fd) {
        (gfid, self.layer.fop(&ctx(), Open { gfid, flags: O_RDWR, xdata: None }).await.unwrap().fd)
    }

    pub(super) async fn fsync(&self, (gfid, fd): (Gfid, Fd)) -> Outcome<()> {
        self.layer.fop(&ctx(), Fsync { gfid, fd, datasync: 0, xdata: None }).await.map(drop)
    }

    async fn close(&self, (gfid, fd): (Gfid, Fd)) -> Outcome<()> {
        self.layer.fop(&ctx(), Flush { gfid, fd, xdata: None }).await.map(drop)
    }

    pub(super) async fn rename(&self, old: &'static str, new: &'static str) -> Outcome<()> {
        let (old_parent, new_parent) = (Gfid::ROOT, Gfid::ROOT);
        let (old_name, new_name) = (Bytes::from(old), Bytes::from(new));
        self.layer.fop(&ctx(), Rename { old_parent, new_parent, old_name, new_name, xdata: None }).await.map(drop)
    }

    /// Makes the first renames, so that later ones are answered early.
    pub(super) async fn warm_up_renames(&self) {
        self.warm_up().await;
        self.rename("first", "b").await.unwrap();
        self.rename("b", "first").await.unwrap();
    }
}

#[tokio::test]
async fn everybody_who_has_a_file_open_hears_of_a_failure_once() {
    let setting = Setting::new();
    setting.warm_up().await;
    let writer = setting.create("a").await.unwrap();
    let other = setting.open(writer.0).await;
    setting.fail(setting.write(writer, b"lost")).await.unwrap();
    let failed: Outcome<()> = Err(Errno::ENOSPC.into());
    assert_eq!([setting.fsync(other).await, setting.fsync(other).await], [failed.clone(), Ok(())]);
    setting.slow.connection.take_kinds();
    assert_eq!([setting.close(writer).await, setting.close(writer).await], [failed, Ok(())]);
    assert!(setting.slow.connection.take_kinds().is_empty(), "closing asks no brick");
    let later = setting.open(writer.0).await;
    assert_eq!(setting.fsync(later).await, Ok(()));
}

#[tokio::test]
async fn who_opens_a_file_next_hears_what_nobody_has_heard() {
    let setting = Setting::new();
    setting.warm_up().await;
    let (gfid, fd) = setting.create("a").await.unwrap();
    setting.fail(setting.write((gfid, fd), b"lost")).await.unwrap();
    setting.layer.fop(&ctx(), Release { gfid, fd, xdata: None }).await.unwrap();
    let later = setting.open(gfid).await;
    assert_eq!([setting.fsync(later).await, setting.fsync(later).await], [Err(Errno::ENOSPC.into()), Ok(())]);
}

#[tokio::test]
async fn a_directory_tells_of_names_that_it_did_not_get() {
    let setting = Setting::new();
    setting.warm_up().await;
    setting.fail(setting.create("a")).await.unwrap();
    let fsync = || async {
        let request = Fsyncdir { gfid: Gfid::ROOT, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
        setting.layer.fop(&ctx(), request).await.map(drop)
    };
    assert_eq!([fsync().await, fsync().await], [Err(Errno::ENOSPC.into()), Ok(())]);
}

#[tokio::test]
async fn a_file_whose_contents_have_failed_replaces_no_good_one() {
    for waits_for_failure in [true, false] {
        let setting = Setting::new();
        setting.warm_up_renames().await;
        let (gfid, fd) = setting.create("a").await.unwrap();
        setting.behind.all_done().await;
        let changes = async {
            setting.write((gfid, fd), b"lost").await.unwrap();
            if !waits_for_failure {
                setting.rename("a", "first").await.unwrap();
            }
        };
        let held_up = setting.hold_up().await;
        // Only writes fail: the brick itself would allow the rename.
        setting.slow.refuses_writes.store(true, Ordering::SeqCst);
        changes.await;
        drop(held_up);
        setting.behind.all_done().await;
        if waits_for_failure {
            assert_eq!(setting.rename("a", "first").await, Err(Errno::EFBIG.into()));
            let link = Link { gfid, new_parent: Gfid::ROOT, new_name: Bytes::from("c"), xdata: None };
            assert_eq!(setting.layer.fop(&ctx(), link).await.map(drop), Err(Errno::EFBIG.into()));
        }
        assert_eq!(setting.lookup("first").await.unwrap().size, 1);
        assert_eq!(setting.close((gfid, fd)).await, Err(Errno::EFBIG.into()));
        setting.rename("a", "first").await.expect("its writer knows");
    }
}

#[tokio::test]
async fn a_file_is_not_replaced_when_it_could_not_be_moved_away_before() {
    let setting = Setting::new();
    setting.warm_up_renames().await;
    setting.create("a").await.unwrap();
    setting.behind.all_done().await;
    let held_up = setting.hold_up().await;
    setting.slow.refuses_next_rename.store(true, Ordering::SeqCst);
    setting.rename("first", "b").await.unwrap();
    setting.rename("a", "first").await.unwrap();
    drop(held_up);
    setting.behind.all_done().await;
    assert_eq!(setting.lookup("first").await.unwrap().size, 1);
    assert_eq!(setting.lookup("a").await.unwrap().size, 0);
}
