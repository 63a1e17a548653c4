//! The steps that requests are made of, and the work that follows them in the background.

pub(crate) mod base;
pub(crate) mod directories;
pub(crate) mod locks;
pub(crate) mod markers;
pub(crate) mod permit;
pub(crate) mod pieces;
pub(crate) mod size;
pub(crate) mod sweep;
pub(crate) mod timers;
