//! An application makes each kind of call at each step of a move. The outcome is that of a file which does not move.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mortar_distribute::{Distribute, Options};
use mortar_logic::distribute::linkto;
use mortar_rebalance::{File, Moved};
use mortar_types::fop::{
    CopyFileRange, Discard, Fgetxattr, Fstat, Getxattr, Lookup, Mknod, Open, Read, Removexattr, Seek, SeekWhat,
    Setattr, Setxattr, Stat, Truncate, Unlink, Write, setattr_valid,
};
use mortar_types::open_flags::{O_RDWR, O_TRUNC, O_WRONLY};
use mortar_types::{Context, Dict, Errno, Fd, Fops, Gfid, Iatt, Request, SubvolId, Value, keys};
use tokio::sync::oneshot;

use crate::fixture::{SOURCE, Stack, TARGET, Volume, user};

const OWNER: u32 = 1234;
const CAPABILITY: &str = "security.capability";
const XATTR_CREATE: u32 = 1;
const XATTR_REPLACE: u32 = 2;

/// A client that remembers where it has last seen the file.
struct Client {
    top: Arc<dyn Fops>,
    gfid: Gfid,
    fd: Fd,
    stack: Stack,
}

#[derive(PartialEq, Debug)]
struct Seen {
    xattrs: BTreeMap<String, Bytes>,
    attributes: (u32, u32, u64),
    contents: Bytes,
}

impl Client {
    async fn knowing(volume: &Volume, file: &File) -> Self {
        let (stack, gfid) = (volume.stack(), file.gfid);
        let subvolumes = [SOURCE, TARGET].map(|at| Arc::clone(stack.fops(at)));
        let top: Arc<dyn Fops> = Distribute::new("v-dht", subvolumes.into(), Options::default());
        top.fop(&user(1002), Stat { gfid, xdata: None }).await.unwrap();
        Self { top, gfid, fd: Fd::ANONYMOUS, stack }
    }

    async fn open(volume: &Volume, file: &File) -> Self {
        let client = Self::knowing(volume, file).await;
        let open = Open { gfid: file.gfid, flags: O_RDWR, xdata: None };
        Self { fd: client.top.fop(&user(1002), open).await.unwrap().fd, ..client }
    }

    /// Asks for the xattrs first, because the other replies show a move in any case.
    async fn look(&self) -> Seen {
        let (ctx, gfid, fd) = (&user(1004), self.gfid, self.fd);
        let listed = self.top.fop(ctx, Fgetxattr { gfid, fd, name: None, xdata: None }).await.unwrap().dict;
        let xattrs = listed.iter().flat_map(Dict::iter).filter(|(key, _)| !key.starts_with("trusted."));
        let xattrs = xattrs.map(|(key, value)| (key.to_owned(), value.as_bytes().unwrap().clone())).collect();
        let stat = self.top.fop(ctx, Fstat { gfid, fd, xdata: None }).await.unwrap().stat;
        let read = Read { gfid, fd, offset: 0, size: 100, flags: 0, xdata: None };
        let contents = self.top.fop(ctx, read).await.unwrap().data;
        Seen { xattrs, attributes: (stat.mode, stat.uid, stat.size), contents }
    }
}

/// An ACL with the mode `0o7G0`, in which one more user may read.
fn acl(user: u32, group: u8) -> Vec<u8> {
    let entries = [(1, 7, u32::MAX), (2, 4, user), (4, 4, u32::MAX), (0x10, group, u32::MAX), (0x20, 0, u32::MAX)];
    let entries = entries.map(|(tag, rights, id)| [[tag, 0, rights, 0], id.to_le_bytes()].concat());
    [vec![2, 0, 0, 0], entries.concat()].concat()
}

/// `cap_net_raw`, permitted.
fn capability() -> Vec<u8> {
    [0x0200_0000_u32, 1 << 13, 0, 0, 0].map(u32::to_le_bytes).concat()
}

fn set(gfid: Gfid, key: &'static str, value: Vec<u8>, flags: u32) -> Request {
    Setxattr { gfid, flags, dict: Some(Dict::new().with(key, Value::ptr(value))), xdata: None }.into()
}

fn remove(gfid: Gfid, key: &'static str) -> Request {
    Removexattr { gfid, name: key.into(), xdata: None }.into()
}

