//! Heal: making the copies of a replica set equal again, as the bricks' changelogs and indexes demand.
//!
//! * [`healable`]: all that [`daemon`], [`sweep`] and [`info`] know of a set of bricks;
//! * [`set`]: the replica set and one heal's session on it; [`lock`], [`look`]: the first steps of every heal;
//! * [`data`], [`metadata`], [`entry`]: one kind of heal each, of one inode; [`inode`]: all three; `small`: small files, with attributes and content
//!   at once;
//! * [`index`], [`sweep`]: what is pending, and healing all of it; [`progress`]: how far that is; [`info`]: a list of it; [`under_way`]: files that
//!   clients are working on, which can wait;
//! * `stand_in`: accusing a brick after its power cut, for mounts that cannot;
//! * [`resolve`]: settling split-brain as an admin decides;
//! * [`daemon`]: the process `mortar heald`; [`hook`]: heal on access, in a client.
//!
//! `mortar_logic::heal` decides which copies are right. While bricks of a replica set are away, the others heal each
//! other, as long as fewer are away than a change needs: then at least one brick that is up has every acknowledged change
//! ([`Healable::healable`]). Their marks against the absent ones stand.
//!
//! **Invariants**: nothing is changed without the lock that clients take for the same change; marks are taken back only
//! after the change that they stand for was made and is on disk ([`durable`]), and only as far as they were read; every
//! step can be repeated, so the next heal finishes one that was interrupted anywhere.
#![forbid(unsafe_code)]

mod calls;
mod checksum;
pub mod daemon;
pub mod data;
mod durable;
pub mod entry;
pub mod error;
pub mod healable;
pub mod hook;
pub mod index;
pub mod info;
pub mod inode;
mod judge;
mod listing;
pub mod lock;
pub mod look;
pub mod metadata;
mod parking;
pub mod progress;
pub mod resolve;
pub mod set;
mod small;
mod stand_in;
mod survey;
pub mod sweep;
pub mod under_way;
pub mod verify;
pub mod volfile;

pub use calls::Calls;
pub use error::{Error, SplitBrain};
pub use healable::Healable;
pub use set::{ReplicaSet, Session};

use mortar_types::Gfid;

/// The result of the heal of one inode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HealOutcome {
    /// Something was changed. All copies are good now, unless [`Healed::left`] has an error.
    Healed(Healed),
    /// All copies were good.
    Clean,
    /// It exists on no brick any more.
    Gone,
}

/// What a heal did.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Healed {
    /// Something was changed on some brick, even if only marks.
    pub changed: bool,
    /// Content bytes written, over all sinks.
    pub bytes: u64,
    /// Inodes to be healed next: made on a sink and empty there, or found to differ in size.
    pub follow: Vec<Gfid>,
    /// Inodes that were made on a sink with their contents and attributes.
    pub whole: Vec<Gfid>,
    /// The first reason why a part was not healed, if any.
    pub left: Option<Error>,
}

impl Healed {
    pub(crate) fn add(&mut self, other: Self) {
        self.changed |= other.changed;
        self.bytes += other.bytes;
        self.follow.extend(other.follow);
        self.whole.extend(other.whole);
        if self.left.is_none() {
            self.left = other.left;
        }
    }
}
