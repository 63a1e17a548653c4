//! A limit on the volume's root: writers on real `replicate` layers fill it and free room again, while bricks judge with the
//! real accounts, and daemons share the room with the real arithmetic.
//!
//! ```text
//!  writers → Replicate → Link → Net → Locks → Meter → Disk
//!                                      daemons ─┘
//! ```

mod daemons;
mod meter;
mod play;

pub(crate) use meter::Meter;
pub(crate) use play::play;
