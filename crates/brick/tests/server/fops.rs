//! Fops through the server: fd numbers, edge answers, read-only volumes, mounts of a directory.

use mortar_types::fop::{
    Fallocate, Flush, Fstat, Ftruncate, Lookup, Mkdir, Open, Opendir, Read, Readdirp, Release, Releasedir, Rmdir, Stat,
    Unlink, Write,
};
use mortar_types::{Context, Dict, Errno, Fd, Gfid, Pid, Value};

use crate::brick::{Directory, Local};
use crate::client::{Client, create, lookup, name_of, params, with_gfid};

const ROOT: Gfid = Gfid::ROOT;

#[tokio::test]
async fn data_come_back_and_fd_numbers_are_the_lowest_free() {
    let Some(directory) = Directory::new("fds") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let client = Client::mount(local.address, &directory).await;
    let file = client.create(ROOT, "a").await.unwrap();
    let gfid = file.stat.gfid;
    assert_eq!(file.fd, Fd(0));
    let data = name_of("hello");
    client.fop(Write::new(gfid, file.fd, 0, data)).await.unwrap();
    assert_eq!(client.fop(Opendir { gfid: ROOT, xdata: None }).await.unwrap().fd, Fd(1));
    client.fop(Release { gfid, fd: Fd(0), xdata: None }).await.unwrap();
    assert_eq!(client.fop(Open { gfid, flags: 0, xdata: None }).await.unwrap().fd, Fd(0));
    let read = Read { gfid, fd: Fd(0), offset: 0, size: 100, flags: 0, xdata: None };
    assert_eq!(client.fop(read).await.unwrap().data, name_of("hello"));
    client.fop(Releasedir { gfid: ROOT, fd: Fd(1), xdata: None }).await.unwrap();
    // As a real brick: closing what is not open succeeds.
    client.fop(Releasedir { gfid: ROOT, fd: Fd(1), xdata: None }).await.unwrap();
}

/// `glfs_write` and `glfs_read` hand over what the program gives them as one call; qemu and fio use that.
#[tokio::test]
async fn a_large_write_is_one_write_and_so_is_its_read() {
    let Some(directory) = Directory::new("large") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let client = Client::mount(local.address, &directory).await;
    let file = client.create(ROOT, "a").await.unwrap();
    let (gfid, fd) = (file.stat.gfid, file.fd);
    let data: bytes::Bytes = (0..40_u32 << 20).map(|at| (at % 251) as u8).collect();
    let write = Write::new(gfid, fd, 0, data.clone());
    assert_eq!(client.fop(write).await.unwrap().written as usize, data.len());
    let read = Read { gfid, fd, offset: 0, size: 1 << 30, flags: 0, xdata: None };
    assert!(client.fop(read).await.unwrap().data == data);
}

#[tokio::test]
async fn numbers_of_one_client_mean_nothing_to_another() {
    let Some(directory) = Directory::new("strangers") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let (one, two) = (Client::mount(local.address, &directory).await, Client::mount(local.address, &directory).await);
    let file = one.create(ROOT, "a").await.unwrap();
    let fstat = Fstat { gfid: file.stat.gfid, fd: file.fd, xdata: None };
    assert_eq!(two.fop(fstat).await, Err(Errno::EBADF));
}

#[tokio::test]
async fn edges_are_answered_as_by_a_real_brick() {
    let Some(directory) = Directory::new("edges") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let client = Client::mount(local.address, &directory).await;
    let unknown = Gfid([9; 16]);
    let fstat = async |gfid, fd| client.fop(Fstat { gfid, fd: Fd(fd), xdata: None }).await.map(|_| ());
    assert_eq!(fstat(ROOT, 99).await, Err(Errno::EBADF));
    assert_eq!(fstat(ROOT, -1).await, Err(Errno(0)));
    assert_eq!(fstat(ROOT, -2).await, Ok(()));
    assert_eq!(fstat(unknown, -2).await, Err(Errno::ENOENT));
    let stat = async |gfid| client.fop(Stat { gfid, xdata: None }).await.map(|_| ());
    assert_eq!(stat(unknown).await, Err(Errno::ESTALE));
    assert_eq!(stat(Gfid::NULL).await, Err(Errno::EINVAL));
    let found = async |gfid, parent, name: &str| {
        client.fop(Lookup { gfid, parent, flags: 0, name: name_of(name), xdata: None }).await.map(|_| ())
    };
    assert_eq!(found(Gfid::NULL, ROOT, "nope").await, Err(Errno::ENOENT));
    assert_eq!(found(Gfid::NULL, unknown, "x").await, Err(Errno::ESTALE));
    assert_eq!(found(unknown, Gfid::NULL, "").await, Err(Errno::ENOENT));
    assert_eq!(found(Gfid::NULL, Gfid::NULL, "").await, Err(Errno::EINVAL));
    assert_eq!(found(Gfid::NULL, ROOT, "a/b").await, Err(Errno::EPERM));
    assert_eq!(found(Gfid::NULL, ROOT, ".glusterfs").await, Err(Errno::EPERM));
}

