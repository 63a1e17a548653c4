//! The admin's questions about heal, which the daemon answers by asking the bricks. The healing itself is heald's.
//!
//! | module | job |
//! |---|---|
//! | `info` | what is pending, settling split-brains, comparing replicas |
//! | `connections` | connections to the bricks, kept from one question to the next |
//! | `advice` | why something does not heal and what to do about it, in words |

mod advice;
pub(crate) mod connections;
pub(crate) mod info;
