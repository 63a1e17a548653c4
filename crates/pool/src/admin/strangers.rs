//! Limits the routes, body size and time of requests on 24008 from callers without a valid certificate of the pool.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Extension, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use mortar_api::Operation as _;

use super::join::{Claim, Hello};
use super::routing::{Caller, forbidden};
use crate::members::node::Node;
use crate::members::peers::HEARTBEAT;
use crate::switch::knock::Knock;

/// The routes that strangers and detached nodes may call.
const OPEN: [&str; 4] = [Hello::PATH, Claim::PATH, Knock::PATH, HEARTBEAT];
/// The limit on a stranger's request body. The largest real one, a claim, has about 1 KiB.
const BODY_BYTES_MAX: usize = 4 << 10;
/// The time that a stranger has to send the head of a request, and again to send its body.
pub(super) const STRANGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Judges the caller before the body is read.
pub(super) async fn door(
    State(node): State<Arc<Node>>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    if node.is_certified(caller) {
        return next.run(request).await;
    }
    let (head, body) = request.into_parts();
    if !head.uri.path().strip_prefix("/v1/").is_some_and(|path| OPEN.contains(&path)) {
        return forbidden();
    }
    match tokio::time::timeout(STRANGER_TIMEOUT, to_bytes(body, BODY_BYTES_MAX)).await {
        Ok(Ok(body)) => next.run(Request::from_parts(head, Body::from(body))).await,
        Ok(Err(_)) | Err(_) => forbidden(),
    }
}
