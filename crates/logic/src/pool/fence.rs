//! Fenced bricks: what keeps two replicas from splitting (`cluster.quorum-type witness`).
//!
//! A client that works without one brick of a pair first records that in the pool's log. The log lets only one of the two
//! be fenced. So a client that reaches only the other one, which misses what is being written, is refused. When the brick
//! has been healed, the fence is lifted in two steps with a wait between them. During the wait, every client that was
//! told of the fence asks again, and one that still works without the brick reverts the first step.

use super::command::Applied;
use super::refusal::Refusal;
pub use super::v1::Fence;
use super::v1::{PoolConfig, Volume};

/// `cluster.quorum-type`, and its value that asks for fences.
pub const OPTION: &str = "cluster.quorum-type";
pub const WITNESS: &str = "witness";
/// The members that a pool needs to be a witness. Fewer have no majority when one is lost.
pub const MEMBERS_MIN: usize = 3;

/// Whether the volume consists of pairs and has the pool as their witness.
pub fn is_used(volume: &Volume) -> bool {
    volume.option(OPTION) == Some(WITNESS) && volume.layout.group() == 2
}

/// Whether the volume consists of pairs with neither quorum nor witness, so that each copy may be changed alone.
pub fn may_split(volume: &Volume) -> bool {
    let has_quorum = volume.option(OPTION).is_some_and(|quorum| quorum != "none");
    volume.is_replicate() && volume.layout.group() == 2 && !has_quorum
}

pub(super) fn fence(state: &mut PoolConfig, volume: &str, brick: &str) -> Result<Applied, Refusal> {
    let pair = pair_of(state, volume, brick)?;
    let before = state.fences.get(&pair.key);
    match before {
        // Only a fence on the current partner refuses this one. A fence on a brick that has left the pair does not.
        Some(fence) if fence.brick != brick && pair.other == fence.brick => {
            return Err(Refusal::OtherIsFenced { brick: brick.to_owned(), other: fence.brick.clone() });
        }
        Some(fence) if fence.brick == brick && fence.lifting.is_none() => return Ok(Applied::default()),
        _ => {}
    }
    let replaced = state.fences.insert(pair.key, Fence { brick: brick.to_owned(), lifting: None });
    debug_assert!(
        replaced.is_none_or(|fence| fence.brick == brick || fence.brick != pair.other),
        "a fence never takes the place of the fence of the pair's other brick"
    );
    debug_assert!(
        fenced_for_good(state, &state.volumes[volume]).any(|fenced| fenced == brick),
        "fencing a brick reverts the first step of lifting its fence"
    );
    Ok(Applied { changed: true, ..Applied::default() })
}

/// One step of lifting a fence. `done`: the second step, refused if a client has fenced the brick since the first.
pub(super) fn lift(
    state: &mut PoolConfig,
    volume: &str,
    brick: &str,
    number: u64,
    done: bool,
) -> Result<Applied, Refusal> {
    let pair = pair_of(state, volume, brick)?;
    let Some(fence) = state.fences.get_mut(&pair.key).filter(|fence| fence.brick == brick) else {
        return Ok(Applied::default());
    };
    if !done {
        fence.lifting = Some(number);
    } else if fence.lifting == Some(number) {
        state.fences.remove(&pair.key);
    } else {
        return Err(Refusal::OtherCommand(format!("{brick} was fenced again, or another healer lifts the fence")));
    }
    debug_assert!(
        needed(state, &state.volumes[volume]).get(pair.number) == Some(&Needed::Both),
        "from the first step of lifting a fence on, a client that cannot ask the pool needs both bricks"
    );
    Ok(Applied { changed: true, ..Applied::default() })
}

/// Drops all fences of the volume, when it loses its witness or is deleted.
pub(super) fn forget(state: &mut PoolConfig, volume: &Volume) {
    let prefix = format!("{}/", volume.id);
    state.fences.retain(|key, _| !key.starts_with(&prefix));
}

/// Fences are stored by the position of their pair. After bricks have changed or options were reset, this moves each fence to the
/// position that its brick has now, and drops the fences of bricks that are gone and of a volume without a witness.
pub(super) fn follow_bricks(state: &mut PoolConfig, name: &str) {
    let Some(volume) = state.volumes.get(name).cloned() else { return };
    let prefix = format!("{}/", volume.id);
    let fences: Vec<Fence> =
        state.fences.iter().filter(|(key, _)| key.starts_with(&prefix)).map(|(_, fence)| fence.clone()).collect();
    forget(state, &volume);
    for fence in fences {
        if let Ok(pair) = pair_of(state, name, &fence.brick) {
            state.fences.insert(pair.key, fence);
        }
    }
}

