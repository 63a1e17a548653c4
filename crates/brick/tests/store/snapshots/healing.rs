//! A seeded simulation of the heal of the past: two stores take turns to be away, miss snapshots and lose their disks.

use mortar_logic::snapshot::heal::{PastStep, next_step};
use mortar_types::fop::Symlink;

use super::*;

const POOL: ViewRights = ViewRights { is_of_pool: true, folder: None, is_squashed: false };

/// Leaves out what [`catch_up`] does not copy: times, and the links in a landfill.
fn timeless(mut picture: Picture) -> Picture {
    picture.values_mut().for_each(|(_, [_, _, links], times, ..)| (*links, *times) = Default::default());
    picture
}

/// Makes the files of `sink` those of `source`, as a heal does: by the shortest way, and with the same gfids.
fn catch_up(source: &Brick, sink: &Brick) {
    let (wanted, there) = (picture(source, &*source.store), picture(sink, &*sink.store));
    let split = |path: &str| path.rsplit_once('/').map(|(above, name)| (above.to_owned(), name.to_owned())).unwrap();
    let is_stale = |path: &str| there.get(path).map(|it| it.0) != wanted.get(path).map(|it| it.0);
    let goes = |path: &String| path.match_indices('/').any(|(at, _)| is_stale(&path[..at])) || is_stale(path);
    for path in there.keys().rev().filter(|path| goes(path)) {
        let (above, name) = split(path);
        sink.unlink(there[&above].0, &name).or_else(|_| sink.rmdir(there[&above].0, &name)).unwrap();
    }
    for (path, (gfid, ..)) in &wanted {
        let (gfid, stat) = (*gfid, source.stat(*gfid).unwrap());
        if goes(path) {
            let (above, text) = split(path);
            let (parent, name, umask) = (wanted[&above].0, bytes(&text), 0);
            let xdata = gfid_req(gfid).map(|xdata| xdata.with(INTERNAL_FOP, Value::Int(1)));
            let made = if stat.is_dir() {
                sink.call(Mkdir { parent, mode: 0o755, umask, name, xdata }).map(drop)
            } else if stat.is_regular() {
                sink.call(Mknod { parent, dev: 0, mode: 0o100_644, umask, name, xdata }).map(drop)
            } else {
                let target = source.call(Readlink { gfid, size: 4096, xdata: None }).unwrap().target;
                let new = |_| sink.call(Symlink { parent, name, umask, target, xdata }).map(drop);
                sink.link(gfid, parent, &text).map(drop).or_else(new)
            };
            made.unwrap_or_else(|errno| panic!("{path}: {errno}"));
        }
        if stat.is_regular() {
            let (new, old) = (source.read_all(gfid).unwrap(), sink.read_all(gfid).unwrap());
            for (at, block) in (0..).step_by(4096).zip(new.chunks(4096)) {
                if old.get(at..at + block.len()) != Some(block) {
                    sink.write(gfid, Fd::ANONYMOUS, at as u64, block).unwrap();
                }
            }
            if old.len() > new.len() {
                sink.call(Truncate { gfid, offset: stat.size, xdata: None }).unwrap();
            }
        }
        let own = sink.stat(gfid).unwrap();
        if (own.uid, own.mode) != (stat.uid, stat.mode) {
            sink.call(Setattr { gfid, stat, valid: setattr_valid::UID | setattr_valid::MODE, xdata: None }).unwrap();
        }
        match (source.getxattr(gfid, "user.x"), sink.getxattr(gfid, "user.x")) {
            (new, old) if new == old => {}
            (Ok(new), _) => sink.setxattr(gfid, "user.x", &new).unwrap(),
            _ => drop(sink.call(mortar_types::fop::Removexattr { gfid, name: bytes("user.x"), xdata: None }).unwrap()),
        }
    }
    assert_eq!(timeless(picture(sink, &*sink.store)), timeless(wanted));
}

/// The first store gets the changes.
struct Pair {
    stores: [Brick; 2],
    album: Album,
}

impl Pair {
    fn tell(&self) {
        self.stores.iter().for_each(|it| it.store.reconfigure(self.album.options(it.root())));
    }

    fn take(&mut self, on_both: bool) {
        let [first, second] = &self.stores;
        if on_both {
            catch_up(first, second);
            let held = second.runtime.block_on(second.store.hold_changes());
            second.runtime.block_on(second.store.take_snapshot(self.album.last + 1, held)).unwrap();
        }
        self.album.take(first);
        self.tell();
    }

    /// Returns whether the store lacked a snapshot.
    fn heal(&mut self, sink: usize) -> bool {
        let held = self.stores.each_ref().map(|it| it.store.holdings().held);
        let wanted: Vec<u64> = self.album.pictures.keys().copied().collect();
        match next_step(&wanted, &held.each_ref().map(Some), sink) {
            None => return false,
            Some(PastStep::Cut) => self.take(true),
            Some(PastStep::Copy { source, number, until }) => {
                let (own, view) = (&self.stores[sink], self.stores[source].store.view(number, POOL).unwrap());
                let healed = own.runtime.block_on(own.store.heal_snapshot(number, until, view));
                assert!(matches!(healed, Ok(()) | Err(Errno::EAGAIN)), "{healed:?}");
            }
        }
        true
    }

    fn check(&self, seed: u64) {
        for (number, taken) in &self.album.pictures {
            for store in &self.stores {
                let Some(view) = store.store.view(*number, POOL) else { continue };
                let (taken, shown) = (timeless(taken.clone()), timeless(picture(store, &*view)));
                let differs = taken.keys().chain(shown.keys()).find(|path| taken.get(*path) != shown.get(*path));
                assert_eq!(differs.map(|path| (seed, number, path, taken.get(path), shown.get(path))), None);
            }
        }
    }
}

#[test]
fn each_store_gets_the_snapshots_that_it_has_missed_and_keeps_its_own() {
    let seeds = std::env::var("MORTAR_SEEDS").map_or(4, |count| count.parse().unwrap());
    for seed in 0..seeds {
        let (Some(first), Some(second)) = (brick(), brick()) else { return };
        let (mut pair, mut churn) = (Pair { stores: [first, second], album: Album::default() }, Churn::new(seed));
        for _ in 0..30 {
            (0..churn.draw(50)).for_each(|_| churn.step(&pair.stores[0]));
            match churn.draw(14) {
                0..=4 => pair.take(false),
                5 | 6 => pair.take(true),
                7 | 8 => {
                    churn.open.drain(..).for_each(|(gfid, fd)| pair.stores[0].release(gfid, fd));
                    catch_up(&pair.stores[0], &pair.stores[1]);
                    pair.stores.reverse();
                }
                9 => {
                    let at = churn.draw(pair.album.pictures.len() as u64 + 1) as usize;
                    pair.album.pictures.keys().nth(at).copied().map(|number| pair.album.pictures.remove(&number));
                    pair.tell();
                }
                10 => {
                    while pair.heal(0) {}
                    pair.stores[1] = brick().unwrap();
                    pair.tell();
                }
                step => _ = pair.heal(step as usize % 2),
            }
            pair.check(seed);
        }
        while pair.heal(0) || pair.heal(1) {}
        while let Some(number) = pair.album.pictures.keys().nth(pair.album.pictures.len() / 2).copied() {
            assert!(pair.stores.iter().all(|it| it.store.holdings().held.iter().eq(pair.album.pictures.keys())));
            pair.check(seed);
            pair.album.pictures.remove(&number);
            pair.tell();
        }
    }
}
