//! Processes are killed, and servers lose power.

use anyhow::{Result, ensure};
use mortar_testkit::wait;
use rustix::process::Signal;

use super::Stage;
use super::stage::ADMIN_PATIENCE;
use crate::cluster::processes::{self, Role};
use crate::cluster::servers::Downfall;

pub(super) fn brick(stage: &Stage) -> Result<()> {
    stage.signal(stage.server(), &[Role::Brick], Signal::KILL)
}

pub(super) fn healer(stage: &Stage) -> Result<()> {
    stage.signal(stage.busiest(Role::Healer)?, &[Role::Healer], Signal::KILL)
}

pub(super) fn mover(stage: &Stage) -> Result<()> {
    stage.signal(stage.busiest(Role::Mover)?, &[Role::Mover], Signal::KILL)
}

pub(super) fn mount(stage: &Stage) -> Result<()> {
    let killed = processes::find(stage.client(), &[Role::Mount]);
    stage.signal(stage.client(), &[Role::Mount], Signal::KILL)?;
    stage.hold();
    let has_ended = wait::until(ADMIN_PATIENCE, || killed.iter().copied().all(processes::has_ended));
    stage.cluster.abort_mount(stage.aim.client)?;
    stage.cluster.mount(stage.aim.client)?;
    ensure!(has_ended, "the killed mount does not end, so it keeps its connections and locks");
    Ok(())
}

pub(super) fn daemon(stage: &Stage) -> Result<()> {
    down_for_a_while(stage, Downfall::Kill(&[Role::Daemon]))
}

pub(super) fn server(stage: &Stage) -> Result<()> {
    down_for_a_while(stage, Downfall::Kill(Role::OF_SERVER))
}

pub(super) fn power_cut(stage: &Stage) -> Result<()> {
    down_for_a_while(stage, Downfall::PowerCut)
}

fn down_for_a_while(stage: &Stage, how: Downfall) -> Result<()> {
    stage.cluster.take_down(stage.aim.server, how)?;
    stage.hold();
    stage.cluster.bring_up(stage.aim.server)
}

pub(super) fn blackout(stage: &Stage) -> Result<()> {
    let cluster = stage.cluster;
    std::thread::scope(|scope| {
        let cuts: Vec<_> = cluster
            .servers()
            .map(|server| scope.spawn(move || cluster.take_down(server, Downfall::PowerCut)))
            .collect();
        cuts.into_iter().try_for_each(|cut| cut.join().expect("a power cut does not panic"))
    })?;
    stage.hold();
    cluster.servers().try_for_each(|turn| cluster.bring_up((stage.aim.server + turn) % cluster.servers().len()))
}