fn setattr(gfid: Gfid, valid: i32, mode: u32, uid: u32) -> Request {
    Setattr { gfid, stat: Iatt { mode, uid, ..Iatt::default() }, valid, xdata: None }.into()
}

/// A program of [`OWNER`] with an ACL and an xattr.
async fn program(volume: &Volume, name: &str, mode: u32) -> File {
    let stack = volume.stack();
    let file = stack.create(name, b"contents", 0o750).await;
    let gfid = file.gfid;
    let changes = [
        setattr(gfid, setattr_valid::UID, 0, OWNER),
        set(gfid, keys::XATTR_ACL_ACCESS, acl(5, 5), 0),
        set(gfid, "user.old", b"old".to_vec(), 0),
        setattr(gfid, setattr_valid::MODE, mode, 0),
    ];
    for change in changes {
        stack.fops(SOURCE).call(&user(1002), change).await.unwrap();
    }
    file
}

/// The caller's uid, and its request.
type Call = (u32, fn(Gfid, Fd) -> Request);

async fn make(client: &Client, (uid, request): Call) -> Result<(), Errno> {
    let (ctx, request) = (&Context { uid, ..user(1003) }, request(client.gfid, client.fd));
    let outcome = match (client.top.call(ctx, request.clone()).await, request) {
        // As the kernel does.
        (Err(failure), Request::CopyFileRange(copy)) if failure.errno == Errno::EXDEV => {
            client.top.call(ctx, Write::new(client.gfid, client.fd, copy.offset_out, "cont").into()).await
        }
        (outcome, _) => outcome,
    };
    outcome.map(drop).map_err(|failure| failure.errno)
}

/// Moves the file, and makes the call at one step. Returns false if the move has fewer steps at that end, so that the
/// call has followed it.
async fn meets_step(volume: &Volume, file: &File, client: Client, call: Call, at: (SubvolId, usize)) -> bool {
    meets_step_towards(TARGET, volume, file, client, call, at).await
}

async fn meets_step_towards(
    target: SubvolId,
    volume: &Volume,
    file: &File,
    client: Client,
    call: Call,
    at: (SubvolId, usize),
) -> bool {
    let mover = volume.stack();
    let moving = async { mover.migrate_to(target, file, false).await.map(drop).unwrap() };
    meets_step_of((&mover, moving), client, call, at).await
}

async fn meets_step_of(
    (mover, moving): (&Stack, impl Future<Output = ()>),
    client: Client,
    call: Call,
    (end, step): (SubvolId, usize),
) -> bool {
    let client = Arc::new(client);
    let (caller, (begun, mut task)) = (Arc::clone(&client), oneshot::channel());
    mover.connections[end.0][0].interpose(step, async move {
        let (ends, ended) = oneshot::channel::<()>();
        drop(begun.send(tokio::spawn(async move { (make(&caller, call).await, drop(ends)).0 })));
        // The request may have to wait for the mover.
        drop(tokio::time::timeout(Duration::from_millis(20), ended).await);
    });
    moving.await;
    let (outcome, has_met) = match task.try_recv() {
        Ok(task) => (task.await.unwrap(), true),
        Err(_) => (make(&client, call).await, false),
    };
    assert_eq!(outcome, Ok(()), "{:?} at step {step} of {end:?}", call.1(client.gfid, client.fd));
    has_met
}

async fn meets_every_step(call: Call) {
    meets_every_step_with(0o750, call).await;
}

async fn meets_every_step_with(mode: u32, call: Call) {
    for layout in [Volume::replicated, Volume::without_compounds, Volume::plain] {
        let volume = layout();
        let resting = Client::open(&volume, &program(&volume, "resting", mode).await).await;
        assert_eq!(make(&resting, call).await, Ok(()));
        let wanted = resting.look().await;
        for end in [SOURCE, TARGET] {
            for step in 0.. {
                let file = program(&volume, &format!("{}-{step}", end.0), mode).await;
                let (client, other) = (Client::open(&volume, &file).await, Client::open(&volume, &file).await);
                let has_met = meets_step(&volume, &file, client, call, (end, step)).await;
                assert_eq!(other.look().await, wanted, "{:?} at step {step} of {end:?}", call.1(file.gfid, other.fd));
                if !has_met {
                    break;
                }
            }
        }
    }
}

