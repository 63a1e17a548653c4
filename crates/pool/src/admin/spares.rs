//! The commands for spares and maintenance.

use std::sync::Arc;

use axum::Router;
use mortar_api::Error;
use mortar_api::spares::{ChangeSpares, ListSpares};
use mortar_logic::pool::spares::{Spare, SpareChange};
use mortar_logic::pool::{Command, check};

use super::routing::route;
use super::{brick_placement, folders};
use crate::members::node::{Node, refusal_error};
use crate::mortard::Mortard;
use crate::observe;

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, request: ChangeSpares| async move { change(&mortard.node, request).await });
    route(
        router,
        |mortard, ListSpares {}| async move { Ok(observe::look(&mortard.node, &mortard.observer).await.spares) },
    )
}

async fn change(node: &Node, request: ChangeSpares) -> Result<(), Error> {
    let change = match request {
        ChangeSpares::Add { at, force } => {
            let folders::Folder { at, node: owner, disk } = folders::check(node, &at, force, false).await?;
            let (host, path) = (at.host.clone(), at.path.clone());
            let add = SpareChange::Add { spare: Spare { host, node: owner, path, mounted_at: disk.mounted_at, force } };
            check(&node.view().state, &Command::ChangeSpares(add.clone()))
                .map_err(|refusal| refusal_error(&refusal))?;
            folders::check(node, &at, force, true).await?;
            add
        }
        ChangeSpares::Remove { at } => {
            SpareChange::Remove { folder: brick_placement::known(node, &node.view().state, &at).await? }
        }
        ChangeSpares::Wait { after, seconds } => SpareChange::Wait { after, seconds },
        ChangeSpares::Maintenance { is_on } => SpareChange::Maintenance { is_on },
    };
    node.write(Command::ChangeSpares(change)).await.map(drop)
}
