//! What the mount remembers of its processes' file locks. The requests to the bricks are made in `bridge::locking`.

pub mod book;
pub mod kept;
