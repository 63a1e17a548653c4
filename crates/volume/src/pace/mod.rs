//! Paces background work so that it does not slow applications down. The work takes one of the `slots` for each file,
//! and `probe` measures the bricks to decide how many slots there are ([`mortar_logic::pace`]).

mod probe;
mod slots;

pub use probe::Probe;
pub use slots::{Slot, Slots};
