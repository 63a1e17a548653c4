//! Shares the room of a limit among the replica sets, from what their bricks have given up.
//!
//! The room is what the limit leaves if all sets have answered. Otherwise it is what those have returned that did, so
//! a set that is away keeps its share.

use std::time::Duration;

use mortar_api::quota::{Collected, Share};

/// A daemon asks each of its bricks something at least this often.
pub const PULSE: Duration = Duration::from_millis(500);
/// A brick that has heard nothing for this long defers to the other copies. A round that misses a copy waits that out.
pub const SILENCE: Duration = Duration::from_millis(1500);

/// One replica set, from the answers of its bricks with contents.
struct SetAccount {
    used: u64,
    common: u64,
    need: u64,
    returned: Option<u64>,
}

impl SetAccount {
    /// `None` if no brick has counted. A copy may lack changes or a round, so the fullest and the latest count.
    fn of(bricks: &[Collected]) -> Option<Self> {
        let (used, common) = bricks.iter().filter_map(|brick| Some((brick.used?, brick.common))).max()?;
        let returned = bricks.iter().filter_map(|brick| brick.returned);
        let returned = returned.max_by_key(|(ballot, room)| (*ballot, std::cmp::Reverse(*room))).map(|(_, room)| room);
        Some(Self { used, common, need: bricks.iter().map(|brick| brick.need).max()?, returned })
    }
}

/// The new share of each set. Sets with waiting changes come first, and the rest is split evenly.
pub fn share(sets: &[Vec<Collected>]) -> Vec<Option<Share>> {
    let accounts: Vec<Option<SetAccount>> = sets.iter().map(|bricks| SetAccount::of(bricks)).collect();
    let present = || accounts.iter().flatten();
    let common = present().map(|set| set.common).max().unwrap_or(0);
    let used = present().fold(common, |sum, set| sum.saturating_add(set.used.saturating_sub(set.common)));
    let left = sets.iter().flatten().map(|brick| brick.limit).min().unwrap_or(0).saturating_sub(used);
    let returned = present().filter_map(|set| set.returned).reduce(u64::saturating_add);
    let all_room = match returned {
        _ if present().count() == sets.len() => left,
        Some(returned) => returned.min(left),
        None => return vec![None; sets.len()],
    };
    let mut rooms = split(all_room, &present().map(|set| set.need).collect::<Vec<_>>()).into_iter();
    let share = |set: &SetAccount, room: u64| Share {
        room,
        room_of_others: all_room - room,
        use_of_others: used.saturating_sub(set.used),
    };
    accounts.iter().map(|set| Some(share(set.as_ref()?, rooms.next()?))).collect()
}

fn split(room: u64, needs: &[u64]) -> Vec<u64> {
    let mut rest = room;
    let mut take = |need: &u64| rest.checked_sub(*need).map_or(0, |left| std::mem::replace(&mut rest, left) - left);
    let mut rooms: Vec<u64> = needs.iter().map(&mut take).collect();
    match needs.iter().zip(&rooms).position(|(need, room)| room < need) {
        // A need is a sum, and some of its changes may fit.
        Some(unmet) => rooms[unmet] += rest,
        None => {
            let count = needs.len() as u64;
            (0..).zip(&mut rooms).for_each(|(at, room)| *room += rest / count + u64::from(at < rest % count));
        }
    }
    debug_assert!(needs.is_empty() || rooms.iter().sum::<u64>() == room, "a round shares exactly its room");
    rooms
}
