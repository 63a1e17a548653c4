//! A secured volume: who is let in, and that no request gets past a client's rights.

use std::net::SocketAddr;

use bytes::Bytes;
use mortar_api::access::{Credential, PublicKey};
use mortar_brick::options::BrickOptions;
use mortar_logic::guard::{Guard, KEY_FILE, NOT_LET_IN};
use mortar_rpc::tls::{ClientTls, Encryption, HostKey};
use mortar_types::fop::{
    Getxattr, Ipc, Link, Lookup, Mkdir, Mknod, Open, Read, Release, Rename, Setattr, Stat, Unlink, Write, Xattrop,
    XattropOp, setattr_valid,
};
use mortar_types::open_flags::{O_EXEC, O_RDWR};
use mortar_types::{Dict, Errno, Fd, FopKind, Gfid, Iatt, Request, Value, keys};
use mortar_wire::fop::{Sequence, decode_request};
use mortar_wire::volfile::Volfile;

use crate::brick::{Directory, Local};
use crate::client::{Client, lookup, name_of, params, with_gfid};

const SERVER: &str = "protocol/server";

/// A brick with the folders `/in` and `/out`, a file in each, a member, and one client.
struct Site {
    directory: Directory,
    brick: Local,
    member: Client,
    member_key: HostKey,
    client_key: HostKey,
    /// The directory and its file.
    inside: [Gfid; 2],
    outside: [Gfid; 2],
}

impl Site {
    async fn with_rights(rights: &str) -> Option<Self> {
        let directory = Directory::new("guard")?;
        let member_key = HostKey::load_or_create(&key_file(&directory)).unwrap();
        let client_key = HostKey::generate();
        let brick = Local::start(&volfile(&directory, member_key.public(), Some((client_key.public(), rights))));
        let member = connect(brick.address, &member_key).await;
        assert_eq!(member.setvolume(&params(&directory)).await.op_ret, 0);
        let mut made = Vec::new();
        for name in ["in", "out"] {
            let mkdir = Mkdir { parent: Gfid::ROOT, mode: 0o777, umask: 0, name: name_of(name), xdata: with_gfid() };
            let dir = member.fop(mkdir).await.unwrap().stat.gfid;
            let file = member.create(dir, "f").await.unwrap().stat.gfid;
            member.fop(write(file)).await.unwrap();
            made.push([dir, file]);
        }
        Some(Self { directory, brick, member, member_key, client_key, inside: made[0], outside: made[1] })
    }

    /// The client, or the brick's reason to refuse it.
    async fn mount(&self, key: Option<&HostKey>, folder: &str) -> Result<Client, String> {
        let client = match key {
            Some(key) => connect(self.brick.address, key).await,
            None => Client::connect(self.brick.address).await,
        };
        let reply = client.setvolume(&params(&self.directory).with("subdir-mount", Value::str(folder))).await;
        let text = reply.dict.into_dict().get_str("ERROR").unwrap_or_default().to_owned();
        if reply.op_ret == 0 { Ok(client) } else { Err(text) }
    }

    async fn client(&self, folder: &str) -> Client {
        self.mount(Some(&self.client_key), folder).await.unwrap()
    }

    async fn set_rights(&self, rights: Option<&str>) {
        let volfile = volfile(&self.directory, self.member_key.public(), Some(self.client_key.public()).zip(rights));
        self.brick.brick.reconfigure(BrickOptions::from_volfile(&volfile, None).unwrap().server).await;
    }

    async fn chmod(&self, gfid: Gfid, mode: u32) {
        let stat = Iatt { mode, ..Iatt::default() };
        self.member.fop(Setattr { gfid, stat, valid: setattr_valid::MODE, xdata: None }).await.unwrap();
    }
}

fn key_file(directory: &Directory) -> std::path::PathBuf {
    directory.path().join(".glusterfs/host.key")
}

fn volfile(directory: &Directory, member: PublicKey, client: Option<(PublicKey, &str)>) -> Volfile {
    let grants = client.map(|(key, rights)| (Credential::Key(key), rights.parse().unwrap())).into_iter().collect();
    let mut options = Guard { member_keys: [member].into(), grants, ..Guard::default() }.options();
    options.push((KEY_FILE.to_owned(), key_file(directory).display().to_string()));
    options.push(("dynamic-auth".to_owned(), "off".to_owned()));
    directory.volfile(&options.iter().map(|(key, value)| (SERVER, &key[..], &value[..])).collect::<Vec<_>>())
}