struct Pair {
    /// Its place among the pairs of the volume.
    number: usize,
    key: String,
    other: String,
}

fn pair_of(state: &PoolConfig, name: &str, brick: &str) -> Result<Pair, Refusal> {
    let volume = state.volumes.get(name).ok_or_else(|| Refusal::NoSuchVolume(name.to_owned()))?;
    let unknown = || Refusal::OtherCommand(format!("{brick} is no brick that volume {name} can be worked without"));
    if !is_used(volume) {
        return Err(unknown());
    }
    let at = volume.bricks.iter().position(|known| known.brick_id == brick).ok_or_else(unknown)?;
    let other = volume.bricks.get(at ^ 1).ok_or_else(unknown)?.brick_id.clone();
    Ok(Pair { number: at / 2, key: format!("{}/{}", volume.id, at / 2), other })
}

/// The fenced bricks of a volume.
pub fn fenced<'a>(state: &'a PoolConfig, volume: &Volume) -> impl Iterator<Item = &'a str> {
    let prefix = format!("{}/", volume.id);
    // Older versions have kept the fence of a pair that got a third brick.
    let is_used = is_used(volume);
    state
        .fences
        .iter()
        .filter(move |(key, _)| is_used && key.starts_with(&prefix))
        .map(|(_, fence)| fence.brick.as_str())
}

/// Which bricks of a pair a client must reach if it cannot ask the pool itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needed {
    Both,
    First,
    Second,
}

/// The needed bricks of each pair of the volume: both, or the one that is not fenced. A fence that is being lifted no
/// longer counts.
pub fn needed(state: &PoolConfig, volume: &Volume) -> Vec<Needed> {
    let pairs = volume.bricks.chunks(2).enumerate();
    let fenced = pairs.map(|(number, pair)| {
        let fence = state.fences.get(&format!("{}/{number}", volume.id)).filter(|fence| fence.lifting.is_none())?;
        pair.iter().position(|brick| brick.brick_id == fence.brick)
    });
    fenced.map(|at| at.map_or(Needed::Both, |at| if at == 0 { Needed::Second } else { Needed::First })).collect()
}

