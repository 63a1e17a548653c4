//! Processes stand still, as on a virtual machine that is paused or a host that swaps.

use anyhow::Result;
use mortar_testkit::lab::Host;
use rustix::process::Signal;

use super::Stage;
use crate::cluster::processes::{self, Role};

pub(super) fn server(stage: &Stage) -> Result<()> {
    stage.cluster.avoiding(stage.aim.server, || pause(stage, stage.server(), Role::OF_SERVER))
}

pub(super) fn site(stage: &Stage) -> Result<()> {
    stage.signal(stage.client(), &[Role::Mount], Signal::STOP)?;
    let outcome = server(stage);
    processes::signal(stage.client(), &[Role::Mount], Signal::CONT);
    outcome
}

pub(super) fn healer(stage: &Stage) -> Result<()> {
    pause(stage, stage.busiest(Role::Healer)?, &[Role::Healer])
}

pub(super) fn mover(stage: &Stage) -> Result<()> {
    pause(stage, stage.busiest(Role::Mover)?, &[Role::Mover])
}

pub(super) fn mount(stage: &Stage) -> Result<()> {
    pause(stage, stage.client(), &[Role::Mount])
}

fn pause(stage: &Stage, host: &Host, roles: &[Role]) -> Result<()> {
    stage.signal(host, roles, Signal::STOP)?;
    stage.hold();
    processes::signal(host, roles, Signal::CONT);
    Ok(())
}
