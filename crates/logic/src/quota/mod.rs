//! Limits on folders, users and groups (ADR 32).
//!
//! | module | job |
//! |---|---|
//! | `ledger` | what is in each directory of one brick, while it changes and while it is counted |
//! | `terms` | the limits, as a brick's volfile has them |
//! | `accounts` | whether a brick may make a change: the ledger, the limits and its shares of them |
//! | `account` | one brick's state of one limit |
//! | `round` | how the room of a limit is shared among replica sets |
//! | `notice` | what a brick tells clients of the limits above a change, for `df`, and for the move of a directory |

mod account;
mod accounts;
mod ledger;
mod notice;
pub mod round;
mod terms;
#[cfg(test)]
mod tests;

pub use accounts::{Admission, Asker, Demand, Denial, QuotaAccounts, Wish};
pub use ledger::{ChangeTicket, Entry, Ledger, NameKey, Owner, Tally};
pub use notice::{LimitedSpace, Moved, Notice};
pub use terms::{Bounds, QuotaTerms};

use mortar_api::quota::Subject;
use mortar_types::Gfid;
use uuid::Uuid;

/// The API has folders as UUIDs.
pub const fn folder_id(gfid: Gfid) -> Uuid {
    Uuid::from_bytes(gfid.0)
}

pub const fn folder_gfid(id: Uuid) -> Gfid {
    Gfid(id.into_bytes())
}

pub const fn folder(gfid: Gfid) -> Subject {
    Subject::Folder(folder_id(gfid))
}