/// The fenced bricks of a volume whose fence is not being lifted.
pub fn fenced_for_good<'a>(state: &'a PoolConfig, volume: &Volume) -> impl Iterator<Item = &'a str> {
    let prefix = format!("{}/", volume.id);
    let fences = state.fences.iter().filter(move |(key, fence)| key.starts_with(&prefix) && fence.lifting.is_none());
    fences.map(|(_, fence)| fence.brick.as_str())
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::super::change::{AddBricks, Removal};
    use super::super::{Command, Member, NewBrick, NewVolume, VolumeLayout, apply};
    use super::*;

    fn pool(members: u128) -> PoolConfig {
        let mut state = PoolConfig::default();
        let mut bricks = Vec::new();
        for number in 1..=members {
            let (uuid, hostname) = (Uuid::from_u128(number), format!("gfs{number}"));
            if number <= 2 {
                bricks.push(NewBrick { host: hostname.clone(), node: Some(uuid), path: "/b".to_owned() });
            }
            let member = Member { uuid, hostname, other_names: Vec::new(), peer_port: 1, port: 2 };
            apply(&mut state, Command::AddMember { member }).expect("adds");
        }
        let volume = NewVolume::for_test(VolumeLayout::Replicate { replica: 2, arbiter: 0 }, bricks);
        apply(&mut state, Command::CreateVolume(volume)).expect("creates");
        state
    }

    fn set(state: &mut PoolConfig, value: &str) -> Result<Applied, Refusal> {
        let options = vec![(OPTION.to_owned(), value.to_owned())];
        apply(state, Command::SetOptions { volume: "v".to_owned(), options })
    }

    fn fenced_now(state: &PoolConfig) -> Vec<&str> {
        fenced(state, &state.volumes["v"]).collect()
    }

    #[test]
    fn of_two_bricks_only_one_is_worked_without() {
        let mut state = pool(3);
        assert!(fence(&mut state, "v", "v-client-0").is_err(), "not without the option");
        set(&mut state, WITNESS).expect("three members");
        assert!(fence(&mut state, "v", "v-client-0").expect("none is").changed);
        assert!(!fence(&mut state, "v", "v-client-0").expect("it is").changed);
        let refused = fence(&mut state, "v", "v-client-1").expect_err("the other one is");
        assert!(matches!(refused, Refusal::OtherIsFenced { .. }));
        set(&mut state, WITNESS).expect("as it is");
        assert_eq!(fenced_now(&state), ["v-client-0"]);
        set(&mut state, "none").expect("always");
        assert!(fenced_now(&state).is_empty());
    }

    #[test]
    fn a_third_replica_ends_the_fence() {
        let mut state = pool(3);
        set(&mut state, WITNESS).expect("three members");
        fence(&mut state, "v", "v-client-0").expect("none is");
        let bricks = vec![NewBrick { host: "gfs3".to_owned(), node: Some(Uuid::from_u128(3)), path: "/b".to_owned() }];
        let add = AddBricks { volume: "v".to_owned(), bricks, replica: Some(3), arbiter: 0, force: true, first_id: 2 };
        apply(&mut state, Command::AddBricks(add)).expect("adds");
        assert!(state.fences.is_empty());
    }

    #[test]
    fn who_still_works_without_the_brick_keeps_its_fence() {
        let mut state = pool(3);
        set(&mut state, WITNESS).expect("three members");
        let brick = "v-client-1";
        fence(&mut state, "v", brick).expect("none is");
        lift(&mut state, "v", brick, 7, false).expect("begins");
        fence(&mut state, "v", brick).expect("again");
        assert!(lift(&mut state, "v", brick, 7, true).is_err());
        lift(&mut state, "v", brick, 8, false).expect("begins");
        assert!(lift(&mut state, "v", brick, 8, true).expect("nobody came").changed);
        assert!(fence(&mut state, "v", "v-client-0").is_ok());
    }

    #[test]
    fn who_cannot_ask_needs_the_brick_that_is_not_fenced() {
        let mut state = pool(3);
        set(&mut state, WITNESS).expect("three members");
        let now = |state: &PoolConfig| needed(state, &state.volumes["v"]);
        assert_eq!(now(&state), [Needed::Both]);
        fence(&mut state, "v", "v-client-0").expect("none is");
        assert_eq!(now(&state), [Needed::Second]);
        lift(&mut state, "v", "v-client-0", 7, false).expect("begins");
        assert_eq!(now(&state), [Needed::Both]);
        lift(&mut state, "v", "v-client-0", 7, true).expect("ends");
        fence(&mut state, "v", "v-client-1").expect("none is");
        assert_eq!(now(&state), [Needed::First]);
    }

    #[test]
    fn a_fence_stays_with_its_brick_when_an_earlier_pair_is_removed() {
        let mut state = pool(3);
        apply(&mut state, Command::DeleteVolume { name: "v".to_owned() }).expect("deletes");
        let brick = |number, path: &str| NewBrick {
            host: format!("gfs{number}"),
            node: Some(Uuid::from_u128(number)),
            path: path.to_owned(),
        };
        let bricks = vec![brick(1, "/a"), brick(2, "/a"), brick(1, "/b"), brick(2, "/b")];
        let volume = NewVolume::for_test(VolumeLayout::Replicate { replica: 2, arbiter: 0 }, bricks.clone());
        apply(&mut state, Command::CreateVolume(volume)).expect("creates");
        set(&mut state, WITNESS).expect("three members");
        fence(&mut state, "v", "v-client-0").expect("none is");
        fence(&mut state, "v", "v-client-3").expect("none of this pair is");
        let removal = Removal { volume: "v".to_owned(), bricks: bricks[..2].to_vec(), replica: None, force: true };
        apply(&mut state, Command::RemoveBricks(removal)).expect("removes");
        assert_eq!(fenced_now(&state), ["v-client-3"]);
        assert_eq!(needed(&state, &state.volumes["v"]), [Needed::First]);
        assert!(matches!(fence(&mut state, "v", "v-client-2"), Err(Refusal::OtherIsFenced { .. })));
    }

    #[test]
    fn fences_end_when_the_option_is_reset_and_not_with_another_one() {
        let mut state = pool(3);
        set(&mut state, WITNESS).expect("three members");
        fence(&mut state, "v", "v-client-0").expect("none is");
        let reset =
            |key: &str| Command::ResetOptions { volume: "v".to_owned(), key: Some(key.to_owned()), force: false };
        apply(&mut state, reset("performance.write-behind")).expect("resets");
        assert_eq!(fenced_now(&state), ["v-client-0"]);
        apply(&mut state, reset(OPTION)).expect("resets");
        assert!(fenced_now(&state).is_empty());
    }

    #[test]
    fn two_members_are_told_what_they_lack() {
        let refused = set(&mut pool(2), WITNESS).expect_err("nobody could decide").to_string();
        assert!(refused.contains("peer probe") && !refused.contains("  "), "{refused}");
    }
}
