//! A file moves, step by step as GlusterFS's rebalance moves it, while a client has it open.

use std::sync::Arc;

use bytes::Bytes;
use mortar_distribute::{Distribute, Options};
use mortar_types::fop::*;
use mortar_types::{
    Context, Dict, Errno, Fd, Fops, Gfid, Iatt, LkOwner, Outcome, Pid, Reply, Request, ThenSync, UpcallSink, Value,
    keys,
};

use crate::bricks::{Client, Volume};
use crate::can_run;

const ROOT: Gfid = Gfid::ROOT;
pub(crate) const LINKTO: &str = "trusted.glusterfs.dht.linkto";

/// A mover with its own connections to the bricks.
pub(crate) struct Mover {
    pub(crate) client: Client,
    pub(crate) ctx: Context,
    pub(crate) gfid: Gfid,
    pub(crate) dir: Gfid,
    pub(crate) source: usize,
}

impl Mover {
    fn new(volume: &Volume, dir: Gfid, gfid: Gfid, source: usize) -> Self {
        Self { client: volume.client(), ctx: Context::internal(Pid::REBALANCE), gfid, dir, source }
    }

    pub(crate) const fn target(&self) -> usize {
        1 - self.source
    }

    pub(crate) fn brick(&self, at: usize) -> &dyn Fops {
        &*self.client.connections[at]
    }

    async fn set_linkto(&self, at: usize, name: &str) {
        let value = Value::ptr([name.as_bytes(), b"\0"].concat());
        let dict = Some(Dict::new().with(LINKTO, value));
        self.brick(at).fop(&self.ctx, Setxattr { gfid: self.gfid, flags: 0, dict, xdata: None }).await.unwrap();
    }

    pub(crate) async fn set_mode(&self, at: usize, mode: u32) {
        let stat = Iatt { mode, ..Iatt::default() };
        let setattr = Setattr { gfid: self.gfid, stat, valid: setattr_valid::MODE, xdata: None };
        self.brick(at).fop(&self.ctx, setattr).await.unwrap();
    }

    /// The target is there and the source marked: changes must go to both.
    pub(crate) async fn begin(&self, name: &str) {
        let linkto = Value::ptr(format!("v-client-{}\0", self.source).into_bytes());
        let xdata = Dict::new()
            .with(keys::GFID_REQ, Value::Gfid(self.gfid))
            .with(keys::INTERNAL_FOP, Value::str("yes"))
            .with(LINKTO, linkto);
        let mknod = Mknod {
            parent: self.dir,
            dev: 0,
            mode: 0o101_000,
            umask: 0,
            name: Bytes::from(name.to_owned()),
            xdata: Some(xdata),
        };
        self.brick(self.target()).fop(&self.ctx, mknod).await.unwrap();
        self.set_linkto(self.source, &format!("v-client-{}", self.target())).await;
        self.set_mode(self.source, 0o3644).await;
    }

    pub(crate) async fn copy(&self) {
        let read = Read { gfid: self.gfid, fd: Fd::ANONYMOUS, offset: 0, size: 1 << 20, flags: 0, xdata: None };
        let data = self.brick(self.source).fop(&self.ctx, read).await.unwrap().data;
        let write = Write::new(self.gfid, Fd::ANONYMOUS, 0, data);
        self.brick(self.target()).fop(&self.ctx, write).await.unwrap();
    }

    /// The source has become a link file, the target the file.
    async fn end(&self) {
        self.set_mode(self.target(), 0o644).await;
        self.set_mode(self.source, 0o1000).await;
        let truncate = Truncate { gfid: self.gfid, offset: 0, xdata: None };
        self.brick(self.source).fop(&self.ctx, truncate).await.unwrap();
        let name = Bytes::from_static(LINKTO.as_bytes());
        let remove = Removexattr { gfid: self.gfid, name, xdata: None };
        self.brick(self.target()).fop(&self.ctx, remove).await.unwrap();
    }

    async fn unlink_source(&self, name: &str) {
        self.unlink(self.source, name).await;
    }

