//! What a browser and Prometheus get from a node: the console, the pool's status, history and folders as JSON, and the metrics.
//! All is read-only and needs no login; by default only this machine can reach the address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures::future::join_all;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use mortar_logic::pool::VolumeState;
use mortar_logic::quota::folder_id;
use mortar_observe::metrics::Page;
use mortar_types::Gfid;
use tokio::net::TcpListener;

use crate::connection_limit::BoundedTasks;
use crate::members::node::Node;
use crate::mortard::Mortard;
use crate::observe::{gathered_history, look};
use crate::quota::survey;

const HTML: &str = include_str!("console.html");
const STYLE: &str = include_str!("console.css");
const SCRIPT: &str = include_str!("console.js");

/// Another program may hold the port for a while.
const BIND_RETRY: Duration = Duration::from_secs(10);
/// A connection that sends no request for this long is closed.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit on open connections. One browser opens six.
const CONNECTIONS_MAX: usize = 128;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The content security policy: the page loads nothing from other origins, and no other page may frame it.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; base-uri 'none'; \
     form-action 'none'; frame-ancestors 'none'";

/// Serves until dropped.
pub(crate) async fn serve(address: SocketAddr, mortard: Arc<Mortard>) {
    let listener = bind(address).await;
    tracing::info!(%address, "console and metrics are served");
    accept(listener, router(mortard), HEAD_TIMEOUT).await;
}

/// Not `axum::serve`, which gives hyper no timer and so lets connections stay for ever.
async fn accept(listener: TcpListener, router: Router, head_timeout: Duration) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(head_timeout);
    let mut connections = BoundedTasks::new(CONNECTIONS_MAX);
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    connections.spawn(http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router.clone())));
                }
                Err(error) => {
                    tracing::warn!(%error, "accepting a connection to the console failed");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            // Errors of a browser's connection are ignored.
            Some(_) = connections.next() => {}
        }
    }
}

/// Binds the port, and retries until that succeeds. The rest of the daemon does not wait for it.
async fn bind(address: SocketAddr) -> TcpListener {
    let mut told = false;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) => {
                if !std::mem::replace(&mut told, true) {
                    let hint = "choose another one with --web ADDRESS:PORT, or --web off";
                    tracing::warn!(%address, %error, hint, "console and metrics cannot be served there yet");
                }
                tokio::time::sleep(BIND_RETRY).await;
            }
        }
    }
}

fn router(mortard: Arc<Mortard>) -> Router {
    let file =
        |kind: &'static str, text: &'static str| get(move || async move { ([(header::CONTENT_TYPE, kind)], text) });
    Router::new()
        .route("/", file("text/html; charset=utf-8", HTML))
        .route("/console.css", file("text/css; charset=utf-8", STYLE))
        .route("/console.js", file("text/javascript; charset=utf-8", SCRIPT))
        .route("/status.json", get(status))
        .route("/history.json", get(history))
        .route("/folders.json", get(folders))
        .route("/metrics", get(metrics))
        .layer(from_fn(headers))
        .layer(from_fn_with_state(Arc::clone(&mortard.node), known_hosts))
        .with_state(mortard)
}

async fn status(State(mortard): State<Arc<Mortard>>) -> Response {
    axum::Json(look(&mortard.node, &mortard.observer).await).into_response()
}

async fn history(State(mortard): State<Arc<Mortard>>) -> Response {
    axum::Json(gathered_history(&mortard.node, &mortard.observer).await).into_response()
}

/// The largest folders in the root of each volume that counts them.
async fn folders(State(mortard): State<Arc<Mortard>>) -> Response {
    let (node, view) = (&*mortard.node, mortard.node.view());
    let counting =
        view.state.volumes.values().filter(|volume| volume.has_quota() && volume.state == VolumeState::Started);
    let sizes = counting.map(|volume| async move {
        (&volume.name, survey::sizes(node, volume, folder_id(Gfid::ROOT), "/".to_owned()).await)
    });
    axum::Json(join_all(sizes).await.into_iter().collect::<BTreeMap<_, _>>()).into_response()
}

async fn metrics(State(mortard): State<Arc<Mortard>>) -> Response {
    // Looks into /proc for each process.
    match tokio::task::spawn_blocking(move || mortard.observer.page(&mortard.node)).await {
        Ok(page) => ([(header::CONTENT_TYPE, Page::CONTENT_TYPE)], page).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

async fn headers(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Refuses requests whose `Host` is not one of our names. This stops DNS rebinding, by which a foreign page could read
/// the console through its visitor's browser.
async fn known_hosts(State(node): State<Arc<Node>>, request: Request, next: Next) -> Response {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = host_of(host);
    let own = node.options.own_name();
    let is_member = || node.view().state.members.values().any(|member| member.is_named(name));
    if is_address_or_localhost(name) || name.eq_ignore_ascii_case(&own) || is_member() {
        return next.run(request).await;
    }
    let text = "This console is served under this machine's address, under localhost, and under the names of the pool's members. \
                Use one of these; a proxy in front of it must send 'Host: localhost'.\n";
    (StatusCode::MISDIRECTED_REQUEST, text).into_response()
}

/// `HOST:PORT` without the port and an address's brackets.
fn host_of(header: &str) -> &str {
    match header.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => header.split(':').next().unwrap_or_default(),
    }
}

fn is_address_or_localhost(name: &str) -> bool {
    name.is_empty() || name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpStream;

    use super::*;

    /// Opens `connections` connections and sends nothing; the server must close the first one.
    async fn the_first_is_closed(connections: usize, head_timeout: Duration) {
        let listener = TcpListener::bind(crate::fixture::ANY_PORT).await.expect("listens");
        let address = listener.local_addr().expect("has one");
        tokio::spawn(accept(listener, Router::new(), head_timeout));
        let mut silent = Vec::new();
        for _ in 0..connections {
            silent.push(TcpStream::connect(address).await.expect("connects"));
        }
        let closed =
            tokio::time::timeout(Duration::from_secs(30), silent[0].read_to_end(&mut Vec::new())).await.is_ok();
        assert!(closed);
    }

    #[tokio::test]
    async fn connections_are_neither_kept_for_ever_nor_in_any_number() {
        the_first_is_closed(1, Duration::from_millis(10)).await;
        the_first_is_closed(CONNECTIONS_MAX + 1, Duration::from_secs(3600)).await;
    }

    #[test]
    fn names_of_strangers_are_told_from_our_own() {
        for (header, host, ours) in [
            ("localhost:24010", "localhost", true),
            ("127.0.0.1:24010", "127.0.0.1", true),
            ("[::1]:24010", "::1", true),
            ("rebound.example:24010", "rebound.example", false),
        ] {
            assert_eq!((host_of(header), is_address_or_localhost(host)), (host, ours));
        }
    }

    #[test]
    fn the_console_brings_everything_along() {
        for text in [HTML, STYLE, SCRIPT] {
            assert!(!text.contains("http://") && !text.contains("https://") || text.contains("www.w3.org/2000/svg"));
        }
        // The content security policy allows neither inline styles nor inline handlers.
        assert!(!HTML.contains("style=") && !HTML.contains("onclick") && !SCRIPT.contains("innerHTML"));
    }
}
