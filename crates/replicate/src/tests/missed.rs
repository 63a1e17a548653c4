//! A copy that has missed a write of this very client, when the copy that has the write no longer answers for it.

use mortar_fakes::{Call, Fault};
use mortar_logic::replicate::changelog::{Changelog, Slot, TENTATIVE};
use mortar_set::SetLayer as _;
use tokio::time::{Instant, sleep};

use super::*;

/// A file whose second copy has missed the last write. Both bricks are up.
async fn written_on_the_first() -> (Volume, Client, (Gfid, Fd)) {
    let volume = Volume::new(2);
    let client = volume.client();
    let file = client.file("a").await;
    client.write(file, 0, "old").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(false);
    client.write(file, 0, "new").await.unwrap();
    client.layer.quiesce().await;
    volume.bricks[1].set_up(true);
    (volume, client, file)
}

/// Gives the second copy the contents and the time of the first one, as a heal does. No client is told.
async fn heal(volume: &Volume, gfid: Gfid) {
    let source = volume.bricks[0].node(gfid).unwrap();
    let (sink, ctx) = (volume.bricks[1].connect() as Arc<dyn Fops>, Context::default());
    let data = Bytes::from(source.data.to_vec());
    sink.fop(&ctx, Write::new(gfid, Fd::ANONYMOUS, 0, data)).await.unwrap();
    let stat = Iatt { mtime: source.mtime, ..Iatt::default() };
    sink.fop(&ctx, Setattr { gfid, stat, valid: setattr_valid::MTIME, xdata: None }).await.unwrap();
    volume.bricks[0].plant_xattr(gfid, PENDING[1], vec![0; 12]);
}

