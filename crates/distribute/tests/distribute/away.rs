//! A subvolume is down: its files are unreachable, and must never be reported as missing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use async_trait::async_trait;
use mortar_distribute::{Distribute, Options};
use mortar_fakes::local::DirectConnection;
use mortar_types::fop::{Create, Fsyncdir, Getxattr, Mkdir, Opendir, Readdirp, Statfs};
use mortar_types::open_flags::{O_CREAT, O_EXCL, O_RDWR};
use mortar_types::{Along, Context, Dict, Errno, Fd, Fops, Gfid, Outcome, Reply, Request, Value, keys};

use crate::bricks::{Brick, Client, Volume, many};
use crate::can_run;

const ROOT: Gfid = Gfid::ROOT;
const FILES: usize = 60;

/// Two subvolumes with a directory `d` of [`FILES`] files.
async fn filled() -> Option<(Volume, Client, Gfid)> {
    if !can_run() {
        return None;
    }
    let volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(ROOT, "d").await.unwrap();
    for name in many(FILES) {
        client.put(dir, &name).await;
    }
    Some((volume, client, dir))
}

#[tokio::test]
async fn a_listing_without_all_subvolumes_ends_with_an_error() {
    let Some((_volume, client, dir)) = filled().await else { return };
    for away in 0..2 {
        client.connections[away].cut();
        let fd = client.fop(Opendir { gfid: dir, xdata: None }).await.unwrap().fd;
        for fd in [fd, Fd::ANONYMOUS] {
            let failure = client.try_list_from(dir, fd, 0).await.unwrap_err();
            assert_eq!(failure.errno, Errno::ENOTCONN, "without {away}");
        }
        client.connections[away].mend();
        // The same open directory, read again from its start.
        assert_eq!(client.list_from(dir, fd, 0).await, many(FILES));
    }
}

/// One subvolume goes down while it is listed and is back before the listing ends. Then the other one does the same.
#[tokio::test]
async fn a_listing_is_whole_when_subvolumes_come_back_before_its_end() {
    let Some((_volume, client, dir)) = filled().await else { return };
    for first in 0..2 {
        for pages in 0..6 {
            let fd = client.fop(Opendir { gfid: dir, xdata: None }).await.unwrap().fd;
            let (mut offset, mut names) = (0, Vec::new());
            for page in 0.. {
                match page {
                    at if at == pages => client.connections[first].cut(),
                    at if at == pages + 3 => client.connections[first].mend(),
                    at if at == pages + 4 => client.connections[1 - first].cut(),
                    at if at == pages + 6 => client.connections[1 - first].mend(),
                    _ => {}
                }
                let page = client.fop(Readdirp { gfid: dir, fd, offset, size: 600, xdata: None }).await;
                let Ok(page) = page else {
                    // An error is correct while a subvolume is down. A new listing from the start must be complete.
                    client.connections.iter().for_each(DirectConnection::mend);
                    names = client.list_from(dir, fd, 0).await;
                    break;
                };
                let listed = page.entries.iter().map(|entry| entry.entry.name.clone());
                names.extend(
                    listed
                        .filter(|name| !name.starts_with(b"."))
                        .map(|name| String::from_utf8_lossy(&name).into_owned()),
                );
                match page.entries.last() {
                    Some(last) if !page.eof => offset = last.entry.offset,
                    _ => break,
                }
            }
            client.connections.iter().for_each(DirectConnection::mend);
            names.sort();
            assert_eq!(names, many(FILES), "subvolume {first} after {pages} pages");
        }
    }
}

/// Metadata cannot be changed while the mds is down. Changes that other subvolumes missed reach them, removals too.
#[tokio::test]
async fn xattrs_changed_while_a_subvolume_was_away_reach_it() {
    for [removed, changed] in [["user.a", "user.b"], ["trusted.a", "security.NTACL"]] {
        let Some((volume, client, dir)) = filled().await else { return };
        let is_mds = |at: &usize| volume.bricks[*at].xattr("d", "trusted.glusterfs.dht.mds").is_some();
        let mds = (0..2).find(is_mds).unwrap();
        let other = 1 - mds;
        client.setxattr(dir, removed, "1").await.unwrap();
        client.setxattr(dir, changed, "1").await.unwrap();
        client.connections[mds].cut();
        assert_eq!(client.removexattr(dir, removed).await.unwrap_err().errno, Errno::ENOTCONN);
        assert_eq!(client.chmod(dir, 0o700).await.unwrap_err().errno, Errno::ENOTCONN);
        client.connections[mds].mend();
        client.connections[other].cut();
        client.removexattr(dir, removed).await.unwrap();
        client.setxattr(dir, changed, "2").await.unwrap();
        assert!(volume.bricks[other].xattr("d", removed).is_some());
        client.connections[other].mend();
        volume.client().lookup(ROOT, "d").await.unwrap();
        for brick in &volume.bricks {
            assert_eq!(brick.xattr("d", removed), None);
            assert_eq!(brick.xattr("d", changed).as_deref(), Some(&b"2"[..]));
        }
    }
}

