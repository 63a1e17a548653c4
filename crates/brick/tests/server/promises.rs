//! The layer that keeps promises, over a disk that says yes to everything.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_brick::locks::Locks;
use mortar_brick::store::HoldsFiles;
use mortar_brick::upcall::{Newcomer, PromiseLayer, UpcallOptions};
use mortar_logic::locks::Config;
use mortar_types::fop::{
    AckReply, ChangeReply, EntryReply, Flock, Inodelk, Ipc, LockCmd, LockType, Lookup, LookupReply, Mkdir, Rename,
    Setattr, Stat, StatReply, StatfsReply, Unlink, Write, WriteReply, setattr_valid,
};
use mortar_types::{
    Belief, ClientId, Context, Dict, Errno, Fd, Fops, Gfid, Iatt, LkOwner, Outcome, Recalled, Reply, Request, Statvfs,
    Upcall, UpcallSink, Value, keys,
};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

fn locks_over(disk: Arc<dyn Fops>) -> Arc<Locks> {
    Locks::new(disk, "host:/brick".to_owned(), &Config::default())
}

fn layer_over(disk: Arc<dyn Fops>, options: UpcallOptions) -> Arc<PromiseLayer> {
    PromiseLayer::new(&locks_over(disk), Arc::new(Holding::default()), options)
}

struct Roomy;

/// The only regular file; all other gfids are directories.
const FILE: Gfid = Gfid([8; 16]);
/// The gfid of every new directory.
const MADE: Gfid = Gfid([7; 16]);

#[async_trait]
impl Fops for Roomy {
    async fn call(&self, _: &Context, request: Request) -> Outcome<Reply> {
        let statfs = Statvfs { frsize: 4096, blocks: 1 << 30, bavail: 1 << 29, ..Statvfs::default() };
        Ok(match request {
            Request::Statfs(_) => StatfsReply { statfs, xdata: None }.into(),
            Request::Stat(request) => {
                let mode = if request.gfid == FILE { 0o100_644 } else { 0o040_755 };
                StatReply { stat: Iatt { gfid: request.gfid, mode, ..Iatt::default() }, xdata: None }.into()
            }
            Request::Mkdir(_) => {
                let (stat, other) = (Iatt { gfid: MADE, ..Iatt::default() }, Iatt::default());
                EntryReply { stat, preparent: other, postparent: other, xdata: None }.into()
            }
            Request::Write(_) => {
                let stat = Iatt::default();
                WriteReply { written: 1, pre: stat, post: stat, is_synced: false, xdata: None }.into()
            }
            Request::Setattr(_) => ChangeReply { pre: Iatt::default(), post: Iatt::default(), xdata: None }.into(),
            _ => AckReply { xdata: None }.into(),
        })
    }
}

struct Sink(UnboundedSender<Upcall>);

impl UpcallSink for Sink {
    fn upcall(&self, upcall: Upcall) {
        self.0.send(upcall).unwrap();
    }
}

/// Keeps the reports of silent clients apart from the other upcalls.
struct MountSink {
    upcalls: Sink,
    reports: UnboundedSender<Bytes>,
}

impl UpcallSink for MountSink {
    fn upcall(&self, upcall: Upcall) {
        match upcall {
            Upcall::Silent { process } => self.reports.send(process).unwrap(),
            other => self.upcalls.upcall(other),
        }
    }
}

/// A mount that caches for an hour.
struct Mount {
    layer: Arc<dyn Fops>,
    ctx: Context,
    upcalls: UnboundedReceiver<Upcall>,
    reports: UnboundedReceiver<Bytes>,
}

impl Mount {
    fn new(layer: &Arc<PromiseLayer>, client: u64) -> Self {
        Self::with(layer, client, true)
    }

