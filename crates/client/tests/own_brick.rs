//! Clients on the machine of a real brick: a direct read returns what the brick would have replied.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use mortar_brick::options::BrickOptions;
use mortar_brick::server::{Brick, BrickService, Stack};
use mortar_brick::store::{Store, initialise};
use mortar_brick::upcall;
use mortar_client::{BrickClient, ConnectionState, Options};
use mortar_rpc::server::{Listener, Options as RpcOptions, Server};
use mortar_sys::brick_place::BrickPlace;
use mortar_types::fop::{Create, Open, Read, ReadReply, Release, Setattr, Unlink, Write, setattr_valid};
use mortar_types::{
    Along, Context, Dict, Fd, Fops, Gfid, Iatt, Outcome, Recalled, Reply, Request, TimeFlags, Timespec, Upcall,
    UpcallSink, Value, keys,
};
use mortar_wire::volfile::Volfile;

const VOLUME_ID: Gfid = Gfid([9; 16]);
/// Longer than a client may read directly, so that the brick notices a client that keeps reading.
const APART_AFTER: Duration = Duration::from_millis(900);

/// Counts what the brick reads.
struct Counting {
    layers: Arc<dyn Fops>,
    reads: Arc<AtomicUsize>,
}

#[async_trait]
impl Fops for Counting {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        self.reads.fetch_add(usize::from(matches!(request, Request::Read(_))), Ordering::SeqCst);
        self.layers.call(ctx, request).await
    }
}

struct Lab {
    directory: tempfile::TempDir,
    address: SocketAddr,
    reads: Arc<AtomicUsize>,
    server: Server,
}