#[tokio::test]
async fn a_name_in_another_case_is_found_on_any_subvolume() {
    let Some((_volume, client, dir)) = filled().await else { return };
    let ask = |name: &str| {
        let name = Some(format!("glusterfs.get_real_filename:{name}").into());
        client.fop(Getxattr { gfid: dir, name, xdata: None })
    };
    for name in many(FILES) {
        let dict = ask(&name.to_uppercase()).await.unwrap().dict.unwrap();
        assert!(dict.iter().any(|(_, value)| value.as_str() == Some(&name[..])), "{name}: {dict:?}");
    }
    assert_eq!(ask("NONE").await.unwrap_err().errno, Errno::ENODATA);
    client.connections[0].cut();
    assert_eq!(ask("NONE").await.unwrap_err().errno, Errno::ENOTCONN);
}

/// Names on the subvolume that is down may not be on its disks yet.
#[tokio::test]
async fn a_directory_is_not_synced_while_a_subvolume_is_away() {
    let Some((_volume, client, dir)) = filled().await else { return };
    let fd = client.fop(Opendir { gfid: dir, xdata: None }).await.unwrap().fd;
    let sync = Fsyncdir { gfid: dir, fd, datasync: 0, xdata: None };
    client.fop(sync.clone()).await.unwrap();
    client.connections[1].cut();
    assert_eq!(client.fop(sync.clone()).await.unwrap_err().errno, Errno::ENOTCONN);
    client.connections[1].mend();
    client.fop(sync).await.unwrap();
}

#[tokio::test]
async fn a_directory_is_not_synced_without_a_subvolume_that_was_away_at_the_open() {
    let Some((_volume, client, dir)) = filled().await else { return };
    client.connections[1].cut();
    let fd = client.fop(Opendir { gfid: dir, xdata: None }).await.unwrap().fd;
    let sync = Fsyncdir { gfid: dir, fd, datasync: 0, xdata: None };
    assert_eq!(client.fop(sync.clone()).await.unwrap_err().errno, Errno::ENOTCONN);
    client.connections[1].mend();
    client.clear_logs();
    client.fop(sync).await.unwrap();
    assert!(client.logs().iter().all(|log| log.contains(&"FSYNCDIR")), "{:?}", client.logs());
}

#[tokio::test]
async fn a_volume_does_not_shrink_with_a_subvolume_that_is_away() {
    let Some((_volume, client, _dir)) = filled().await else { return };
    let statfs = Statfs { gfid: ROOT, xdata: None };
    let whole = client.fop(statfs.clone()).await.unwrap().statfs;
    client.connections[1].cut();
    let without = client.fop(statfs).await.unwrap().statfs;
    assert_eq!((without.blocks, without.bavail), (whole.blocks, whole.bavail / 2));
}

/// A subvolume that performs its first CREATE or MKDIR, but replies as if the layout were stale.
struct Forgetful {
    inner: Arc<DirectConnection>,
    has_failed: AtomicBool,
}

#[async_trait]
impl Fops for Forgetful {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let is_create = matches!(request, Request::Create(_) | Request::Mkdir(_));
        let reply = self.inner.call(ctx, request).await;
        if is_create && !self.has_failed.swap(true, Ordering::Relaxed) { Err(Errno::ENODATA.into()) } else { reply }
    }
}

fn over_forgetful(bricks: &[Brick]) -> Arc<dyn Fops> {
    let forgetful = bricks.iter().map(|brick| {
        Arc::new(Forgetful { inner: brick.connect("v-client"), has_failed: AtomicBool::new(false) }) as Arc<dyn Fops>
    });
    Distribute::new("v-dht".to_owned(), forgetful.collect(), Options::default())
}

#[tokio::test]
async fn a_new_file_that_a_failed_attempt_has_made_is_no_other_one() {
    if !can_run() {
        return;
    }
    let bricks = [Brick::new(0), Brick::new(1)];
    let top = over_forgetful(&bricks);
    let create = |name: &'static str| Create {
        parent: ROOT,
        flags: O_CREAT | O_EXCL | O_RDWR,
        mode: 0o644,
        umask: 0,
        name: name.into(),
        along: Along::NOTHING,
        xdata: Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(Gfid::random()))),
    };
    let made = top.fop(&Context::default(), create("a")).await.unwrap();
    assert!(!made.fd.is_anonymous());
    assert_eq!(top.fop(&Context::default(), create("a")).await.unwrap_err().errno, Errno::EEXIST);
}

