//! How an operation becomes a route: who may call it, how its request is read, and how its answer is written.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Extension, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use mortar_api::access::{AcceptProbe, PublicKey};
use mortar_api::{Error, ErrorKind, Operation};
use uuid::Uuid;

use crate::audit;
use crate::members::node::Node;
use crate::mortard::Mortard;

/// Larger requests are refused: the largest real one is a chunk of a snapshot.
pub(super) const REQUEST_BYTES_MAX: usize = 64 << 20;

/// The operations that the audit log lists although they leave the configuration as it is.
const AUDITED: [&str; 5] = [
    mortar_api::pool::Save::PATH,
    mortar_api::pool::Renew::PATH,
    mortar_api::heal::Settle::PATH,
    mortar_api::volume::ClearLocks::PATH,
    AcceptProbe::PATH,
];

/// The person behind a connection to the Unix socket.
#[derive(Debug, Clone)]
pub(super) struct LocalUser(pub String);

/// The other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Root of this machine, on the Unix socket.
    Local,
    /// A node with a certificate of the pool, proved under this generation of the TLS material.
    Member { uuid: Uuid, generation: u64, key: Option<PublicKey> },
    /// A caller without a certificate. It may only claim a fresh node, or knock as a host of GlusterFS.
    Stranger { address: std::net::SocketAddr },
}

/// Adds an operation for root of this machine and for members.
pub(super) fn route<O, F, A>(router: Router<Arc<Mortard>>, handler: F) -> Router<Arc<Mortard>>
where
    O: Operation,
    F: Fn(Arc<Mortard>, O) -> A + Clone + Send + Sync + 'static,
    A: Future<Output = Result<O::Answer, Error>> + Send,
{
    guarded(router, Node::admits, move |mortard, _, request| handler(mortard, request))
}

/// Adds an operation for callers that `admit` lets in.
pub(super) fn guarded<O, G, F, A>(router: Router<Arc<Mortard>>, admit: G, handler: F) -> Router<Arc<Mortard>>
where
    O: Operation,
    G: Fn(&Node, Caller) -> bool + Clone + Send + Sync + 'static,
    F: Fn(Arc<Mortard>, Caller, O) -> A + Clone + Send + Sync + 'static,
    A: Future<Output = Result<O::Answer, Error>> + Send,
{
    let serve = move |State(mortard): State<Arc<Mortard>>,
                      Extension(caller): Extension<Caller>,
                      user: Option<Extension<LocalUser>>,
                      body: Bytes| async move {
        if !admit(&mortard.node, caller) {
            return forbidden();
        }
        let request = match serde_json::from_slice::<O>(&body) {
            Ok(request) => request,
            Err(error) => {
                let error = Error::new(ErrorKind::Invalid, format!("The request is not understood: {error}"));
                return refusal(StatusCode::BAD_REQUEST, &error);
            }
        };
        let actor = user.map_or_else(|| name_of(&mortard.node, caller), |Extension(LocalUser(name))| name);
        let performing = async {
            let answer = handler(Arc::clone(&mortard), caller, request).await;
            if answer.is_ok() && AUDITED.contains(&O::PATH) {
                mortard.node.audit.record(format!("{} {}", O::PATH.replace('/', " "), String::from_utf8_lossy(&body)));
            }
            answer
        };
        match audit::on_behalf_of(actor, performing).await {
            Ok(answer) => json(StatusCode::OK, &answer),
            Err(error) => refusal(status_of(error.kind), &error),
        }
    };
    router.route(&format!("/v1/{}", O::PATH), post(serve))
}

/// The caller as the audit log names it.
pub(super) fn name_of(node: &Node, caller: Caller) -> String {
    match caller {
        Caller::Local => "root".to_owned(),
        Caller::Member { uuid, .. } => {
            node.view().state.members.get(&uuid).map_or_else(|| uuid.to_string(), |member| member.hostname.clone())
        }
        Caller::Stranger { address } => address.ip().to_canonical().to_string(),
    }
}

pub(super) fn forbidden() -> Response {
    refusal(StatusCode::FORBIDDEN, &Error::new(ErrorKind::Invalid, "This node does not belong to a pool of yours."))
}

pub(super) fn refusal(status: StatusCode, error: &Error) -> Response {
    json(status, error)
}

pub(super) fn json(status: StatusCode, body: &impl serde::Serialize) -> Response {
    match serde_json::to_vec(body) {
        Ok(bytes) => (status, [(header::CONTENT_TYPE, "application/json")], bytes).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

pub(super) const fn status_of(kind: ErrorKind) -> StatusCode {
    match kind {
        ErrorKind::Invalid => StatusCode::BAD_REQUEST,
        ErrorKind::NotFound => StatusCode::NOT_FOUND,
        ErrorKind::Conflict => StatusCode::CONFLICT,
        // 424 is the closest 4xx code: something that the request depends on has failed.
        ErrorKind::NoQuorum | ErrorKind::Unreachable | ErrorKind::Internal => StatusCode::FAILED_DEPENDENCY,
    }
}

/// The pool that a member's message belongs to.
pub(super) fn pool_of(headers: &HeaderMap) -> Option<Uuid> {
    headers.get(crate::members::peers::POOL_HEADER)?.to_str().ok()?.parse().ok()
}

impl Node {
    /// Whether the caller may use the API: local root and the members of the configuration may. A node that has just
    /// joined knows no members yet, and accepts any certificate of the pool.
    pub(super) fn admits(&self, caller: Caller) -> bool {
        let view = self.view();
        let is_member = |uuid| view.state.members.contains_key(&uuid);
        match caller {
            Caller::Member { uuid, .. } if is_member(self.uuid()) && !is_member(uuid) => false,
            _ => self.is_certified(caller),
        }
    }

    /// Whether the caller's certificate was checked under the current authority, it was not detached, and its key counts. That is enough for the
    /// consensus: a node that was away may get the log from a leader that has joined meanwhile.
    pub(super) fn is_certified(&self, caller: Caller) -> bool {
        match caller {
            Caller::Local => true,
            Caller::Member { uuid, generation, key } => {
                generation == self.tls.current().generation
                    && !self.view().state.removed.contains(&uuid)
                    && self.peers.member_keys().is_none_or(|keys| keys.confirm(uuid, key))
            }
            Caller::Stranger { .. } => false,
        }
    }
}
