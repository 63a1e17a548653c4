//! Xattrs and the questions that travel as xattrs; data fops beyond plain reading and writing.

use mortar_types::fop::{
    CopyFileRange, Fallocate, Fsetattr, Getxattr, Ipc, Link, Rchecksum, Removexattr, Seek, SeekWhat, Setattr, Setxattr,
    Stat, Truncate, Write, Xattrop, XattropOp, Zerofill, setattr_valid,
};
use mortar_types::keys::{BLAKE3, WRITE_IS_APPEND};
use mortar_types::{Context, Dict, Errno, Fd, Gfid, Iatt, Pid, Value, key};
use sha2::{Digest, Sha256};

use crate::support::{Brick, bytes, options, xattrs_on_disk};

#[test]
fn xattrs_are_set_read_listed_and_removed() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.create(Gfid::ROOT, "f", b"").expect("it is new");
    brick.setxattr(gfid, "user.a", b"1").expect("it is set");
    brick.setxattr(gfid, "trusted.b", &[9; 2000]).expect("it is set");
    assert_eq!(brick.getxattr(gfid, "trusted.b"), Ok(vec![9; 2000]));
    assert_eq!(brick.getxattr(gfid, "user.none"), Err(Errno::ENODATA));
    let list = |ctx: &Context| {
        let reply = brick.call_as(ctx, Getxattr { gfid, name: None, xdata: None }).expect("it lists");
        reply.dict.expect("a dict").keys().map(str::to_owned).collect::<Vec<_>>()
    };
    let mut seen = list(&brick.ctx());
    seen.sort();
    assert_eq!(seen, ["trusted.b", "user.a"], "the brick's own are hidden");
    assert!(list(&Context::internal(Pid::SELF_HEAL_DAEMON)).contains(&"trusted.glusterfs.mdata".to_owned()));
    let set = |flags, value: &'static [u8]| {
        let dict = Some(Dict::new().with("user.a", Value::ptr(value)));
        brick.call(Setxattr { gfid, flags, dict, xdata: None }).map(|reply| reply.xdata.expect("attributes"))
    };
    assert_eq!(set(1, b"2").map(drop), Err(Errno::EEXIST));
    let xdata = set(2, b"3").expect("it is replaced");
    assert!(xdata.get("virt-gf-prestat").is_some_and(|value| value.as_iatt().is_some()));
    let remove = |name: &str, xdata| brick.call(Removexattr { gfid, name: bytes(name), xdata }).map(drop);
    assert_eq!(remove("user.a", None), Ok(()));
    assert_eq!(remove("user.a", None), Err(Errno::ENODATA));
    assert_eq!(remove("trusted.gfid", None), Err(Errno::EPERM));
    let bulk = Dict::new().with("trusted.b", Value::Int(0)).with("user.gone", Value::Int(0));
    assert_eq!(remove("", Some(bulk)), Ok(()));
    assert!(!xattrs_on_disk(&brick.root().join("f")).contains_key("trusted.b"));
}

#[test]
fn the_second_name_that_xfs_gives_an_acl_is_listed_only_for_heals_and_cannot_be_removed() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.create(Gfid::ROOT, "f", b"").expect("it is new");
    // The count of entries, and for each its tag, id and rights: the owner, a user, the group, the mask and others.
    let entries = [1_u32, 2, 4, 0x10, 0x20].map(|tag| [tag, 5, 6 << 16].map(u32::to_be_bytes).concat());
    brick.setxattr(gfid, "trusted.SGI_ACL_FILE", &[vec![0, 0, 0, 5], entries.concat()].concat()).expect("it is set");
    let removal = Removexattr { gfid, name: bytes("trusted.SGI_ACL_FILE"), xdata: None };
    assert_eq!(brick.call(removal).map(drop), Err(Errno::ENODATA));
    let listed = brick.call(Getxattr { gfid, name: None, xdata: None }).expect("it lists").dict;
    let xdata = Some(Dict::new().with("list-xattr", Value::Int(1)));
    let for_heals = brick.call(Stat { gfid, xdata }).expect("it is there").xdata;
    let has_it = |names: Option<Dict>| names.iter().flat_map(Dict::keys).any(|key| key.contains("SGI"));
    assert_eq!([listed, for_heals].map(has_it), [false, true]);
}

