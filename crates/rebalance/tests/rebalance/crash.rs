//! Interrupted moves: after every single fop, the mover's connections to the source, the target or both break. A second
//! mover must then bring the file to the target, complete and without duplicates.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use mortar_logic::distribute::linkto;
use mortar_rebalance::{File, Moved};
use mortar_types::fop::{Link, Mknod, Rename, Symlink};
use mortar_types::{Dict, Gfid, Request, SubvolId, Value, keys};

use crate::fixture::{OnBrick, SOURCE, TARGET, Volume, name, user};

/// More fops than a move takes, on one connection.
const FOPS_MAX: i64 = 40;

#[derive(Clone, Copy, Debug)]
enum Cut {
    /// The mover dies: every connection breaks.
    Mover,
    Source,
    Target,
    /// One brick of the source, or of the target.
    Brick(usize, usize),
    /// The mover dies when brick `ahead` of each set has got one fop more than the other. The next mover reads from
    /// `reader`.
    Between {
        ahead: usize,
        reader: usize,
    },
}

async fn round(volume: &Volume, cut: Cut, after: i64, content: &[u8]) -> bool {
    let file_name = format!("f{after}");
    let client = volume.stack();
    let file = client.create(&file_name, content, 0o2640).await;
    let mover = volume.stack();
    for (set, connections) in mover.connections.iter().enumerate() {
        for (brick, connection) in connections.iter().enumerate() {
            let cuts = match cut {
                Cut::Mover | Cut::Between { .. } => true,
                Cut::Source => set == 0,
                Cut::Target => set == 1,
                Cut::Brick(cut_set, cut_brick) => (set, brick) == (cut_set, cut_brick),
            };
            if cuts {
                let more = matches!(cut, Cut::Between { ahead, .. } if ahead == brick);
                connection.cut_after(after + i64::from(more));
            }
        }
    }
    let outcome = mover.migrate(&file).await;
    let complete = matches!(outcome, Ok(Moved::Moved(_)));
    let files = [volume.files(SOURCE, &file_name), volume.files(TARGET, &file_name)].concat();
    let count = files.len();
    assert!(files.iter().any(|file| file.content == content), "{cut:?} after {after}: {outcome:?}, {count} files");
    for connection in mover.connections.iter().flatten() {
        connection.cut();
    }

    let second = match cut {
        Cut::Between { reader, .. } => volume.stack_reading(Some(SubvolId(reader))),
        _ => volume.stack(),
    };
    let outcome = second.migrate(&file).await;
    if !matches!(cut, Cut::Brick(..)) {
        let arrived = volume.assert_moved(&file_name);
        assert!(arrived.content == content, "{cut:?} after {after}: {outcome:?}");
        assert_eq!(arrived.mode, 0o2640, "{cut:?} after {after}");
    }
    complete
}

/// With our own bricks and with GlusterFS's.
async fn rounds_on_replicas(cut: Cut, content: &[u8]) {
    rounds(&Volume::replicated(), cut, content).await;
    rounds(&Volume::without_compounds(), cut, content).await;
}

async fn rounds(volume: &Volume, cut: Cut, content: &[u8]) {
    let mut complete = 0;
    for after in 0..FOPS_MAX {
        // Marks from an earlier round must not hide a name that this round leaves behind.
        volume.forget_missed_names();
        if round(volume, cut, after, content).await {
            complete += 1;
        }
    }
    assert!(complete > 0, "the cuts must reach beyond the last fop");
}

#[tokio::test]
async fn a_mover_that_dies_at_any_fop_loses_nothing() {
    rounds_on_replicas(Cut::Mover, b"content").await;
    rounds(&Volume::plain(), Cut::Mover, b"content").await;
}

/// Of two copies that are not accused, only one has the mover's last change.
#[tokio::test]
async fn a_mover_that_dies_between_two_bricks_loses_nothing_whichever_is_read_then() {
    for (ahead, reader) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        rounds_on_replicas(Cut::Between { ahead, reader }, b"content").await;
    }
}

/// A file whose move has made only the second brick of the target the file. `None` if a cut there leaves another state.
async fn half_flipped(volume: &Volume, file_name: &str, after: i64) -> Option<File> {
    let file = volume.stack().create(file_name, b"content", 0o640).await;
    let mover = volume.stack();
    mover.connections[1].iter().for_each(|connection| connection.cut_after(after));
    drop(mover.migrate(&file).await);
    let is_marked = volume.on_brick(SOURCE, 0, file_name)?.mode == 0o3640;
    let copy = volume.on_brick(TARGET, 0, file_name)?;
    (is_marked && copy.is_link() && copy.content == b"content").then(|| {
        std::fs::set_permissions(volume.path(TARGET, 1, file_name), Permissions::from_mode(0o640)).unwrap();
        file
    })
}