#[tokio::test]
async fn a_new_directory_that_a_failed_attempt_has_made_is_no_other_one() {
    if !can_run() {
        return;
    }
    let bricks = [Brick::new(0), Brick::new(1)];
    let top = over_forgetful(&bricks);
    let gfid = Gfid::random();
    let mkdir = |gfid| {
        let xdata = Some(Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)));
        Mkdir { parent: ROOT, mode: 0o755, umask: 0, name: "d".into(), xdata }
    };
    assert_eq!(top.fop(&Context::default(), mkdir(gfid)).await.unwrap().stat.gfid, gfid);
    assert!(bricks.iter().all(|brick| brick.mode("d").is_some()));
    assert_eq!(top.fop(&Context::default(), mkdir(Gfid::random())).await.unwrap_err().errno, Errno::EEXIST);
}

#[tokio::test]
async fn a_directory_s_attributes_do_not_change_without_its_mds() {
    let Some((volume, client, dir)) = filled().await else { return };
    let mds = (0..2).find(|at| volume.bricks[*at].xattr("d", keys::XATTR_DHT_MDS).is_some()).unwrap();
    // The second client first sees the directory while the mds is away.
    let late = volume.client();
    for client in [&client, &late] {
        client.connections[mds].cut();
        let _ = client.lookup(ROOT, "d").await;
        assert_eq!(client.chmod(dir, 0o700).await.unwrap_err().errno, Errno::ENOTCONN);
        assert_eq!(client.setxattr(dir, "user.note", "new").await.unwrap_err().errno, Errno::ENOTCONN);
    }
}

/// A replica set whose copies get a new layout one after the other, and refuse new names until then.
struct Rewritten {
    inner: Arc<DirectConnection>,
    asked: AtomicUsize,
}

#[async_trait]
impl Fops for Rewritten {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let is_guarded = request.xdata().is_some_and(|xdata| xdata.contains(keys::PREOP_PARENT_KEY));
        if is_guarded && self.asked.fetch_add(1, Ordering::Relaxed) < 10 {
            let xdata = Some(Dict::new().with(keys::PREOP_CHECK_FAILED, Value::Int(1)));
            return Err(mortar_types::Failure { errno: Errno::EIO, xdata });
        }
        self.inner.call(ctx, request).await
    }
}

#[tokio::test]
async fn a_new_name_waits_for_a_layout_that_is_being_written() {
    if !can_run() {
        return;
    }
    let (parent, name) = (ROOT, bytes::Bytes::from("a"));
    let requests: [Request; 3] = [
        Create {
            parent,
            flags: O_CREAT | O_RDWR,
            mode: 0o644,
            umask: 0,
            name: name.clone(),
            along: Along::NOTHING,
            xdata: None,
        }
        .into(),
        mortar_types::fop::Mknod { parent, dev: 0, mode: 0o644, umask: 0, name: name.clone(), xdata: None }.into(),
        Mkdir { parent, mode: 0o755, umask: 0, name, xdata: None }.into(),
    ];
    for request in requests {
        let bricks = [Brick::new(0), Brick::new(1)];
        let sets = bricks.iter().map(|brick| {
            Arc::new(Rewritten { inner: brick.connect("v-client"), asked: AtomicUsize::new(0) }) as Arc<dyn Fops>
        });
        let top = Distribute::new("v-dht", sets.collect(), Options::default());
        top.call(&Context::default(), request).await.unwrap();
    }
}

/// Makes a directory, but answers as a replica set does when only some of its copies could.
struct HalfMakes(Arc<DirectConnection>);

#[async_trait]
impl Fops for HalfMakes {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let is_first =
            matches!(&request, Request::Mkdir(mkdir) if mkdir.xdata.iter().any(|it| it.contains(keys::XATTR_DHT_MDS)));
        let reply = self.0.call(ctx, request).await?;
        if is_first { Err(Errno::ESTALE.into()) } else { Ok(reply) }
    }

    fn name(&self) -> &str {
        self.0.name()
    }
}

#[tokio::test]
async fn mkdir_does_not_take_its_own_directory_for_another() {
    if !can_run() {
        return;
    }
    cov_mark::check!(mkdir_finds_the_directory_of_its_earlier_attempt);
    let volume = Volume::new(2);
    let mut client = volume.client();
    let parent = client.mkdir(Gfid::ROOT, "parent").await.unwrap();
    let subvolumes = client.connections.iter().map(|at| Arc::new(HalfMakes(Arc::clone(at))) as Arc<dyn Fops>).collect();
    client.fops = Distribute::new("v-dht", subvolumes, Options::default());
    client.ctx.takes_volfiles = true;
    let made = client.mkdir(parent, "d").await.unwrap();
    assert_eq!(volume.client().lookup(parent, "d").await.unwrap().stat.gfid, made);
}