#[tokio::test]
async fn an_acl_is_set_or_removed() {
    meets_every_step((OWNER, |gfid, _| set(gfid, keys::XATTR_ACL_ACCESS, acl(6, 5), 0))).await;
    meets_every_step((OWNER, |gfid, _| set(gfid, keys::XATTR_ACL_ACCESS, acl(6, 7), 0))).await;
    meets_every_step((OWNER, |gfid, _| remove(gfid, keys::XATTR_ACL_ACCESS))).await;
}

#[tokio::test]
async fn an_xattr_is_created_replaced_or_removed() {
    meets_every_step((OWNER, |gfid, _| set(gfid, "user.new", b"new".to_vec(), XATTR_CREATE))).await;
    meets_every_step((OWNER, |gfid, _| set(gfid, "user.old", b"new".to_vec(), XATTR_REPLACE))).await;
    meets_every_step((OWNER, |gfid, _| remove(gfid, "user.old"))).await;
    meets_every_step((0, |gfid, _| set(gfid, CAPABILITY, capability(), 0))).await;
}

#[tokio::test]
async fn mode_or_owner_change() {
    meets_every_step_with(0o2750, (OWNER, |gfid, _| setattr(gfid, setattr_valid::MODE, 0o600, 0))).await;
    meets_every_step((0, |gfid, _| setattr(gfid, setattr_valid::MODE, 0o1750, 0))).await;
    meets_every_step_with(0o2750, (0, |gfid, _| setattr(gfid, setattr_valid::UID, 0, OWNER + 1))).await;
}

#[tokio::test]
async fn contents_change() {
    meets_every_step((OWNER, |gfid, fd| Write::new(gfid, fd, 6, "more").into())).await;
    meets_every_step((OWNER, |gfid, fd| Discard { gfid, fd, offset: 1, size: 2, xdata: None }.into())).await;
    meets_every_step((OWNER, |gfid, _| Truncate { gfid, offset: 3, xdata: None }.into())).await;
    meets_every_step((OWNER, |gfid, _| Open { gfid, flags: O_WRONLY | O_TRUNC, xdata: None }.into())).await;
}

#[tokio::test]
async fn what_is_open_at_the_old_place_answers_nothing() {
    for volume in [Volume::replicated(), Volume::plain()] {
        let file = program(&volume, "file", 0o750).await;
        let (gfid, ctx) = (file.gfid, &user(1004));
        let mut early = Vec::new();
        for _ in 0..3 {
            early.push(Client::open(&volume, &file).await);
        }
        volume.stack().migrate(&file).await.unwrap();
        let late = Client::open(&volume, &file).await;
        assert_eq!(make(&late, (0, |gfid, fd| Write::new(gfid, fd, 1 << 20, "far").into())).await, Ok(()));
        assert_eq!(make(&late, (0, |gfid, _| set(gfid, "user.new", b"new".to_vec(), 0))).await, Ok(()));

        let seek = Seek { gfid, fd: early[0].fd, offset: 1 << 20, what: SeekWhat::Data, xdata: None };
        assert_eq!(early[0].top.fop(ctx, seek).await.map(|found| found.offset), Ok(1 << 20));
        early[1].top.fop(ctx, Getxattr { gfid, name: Some("user.new".into()), xdata: None }).await.unwrap();
        assert_eq!(make(&early[2], (0, |gfid, _| remove(gfid, "user.new"))).await, Ok(()));
    }
}

#[tokio::test]
async fn an_xattr_that_the_file_has_lost_does_not_come_back_from_an_old_copy() {
    let volume = Volume::plain();
    for fops in 0.. {
        let name = format!("file-{fops}");
        let (file, mover) = (program(&volume, &name, 0o750).await, volume.stack());
        mover.connections[TARGET.0][0].cut_after(fops);
        drop(mover.migrate(&file).await);
        drop(mover);
        if !volume.files(TARGET, &name).is_empty() {
            break;
        }
        let stack = volume.stack();
        stack.fops(SOURCE).call(&user(1003), remove(file.gfid, "user.old")).await.unwrap();
        stack.migrate(&file).await.unwrap();
        assert!(!volume.assert_moved(&name).xattrs.contains_key("user.old"), "cut after {fops} fops");
    }
}

