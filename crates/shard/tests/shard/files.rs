//! One client: what requests cost, what they show, and what they hide.

use mortar_shard::format;
use mortar_types::fop::*;
use mortar_types::open_flags::{O_APPEND, O_RDWR, O_SYNC, O_TRUNC};
use mortar_types::{Context, Dict, Errno, FirstContents, FopKind, Gfid, Iatt, Timespec, Value, keys};

use crate::volume::{Client, Loss, PIECE, Volume, bytes, creation};

const ROOT: Gfid = Gfid::ROOT;
const ONE_ENTRY_BYTES: u32 = 300;

/// The inodes that were synced, each with whether only its data was.
fn synced(client: &Client) -> Vec<(Gfid, bool)> {
    let of_fsync = |request| match request {
        Request::Fsync(fsync) => Some((fsync.gfid, fsync.datasync != 0)),
        _ => None,
    };
    client.take_log().into_iter().filter_map(of_fsync).collect()
}

/// Lets the sweep that follows a client's first lookup end, so that the log has only the test's requests.
async fn settle(client: &Client) {
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    client.take_log();
}

#[tokio::test]
async fn a_piece_that_exists_is_read_and_overwritten_with_one_request() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file = client.create("f").await;
    client.write(file, 0, &[1; 3 * PIECE as usize]).await.unwrap();
    settle(&client).await;
    for offset in [5, PIECE, 3 * PIECE - 2] {
        client.write(file, offset, b"ab").await.unwrap();
        assert_eq!(client.read(file, offset, 2).await.unwrap(), "ab");
        assert_eq!(client.take_kinds(), [FopKind::Write, FopKind::Read]);
    }
}

#[tokio::test]
async fn an_fsync_covers_the_pieces_that_were_written_also_through_another_fd_or_graph() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let gfid = client.put("f", 4).await;
    let client = client.with_block_size(2 * PIECE);
    let file = client.open(gfid, O_RDWR).await;
    client.fsync(file).await.unwrap();
    assert_eq!(synced(&client).iter().map(|(_, is_data)| *is_data).collect::<Vec<_>>(), [false; 4]);
    client.write(file, 2 * PIECE, b"x").await.unwrap();
    let written = client.take_log().iter().rev().find(|request| request.kind() == FopKind::Write).unwrap().gfid();
    client.fsync(file).await.unwrap();
    assert_eq!(synced(&client), [(written.unwrap(), true)]);
    client.fsync(file).await.unwrap();
    assert_eq!(synced(&client), [(gfid, true)]);
}

#[tokio::test]
async fn each_fd_syncs_the_base_once_after_a_change_of_it() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let gfid = client.put("f", 2).await;
    let (one, other) = (client.open(gfid, O_RDWR).await, client.open(gfid, O_RDWR).await);
    let syncs_base = async |file| {
        client.write(file, PIECE, b"x").await.unwrap();
        client.take_log();
        client.fsync(file).await.unwrap();
        synced(&client).iter().any(|(synced, _)| *synced == gfid)
    };
    assert_eq!([syncs_base(one).await, syncs_base(one).await], [true, false]);
    client.write(other, 0, b"x").await.unwrap();
    assert_eq!([syncs_base(one).await, syncs_base(other).await, syncs_base(other).await], [true, true, false]);
}

#[tokio::test]
async fn a_failed_fsync_is_made_up_for_and_a_lost_piece_is_reported() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file = client.open(client.put("f", 3).await, O_RDWR).await;
    client.cut_after(0);
    assert_eq!(client.fsync(file).await.unwrap_err().errno, Errno::ENOTCONN);
    client.cut_after(i64::MAX);
    let name = format::piece_name(file.0, 1);
    client
        .below
        .fop(&Context::default(), Unlink { parent: format::PIECES, name, flags: 0, xdata: None })
        .await
        .unwrap();
    assert_eq!(client.fsync(file).await.unwrap_err().errno, Errno::EIO);
    client.fsync(file).await.unwrap();
}