/// A client that shards files asks for the whole file's size this way, and fails the call without it.
#[test]
fn setattr_answers_the_xattrs_that_were_asked() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.create(Gfid::ROOT, "f", b"").expect("it is new");
    const SIZE: &str = "trusted.glusterfs.shard.file-size";
    brick.setxattr(gfid, SIZE, &[3; 32]).expect("it is set");
    let stat = Iatt { mode: 0o600, ..Iatt::default() };
    let xdata = || Some(Dict::new().with(SIZE, Value::Uint(0)));
    let answered = |xdata: Option<Dict>| xdata.and_then(|xdata| xdata.get_bytes(SIZE).map(|size| size.to_vec()));
    let valid = setattr_valid::MODE;
    let reply = brick.call(Setattr { gfid, stat, valid, xdata: xdata() }).expect("root may");
    assert_eq!(answered(reply.xdata), Some(vec![3; 32]));
    let reply = brick.call(Fsetattr { gfid, fd: Fd::ANONYMOUS, stat, valid, xdata: xdata() }).expect("root may");
    assert_eq!(answered(reply.xdata), Some(vec![3; 32]));
}

/// Clients copy all xattrs of one directory to another.
#[test]
fn the_bricks_own_xattrs_are_left_out_of_many() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.mkdir(Gfid::ROOT, "d").expect("it is new");
    let dict = Dict::new()
        .with("trusted.gfid", Value::ptr(&[7; 16][..]))
        .with("trusted.glusterfs.volume-id", Value::ptr(&[7; 16][..]))
        .with("user.a", Value::ptr(&b"1"[..]));
    brick.call(Setxattr { gfid, flags: 0, dict: Some(dict), xdata: None }).expect("the rest is set");
    let found = xattrs_on_disk(&brick.root().join("d"));
    assert_eq!((&found["user.a"][..], &found["trusted.gfid"][..]), (&b"1"[..], &gfid.0[..]));
    assert!(!found.contains_key("trusted.glusterfs.volume-id"));
}

/// Distribute asks for this to make a directory equal on all subvolumes: xattrs that were removed on the others must be
/// removed here too.
#[test]
fn a_directory_takes_the_xattrs_of_others_in_place_of_its_own() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.mkdir(Gfid::ROOT, "d").expect("it is new");
    brick.setxattr(gfid, "user.old", b"1").expect("it is set");
    brick.setxattr(gfid, "glusterfs.posix.acl", b"u::rwx,u:12:r,g::r,m::r,o::-").expect("ext4 has ACLs");
    brick.setxattr(gfid, "trusted.glusterfs.dht", &[1; 16]).expect("it is set");
    let dict = Some(Dict::new().with("user.new", Value::ptr(&b"2"[..])));
    let xdata = Some(Dict::new().with("sync_backend_xattrs", Value::Int(1)));
    brick.call(Setxattr { gfid, flags: 0, dict, xdata }).expect("it is set");
    let found = xattrs_on_disk(&brick.root().join("d"));
    assert!(!found.contains_key("user.old") && !found.contains_key("system.posix_acl_access"));
    assert!(found.contains_key("user.new") && found.contains_key("trusted.glusterfs.dht"));
}

#[test]
fn a_file_without_an_acl_has_the_one_of_its_mode() {
    let Some(brick) = Brick::new() else { return };
    let (file, dir) =
        (brick.create(Gfid::ROOT, "f", b"").expect("it is new"), brick.mkdir(Gfid::ROOT, "d").expect("it is new"));
    let get = |gfid, name| {
        let reply = brick.call(Getxattr { gfid, name: Some(bytes(name)), xdata: None })?;
        Ok(reply.dict.expect("it has the value").get_str(name).expect("it is text").to_owned())
    };
    assert_eq!(get(file, "glusterfs.posix.acl"), Ok("user::rw-\ngroup::r--\nother::r--\n".to_owned()));
    assert_eq!(get(dir, "glusterfs.posix.default_acl"), Ok(String::new()));
    assert_eq!(get(file, "glusterfs.posix.default_acl"), Err(Errno::EACCES));
}