impl Lab {
    /// `None`, with the reason printed, if this machine cannot run a brick.
    fn new() -> Option<Self> {
        let directory = tempfile::tempdir().unwrap();
        if let Err(error) = initialise(directory.path(), VOLUME_ID) {
            mortar_testkit::needs::skip(&format!("no brick can be made here: {error}"));
            return None;
        }
        let name = directory.path().display().to_string();
        let volfile = format!(
            "volume p\n type storage/posix\n option directory {name}\n option volume-id {VOLUME_ID}\n \
             option health-check-interval 0\nend-volume\n\
             volume {name}\n type debug/io-stats\n subvolumes p\nend-volume\n\
             volume s\n type protocol/server\n option auth.addr.{name}.allow *\n subvolumes {name}\nend-volume\n"
        );
        let options = BrickOptions::from_volfile(&Volfile::parse(&volfile).unwrap(), None).unwrap();
        let options =
            BrickOptions { upcall: upcall::UpcallOptions { apart_after: APART_AFTER, ..options.upcall }, ..options };
        let (reads, store) = (Arc::default(), Store::open(options.store.clone()).unwrap());
        let mut stack = Stack::over(store, "host:/brick".to_owned(), &options);
        stack.top = Arc::new(Counting { layers: stack.top, reads: Arc::clone(&reads) });
        let brick = Brick::new(options.name, VOLUME_ID, None, stack, options.server);
        brick.set_place(BrickPlace::prove(directory.path()).unwrap());
        let listener = Listener::bind_tcp("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_address().unwrap();
        let server = listener.serve(Arc::new(BrickService(brick)), RpcOptions::default());
        Some(Self { directory, address, reads, server })
    }

    async fn client(&self, own_brick: bool) -> Client {
        let mut options = Options::new("v-client-0", "127.0.0.1", self.directory.path().display().to_string());
        options.port = Some(self.address.port());
        options.believes = Some(Duration::from_secs(10));
        options.own_brick = own_brick;
        let brick = BrickClient::new(options);
        brick.state().wait_for(|state| *state == ConnectionState::Up).await.unwrap();
        Client { layer: Arc::clone(&brick) as Arc<dyn Fops>, brick }
    }

    /// Runs `work`. Also returns how many reads the brick did meanwhile.
    async fn reads_during<T>(&self, work: impl Future<Output = T>) -> (T, usize) {
        let before = self.reads.load(Ordering::SeqCst);
        (work.await, self.reads.load(Ordering::SeqCst) - before)
    }

    /// Reads until a read is direct. The client needs a moment to find the brick's directory.
    async fn wait_for_the_way(&self, client: &Client, file: File) {
        let end = Instant::now() + Duration::from_secs(10);
        while self.reads_during(client.read(file, 0, 1)).await.1 != 0 {
            assert!(Instant::now() < end, "all reads went to the brick for 10 s");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

#[derive(Clone, Copy)]
struct File {
    gfid: Gfid,
    fd: Fd,
}

struct Client {
    brick: Arc<BrickClient>,
    layer: Arc<dyn Fops>,
}

impl Client {
    async fn create(&self, name: &str, contents: &[u8]) -> File {
        let ctx =
            Context { time: Some(Timespec::new(1_000_000, 5)), time_flags: TimeFlags(0x1f), ..Context::default() };
        let gfid = Gfid::random();
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)));
        let name = Bytes::from(name.to_owned());
        let create =
            Create { parent: Gfid::ROOT, flags: 0o102, mode: 0o644, umask: 0, name, along: Along::NOTHING, xdata };
        let file = File { gfid, fd: self.layer.fop(&ctx, create).await.unwrap().fd };
        self.write(file, contents).await;
        file
    }

    async fn open(&self, gfid: Gfid) -> File {
        let open = Open { gfid, flags: 0, xdata: None };
        File { gfid, fd: self.layer.fop(&Context::default(), open).await.unwrap().fd }
    }

    async fn write(&self, File { gfid, fd }: File, contents: &[u8]) {
        let data = Bytes::copy_from_slice(contents);
        let write = Write::new(gfid, fd, 0, data);
        let ctx = Context { time: Some(Timespec::new(1_000_001, 6)), time_flags: TimeFlags(3), ..Context::default() };
        self.layer.fop(&ctx, write).await.unwrap();
    }

    async fn read(&self, File { gfid, fd }: File, offset: u64, size: u32) -> Outcome<ReadReply> {
        self.layer.fop(&Context::default(), Read { gfid, fd, offset, size, flags: 0, xdata: None }).await
    }
}

#[tokio::test]
async fn a_reply_without_the_brick_is_the_one_that_it_would_give() {
    let Some(lab) = Lab::new() else { return };
    let (own, other) = (lab.client(true).await, lab.client(false).await);
    let contents: Vec<u8> = (0..300_000_u32).map(|at| (at % 251) as u8).collect();
    let file = own.create("a", &contents).await;
    let through_brick = other.open(file.gfid).await;
    lab.wait_for_the_way(&own, file).await;
    // Evict the file from the page cache, so that the read takes the blocking path.
    let on_disk = std::fs::File::open(lab.directory.path().join("a")).unwrap();
    on_disk.sync_all().unwrap();
    rustix::fs::fadvise(&on_disk, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    for (offset, size) in
        [(0, 4096), (4096, 131_072), (299_000, 1000), (299_000, 4096), (300_000, 10), (1 << 40, 10), (0, 1 << 20)]
    {
        let (read, asked) = lab.reads_during(own.read(file, offset, size)).await;
        let (expected, also_asked) = lab.reads_during(other.read(through_brick, offset, size)).await;
        assert_eq!(read, expected, "{offset}, {size}");
        assert_eq!((asked, also_asked), (0, 1));
    }
    let read = own.read(file, 0, 10).await.unwrap();
    assert_eq!((read.stat.mtime, read.stat.size), (Timespec::new(1_000_001, 6), 300_000), "times as clients set them");
}

#[tokio::test]
async fn what_is_out_of_the_ordinary_is_left_to_the_brick() {
    let Some(lab) = Lab::new() else { return };
    let own = lab.client(true).await;
    let file = own.create("a", b"contents").await;
    lab.wait_for_the_way(&own, file).await;
    let ctx = Context::default();

    // As rebalance marks a file that it moves.
    let stat = Iatt { mode: 0o103_644, ..Iatt::default() };
    own.layer.fop(&ctx, Setattr { gfid: file.gfid, stat, valid: setattr_valid::MODE, xdata: None }).await.unwrap();
    let (read, asked) = lab.reads_during(own.read(file, 0, 10)).await;
    assert_eq!((&read.unwrap().data[..], asked), (&b"contents"[..], 1));
    let stat = Iatt { mode: 0o100_644, ..Iatt::default() };
    own.layer.fop(&ctx, Setattr { gfid: file.gfid, stat, valid: setattr_valid::MODE, xdata: None }).await.unwrap();
    lab.wait_for_the_way(&own, file).await;

    // The removed file is not read directly, because a new file could have the same gfid.
    let unlink = Unlink { parent: Gfid::ROOT, name: "a".into(), flags: 0, xdata: None };
    own.layer.fop(&ctx, unlink).await.unwrap();
    for _ in 0..3 {
        let (read, asked) = lab.reads_during(own.read(file, 0, 10)).await;
        assert_eq!((&read.unwrap().data[..], asked), (&b"contents"[..], 1), "removed and open");
    }
    own.layer.fop(&ctx, Release { gfid: file.gfid, fd: file.fd, xdata: None }).await.unwrap();
    assert!(own.read(File { fd: Fd::ANONYMOUS, ..file }, 0, 10).await.is_err());
}

#[tokio::test]
async fn a_removed_file_is_not_kept_on_the_disk() {
    let Some(lab) = Lab::new() else { return };
    let (own, other) = (lab.client(true).await, lab.client(false).await);
    let made = other.create("a", b"contents").await;
    let file = own.open(made.gfid).await;
    lab.wait_for_the_way(&own, file).await;
    let inode = std::fs::metadata(lab.directory.path().join("a")).unwrap().ino();
    let is_open = || {
        let links = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        links.into_iter().any(|link| std::fs::metadata(link.path()).is_ok_and(|file| file.ino() == inode))
    };
    for (client, File { gfid, fd }) in [(&own, file), (&other, made)] {
        client.layer.fop(&Context::default(), Release { gfid, fd, xdata: None }).await.unwrap();
    }
    // Read through the anonymous fd, as a client does that already knows the file.
    lab.wait_for_the_way(&own, File { fd: Fd::ANONYMOUS, ..file }).await;
    assert!(is_open());
    let unlink = Unlink { parent: Gfid::ROOT, name: "a".into(), flags: 0, xdata: None };
    own.layer.fop(&Context::default(), unlink).await.unwrap();
    let end = Instant::now() + Duration::from_secs(5);
    while is_open() {
        assert!(Instant::now() < end, "it is open 5 s after its removal");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Acts like write-behind: sends a queued write when the brick recalls the file.
struct Behind {
    client: OnceLock<Arc<Client>>,
    file: File,
}

impl UpcallSink for Behind {
    fn upcall(&self, upcall: Upcall) {
        let Upcall::Recall { what, release, .. } = upcall else { return };
        if what.iter().any(|recalled| recalled.gfid == self.file.gfid && recalled.flags & Recalled::SOLE != 0) {
            let (client, file) = (Arc::clone(self.client.get().unwrap()), self.file);
            tokio::spawn(async move {
                client.write(file, b"answered early").await;
                drop(release);
            });
        }
    }
}

#[tokio::test]
async fn changes_of_another_client_are_seen_at_once() {
    let Some(lab) = Lab::new() else { return };
    let (own, other) = (lab.client(true).await, Arc::new(lab.client(false).await));
    let made = other.create("a", b"before").await;
    let file = own.open(made.gfid).await;
    lab.wait_for_the_way(&own, file).await;
    for round in 0..50 {
        let contents = format!("round {round:03}");
        other.write(made, contents.as_bytes()).await;
        let (read, asked) = lab.reads_during(own.read(file, 0, 100)).await;
        assert_eq!((read.unwrap().data, asked), (contents.clone().into(), 1), "the brick has recalled what it told");
        assert_eq!(own.read(file, 0, 100).await.unwrap().data, contents);
    }

    // The other client cannot claim the file while this one reads it.
    let sink = Arc::new(Behind { client: OnceLock::new(), file: made });
    assert!(sink.client.set(Arc::clone(&other)).is_ok());
    other.brick.subscribe(sink);
    let claim = || other.brick.claim([made.gfid].into());
    let begun = Instant::now();
    while begun.elapsed() < 2 * APART_AFTER {
        own.read(file, 0, 100).await.unwrap();
        assert_eq!(claim().await, [false]);
    }
    // Once the reads stop, the claim is granted. The next read makes the brick fetch the queued write.
    while claim().await == [false] {
        assert!(begun.elapsed() < Duration::from_secs(60), "it was never given");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(own.read(file, 0, 100).await.unwrap().data, "answered early");
}

#[tokio::test]
async fn without_the_brick_nothing_is_read() {
    let Some(lab) = Lab::new() else { return };
    let own = lab.client(true).await;
    let file = own.create("a", b"contents").await;
    lab.wait_for_the_way(&own, file).await;
    lab.server.shutdown().await;
    own.brick.state().wait_for(|state| matches!(state, ConnectionState::Down(_))).await.unwrap();
    assert!(own.read(file, 0, 10).await.is_err());
}
