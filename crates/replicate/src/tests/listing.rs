//! What a listing may say of files, and what is known of a directory's names.

use super::*;
use mortar_fakes::Fault;
use mortar_set::SetLayer as _;

/// What a layer above learns of a file from a listing that brick 1 gives: its size, if the entry may be used.
async fn listed_size(client: &Client, name: &str) -> Option<u64> {
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    let list = Readdirp { gfid: Gfid::ROOT, fd, offset: 0, size: 4096, xdata: None };
    let entries = client.fop(list).await.unwrap().entries;
    let entry = entries.into_iter().find(|entry| entry.entry.name == name.as_bytes()).unwrap();
    (!entry.stat.gfid.is_null()).then_some(entry.stat.size)
}

async fn listed(client: &Client) -> Vec<String> {
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    let list = Readdir { gfid: Gfid::ROOT, fd, offset: 0, size: 4096, xdata: None };
    let entries = client.fop(list).await.unwrap().entries;
    entries.into_iter().map(|entry| String::from_utf8(entry.name.to_vec()).unwrap()).collect()
}

fn reads_second(options: &mut Options) {
    options.read_subvolume = Some(SubvolId(1));
}

async fn written(client: &Client) -> (Gfid, Fd) {
    let file = client.file("a").await;
    client.write(file, 0, "old").await.unwrap();
    client.layer.quiesce().await;
    file
}

#[tokio::test(start_paused = true)]
async fn a_listing_does_not_vouch_for_a_copy_that_missed_a_write() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = written(&client).await;
    volume.bricks[1].set_up(false);
    client.write(file, 3, " and new").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    let reader = volume.client_with(reads_second);
    assert_eq!(listed_size(&reader, "a").await, None);
    // After a lookup, the copy on brick 1 is known to be bad, so the entry is still not trusted.
    assert_eq!(reader.lookup(Gfid::ROOT, "a").await.unwrap().stat.size, 11);
    assert_eq!(listed_size(&reader, "a").await, None);
}

#[tokio::test(start_paused = true)]
async fn files_that_are_known_to_be_good_are_vouched_for_while_others_await_a_heal() {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = written(&client).await;
    client.file("b").await;
    volume.bricks[1].set_up(false);
    client.write(file, 0, "new").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    let reader = volume.client_with(reads_second);
    assert_eq!(listed_size(&reader, "b").await, None);
    reader.lookup(Gfid::ROOT, "b").await.unwrap();
    assert_eq!(listed_size(&reader, "b").await, Some(0));
}

#[tokio::test(start_paused = true)]
async fn while_nothing_awaits_a_heal_a_listing_costs_no_lookup_of_its_files() {
    let volume = Volume::new(2);
    let client = volume.client();
    written(&client).await;
    volume.clear_logs();
    assert_eq!(listed_size(&client, "a").await, Some(3));
    assert_eq!(listed_size(&client, "a").await, Some(3));
    let lookups = volume.kinds().concat().into_iter().filter(|kind| *kind == "LOOKUP").count();
    assert_eq!(lookups, 0);
}