    fn with(layer: &Arc<PromiseLayer>, client: u64, drops_missing: bool) -> Self {
        let (sender, upcalls) = unbounded_channel();
        let believes = Some(Duration::from_secs(3600));
        let newcomer = Newcomer {
            believes,
            drops_missing,
            process: Some(client.to_string().into()),
            is_background: false,
            is_mover: false,
            answers_greetings: true,
            mount: Some(client.to_string()),
        };
        let (reporter, reports) = unbounded_channel();
        layer.connect(ClientId(client), Arc::new(MountSink { upcalls: Sink(sender), reports: reporter }), &newcomer);
        Self {
            layer: Arc::clone(layer) as Arc<dyn Fops>,
            ctx: Context { client: ClientId(client), ..Context::default() },
            upcalls,
            reports,
        }
    }

    async fn is_alone(&self) -> bool {
        let reply = self.layer.fop(&self.ctx, Ipc { op: keys::IPC_SOLE, xdata: None }).await.unwrap();
        reply.xdata.unwrap().get_i64(keys::SOLE) == Some(1)
    }

    async fn claims(&self, gfid: Gfid) -> bool {
        let xdata = Some(Dict::new().with(keys::CLAIM, Value::Ptr(gfid.0.to_vec().into())));
        let reply = self.layer.fop(&self.ctx, Ipc { op: keys::IPC_CLAIM, xdata }).await.unwrap();
        reply.xdata.unwrap().get(keys::CLAIM).unwrap().as_bytes().unwrap()[..] == [1]
    }

    async fn work(&self) {
        self.look(Gfid::ROOT).await;
    }

    async fn look(&self, gfid: Gfid) {
        self.layer.fop(&self.ctx, Stat { gfid, xdata: None }).await.unwrap();
        // The brick counts idle time in milliseconds.
        tokio::time::sleep(Duration::from_millis(3)).await;
    }

    async fn write(&self, gfid: Gfid, belief: Belief) -> Result<(), Errno> {
        let write = Write::new(gfid, Fd(1), 0, "a");
        let ctx = Context { belief, ..self.ctx.clone() };
        self.layer.fop(&ctx, write).await.map(drop).map_err(|failure| failure.errno)
    }

    async fn lock(&self, kind: LockType) -> Result<(), Errno> {
        let owner = LkOwner::from_u64(1);
        let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 0, owner: owner.clone() };
        let lock = Inodelk { gfid: FILE, cmd: LockCmd::SetWait, kind, flock, domain: "d".into(), xdata: None };
        let ctx = Context { lk_owner: owner, ..self.ctx.clone() };
        self.layer.fop(&ctx, lock).await.map(drop).map_err(|failure| failure.errno)
    }

    /// Waits for the next recall that evicts this mount, and returns the eviction's number.
    async fn eviction(&mut self) -> u64 {
        loop {
            let Some(Upcall::Recall { id, what, .. }) = self.upcalls.recv().await else { panic!("another upcall") };
            if what.first().is_some_and(Recalled::is_evicted) {
                return id;
            }
        }
    }

    /// Tells the brick that another one has found the client in `process` silent.
    async fn report(&self, process: Bytes) {
        let xdata = Some(Dict::new().with(keys::SILENT, Value::Ptr(process)));
        self.layer.fop(&self.ctx, Ipc { op: keys::IPC_SILENT, xdata }).await.unwrap();
    }

    /// Answers the next recall, and returns what it recalled.
    async fn answer(&mut self) -> Arc<[Recalled]> {
        let Some(Upcall::Recall { id, what, .. }) = self.upcalls.recv().await else { panic!("another upcall") };
        let xdata = Some(Dict::new().with(keys::RECALLED, Value::Uint(id)));
        self.layer.fop(&self.ctx, Ipc { op: keys::IPC_RECALLED, xdata }).await.unwrap();
        what
    }
}

/// A store that has one file under every name, and counts the requests to hold that file.
#[derive(Default)]
struct Holding(AtomicUsize);

#[async_trait]
impl Fops for Holding {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        match request {
            Request::Lookup(_) => {
                let stat = Iatt { gfid: FILE, mode: 0o100_644, ..Iatt::default() };
                Ok(LookupReply { stat, postparent: Iatt::default(), xdata: None }.into())
            }
            request => Roomy.call(ctx, request).await,
        }
    }
}