async fn fifo(volume: &Volume, name: &str) -> File {
    let file = File { parent: Gfid::ROOT, name: crate::fixture::name(name), gfid: Gfid::random() };
    let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(file.gfid)));
    let mknod = Mknod { parent: file.parent, dev: 0, mode: 0o010_644, umask: 0, name: file.name.clone(), xdata };
    volume.stack().fops(SOURCE).fop(&user(1000), mknod).await.unwrap();
    file
}

const TAKE_OVER: Call = (0, |gfid, _| setattr(gfid, setattr_valid::UID | setattr_valid::MODE, 0o600, OWNER));

#[tokio::test]
async fn an_xattr_of_a_fifo_changes() {
    let volume = Volume::replicated();
    for step in 0.. {
        let name = format!("fifo-{step}");
        let file = fifo(&volume, &name).await;
        let call: Call = (0, |gfid, _| set(gfid, "trusted.a", b"new".to_vec(), 0));
        let has_met = meets_step(&volume, &file, Client::knowing(&volume, &file).await, call, (SOURCE, step)).await;
        assert!(volume.assert_moved(&name).xattrs.contains_key("trusted.a"), "step {step}");
        if !has_met {
            break;
        }
    }
}

#[tokio::test]
async fn owner_and_mode_of_a_fifo_change() {
    for volume in [Volume::replicated(), Volume::plain()] {
        for step in 0.. {
            let name = format!("fifo-{step}");
            let file = fifo(&volume, &name).await;
            let client = Client::knowing(&volume, &file).await;
            let has_met = meets_step(&volume, &file, client, TAKE_OVER, (SOURCE, step)).await;
            let arrived = volume.assert_moved(&name);
            assert_eq!((arrived.mode, arrived.uid), (0o600, OWNER), "step {step}");
            if !has_met {
                break;
            }
        }
    }
}

#[tokio::test]
async fn the_copy_of_a_fifo_keeps_what_was_changed_after_the_death_of_its_mover() {
    let volume = Volume::plain();
    for fops in 0.. {
        let name = format!("fifo-{fops}");
        let (file, mover, stack) = (fifo(&volume, &name).await, volume.stack(), volume.stack());
        mover.connections[SOURCE.0][0].cut_after(fops);
        if mover.migrate(&file).await == Ok(Moved::Moved(0)) {
            break;
        }
        drop(mover);
        if stack.fops(TARGET).call(&user(1003), TAKE_OVER.1(file.gfid, Fd::ANONYMOUS)).await.is_ok() {
            stack.migrate(&file).await.unwrap();
            assert_eq!(volume.assert_moved(&name).uid, OWNER, "cut after {fops} fops");
        }
    }
}

/// The move comes between two steps of the client.
#[tokio::test]
async fn a_copy_within_the_file_meets_a_whole_move() {
    let volume = Arc::new(Volume::plain());
    let copy: Call = (OWNER, |gfid, fd| {
        let (gfid_in, gfid_out, fd_in, fd_out) = (gfid, gfid, fd, fd);
        CopyFileRange { gfid_in, gfid_out, fd_in, fd_out, offset_in: 0, offset_out: 8, size: 4, flags: 0, xdata: None }
            .into()
    });
    for step in 0..3 {
        let name = format!("file-{step}");
        let file = program(&volume, &name, 0o750).await;
        let (client, bricks) = (Client::open(&volume, &file).await, Arc::clone(&volume));
        client.stack.connections[SOURCE.0][0].interpose(step, async move { drop(bricks.stack().migrate(&file).await) });
        assert_eq!(make(&client, copy).await, Ok(()));
        assert_eq!(volume.assert_moved(&name).content, b"contentscont", "step {step}");
    }
}