    async fn unlink(&self, at: usize, name: &str) {
        let unlink = Unlink { parent: self.dir, name: Bytes::from(name.to_owned()), flags: 0, xdata: None };
        self.brick(at).fop(&self.ctx, unlink).await.unwrap();
    }
}

pub(crate) async fn start() -> Option<(Volume, Client, Mover, Fd)> {
    if !can_run() {
        return None;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(ROOT, "d").await.unwrap();
    let (gfid, fd) = client.create(dir, "f").await.unwrap();
    client.write((gfid, fd), 0, "0123456789").await.unwrap();
    // A rebalance begins by setting the volume's commit hash.
    client.layer.set_volume_commit(&client.ctx, 0x5000_0001).await.unwrap();
    let source = volume.where_is("d/f").0[0];
    let mover = Mover::new(&volume, dir, gfid, source);
    Some((volume, client, mover, fd))
}

#[tokio::test]
async fn writes_during_a_copy_go_to_both_and_marks_are_not_seen() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    let file = (mover.gfid, fd);
    mover.begin("f").await;
    mover.copy().await;
    let written = client.write(file, 2, "XY").await.unwrap();
    assert_eq!(written.post.mode & 0o7777, 0o644);
    for brick in &volume.bricks {
        assert_eq!(std::fs::read(brick.root.join("d/f")).unwrap(), b"01XY456789");
    }
    assert_eq!(client.lookup(mover.dir, "f").await.unwrap().stat.mode & 0o7777, 0o644);
    client.setxattr(mover.gfid, "user.k", "v").await.unwrap();
    let truncate = Ftruncate { gfid: mover.gfid, fd, offset: 6, xdata: None };
    client.fop(truncate).await.unwrap();
    for brick in &volume.bricks {
        assert_eq!(std::fs::read(brick.root.join("d/f")).unwrap(), b"01XY45");
        assert_eq!(brick.xattr("d/f", "user.k").as_deref(), Some(&b"v"[..]));
    }
    // A change of mode neither ends the move nor is lost.
    client.chmod(mover.gfid, 0o600).await.unwrap();
    assert_eq!(volume.bricks[mover.source].mode("d/f"), Some(0o3600));
    assert_eq!(client.list(mover.dir).await, ["f"]);
}

/// A connection to a brick with a quirk.
struct Quirky(Arc<dyn Fops>, Quirk);

enum Quirk {
    /// `server.all-squash`
    Squashes,
    /// Lookups of names wait while this is locked.
    Gated(Arc<tokio::sync::RwLock<()>>),
}

#[async_trait::async_trait]
impl Fops for Quirky {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        match &self.1 {
            Quirk::Squashes => self.0.call(&Context { uid: 65_534, gid: 65_534, ..ctx.clone() }, request).await,
            Quirk::Gated(gate) => {
                if matches!(&request, Request::Lookup(lookup) if !lookup.name.is_empty()) {
                    drop(gate.read().await);
                }
                self.0.call(ctx, request).await
            }
        }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.0.subscribe(sink);
    }

    fn is_up(&self) -> bool {
        self.0.is_up()
    }

    fn name(&self) -> &str {
        self.0.name()
    }
}

#[tokio::test]
async fn a_lookup_finds_a_file_that_moves_home_between_two_answers() {
    let Some((volume, client, away, _)) = start().await else { return };
    let home = Mover::new(&volume, away.dir, away.gfid, away.target());
    let move_file = async |mover: &Mover| {
        mover.begin("f").await;
        mover.copy().await;
        mover.end().await;
        mover.unlink_source("f").await;
    };
    move_file(&away).await;
    let gate = Arc::new(tokio::sync::RwLock::new(()));
    let closed = gate.write().await;
    let other = volume.client();
    let mut connections: Vec<_> = other.connections.iter().map(|it| Arc::clone(it) as Arc<dyn Fops>).collect();
    connections[home.source] = Arc::new(Quirky(Arc::clone(&connections[home.source]), Quirk::Gated(Arc::clone(&gate))));
    let slow: Arc<dyn Fops> = Distribute::new("v-dht", connections, Options::default());
    let lookup = Lookup { gfid: Gfid::NULL, parent: home.dir, flags: 0, name: "f".into(), xdata: None };
    let moving = async {
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        move_file(&home).await;
        drop(closed);
    };
    let (found, ()) = tokio::join!(slow.fop(&client.ctx, lookup), moving);
    assert_eq!(found.map(|found| found.stat.gfid), Ok(home.gfid));
}

