//! The pool's configuration as a pure state machine.
//!
//! [`PoolConfig`] is what the members agree on, [`Command`] is an entry of their log, [`apply`] is the only way to change one
//! by the other. It is deterministic: ids, passwords and times come with the command, so that every member that applies
//! the same log holds the same state. A command that is refused leaves the state as it was.
//!
//! Checks that need a disk (is the brick's directory fit) or the network (does the host answer) are the daemon's; those
//! that need only the state are here, and run both before the command is proposed and when it is applied.
//!
//! | module | job |
//! |---|---|
//! | `v1`, `command`, `refusal` | the stored types, the entries of the log, the reasons to refuse one |
//! | `apply` | what each command does, with `create` (new volumes), `change` (bricks and jobs) and `fence` (the witness) |
//! | `access` | members' keys, the doors of volumes, clients and their rights |
//! | `quota`, `snapshot`, `bitrot` | the limits of a volume; its snapshots; its checksums |
//! | `spares`, `growth` | where lost bricks are made anew; the steps by which a volume grows |
//! | `mirror` | a volume's part in its mirrors |
//! | `options`, `served`, `groups` | the options that exist, what Mortar does with each, named sets of them |
//! | `validate`, `hint` | checks of option values, and suggestions for misspelt names |
//! | `version` | which pool version a command needs |
//! | `age`, `old_marks` | whether a brick's contents were set back; changelogs that an earlier volume has left |
//! | `contents` | whether a command would lose what the bricks hold |

pub mod access;
pub mod age;
mod apply;
pub mod bitrot;
pub mod change;
mod command;
pub mod contents;
mod create;
pub mod fence;
pub mod groups;
pub mod growth;
pub mod hint;
pub mod mirror;
pub mod old_marks;
pub mod options;
pub mod quota;
mod refusal;
pub mod rotation;
pub mod served;
pub mod sighting;
pub mod snapshot;
pub mod spares;
pub mod v1;
mod validate;
pub mod version;

pub use apply::{apply, check};
pub use command::{Applied, Command};
pub use refusal::{Refusal, RefusalKind};
pub use v1::{
    Brick, Exchange, Member, NewBrick, NewVolume, NodePart, PoolConfig, Task, TaskMode, TaskState, Volume,
    VolumeLayout, VolumeState, brick_number,
};

#[cfg(test)]
mod tests;
