//! What a heal decides, without doing it: which copies are right, which are stale, what to change and which pending marks
//! to take back. The shell in `mortar-heal` reads the bricks, asks here and carries out the answer under locks.
//!
//! Rules: `docs/compat.md` on AFR's self-heal; their origin is `xlators/cluster/afr/src/afr-self-heal-common.c`
//! (`afr_selfheal_find_direction`) and the `*_finalize_source` functions beside it.
//!
//! **Invariant**: an unaccused copy is never overwritten from an accused one, and where every copy is accused the answer
//! is "split-brain", not a guess.

pub mod blocks;
pub mod data;
pub mod direction;
pub mod entry;
pub mod matrix;
pub mod metadata;
pub mod name;
pub mod undo;
pub mod verdict;

pub use direction::{Direction, find_direction};
pub use matrix::{Matrix, SLOTS};
pub use undo::{Correction, undo, undo_among};
pub use verdict::{HealVerdict, Inspection, Locks, verdict};

/// How a split-brain may be settled: by nothing (the default), by the volume's standing policy
/// (`cluster.favorite-child-policy`) or by a person's command.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Resolve {
    /// Leave the split-brain alone and report it.
    #[default]
    Leave,
    /// The largest file wins (`bigger-file`, policy `size`); a tie settles nothing.
    Size,
    /// The newest change time wins (policy `ctime`).
    Ctime,
    /// The newest modification time wins (`latest-mtime`, policy `mtime`).
    Mtime,
    /// Size and modification time shared by more than half of the copies win (policy `majority`).
    Majority,
    /// This copy wins (`source-brick`).
    Child(mortar_types::SubvolId),
}

/// The parking directory's gfid on every brick: the volume's id with the lowest bit of the first byte flipped.
pub const fn parking_gfid(mut volume_id: mortar_types::Gfid) -> mortar_types::Gfid {
    volume_id.0[0] ^= 1;
    volume_id
}