#[tokio::test]
async fn a_squashed_client_writes_to_a_file_that_is_being_copied() {
    let Some((volume, client, mover, _)) = start().await else { return };
    let (ctx, gfid) = (Context { pid: Pid(1000), ..Context::default() }, mover.gfid);
    client.chmod(gfid, 0o666).await.unwrap();
    let connections =
        volume.client().connections.into_iter().map(|it| Arc::new(Quirky(it, Quirk::Squashes)) as Arc<dyn Fops>);
    let squashed: Arc<dyn Fops> = Distribute::new("v-dht", connections.collect(), Options::default());
    let fd = squashed.fop(&ctx, Open { gfid, flags: 2, xdata: None }).await.unwrap().fd;
    mover.begin("f").await;
    mover.copy().await;
    squashed.fop(&ctx, Write::new(gfid, fd, 2, "XY")).await.unwrap();
    squashed.fop(&ctx, Fsync { gfid, fd, datasync: 0, xdata: None }).await.unwrap();
    for brick in &volume.bricks {
        assert_eq!(std::fs::read(brick.root.join("d/f")).unwrap(), b"01XY456789");
    }
}

#[tokio::test]
async fn a_write_reaches_the_copy_of_a_move_that_has_begun_again() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    let file = (mover.gfid, fd);
    mover.begin("f").await;
    client.write(file, 0, "first").await.unwrap();
    mover.set_mode(mover.source, 0o644).await;
    mover.unlink(mover.target(), "f").await;
    mover.begin("f").await;
    mover.copy().await;
    client.write(file, 5, "again").await.unwrap();
    mover.end().await;
    assert_eq!(std::fs::read(volume.bricks[mover.target()].root.join("d/f")).unwrap(), b"firstagain");
}

#[tokio::test]
async fn a_write_during_a_copy_leaves_the_sync_to_an_fsync() {
    let Some((_volume, client, mover, fd)) = start().await else { return };
    let is_synced = async || {
        let write = Write { then_sync: Some(ThenSync::All), ..Write::new(mover.gfid, fd, 0, "x") };
        client.fop(write).await.unwrap().is_synced
    };
    assert!(is_synced().await);
    mover.begin("f").await;
    assert!(!is_synced().await);
}

#[tokio::test]
async fn an_append_that_the_copier_has_seen_is_not_made_twice() {
    let Some((volume, client, mover, _)) = start().await else { return };
    const O_RDWR_APPEND: u32 = 0o2002;
    let fd = client.fop(Open { gfid: mover.gfid, flags: O_RDWR_APPEND, xdata: None }).await.unwrap().fd;
    mover.begin("f").await;
    mover.copy().await;
    // As when the mover copies the data between the client's write at the source and its repetition at the target.
    std::fs::write(volume.bricks[mover.target()].root.join("d/f"), b"0123456789+").unwrap();
    client.write((mover.gfid, fd), 10, "+").await.unwrap();
    client.write((mover.gfid, fd), 11, "-").await.unwrap();
    for brick in &volume.bricks {
        assert_eq!(std::fs::read(brick.root.join("d/f")).unwrap(), b"0123456789+-");
    }
    mover.end().await;
    client.write((mover.gfid, fd), 12, "=").await.unwrap();
    assert_eq!(client.read((mover.gfid, fd)).await.unwrap(), "0123456789+-=");
}