#[tokio::test]
async fn a_flip_on_one_brick_counts_or_is_revoked_before_the_copy_is_emptied() {
    let volume = Volume::without_compounds();
    let mut flip = 0;
    while half_flipped(&volume, &format!("f{flip}"), flip).await.is_none() {
        flip += 1;
        assert!(flip < FOPS_MAX, "no cut meets the flip");
    }
    let seen = volume.stack_reading(Some(SubvolId(0))).lookup(TARGET, &format!("f{flip}")).await.unwrap();
    assert_eq!(seen.mode, 0o100_640);

    cov_mark::check!(possible_flip_is_revoked);
    let mut emptied = 0;
    for after in 0..FOPS_MAX {
        let (volume, file_name) = (Volume::without_compounds(), "mail");
        let Some(file) = half_flipped(&volume, file_name, flip).await else { continue };
        let second = volume.stack();
        second.connections[1][1].cut();
        second.connections[1][0].cut_after(after);
        drop(second.migrate(&file).await);
        if let Some(copy) = volume.on_brick(TARGET, 0, file_name).filter(|copy| copy.content.is_empty()) {
            emptied += 1;
            assert_ne!(
                copy.xattrs["trusted.afr.v-client-3"][4..8],
                [0; 4],
                "after {after}: a heal may spread the flip"
            );
        }
    }
    assert!(emptied > 0);
}

/// Without its link file, another client could make the name a second time.
#[tokio::test]
async fn a_move_that_is_given_up_leaves_an_empty_link_file_where_the_name_belongs() {
    let (volume, mut given_up) = (Volume::without_compounds(), 0);
    for after in 0..FOPS_MAX {
        let file_name = format!("f{after}");
        let file = volume.stack().create(&file_name, b"content", 0o640).await;
        let mover = volume.stack();
        mover.connections[1].iter().for_each(|connection| connection.cut_after(after));
        drop(mover.migrate(&file).await);
        drop(mover);
        let is_marked = volume.on_brick(SOURCE, 0, &file_name).is_some_and(|source| source.mode == 0o3640);
        let copy = || volume.on_brick(TARGET, 0, &file_name).filter(OnBrick::is_link).map(|link| link.content);
        if is_marked && copy().is_some() {
            given_up += 1;
            assert_eq!(volume.stack().migrate_to(SOURCE, &file, false).await, Ok(Moved::Link));
            assert_eq!(copy(), Some(Vec::new()), "after {after}");
            assert_eq!(volume.on_brick(SOURCE, 0, &file_name).map(|source| source.mode), Some(0o640));
        }
    }
    assert!(given_up > 0, "no cut meets the copy");
}

#[tokio::test]
async fn a_source_that_dies_at_any_fop_loses_nothing() {
    rounds_on_replicas(Cut::Source, b"content").await;
    rounds(&Volume::plain(), Cut::Source, b"content").await;
}

#[tokio::test]
async fn a_target_that_dies_at_any_fop_loses_nothing() {
    rounds_on_replicas(Cut::Target, b"content").await;
    rounds(&Volume::plain(), Cut::Target, b"content").await;
}

#[tokio::test]
async fn one_brick_that_dies_at_any_fop_loses_nothing() {
    for (set, brick) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        rounds_on_replicas(Cut::Brick(set, brick), b"content").await;
    }
}

#[tokio::test]
async fn a_large_file_can_be_cut_off_too() {
    let content: Vec<u8> = (0..300_000_u32).map(|at| (at / 7) as u8).collect();
    rounds_on_replicas(Cut::Mover, &content).await;
    for (ahead, reader) in [(0, 1), (1, 0)] {
        rounds_on_replicas(Cut::Between { ahead, reader }, &content).await;
    }
}

/// Clients that met the copy and clients that still met the old inode have each given the file another name since.
#[tokio::test]
async fn a_file_that_got_names_at_both_ends_of_a_cut_off_move_becomes_one_again() {
    let volume = Volume::plain();
    let mut met = 0;
    for after in 0..FOPS_MAX {
        let (old, new, linked) = (format!("f{after}"), format!("r{after}"), format!("l{after}"));
        let client = volume.stack();
        let file = client.create(&old, b"content", 0o640).await;
        let mover = volume.stack();
        mover.connections.iter().flatten().for_each(|connection| connection.cut_after(after));
        drop(mover.migrate(&file).await);
        drop(mover);
        let is_marked = volume.on_brick(SOURCE, 0, &old).is_some_and(|file| file.mode & 0o3000 == 0o3000);
        if !is_marked || volume.files(TARGET, &old).is_empty() {
            continue;
        }
        met += 1;
        let (old_parent, new_parent) = (Gfid::ROOT, Gfid::ROOT);
        let rename = Rename { old_parent, new_parent, old_name: name(&old), new_name: name(&new), xdata: None };
        client.fops(TARGET).fop(&user(1002), rename).await.unwrap();
        client.write(TARGET, file.gfid, 0, b"CON").await.unwrap();
        let link = Link { gfid: file.gfid, new_parent, new_name: name(&linked), xdata: None };
        client.fops(SOURCE).fop(&user(1002), link).await.unwrap();
        let moved = volume.stack().migrate(&File { name: name(&linked), ..file }).await;
        assert!(matches!(moved, Ok(Moved::Moved(_))), "after {after}: {moved:?}");
        for name in [&new, &linked] {
            assert_eq!(volume.assert_moved(name).content, b"CONtent", "{name}");
        }
        assert_eq!(volume.files(SOURCE, &old), []);
    }
    assert!(met > 0, "no move was cut off between the flip and the end");
}

