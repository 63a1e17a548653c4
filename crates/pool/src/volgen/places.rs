//! Digests of where bricks are. Processes of different releases compare them, so they must not change.

use mortar_logic::pool::{Brick, Volume};
use mortar_logic::replicate::roster::Roster;
use sha2::{Digest as _, Sha256};

pub(super) fn digest_of_places(bricks: &[Brick]) -> u32 {
    short(bricks.iter().fold(Sha256::new(), |hash, brick| hash.chain_update(brick.node).chain_update(&brick.path)))
}

/// The roster of the set of brick `index`. A place is a host's name and a path, because GlusterFS's clients connect
/// anew, and so tell their roster again, only when one of those changes.
pub(super) fn roster(volume: &Volume, index: usize) -> Roster {
    let place = |brick: &Brick| short(Sha256::new().chain_update(&brick.host).chain_update(&brick.path));
    let bricks = volume.bricks[volume.set_of(index)].iter().map(|brick| (brick.brick_id.clone(), place(brick)));
    Roster { version: volume.roster_version, bricks: bricks.collect() }
}

fn short(hash: Sha256) -> u32 {
    let [a, b, c, d, ..]: [u8; 32] = hash.finalize().into();
    u32::from_be_bytes([a, b, c, d])
}
