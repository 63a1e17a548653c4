//! The side that answers calls.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderValue, Request, Response, header};
use prost::Message;
use tokio::net::{UnixListener, UnixStream};

use super::{CONTENT_TYPE, Code, Status, frame, status};

/// Calls at a time on one connection; a client holds further ones back. The provisioner has 100 workers.
const CALLS_MAX: u32 = 128;

/// The pause after a failed accept, which fails again at once while descriptors are lacking.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Answers calls. It may block.
pub(crate) trait Service: Send + Sync + 'static {
    /// `method` is `/PACKAGE.SERVICE/METHOD`. `None`: the service has no such method.
    fn call(&self, method: &str, request: Bytes) -> Option<Result<Vec<u8>, Status>>;
}

/// Decodes a request for `method`, and encodes its response.
pub(crate) fn answer<Q: Message + Default, A: Message, E: Into<Status>>(
    request: Bytes,
    method: impl FnOnce(Q) -> Result<A, E>,
) -> Result<Vec<u8>, Status> {
    let request = Q::decode(request).map_err(|error| Status::new(Code::InvalidArgument, error.to_string()))?;
    method(request).map(|response| response.encode_to_vec()).map_err(Into::into)
}

pub(crate) async fn serve(listener: UnixListener, service: Arc<dyn Service>) -> Infallible {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let service = Arc::clone(&service);
                tokio::spawn(async move {
                    if let Err(error) = converse(stream, service).await {
                        tracing::debug!(%error, "a connection has ended");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn converse(stream: UnixStream, service: Arc<dyn Service>) -> Result<(), h2::Error> {
    let mut connection = h2::server::Builder::new().max_concurrent_streams(CALLS_MAX).handshake(stream).await?;
    while let Some(call) = connection.accept().await {
        let (request, responder) = call?;
        let service = Arc::clone(&service);
        tokio::spawn(async move {
            let method = request.uri().path().to_owned();
            let outcome = perform(request, service).await;
            if let Err(status) = &outcome {
                tracing::info!(method, code = ?status.code, reason = ?status.message, "a call has failed");
            }
            if let Err(error) = respond(responder, outcome) {
                tracing::debug!(method, %error, "the caller has given up");
            }
        });
    }
    Ok(())
}

async fn perform(request: Request<RecvStream>, service: Arc<dyn Service>) -> Result<Vec<u8>, Status> {
    let (head, mut body) = request.into_parts();
    let message = frame::unframed(&frame::receive(&mut body).await?)?;
    let performed = tokio::task::spawn_blocking(move || {
        let method = head.uri.path();
        let unknown = || Err(Status::new(Code::Unimplemented, format!("this process does not serve {method}")));
        service.call(method, message).unwrap_or_else(unknown)
    });
    performed.await.map_err(|error| Status::new(Code::Internal, format!("the driver has a bug: {error}")))?
}

fn respond(mut responder: SendResponse<Bytes>, outcome: Result<Vec<u8>, Status>) -> Result<(), h2::Error> {
    let mut response = Response::new(());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    match outcome {
        Ok(message) => {
            let mut body = responder.send_response(response, false)?;
            body.send_data(frame::framed(&message), false)?;
            body.send_trailers(status::success())
        }
        Err(status) => {
            response.headers_mut().extend(status.headers());
            responder.send_response(response, true).map(drop)
        }
    }
}