#[tokio::test]
async fn a_disconnected_clients_files_are_closed() {
    let Some(directory) = Directory::new("closing") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let client = Client::mount(local.address, &directory).await;
    let file = client.create(ROOT, "a").await.unwrap();
    drop(client);
    let other = Client::mount(local.address, &directory).await;
    let count = Dict::new().with("glusterfs.open-fd-count", Value::Uint(4));
    for _ in 0..100 {
        let reply = other.fop(Lookup { xdata: Some(count.clone()), ..lookup(ROOT, "a") }).await.unwrap();
        if reply.xdata.and_then(|xdata| xdata.get_i64("glusterfs.open-fd-count")) == Some(0) {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    panic!("{} is still open", file.stat.gfid);
}

#[tokio::test]
async fn a_client_that_was_cut_off_opens_removed_files_again() {
    let Some(directory) = Directory::new("reopening") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let client = Client::mount(local.address, &directory).await;
    let other = Client::mount(local.address, &directory).await;
    let files = [client.create(ROOT, "before").await.unwrap(), client.create(ROOT, "after").await.unwrap()];
    let unlink = async |name| other.fop(Unlink { parent: ROOT, name: name_of(name), flags: 0, xdata: None }).await;
    unlink("before").await.unwrap();
    drop(client);
    while local.brick.clients().len() > 1 {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    // The brick closes the client's files a moment later.
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    unlink("after").await.unwrap();
    let again = Client::mount(local.address, &directory).await;
    for file in files {
        let gfid = file.stat.gfid;
        assert!(again.fop(Open { gfid, flags: 2, xdata: None }).await.is_ok(), "{gfid}");
    }
}

#[tokio::test]
async fn a_read_only_volume_refuses_changes_but_not_healers() {
    let Some(directory) = Directory::new("readonly") else { return };
    let local = Local::start(&directory.volfile(&[LOGIN, PASSWORD, ("features/read-only", "read-only", "on")]));
    let client = Client::mount(local.address, &directory).await;
    assert_eq!(client.create(ROOT, "a").await, Err(Errno::EROFS));
    assert_eq!(client.lookup(ROOT, "a").await, Err(Errno::ENOENT));
    let daemon = mount_with_password(&local, &directory).await;
    let healer = Context { pid: Pid::SELF_HEAL_DAEMON, ..client.ctx.clone() };
    let gfid = daemon.fop_as(&healer, create(ROOT, "a")).await.unwrap().stat.gfid;
    // Reading with O_TRUNC empties a file.
    assert_eq!(client.fop(Open { gfid, flags: 0o1000, xdata: None }).await.map(drop), Err(Errno::EROFS));
    client.fop(Open { gfid, flags: 0, xdata: None }).await.unwrap();
}

const LOGIN: (&str, &str, &str) = ("protocol/server", "auth.login.BRICK.allow", "healer");
const PASSWORD: (&str, &str, &str) = ("protocol/server", "auth.login.healer.password", "secret");

async fn mount_with_password(local: &Local, directory: &Directory) -> Client {
    let client = Client::connect(local.address).await;
    let login = params(directory).with("username", Value::str("healer")).with("password", Value::str("secret"));
    assert_eq!(client.setvolume(&login).await.op_ret, 0);
    client
}

/// A client can put any process id into a message.
#[tokio::test]
async fn a_negative_process_id_means_nothing_without_the_password() {
    let Some(directory) = Directory::new("pretender") else { return };
    std::fs::set_permissions(directory.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let squashed = directory.volfile(&[LOGIN, PASSWORD, ("protocol/server", "all-squash", "on")]);
    let local = Local::start(&squashed);
    let (stranger, known) =
        (Client::mount(local.address, &directory).await, mount_with_password(&local, &directory).await);
    for pid in [Pid::REBALANCE, Pid(-4), Pid::SELF_HEAL_DAEMON, Pid::HEAL_INFO] {
        let ctx = Context { pid, ..stranger.ctx.clone() };
        assert_eq!(stranger.fop_as(&ctx, create(ROOT, "a")).await, Err(Errno::EACCES), "{pid:?}");
    }
    let healer = Context { pid: Pid::SELF_HEAL_DAEMON, ..known.ctx.clone() };
    assert_eq!(known.fop_as(&healer, create(ROOT, "a")).await.unwrap().stat.uid, 0);
    drop(local);
    let local = Local::start(&directory.volfile(&[LOGIN, PASSWORD, ("features/read-only", "read-only", "on")]));
    let stranger = Client::mount(local.address, &directory).await;
    let pretender = Context { pid: Pid::SELF_HEAL_DAEMON, ..stranger.ctx.clone() };
    assert_eq!(stranger.fop_as(&pretender, create(ROOT, "b")).await, Err(Errno::EROFS));
}

#[tokio::test]
async fn a_worm_volume_takes_new_files_and_keeps_old_ones() {
    let Some(directory) = Directory::new("worm") else { return };
    let local = Local::start(
        &directory.volfile(&[("features/read-only", "read-only", "off"), ("features/worm", "worm", "on")]),
    );
    let client = Client::mount(local.address, &directory).await;
    let file = client.create(ROOT, "a").await.unwrap();
    let gfid = file.stat.gfid;
    let data = name_of("once");
    client.fop(Write::new(gfid, file.fd, 0, data)).await.unwrap();
    client.fop(Release { gfid, fd: file.fd, xdata: None }).await.unwrap();
    assert_eq!(client.fop(Open { gfid, flags: 1, xdata: None }).await.map(drop), Err(Errno::EROFS));
    assert_eq!(client.create(ROOT, "a").await.map(drop), Err(Errno::EROFS), "without O_EXCL it would be opened");
    let unlink = mortar_types::fop::Unlink { parent: ROOT, name: name_of("a"), flags: 0, xdata: None };
    assert_eq!(client.fop(unlink).await.map(drop), Err(Errno::EROFS));
    assert_eq!(std::fs::read(directory.path().join("a")).unwrap(), b"once");
}

#[tokio::test]
async fn an_arbiter_keeps_names_and_times_and_no_contents() {
    let Some(directory) = Directory::new("arbiter") else { return };
    let whole = Local::start(&directory.volfile(&[]));
    let client = Client::mount(whole.address, &directory).await;
    let old = client.create(ROOT, "old").await.unwrap();
    let write = |gfid, fd, offset| Write::new(gfid, fd, offset, name_of("12345"));
    client.fop(write(old.stat.gfid, old.fd, 0)).await.unwrap();
    drop((client, whole));

    let mut volfile = directory.volfile(&[]);
    let layer = mortar_wire::volfile::VolfileVolume::new("t-arbiter", "features/arbiter");
    volfile.volumes.insert(1, layer.with_subvolumes(["t-posix".to_owned()]));
    let local = Local::start(&volfile);
    let client = Client::mount(local.address, &directory).await;
    let size = |name: &str| std::fs::metadata(directory.path().join(name)).unwrap().len();
    let new = client.create(ROOT, "new").await.unwrap();
    let (gfid, fd) = (new.stat.gfid, new.fd);
    assert_eq!(client.fop(write(gfid, fd, 1 << 30)).await.unwrap().written, 5);
    client.fop(Ftruncate { gfid, fd, offset: 1000, xdata: None }).await.unwrap();
    client.fop(Fallocate { gfid, fd, flags: 0, offset: 0, size: 65_536, xdata: None }).await.unwrap();
    let read = Read { gfid, fd, offset: 0, size: 10, flags: 0, xdata: None };
    assert_eq!(client.fop(read).await.map(drop), Err(Errno::ENOSYS));
    assert_eq!((size("new"), size("old")), (0, 5));
    client.fop(write(old.stat.gfid, Fd::ANONYMOUS, 5)).await.unwrap();
    assert_eq!(size("old"), 0, "what it has stored goes with the next write");
}

#[tokio::test]
async fn root_is_squashed_on_request() {
    let Some(directory) = Directory::new("squash") else { return };
    let local = Local::start(&directory.volfile(&[("protocol/server", "all-squash", "on")]));
    std::fs::set_permissions(directory.path(), std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
    let client = Client::mount(local.address, &directory).await;
    let file = client.create(ROOT, "a").await.unwrap();
    assert_eq!((file.stat.uid, file.stat.gid), (65_534, 65_534));
}

/// A credential of GlusterFS has no room for all groups of some users.
#[tokio::test]
async fn the_brick_finds_its_callers_groups_when_told_so() {
    let Some(directory) = Directory::new("gids") else { return };
    const DAEMON: u32 = 1;
    if !mortar_sys::groups::of_user(DAEMON).is_some_and(|groups| groups.contains(&DAEMON)) {
        mortar_testkit::needs::skip("no user 1 with a group 1 here");
        return;
    }
    std::fs::set_permissions(directory.path(), std::os::unix::fs::PermissionsExt::from_mode(0o770)).unwrap();
    std::os::unix::fs::chown(directory.path(), None, Some(DAEMON)).unwrap();
    for (manage, expected) in [("off", Err(Errno::EACCES)), ("on", Ok(()))] {
        let local = Local::start(&directory.volfile(&[("protocol/server", "manage-gids", manage)]));
        let client = Client::mount(local.address, &directory).await;
        let daemon = Context { uid: DAEMON, gid: 99, ..client.ctx.clone() };
        assert_eq!(client.fop_as(&daemon, create(ROOT, "a")).await.map(drop), expected);
    }
}

#[tokio::test]
async fn a_mounted_directory_is_the_root_of_its_client() {
    let Some(directory) = Directory::new("subdir") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let whole = Client::mount(local.address, &directory).await;
    let mkdir = |parent, name: &str| Mkdir { parent, mode: 0o755, umask: 0, name: name_of(name), xdata: with_gfid() };
    let outer = whole.fop(mkdir(ROOT, "outer")).await.unwrap().stat.gfid;
    whole.fop(mkdir(outer, "inner")).await.unwrap();

    let part = Client::connect(local.address).await;
    let reply = part.setvolume(&params(&directory).with("subdir-mount", Value::str("/outer"))).await;
    assert_eq!(reply.op_ret, 0);
    assert_eq!(reply.dict.into_dict().get_str(mortar_types::keys::ROOT_GFID), Some(&*outer.to_string()));
    let root = part.fop(Stat { gfid: ROOT, xdata: None }).await.unwrap().stat;
    assert_eq!((root.gfid, root.ino), (ROOT, 1));
    let inner = part.lookup(ROOT, "inner").await.unwrap();
    assert_eq!(inner.postparent.gfid, ROOT);
    assert_eq!(part.lookup(ROOT, ".").await.unwrap().stat.gfid, ROOT);
    assert_eq!(part.lookup(inner.stat.gfid, "..").await.unwrap().stat.gfid, ROOT);
    for root in [ROOT, outer] {
        assert_eq!(part.lookup(root, "..").await, Err(Errno::ENODATA), "nothing lies above the root that it sees");
    }
    assert_eq!(part.lookup(ROOT, "outer").await, Err(Errno::ENOENT));
    let fd = part.fop(Opendir { gfid: ROOT, xdata: None }).await.unwrap().fd;
    let listing = part.fop(Readdirp { gfid: ROOT, fd, offset: 0, size: 65_536, xdata: None }).await.unwrap();
    for dot in listing.entries.iter().filter(|entry| entry.entry.name.starts_with(b".")) {
        assert_eq!(dot.entry.ino, 1);
        assert!(dot.stat.gfid == ROOT || dot.stat.is_empty());
    }
    part.fop(Rmdir { parent: ROOT, flags: 0, name: name_of("inner"), xdata: None }).await.unwrap();
    assert_eq!(whole.lookup(outer, "inner").await, Err(Errno::ENOENT));
}

#[tokio::test]
async fn flush_is_answered_for_open_files() {
    let Some(directory) = Directory::new("flush") else { return };
    let local = Local::start(&directory.volfile(&[]));
    let client = Client::mount(local.address, &directory).await;
    let file = client.create(ROOT, "a").await.unwrap();
    client.fop(Flush { gfid: file.stat.gfid, fd: file.fd, xdata: None }).await.unwrap();
}
