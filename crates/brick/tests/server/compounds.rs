//! Compounds over a real store: a lock with its mark, and a new file with its contents.

use std::path::PathBuf;

use bytes::Bytes;
use mortar_types::fop::{Create, CreateReply, Flock, Fxattrop, Getxattr, Inodelk, LockCmd, LockType, Write, XattropOp};
use mortar_types::{Dict, Errno, Fd, Gfid, LkOwner, Value, keys};
use mortar_wire::fop::Sequence;

use crate::brick::{Directory, Local, Process};
use crate::client::{Client, create, params};

const ROOT: Gfid = Gfid::ROOT;
const DOMAIN: &[u8] = b"t-replicate-0";
const RAISE: [u8; 12] = [0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0];
const LOWER: [u8; 12] = [255, 255, 255, 255, 0, 0, 0, 0, 0, 0, 0, 0];

fn lock(gfid: Gfid, kind: LockType) -> Inodelk {
    let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 0, owner: LkOwner::default() };
    Inodelk { gfid, cmd: LockCmd::Set, kind, flock, domain: Bytes::from_static(DOMAIN), xdata: None }
}

fn fxattrop(file: &CreateReply, delta: [u8; 12], (key, value): (&'static str, Value)) -> Fxattrop {
    let dict = Some(Dict::new().with(keys::XATTR_AFR_DIRTY, Value::ptr(delta.to_vec())));
    let xdata = Some(Dict::new().with(key, value));
    Fxattrop { gfid: file.stat.gfid, fd: file.fd, op: XattropOp::AddArray, dict, xdata }
}

fn lock_and_mark(file: &CreateReply) -> Fxattrop {
    let sequence = Sequence::before(vec![lock(file.stat.gfid, LockType::Write).into()]);
    fxattrop(file, RAISE, (keys::SEQUENCE, sequence.encode()))
}

async fn try_lock(client: &Client, gfid: Gfid) -> Result<(), Errno> {
    client.fop(lock(gfid, LockType::Write)).await.map(drop)
}

async fn dirty(client: &Client, gfid: Gfid) -> Option<Vec<u8>> {
    let name = Some(Bytes::from_static(keys::XATTR_AFR_DIRTY.as_bytes()));
    let reply = client.fop(Getxattr { gfid, name, xdata: None }).await.ok()?;
    reply.dict?.get_bytes(keys::XATTR_AFR_DIRTY).map(|value| value.to_vec())
}

fn index_link(directory: &Directory, gfid: Gfid) -> PathBuf {
    directory.path().join(".glusterfs/indices/dirty").join(gfid.to_string())
}

#[tokio::test]
async fn setvolume_says_that_compounds_are_taken() {
    let Some(directory) = Directory::new("compounds-said") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let client = Client::connect(local.address).await;
    let reply = client.setvolume(&params(&directory)).await;
    assert_eq!(reply.dict.into_dict().get_i64(keys::COMPOUNDS), Some(keys::COMPOUNDS_VERSION));
}

#[tokio::test]
async fn a_file_is_locked_and_marked_until_both_are_given_back() {
    let Some(directory) = Directory::new("compounds-locked") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let (one, two) = (Client::mount(local.address, &directory).await, Client::mount(local.address, &directory).await);
    let file = one.create(ROOT, "a").await.unwrap();
    let gfid = file.stat.gfid;
    one.fop(lock_and_mark(&file)).await.unwrap();
    assert!(index_link(&directory, gfid).exists());
    let refused = two.fop(lock_and_mark(&two.create(ROOT, "a").await.unwrap())).await;
    assert_eq!(refused.err(), Some(Errno::EAGAIN));
    assert_eq!(dirty(&one, gfid).await.as_deref(), Some(&RAISE[..]));

    let unlock = Sequence::after(vec![lock(gfid, LockType::Unlock).into()]);
    one.fop(fxattrop(&file, LOWER, (keys::SEQUENCE, unlock.encode()))).await.unwrap();
    assert_eq!(dirty(&one, gfid).await.as_deref(), Some(&[0; 12][..]));
    assert!(!index_link(&directory, gfid).exists());
    assert_eq!(try_lock(&two, gfid).await, Ok(()));
}

#[tokio::test]
async fn an_older_mount_is_made_to_lock_and_mark_separately() {
    let Some(directory) = Directory::new("compounds-former") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let client = Client::mount(local.address, &directory).await;
    let (mut create, former) = (create(ROOT, "a"), (keys::FORMER_LOCK_DATA, Value::ptr("any")));
    create.xdata.get_or_insert_default().set(former.0, former.1.clone());
    let file = client.fop(create).await.unwrap();
    assert_eq!(client.fop(fxattrop(&file, RAISE, former)).await.err(), Some(Errno::EAGAIN));
    assert_eq!(dirty(&client, file.stat.gfid).await, None);
    // Without `mortar.locked` in the reply, the mount sends the unlock by itself.
    let marked = client.fop(fxattrop(&file, RAISE, ("mortar.unlock-data", Value::ptr("any")))).await.unwrap();
    assert!(!marked.xdata.unwrap_or_default().contains("mortar.locked"));
    assert_eq!(dirty(&client, file.stat.gfid).await.as_deref(), Some(&RAISE[..]));
}

/// An answered CREATE with a write at `offset`.
fn with_contents(mut create: Create, offset: u64) -> Create {
    let xdata = create.xdata.get_or_insert_default();
    let write = Write::new(xdata.get_gfid(keys::GFID_REQ).unwrap(), Fd::ANONYMOUS, offset, "mail");
    xdata.set(keys::SEQUENCE, Sequence::after(vec![write.into()]).encode());
    xdata.set(keys::ANSWERED, Value::Int(1));
    create
}

#[tokio::test]
async fn a_new_file_has_its_name_only_with_its_contents() {
    const TOO_FAR: u64 = i64::MAX as u64;
    let Some(directory) = Directory::new("compounds-contents") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let (client, own) = (Client::mount(local.address, &directory).await, create(ROOT, "a"));
    let size = async || client.lookup(ROOT, "a").await.map(|found| found.stat.size);
    assert!(client.fop(with_contents(own.clone(), TOO_FAR)).await.is_err());
    assert_eq!(size().await, Err(Errno::ENOENT));
    client.fop(with_contents(own.clone(), 0)).await.unwrap();
    for failing in [own, create(ROOT, "a")] {
        assert!(client.fop(with_contents(failing, TOO_FAR)).await.is_err());
        assert_eq!(size().await, Ok(4), "a file that was there stays");
    }
}

#[tokio::test]
async fn a_kill_in_a_burst_leaves_the_mark_for_a_heal_and_no_lock() {
    let Some(directory) = Directory::new("compounds-kill") else { return };
    let process = Process::start(&directory);
    let client = Client::mount(process.address, &directory).await;
    let file = client.create(ROOT, "a").await.unwrap();
    let gfid = file.stat.gfid;
    client.fop(lock_and_mark(&file)).await.unwrap();
    process.kill();
    let process = Process::start(&directory);
    let client = Client::mount(process.address, &directory).await;
    assert_eq!(client.lookup(ROOT, "a").await.unwrap().stat.gfid, gfid);
    assert_eq!(dirty(&client, gfid).await.as_deref(), Some(&RAISE[..]));
    assert!(index_link(&directory, gfid).exists(), "a heal finds it");
    assert_eq!(try_lock(&client, gfid).await, Ok(()));
}
