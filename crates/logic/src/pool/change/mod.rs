//! Changes of a volume's bricks, and the jobs that move files because of them.
//!
//! The rules and their messages are GlusterFS's (`glusterd-brick-ops.c`, `glusterd-replace-brick.c`,
//! `glusterd-reset-brick.c`, `glusterd-rebalance.c`). The daemon makes the checks that need I/O: whether the brick is
//! up, its host answers, and the directory is usable.

mod add;
pub(super) mod refusal;
mod remove;
mod replace;
mod task;

pub use add::AddBricks;
pub use refusal::ChangeRefusal;
pub use remove::{Removal, StartRemoval};
pub use replace::{ReplaceBrick, Reset};
pub use task::{StartTask, Steer, TaskReport};

pub(super) use add::add;
pub(super) use remove::{commit, start as start_removal, stop as stop_removal};
pub(super) use replace::{commit_reset, replace, start_reset};
pub(super) use task::{report, start as start_task, steer};

use super::v1::{NewBrick, Volume, VolumeState};

/// The index of the brick that the admin names. `None`: the volume has no such brick.
fn position(volume: &Volume, named: &NewBrick) -> Option<usize> {
    volume.bricks.iter().position(|brick| {
        brick.path == named.path && (Some(brick.node) == named.node || brick.host.eq_ignore_ascii_case(&named.host))
    })
}

fn is_started(volume: &Volume) -> bool {
    volume.state == VolumeState::Started
}

#[cfg(test)]
mod tests;