#[tokio::test]
async fn an_open_file_is_followed_to_where_it_went() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    let file = (mover.gfid, fd);
    mover.begin("f").await;
    mover.copy().await;
    mover.end().await;
    client.write(file, 10, "+").await.unwrap();
    assert_eq!(client.read(file).await.unwrap(), "0123456789+");
    assert_eq!(std::fs::read(volume.bricks[mover.target()].root.join("d/f")).unwrap(), b"0123456789+");
    mover.unlink_source("f").await;
    client.write(file, 11, "+").await.unwrap();
    assert_eq!(client.read((mover.gfid, Fd::ANONYMOUS)).await.unwrap(), "0123456789++");
    let other = volume.client();
    other.lookup(ROOT, "d").await.unwrap();
    client.fop(Fsync { gfid: mover.gfid, fd, datasync: 0, xdata: None }).await.unwrap();
    let opened = client.open(mover.gfid).await.unwrap();
    assert_eq!(client.read((mover.gfid, opened)).await.unwrap(), "0123456789++");
}

#[tokio::test]
async fn a_client_that_knows_the_old_place_finds_the_new_one() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    client.release((mover.gfid, fd)).await;
    mover.begin("f").await;
    mover.copy().await;
    mover.end().await;
    mover.unlink_source("f").await;
    client.chmod(mover.gfid, 0o640).await.unwrap();
    assert_eq!(volume.bricks[mover.target()].mode("d/f"), Some(0o640));
    let fd = client.open(mover.gfid).await.unwrap();
    assert_eq!(client.read((mover.gfid, fd)).await.unwrap(), "0123456789");
    client.release((mover.gfid, fd)).await;
    client.unlink(mover.dir, "f").await.unwrap();
    assert_eq!(volume.where_is("d/f"), (vec![], vec![]));
}

#[tokio::test]
async fn unlink_by_a_client_that_knows_the_old_place_removes_the_file_not_the_pointer() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    client.release((mover.gfid, fd)).await;
    mover.begin("f").await;
    mover.copy().await;
    mover.end().await;
    client.unlink(mover.dir, "f").await.unwrap();
    assert_eq!(volume.where_is("d/f"), (vec![], vec![]));
    assert!(client.lookup(mover.dir, "f").await.is_err());
}

#[tokio::test]
async fn a_file_of_a_link_file_s_mode_is_a_file() {
    let Some((_volume, client, mover, fd)) = start().await else { return };
    client.chmod(mover.gfid, 0o1000).await.unwrap();
    client.write((mover.gfid, fd), 0, "x").await.unwrap();
    assert_eq!(client.read((mover.gfid, fd)).await.unwrap(), "x123456789");
    assert_eq!(client.lookup(mover.dir, "f").await.unwrap().stat.mode & 0o7777, 0o1000);
    client.unlink(mover.dir, "f").await.unwrap();
}

impl Mover {
    pub(crate) async fn move_all_the_way(&self, name: &str) {
        self.begin(name).await;
        self.copy().await;
        self.end().await;
        self.unlink_source(name).await;
    }
}

#[tokio::test]
async fn a_name_is_not_given_twice_while_its_file_is_not_where_it_lies() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    client.release((mover.gfid, fd)).await;
    mover.move_all_the_way("f").await;
    // As after a change of the layout: the directory's commit hash no longer matches the volume's.
    for brick in &volume.bricks {
        let mut layout = brick.xattr("d", "trusted.glusterfs.dht").unwrap();
        layout[..4].copy_from_slice(&[0, 0, 0, 1]);
        brick.set_xattr("d", "trusted.glusterfs.dht", &layout);
    }
    const CREATE_EXCLUSIVE: u32 = 0o302;
    for other in [client, volume.client()] {
        let created = other.create_with(mover.dir, "f", CREATE_EXCLUSIVE).await;
        assert_eq!(created.unwrap_err().errno, Errno::EEXIST);
        assert_eq!(other.mkdir(mover.dir, "f").await.unwrap_err().errno, Errno::EEXIST);
        assert_eq!(other.content(mover.dir, "f").await.unwrap(), "0123456789");
    }
    assert_eq!(volume.where_is("d/f").0, [mover.target()]);
}

#[tokio::test]
async fn an_open_file_is_followed_there_and_back() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    mover.move_all_the_way("f").await;
    Mover::new(&volume, mover.dir, mover.gfid, mover.target()).move_all_the_way("f").await;
    client.write((mover.gfid, fd), 0, "X").await.unwrap();
    assert_eq!(std::fs::read(volume.bricks[mover.source].root.join("d/f")).unwrap(), b"X123456789");
}