#[async_trait]
impl HoldsFiles for Holding {
    async fn hold(&self, files: &[Gfid], _: Duration) {
        assert_eq!(files, [FILE]);
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn a_file_stays_that_is_removed_while_a_client_that_knows_it_does_not_answer() {
    let store = Arc::new(Holding::default());
    let layer = PromiseLayer::new(&locks_over(store.clone()), store.clone(), UpcallOptions::default());
    let (one, mut other) = (Mount::new(&layer, 1), Mount::new(&layer, 2));
    let remove = async || {
        let unlink = Unlink { parent: Gfid::ROOT, name: "a".into(), flags: 0, xdata: None };
        let _ = one.layer.call(&one.ctx, unlink.into()).await;
        store.0.load(Ordering::SeqCst)
    };
    assert_eq!(remove().await, 0, "nobody else knows it");
    other.look(FILE).await;
    let answers = async {
        // One recall comes before the removal, and one after it.
        other.answer().await;
        other.answer().await;
    };
    assert_eq!(tokio::join!(remove(), answers).0, 0);
    other.look(FILE).await;
    assert_eq!(remove().await, 1, "it may have opened the file here only");
    assert_eq!(remove().await, 2, "it is not there to be asked again");
}

#[tokio::test]
async fn a_file_stays_for_a_moment_where_others_know_its_directory() {
    let store = Arc::new(Holding::default());
    let layer = PromiseLayer::new(&locks_over(store.clone()), store.clone(), UpcallOptions::default());
    let (one, mut other) = (Mount::new(&layer, 1), Mount::new(&layer, 2));
    other.look(Gfid::ROOT).await;
    let unlink = Unlink { parent: Gfid::ROOT, name: "a".into(), flags: 0, xdata: None };
    let (removed, told) = tokio::join!(one.layer.call(&one.ctx, unlink.into()), other.answer());
    assert!(removed.is_ok() && told[0].name.as_deref() == Some(&b"a"[..]));
    assert_eq!(store.0.load(Ordering::SeqCst), 1, "another replica may have listed it");
}

#[tokio::test]
async fn a_replaced_file_stays_for_a_moment_for_the_processes_of_the_same_host() {
    let store = Arc::new(Holding::default());
    let layer = PromiseLayer::new(&locks_over(store.clone()), store.clone(), UpcallOptions::default());
    let one = Mount::new(&layer, 1);
    let (old_parent, new_parent) = (Gfid::ROOT, Gfid::ROOT);
    let rename = Rename { old_parent, new_parent, old_name: "a".into(), new_name: "b".into(), xdata: None };
    one.layer.call(&one.ctx, rename.into()).await.unwrap();
    assert_eq!(store.0.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn others_drop_their_caches_once_for_a_sole_client_and_it_makes_way_for_them() {
    let layer = layer_over(Arc::new(Roomy), UpcallOptions { alone_after: Duration::ZERO, ..UpcallOptions::default() });
    let (mut one, mut other) = (Mount::new(&layer, 1), Mount::new(&layer, 2));
    other.work().await;
    let (is_alone, dropped) = tokio::join!(one.is_alone(), other.answer());
    assert!(is_alone && dropped[0] == Recalled::everything());
    assert!(one.is_alone().await && !other.is_alone().await);
    assert!(other.upcalls.try_recv().is_err(), "it has believed nothing since");

    assert_eq!(tokio::join!(other.work(), one.answer()).1[0].flags, Recalled::SOLE);
    assert!(tokio::join!(one.is_alone(), other.answer()).0);
}

#[tokio::test]
async fn nobody_is_alone_while_the_rules_change() {
    let layer = layer_over(Arc::new(Roomy), UpcallOptions { alone_after: Duration::ZERO, ..UpcallOptions::default() });
    let mut mount = Mount::new(&layer, 1);
    assert!(mount.is_alone().await);
    let (changing, recalled) = tokio::join!(layer.change_rules(), mount.answer());
    assert_eq!((recalled[0].gfid, recalled[0].flags), (Gfid::NULL, Recalled::SOLE));
    assert!(!mount.is_alone().await);
    drop(changing);
    assert!(mount.is_alone().await);
}

#[tokio::test]
async fn who_saw_a_directory_before_it_had_its_owner_hears_of_it() {
    let layer = layer_over(Arc::new(Roomy), UpcallOptions::default());
    let (maker, mut viewer) = (Mount::new(&layer, 1), Mount::new(&layer, 2));
    viewer.layer.fop(&viewer.ctx, Stat { gfid: MADE, xdata: None }).await.unwrap();
    let mkdir = Mkdir { parent: Gfid::ROOT, name: "a".into(), mode: 0o700, umask: 0, xdata: None };
    let told = tokio::time::timeout(Duration::from_secs(5), viewer.answer());
    let (made, told) = tokio::join!(maker.layer.fop(&maker.ctx, mkdir), told);
    assert!(made.is_ok() && told.expect("the viewer is told").iter().any(|recalled| recalled.gfid == MADE));
}

#[tokio::test]
async fn an_inode_is_given_to_who_is_alone_with_it_and_taken_back_before_others_are_served() {
    let options = |apart_after| UpcallOptions { apart_after, ..UpcallOptions::default() };
    let layer = layer_over(Arc::new(Roomy), options(Duration::from_secs(3600)));
    let (mut one, mut other) = (Mount::new(&layer, 1), Mount::new(&layer, 2));
    other.look(FILE).await;
    assert!(!one.claims(FILE).await, "another client has just looked at it");
    layer.reconfigure(options(Duration::ZERO));
    let (is_given, dropped) = tokio::join!(one.claims(FILE), other.answer());
    assert!(is_given && dropped[0].is_forgotten() && dropped[0].gfid == FILE);
    assert!(!other.claims(FILE).await);
    one.look(FILE).await;
    assert!(one.upcalls.try_recv().is_err(), "it is its own");

    let taken_back = tokio::join!(other.look(FILE), one.answer()).1;
    assert_eq!((taken_back[0].gfid, taken_back[0].flags), (FILE, Recalled::SOLE));
    other.look(FILE).await;
    assert!(one.upcalls.try_recv().is_err(), "it is asked once");

    // A client that has looked at a directory caches names in it.
    other.work().await;
    assert!(one.claims(MADE).await && !one.claims(Gfid::ROOT).await);
}

#[tokio::test(start_paused = true)]
async fn what_a_silent_client_sends_late_does_not_replace_what_is_newer() {
    let options = UpcallOptions { apart_after: Duration::ZERO, ..UpcallOptions::default() };
    let layer = layer_over(Arc::new(Roomy), options);
    let (mut silent, other) = (Mount::new(&layer, 1), Mount::new(&layer, 2));
    assert!(silent.claims(FILE).await && silent.claims(MADE).await);
    let begun = tokio::time::Instant::now();
    other.write(FILE, Belief::default()).await.unwrap();
    other.look(MADE).await;
    let took = begun.elapsed();
    assert!(took < Duration::from_millis(1500), "it holds up others once, and not for {took:?}");

    assert_eq!(silent.write(MADE, Belief::default()).await, Err(Belief::EVICTED), "it has not heard yet");
    let eviction = silent.eviction().await;
    let old = Belief { eviction, since: Some(eviction) };
    assert_eq!(silent.write(FILE, old).await, Err(Belief::OVERTAKEN));
    assert_eq!(silent.write(MADE, old).await, Ok(()), "nobody else has changed that");
    let (stat, valid) = (Iatt::default(), setattr_valid::MODE);
    let ctx = Context { belief: old, ..silent.ctx.clone() };
    let mode = silent.layer.fop(&ctx, Setattr { gfid: FILE, stat, valid, xdata: None }).await;
    assert!(mode.is_ok(), "only the contents are newer");
    assert_eq!(silent.write(FILE, Belief { eviction, since: None }).await, Ok(()), "it knows what it replaces");
}

#[tokio::test]
async fn a_silent_client_loses_the_locks_that_it_has_for_itself() {
    let locks = locks_over(Arc::new(Roomy));
    let layer = PromiseLayer::new(&locks, Arc::new(Holding::default()), UpcallOptions::default());
    let (mut silent, other) = (Mount::new(&layer, 1), Mount::new(&layer, 2));
    let (sender, _notices) = unbounded_channel();
    for client in [1, 2] {
        locks.connect(ClientId(client), 100_000, Arc::new(Sink(sender.clone())));
    }
    silent.lock(LockType::Write).await.unwrap();
    let locked = tokio::time::timeout(Duration::from_secs(2), other.lock(LockType::Write)).await;
    assert_eq!(locked, Ok(Ok(())));
    assert_eq!(silent.lock(LockType::Write).await, Err(Belief::EVICTED));
    silent.eviction().await;
}

/// Each would wait for the other: the early change for the lock, and the unlock for the change.
#[tokio::test]
async fn nobody_is_alone_with_what_another_client_has_locked() {
    let locks = locks_over(Arc::new(Roomy));
    let options =
        UpcallOptions { alone_after: Duration::ZERO, apart_after: Duration::ZERO, ..UpcallOptions::default() };
    let layer = PromiseLayer::new(&locks, Arc::new(Holding::default()), options);
    let (one, mut other) = (Mount::new(&layer, 1), Mount::new(&layer, 2));
    locks.connect(ClientId(2), 100_000, Arc::new(Sink(unbounded_channel().0)));
    other.lock(LockType::Write).await.unwrap();
    other.work().await;
    assert_eq!((one.claims(FILE).await, one.is_alone().await), (false, false));
    assert!(one.claims(MADE).await, "that one is not locked");
    other.lock(LockType::Unlock).await.unwrap();
    assert!(tokio::join!(one.claims(FILE), other.answer()).0);
}

#[tokio::test]
async fn a_mount_hears_of_new_names_once_until_it_asks_again() {
    let layer = layer_over(Arc::new(Holding::default()), UpcallOptions::default());
    let (maker, mut viewer) = (Mount::new(&layer, 1), Mount::new(&layer, 2));
    let make = async || {
        let mkdir = Mkdir { parent: Gfid::ROOT, name: "a".into(), mode: 0o700, umask: 0, xdata: None };
        maker.layer.fop(&maker.ctx, mkdir).await.unwrap();
    };
    let lookup = |xdata| Lookup { gfid: Gfid::NULL, parent: Gfid::ROOT, flags: 0, name: "b".into(), xdata };
    for _ in 0..2 {
        viewer.layer.fop(&viewer.ctx, lookup(None)).await.unwrap();
        assert_eq!(tokio::join!(make(), viewer.answer()).1[0].gfid, Gfid::ROOT);
        let uncached = Dict::new().with(keys::UNCACHED_NAME, Value::Int(1));
        viewer.layer.fop(&viewer.ctx, lookup(Some(uncached))).await.unwrap();
        make().await;
        assert!(viewer.upcalls.try_recv().is_err(), "it keeps nothing of the directory");
    }
    tokio::join!(maker.write(FILE, Belief::default()), viewer.answer()).0.unwrap();
    let unlink = Unlink { parent: Gfid::ROOT, name: "b".into(), flags: 0, xdata: None };
    let told = async { [viewer.answer().await[0].gfid, viewer.answer().await[0].gfid] };
    assert_eq!(tokio::join!(maker.layer.call(&maker.ctx, unlink.into()), told).1, [FILE; 2], "it knows the name");
}

#[tokio::test]
async fn a_mount_that_keeps_missing_names_hears_of_every_new_one() {
    let layer = layer_over(Arc::new(Roomy), UpcallOptions::default());
    let (maker, mut viewer) = (Mount::new(&layer, 1), Mount::with(&layer, 2, false));
    viewer.work().await;
    for name in ["a", "b"] {
        let mkdir = Mkdir { parent: Gfid::ROOT, name: name.into(), mode: 0o700, umask: 0, xdata: None };
        let told = tokio::time::timeout(Duration::from_secs(5), viewer.answer());
        assert_eq!(tokio::join!(maker.layer.fop(&maker.ctx, mkdir), told).1.unwrap()[0].name, Some(name.into()));
    }
}

#[tokio::test]
async fn a_mount_is_not_told_of_what_a_lead_changes_for_it() {
    let layer = layer_over(Arc::new(Roomy), UpcallOptions::default());
    let (lead, mut author, mut other) = (Mount::new(&layer, 1), Mount::new(&layer, 2), Mount::new(&layer, 3));
    author.look(FILE).await;
    other.look(FILE).await;
    let write = async |is_stranger| {
        let xdata = Some(Dict::new().with(keys::AUTHOR, Value::str("2")));
        let write = Write { gfid: FILE, fd: Fd(1), offset: 0, flags: 0, data: "a".into(), then_sync: None, xdata };
        lead.layer.fop(&Context { is_stranger, ..lead.ctx.clone() }, write).await.unwrap();
    };
    tokio::join!(write(false), other.answer());
    assert!(author.upcalls.try_recv().is_err());
    let told = tokio::time::timeout(Duration::from_secs(5), author.answer());
    assert!(tokio::join!(write(true), told).1.is_ok(), "any client could say that it is a lead");
}

#[tokio::test]
async fn a_silent_client_is_evicted_although_the_request_that_began_the_probe_has_ended() {
    let locks = locks_over(Arc::new(Roomy));
    let layer = || PromiseLayer::new(&locks, Arc::new(Holding::default()), UpcallOptions::default());
    // The holder has a layer of its own, so that it is not probed and need not answer in time.
    let (holder, layer) = (Mount::new(&layer(), 1), layer());
    let (waiter, mut silent) = (Mount::new(&layer, 2), Mount::new(&layer, 3));
    let (sender, _notices) = unbounded_channel();
    for client in [1, 2] {
        locks.connect(ClientId(client), 100_000, Arc::new(Sink(sender.clone())));
    }
    holder.lock(LockType::Write).await.unwrap();
    let unlock = async {
        assert!(matches!(silent.upcalls.recv().await, Some(Upcall::Recall { what, .. }) if what.is_empty()));
        holder.lock(LockType::Unlock).await
    };
    assert_eq!(tokio::join!(waiter.lock(LockType::Write), unlock), (Ok(()), Ok(())));
    tokio::time::timeout(Duration::from_secs(30), silent.eviction()).await.expect("the probe runs to its end");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_one_brick_has_found_silent_delays_nobody_at_the_next() {
    let [first, next] = [(); 2].map(|()| layer_over(Arc::new(Roomy), UpcallOptions::default()));
    let (mut writer, silent) = (Mount::new(&first, 1), Mount::new(&first, 2));
    let (mut writer_at_next, mut silent_at_next) = (Mount::new(&next, 1), Mount::new(&next, 2));
    silent.look(FILE).await;
    silent_at_next.look(FILE).await;
    writer.write(FILE, Belief::default()).await.unwrap();

    let begun = tokio::time::Instant::now();
    let report = writer_at_next.report(writer.reports.try_recv().expect("the first brick names the client"));
    assert_eq!(tokio::join!(writer_at_next.write(FILE, Belief::default()), report).0, Ok(()));
    assert!(begun.elapsed() < Duration::from_millis(500), "{:?}", begun.elapsed());
    silent_at_next.eviction().await;
    assert!(writer_at_next.reports.try_recv().is_err(), "a report is not passed on again");
}

#[tokio::test(start_paused = true)]
async fn a_reported_client_that_answers_is_not_evicted() {
    let layer = layer_over(Arc::new(Roomy), UpcallOptions::default());
    let (reporter, mut reported) = (Mount::new(&layer, 1), Mount::new(&layer, 2));
    tokio::join!(reporter.report("2".into()), reported.answer());
    assert_eq!(reported.write(FILE, Belief::default()).await, Ok(()));
    assert!(reported.upcalls.try_recv().is_err());
}

/// A runtime without a time driver panics when a timer is made.
#[test]
fn a_removal_that_does_not_wait_makes_no_timer() {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        let mount = Mount::new(&layer_over(Arc::new(Roomy), UpcallOptions::default()), 1);
        let unlink = Unlink { parent: Gfid::ROOT, name: "a".into(), flags: 0, xdata: None };
        mount.layer.call(&mount.ctx, unlink.into()).await.unwrap();
    });
}

/// The connection of a healer that stands still.
struct PausedHealer(Arc<Locks>);

impl UpcallSink for PausedHealer {
    fn upcall(&self, _: Upcall) {}

    fn disconnect(&self) {
        self.0.disconnect(ClientId(1));
    }
}

#[tokio::test]
async fn a_silent_healer_is_disconnected_when_a_mount_waits_for_its_lock() {
    let locks = locks_over(Arc::new(Roomy));
    let layer = PromiseLayer::new(&locks, Arc::new(Holding::default()), UpcallOptions::default());
    let (healer, mount) = (Mount::new(&layer, 1), Mount::new(&layer, 2));
    let sink: Arc<dyn UpcallSink> = Arc::new(PausedHealer(Arc::clone(&locks)));
    for client in [1, 2] {
        locks.connect(ClientId(client), 100_000, Arc::clone(&sink));
    }
    layer.connect(ClientId(1), sink, &Newcomer { is_background: true, answers_greetings: true, ..Newcomer::default() });
    healer.lock(LockType::Write).await.unwrap();
    assert_eq!(tokio::time::timeout(Duration::from_secs(30), mount.lock(LockType::Write)).await, Ok(Ok(())));
}

/// A disk on which the writes of client 1 take a minute. It notes whose writes have landed.
#[derive(Default)]
struct Stalling(Arc<parking_lot::Mutex<Vec<u64>>>);

#[async_trait]
impl Fops for Stalling {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        if matches!(request, Request::Write(_)) {
            let (landed, client) = (Arc::clone(&self.0), ctx.client.0);
            // Like the store's thread, the task outlives its caller.
            let write = tokio::spawn(async move {
                tokio::time::sleep(Duration::from_secs(if client == 1 { 60 } else { 0 })).await;
                landed.lock().push(client);
            });
            write.await.unwrap();
        }
        Roomy.call(ctx, request).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_of_a_lost_client_lands_before_the_next_one_of_the_same_file() {
    let disk = Arc::new(Stalling::default());
    let layer = layer_over(Arc::clone(&disk) as Arc<dyn Fops>, UpcallOptions::default());
    let [lost, next, elsewhere] = [1, 2, 3].map(|client| Mount::new(&layer, client));
    tokio::time::timeout(Duration::from_secs(1), lost.write(FILE, Belief::default())).await.unwrap_err();
    layer.disconnect(ClientId(1));
    tokio::try_join!(next.write(FILE, Belief::default()), elsewhere.write(MADE, Belief::default())).unwrap();
    assert_eq!(*disk.0.lock(), [3, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_write_is_refused_if_its_client_is_evicted_while_it_waits_for_another_client() {
    let layer = layer_over(Arc::new(Roomy), UpcallOptions::default());
    let [mut sole, silent] = [1, 2].map(|client| Mount::new(&layer, client));
    assert!(sole.is_alone().await);
    let (written, _) = tokio::join!(silent.write(FILE, Belief::default()), async {
        sole.report("2".into()).await;
        tokio::time::sleep(Duration::from_millis(400)).await;
        sole.answer().await
    });
    assert_eq!(written, Err(Belief::EVICTED));
}