#[test]
fn the_bricks_own_xattrs_cannot_be_set() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.create(Gfid::ROOT, "f", b"").expect("it is new");
    assert_eq!(brick.setxattr(gfid, "trusted.gfid", &[7; 16]), Err(Errno::EPERM));
    assert_eq!(brick.setxattr(Gfid::ROOT, "trusted.glusterfs.volume-id", &[7; 16]), Err(Errno::EPERM));
    assert_eq!(brick.setxattr(gfid, "trusted.gfid2path.0011223344556677", b"x"), Err(Errno::EOPNOTSUPP));
    assert_eq!(brick.setxattr(gfid, "distribute.fix.layout", b"yes"), Err(Errno::EOPNOTSUPP));
    let reply = brick.call(Getxattr { gfid, name: Some(bytes("trusted.gfid")), xdata: None }).expect("as 10.3 does");
    assert_eq!((reply.len, reply.dict.map(|dict| dict.len())), (16, Some(0)));
}

fn mark(brick: &Brick, gfid: Gfid) {
    let one = || Value::ptr(vec![0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0]);
    let marks = ["trusted.afr.dirty", "trusted.afr.a-longer-name-client-0", "trusted.afr.a-longer-name-client-1"];
    let dict = Some(marks.into_iter().fold(Dict::new(), |dict, key| dict.with(key, one())));
    brick.call(Xattrop { gfid, op: XattropOp::AddArray, dict, xdata: None }).expect("there is room");
}

#[test]
fn notes_of_names_give_way_to_marks() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.create(Gfid::ROOT, "f", b"").expect("it is new");
    for number in 0..150 {
        brick.link(gfid, Gfid::ROOT, &format!("also-called-{number}")).expect("no limit but the file system's");
    }
    mark(&brick, gfid);
}

#[test]
fn questions_have_answers() {
    let Some(brick) = Brick::new() else { return };
    let dir = brick.mkdir(Gfid::ROOT, "Dir").expect("it is new");
    let gfid = brick.create(dir, "File", b"").expect("it is new");
    brick.call(Link { gfid, new_parent: Gfid::ROOT, new_name: bytes("second"), xdata: None }).expect("it is new");
    let text = |gfid, key| brick.getxattr(gfid, key).map(|value| String::from_utf8(value).expect("text"));
    let root = brick.root().display();
    assert_eq!(text(dir, "trusted.glusterfs.pathinfo"), Ok(format!("<POSIX({root}):host:{root}/Dir>")));
    assert_eq!(text(gfid, "glusterfs.gfidtopath"), Ok("/Dir/File:/second".to_owned()));
    assert_eq!(text(gfid, "glusterfs.gfid.string"), Ok(gfid.to_string()));
    assert_eq!(text(Gfid::ROOT, "glusterfs.get_real_filename:dIR"), Ok("Dir".to_owned()));
    assert_eq!(text(Gfid::ROOT, "glusterfs.get_real_filename:none"), Err(Errno::ENODATA));
    assert_eq!(text(dir, "trusted.glusterfs.node-uuid"), Err(Errno::ENODATA), "not told to answer");
    assert_eq!(brick.call(Ipc { op: 0, xdata: None }).map(drop), Err(Errno::EOPNOTSUPP));
}

#[test]
fn a_write_says_whether_it_appended() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.create(Gfid::ROOT, "f", b"abc").expect("it is new");
    let write = |offset| {
        let xdata = Some(Dict::new().with(WRITE_IS_APPEND, Value::Uint(0)));
        let data = bytes("de");
        let reply = brick
            .call(Write { gfid, fd: Fd::ANONYMOUS, offset, flags: 0, data, then_sync: None, xdata })
            .expect("it writes");
        (reply.written, reply.pre.size, reply.post.size, reply.xdata.and_then(|xdata| xdata.get_u64(WRITE_IS_APPEND)))
    };
    assert_eq!(write(3), (2, 3, 5, Some(1)));
    assert_eq!(write(0), (2, 5, 5, Some(0)));
    assert_eq!(brick.read_all(gfid), Ok(b"decde".to_vec()));
}