#[tokio::test]
async fn what_somebody_has_open_at_the_old_place_takes_no_changes() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    let other = volume.client();
    other.lookup(ROOT, "d").await.unwrap();
    other.lookup(mover.dir, "f").await.unwrap();
    mover.move_all_the_way("f").await;
    other.chmod(mover.gfid, 0o600).await.unwrap();
    assert_eq!(volume.bricks[mover.target()].mode("d/f"), Some(0o600));
    client.release((mover.gfid, fd)).await;
}

#[tokio::test]
async fn counters_reach_both_ends_of_a_copy_and_follow_the_move() {
    let Some((volume, client, mover, fd)) = start().await else { return };
    let add_one = async || {
        let dict = Some(Dict::new().with("trusted.count", Value::ptr(1_u64.to_be_bytes().to_vec())));
        client.fop(Fxattrop { gfid: mover.gfid, fd, op: XattropOp::AddArray64, dict, xdata: None }).await.unwrap();
    };
    let count = |at: usize| volume.bricks[at].xattr("d/f", "trusted.count").map(|value| value[7]);
    mover.begin("f").await;
    add_one().await;
    assert_eq!([count(0), count(1)], [Some(1); 2]);
    mover.end().await;
    add_one().await;
    assert_eq!(count(mover.target()), Some(2));
}

#[tokio::test]
async fn an_entry_lock_is_given_back_where_it_was_granted() {
    let Some((_volume, client, mover, fd)) = start().await else { return };
    let ctx = Context::default().with_owner(mortar_types::LkOwner::from_u64(9));
    let (gfid, kind, domain) = (mover.gfid, EntrylkType::Write, Bytes::from_static(b"above"));
    let lock = |cmd| Request::from(Entrylk { gfid, cmd, kind, name: None, domain: domain.clone(), xdata: None });
    client.layer.call(&ctx, lock(EntrylkCmd::Lock)).await.unwrap();
    mover.begin("f").await;
    mover.copy().await;
    mover.end().await;
    client.write((gfid, fd), 0, "moved").await.unwrap();
    client.layer.call(&ctx, lock(EntrylkCmd::Unlock)).await.unwrap();
    mover.brick(mover.source).call(&ctx, lock(EntrylkCmd::LockNonBlocking)).await.unwrap();
}

#[tokio::test]
async fn a_lock_on_a_file_that_has_moved_is_taken_at_the_target() {
    // The move has come this far: the target is complete; the source is a link file; the source is gone.
    for steps in 1..=3 {
        let Some((_volume, client, mover, _)) = start().await else { return };
        mover.begin("f").await;
        mover.copy().await;
        mover.set_mode(mover.target(), 0o644).await;
        if steps >= 2 {
            mover.end().await;
        }
        if steps == 3 {
            mover.unlink_source("f").await;
        }
        let (name, domain) = (Some("size".into()), "v-shard".into());
        let (gfid, cmd) = (mover.gfid, EntrylkCmd::LockNonBlocking);
        let lock = Entrylk { gfid, cmd, kind: EntrylkType::Write, name, domain, xdata: None };
        let [holder, other] = [1, 2].map(|owner| Context::default().with_owner(LkOwner::from_u64(owner)));
        let layer: &dyn Fops = &*client.layer;
        layer.fop(&holder, lock.clone()).await.unwrap();
        let at = async |at| mover.brick(at).fop(&other, lock.clone()).await.err().map(|failure| failure.errno);
        assert_eq!(at(mover.target()).await, Some(Errno::EAGAIN), "after {steps} steps");
        assert_ne!(at(mover.source).await, Some(Errno::EAGAIN), "after {steps} steps");
        layer.fop(&holder, Entrylk { cmd: EntrylkCmd::Unlock, ..lock.clone() }).await.unwrap();
        assert_eq!(at(mover.target()).await, None, "after {steps} steps");
    }
}
