//! Writes that an fsync follows.

use super::*;

impl Setting {
    /// A file that was synced after each of its writes so far, with nothing queued and an empty log of requests.
    async fn synced_file(&self) -> (Gfid, Fd) {
        self.warm_up().await;
        let file = self.create("a").await.unwrap();
        for _ in 0..2 {
            self.write(file, b"old").await.unwrap();
            self.behind.all_done().await;
            self.sync(file).await.unwrap();
        }
        self.slow.connection.take_kinds();
        file
    }

    async fn sync(&self, (gfid, fd): (Gfid, Fd)) -> Outcome<()> {
        self.layer.fop(&ctx(), Fsync { gfid, fd, datasync: 1, xdata: None }).await.map(drop)
    }
}

/// Lets the sending task run, as it does between two requests of the kernel. A paused clock stands still meanwhile.
async fn let_others_run() {
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_write_and_its_fsync_are_one_message() {
    let setting = Setting::new();
    let file = setting.synced_file().await;
    tokio::time::pause();
    setting.write(file, b"new").await.unwrap();
    let_others_run().await;
    setting.sync(file).await.unwrap();
    assert_eq!(setting.slow.connection.take_kinds(), [FopKind::Write]);
    setting.sync(file).await.unwrap();
    assert_eq!(setting.slow.connection.take_kinds(), [FopKind::Fsync], "the next fsync has no write to go with");
}

#[tokio::test]
async fn an_fsync_goes_with_few_writes_apart_and_follows_many() {
    let setting = Setting::new();
    let (gfid, fd) = setting.synced_file().await;
    tokio::time::pause();
    for (writes, fsyncs) in [(3, 0), (9, 1)] {
        for page in 0..writes {
            setting.layer.fop(&ctx(), Write::new(gfid, fd, 100 * page as u64, "new")).await.unwrap();
        }
        setting.sync((gfid, fd)).await.unwrap();
        let wanted = [vec![FopKind::Write; writes], vec![FopKind::Fsync; fsyncs]].concat();
        assert_eq!(setting.slow.connection.take_kinds(), wanted);
    }
}

#[tokio::test]
async fn an_fsync_reports_the_failure_of_its_write() {
    let setting = Setting::new();
    let file = setting.synced_file().await;
    setting.slow.refuses_writes.store(true, Ordering::SeqCst);
    setting.write(file, b"lost").await.unwrap();
    assert_eq!(setting.sync(file).await, Err(Errno::EFBIG.into()));
    assert_eq!(setting.slow.connection.take_kinds(), [FopKind::Fsync], "what did arrive is still synced");
}
