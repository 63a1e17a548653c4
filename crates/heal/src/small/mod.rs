//! Heal of small files: attributes and content under all of a heal's locks at once.
//!
//! The parts of a heal ([`crate::metadata`], [`crate::data`]) each lock, look and mark for themselves. For a small file that costs
//! several times the copying. Here one [`plan`] says what the copies of a file need, and [`messages`] carries it out for
//! one or many files in a few messages, which only Mortar's bricks take. [`new_files`] brings files together with their
//! names in the same way.
//!
//! Any case that is not simple ("plain"), such as a lock in use, split-brain, copies that differ without a mark, or a
//! failed request, is left to those general heals. They can start over, because the marks are taken back last.

pub(crate) mod messages;
pub(crate) mod new_files;
mod plan;

use mortar_types::Gfid;

use crate::Healed;
use crate::set::Session;

/// The largest file that is copied whole, without comparing it first.
pub(crate) const BYTES_MAX: u64 = 64 << 10;

/// Heals a small file. `None`: the file needs the general heal, which may repeat whatever was done.
pub(crate) async fn heal(session: &Session<'_>, gfid: Gfid) -> Option<Healed> {
    if !session.all_compound() {
        return None;
    }
    messages::heal(session, &[gfid]).await.pop().flatten()
}
