//! Changes: lock, mark, do, judge, record which copies missed it, answer.
//!
//! * [`data`]: contents, under a kept lock and one dirty mark for a burst of changes;
//! * [`attributes`]: attributes and xattrs;
//! * [`names`]: entries of directories;
//! * [`confirm`]: lookups because of which a change of a name is acknowledged;
//! * [`led`]: writes that a brick makes, because other clients write to the same file;
//! * [`lost`]: changes that a power cut may have taken from every copy;
//! * [`open`]: opening and syncing directories;
//! * [`stale_stat`]: attributes in the replies of copies that have missed a change of them;
//! * [`syncs`]: syncs, which report such a loss;
//! * [`torn`]: appends of which a power cut has left the size and not the contents;
//! * [`unsynced`]: what a brick may have forgotten when it comes back after a power cut;
//! * [`writers`]: attributes that changes of contents or names touch too.

pub(crate) mod attributes;
pub(crate) mod confirm;
pub(crate) mod data;
mod follow;
pub(crate) mod led;
pub(crate) mod lost;
pub(crate) mod names;
pub(crate) mod open;
mod stale_stat;
pub(crate) mod syncs;
pub(crate) mod torn;
pub(crate) mod unsynced;
mod writers;

use mortar_set::children::Children;
use mortar_types::{Errno, Failure, Outcome};

/// Limits the attempts to begin a change. Each retry costs a round trip and needs another connection to be lost at that
/// moment. Without a limit, a child that is dead but not yet reported down would block a change for ever.
const TRIES_MAX: u32 = 8;

/// Counts the attempts to begin a change.
///
/// The lock of a change is taken on the children that are up. If one of them is lost at that moment, however briefly,
/// less than a quorum may be locked although a quorum is up. The change has not been sent yet, so a retry cannot apply
/// it twice.
#[derive(Default)]
pub(crate) struct Tries(u32);
impl Tries {
    /// Returns `Ok` if a change that could not begin should be retried. Returns `failure` if a child refused the
    /// change, too few children are up, or the attempts are used up.
    pub(crate) fn again(&mut self, children: &Children, failure: Failure) -> Outcome<()> {
        self.0 += 1;
        let again = failure.errno == Errno::ENOTCONN && self.0 < TRIES_MAX && children.is_quorum(children.up());
        if again { Ok(()) } else { Err(failure) }
    }
}
