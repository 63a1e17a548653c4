//! Which file a rebalance moves where (`dht-rebalance.c` gf_defrag_migrate_single_file, __check_file_has_hardlink,
//! __dht_check_free_space).

use mortar_types::SubvolId;

use super::space::{SpaceLimits, Usage};

/// A file as a rebalance meets it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct File {
    pub hashed: SubvolId,
    pub cached: SubvolId,
    pub size_bytes: u64,
    pub links: u32,
    /// POSIX locks are held on it.
    pub is_locked: bool,
    /// Its two subvolumes have a host in common.
    pub stays_on_a_host: bool,
}

/// What the rebalance was asked for.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Order {
    /// `start force`: also where the target has less room than the source.
    pub force: bool,
    /// The file's subvolume is being removed (`remove-brick start`).
    pub leaves: bool,
    pub limits: SpaceLimits,
}

/// Why a file stays although it is not on its hashed subvolume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Skip {
    /// The file has other hard links, which would lose the data.
    HardLinks,
    Locked,
    /// The target would be fuller than the source.
    WouldUnbalance,
    /// The target would run over its limit, or out of space.
    NoRoom,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MoveDecision {
    /// The file is on its hashed subvolume.
    Stay,
    Move {
        to: SubvolId,
    },
    Skip(Skip),
}

/// Subvolumes whose free space differs by no more than this are equally full; GlusterFS compares whole percents, too.
/// Otherwise a rebalance would leave its last files behind, only because the other half of the files came first.
const EVEN_PERCENT: f64 = 1.0;
/// The default reserve is 1 % of a disk, which is at least this part of each of two bricks on it.
const BORROWED_PART: u64 = 50;

/// Decides whether one file moves. An unknown usage (`None`) never prevents a move.
pub fn decide(file: &File, order: &Order, source: Option<Usage>, target: Option<Usage>) -> MoveDecision {
    if file.hashed == file.cached {
        return MoveDecision::Stay;
    }
    if file.is_locked {
        return MoveDecision::Skip(Skip::Locked);
    }
    if file.links > 1 && !order.leaves {
        return MoveDecision::Skip(Skip::HardLinks);
    }
    let Some(target) = target else { return MoveDecision::Move { to: file.hashed } };
    let after = target.free_bytes.checked_sub(file.size_bytes).map(|free_bytes| Usage {
        free_percent: percent(free_bytes, target.size_bytes),
        free_bytes,
        ..target
    });
    let Some(after) = after else {
        // Two subvolumes on one full disk: the move frees what it takes, and borrows from the brick's reserve meanwhile.
        let shares_the_lack = file.stays_on_a_host && source.is_some_and(|source| source.free_bytes < file.size_bytes);
        let may_borrow = order.force && shares_the_lack && file.size_bytes <= target.size_bytes / BORROWED_PART;
        return if may_borrow { MoveDecision::Move { to: file.hashed } } else { MoveDecision::Skip(Skip::NoRoom) };
    };
    if !order.force && !order.leaves {
        if after.is_full(&order.limits) {
            return MoveDecision::Skip(Skip::NoRoom);
        }
        if let Some(source) = source {
            let left = percent(source.free_bytes.saturating_add(file.size_bytes), source.size_bytes);
            if left > after.free_percent + EVEN_PERCENT {
                return MoveDecision::Skip(Skip::WouldUnbalance);
            }
        }
    }
    MoveDecision::Move { to: file.hashed }
}

fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 100.0 } else { part as f64 * 100.0 / whole as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: File = File {
        hashed: SubvolId(1),
        cached: SubvolId(0),
        size_bytes: 10,
        links: 1,
        is_locked: false,
        stays_on_a_host: false,
    };

    fn order() -> Order {
        Order { force: false, leaves: false, limits: SpaceLimits::default() }
    }

    const fn free(bytes: u64) -> Option<Usage> {
        Some(Usage {
            free_percent: bytes as f64 / 10.0,
            free_bytes: bytes,
            free_inodes_percent: 100.0,
            size_bytes: 1000,
        })
    }

    #[test]
    fn force_moves_a_small_file_between_two_subvolumes_of_one_full_disk() {
        let (shared, forced) = (File { stays_on_a_host: true, ..FILE }, Order { force: true, ..order() });
        assert_eq!(decide(&shared, &forced, free(0), free(0)), MoveDecision::Move { to: SubvolId(1) });
        let large = File { size_bytes: 21, ..shared };
        for (file, order, source) in
            [(shared, order(), 0), (FILE, forced, 0), (large, forced, 0), (shared, forced, 500)]
        {
            assert_eq!(decide(&file, &order, free(source), free(0)), MoveDecision::Skip(Skip::NoRoom));
        }
    }

    #[test]
    fn files_move_towards_room() {
        assert_eq!(decide(&FILE, &order(), free(200), free(900)), MoveDecision::Move { to: SubvolId(1) });
        assert_eq!(decide(&FILE, &order(), free(900), free(200)), MoveDecision::Skip(Skip::WouldUnbalance));
        let forced = Order { force: true, ..order() };
        assert_eq!(decide(&FILE, &forced, free(900), free(200)), MoveDecision::Move { to: SubvolId(1) });
        assert_eq!(decide(&FILE, &forced, free(900), free(5)), MoveDecision::Skip(Skip::NoRoom));
        assert_eq!(decide(&FILE, &order(), free(50), free(105)), MoveDecision::Skip(Skip::NoRoom));
    }

    #[test]
    fn a_noise_of_space_stops_nothing() {
        assert_eq!(decide(&FILE, &order(), free(500), free(500)), MoveDecision::Skip(Skip::WouldUnbalance));
        let small = File { size_bytes: 4, ..FILE };
        assert_eq!(decide(&small, &order(), free(500), free(500)), MoveDecision::Move { to: SubvolId(1) });
    }

    #[test]
    fn hard_links_and_locks_stay_and_the_right_place_is_left() {
        let linked = File { links: 2, ..FILE };
        assert_eq!(decide(&linked, &order(), None, None), MoveDecision::Skip(Skip::HardLinks));
        let leaving = Order { leaves: true, ..order() };
        assert_eq!(decide(&linked, &leaving, None, None), MoveDecision::Move { to: SubvolId(1) });
        assert_eq!(decide(&File { is_locked: true, ..FILE }, &leaving, None, None), MoveDecision::Skip(Skip::Locked));
        assert_eq!(decide(&File { hashed: SubvolId(0), ..linked }, &order(), None, None), MoveDecision::Stay);
    }
}
