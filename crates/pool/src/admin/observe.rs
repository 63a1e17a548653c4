//! The pool's status and history, and what members ask each other for them.

use std::sync::Arc;

use axum::Router;
use mortar_api::history::GetHistory;
use mortar_api::status::GetStatus;

use super::route;
use crate::members::node::Node;
use crate::observe::{LocalHistory, LocalReport, gathered_history, look};

pub(super) fn routes(router: Router<Arc<Node>>) -> Router<Arc<Node>> {
    let router = route(router, |node, _: GetStatus| async move { Ok(look(&node).await) });
    route(router, |node, _: GetHistory| async move { Ok(gathered_history(&node).await) })
}

pub(super) fn internal_routes(router: Router<Arc<Node>>) -> Router<Arc<Node>> {
    let router = route(router, |node, _: LocalReport| async move { Ok(node.observer.report(&node)) });
    route(router, |node, _: LocalHistory| async move { Ok(node.observer.history()) })
}