#[tokio::test]
async fn a_truncation_does_not_fail_for_a_loss_among_other_files_pieces() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file = client.open(client.put("f", 3).await, O_RDWR).await;
    let loss = Loss::Reported(FopKind::Fsyncdir);
    assert_eq!(client.despite(&[loss], client.truncate(file, 2 * PIECE)).await.unwrap().post.size, 2 * PIECE);
    // Each sync reaches two bricks.
    assert_eq!(client.despite(&[loss; 3], client.truncate(file, 1)).await.unwrap_err().errno, Errno::EIO);
}

#[tokio::test]
async fn a_synchronous_write_syncs_its_piece_and_a_new_size() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file = client.open(client.put("f", 2).await, O_RDWR | O_SYNC).await;
    settle(&client).await;
    client.write(file, 2 * PIECE, b"ab").await.unwrap();
    assert_eq!(synced(&client), [(file.0, false)]);
    client.write(file, 2 * PIECE, b"c").await.unwrap();
    assert!(matches!(&client.take_log()[..], [Request::Write(write)] if write.flags == O_SYNC));
}

#[tokio::test]
async fn a_file_keeps_the_form_that_it_was_made_with() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let plain = client.below.fop(&Context::default(), creation("plain", O_RDWR)).await.unwrap().stat.gfid;
    let early = client.put("early", 1).await;
    let client = client.with_block_size(3 * PIECE);
    let late = client.put("late", 1).await;
    for gfid in [plain, early, late] {
        client.write(client.open(gfid, O_RDWR).await, 4 * PIECE, b"x").await.unwrap();
        assert_eq!(client.stat(gfid).await.size, 4 * PIECE + 1);
    }
    assert_eq!([plain, early, late].map(|gfid| volume.pieces(gfid)), [vec![], vec![(4, 1)], vec![(1, PIECE + 1)]]);
}

#[tokio::test]
async fn a_create_that_finds_the_file_appends_to_all_of_it() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    client.below.fop(&Context::default(), creation("plain", O_RDWR)).await.unwrap();
    client.put("sharded", 1).await;
    for name in ["plain", "sharded"] {
        client.truncate(client.create(name).await, 2 * PIECE).await.unwrap();
        let found = client.fop(creation(name, O_RDWR | O_APPEND)).await.unwrap();
        assert_eq!(found.stat.size, 2 * PIECE);
        assert_eq!(client.write((found.stat.gfid, found.fd), 0, b"x").await.unwrap().post.size, 2 * PIECE + 1);
    }
}

#[tokio::test]
async fn contents_that_a_create_could_not_carry_do_not_count() {
    let Some(volume) = Volume::new() else { return };
    let (client, mut create) = (volume.client(), creation("f", O_RDWR));
    create.along.contents = Some(FirstContents { data: "hello".into(), ..FirstContents::default() });
    let gfid = client.fop(create).await.unwrap().stat.gfid;
    assert_eq!(client.stat(gfid).await.size, 0);
}

#[tokio::test]
async fn every_reply_has_the_size_of_the_whole_file() {
    let Some(volume) = Volume::new() else { return };
    let gfid = volume.client().put("f", 3).await;
    let (stat, valid) = (Iatt { mode: 0o600, ..Iatt::default() }, setattr_valid::MODE);
    let link = Link { gfid, new_parent: ROOT, new_name: bytes("g"), xdata: None };
    let rename = Rename { old_parent: ROOT, new_parent: ROOT, old_name: bytes("g"), new_name: bytes("h"), xdata: None };
    let stats = [
        volume.client().lookup("f").await.unwrap().stat,
        volume.client().fop(Setattr { gfid, stat, valid, xdata: None }).await.unwrap().post,
        volume.client().fop(link).await.unwrap().stat,
        volume.client().fop(rename).await.unwrap().stat,
    ];
    assert_eq!(stats.map(|stat| (stat.size, stat.blocks)), [(3 * PIECE, 3 * PIECE / 512); 4]);
}

