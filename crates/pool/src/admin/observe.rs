//! The pool's status and history, and what members ask each other for them.

use std::sync::Arc;

use axum::Router;
use mortar_api::history::GetHistory;
use mortar_api::status::GetPoolStatus;

use super::routing::route;
use crate::mortard::Mortard;
use crate::observe::{LocalHistory, LocalReport, gathered_history, look};

pub(super) fn routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router =
        route(router, |mortard, _: GetPoolStatus| async move { Ok(look(&mortard.node, &mortard.observer).await) });
    route(router, |mortard, _: GetHistory| async move { Ok(gathered_history(&mortard.node, &mortard.observer).await) })
}

pub(super) fn internal_routes(router: Router<Arc<Mortard>>) -> Router<Arc<Mortard>> {
    let router = route(router, |mortard, _: LocalReport| async move { Ok(mortard.observer.report(&mortard.node)) });
    route(router, |mortard, _: LocalHistory| async move { Ok(mortard.observer.history()) })
}
