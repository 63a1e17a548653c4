//! `mortar csi`: from its words to one of the driver's processes.

use std::process::ExitCode;
use std::time::Duration;

use mortar_cli::grammar::{Csi, CsiController, CsiDriver, CsiNode};
use mortar_csi::run::{self, ControllerOptions, DriverOptions, NodeOptions, StartError};
use mortar_observe::Level;

use crate::runtime;

pub(crate) fn run(words: Csi) -> anyhow::Result<ExitCode> {
    match words {
        Csi::Controller(CsiController { driver, volumes, claim_percent }) => {
            serve(run::controller(ControllerOptions { driver: options(driver), volumes, claim_percent }))
        }
        Csi::Node(CsiNode { driver, node_id, brick_host, keeper, count_every }) => {
            let count_every = Duration::from_secs(count_every.into());
            serve(run::node(NodeOptions { driver: options(driver), node_id, brick_host, keeper, count_every }))
        }
        Csi::Keeper { socket } => serve(run::keeper(&socket)),
        Csi::Mount { source, directory, options } => Ok(mortar_csi::serve_mount(&source, &directory, &options)),
    }
}

fn options(words: CsiDriver) -> DriverOptions {
    let CsiDriver { endpoint, servers, name, state_dir } = words;
    DriverOptions { endpoint: endpoint.or_else(|| std::env::var("CSI_ENDPOINT").ok()), servers, name, state_dir }
}

fn serve(process: impl Future<Output = Result<(), StartError>>) -> anyhow::Result<ExitCode> {
    mortar_observe::init(None, Level::default())?;
    runtime::run(tokio::runtime::Builder::new_current_thread().enable_all().build()?, process)?;
    Ok(ExitCode::SUCCESS)
}