#[tokio::test]
async fn a_lookup_carries_contents_only_if_the_base_has_all_of_them() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file = client.open(client.put("f", 1).await, O_RDWR).await;
    let has_contents = async || {
        let xdata = Some(Dict::new().with(keys::CONTENT, Value::Uint(1 << 20)));
        let reply = client.fop(Lookup { gfid: Gfid::NULL, parent: ROOT, flags: 0, name: bytes("f"), xdata }).await;
        reply.unwrap().xdata.unwrap().contains(keys::CONTENT)
    };
    assert!(has_contents().await);
    client.write(file, PIECE, b"x").await.unwrap();
    assert!(!has_contents().await);
}

#[tokio::test]
async fn the_directory_and_the_xattrs_are_hidden() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let gfid = client.put("f", 2).await;
    // One entry fits into the smaller reply, so one reply of the bricks has nothing but `.shard`.
    for size in [ONE_ENTRY_BYTES, 4096] {
        let fd = client.fop(Opendir { gfid: ROOT, xdata: None }).await.unwrap().fd;
        let mut listed: Vec<DirentPlus> = Vec::new();
        loop {
            let offset = listed.last().map_or(0, |last| last.entry.offset);
            let page = client.fop(Readdirp { gfid: ROOT, fd, offset, size, xdata: None }).await.unwrap().entries;
            assert!(size != ONE_ENTRY_BYTES || page.len() <= 1);
            if page.is_empty() {
                break;
            }
            listed.extend(page);
        }
        listed.retain(|entry| !matches!(&entry.entry.name[..], b"." | b".."));
        let listed: Vec<_> = listed.into_iter().map(|entry| (entry.entry.name, entry.stat.size)).collect();
        assert_eq!(listed, [(bytes("f"), 2 * PIECE)]);
    }
    let (key, name) = (keys::XATTR_SHARD_FILE_SIZE, bytes(keys::XATTR_SHARD_FILE_SIZE));
    let all = client.fop(Getxattr { gfid, name: None, xdata: None }).await.unwrap().dict.unwrap_or_default();
    assert!(!all.keys().any(|key| key.contains("shard")), "{all:?}");
    let dict = Some(Dict::new().with(key, Value::ptr("x")));
    let errnos = [
        client.lookup(".shard").await.unwrap_err(),
        client.fop(creation(".shard", O_RDWR)).await.unwrap_err(),
        client.fop(Setxattr { gfid, flags: 0, dict, xdata: None }).await.unwrap_err(),
        client.fop(Removexattr { gfid, name: name.clone(), xdata: None }).await.unwrap_err(),
        client.fop(Getxattr { gfid, name: Some(name), xdata: None }).await.unwrap_err(),
    ];
    assert_eq!(errnos.map(|it| it.errno), [Errno::EPERM, Errno::EPERM, Errno::EPERM, Errno::EPERM, Errno::ENODATA]);
}

#[tokio::test]
async fn a_time_that_the_caller_sets_outlasts_its_earlier_writes() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file @ (gfid, fd) = client.create("f").await;
    client.write(file, PIECE, b"x").await.unwrap();
    let stat = Iatt { mtime: Timespec::new(1_000_000, 0), ..Iatt::default() };
    client.fop(Fsetattr { gfid, fd, stat, valid: setattr_valid::MTIME, xdata: None }).await.unwrap();
    client.close(file).await;
    assert_eq!(client.stat(gfid).await.mtime, stat.mtime);
}

#[tokio::test]
async fn a_user_truncates_only_what_it_may_write() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let (gfid, user) = (client.put("f", 2).await, Context { uid: 1000, gid: 1000, ..Context::default() });
    assert_eq!(client.fop_as(&user, Truncate { gfid, offset: 0, xdata: None }).await.unwrap_err().errno, Errno::EACCES);
    assert_eq!(
        client.fop_as(&user, Open { gfid, flags: O_TRUNC, xdata: None }).await.unwrap_err().errno,
        Errno::EACCES
    );
    assert_eq!(volume.pieces(gfid), [(1, PIECE)]);
}

