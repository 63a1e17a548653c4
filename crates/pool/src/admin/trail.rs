//! `mortar pool audit`: the audit logs of all members as one.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::future::join_all;
use mortar_api::Error;
use mortar_api::access::{AuditEntry, AuditTrail, GetAudit};
use serde::{Deserialize, Serialize};

use super::routing::route;
use crate::audit;
use crate::members::ask::ask;
use crate::members::node::Node;
use crate::members::peers::messages::internal_operation;
use crate::mortard::Mortard;

const MEMBER_TIMEOUT: Duration = Duration::from_secs(4);

/// The last entries of the asked node's audit log.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct LocalAudit {
    limit: usize,
}
internal_operation!(LocalAudit, "internal/audit" -> Vec<AuditEntry>);

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    route(router, |mortard, GetAudit { limit }| async move { Ok(trail(&mortard.node, limit).await) })
}

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    route(router, |mortard, LocalAudit { limit }| async move {
        tokio::task::spawn_blocking(move || mortard.node.audit.last(limit)).await.map_err(Error::internal)
    })
}

async fn trail(node: &Node, limit: usize) -> AuditTrail {
    let (view, request) = (node.view(), &LocalAudit { limit });
    let asked = view.state.members.values().map(|member| async move {
        ask(node, member.uuid, request, MEMBER_TIMEOUT).await.map_err(|_| member.hostname.clone())
    });
    let answers = join_all(asked).await;
    let missing = answers.iter().filter_map(|answer| answer.as_ref().err().cloned()).collect();
    AuditTrail { entries: audit::newest(answers.into_iter().flatten().flatten(), limit), missing }
}
