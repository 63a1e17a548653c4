//! Lets applications wait while no copy answers (`docs/adr/0029-applications-wait-for-silent-bricks.md`).
//!
//! The layers below give a brick up after a second, so that another copy can serve. If there is none, they fail with
//! ENOTCONN, and this layer repeats the request. The first attempt may have been made, so a change that must not be made
//! twice is looked for first. If that leaves a doubt, the request fails.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_logic::receipts::{Cause, Receipt};
use mortar_types::fop::{ChangeReply, Create, EntryReply, LockType, Rename, RenameReply, Write};
use mortar_types::open_flags::{O_APPEND, O_EXCL};
use mortar_types::{
    Abilities, Context, Errno, Failure, Fd, Fops, Gfid, Iatt, Outcome, Reply, Request, UpcallSink, Value, keys,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::effects::{self, Appended};
use crate::locks::HeldLocks;

const PAUSE: Duration = Duration::from_millis(100);

/// Whether a caller goes on waiting that has waited for this long.
type GoesOn = Box<dyn Fn(&Context, Duration) -> bool + Send + Sync>;

/// What the volume shows of a request that may have been made.
enum Trace {
    /// Nothing speaks against sending it again.
    None,
    /// Its effect is there, and this is its reply.
    Made(Reply),
    /// Its effect is there, and this request completes it.
    Begun(Box<Request>),
    /// Other changes hide whether it was made.
    Hidden,
}

/// The layer that repeats requests.
pub struct Patience {
    child: Arc<dyn Fops>,
    locks: Arc<HeldLocks>,
    goes_on: GoesOn,
    /// The random id of this mount in receipts, and how many it has made.
    receipts: (u64, AtomicU64),
    /// The files that are open with `O_APPEND`, each with the end of its last append.
    appending: Mutex<HashMap<Fd, (Gfid, u64)>>,
    /// The last reply to a STAT of the root.
    root: Mutex<Option<Reply>>,
}

impl Patience {
    /// `locks`: the layer of that kind below `child`. `goes_on` is asked before each further attempt.
    pub fn new(
        child: Arc<dyn Fops>,
        locks: Arc<HeldLocks>,
        goes_on: impl Fn(&Context, Duration) -> bool + Send + Sync + 'static,
    ) -> Arc<Self> {
        let receipts = (RandomState::new().hash_one(()), AtomicU64::new(0));
        Arc::new(Self {
            child,
            locks,
            receipts,
            goes_on: Box::new(goes_on),
            appending: Mutex::default(),
            root: Mutex::default(),
        })
    }

    /// `sent`: since when an attempt may have reached a brick. `last`: the failure if the wait is in vain.
    async fn wait(
        &self,
        ctx: &Context,
        request: &Request,
        mut sent: Option<Instant>,
        mut last: Failure,
    ) -> Outcome<Reply> {
        let began = Instant::now();
        while (self.goes_on)(ctx, began.elapsed()) {
            tokio::time::sleep(PAUSE).await;
            if !self.child.is_up() {
                continue;
            }
            let now = Instant::now();
            let outcome = match sent {
                Some(sent) => self.repeat(ctx, request, sent).await,
                None => self.send(ctx, request.clone()).await,
            };
            match outcome {
                Err(failure) if is_undecided(&failure) => (sent, last) = (sent.or(Some(now)), failure),
                // The copies are back, so the caller is told of the lost connection, not of a bad disk.
                Ok(None) if last.lacks_a_copy() => return Err(Errno::ENOTCONN.into()),
                outcome => return outcome?.ok_or(last),
            }
        }
        Err(last)
    }

    /// Completes a request that may have been made. `None` if nothing tells whether it was.
    async fn repeat(&self, ctx: &Context, request: &Request, sent: Instant) -> Outcome<Option<Reply>> {
        // Whoever has had the caller's lock meanwhile may have made the same change.
        self.locks.check(ctx, request).await?;
        let trace = match (request, request.made_and_removed()) {
            (Request::Write(write), _) if self.appends(write) => self.trace_append(ctx, write).await?,
            (Request::Rename(rename), _) => match self.trace_rename(ctx, rename).await? {
                Trace::None => match self.send(ctx, request.clone()).await {
                    // The first attempt may have left steps that any lookup completes, also one of this attempt.
                    Err(failure) if failure.errno == Errno::ENOENT => match self.trace_rename(ctx, rename).await? {
                        made @ Trace::Made(_) => {
                            cov_mark::hit!(rename_shows_after_its_repeat);
                            made
                        }
                        _ => return Err(failure),
                    },
                    outcome => return outcome,
                },
                trace => trace,
            },
            (_, (Some((parent, name)), _)) => {
                trace_new_name(request, effects::named(&*self.child, parent, name).await?)
            }
            (_, (_, Some((parent, name)))) => match effects::named(&*self.child, parent, name).await? {
                None => Trace::Made(ChangeReply { pre: Iatt::default(), post: Iatt::default(), xdata: None }.into()),
                Some(there) if Some(there.gfid) == ctx.subject => Trace::None,
                Some(_) => Trace::Hidden,
            },
            _ => {
                return self.send(ctx, request.clone()).await.or_else(|failure| match failure.errno {
                    // The first attempt may have created or removed the xattr.
                    Errno::EEXIST | Errno::ENODATA if request.kind().is_change() => Ok(None),
                    _ => Err(failure),
                });
            }
        };
        if matches!(trace, Trace::None) {
            return self.send(ctx, request.clone()).await;
        }
        match (effects::cause(&*self.child, request, sent.elapsed()).await?, trace) {
            // That change has taken the name from the inode that the caller meant.
            (Cause::EqualChange, _) if request.made_and_removed().1.is_some() => Err(Errno::ENOENT.into()),
            (Cause::EqualChange, _) => self.send(ctx, request.clone()).await,
            (Cause::ThisChange, Trace::Made(reply)) => Ok(Some(reply)),
            (Cause::ThisChange, Trace::Begun(rest)) => self.send(ctx, *rest).await,
            _ => Ok(None),
        }
    }

    fn appends(&self, write: &Write) -> bool {
        self.appending.lock().contains_key(&write.fd)
    }

    /// Gives a receipt to a change whose effect does not show which mount has made it.
    fn add_receipt(&self, ctx: &Context, request: &mut Request) {
        let is_append = matches!(request, Request::Write(write) if self.appends(write));
        if is_append
            || matches!(request, Request::Link(_) | Request::Rename(_) | Request::Unlink(_) | Request::Rmdir(_))
        {
            let (mount, count) = &self.receipts;
            let receipt = Receipt::new(*mount, count.fetch_add(1, Ordering::Relaxed), request, ctx.subject);
            request.xdata_mut().get_or_insert_default().set(keys::RECEIPT, Value::Ptr(receipt.to_bytes()));
        }
    }

    async fn trace_append(&self, ctx: &Context, write: &Write) -> Outcome<Trace> {
        // Some copies may have the append and others not. An empty one waits for a heal that is under way, and accuses
        // the copies that are short or away. So no heal brings the data after the search has missed it.
        self.child.fop(ctx, Write { flags: 0, data: Bytes::new(), then_sync: None, xdata: None, ..*write }).await?;
        let own_end = self.appending.lock().values().filter(|(gfid, _)| *gfid == write.gfid).map(|(_, end)| *end).max();
        Ok(match effects::appended(&*self.child, write, own_end).await? {
            // The anonymous fd does not append.
            Appended::At(offset) => Trace::Begun(Box::new(Write { fd: Fd::ANONYMOUS, offset, ..write.clone() }.into())),
            Appended::Not(_) => Trace::None,
        })
    }

    async fn trace_rename(&self, ctx: &Context, rename: &Rename) -> Outcome<Trace> {
        let subject = |there: Option<Iatt>| there.filter(|there| Some(there.gfid) == ctx.subject);
        let old = subject(effects::named(&*self.child, rename.old_parent, &rename.old_name).await?);
        let new = subject(effects::named(&*self.child, rename.new_parent, &rename.new_name).await?);
        Ok(match (old, new) {
            (Some(_), None) => Trace::None,
            (None, Some(stat)) => {
                let [preoldparent, postoldparent, prenewparent, postnewparent] = [Iatt::default(); 4];
                Trace::Made(
                    RenameReply { stat, preoldparent, postoldparent, prenewparent, postnewparent, xdata: None }.into(),
                )
            }
            _ => Trace::Hidden,
        })
    }

    async fn send(&self, ctx: &Context, request: Request) -> Outcome<Option<Reply>> {
        self.child.call(ctx, request).await.map(Some)
    }

    /// Does not wait, because umount(8) asks for these attributes. Does not fail either, because the kernel
    /// needs them for every path.
    async fn stat_root(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        match self.child.call(ctx, request).await {
            Err(failure) if failure.lacks_a_brick() => self.root.lock().clone().ok_or(failure),
            outcome => outcome.inspect(|reply| *self.root.lock() = Some(reply.clone())),
        }
    }

    fn note_appending(&self, request: &Request, reply: &Reply) {
        let (flags, gfid, fd) = match (request, reply) {
            (Request::Open(open), Reply::OpenReply(reply)) => (open.flags, open.gfid, reply.fd),
            (Request::Create(create), Reply::CreateReply(reply)) => (create.flags, reply.stat.gfid, reply.fd),
            (Request::Write(write), Reply::WriteReply(reply)) => {
                self.appending.lock().entry(write.fd).and_modify(|(_, end)| *end = reply.post.size);
                return;
            }
            _ => return,
        };
        if flags & O_APPEND != 0 {
            self.appending.lock().insert(fd, (gfid, 0));
        }
    }
}

/// `there`: the inode that has the name now.
fn trace_new_name(request: &Request, there: Option<Iatt>) -> Trace {
    let wanted: Option<Gfid> = match request {
        Request::Link(link) => Some(link.gfid),
        _ => request.xdata().and_then(|xdata| xdata.get_gfid(keys::GFID_REQ)),
    };
    match (there.filter(|there| Some(there.gfid) == wanted), request) {
        (None, _) => Trace::None,
        (Some(_), Request::Create(create)) => {
            Trace::Begun(Box::new(Create { flags: create.flags & !O_EXCL, ..create.clone() }.into()))
        }
        (Some(stat), _) => Trace::Made(
            EntryReply { stat, preparent: Iatt::default(), postparent: Iatt::default(), xdata: None }.into(),
        ),
    }
}

fn is_undecided(failure: &Failure) -> bool {
    failure.lacks_a_brick() || mortar_replicate::may_have_met_itself(failure)
}

/// Whether a request waits. A process that ends must be able to close its files, and umount(8) sends a STATFS.
const fn waits(request: &Request) -> bool {
    match request {
        Request::Lk(lk) => !matches!(lk.kind, LockType::Unlock),
        Request::Flush(_) | Request::Release(_) | Request::Releasedir(_) | Request::Statfs(_) => false,
        _ => true,
    }
}

#[async_trait]
impl Fops for Patience {
    async fn call(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        if let Request::Release(release) = &request {
            self.appending.lock().remove(&release.fd);
        }
        if matches!(&request, Request::Stat(stat) if stat.gfid.is_root()) {
            match self.stat_root(ctx, request.clone()).await {
                Err(failure) if failure.lacks_a_brick() => {}
                outcome => return outcome,
            }
        }
        if !waits(&request) {
            return self.child.call(ctx, request).await;
        }
        self.add_receipt(ctx, &mut request);
        // A change that is not sent into an outage leaves no doubt.
        let sent = (!request.kind().is_change() || self.child.is_up()).then(Instant::now);
        let outcome =
            if sent.is_some() { self.child.call(ctx, request.clone()).await } else { Err(Errno::ENOTCONN.into()) };
        let reply = match outcome {
            Err(failure) if is_undecided(&failure) => Box::pin(self.wait(ctx, &request, sent, failure)).await?,
            outcome => outcome?,
        };
        self.note_appending(&request, &reply);
        Ok(reply)
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.child.subscribe(sink);
    }

    fn is_up(&self) -> bool {
        self.child.is_up()
    }

    fn abilities(&self) -> Abilities {
        self.child.abilities()
    }

    fn name(&self) -> &str {
        self.child.name()
    }
}

#[cfg(test)]
mod tests {
    use mortar_fakes::{Brick, Fault};
    use mortar_replicate::{Options, Replicate};
    use mortar_types::Along;

    use mortar_types::fop::{Flock, Inodelk, Link, LockCmd, Mkdir, Stat, Unlink};
    use mortar_types::open_flags::{O_CREAT, O_RDWR};
    use mortar_types::{Dict, LkOwner, Timespec};

    use super::*;

    const FILE: Gfid = Gfid([7; 16]);
    const ROOT: Gfid = Gfid::ROOT;

    fn mount(brick: &Arc<Brick>) -> Arc<dyn Fops> {
        let locks = HeldLocks::new(brick.connect());
        Patience::new(Arc::clone(&locks) as Arc<dyn Fops>, locks, |_, waited| waited.as_secs() < 42)
    }

    fn create(name: &'static str, gfid: Gfid) -> Create {
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)));
        Create {
            parent: ROOT,
            flags: O_CREAT | O_EXCL | O_RDWR | O_APPEND,
            mode: 0o644,
            umask: 0,
            name: name.into(),
            along: Along::NOTHING,
            xdata,
        }
    }

    fn unlink(name: &'static str) -> Request {
        Unlink { parent: ROOT, name: name.into(), flags: 0, xdata: None }.into()
    }

    /// The brick meets `fault` at the request, and is back after 15 s. It then serves `of_others` first.
    async fn interrupted(
        brick: &Arc<Brick>,
        mount: &dyn Fops,
        fault: Fault,
        request: Request,
        of_others: &[Request],
    ) -> Outcome<Reply> {
        brick.set_plan(move |_| fault);
        let ctx = Context { subject: Some(FILE), ..Context::default() };
        let back = async {
            tokio::time::sleep(Duration::from_millis(15_050)).await;
            brick.clear_plan();
            brick.set_up(true);
            for request in of_others {
                brick.connect().call(&ctx, request.clone()).await.unwrap();
            }
        };
        tokio::join!(mount.call(&ctx, request), back).0
    }

    fn line(fd: Fd, offset: u64) -> Write {
        Write::new(FILE, fd, offset, "line")
    }

    /// Appends a second line while three copies die, and only the one at `maker` makes it. Returns the file's size.
    async fn append_to_one_copy(maker: usize, back: impl AsyncFnOnce(&[Arc<Brick>; 3])) -> u64 {
        let names = ["v-client-0", "v-client-1", "v-client-2"];
        let ctx = Context { time: Some(Timespec { sec: 1, nsec: 0 }), ..Context::default() };
        let bricks = names.map(Brick::new);
        let children = bricks.iter().map(|brick| brick.connect() as Arc<dyn Fops>).collect();
        let locks = HeldLocks::new(Replicate::new(Options::new("v", names.map(String::from).to_vec()), children));
        let mount: Arc<dyn Fops> = Patience::new(Arc::clone(&locks) as Arc<dyn Fops>, locks, |_, _| true);
        let fd = mount.fop(&ctx, create("a", FILE)).await.unwrap().fd;
        mount.fop(&ctx, line(fd, 0)).await.unwrap();
        // On the paused clock, the first line would otherwise be as new as the second, and count as its rival.
        tokio::time::sleep(Duration::from_millis(1)).await;
        for (at, brick) in bricks.iter().enumerate() {
            brick.set_plan(move |_| if at == maker { Fault::DieAfter } else { Fault::Die });
        }
        let back = async {
            tokio::time::sleep(Duration::from_millis(1050)).await;
            for brick in &bricks {
                brick.clear_plan();
            }
            back(&bricks).await;
        };
        tokio::join!(mount.fop(&ctx, line(fd, 4)), back).0.unwrap().post.size
    }

    #[tokio::test(start_paused = true)]
    async fn an_append_is_made_once_although_the_brick_with_its_receipt_comes_back_last() {
        let size = append_to_one_copy(0, async |[maker, others @ ..]| {
            for healed in others {
                healed.set_up(true);
                healed.connect().call(&Context::default(), line(Fd::ANONYMOUS, 4).into()).await.unwrap();
            }
            tokio::time::sleep(Duration::from_secs(2)).await;
            maker.set_up(true);
        });
        assert_eq!(size.await, 8);
    }

    #[tokio::test(start_paused = true)]
    async fn an_append_is_made_once_although_a_heal_is_copying_it() {
        let lock = |kind| {
            let flock = Flock { kind, whence: 0, start: 0, len: 100, pid: 0, owner: LkOwner::default() };
            Inodelk { gfid: FILE, cmd: LockCmd::Set, kind, flock, domain: "v".into(), xdata: None }.into()
        };
        for maker in 0..3 {
            let size = append_to_one_copy(maker, async |bricks| {
                for brick in bricks {
                    brick.set_up(true);
                }
                let ctx = Context::default().with_owner(LkOwner(vec![1].into()));
                let healer = bricks.each_ref().map(Brick::connect);
                for copy in &healer {
                    copy.call(&ctx, lock(LockType::Write)).await.unwrap();
                }
                tokio::time::sleep(Duration::from_millis(500)).await;
                for copy in &healer {
                    copy.call(&ctx, line(Fd::ANONYMOUS, 4).into()).await.unwrap();
                    copy.call(&ctx, lock(LockType::Unlock)).await.unwrap();
                }
            });
            assert_eq!(size.await, 8, "made on copy {maker}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_made_once_whether_its_request_or_its_reply_is_lost() {
        for fault in [Fault::Die, Fault::DieAfter] {
            let brick = Brick::new("b");
            let mount = mount(&brick);
            let made = async |request: Request| interrupted(&brick, &*mount, fault, request, &[]).await.unwrap();
            let Reply::CreateReply(file) = made(create("a", FILE).into()).await else { panic!("not created") };
            made(Write::new(FILE, file.fd, 0, "line").into()).await;
            made(Link { gfid: FILE, new_parent: ROOT, new_name: "b".into(), xdata: None }.into()).await;
            made(
                Rename { old_parent: ROOT, new_parent: ROOT, old_name: "b".into(), new_name: "c".into(), xdata: None }
                    .into(),
            )
            .await;
            made(unlink("a")).await;
            made(
                Mkdir {
                    parent: ROOT,
                    mode: 0o755,
                    umask: 0,
                    name: "d".into(),
                    xdata: create("d", Gfid([8; 16])).xdata,
                }
                .into(),
            )
            .await;
            assert_eq!(["a", "b", "c", "d"].map(|name| brick.at(&[name]).is_some()), [false, false, true, true]);
            assert_eq!(brick.at(&["c"]).unwrap().data, b"line");
        }
    }

    /// Makes a removal, lets another host take the name, and then finds no good copy.
    struct LosesItsCopy(Arc<dyn Fops>);

    #[async_trait]
    impl Fops for LosesItsCopy {
        async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
            let removes = matches!(request, Request::Unlink(_));
            let reply = self.0.call(ctx, request).await?;
            if !removes {
                return Ok(reply);
            }
            self.0.fop(ctx, create("lock", Gfid([8; 16]))).await?;
            Err(Failure::without_good_copy())
        }
    }

    /// Finds no good copy for a rename. Just before the repeat, the brick completes it, or makes the rename of a `rival`.
    struct RenamesLate {
        brick: Arc<dyn Fops>,
        rival: Option<Arc<dyn Fops>>,
        first: Mutex<Option<Rename>>,
    }

    #[async_trait]
    impl Fops for RenamesLate {
        async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
            if let Request::Rename(rename) = &request {
                let first = self.first.lock().replace(rename.clone()).ok_or_else(Failure::without_good_copy)?;
                self.rival.as_ref().unwrap_or(&self.brick).fop(ctx, Rename { xdata: None, ..first }).await?;
            }
            self.brick.call(ctx, request).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_rename_that_is_completed_during_its_repeat_has_one_winner() {
        for (has_rival, expected) in [(false, Ok(FILE)), (true, Err(Errno::ENOENT.into()))] {
            let brick = Brick::new("b");
            tokio::time::sleep(Duration::from_secs(1)).await;
            let rival = has_rival.then(|| mount(&brick));
            let locks =
                HeldLocks::new(Arc::new(RenamesLate { brick: brick.connect(), rival, first: Mutex::default() }));
            let mount: Arc<dyn Fops> = Patience::new(Arc::clone(&locks) as Arc<dyn Fops>, locks, |_, _| true);
            let ctx = Context { subject: Some(FILE), ..Context::default() };
            mount.fop(&ctx, create("a", FILE)).await.unwrap();
            let rename =
                Rename { old_parent: ROOT, new_parent: ROOT, old_name: "a".into(), new_name: "b".into(), xdata: None };
            assert_eq!(mount.fop(&ctx, rename).await.map(|reply| reply.stat.gfid), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_doubt_after_an_outage_is_not_told_as_an_io_error() {
        let brick = Brick::new("b");
        let locks = HeldLocks::new(Arc::new(LosesItsCopy(brick.connect())));
        let mount: Arc<dyn Fops> = Patience::new(Arc::clone(&locks) as Arc<dyn Fops>, locks, |_, _| true);
        let ctx = Context { subject: Some(FILE), ..Context::default() };
        mount.fop(&ctx, create("lock", FILE)).await.unwrap();
        assert_eq!(mount.call(&ctx, unlink("lock")).await, Err(Errno::ENOTCONN.into()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_lock_file_that_another_host_has_made_meanwhile_is_neither_removed_nor_won() {
        let brick = Brick::new("b");
        let mount = mount(&brick);
        mount.fop(&Context::default(), create("lock", FILE)).await.unwrap();
        let theirs = [create("lock", Gfid([8; 16])).into()];
        assert_eq!(
            interrupted(&brick, &*mount, Fault::DieAfter, unlink("lock"), &theirs).await,
            Err(Errno::ENOTCONN.into())
        );
        let own = create("lock", Gfid([9; 16])).into();
        assert_eq!(interrupted(&brick, &*mount, Fault::Die, own, &[]).await, Err(Errno::EEXIST.into()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_equal_change_of_another_host_is_not_taken_for_the_own() {
        let brick = Brick::new("b");
        let (mounts, ctx) = ([mount(&brick), mount(&brick)], Context { subject: Some(FILE), ..Context::default() });
        let in_outage = async |[one, two]: [Request; 2]| {
            tokio::time::sleep(Duration::from_secs(1)).await;
            brick.set_plan(|_| Fault::Fail(Errno::ENOTCONN));
            let back = async {
                tokio::time::sleep(Duration::from_secs(5)).await;
                brick.clear_plan();
                mounts[1].call(&ctx, two).await.unwrap();
            };
            tokio::join!(biased; back, mounts[0].call(&ctx, one)).1.map(drop)
        };
        let open = Create { flags: O_CREAT | O_RDWR | O_APPEND, ..create("log", FILE) };
        let files = [mounts[0].fop(&ctx, open.clone()).await.unwrap(), mounts[1].fop(&ctx, open).await.unwrap()];
        let lines = files.map(|file| Write::new(FILE, file.fd, 0, "x").into());
        assert_eq!(in_outage(lines).await, Ok(()));
        assert_eq!(brick.at(&["log"]).unwrap().data, b"xx");
        assert_eq!(in_outage([unlink("log"), unlink("log")]).await, Err(Errno::ENOENT.into()));
    }

    /// The kernel's offset is too low if another host has appended.
    #[tokio::test(start_paused = true)]
    async fn the_last_line_of_the_same_mount_is_not_taken_for_the_next() {
        let (brick, ctx) = (Brick::new("b"), Context::default());
        let mount = mount(&brick);
        let fd = mount.fop(&ctx, create("log", FILE)).await.unwrap().fd;
        let line = Write::new(FILE, fd, 0, "x");
        mount.fop(&ctx, line.clone()).await.unwrap();
        interrupted(&brick, &*mount, Fault::Die, line.into(), &[]).await.unwrap();
        assert_eq!(brick.at(&["log"]).unwrap().data, b"xx");
    }

    #[tokio::test(start_paused = true)]
    async fn an_append_is_made_once_behind_the_long_records_of_other_hosts() {
        for fault in [Fault::Die, Fault::DieAfter] {
            let (brick, ctx) = (Brick::new("b"), Context::default());
            let mount = mount(&brick);
            let fd = mount.fop(&ctx, create("log", FILE)).await.unwrap().fd;
            // The line then lies across two reads of the search.
            let theirs = vec![7; (2 << 20) - 2];
            brick.connect().call(&ctx, Write::new(FILE, Fd::ANONYMOUS, 0, theirs.clone()).into()).await.unwrap();
            interrupted(&brick, &*mount, fault, line(fd, 0).into(), &[]).await.unwrap();
            assert_eq!(&brick.at(&["log"]).unwrap().data[theirs.len()..], b"line");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_root_shows_its_last_attributes_at_once() {
        let (brick, began, ctx) = (Brick::new("b"), Instant::now(), Context::default());
        let (mount, stat) = (mount(&brick), Stat { gfid: ROOT, xdata: None });
        let before = mount.fop(&ctx, stat.clone()).await.unwrap();
        brick.set_up(false);
        assert_eq!((mount.fop(&ctx, stat).await, began.elapsed().as_secs()), (Ok(before), 0));
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_has_an_end() {
        let (brick, began) = (Brick::new("b"), Instant::now());
        brick.set_up(false);
        assert_eq!(mount(&brick).call(&Context::default(), unlink("a")).await, Err(Errno::ENOTCONN.into()));
        assert_eq!(began.elapsed().as_secs(), 42);
    }
}