#[test]
fn big_and_synced_writes_arrive_too() {
    let Some(brick) = Brick::new() else { return };
    let (gfid, reply) = brick.create_open(Gfid::ROOT, "f").expect("it is new");
    let data: Vec<u8> = (0..1_000_000_u32).map(|number| (number % 251) as u8).collect();
    brick.write(gfid, reply.fd, 0, &data).expect("it writes");
    brick.fsync(gfid, reply.fd).expect("it syncs");
    assert_eq!(brick.read_all(gfid), Ok(data));
}

#[test]
fn ranges_are_allocated_zeroed_sought_and_copied() {
    let Some(brick) = Brick::new() else { return };
    let (gfid, reply) = brick.create_open(Gfid::ROOT, "f").expect("it is new");
    let fd = reply.fd;
    brick.write(gfid, fd, 0, &[7; 8192]).expect("it writes");
    brick.call(Zerofill { gfid, fd, offset: 4096, size: 8192, xdata: None }).expect("it zeroes");
    assert_eq!(brick.stat(gfid).map(|stat| stat.size), Ok(12_288));
    assert_eq!(brick.read(gfid, fd, 4094, 4), Ok(vec![7, 7, 0, 0]));
    brick.call(Fallocate { gfid, fd, flags: 1, offset: 0, size: 65_536, xdata: None }).expect("it allocates");
    let stat = brick.stat(gfid).expect("it is there");
    // ZFS allocates later, and has fewer.
    let allocated = std::os::unix::fs::MetadataExt::blocks(&brick.root().join("f").metadata().expect("it is there"));
    assert_eq!(stat.size, 12_288);
    assert!(stat.blocks == 24 || stat.blocks.max(allocated) < 24, "blocks beyond the size are not shown");
    brick.call(Truncate { gfid, offset: 100_000, xdata: None }).expect("it grows");
    let seek = |what, offset| brick.call(Seek { gfid, fd, offset, what, xdata: None }).map(|reply| reply.offset);
    assert_eq!(seek(SeekWhat::Data, 0), Ok(0));
    assert!(seek(SeekWhat::Hole, 0).is_ok_and(|hole| hole >= 4096));
    assert_eq!(seek(SeekWhat::Data, 200_000), Err(Errno::ENXIO));
    let copy = brick.create(Gfid::ROOT, "copy", b"").expect("it is new");
    let request = CopyFileRange {
        gfid_in: gfid,
        gfid_out: copy,
        fd_in: fd,
        fd_out: Fd::ANONYMOUS,
        offset_in: 4090,
        offset_out: 1,
        size: 8,
        flags: 0,
        xdata: None,
    };
    assert_eq!(brick.call(request).map(|reply| (reply.copied, reply.post.size)), Ok((8, 9)));
    assert_eq!(brick.read_all(copy), Ok(vec![0, 7, 7, 7, 7, 7, 7, 0, 0]));
}

#[test]
fn checksums_are_those_that_heal_compares() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.create(Gfid::ROOT, "f", b"0123456789").expect("it is new");
    let reply = brick.call(Rchecksum { gfid, fd: Fd::ANONYMOUS, offset: 2, len: 100, flags: 0, xdata: None });
    let reply = reply.expect("it reads");
    assert_eq!(reply.strong, Sha256::digest(b"23456789").to_vec());
    assert_eq!(reply.flags, 1);

    let xdata = Some(Dict::new().with(BLAKE3, Value::Int(1)));
    let reply = brick.call(Rchecksum { gfid, fd: Fd::ANONYMOUS, offset: 2, len: 100, flags: 0, xdata: xdata.clone() });
    let reply = reply.expect("it reads");
    assert_eq!((&reply.strong[..], reply.xdata), (&blake3::hash(b"23456789").as_bytes()[..], xdata));
}