async fn connect(address: SocketAddr, key: &HostKey) -> Client {
    Client::connect_with(
        address,
        Some(&Encryption::Keys(ClientTls { key: key.clone(), servers: None, unless_local: false })),
    )
    .await
}

fn write(gfid: Gfid) -> Write {
    Write::new(gfid, Fd::ANONYMOUS, 0, Bytes::from_static(b"secret"))
}

fn read(gfid: Gfid) -> Read {
    Read { gfid, fd: Fd::ANONYMOUS, offset: 0, size: 9, flags: 0, xdata: None }
}

fn stat(gfid: Gfid) -> Stat {
    Stat { gfid, xdata: None }
}

/// A request of this kind with zeros in all fields, anonymous fds, and `gfid(N)` as its Nth inode.
fn request_of(kind: FopKind, gfid: impl Fn(usize) -> Gfid) -> (Request, usize) {
    let bodies = (0..400).step_by(4).map(|length| Bytes::from(vec![0; length]));
    let mut request = bodies.filter_map(|body| decode_request(kind, body).ok()).next().expect("zeros are a request");
    request.fds_mut().into_iter().flatten().for_each(|(fd, _)| *fd = Fd::ANONYMOUS);
    let mut count = 0;
    request.for_each_gfid(|field| (*field, count) = (gfid(count), count + 1));
    (request, count)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_is_not_let_in_gets_no_request_served() {
    let Some(site) = Site::with_rights("rw /").await else { return };
    for key in [None, Some(HostKey::generate())] {
        assert_eq!(site.mount(key.as_ref(), "/").await.err().as_deref(), Some(NOT_LET_IN));
    }
    let stranger = connect(site.brick.address, &HostKey::generate()).await;
    assert_eq!(stranger.setvolume(&params(&site.directory)).await.op_ret, -1);
    // A brick gives no answer at all to a release.
    for kind in FopKind::ALL.iter().filter(|kind| !matches!(kind, FopKind::Release | FopKind::Releasedir)) {
        assert!(stranger.try_request(request_of(*kind, |_| Gfid::ROOT).0).await.is_err(), "{kind:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_that_is_asked_for_by_its_gfid_is_judged_by_its_real_path() {
    let Some(site) = Site::with_rights("rw /in").await else { return };
    let asked = params(&site.directory)
        .with("subdir-mount", Value::str("/in"))
        .with(keys::ROOT_GFID, Value::str(site.outside[0].to_string()));
    let member = connect(site.brick.address, &site.member_key).await;
    assert_eq!(member.setvolume(&asked).await.op_ret, 0);
    assert_eq!(member.lookup(Gfid::ROOT, "f").await.unwrap().stat.gfid, site.outside[1]);
    let refusal = connect(site.brick.address, &site.client_key).await.setvolume(&asked).await;
    assert_eq!((refusal.op_ret, refusal.op_errno), (-1, Errno::EACCES.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_reaches_an_inode_outside_the_folder() {
    let Some(site) = Site::with_rights("rw /in").await else { return };
    for folder in ["/", "/out", "/in/../out", "/inner"] {
        let refusal = site.mount(Some(&site.client_key), folder).await.err();
        assert_eq!(refusal.as_deref(), Some("This host may mount only the folder /in"), "{folder}");
    }
    let client = site.client("/in").await;
    let is_hidden = |outcome: Result<_, Errno>| matches!(outcome, Err(Errno::ESTALE | Errno::ENOENT));
    let mut tried = 0;
    for kind in FopKind::ALL {
        let fields = request_of(*kind, |_| Gfid::ROOT).1;
        assert!(fields > 0 || *kind == FopKind::Ipc, "{kind:?} names no inode");
        // A lookup by name is tried below.
        let fields = if *kind == FopKind::Lookup { 1 } else { fields };
        for (field, at) in (0..fields).flat_map(|field| [(field, 0), (field, 1)]) {
            let request =
                || request_of(*kind, |number| if number == field { site.outside[at] } else { site.inside[at] }).0;
            assert!(is_hidden(client.try_request(request()).await.unwrap()), "{kind:?}, inode {field}");
            tried += usize::from(!is_hidden(site.member.try_request(request()).await.unwrap()));
        }
    }
    assert!(tried > 100, "a member gets another answer to only {tried} of these requests");

    assert_eq!(client.lookup(site.outside[0], "f").await.err(), Some(Errno::ESTALE));
    assert_eq!(client.lookup(Gfid::ROOT, "..").await.err(), Some(Errno::ENODATA));
    let carried = Sequence { before: vec![write(site.outside[1]).into()], after: Vec::new() };
    let carrier = Stat { gfid: Gfid::ROOT, xdata: Some(Dict::new().with(keys::SEQUENCE, carried.encode())) };
    assert_eq!(client.fop(carrier).await.err(), Some(Errno::ENOENT));
    let claim = Dict::new().with(keys::CLAIM, Value::ptr(site.outside[1].0.to_vec()));
    assert_eq!(client.fop(Ipc { op: keys::IPC_CLAIM, xdata: Some(claim) }).await.err(), Some(Errno::ESTALE));
    for (count, refusal) in [(4096, None), (4097, Some(Errno::EINVAL))] {
        let claim = Dict::new().with(keys::CLAIM, Value::ptr(site.inside[1].0.repeat(count)));
        assert_eq!(client.fop(Ipc { op: keys::IPC_CLAIM, xdata: Some(claim) }).await.err(), refusal, "{count}");
    }
    // A healer's MKNOD links the inode that has the requested gfid.
    let as_healer =
        Dict::new().with(keys::GFID_REQ, Value::Gfid(site.outside[1])).with(keys::INTERNAL_FOP, Value::str("yes"));
    let mknod =
        Mknod { parent: Gfid::ROOT, dev: 0, mode: 0o100_644, umask: 0, name: name_of("x"), xdata: Some(as_healer) };
    assert_eq!(client.fop(mknod).await.err(), Some(Errno::EPERM));
    let index = Getxattr { gfid: Gfid::ROOT, name: Some(name_of(keys::XATTROP_INDEX_GFID)), xdata: None };
    let index = client.fop(index).await.unwrap().dict.unwrap().get_gfid(keys::XATTROP_INDEX_GFID).unwrap();
    assert_eq!(client.fop(Lookup { gfid: index, ..lookup(Gfid::NULL, "") }).await.err(), Some(Errno::ENOENT));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inode_is_inside_while_one_of_its_names_is() {
    let Some(site) = Site::with_rights("rw /in").await else { return };
    let (client, [dir_in, file], dir_out) = (site.client("/in").await, site.inside, site.outside[0]);
    let rename = |old_parent, old, new_parent, new| Rename {
        old_parent,
        new_parent,
        old_name: name_of(old),
        new_name: name_of(new),
        xdata: None,
    };
    assert_eq!(client.lookup(Gfid::ROOT, "f").await.unwrap().stat.gfid, file);
    let fd = client.fop(Open { gfid: file, flags: O_RDWR, xdata: None }).await.unwrap().fd;
    site.member.fop(rename(dir_in, "f", dir_out, "g")).await.unwrap();
    assert_eq!(client.fop(read(file)).await.err(), Some(Errno::ENOENT));
    assert!(client.fop(Read { fd, ..read(file) }).await.is_ok(), "an open file stays usable");
    site.member.fop(Link { gfid: file, new_parent: dir_in, new_name: name_of("l"), xdata: None }).await.unwrap();
    assert!(client.fop(read(file)).await.is_ok());

    site.member.fop(rename(Gfid::ROOT, "out", dir_in, "moved")).await.unwrap();
    assert!(client.fop(stat(site.outside[1])).await.is_ok());
    let removed = client.create(Gfid::ROOT, "removed").await.unwrap();
    client.fop(Unlink { parent: Gfid::ROOT, name: name_of("removed"), flags: 0, xdata: None }).await.unwrap();
    assert!(client.fop(write(removed.stat.gfid)).await.is_ok(), "a removed file is where its last name was");
    client.fop(Release { gfid: removed.stat.gfid, fd: removed.fd, xdata: None }).await.unwrap();
    site.member.fop(rename(dir_in, "moved", Gfid::ROOT, "out")).await.unwrap();
    assert_eq!(client.fop(stat(site.outside[1])).await.err(), Some(Errno::ESTALE));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_changes_nothing() {
    let Some(site) = Site::with_rights("ro /").await else { return };
    let (client, file) = (site.client("/").await, site.inside[1]);
    let marks = || Some(Dict::new().with(keys::XATTR_AFR_DIRTY, Value::ptr(vec![1; 12])));
    for kind in FopKind::ALL.iter().filter(|kind| kind.is_change()) {
        let mut request = request_of(*kind, |_| file).0;
        match &mut request {
            Request::Xattrop(request) => request.dict = marks(),
            Request::Fxattrop(request) => request.dict = marks(),
            _ => {}
        }
        assert_eq!(client.try_request(request).await.unwrap().err(), Some(Errno::EROFS), "{kind:?}");
    }
    assert_eq!(client.fop(Open { gfid: file, flags: O_RDWR, xdata: None }).await.err(), Some(Errno::EROFS));
    let clear = Getxattr { gfid: file, name: Some(name_of("glusterfs.clrlk.tinode.kall")), xdata: None };
    assert_eq!(client.fop(clear).await.err(), Some(Errno::EPERM));
    assert_eq!(client.fop(read(file)).await.unwrap().data, "secret");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_squashed_client_gets_no_contents_by_skipping_the_open() {
    let Some(site) = Site::with_rights("rw squash=root /").await else { return };
    let (client, [dir, private], readable) = (site.client("/").await, site.inside, site.outside[1]);
    site.chmod(private, 0o600).await;
    site.chmod(readable, 0o755).await;
    assert_eq!(client.fop(read(private)).await.err(), Some(Errno::EACCES));
    let with_contents = Lookup { xdata: Some(Dict::new().with(keys::CONTENT, Value::Uint(99))), ..lookup(dir, "f") };
    assert!(!client.fop(with_contents).await.unwrap().xdata.unwrap_or_default().contains(keys::CONTENT));
    let acl = Some(Dict::new().with(keys::XATTR_ACL_ACCESS, Value::ptr(vec![2, 0, 0, 0])));
    let xattrop = Xattrop { gfid: private, op: XattropOp::GetAndSet, dict: acl, xdata: None };
    assert_eq!(client.fop(xattrop).await.err(), Some(Errno::EPERM));

    let fd = client.fop(Open { gfid: readable, flags: 0, xdata: None }).await.unwrap().fd;
    assert!(client.fop(read(readable)).await.is_ok());
    assert_eq!(client.fop(write(readable)).await.err(), Some(Errno::EACCES));
    assert!(client.fop(Write { fd, ..write(readable) }).await.is_err());
    assert_eq!(
        client.fop(Open { gfid: readable, flags: O_RDWR | O_EXEC, xdata: None }).await.err(),
        Some(Errno::EACCES)
    );

    let own = client.create(dir, "own").await.unwrap().stat;
    site.chmod(own.gfid, 0o444).await;
    assert_eq!((own.uid, client.fop(write(own.gfid)).await.is_ok()), (65_534, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_ends_when_its_rights_change_and_only_then() {
    let Some(site) = Site::with_rights("rw /").await else { return };
    let is_served = async |client: &Client| client.try_fop(stat(Gfid::ROOT)).await.is_ok();
    for (rights, stays) in [(Some("rw /"), true), (Some("ro /"), false), (None, false)] {
        let client = site.client("/").await;
        site.set_rights(rights).await;
        assert_eq!((is_served(&client).await, is_served(&site.member).await), (stays, true), "{rights:?}");
    }
    assert!(site.mount(Some(&site.client_key), "/").await.is_err());
}

/// A mount on a member has the password or not, as its volfile is from the member's own daemon or from another.
#[tokio::test]
async fn a_members_key_replaces_a_trusted_connection_and_a_clients_does_not() {
    let Some(site) = Site::with_rights("rw /").await else { return };
    let client = Some((site.client_key.public(), "rw /"));
    let mut volfile = volfile(&site.directory, site.member_key.public(), client);
    let login =
        [(format!("auth.login.{}.allow", site.directory.name()), "u"), ("auth.login.u.password".to_owned(), "p")];
    volfile.volumes.last_mut().unwrap().options.extend(login.map(|(key, value)| (key, value.to_owned())));
    site.brick.brick.reconfigure(BrickOptions::from_volfile(&volfile, None).unwrap().server).await;
    let named =
        |number: u32| params(&site.directory).with("process-uuid", Value::str(format!("CTX_ID:a-RECON_NO:-{number}")));
    let login = named(0).with("username", Value::str("u")).with("password", Value::str("p"));
    let trusted = Client::mount_with(site.brick.address, &login).await;
    for (number, key, stays) in [(1, &site.client_key, true), (2, &site.member_key, false)] {
        assert_eq!(connect(site.brick.address, key).await.setvolume(&named(number)).await.op_ret, 0);
        assert_eq!(trusted.try_fop(stat(Gfid::ROOT)).await.is_ok(), stays);
    }
}
