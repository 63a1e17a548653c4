//! Mortar's vocabulary: what every other crate means by gfid, iatt, dict, fop.
//!
//! Nothing here does I/O or knows an encoding. The wire forms are in `mortar-wire`, the disk forms in `mortar-brick`.
#![forbid(unsafe_code)]

mod abilities;
mod along;
mod answers;
mod backlog;
pub mod belief;
pub mod calendar;
pub mod child_set;
pub mod context;
pub mod dict;
pub mod effect;
pub mod errno;
pub mod fop;
pub mod fops;
pub mod gfid;
pub mod iatt;
pub mod key;
pub mod keys;
pub mod name;
pub mod open_flags;
mod remarks;
pub mod subvol;

pub use abilities::{Abilities, DiskSession};
pub use along::{Along, DoneAlong, FirstAttributes, FirstContents, ThenSync};
pub use backlog::{BACKLOG_REPORT_EVERY, Backlog, COMMITTED_AFTER, HANDED_OVER_AFTER};
pub use belief::{Belief, LockTerm, Moment};
pub use child_set::ChildSet;
pub use context::{ClientId, Context, LkOwner, Pid, TimeFlags, TraceId};
pub use dict::{Dict, Value};
pub use effect::Effect;
pub use errno::Errno;
pub use fop::{Fd, FopKind, Reply, Request};
pub use fops::{Exclusivity, Failure, Fop, Fops, Outcome, PROMISED_FOR, RecallGuard, Recalled, Upcall, UpcallSink};
pub use gfid::Gfid;
pub use iatt::{FileType, Iatt, Mdata, Statvfs, Timespec};
pub use name::{EntryName, InvalidName};
pub use remarks::Remarks;
pub use subvol::{SubvolId, SubvolMap};