#[test]
fn only_heal_uses_the_reserve() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.create(Gfid::ROOT, "f", b"12345").expect("it is new");
    let Brick { scratch, store, .. } = brick;
    drop(store);
    let brick = Brick::over(scratch, |root| mortar_brick::store::StoreOptions {
        reserve: mortar_brick::store::Reserve::Bytes(u64::MAX),
        ..options(root)
    });
    let write = |ctx: &Context, offset| {
        let data = bytes("x");
        let outcome = brick.call_as(ctx, Write::new(gfid, Fd::ANONYMOUS, offset, data));
        outcome.map(|reply| reply.written).map_err(|failure| failure.errno)
    };
    assert_eq!(write(&brick.ctx(), 5), Err(Errno::ENOSPC));
    assert_eq!(write(&brick.ctx(), 4), Ok(1), "overwriting does not grow");
    assert_eq!(write(&Context::internal(Pid::SELF_HEAL_DAEMON), 5), Ok(1));
    assert_eq!(brick.mkdir(Gfid::ROOT, "d"), Err(Errno::ENOSPC));
    assert_eq!(brick.unlink(Gfid::ROOT, "f"), Ok(()), "making room is allowed");
}

#[test]
fn names_that_are_not_text_are_names_like_others() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.create(Gfid::ROOT, "f", b"").expect("it is new");
    let latin_1 = b"user.gr\xf6\xdfe";
    let key = key::of_bytes(latin_1).into_owned();
    brick.setxattr(gfid, &key, b"12").expect("it is set");
    let mut value = [0; 8];
    let on_disk =
        rustix::fs::lgetxattr(brick.root().join("f"), &latin_1[..], &mut value[..]).expect("under its own name");
    assert_eq!(&value[..on_disk], b"12");
    let name = || Some(bytes::Bytes::from_static(latin_1));
    let reply = brick.call(Getxattr { gfid, name: name(), xdata: None }).expect("it is there");
    assert_eq!(reply.dict.expect("a dict").get_bytes(&key).map(|value| &value[..]), Some(&b"12"[..]));
    let listed = brick.call(Getxattr { gfid, name: None, xdata: None }).expect("it lists").dict.expect("a dict");
    assert!(listed.contains(&key));
    brick.call(Removexattr { gfid, name: bytes::Bytes::from_static(latin_1), xdata: None }).expect("it goes");
    assert!(brick.call(Getxattr { gfid, name: name(), xdata: None }).is_err());
}

#[test]
fn a_clients_selinux_label_is_kept_where_glusterfs_keeps_it() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.create(Gfid::ROOT, "f", b"").expect("it is new");
    let label = b"system_u:object_r:httpd_sys_content_t:s0\0";
    brick.setxattr(gfid, "security.selinux", label).expect("it is set");
    assert_eq!(brick.getxattr(gfid, "security.selinux").as_deref(), Ok(&label[..]));
    let on_disk = xattrs_on_disk(&brick.root().join("f"));
    assert_eq!(on_disk.get("trusted.glusterfs.selinux").map(|label| &label[..]), Some(&label[..]));
    let name = bytes("security.selinux");
    brick.call(Removexattr { gfid, name, xdata: None }).expect("it goes");
    assert_eq!(brick.getxattr(gfid, "security.selinux"), Err(Errno::ENODATA));
}

/// On ext4 all xattrs of an inode share 4 KiB; where there is more room the marks have it, too.
#[test]
fn however_many_xattrs_a_file_has_there_is_room_for_marks() {
    let Some(brick) = Brick::new() else { return };
    let gfid = brick.create(Gfid::ROOT, "f", b"").expect("it is new");
    for number in 0..200 {
        match brick.setxattr(gfid, &format!("user.number-{number}"), b"a small value") {
            Ok(()) => {}
            Err(errno) => {
                assert_eq!(errno, Errno::ENOSPC);
                break;
            }
        }
    }
    brick.setxattr(gfid, "user.number-0", b"another value").expect("that takes no more room");
    for key in ["trusted.afr.dirty", "trusted.afr.a-volume-client-1", "trusted.afr.a-volume-client-2"] {
        let dict = Some(Dict::new().with(key, Value::ptr(vec![0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0])));
        brick.call(Xattrop { gfid, op: XattropOp::AddArray, dict, xdata: None }).expect("takes the mark");
    }
}