#[tokio::test]
async fn the_mode_changes_while_a_stale_link_file_is_removed() {
    let volume = Volume::replicated();
    let stack = volume.stack();
    let pointer = |to: SubvolId| Dict::new().with(keys::XATTR_DHT_LINKTO, linkto::value(stack.subvolumes[to].name()));
    // After a move that was cut off, the file still points to its source.
    for was_cut_off in [false, true] {
        for step in 0.. {
            let (parent, name, gfid) = (Gfid::ROOT, Bytes::from(format!("{was_cut_off}-{step}")), Gfid::random());
            for (at, mode, xdata) in [(TARGET, 0o100_750, Dict::new()), (SOURCE, 0o101_000, pointer(TARGET))] {
                let xdata = Some(xdata.with(keys::GFID_REQ, Value::Gfid(gfid)));
                let made = Mknod { parent, dev: 0, mode, umask: 0, name: name.clone(), xdata };
                stack.fops(at).fop(&user(1002), made).await.unwrap();
            }
            let file = File { parent, name, gfid };
            if was_cut_off {
                let point = Setxattr { gfid, flags: 0, dict: Some(pointer(SOURCE)), xdata: None };
                stack.fops(TARGET).fop(&user(1002), point).await.unwrap();
            }
            let chmod: Call = (0, |gfid, _| setattr(gfid, setattr_valid::MODE, 0o600, 0));
            let has_met = meets_step(&volume, &file, Client::open(&volume, &file).await, chmod, (TARGET, step)).await;
            let stat = stack.fops(TARGET).fop(&user(1002), Stat { gfid, xdata: None }).await.unwrap().stat;
            assert_eq!(stat.mode, 0o100_600, "{file:?}");
            if !has_met {
                assert!(step > 1, "the mover has not touched the file");
                break;
            }
        }
    }
}

/// A program that a mover has marked before it died.
async fn with_a_move_to_undo(volume: &Volume, name: &str) -> File {
    let (file, stack) = (program(volume, name, 0o2750).await, volume.stack());
    let dict = Dict::new()
        .with(keys::XATTR_DHT_LINKTO, linkto::value(stack.subvolumes[TARGET].name()))
        .with(keys::XATTR_MIGRATE_MODE, linkto::saved_mode_value(0o2750));
    let point = Setxattr { gfid: file.gfid, flags: 0, dict: Some(dict), xdata: None };
    for mark in [point.into(), setattr(file.gfid, setattr_valid::MODE, 0o3750, 0)] {
        stack.fops(SOURCE).call(&user(1002), mark).await.unwrap();
    }
    file
}

#[tokio::test]
async fn mode_or_owner_change_while_a_move_is_undone() {
    cov_mark::check!(mover_has_replaced_a_newer_mode);
    let calls: [(Call, u32); 3] = [
        ((0, |gfid, _| setattr(gfid, setattr_valid::MODE, 0o600, 0)), 0o600),
        ((0, |gfid, _| setattr(gfid, setattr_valid::MODE, 0o1750, 0)), 0o1750),
        ((0, |gfid, _| setattr(gfid, setattr_valid::UID, 0, OWNER + 1)), 0o750),
    ];
    for volume in [Volume::replicated(), Volume::plain()] {
        for (call, wanted) in calls {
            for step in 0.. {
                let name = format!("{wanted:o}-{step}");
                let file = with_a_move_to_undo(&volume, &name).await;
                let client = Client::open(&volume, &file).await;
                let has_met = meets_step_towards(SOURCE, &volume, &file, client, call, (SOURCE, step)).await;
                volume.assert_stayed(&name, b"contents", wanted);
                if !has_met {
                    assert!(step > 3, "the mover has not touched the file");
                    break;
                }
            }
        }
    }
}

/// The mover loses the source some requests after the change, so it cannot correct what it has overwritten.
#[tokio::test]
async fn mode_or_owner_change_just_before_a_move_is_cut_off() {
    let calls: [(Call, (u32, u32)); 2] = [
        ((0, |gfid, _| setattr(gfid, setattr_valid::MODE, 0o2600, 0)), (0o102_600, OWNER)),
        ((0, |gfid, _| setattr(gfid, setattr_valid::UID, 0, OWNER + 1)), (0o100_750, OWNER + 1)),
    ];
    for volume in [Volume::plain(), Volume::without_compounds()] {
        for ((call, wanted), more) in calls.into_iter().flat_map(|call| [1, 3].map(|more| (call, more))) {
            for step in 0.. {
                let file = program(&volume, &format!("{}-{more}-{step}", wanted.0), 0o750).await;
                let (mover, client) = (volume.stack(), Client::open(&volume, &file).await);
                let fops = i64::try_from(step + more).unwrap();
                mover.connections[SOURCE.0].iter().for_each(|connection| connection.cut_after(fops));
                let dies = async {
                    drop(mover.migrate(&file).await);
                    mover.connections.iter().flatten().for_each(|connection| connection.cut());
                };
                let has_met = meets_step_of((&mover, dies), client, call, (SOURCE, step)).await;
                volume.stack().migrate(&file).await.unwrap();
                let client = Client::knowing(&volume, &file).await;
                let stat = client.top.fop(&user(1004), Stat { gfid: file.gfid, xdata: None }).await.unwrap().stat;
                assert_eq!((stat.mode, stat.uid), wanted, "{file:?}");
                if !has_met {
                    assert!(step > 5, "the mover has not touched the file");
                    break;
                }
            }
        }
    }
}

