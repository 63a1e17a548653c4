//! The API's client over the daemon's Unix socket.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;

use mortar_api::Operation;

/// The largest answer that is read: `volume get all` and heal lists of tens of thousands of entries fit.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// Nothing listens on the socket.
    #[error("the daemon does not answer on {}", .0.display())]
    NotRunning(PathBuf),
    #[error("the daemon did not answer within {} s", .0.as_secs())]
    TimedOut(Duration),
    /// This node's daemon cannot reach the member that was to answer.
    #[error("{0}")]
    MemberAway(String),
    /// The daemon refused, with its own message.
    #[error(transparent)]
    Refused(#[from] mortar_api::Error),
    /// The connection broke, so the operation may or may not have been performed.
    #[error("the daemon ended the connection before it answered")]
    HungUp,
    /// The answer is not what the API promises.
    #[error("the daemon's answer could not be read: {0}")]
    Protocol(String),
}

/// Asks one daemon. Every call is a connection of its own: a command makes one or two.
#[derive(Clone, Debug)]
pub struct Client {
    socket: PathBuf,
    timeout: Duration,
    member: Option<String>,
}

impl Client {
    pub fn new(socket: &Path, timeout: Duration) -> Self {
        Self { socket: socket.to_owned(), timeout, member: None }
    }

    /// Makes this daemon forward calls to `member`, if one is given.
    #[must_use]
    pub fn answered_by(self, member: Option<String>) -> Self {
        Self { member, ..self }
    }

    /// Performs an operation.
    pub async fn call<O: Operation>(&self, operation: &O) -> Result<O::Answer, CallError> {
        let body = serde_json::to_vec(operation).map_err(|error| CallError::Protocol(error.to_string()))?;
        let asked = self.post(O::PATH, body);
        let (status, answer) =
            tokio::time::timeout(self.timeout, asked).await.map_err(|_| CallError::TimedOut(self.timeout))??;
        let unreadable = |error: serde_json::Error| CallError::Protocol(error.to_string());
        if status.is_success() {
            return serde_json::from_slice(&answer).map_err(unreadable);
        }
        let refusal: mortar_api::Error = serde_json::from_slice(&answer).map_err(unreadable)?;
        Err(if status == StatusCode::BAD_GATEWAY { CallError::MemberAway(refusal.message) } else { refusal.into() })
    }

    async fn post(&self, path: &str, body: Vec<u8>) -> Result<(StatusCode, Bytes), CallError> {
        let stream = UnixStream::connect(&self.socket).await.map_err(|_| CallError::NotRunning(self.socket.clone()))?;
        let broken = |error: hyper::Error| {
            if error.is_parse() { CallError::Protocol(error.to_string()) } else { CallError::HungUp }
        };
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
        tokio::spawn(connection);
        let mut request =
            Request::post(format!("/v1/{path}")).header("host", "mortard").header("content-type", "application/json");
        if let Some(member) = &self.member {
            request = request.header(mortar_api::MEMBER_HEADER, member);
        }
        let request =
            request.body(Full::new(Bytes::from(body))).map_err(|error| CallError::Protocol(error.to_string()))?;
        let response = sender.send_request(request).await.map_err(broken)?;
        let status = response.status();
        let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX)
            .collect()
            .await
            .map_err(|error| CallError::Protocol(error.to_string()))?;
        Ok((status, body.to_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn a_daemon_that_dies_during_a_call_is_not_taken_for_another_version() {
        let dir = tempfile::tempdir().expect("the temporary directory is writable");
        let socket = dir.path().join("socket");
        let listener = tokio::net::UnixListener::bind(&socket).expect("the path is free");
        let dies = async { listener.accept().await?.0.read_u8().await };
        let client = Client::new(&socket, Duration::from_secs(60));
        let (answer, _) = tokio::join!(client.post("volume/list", Vec::new()), dies);
        assert!(matches!(answer, Err(CallError::HungUp)), "{answer:?}");
    }
}
