//! Requests on this node's socket that another member is to answer (`gluster --remote-host=HOST`).

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use mortar_api::{Error, ErrorKind, MEMBER_HEADER};
use serde_json::Value;

use super::routing::{REQUEST_BYTES_MAX, json, refusal, status_of};
use crate::members::node::Node;
use crate::members::peers::CallError;
use crate::members::resolve;

/// Passes the request on when it names another member.
pub(super) async fn forward(State(node): State<Arc<Node>>, request: Request, next: Next) -> Response {
    let Some(host) = request.headers().get(MEMBER_HEADER).and_then(|host| host.to_str().ok()).map(str::to_owned) else {
        return next.run(request).await;
    };
    let away = |message: String| refusal(StatusCode::BAD_GATEWAY, &Error::new(ErrorKind::Unreachable, message));
    let member = resolve::member(&node.view().state, node.uuid(), node.options.listen, &host).await;
    let member = match member {
        Some(member) if member == node.uuid() => return next.run(request).await,
        Some(member) => member,
        None => return away(format!("{host} is no member of this node's pool; run the command on {host} itself.")),
    };
    match passed_on(&node, member, request).await {
        Ok(answer) => json(StatusCode::OK, &answer),
        Err(CallError::Refused(error)) => refusal(status_of(error.kind), &error),
        Err(error) => away(format!("{host} does not answer: {error}")),
    }
}

async fn passed_on(node: &Node, member: uuid::Uuid, request: Request) -> Result<Value, CallError> {
    let broken = |error: &dyn std::fmt::Display| CallError::Broken(error.to_string());
    let (parts, body): (_, Body) = request.into_parts();
    let path = parts.uri.path().trim_start_matches("/v1/").to_owned();
    let body = to_bytes(body, REQUEST_BYTES_MAX).await.map_err(|error| broken(&error))?;
    let request: Value = serde_json::from_slice(&body)?;
    node.channel(member).post(&path, &request).await
}
