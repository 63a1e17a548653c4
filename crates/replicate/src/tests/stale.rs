//! Copies that have missed changes and came back before they were healed. They take part in operations, but their
//! replies must not outweigh those of good copies.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::HealHook;
use mortar_fakes::Fault;
use mortar_set::SetLayer as _;

/// Three replicas; the first one misses that the file `a` was replaced, and is back. Returns the volume, the client,
/// the gfid of the new `a`, and that of the empty directory `d`.
async fn replaced_while_away() -> (Volume, Client, Gfid, Gfid) {
    let volume = Volume::new(3);
    let client = volume.client();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.file("a").await;
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    let (new, _) = client.file("a").await;
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    (volume, client, new, dir)
}

fn names(volume: &Volume, brick: usize, path: &[&str]) -> Vec<(Bytes, Gfid)> {
    volume.bricks[brick].at(path).unwrap().entries.into_iter().collect()
}

#[tokio::test(start_paused = true)]
async fn a_lead_leaves_a_change_that_needs_a_heal_to_its_client() {
    let (volume, lead, _, dir) = replaced_while_away().await;
    volume.bricks[2].set_up(false);
    let xdata = Some(Dict::new().with(keys::ONCE, Value::Ptr(vec![1; 16].into())));
    let rename = Rename { old_parent: Gfid::ROOT, new_parent: dir, old_name: "a".into(), new_name: "b".into(), xdata };
    assert_eq!(lead.fop(rename).await.unwrap_err().errno, Errno::ENOTCONN);
    assert!(names(&volume, 1, &["d"]).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_rename_does_not_bring_a_stale_inode_into_a_good_directory() {
    let (volume, client, new, dir) = replaced_while_away().await;
    volume.bricks[2].set_up(false);
    // One good copy and one that would move another file: a quorum is up, but no quorum can make this rename.
    assert_eq!(client.rename((Gfid::ROOT, "a"), (dir, "b")).await.unwrap_err().errno, Errno::EIO);
    for brick in 0..2 {
        assert!(names(&volume, brick, &["d"]).is_empty(), "brick {brick}");
    }
    volume.bricks[2].set_up(true);
    client.rename((Gfid::ROOT, "a"), (dir, "b")).await.unwrap();
    client.layer.quiesce().await;
    for brick in 1..3 {
        assert_eq!(names(&volume, brick, &["d"]), [(Bytes::from_static(b"b"), new)], "brick {brick}");
        assert_ne!(volume.counters(brick, &["d"], PENDING[0]), "-", "what the first one did instead is to be healed");
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_stays_while_one_copy_alone_knows_that_it_is_empty() {
    let volume = Volume::new(3);
    let client = volume.client();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.create(dir, "a").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[2].set_up(false);
    client.unlink(dir, "a").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[2].set_up(true);
    volume.bricks[1].set_up(false);
    let rmdir = Rmdir { parent: Gfid::ROOT, flags: 0, name: "d".into(), xdata: None };
    assert_eq!(client.fop(rmdir).await.unwrap_err().errno, Errno::EIO);
    assert_ne!(volume.counters(0, &["d"], PENDING[2]), "-", "what says that `a` was removed");
}

#[tokio::test(start_paused = true)]
async fn an_accused_copy_that_is_empty_too_completes_the_quorum_of_an_rmdir() {
    for has_directory in [true, false] {
        let volume = Volume::new(3);
        let client = volume.client();
        volume.bricks[2].set_up(has_directory);
        let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[2].set_up(false);
        client.create(dir, "a").await.unwrap();
        client.unlink(dir, "a").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[2].set_up(true);
        volume.bricks[1].set_up(false);
        let removed = client.fop(Rmdir { parent: Gfid::ROOT, flags: 0, name: "d".into(), xdata: None }).await;
        assert_eq!(removed.is_ok(), has_directory, "{removed:?}");
        assert_eq!(volume.bricks[0].at(&["d"]).is_none(), has_directory, "a refused rmdir removes nothing");
        assert!(volume.bricks[2].at(&["d"]).is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_in_split_brain_has_the_size_of_its_longest_copy() {
    for longer in 0..2 {
        let volume = Volume::new(2);
        let client = volume.client();
        let (gfid, _) = client.file("f").await;
        client.layer.quiesce().await;
        for (alone, size) in [(longer, 4), (1 - longer, 0)] {
            volume.bricks[1 - alone].set_up(false);
            let client = volume.client();
            client.truncate(gfid, size).await.unwrap();
            client.layer.quiesce().await;
            volume.bricks[1 - alone].set_up(true);
        }
        let client = volume.client();
        assert_eq!(client.lookup(Gfid::ROOT, "f").await.unwrap().stat.size, 4, "copy {longer} is longer");
        assert_eq!(client.open(gfid, 0).await.unwrap_err().errno, Errno::EIO);
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_stays_while_no_copy_knows_both_its_names_and_those_beside_it() {
    let volume = Volume::new(3);
    let client = volume.client();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.create(dir, "a").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[2].set_up(false);
    client.unlink(dir, "a").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[2].set_up(true);
    // For the parent directory, only the last copy has missed nothing.
    let one_name = Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
    volume.bricks[0].plant_xattr(Gfid::ROOT, PENDING[1], one_name.clone());
    volume.bricks[1].plant_xattr(Gfid::ROOT, PENDING[0], one_name);
    let rmdir = Rmdir { parent: Gfid::ROOT, flags: 0, name: "d".into(), xdata: None };
    assert_eq!(volume.client().fop(rmdir).await.unwrap_err().errno, Errno::EIO);
    for brick in 0..2 {
        assert_ne!(volume.counters(brick, &["d"], PENDING[2]), "-", "what says that `a` was removed");
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_below_a_directory_in_split_brain_can_be_reached() {
    let volume = Volume::new(2);
    let client = volume.client();
    let (dir, (file, _)) = (client.mkdir(Gfid::ROOT, "d").await.unwrap(), client.file("f").await);
    client.create(dir, "a").await.unwrap();
    client.layer.quiesce().await;
    for (away, mode) in [(0, 0o700), (1, 0o711)] {
        volume.bricks[away].set_up(false);
        let client = volume.client();
        client.chmod(dir, mode).await.unwrap();
        client.chmod(file, mode).await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[away].set_up(true);
    }
    let client = volume.client();
    let stat = |gfid| client.fop(Stat { gfid, xdata: None });
    for _ in 0..2 {
        // The kernel stats a directory before it looks a name up in it.
        assert!(stat(dir).await.unwrap().stat.is_dir());
        client.lookup(dir, "a").await.unwrap();
        assert_eq!(stat(file).await.unwrap_err().errno, Errno::EIO);
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_the_heal_if_contents_and_attributes_are_good_on_different_copies() {
    for is_split in [false, true] {
        let volume = Volume::new(2);
        let (gfid, _) = volume.client().file("f").await;
        volume.bricks[1].set_up(false);
        let client = volume.client();
        client.write((gfid, client.open(gfid, 2).await.unwrap()), 0, "x").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[0].set_up(false);
        volume.bricks[1].set_up(true);
        let client = volume.client();
        client.chmod(gfid, 0o600).await.unwrap();
        if is_split {
            client.write((gfid, client.open(gfid, 2).await.unwrap()), 0, "y").await.unwrap();
        }
        client.layer.quiesce().await;
        volume.bricks[0].set_up(true);
        let client = volume.client();
        super::idle().await;
        let failure = client.fop(Stat { gfid, xdata: None }).await.unwrap_err();
        assert_eq!((failure.errno, failure.lacks_a_copy()), (Errno::EIO, !is_split));
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_good_copy_is_not_removed_in_vain() {
    let volume = Volume::new(3);
    let client = volume.client();
    client.file("x").await;
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    let (gfid, _) = client.file("a").await;
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    volume.bricks[2].set_up(false);
    assert_eq!(client.unlink(Gfid::ROOT, "a").await.unwrap_err().errno, Errno::EIO);
    assert_eq!(volume.bricks[1].at(&["a"]).unwrap().gfid, gfid);
}

/// A file that the first brick still has, because it was away when the file was removed, and a directory for new names.
async fn removed_behind_a_brick(volume: &Volume, client: &Client) -> (Gfid, Gfid) {
    let (gfid, fd) = client.file("a").await;
    client.release((gfid, fd)).await;
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    (gfid, dir)
}

#[tokio::test(start_paused = true)]
async fn a_link_to_a_removed_file_does_not_bring_it_back() {
    let volume = Volume::new(2);
    let client = volume.client();
    let (gfid, dir) = removed_behind_a_brick(&volume, &client).await;
    assert!(matches!(client.link(gfid, dir, "l").await.unwrap_err().errno, Errno::ENOENT | Errno::ESTALE));
    assert_eq!(volume.counters(1, &["d"], PENDING[0]), "00000000 00000000 00000001", "it is to be undone");
    assert!(matches!(volume.counters(0, &["d"], PENDING[1]).as_str(), "-" | "00000000 00000000 00000000"));
}

#[tokio::test(start_paused = true)]
async fn a_link_to_a_removed_file_is_refused_while_a_heal_removes_the_old_name() {
    let volume = Volume::new(2);
    let client = volume.client();
    let (gfid, dir) = removed_behind_a_brick(&volume, &client).await;
    // The heal happens while the client waits for the good copy's report on the file's former directory.
    let mut healer = Some(volume.bricks[0].connect() as Arc<dyn Fops>);
    volume.bricks[1].set_delay(|| Duration::from_millis(1));
    volume.bricks[1].set_plan(move |call| {
        if matches!(&call.request, Request::Lookup(lookup) if lookup.gfid.is_root() && lookup.name.is_empty())
            && let Some(healer) = healer.take()
        {
            let unlink = Unlink { parent: Gfid::ROOT, name: "a".into(), flags: 0, xdata: None };
            tokio::spawn(async move { healer.fop(&Context::default(), unlink).await.unwrap() });
        }
        Fault::None
    });
    assert!(matches!(client.link(gfid, dir, "l").await.unwrap_err().errno, Errno::ENOENT | Errno::ESTALE));
    assert!(volume.bricks[0].at(&["a"]).is_none(), "the heal came in time");
    assert_eq!(volume.counters(1, &["d"], PENDING[0]), "00000000 00000000 00000001", "it is to be undone");
    assert!(matches!(volume.counters(0, &["d"], PENDING[1]).as_str(), "-" | "00000000 00000000 00000000"));
}

/// The stale copy lost the file with the only name that it knew, while the file lived on under a name that it had
/// missed.
#[tokio::test(start_paused = true)]
async fn who_has_missed_names_does_not_know_that_a_file_is_gone() {
    let volume = Volume::new(2);
    let client = volume.client();
    let (gfid, fd) = client.file("a").await;
    client.release((gfid, fd)).await;
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.link(gfid, Gfid::ROOT, "l").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    client.link(gfid, Gfid::ROOT, "m").await.unwrap();
    assert!(matches!(volume.counters(0, &[], PENDING[1]).as_str(), "-" | "00000000 00000000 00000000"));
    assert_ne!(volume.counters(1, &[], PENDING[0]), "-");
}

#[tokio::test(start_paused = true)]
async fn where_every_copy_misses_something_a_contradiction_is_not_guessed_away() {
    let volume = Volume::new(3);
    let client = volume.client();
    client.file("a").await;
    client.layer.quiesce().await;
    volume.bricks[2].set_up(false);
    client.file("b").await;
    client.layer.quiesce().await;
    volume.bricks[2].set_up(true);
    volume.bricks[0].set_up(false);
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    volume.bricks[1].set_up(false);
    assert_eq!(client.lookup(Gfid::ROOT, "a").await.unwrap_err().errno, Errno::EIO);
    assert_eq!(client.create(Gfid::ROOT, "c").await.unwrap_err().errno, Errno::EIO);
    volume.bricks[1].set_up(true);
    assert_eq!(client.lookup(Gfid::ROOT, "a").await.unwrap_err().errno, Errno::ENOENT);
    client.lookup(Gfid::ROOT, "b").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_not_read_while_those_who_may_accuse_it_are_silent() {
    let volume = Volume::new(3);
    let client = volume.client();
    let file = client.file("a").await;
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.write(file, 0, "new").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    volume.bricks[2].set_up(false);
    volume.bricks[1].set_plan(|_| Fault::Fail(Errno::EIO));
    assert_eq!(client.read(file).await.unwrap_err().errno, Errno::EIO);
}

#[tokio::test(start_paused = true)]
async fn a_reader_hears_within_a_second_that_its_copy_missed_another_clients_write() {
    let volume = Volume::new(2);
    let (reader, writer) = (volume.client(), volume.client());
    let file = writer.file("a").await;
    let open = (file.0, reader.open(file.0, 0).await.unwrap());
    writer.write(file, 0, "old").await.unwrap();
    writer.layer.quiesce().await;
    volume.clear_logs();
    reader.read(open).await.unwrap();
    let read_from = volume.kinds().iter().position(|kinds| kinds.contains(&"READ")).unwrap();
    // The writer alone loses the copy that the reader has chosen.
    let fail_writes = |call: &mortar_fakes::Call| {
        if call.request.kind() == FopKind::Write { Fault::Fail(Errno::EIO) } else { Fault::None }
    };
    volume.bricks[read_from].set_plan(fail_writes);
    writer.write(file, 0, "new").await.unwrap();
    volume.bricks[read_from].clear_plan();
    writer.layer.quiesce().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(reader.read(open).await.unwrap(), "new");
}

#[tokio::test(start_paused = true)]
async fn a_reader_gets_no_zeros_for_bytes_that_its_copy_has_missed() {
    // The file grows, or is emptied and ends up shorter, as long as before, or longer.
    let cases = [("first line, ", "three"), ("", "three"), ("", "and more"), ("", "and much more")];
    for ((kept, last), reader_writes) in cases.into_iter().flat_map(|case| [(case, false), (case, true)]) {
        let volume = Volume::new(2);
        let (mut reader, mut writer) = (volume.client(), volume.client());
        let file = writer.file("a").await;
        writer.write(file, 0, "first line, ").await.unwrap();
        writer.layer.quiesce().await;
        let open = (file.0, reader.open(file.0, 2).await.unwrap());
        volume.clear_logs();
        reader.read(open).await.unwrap();
        let read_from = volume.kinds().iter().position(|kinds| kinds.contains(&"READ")).unwrap();
        let end = kept.len() as u64;
        writer.ctx.time = Some(mortar_types::Timespec::new(2_000_000_000, 0));
        writer.truncate(file.0, end).await.unwrap();
        volume.bricks[read_from].set_plan(|call| {
            if call.request.kind() == FopKind::Write { Fault::Fail(Errno::ENOSPC) } else { Fault::None }
        });
        writer.write(file, end, "two ").await.unwrap();
        volume.bricks[read_from].clear_plan();
        writer.write(file, end + 4, last).await.unwrap();
        if reader_writes {
            writer.layer.quiesce().await;
            reader.ctx.time = Some(mortar_types::Timespec::new(2_000_000_001, 0));
            reader.write(open, end + 4, last).await.unwrap();
        }
        assert_eq!(reader.read(open).await.unwrap(), format!("{kept}two {last}"));
    }
}

#[tokio::test(start_paused = true)]
async fn zeros_that_no_other_client_has_written_lately_take_one_read() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "\0\0").await.unwrap();
    let other = volume.client();
    let open = (file.0, other.open(file.0, 0).await.unwrap());
    other.read(open).await.unwrap();
    for (reader, file) in [(client, file), (other, open)] {
        volume.clear_logs();
        assert_eq!(reader.read(file).await.unwrap(), "\0\0");
        assert_eq!(volume.kinds().concat(), ["READ"]);
    }
}

/// Of three copies only the second one has the name. The first one was away when the name was made, and the third one
/// made a removal that the caller was told had failed.
#[tokio::test(start_paused = true)]
async fn a_refused_name_is_not_seen_when_those_who_refused_it_are_gone() {
    let volume = Volume::new(3);
    let client = volume.client();
    let ((a, _), (b, _)) = (client.file("a").await, client.file("b").await);
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.link(a, Gfid::ROOT, "l").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    volume.bricks[1].set_plan(|call| match call.request.kind() {
        FopKind::Unlink => Fault::Fail(Errno::ENOTCONN),
        _ => Fault::None,
    });
    client.unlink(Gfid::ROOT, "l").await.unwrap_err();
    volume.bricks[1].clear_plan();
    client.layer.quiesce().await;
    volume.bricks[2].set_up(false);
    client.file("c").await;
    client.layer.quiesce().await;
    volume.bricks[2].set_up(true);
    assert_eq!(client.link(b, Gfid::ROOT, "l").await.unwrap_err().errno, Errno::EEXIST);
    assert_eq!(client.mkdir(Gfid::ROOT, "l").await.unwrap_err().errno, Errno::EEXIST);
    client.layer.quiesce().await;
    volume.bricks[1].set_up(false);
    assert_eq!(client.lookup(Gfid::ROOT, "l").await.unwrap_err().errno, Errno::ENOENT);
    assert_eq!(volume.bricks[0].node(b).unwrap().nlink, 1);
}

/// Two of three have removed the file; the third one still knows its gfid.
#[tokio::test(start_paused = true)]
async fn a_name_that_only_a_stale_copy_could_give_is_taken_back() {
    let volume = Volume::new(3);
    let client = volume.client();
    let (gfid, fd) = client.file("a").await;
    client.release((gfid, fd)).await;
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    assert_eq!(client.link(gfid, dir, "l").await.unwrap_err().errno, Errno::ENOENT);
    assert!(names(&volume, 0, &["d"]).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_removed_directory_has_no_names_though_a_stale_copy_shows_some() {
    for copies in [2, 3] {
        let volume = Volume::new(copies);
        let client = volume.client();
        let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
        client.create(dir, "f").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[0].set_up(false);
        client.unlink(dir, "f").await.unwrap();
        client.fop(Rmdir { parent: Gfid::ROOT, flags: 0, name: Bytes::from_static(b"d"), xdata: None }).await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[0].set_up(true);
        let errno = client.lookup(dir, "f").await.unwrap_err().errno;
        assert!(matches!(errno, Errno::ENOENT | Errno::ESTALE), "{copies} copies: {errno:?}");
    }
}

/// The stale copy keeps the directory, because there it is not empty.
#[tokio::test(start_paused = true)]
async fn nothing_is_made_in_a_removed_directory_that_a_stale_copy_still_has() {
    let volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.create(dir, "f").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.unlink(dir, "f").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    client.fop(Rmdir { parent: Gfid::ROOT, flags: 0, name: Bytes::from_static(b"d"), xdata: None }).await.unwrap();
    for name in ["new", "f"] {
        assert!(matches!(client.create(dir, name).await.unwrap_err().errno, Errno::ENOENT | Errno::ESTALE), "{name}");
    }
    client.layer.quiesce().await;
    assert_eq!(names(&volume, 0, &["d"]).len(), 1, "what was there is not for a client to remove");
    assert!(matches!(volume.counters(0, &["d"], PENDING[1]).as_str(), "-" | "00000000 00000000 00000000"));
}

#[tokio::test(start_paused = true)]
async fn a_directory_is_not_empty_because_a_copy_has_missed_its_names() {
    let volume = Volume::new(2);
    let client = volume.client();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.create(dir, "f").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    let rmdir = Rmdir { parent: Gfid::ROOT, flags: 0, name: Bytes::from_static(b"d"), xdata: None };
    assert_eq!(client.fop(rmdir).await.unwrap_err().errno, Errno::ENOTEMPTY);
    assert!(matches!(volume.counters(0, &[], PENDING[1]).as_str(), "-" | "00000000 00000000 00000000"));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_knows_nothing_of_a_directory_asks_before_it_takes_names_away() {
    let (volume, _, _, _) = replaced_while_away().await;
    let before = names(&volume, 0, &[]);
    let client = volume.client();
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    client.layer.quiesce().await;
    assert_eq!(names(&volume, 0, &[]), before, "its `a` is another file");
}

#[tokio::test(start_paused = true)]
async fn names_are_not_taken_away_by_what_was_known_before_another_clients_accusation() {
    let volume = Volume::new(3);
    let (old, writer) = (volume.client(), volume.client());
    let (gfid, fd) = writer.file("a").await;
    writer.release((gfid, fd)).await;
    writer.layer.quiesce().await;
    let cut_off = volume.bricks[0].take_log().last().unwrap().client;
    old.look_at(Gfid::ROOT).await;
    volume.bricks[0].set_plan(move |call| match call.client == cut_off {
        true => Fault::Fail(Errno::ENOTCONN),
        false => Fault::None,
    });
    writer.rename((Gfid::ROOT, "a"), (Gfid::ROOT, "b")).await.unwrap();
    writer.file("a").await;
    writer.layer.quiesce().await;
    volume.bricks[0].clear_plan();
    idle().await;
    old.unlink(Gfid::ROOT, "a").await.unwrap();
    old.layer.quiesce().await;
    assert!(volume.bricks[0].node(gfid).is_some(), "its only name there was `a`");
}

/// The first copy has the contents, the second one all names.
#[tokio::test(start_paused = true)]
async fn the_last_name_on_a_copy_that_missed_another_one_keeps_the_contents() {
    let volume = Volume::new(2);
    let client = volume.client();
    let (gfid, fd) = client.file("a").await;
    client.release((gfid, fd)).await;
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.link(gfid, Gfid::ROOT, "l").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    client.layer.quiesce().await;
    assert!(volume.bricks[0].node(gfid).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_link_that_only_the_arbiter_makes_gets_the_refusal_of_the_good_copy() {
    let volume = Volume::new(3);
    let client = volume.client_with(|options| options.arbiter_count = 1);
    volume.bricks[1].set_up(false);
    let (own, _) = client.file("own").await;
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    volume.bricks[2].set_up(false);
    client.file("lock").await;
    client.layer.quiesce().await;
    volume.bricks[2].set_up(true);
    volume.bricks[1]
        .set_plan(|call| if call.request.kind() == FopKind::Link { Fault::Fail(Errno::ESTALE) } else { Fault::None });
    assert_eq!(client.link(own, Gfid::ROOT, "lock").await.unwrap_err().errno, Errno::EEXIST);
    assert!(volume.bricks[2].at(&["lock"]).is_none());
}

/// Two replicas and an arbiter; the second one misses that the open file `a` gets another name, `d/l`, and is back.
async fn linked_while_away() -> (Volume, Client, (Gfid, Fd)) {
    let volume = Volume::new(3);
    let client = volume.client_with(|options| options.arbiter_count = 1);
    let (dir, file) = (client.mkdir(Gfid::ROOT, "d").await.unwrap(), client.file("a").await);
    client.layer.quiesce().await;
    volume.bricks[1].set_up(false);
    client.link(file.0, dir, "l").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    (volume, client, file)
}

/// The file is open on that copy, so writes would go on, to contents that are lost when the brick stops.
#[tokio::test(start_paused = true)]
async fn who_loses_a_file_with_the_last_name_that_it_knew_is_accused_of_missing_it() {
    let (volume, client, file) = linked_while_away().await;
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    for brick in [0, 2] {
        assert_eq!(volume.counters(brick, &["d", "l"], PENDING[1]), "00000001 00000001 00000000");
    }
    volume.bricks[0].set_up(false);
    assert_eq!(client.write(file, 0, "lost").await.unwrap_err().errno, Errno::EIO);
}

/// An accusation would fence the good copy or cause a split-brain. The stale copy has only missed the removal of the
/// other name.
#[tokio::test(start_paused = true)]
async fn a_stale_copy_that_still_has_a_removed_name_accuses_nobody() {
    let volume = Volume::new(2);
    let client = volume.client();
    let (dir, file) = (client.mkdir(Gfid::ROOT, "d").await.unwrap(), client.file("a").await);
    client.release(file).await;
    client.link(file.0, dir, "l").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.unlink(dir, "l").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    client.unlink(Gfid::ROOT, "a").await.unwrap();
    client.layer.quiesce().await;
    assert!(volume.bricks[1].node(file.0).is_none());
    for path in [&["d", "l"][..], &["d"], &[]] {
        assert!(
            matches!(volume.counters(0, path, PENDING[1]).as_str(), "-" | "00000000 00000000 00000000"),
            "{path:?}"
        );
    }
}

/// The good copy has no such directory to lock, and is not to be accused of missing what the other one makes there.
#[tokio::test(start_paused = true)]
async fn nothing_is_made_in_a_directory_that_only_a_stale_copy_still_has() {
    let volume = Volume::new(2);
    let (client, other) = (volume.client(), volume.client());
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.layer.quiesce().await;
    other.lookup(Gfid::ROOT, "d").await.unwrap();
    volume.bricks[0].set_up(false);
    client.fop(Rmdir { parent: Gfid::ROOT, flags: 0, name: "d".into(), xdata: None }).await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    assert!(matches!(other.create(dir, "f").await.unwrap_err().errno, Errno::ENOENT | Errno::ESTALE));
    assert!(matches!(other.mkdir(dir, "e").await.unwrap_err().errno, Errno::ENOENT | Errno::ESTALE));
    other.layer.quiesce().await;
    assert!(volume.bricks[0].at(&["d"]).unwrap().entries.is_empty());
    assert!(matches!(volume.counters(0, &["d"], PENDING[1]).as_str(), "-" | "00000000 00000000 00000000"));
}

/// One brick gets the link first; the other first gets the unlink of the old name, which is the last name there. Each
/// client would accuse a good copy, and the pool fences only one of the two.
#[tokio::test(start_paused = true)]
async fn a_link_and_the_removal_of_the_last_name_at_once_leave_the_copies_alike() {
    let volume = Volume::new(2);
    let (linker, remover) = (volume.client(), volume.client());
    let (dir, file) = (linker.mkdir(Gfid::ROOT, "d").await.unwrap(), linker.file("a").await);
    linker.release(file).await;
    linker.layer.quiesce().await;
    remover.lookup(Gfid::ROOT, "a").await.unwrap();
    for (brick, late) in [(0, FopKind::Unlink), (1, FopKind::Link)] {
        let (is_late, wait) = (Arc::new(AtomicBool::new(false)), Duration::from_millis(50));
        let asked = Arc::clone(&is_late);
        volume.bricks[brick].set_plan(move |call| {
            asked.store(call.request.kind() == late, Ordering::Relaxed);
            Fault::None
        });
        volume.bricks[brick].set_delay(move || if is_late.load(Ordering::Relaxed) { wait } else { Duration::ZERO });
    }
    let (linked, removed) = tokio::join!(linker.link(file.0, dir, "l"), remover.unlink(Gfid::ROOT, "a"));
    removed.unwrap();
    linker.layer.quiesce().await;
    remover.layer.quiesce().await;
    assert_eq!(linked.unwrap_err().errno, Errno::ENOENT);
    for (brick, other) in [(0, 1), (1, 0)] {
        assert!(volume.bricks[brick].node(file.0).is_none(), "brick {brick}");
        for path in [&["d"][..], &[]] {
            let accusations = volume.counters(brick, path, PENDING[other]);
            assert!(matches!(accusations.as_str(), "-" | "00000000 00000000 00000000"), "{path:?}: {accusations}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_contents_in_reach_are_not_removed_where_the_arbiter_knows_another_name() {
    let (volume, client, file) = linked_while_away().await;
    volume.bricks[0].set_up(false);
    client.write(file, 0, "kept").await.unwrap();
    client.layer.quiesce().await;
    assert_eq!(client.unlink(Gfid::ROOT, "a").await.unwrap_err().errno, Errno::EIO);
    assert_eq!(volume.bricks[1].at(&["a"]).unwrap().data, b"kept");
    client.file("b").await;
    client.unlink(Gfid::ROOT, "b").await.unwrap();
    assert!(volume.bricks[1].at(&["b"]).is_none(), "its last name everywhere");
}

#[tokio::test(start_paused = true)]
async fn who_is_lost_before_the_first_write_is_not_accused_by_a_stale_copy() {
    let volume = Volume::new(3);
    let client = volume.client_with(|options| options.arbiter_count = 1);
    let file = client.file("a").await;
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.write(file, 0, "one").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    let good = Arc::clone(&volume.bricks[1]);
    volume.bricks[2].set_plan(move |call| {
        if matches!(call.request.kind(), FopKind::Xattrop | FopKind::Fxattrop) {
            good.set_up(false);
        }
        Fault::None
    });
    client.write(file, 0, "two").await.unwrap_err();
    client.layer.quiesce().await;
    for brick in [0, 2] {
        let accuses = volume.counters(brick, &["a"], PENDING[1]);
        assert!(accuses == "-" || accuses.starts_with("00000000"), "brick {brick} {accuses}");
    }
}

/// Until the heal, the copy that missed a link or an unlink has another number of names, and nothing accuses it of that.
#[tokio::test(start_paused = true)]
async fn the_number_of_names_is_read_from_a_copy_that_saw_the_last_change() {
    let volume = Volume::new(2);
    for (second, away) in [0, 1].into_iter().enumerate() {
        let mut client = volume.client();
        let at = |second| Some(Timespec::new(second as i64, 0));
        client.ctx.time = at(2 * second + 1);
        let name = format!("f{second}");
        let file = client.file(&name).await;
        client.release(file).await;
        client.layer.quiesce().await;
        volume.bricks[away].set_up(false);
        client.ctx.time = at(2 * second + 2);
        client.link(file.0, Gfid::ROOT, &format!("l{second}")).await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[away].set_up(true);
        assert_eq!(client.lookup(Gfid::ROOT, &name).await.unwrap().stat.nlink, 2);
        let stat: StatReply = client.fop(Stat { gfid: file.0, xdata: None }).await.unwrap();
        assert_eq!(stat.stat.nlink, 2);
    }
}

/// The copies then have different numbers of names, which is recorded under the data lock.
#[tokio::test(start_paused = true)]
async fn a_mover_removes_a_name_under_its_own_data_lock() {
    use mortar_types::fop::{Flock, Inodelk, LockCmd, LockType};
    use mortar_types::{LkOwner, Pid};

    cov_mark::check!(mover_does_not_wait_for_its_own_lock);
    let volume = Volume::new(2);
    let client = volume.client();
    let (gfid, fd) = client.file("a").await;
    client.release((gfid, fd)).await;
    client.layer.quiesce().await;
    let (brick, kind) = (volume.bricks[1].connect() as Arc<dyn Fops>, LockType::Write);
    let mover = Context::internal(Pid::REBALANCE).with_owner(LkOwner::from_u64(7));
    brick.fop(&mover, Link { gfid, new_parent: Gfid::ROOT, new_name: "l".into(), xdata: None }).await.unwrap();
    let flock = Flock { kind, whence: 0, start: 0, len: 0, pid: 0, owner: LkOwner::default() };
    let domain = client.layer.name().to_owned().into();
    brick.fop(&mover, Inodelk { gfid, cmd: LockCmd::Set, kind, flock, domain, xdata: None }).await.unwrap();
    let unlink = Unlink { parent: Gfid::ROOT, name: "a".into(), flags: 0, xdata: None }.into();
    tokio::time::timeout(Duration::from_secs(1), client.layer.call(&mover, unlink)).await.unwrap().unwrap();
}

/// Two replicas; the first one misses that the directory `d` got `mode` and the group 7, and is back.
async fn regrouped_while_away(mode: u32) -> (Volume, Client, Gfid) {
    let volume = Volume::new(2);
    let client = volume.client();
    let gfid = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    let (stat, valid) = (Iatt { mode, gid: 7, ..Iatt::default() }, setattr_valid::MODE | setattr_valid::GID);
    client.fop(Setattr { gfid, stat, valid, xdata: None }).await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    (volume, client, gfid)
}

#[tokio::test(start_paused = true)]
async fn a_create_fails_if_its_wrong_group_would_not_be_healed() {
    let (volume, client, dir) = regrouped_while_away(0o2775).await;
    volume.bricks[1].set_plan(move |call| match &call.request {
        Request::Xattrop(xattrop) if xattrop.gfid != dir => Fault::Fail(Errno::ENOSPC),
        _ => Fault::None,
    });
    assert_eq!(client.create(dir, "a").await.unwrap_err().errno, Errno::ENOSPC);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_is_inherited_from_a_stale_directory_is_to_be_healed() {
    for (mode, inherited, accusation) in [(0o2775, 7, "00000000 00000001 00000000"), (0o775, 0, "-")] {
        let (volume, client, gfid) = regrouped_while_away(mode).await;
        assert_eq!(client.create(gfid, "a").await.unwrap().stat.gid, inherited);
        client.layer.quiesce().await;
        assert_eq!(volume.counters(1, &["d", "a"], PENDING[0]), accusation);
    }
}

#[tokio::test(start_paused = true)]
async fn a_create_of_an_existing_file_does_not_accuse_its_good_copy() {
    let volume = Volume::new(2);
    let client = volume.client();
    let (gfid, _) = client.file("a").await;
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    client.chmod(gfid, 0o600).await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    assert_eq!(client.create(Gfid::ROOT, "a").await.unwrap().stat.gfid, gfid);
    client.layer.quiesce().await;
    volume.assert_healable(&["a"]);
}

#[tokio::test(start_paused = true)]
async fn a_call_can_be_repeated_if_the_only_good_copy_returns_in_the_middle_of_it() {
    let ms = std::time::Duration::from_millis;
    for (call, back_after) in ["write", "read", "fsync"].into_iter().flat_map(|call| [5, 15, 25].map(|at| (call, at))) {
        let volume = Volume::new(3);
        let client = volume.client();
        let file = client.file("f").await;
        for stale in &volume.bricks[1..] {
            client.layer.quiesce().await;
            stale.set_up(false);
            client.write(file, 0, "new").await.unwrap();
            client.layer.quiesce().await;
            stale.set_up(true);
            idle().await;
        }
        volume.bricks[0].set_up(false);
        volume.bricks.iter().for_each(|brick| brick.set_delay(move || ms(10)));
        let attempt = async || match call {
            "write" => client.write(file, 0, "next").await.map(drop),
            "read" => client.read(file).await.map(|read| assert_eq!(read, "new")),
            _ => client.fsync(file).await.map(drop),
        };
        let returns = async {
            tokio::time::sleep(ms(back_after)).await;
            volume.bricks[0].set_up(true);
        };
        if let (Err(failure), ()) = tokio::join!(attempt(), returns) {
            assert!(failure.lacks_a_copy(), "{call}, back after {back_after} ms: {failure}");
            attempt().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_serves_while_only_the_arbiter_has_all_its_names() {
    let volume = Volume::new(3);
    let connect = || volume.client_with(|options| options.arbiter_count = 1);
    let client = connect();
    let dir = client.mkdir(Gfid::ROOT, "d").await.unwrap();
    client.setxattr(dir, "user.a").await.unwrap();
    let mail = client.create(dir, "mail").await.unwrap().stat.gfid;
    for (brick, name) in volume.bricks.iter().zip(["one", "two"]) {
        client.layer.quiesce().await;
        brick.set_up(false);
        client.create(dir, name).await.unwrap();
        client.layer.quiesce().await;
        brick.set_up(true);
        idle().await;
    }
    let other = connect();
    other.fop(Getxattr { gfid: dir, name: Some("user.a".into()), xdata: None }).await.unwrap();
    other.rename((dir, "mail"), (dir, "read")).await.unwrap();
    assert!(volume.bricks.iter().all(|brick| brick.at(&["d", "mail"]).is_none()));
    assert_eq!(other.lookup(dir, "read").await.unwrap().stat.gfid, mail);
}

#[tokio::test(start_paused = true)]
async fn a_name_that_goes_to_another_set_does_not_stay_on_a_sick_disk() {
    cov_mark::check!(misplaced_name_may_stay_on_a_copy);
    let volume = Volume::new(3);
    for (brick, layout) in volume.bricks.iter().zip(["new", "new", "old"]) {
        brick.plant_xattr(Gfid::ROOT, keys::XATTR_DHT, layout);
    }
    volume.bricks[2].set_plan(|call| match call.request.kind() {
        FopKind::Unlink => Fault::Fail(Errno::EIO),
        _ => Fault::None,
    });
    let guard = Dict::new()
        .with(keys::PREOP_PARENT_KEY, Value::str(keys::XATTR_DHT))
        .with(keys::XATTR_DHT, Value::ptr(b"old".to_vec()));
    let create = Mknod { parent: Gfid::ROOT, dev: 0, mode: 0o100_644, umask: 0, name: "a".into(), xdata: Some(guard) };
    let refusal = volume.client().fop(create).await.unwrap_err();
    assert!(refusal.xdata.is_some_and(|xdata| xdata.contains(keys::PREOP_CHECK_FAILED)));
    assert!(volume.bricks[2].at(&["a"]).is_some());
    assert_eq!(volume.counters(0, &[], PENDING[2]), "00000000 00000000 00000001", "a heal must remove the name");
}

#[tokio::test(start_paused = true)]
async fn a_file_has_its_size_while_only_the_arbiter_has_all_names_of_its_directory() {
    let volume = Volume::new(3);
    let connect = || volume.client_with(|options| options.arbiter_count = 1);
    let client = connect();
    for (brick, name) in volume.bricks.iter().zip(["one", "two"]) {
        brick.set_up(false);
        client.write(client.file(name).await, 0, "mail").await.unwrap();
        client.layer.quiesce().await;
        brick.set_up(true);
        idle().await;
    }
    // This brick stores what it is sent, unlike a real arbiter.
    let gfid = client.lookup(Gfid::ROOT, "one").await.unwrap().stat.gfid;
    let empty = mortar_types::fop::Truncate { gfid, offset: 0, xdata: None };
    (volume.bricks[2].connect() as Arc<dyn Fops>).fop(&Context::default(), empty).await.unwrap();
    assert_eq!(connect().lookup(Gfid::ROOT, "one").await.unwrap().stat.size, 4);
}

/// It would move the size of the stale copy or the arbiter: an empty file.
#[tokio::test(start_paused = true)]
async fn a_mover_does_not_find_a_file_whose_only_good_copy_is_silent() {
    for errno in [Errno::ENOTCONN, Errno::EIO] {
        let volume = Volume::new(3);
        let client = volume.client_with(|options| options.arbiter_count = 1);
        let file = client.file("a").await;
        client.layer.quiesce().await;
        volume.bricks[0].set_up(false);
        client.write(file, 0, "mail").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[0].set_up(true);
        let ctx = Context::internal(Pid::REBALANCE);
        let mover = Client { ctx, ..volume.client_with(|options| options.arbiter_count = 1) };
        let size = async || mover.lookup(Gfid::ROOT, "a").await.map(|found| found.stat.size).map_err(|it| it.errno);
        assert_eq!(size().await, Ok(4));
        volume.bricks[1].set_plan(move |_| Fault::Fail(errno));
        assert_eq!(size().await, Err(Errno::ENOTCONN), "{errno}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_the_heal_if_only_the_arbiter_has_the_attributes() {
    let volume = Volume::new(3);
    let client = || volume.client_with(|options| options.arbiter_count = 1);
    let (gfid, _) = client().file("f").await;
    idle().await;
    for (witness, accused) in [(0, 1), (1, 0), (2, 0), (2, 1)] {
        let missed_attributes = vec![0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0];
        volume.bricks[witness].plant_xattr(gfid, &format!("trusted.afr.v-client-{accused}"), missed_attributes);
    }
    let failure = client().fop(Stat { gfid, xdata: None }).await.unwrap_err();
    assert_eq!((failure.errno, failure.lacks_a_copy()), (Errno::EIO, true));
}

#[tokio::test(start_paused = true)]
async fn a_lookup_waits_for_the_heal_of_a_half_made_rename_beside_a_stale_copy() {
    let volume = Volume::new(3);
    let client = volume.client();
    client.file("f").await;
    volume.bricks[0].set_up(false);
    client.file("new").await;
    client.layer.quiesce().await;
    let (old_name, new_name) = (Bytes::from_static(b"new"), Bytes::from_static(b"f"));
    let rename = Rename { old_parent: Gfid::ROOT, new_parent: Gfid::ROOT, old_name, new_name, xdata: None };
    volume.bricks[1].connect().call(&Context::default(), rename.into()).await.unwrap();
    volume.bricks[0].set_up(true);
    let failure = volume.client().lookup(Gfid::ROOT, "f").await.unwrap_err();
    assert_eq!((failure.errno, failure.lacks_a_copy()), (Errno::EIO, true));
}

/// Takes back all accusations on a directory.
struct Reconciler(Vec<Arc<Brick>>);

#[async_trait::async_trait]
impl HealHook for Reconciler {
    fn suspect(&self, _gfid: Gfid, _parent: Gfid, _name: &Bytes) {}

    async fn heal_directory(&self, gfid: Gfid) -> bool {
        for brick in &self.0 {
            PENDING[..self.0.len()].iter().for_each(|mark| brick.plant_xattr(gfid, mark, vec![0; 12]));
        }
        true
    }
}

/// A new client of a volume with the file `a` and the directory `d`, in whose root each copy accuses the next.
async fn with_accusations_in_a_ring(copies: usize) -> (Volume, Client) {
    let volume = Volume::new(copies);
    let first = volume.client();
    first.file("a").await;
    first.mkdir(Gfid::ROOT, "d").await.unwrap();
    first.layer.quiesce().await;
    for (at, brick) in volume.bricks.iter().enumerate() {
        brick.plant_xattr(Gfid::ROOT, PENDING[(at + 1) % copies], vec![0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
    }
    let client = volume.client();
    client.layer.set_heal_hook(Arc::new(Reconciler(volume.bricks.clone())));
    (volume, client)
}

#[tokio::test(start_paused = true)]
async fn the_rename_of_a_file_waits_for_the_heal_of_its_directory() {
    cov_mark::check!(refused_change_waits_for_a_heal);
    let (volume, client) = with_accusations_in_a_ring(3).await;
    client.lookup(Gfid::ROOT, "a").await.unwrap();
    client.rename((Gfid::ROOT, "a"), (Gfid::ROOT, "b")).await.unwrap();
    assert!(volume.bricks.iter().all(|brick| brick.at(&["a"]).is_none() && brick.at(&["b"]).is_some()));
}

#[tokio::test(start_paused = true)]
async fn the_rename_or_removal_of_a_directory_waits_for_the_heal_of_its_parent() {
    for (copies, is_removed) in [(2, false), (2, true), (3, false), (3, true)] {
        let (volume, client) = with_accusations_in_a_ring(copies).await;
        client.lookup(Gfid::ROOT, "d").await.unwrap();
        if is_removed {
            client.fop(Rmdir { parent: Gfid::ROOT, flags: 0, name: "d".into(), xdata: None }).await.unwrap();
        } else {
            client.rename((Gfid::ROOT, "d"), (Gfid::ROOT, "e")).await.unwrap();
        }
        assert!(volume.bricks.iter().all(|brick| brick.at(&["d"]).is_none()), "of {copies} copies");
    }
}

#[tokio::test(start_paused = true)]
async fn the_xattrs_of_a_directory_can_be_read_while_each_copy_lacks_names() {
    let (_volume, client) = with_accusations_in_a_ring(2).await;
    client.setxattr(Gfid::ROOT, "user.a").await.unwrap();
    let read = client.fop(Getxattr { gfid: Gfid::ROOT, name: Some("user.a".into()), xdata: None }).await.unwrap();
    assert!(read.dict.is_some_and(|dict| dict.contains("user.a")));
}
