//! Attributes that are set beside changes of contents or names.

use mortar_set::SetLayer as _;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn set_mtime(gfid: Gfid) -> Setattr {
    let stat = Iatt { mtime: Timespec::new(7, 0), ..Iatt::default() };
    Setattr { gfid, stat, valid: setattr_valid::MTIME, xdata: None }
}

#[tokio::test(start_paused = true)]
async fn a_time_that_is_set_beside_a_write_or_a_create_is_the_same_on_all_copies() {
    for seed in 0..200 {
        let volume = Volume::new(3);
        let (mut writer, other) = (volume.client(), volume.client());
        writer.ctx.time = Some(Timespec::new(2_000_000_000, 0));
        writer.ctx.time_flags = TimeFlags::MTIME.or(TimeFlags::PARENT_MTIME);
        let setter = if seed % 2 == 0 { &other } else { &writer };
        let dir = writer.mkdir(Gfid::ROOT, "d").await.unwrap();
        let file = writer.file("f").await;
        for gfid in [dir, file.0] {
            setter.fop(set_mtime(gfid)).await.unwrap();
        }
        writer.write(file, 0, "old").await.unwrap();
        writer.create(dir, "old").await.unwrap();
        for (at, brick) in (0..).zip(&volume.bricks) {
            let mut rng = SmallRng::seed_from_u64(seed * 3 + at);
            brick.set_delay(move || Duration::from_millis(rng.random_range(1..20)));
        }
        let (of_file, of_dir) = (setter.fop(set_mtime(file.0)), setter.fop(set_mtime(dir)));
        tokio::try_join!(of_file, of_dir, writer.write(file, 0, "new"), writer.create(dir, "new")).unwrap();
        for name in ["f", "d"] {
            let times: Vec<_> = volume.bricks.iter().map(|brick| brick.at(&[name]).unwrap().mtime).collect();
            assert_eq!(times, [times[0]; 3], "{name}, seed {seed}");
        }
        tokio::join!(writer.layer.quiesce(), other.layer.quiesce());
        idle().await;
        volume.assert_clean(&[&["f"], &["d"]]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_attributes_that_writers_touch_take_their_lock() {
    let volume = Volume::new(2);
    let mut client = volume.client();
    let (dir, (file, _)) = (client.mkdir(Gfid::ROOT, "d").await.unwrap(), client.file("f").await);
    let locks_of = async |client: &Client, request: Request| {
        client.layer.quiesce().await;
        client.fops.call(&client.ctx, request).await.unwrap();
        volume.bricks[0].locks_count()
    };
    let set = |gfid, key: &'static str| {
        Setxattr { gfid, flags: 0, dict: Some(Dict::new().with(key, Value::ptr(vec![1]))), xdata: None }.into()
    };
    let remove = |gfid, key: &'static str| Removexattr { gfid, name: key.into(), xdata: None }.into();
    let change = |gfid, valid| Setattr { valid, ..set_mtime(gfid) }.into();
    let cases = [
        (set(file, keys::XATTR_CAPABILITY), 2),
        (remove(file, keys::XATTR_CAPABILITY), 2),
        (set(file, "user.a"), 1),
        (change(file, setattr_valid::MODE | setattr_valid::GID), 1),
        (set(dir, keys::XATTR_ACL_DEFAULT), 2),
        (remove(dir, keys::XATTR_ACL_DEFAULT), 2),
        (set(dir, "user.a"), 1),
        (change(dir, setattr_valid::GID), 2),
        (change(dir, setattr_valid::MODE), 2),
    ];
    for (at, (request, locks)) in cases.into_iter().enumerate() {
        assert_eq!(locks_of(&client, request).await, locks, "case {at}");
    }
    client.ctx = Context::internal(Pid::REBALANCE);
    assert_eq!(locks_of(&client, set_mtime(file).into()).await, 1, "a mover");
}

/// The holder of the metadata lock stands for all that may wait for the file's writers, such as a removal.
#[tokio::test(start_paused = true)]
async fn writers_go_on_while_the_setter_of_a_time_waits_for_the_metadata_lock() {
    cov_mark::check!(stopped_writers_make_way);
    let volume = Volume::new(2);
    let (writer, setter, holder) = (volume.client(), volume.client(), volume.client());
    let file = writer.file("f").await;
    let inode = holder.layer.inodes.get(file.0);
    let hold = holder.layer.locks.hold_inode(&inode, mortar_set::locks::kept::LockKind::Metadata, None).await.unwrap();
    let writing = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        tokio::time::timeout(Duration::from_secs(1), writer.write(file, 0, "new")).await.expect("in time").unwrap();
        drop(hold);
    };
    tokio::join!(setter.fop(set_mtime(file.0)), writing).0.unwrap();
    assert!(volume.bricks.iter().all(|brick| brick.at(&["f"]).unwrap().mtime.sec == 7));
}