#[tokio::test(start_paused = true)]
async fn a_removed_name_is_not_listed_from_a_brick_that_its_remover_could_not_reach() {
    let volume = Volume::new(2);
    let writer = volume.client();
    written(&writer).await;
    let cut_off = volume.bricks[1].take_log().last().unwrap().client;
    let reader = volume.client_with(reads_second);
    assert_eq!(listed(&reader).await, ["a"]);
    tokio::time::sleep(Duration::from_millis(300)).await;
    volume.bricks[1].set_plan(move |call| match call.client == cut_off {
        true => Fault::Fail(Errno::ENOTCONN),
        false => Fault::None,
    });
    writer.unlink(Gfid::ROOT, "a").await.unwrap();
    assert!(volume.bricks[1].at(&["a"]).is_some());
    assert_eq!(listed(&reader).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn names_are_listed_from_the_arbiter_where_the_copies_in_reach_have_missed_some() {
    let volume = Volume::new(3);
    let client = volume.client_with(|options| options.arbiter_count = 1);
    written(&client).await;
    volume.bricks[1].set_up(false);
    client.rename((Gfid::ROOT, "a"), (Gfid::ROOT, "b")).await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    volume.bricks[0].set_up(false);
    assert_eq!(listed(&client).await, ["b"]);
    assert_eq!(listed_size(&client, "b").await, None);
}

/// Each of the first two bricks has a name that the other one lacks.
#[tokio::test(start_paused = true)]
async fn names_are_not_listed_while_the_only_copy_that_has_all_is_away() {
    let volume = Volume::new(3);
    let client = volume.client();
    client.file("both").await;
    client.layer.quiesce().await;
    for (away, name) in [(0, "a"), (1, "b")] {
        volume.bricks[away].set_up(false);
        client.file(name).await;
        client.layer.quiesce().await;
        volume.bricks[away].set_up(true);
    }
    assert_eq!(listed(&client).await, ["a", "b", "both"]);
    volume.bricks[2].set_up(false);
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    let list = Readdir { gfid: Gfid::ROOT, fd, offset: 0, size: 4096, xdata: None };
    assert_eq!(client.fop(list).await.unwrap_err().errno, Errno::EIO);
}

/// A mount drops what it has fetched ahead when the application pauses, and asks for those entries again.
#[tokio::test(start_paused = true)]
async fn names_that_are_asked_for_again_are_listed_although_the_brick_is_lost() {
    let volume = Volume::new(2);
    let client = volume.client_with(reads_second);
    for name in ["a", "b", "c", "d", "e"] {
        client.file(name).await;
    }
    client.layer.quiesce().await;
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    let from = async |offset| {
        client.fop(Readdir { gfid: Gfid::ROOT, fd, offset, size: 4096, xdata: None }).await.unwrap().entries
    };
    let all = from(0).await;
    assert_eq!(all.len(), 5);
    volume.bricks[1].set_up(false);
    for _ in 0..2 {
        let rest = from(all[1].offset).await;
        assert!(rest.iter().map(|entry| &entry.name).eq(all[2..].iter().map(|entry| &entry.name)), "{rest:?}");
    }
}

/// A client with a fresh kept lock on the root, which has looked up enough absent names to list the root.
async fn knowing(volume: &Volume) -> Client {
    let client = volume.client();
    client.mkdir(Gfid::ROOT, "warm").await.unwrap();
    for _ in 0..2 {
        client.lookup(Gfid::ROOT, "absent").await.unwrap_err();
    }
    tokio::time::sleep(Duration::from_millis(10)).await;
    volume.clear_logs();
    client
}

fn is_quiet(volume: &Volume) -> bool {
    volume.kinds().concat().is_empty()
}

#[tokio::test(start_paused = true)]
async fn under_the_kept_lock_absent_names_are_answered_without_the_bricks() {
    let volume = Volume::new(2);
    let client = knowing(&volume).await;
    assert_eq!(client.lookup(Gfid::ROOT, "new").await.unwrap_err().errno, Errno::ENOENT);
    assert!(is_quiet(&volume));
    client.mkdir(Gfid::ROOT, "new").await.unwrap();
    client.lookup(Gfid::ROOT, "new").await.unwrap();
    client.lookup(Gfid::ROOT, "warm").await.unwrap();
    client.fop(Rmdir { parent: Gfid::ROOT, flags: 0, name: Bytes::from_static(b"new"), xdata: None }).await.unwrap();
    volume.clear_logs();
    assert_eq!(client.lookup(Gfid::ROOT, "new").await.unwrap_err().errno, Errno::ENOENT);
    assert!(is_quiet(&volume));
}

#[tokio::test(start_paused = true)]
async fn names_that_another_client_makes_are_seen() {
    let volume = Volume::new(2);
    let client = knowing(&volume).await;
    volume.client().mkdir(Gfid::ROOT, "theirs").await.unwrap();
    client.lookup(Gfid::ROOT, "theirs").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn without_the_lock_nothing_is_known() {
    let volume = Volume::new(2);
    let client = knowing(&volume).await;
    idle().await;
    volume.clear_logs();
    client.lookup(Gfid::ROOT, "absent").await.unwrap_err();
    assert!(!is_quiet(&volume));
}

#[tokio::test(start_paused = true)]
async fn with_a_brick_away_nothing_is_known() {
    let volume = Volume::new(2);
    let client = knowing(&volume).await;
    volume.bricks[1].set_up(false);
    volume.clear_logs();
    client.lookup(Gfid::ROOT, "absent").await.unwrap_err();
    assert!(!is_quiet(&volume));
}

#[tokio::test(start_paused = true)]
async fn a_rename_onto_another_name_of_the_same_file_leaves_both() {
    let volume = Volume::new(2);
    let client = knowing(&volume).await;
    let (gfid, _) = client.file("a").await;
    client.link(gfid, Gfid::ROOT, "b").await.unwrap();
    client.rename((Gfid::ROOT, "a"), (Gfid::ROOT, "b")).await.unwrap();
    let there = volume.bricks[0].at(&["a"]).is_some();
    assert_eq!(client.lookup(Gfid::ROOT, "a").await.is_ok(), there);
}

#[tokio::test(start_paused = true)]
async fn a_listing_does_not_vouch_for_a_name_in_split_brain() {
    let (volume, mut files) = (Volume::new(2), Vec::new());
    for away in &volume.bricks {
        away.set_up(false);
        files.push(written(&volume.client()).await.0);
        away.set_up(true);
    }
    let reader = volume.client();
    assert!(reader.lookup(Gfid::ROOT, "a").await.is_err());
    for gfid in files {
        drop(reader.fop(mortar_types::fop::Stat { gfid, xdata: None }).await);
    }
    assert_eq!(listed_size(&reader, "a").await, None);
}

/// Lists `a` to `d` from brick 1, one name a page, and lets `event` happen after the first page.
async fn listed_through(volume: &Volume, event: impl AsyncFnOnce(&Client)) -> Vec<Bytes> {
    let client = volume.client_with(reads_second);
    for name in ["a", "b", "c", "d"] {
        client.file(name).await;
    }
    client.layer.quiesce().await;
    let fd = client.fop(Opendir { gfid: Gfid::ROOT, xdata: None }).await.unwrap().fd;
    let (mut names, mut offset, mut event) = (Vec::new(), 0, Some(event));
    loop {
        let page = client.fop(Readdirp { gfid: Gfid::ROOT, fd, offset, size: 201, xdata: None }).await.unwrap().entries;
        let Some(last) = page.last() else { return names };
        offset = last.entry.offset;
        names.extend(page.into_iter().map(|entry| entry.entry.name));
        if let Some(event) = event.take() {
            event(&client).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_listing_does_not_go_on_at_a_copy_that_has_been_away() {
    let volume = Volume::new(2);
    let names = listed_through(&volume, async |client| {
        volume.bricks[1].set_up(false);
        client.unlink(Gfid::ROOT, "c").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[1].set_up(true);
        idle().await;
    });
    assert_eq!(names.await, ["a", "b", "d"]);
}

#[tokio::test(start_paused = true)]
async fn a_listing_goes_on_when_its_child_could_not_open_the_directory_again() {
    let volume = Volume::new(2);
    let names = listed_through(&volume, async |_| {
        let refuses = |kind| if kind == FopKind::Readdirp { Fault::Fail(Errno::EBADFD) } else { Fault::None };
        volume.bricks[1].set_plan(move |call| refuses(call.request.kind()));
    });
    assert_eq!(names.await, ["a", "b", "c", "d"]);
}