#[tokio::test]
async fn a_vast_sparse_file_is_searched_and_cut_without_asking_for_every_piece() {
    const FAR: u64 = 1 << 50;
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file @ (gfid, fd) = client.create("f").await;
    client.write(file, FAR, b"x").await.unwrap();
    let found = client.fop(Seek { gfid, fd, offset: 0, what: SeekWhat::Data, xdata: None }).await.unwrap();
    assert_eq!(found.offset, FAR);
    client.truncate(file, 1).await.unwrap();
    assert_eq!(volume.pieces(gfid), []);
    assert_eq!(client.write(file, i64::MAX.cast_unsigned(), b"x").await.unwrap_err().errno, Errno::EFBIG);
}

#[tokio::test]
async fn a_file_with_a_damaged_size_is_not_opened_but_can_be_removed() {
    let Some(volume) = Volume::new() else { return };
    let gfid = volume.client().put("f", 1).await;
    let flags = rustix::fs::XattrFlags::empty();
    rustix::fs::lsetxattr(&volume.on_bricks("f")[0], keys::XATTR_SHARD_FILE_SIZE, b"short", flags).unwrap();
    let client = volume.client();
    assert_eq!(client.fop(Open { gfid, flags: O_RDWR, xdata: None }).await.unwrap_err().errno, Errno::EIO);
    client.unlink("f").await.unwrap();
}

/// GlusterFS's clients subtract the count from the blocks of the file when they truncate it.
#[tokio::test]
async fn the_removal_of_a_piece_reports_the_blocks_that_its_writes_have_reported() {
    let Some(volume) = Volume::new() else { return };
    let client = volume.client();
    let file = client.create("f").await;
    let written = client.write(file, PIECE, b"x").await.unwrap().post.blocks;
    let (name, key) = (format::piece_name(file.0, 1), keys::GET_FILE_BLOCK_COUNT);
    let unlink = Unlink { parent: format::PIECES, name, flags: 0, xdata: Some(Dict::new().with(key, Value::Uint(64))) };
    let removed = client.below.fop(&Context::default(), unlink).await.unwrap();
    assert_eq!(removed.xdata.unwrap().get_u64(key), Some(written));
}

#[tokio::test]
async fn work_on_a_thin_file_is_in_proportion_to_its_data() {
    let Some(volume) = Volume::new() else { return };
    for far in [1000 * PIECE, 1 << 50] {
        let client = volume.client();
        let file @ (gfid, fd) = client.create(&far.to_string()).await;
        for offset in [0, far / 2, far] {
            client.write(file, offset, b"ab").await.unwrap();
        }
        client.cut_after(300);
        client.fop(Discard { gfid, fd, offset: 1, size: far, xdata: None }).await.unwrap();
        for (offset, left) in [(0, "a\0"), (far / 2, "\0\0"), (far, "\0b")] {
            assert_eq!(client.read(file, offset, 2).await.unwrap(), left);
        }
        client.truncate(file, 1).await.unwrap();
        let vast = Fallocate { gfid, fd, flags: 0, offset: 0, size: 1 << 60, xdata: None };
        assert_eq!(client.fop(vast).await.unwrap_err().errno, Errno::ENOSPC);
        assert_eq!(volume.pieces(gfid), []);
    }
}

#[tokio::test]
async fn a_wrong_count_of_blocks_hides_no_data_and_an_impossible_one_is_corrected() {
    let Some(volume) = Volume::new() else { return };
    let writer = volume.client();
    let gfid = writer.put("f", 3).await;
    let (size, full, right) = (4 * PIECE, 4 * PIECE / 512, 3 * PIECE / 512);
    for (stored, shown, afterwards) in [(-9000, 1, right), (0, 1, 1), (1 << 55, full, right)] {
        writer.set_totals(gfid, size.cast_signed(), stored).await;
        let client = volume.client();
        assert_eq!(client.stat(gfid).await.blocks, shown);
        client.close(client.open(gfid, 0).await).await;
        assert_eq!(writer.stat(gfid).await.blocks, afterwards);
    }
}
