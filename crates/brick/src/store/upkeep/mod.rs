//! What keeps the brick's disk usable and its contents durable.
//!
//! ```text
//! fsync          brings files to the disk, or into the intent log
//! synced_writes  the same for a write that asks for its own sync
//! streams        syncs a quickly growing file in the background
//! shared_sync    one sync of the file system for all callers that want one at the same time
//! commit         syncs the file system before clients forget their changes
//! replay         at the start: restores what the intent log promises
//! space          the reserve of free space, and STATFS
//! spare_room     blocks that are kept for changes which a client has answered already
//! hold           the thread that removes held files when their time has ended
//! landfill       the thread that takes removed trees apart
//! health         the thread that checks whether the disk still answers
//! ```

mod commit;
pub(crate) mod fsync;
pub(crate) mod health;
pub(crate) mod hold;
pub(crate) mod landfill;
pub(crate) mod replay;
pub(crate) mod shared_sync;
pub(crate) mod space;
pub(crate) mod spare_room;
pub(crate) mod streams;
pub(crate) mod synced_writes;