async fn first_returns(volume: &Volume) {
    sleep(Duration::from_secs(6)).await;
    volume.bricks[0].set_up(true);
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_for_the_copy_that_has_the_last_one() {
    let (volume, client, file) = written_on_the_first().await;
    volume.bricks[0].set_up(false);
    tokio::join!(client.write(file, 3, "er"), first_returns(&volume)).0.unwrap();
    client.layer.quiesce().await;
    volume.assert_healable(&["a"]);
    assert_eq!(client.read(file).await.unwrap(), "newer");
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_the_copy_that_has_the_last_write() {
    let (volume, client, file) = written_on_the_first().await;
    volume.bricks[0].set_up(false);
    assert_eq!(tokio::join!(client.read(file), first_returns(&volume)).0.unwrap(), "new");
}

#[tokio::test(start_paused = true)]
async fn a_file_is_gone_with_the_only_copy_that_had_the_last_write() {
    let (volume, client, file) = written_on_the_first().await;
    // Another client has removed the file there, and the brick has freed it.
    volume.bricks[0].set_plan(|_: &Call| Fault::Fail(Errno::ESTALE));
    assert_eq!(client.read(file).await.unwrap_err().errno, Errno::ESTALE);
    assert_eq!(client.write(file, 3, "er").await.unwrap_err().errno, Errno::ESTALE);
}

/// Servers are restarted one after the other, or one dies some time after the other one was away.
#[tokio::test(start_paused = true)]
async fn a_copy_that_was_healed_unnoticed_serves_alone_at_once() {
    for sets_time_back in [false, true] {
        let (volume, client, file) = written_on_the_first().await;
        if sets_time_back {
            let back = Setattr { gfid: file.0, stat: Iatt::default(), valid: setattr_valid::MTIME, xdata: None };
            client.fop(back).await.unwrap();
            client.layer.quiesce().await;
        }
        heal(&volume, file.0).await;
        volume.bricks[0].set_up(false);
        let began = Instant::now();
        client.write(file, 3, "er").await.unwrap();
        assert_eq!(client.read(file).await.unwrap(), "newer");
        assert_eq!(began.elapsed().as_secs(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_has_missed_a_write_serves_alone_when_the_other_one_stays_away() {
    let (volume, client, file) = written_on_the_first().await;
    volume.bricks[0].set_up(false);
    let began = Instant::now();
    client.write(file, 3, "er").await.unwrap();
    assert_eq!(client.read(file).await.unwrap(), "older");
    assert_eq!(began.elapsed().as_secs(), 15);
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_has_missed_an_own_change_of_names_does_not_tell_the_link_count() {
    for (behind, links) in [(0, 0), (1, 0), (0, 2), (1, 2)] {
        let volume = Volume::new(2);
        let client = volume.client_with(|options| options.read_subvolume = Some(SubvolId(behind)));
        let (gfid, fd) = client.file("a").await;
        client.file("b").await;
        client.layer.quiesce().await;
        let counted = async || client.fop(Fstat { gfid, fd, xdata: None }).await.unwrap().stat.nlink;
        assert_eq!(counted().await, 1);
        volume.bricks[behind].set_plan(|call| match call.request.kind() {
            FopKind::Rename | FopKind::Link => Fault::Fail(Errno::EIO),
            _ => Fault::None,
        });
        if links == 0 {
            client.rename((Gfid::ROOT, "b"), (Gfid::ROOT, "a")).await.unwrap();
        } else {
            client.link(gfid, Gfid::ROOT, "c").await.unwrap();
        }
        assert_eq!(counted().await, links, "copy {behind} is behind");
    }
}

#[tokio::test(start_paused = true)]
async fn the_copy_with_the_write_is_read_if_it_is_accused_only_tentatively() {
    for (count, wanted) in [(TENTATIVE, Ok("new".to_owned())), (TENTATIVE + 1, Err(Errno::EIO))] {
        let volume = Volume::new(2);
        let (client, other) = (volume.client(), volume.client());
        let file = client.file("a").await;
        volume.bricks[0].set_up(false);
        client.write(file, 0, "new").await.unwrap();
        client.layer.quiesce().await;
        volume.bricks[0].set_up(true);
        volume.bricks[0].plant_xattr(file.0, PENDING[1], Changelog::in_slot(Slot::Data, count).to_bytes().to_vec());
        assert_eq!(other.read((file.0, Fd::ANONYMOUS)).await.map_err(|failure| failure.errno), wanted);
    }
}

/// The first of two replicas, which the client prefers, has missed that `a` became `b`, or that it got this second name.
async fn missed_name(is_link: bool) -> (Volume, Client, (Gfid, Fd)) {
    let volume = Volume::new(2);
    let client = volume.client_with(|options| options.read_subvolume = Some(SubvolId(0)));
    let file = client.file("a").await;
    client.layer.quiesce().await;
    volume.bricks[0].set_up(false);
    if is_link {
        client.link(file.0, Gfid::ROOT, "b").await.unwrap();
    } else {
        client.rename((Gfid::ROOT, "a"), (Gfid::ROOT, "b")).await.unwrap();
    }
    client.layer.quiesce().await;
    volume.bricks[0].set_up(true);
    (volume, client, file)
}

async fn link_as_healer(brick: Arc<dyn Fops>, gfid: Gfid) {
    let link = Link { gfid, new_parent: Gfid::ROOT, new_name: "b".into(), xdata: None };
    brick.fop(&Context::default(), link).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_link_count_does_not_show_a_half_healed_rename() {
    let (volume, client, (gfid, fd)) = missed_name(false).await;
    let counted = async || client.fop(Fstat { gfid, fd, xdata: None }).await.unwrap().stat.nlink;
    assert_eq!(counted().await, 1);
    link_as_healer(volume.bricks[0].connect(), gfid).await;
    assert_eq!(counted().await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_doubted_link_count_is_not_shown_while_no_brick_answers_lookups() {
    let (volume, client, (gfid, fd)) = missed_name(false).await;
    let counted = async || client.fop(Fstat { gfid, fd, xdata: None }).await.map(|reply| reply.stat.nlink);
    assert_eq!(counted().await, Ok(1));
    link_as_healer(volume.bricks[0].connect(), gfid).await;
    for brick in &volume.bricks {
        brick.set_plan(
            |call| {
                if call.request.kind() == FopKind::Lookup { Fault::Fail(Errno::ENOTCONN) } else { Fault::None }
            },
        );
    }
    assert_eq!(counted().await, Err(Errno::ENOTCONN.into()));
}

#[tokio::test(start_paused = true)]
async fn a_lookup_shows_no_old_link_count_if_a_heal_ends_before_it_has_asked_the_directories() {
    cov_mark::check!(link_counts_are_asked_for_again);
    let (volume, client, file) = missed_name(true).await;
    // A later change gives both copies one time.
    for brick in &volume.bricks {
        let stat = Iatt { ctime: Timespec::new(1 << 32, 0), ..Iatt::default() };
        let touch = Setattr { gfid: file.0, stat, valid: setattr_valid::CTIME, xdata: None };
        (brick.connect() as Arc<dyn Fops>).fop(&Context::default(), touch).await.unwrap();
    }
    let (mut healer, good) = (Some(volume.bricks[0].connect()), Arc::clone(&volume.bricks[1]));
    volume.bricks[1].set_delay(|| Duration::from_millis(1));
    volume.bricks[0].set_plan(move |call| {
        if call.request.kind() != FopKind::Lookup
            && let Some(healer) = healer.take()
        {
            good.plant_xattr(Gfid::ROOT, PENDING[0], vec![0; 12]);
            tokio::spawn(link_as_healer(healer, file.0));
        }
        Fault::None
    });
    assert_eq!(client.lookup(Gfid::ROOT, "a").await.unwrap().stat.nlink, 2);
}

#[tokio::test(start_paused = true)]
async fn the_replies_to_changes_have_the_link_count_of_the_copy_that_has_missed_no_name() {
    let (_volume, client, file) = missed_name(true).await;
    assert_eq!(client.chmod(file.0, 0o600).await.unwrap().post.nlink, 2);
    assert_eq!(client.write(file, 0, "x").await.unwrap().post.nlink, 2);
    let dir = client.mkdir(Gfid::ROOT, "d").await;
    assert_eq!(client.link(file.0, dir.unwrap(), "c").await.unwrap().stat.nlink, 3);
}