/// GlusterFS's client knows nothing of the saved mode, and Mortar's may be too late to restore the marks.
#[tokio::test]
async fn the_brick_keeps_the_marks_of_a_move() {
    let volume = Volume::plain();
    for (valid, wanted) in [(setattr_valid::MODE, 0o600), (setattr_valid::UID, 0o750)] {
        let (name, stack) = (format!("{wanted:o}"), volume.stack());
        let file = with_a_move_to_undo(&volume, &name).await;
        stack.fops(SOURCE).call(&user(1003), setattr(file.gfid, valid, 0o600, OWNER + 1)).await.unwrap();
        assert_eq!(volume.files(SOURCE, &name)[0].mode, wanted | linkto::COPYING_MARKS);
        stack.migrate(&file).await.unwrap();
        assert_eq!(volume.assert_moved(&name).mode, wanted);
    }
}

#[tokio::test]
async fn an_open_file_that_is_removed_in_a_broken_move_stays_whole() {
    let volume = Volume::plain();
    for fops in 0.. {
        let name = format!("file-{fops}");
        let (file, mover) = (program(&volume, &name, 0o750).await, volume.stack());
        let (client, ctx, gfid) = (Client::open(&volume, &file).await, &user(1003), file.gfid);
        mover.connections[SOURCE.0][0].cut_after(fops);
        if matches!(mover.migrate(&file).await, Ok(Moved::Moved(_))) {
            break;
        }
        drop(mover);
        assert_eq!(make(&client, (0, |gfid, fd| Write::new(gfid, fd, 0, "C").into())).await, Ok(()));
        for at in [SOURCE, TARGET] {
            let unlink = Unlink { parent: file.parent, name: file.name.clone(), flags: 0, xdata: None };
            drop(client.stack.fops(at).fop(ctx, unlink).await);
        }
        assert_eq!(Client::open(&volume, &file).await.look().await.contents, "Contents", "cut after {fops} fops");
        assert_eq!(make(&client, (0, |gfid, fd| Write::new(gfid, fd, 8, "!").into())).await, Ok(()));
        // A lookup that fails makes the client forget where the file was.
        let lookup = Lookup { gfid, parent: Gfid::NULL, flags: 0, name: Bytes::new(), xdata: None };
        client.top.fop(ctx, lookup).await.unwrap_err();
        assert_eq!(client.look().await.contents, "Contents!", "cut after {fops} fops");
    }
}

/// A power cut has undone the last steps of the move that brought the file here.
#[tokio::test]
async fn a_file_moves_back_to_the_source_that_a_power_cut_has_left() {
    cov_mark::check!(source_of_an_earlier_move_becomes_the_target);
    let volume = Volume::replicated();
    let (file, stack) = (program(&volume, "file", 0o750).await, volume.stack());
    let xdata = Dict::new()
        .with(keys::GFID_REQ, Value::Gfid(file.gfid))
        .with(keys::XATTR_DHT_LINKTO, linkto::value(stack.subvolumes[SOURCE].name()))
        .with(keys::XATTR_MIGRATE_MODE, linkto::saved_mode_value(0o600));
    let (parent, name) = (file.parent, file.name.clone());
    let old = Mknod { parent, dev: 0, mode: 0o103_600, umask: 0, name, xdata: Some(xdata) };
    stack.fops(TARGET).fop(&user(900), old).await.unwrap();
    stack.write(TARGET, file.gfid, 0, b"older and longer").await.unwrap();
    assert_eq!(stack.migrate(&file).await, Ok(Moved::Moved(8)));
    let arrived = &volume.files(TARGET, "file")[0];
    assert_eq!((&arrived.content[..], arrived.mode), (&b"contents"[..], 0o750));
    assert_eq!(volume.files(SOURCE, "file"), []);
}