const SYMLINK: u32 = 0o120_777;
const FIFO: u32 = 0o010_644;
const REGULAR: u32 = 0o100_644;

/// Makes an empty file with two names at the source, and a link file under each name at the target.
async fn with_link_files(volume: &Volume, names: &[String; 2], mode: u32) -> File {
    let (stack, gfid, parent) = (volume.stack(), Gfid::random(), Gfid::ROOT);
    let (xdata, first) = (Dict::new().with(keys::GFID_REQ, Value::Gfid(gfid)), name(&names[0]));
    let made: Request = if mode == SYMLINK {
        Symlink { parent, name: first.clone(), umask: 0, target: name("far"), xdata: Some(xdata.clone()) }.into()
    } else {
        Mknod { parent, dev: 0, mode, umask: 0, name: first.clone(), xdata: Some(xdata.clone()) }.into()
    };
    stack.fops(SOURCE).call(&user(1000), made).await.unwrap();
    let link = Link { gfid, new_parent: parent, new_name: name(&names[1]), xdata: None };
    stack.fops(SOURCE).fop(&user(1000), link).await.unwrap();
    let pointer = linkto::value(stack.subvolumes[SOURCE].name());
    let xdata = Some(xdata.with(keys::INTERNAL_FOP, Value::str("yes")).with(keys::XATTR_DHT_LINKTO, pointer));
    for each in names {
        let link_file = Mknod { parent, dev: 0, mode: 0o101_000, umask: 0, name: name(each), xdata: xdata.clone() };
        stack.fops(TARGET).fop(&user(1000), link_file).await.unwrap();
    }
    File { parent, name: first, gfid }
}

/// Cuts a move off after some fops, and checks that the target has the `other` name. Returns whether the move has ended.
async fn move_keeps_name(volume: &Volume, file: &File, other: &str, after: i64) -> bool {
    let mover = volume.stack();
    mover.connections.iter().flatten().for_each(|connection| connection.cut_after(after));
    let is_complete = mover.migrate_with(file, true).await == Ok(Moved::Moved(0));
    drop(mover);
    assert_eq!(volume.stack().lookup(TARGET, other).await.map(|stat| stat.gfid), Ok(file.gfid), "{after}");
    is_complete
}

/// In a settled directory, clients look for a name only where it belongs. A lock file that is missing there gets a
/// second owner.
#[tokio::test]
async fn the_other_name_of_a_file_is_at_the_target_at_every_moment() {
    cov_mark::check!(link_file_keeps_a_present_name);
    let volume = Volume::replicated();
    for after in 0..2 * FOPS_MAX {
        let names = [format!("first{after}"), format!("other{after}")];
        let file = with_link_files(&volume, &names, REGULAR).await;
        let is_complete = move_keeps_name(&volume, &file, &names[1], after).await;
        if is_complete {
            return;
        }
    }
    panic!("no move ends");
}

#[tokio::test]
async fn the_other_name_of_a_special_file_is_at_the_target_at_every_moment() {
    for (volume, mode) in [(Volume::replicated(), SYMLINK), (Volume::replicated(), FIFO), (Volume::plain(), FIFO)] {
        for after in 0.. {
            let names = [format!("first{after}"), format!("other{after}")];
            let file = with_link_files(&volume, &names, mode).await;
            let is_complete = move_keeps_name(&volume, &file, &names[1], after).await;

            let stack = volume.stack();
            stack.migrate_with(&file, true).await.unwrap();
            for each in &names {
                let stat = stack.lookup(TARGET, each).await.unwrap();
                assert_eq!((stat.is_regular(), stat.nlink), (false, 2), "{each}");
                assert!(stack.lookup(SOURCE, each).await.is_err(), "{each}");
            }
            if is_complete {
                break;
            }
            assert!(after < 2 * FOPS_MAX, "no move ends");
        }
    }
}
