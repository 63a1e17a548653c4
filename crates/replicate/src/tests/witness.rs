//! Working without a brick, with the permission of the witness.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use mortar_fakes::Fault;
use mortar_logic::replicate::quorum::Quorum;
use mortar_set::SetLayer as _;
use mortar_types::fop::{Opendir, Readdirp, Stat};
use mortar_types::{Errno, FopKind, Fops, Gfid, Moment, Request, SubvolId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{PENDING, Volume};
use crate::{Replicate, WithinReach, Witness};

/// A witness that grants every fence and records the fenced children.
#[derive(Default)]
struct Agreeing(Mutex<Vec<SubvolId>>);

#[async_trait]
impl Witness for Agreeing {
    async fn fence(&self, child: SubvolId) -> Result<(), Errno> {
        self.0.lock().push(child);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn no_brick_is_given_up_for_a_file_that_another_client_is_removing() {
    let volume = Volume::new(2);
    let (other, client) = (volume.client(), volume.client());
    let witness = Arc::new(Agreeing::default());
    client.layer.set_witness(Arc::clone(&witness) as Arc<dyn Witness>);
    let (gfid, _) = other.file("f").await;
    other.layer.quiesce().await;
    let fd = client.open(gfid, 2).await.unwrap();
    // The removal has reached the first brick and not yet the second.
    volume.bricks[0].set_plan(|_| Fault::Fail(Errno::ESTALE));
    client.write((gfid, fd), 0, "x").await.unwrap();
    client.chmod(gfid, 0o600).await.unwrap();
    assert_eq!(*witness.0.lock(), []);
}

#[tokio::test(start_paused = true)]
async fn a_brick_that_fails_a_write_is_given_up_before_the_write_is_acknowledged() {
    let volume = Volume::new(2);
    let client = volume.client();
    let witness = Arc::new(Agreeing::default());
    client.layer.set_witness(Arc::clone(&witness) as Arc<dyn Witness>);
    let file = client.file("f").await;
    let fails =
        |request: &Request| if matches!(request, Request::Write(_)) { Fault::Fail(Errno::EIO) } else { Fault::None };
    volume.bricks[0].set_plan(move |call| fails(&call.request));
    client.write(file, 0, "x").await.unwrap();
    assert_eq!(*witness.0.lock(), [SubvolId(0)]);
}

/// A witness that refuses every fence, as the pool does when the other brick is already fenced.
struct Refusing;

#[async_trait]
impl Witness for Refusing {
    async fn fence(&self, _child: SubvolId) -> Result<(), Errno> {
        Err(Errno::EROFS)
    }
}

#[tokio::test(start_paused = true)]
async fn a_brick_that_must_not_be_given_up_stops_the_changes_that_it_missed_and_no_others() {
    let volume = Volume::new(2);
    let client = volume.client();
    client.layer.set_witness(Arc::new(Refusing));
    let (file, other) = (client.file("f").await, client.file("other").await);
    volume.bricks[1].set_plan(|call| match call.request {
        Request::Write(_) | Request::Create(_) | Request::Setattr(_) => Fault::Fail(Errno::EIO),
        _ => Fault::None,
    });
    // Two writes in a row share a lock and a mark.
    for _ in 0..2 {
        assert_eq!(client.write(file, 0, "x").await.unwrap_err().errno, Quorum::ERRNO);
    }
    assert_eq!(client.create(Gfid::ROOT, "new").await.unwrap_err().errno, Quorum::ERRNO);
    tokio::time::sleep(Duration::from_millis(1)).await;
    let made = volume.bricks[0].at(&["new"]).unwrap();
    assert_eq!(volume.bricks[0].open_count(made.gfid), 0, "nobody could close it");
    assert_eq!(client.chmod(file.0, 0o600).await.unwrap_err().errno, Quorum::ERRNO);
    volume.bricks[1].clear_plan();
    client.write(other, 0, "x").await.unwrap();
    client.create(Gfid::ROOT, "newer").await.unwrap();
    client.chmod(other.0, 0o600).await.unwrap();
}

/// The first brick is fenced and not healed yet. The second one dies at each step of a change in turn.
#[tokio::test(start_paused = true)]
async fn a_fenced_brick_is_not_changed_alone_and_accuses_nobody() {
    for change in [FopKind::Write, FopKind::Setattr, FopKind::Unlink] {
        for step in 0.. {
            let volume = Volume::new(2);
            let client = volume.client();
            client.layer.set_witness(Arc::new(Refusing));
            let file = client.file("f").await;
            client.layer.quiesce().await;
            volume.clear_logs();
            let mut calls = 0..;
            volume.bricks[1].set_plan(move |_| if calls.next() == Some(step) { Fault::Die } else { Fault::None });
            let outcome = match change {
                FopKind::Write => client.write(file, 0, "x").await.map(drop),
                FopKind::Setattr => client.chmod(file.0, 0o600).await.map(drop),
                _ => client.unlink(Gfid::ROOT, "f").await.map(drop),
            };
            client.layer.quiesce().await;
            let [first, second] = [0, 1].map(|at| volume.bricks[at].take_kinds().contains(&change));
            assert_eq!(first, second, "{change:?} at step {step} is sent to one brick alone");
            for copy in [&[][..], &["f"]].into_iter().filter_map(|path| volume.bricks[0].at(path)) {
                let accuses = copy.xattrs.get(PENDING[1]).is_some_and(|counts| counts.iter().any(|byte| *byte != 0));
                assert!(!accuses, "{change:?} at step {step}");
            }
            if outcome.is_ok() {
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_fenced_brick_does_not_answer_a_lookup_that_has_lost_the_other_one() {
    let volume = Volume::new(2);
    volume.client().file("removed").await;
    let client = volume.client();
    client.layer.set_witness(Arc::new(Refusing));
    volume.bricks[1].set_plan(|_| Fault::Die);
    assert_eq!(client.lookup(Gfid::ROOT, "removed").await.unwrap_err().errno, Quorum::ERRNO);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_loses_all_bricks_has_none_fenced() {
    cov_mark::check!(last_answer_fences_nobody);
    let volume = Volume::new(2);
    volume.client().file("f").await;
    let (client, witness) = (volume.client(), Arc::new(Agreeing::default()));
    client.layer.set_witness(Arc::clone(&witness) as Arc<dyn Witness>);
    volume.bricks[1].set_delay(|| Duration::from_millis(10));
    let outage = async {
        tokio::time::sleep(Duration::from_millis(5)).await;
        volume.bricks.iter().for_each(|brick| brick.set_up(false));
    };
    let (found, ()) = tokio::join!(client.lookup(Gfid::ROOT, "f"), outage);
    assert_eq!((found.unwrap_err().errno, &*witness.0.lock()), (Errno::ENOTCONN, &vec![]));
}

struct Abstaining;

#[async_trait]
impl Witness for Abstaining {
    async fn fence(&self, _child: SubvolId) -> Result<(), Errno> {
        Err(Errno::EROFS)
    }

    fn abstains(&self) -> bool {
        true
    }
}

#[tokio::test(start_paused = true)]
async fn a_lead_that_may_fence_nothing_reports_no_loss_while_one_copy_has_the_change() {
    for (witness, is_synced) in [(Arc::new(Abstaining) as Arc<dyn Witness>, true), (Arc::new(Refusing), false)] {
        let volume = Volume::new(2);
        let client = volume.client();
        client.layer.set_witness(witness);
        let file = client.file("f").await;
        client.write(file, 0, "x").await.unwrap();
        super::lost::lose_power(&volume, &[1]).await;
        assert_eq!(client.fsync(file).await.is_ok(), is_synced);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lead_that_may_fence_nothing_leaves_one_full_copy_to_its_client() {
    for (witness, errno) in
        [(Arc::new(Abstaining) as Arc<dyn Witness>, Errno::ENOTCONN), (Arc::new(Refusing), Errno::ENOSPC)]
    {
        let volume = Volume::new(2);
        let client = volume.client();
        client.layer.set_witness(witness);
        let file = client.file("f").await;
        volume.bricks[1].set_plan(|call| {
            if let Request::Write(_) = call.request { Fault::Fail(Errno::ENOSPC) } else { Fault::None }
        });
        assert_eq!(client.write(file, 0, "x").await.unwrap_err().errno, errno);
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_a_new_brick_lacks_is_not_gone_when_the_old_brick_dies_during_a_read() {
    let calls = [(FopKind::Opendir, 1..2), (FopKind::Readdirp, 1..6), (FopKind::Stat, 1..6)];
    for (kind, last_call) in calls.into_iter().flat_map(|(kind, calls)| calls.map(move |call| (kind, call))) {
        let volume = Volume::new(2);
        let writer = volume.client();
        let gfid = writer.mkdir(Gfid::ROOT, "d").await.unwrap();
        writer.layer.quiesce().await;
        volume.bricks[1].exchange();
        let client = volume.client();
        client.layer.set_witness(Arc::new(Refusing));
        let open = || client.fop(Opendir { gfid, xdata: None });
        let fd = open().await.unwrap().fd;
        let mut calls = 0;
        volume.bricks[0].set_plan(move |_| {
            calls += 1;
            if calls == last_call { Fault::Die } else { Fault::None }
        });
        let failure = match kind {
            FopKind::Opendir => open().await.err(),
            FopKind::Stat => client.fop(Stat { gfid, xdata: None }).await.err(),
            _ => client.fop(Readdirp { gfid, fd, offset: 0, size: 4096, xdata: None }).await.err(),
        };
        let errno = failure.map(|failure| failure.errno);
        assert_eq!(errno, Some(Errno::ENOTCONN), "{kind:?}, if the brick dies at its call {last_call}");
    }
}

/// Without a witness, the second brick is cut off at each step of the repair in turn, and before it.
#[tokio::test(start_paused = true)]
async fn a_readers_repair_accuses_no_brick_that_is_out_of_reach() {
    for change in [FopKind::Mkdir, FopKind::Setattr] {
        for step in 0.. {
            let volume = Volume::new(2);
            let mut reader = volume.client();
            reader.look_at(Gfid::ROOT).await;
            reader.ctx.only_reads = true;
            let mut calls = 0..;
            volume.bricks[1].set_plan(move |_| if calls.next() == Some(step) { Fault::Die } else { Fault::None });
            let repair = async |name| match change {
                FopKind::Mkdir => reader.mkdir(Gfid::ROOT, name).await.map(drop),
                _ => reader.chmod(Gfid::ROOT, 0o700).await.map(drop),
            };
            let first = repair("first").await;
            let accusation = volume.counters(0, &[], PENDING[1]);
            assert!(!accusation.contains('1'), "{change:?} at step {step}: {accusation}");
            if first.is_ok() {
                assert!(step > 1, "{change:?} needs a lock and the change itself");
                break;
            }
            assert_eq!(repair("second").await.unwrap_err().errno, Quorum::ERRNO);
            assert!(volume.bricks[0].at(&["second"]).is_none());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_mover_leaves_out_a_full_brick_only_while_it_answers() {
    let volume = Volume::new(2);
    let mover = volume.client();
    let bricks: Vec<_> = volume.bricks.iter().map(|brick| brick.connect() as Arc<dyn Fops>).collect();
    mover.layer.set_witness(Arc::new(WithinReach::new(mover.layer.options(), &bricks).unwrap()));
    let at_mkdir = |fault| {
        volume.bricks[1].set_plan(move |call| if call.request.kind() == FopKind::Mkdir { fault } else { Fault::None });
    };
    at_mkdir(Fault::Fail(Errno::ENOSPC));
    mover.mkdir(Gfid::ROOT, "full").await.unwrap();
    at_mkdir(Fault::Die);
    assert_eq!(mover.mkdir(Gfid::ROOT, "cut").await.unwrap_err().errno, Quorum::ERRNO);
}

/// The mount and its own brick have stood still, and the other brick may have passed the lock on.
#[tokio::test(start_paused = true)]
async fn a_change_under_a_lock_is_not_sent_to_a_brick_that_has_returned_meanwhile() {
    let volume = Volume::new(2);
    let mut client = volume.client_with(|options| options.witness = true);
    client.layer.set_witness(Arc::new(Agreeing::default()));
    let file = client.file("f").await;
    client.write(file, 0, "new").await.unwrap();
    super::idle().await;
    client.ctx.locked_at = Some(Moment::now());
    volume.bricks[0].set_up(false);
    volume.bricks[0].set_up(true);
    super::idle().await;
    assert_eq!(client.write(file, 0, "old").await.unwrap_err().errno, Errno::ENOTCONN);
    assert_eq!(client.unlink(Gfid::ROOT, "f").await.unwrap_err().errno, Errno::ENOTCONN);
    assert!(volume.bricks.iter().all(|brick| brick.at(&["f"]).unwrap().data == b"new"));
    client.ctx.locked_at = Some(Moment::now());
    client.write(file, 0, "own").await.unwrap();
}

/// A witness that has just lifted the fence of every brick that it is asked about.
struct Lifting;

#[async_trait]
impl Witness for Lifting {
    async fn fence(&self, _: SubvolId) -> Result<(), Errno> {
        Ok(())
    }

    fn lifted_at(&self, _: SubvolId) -> Option<Instant> {
        Some(Instant::now())
    }
}

/// The mount has stood still between the check of its lock and the change.
#[tokio::test(start_paused = true)]
async fn a_change_under_a_lock_is_not_sent_to_a_brick_that_has_been_fenced_meanwhile() {
    let volume = Volume::new(2);
    let mut client = volume.client_with(|options| options.witness = true);
    client.layer.set_witness(Arc::new(Lifting));
    let file = client.file("f").await;
    volume.bricks[1].set_up(false);
    client.ctx.locked_at = Some(Moment::now());
    client.ctx.locks_safe_until = Some((Instant::now() + Duration::from_secs(3)).into_std());
    client.write(file, 0, "own").await.unwrap();
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(client.write(file, 0, "old").await.unwrap_err().errno, Errno::ENOTCONN);
    assert_eq!(volume.bricks[0].at(&["f"]).unwrap().data, b"own");
}

#[tokio::test(start_paused = true)]
async fn a_layer_that_has_a_successor_fences_no_brick() {
    let volume = Volume::new(2);
    let old = volume.client_with(|options| options.witness = true);
    let witness = Arc::new(Agreeing::default());
    old.layer.set_witness(Arc::clone(&witness) as Arc<dyn Witness>);
    super::idle().await;
    volume.bricks[1].set_up(false);
    let connections = (0..2).map(|at| Arc::clone(old.layer.children.get(SubvolId(at)))).collect();
    let _new = Replicate::replacing(Some(&old.layer), old.layer.options().clone(), connections);
    volume.bricks[1].set_up(true);
    super::idle().await;
    assert_eq!(old.mkdir(Gfid::ROOT, "late").await.unwrap_err().errno, Errno::ENOTCONN);
    assert_eq!(*witness.0.lock(), []);
}
