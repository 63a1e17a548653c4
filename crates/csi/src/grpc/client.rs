//! The side that calls.

use std::fmt::Display;
use std::path::Path;

use http::{Request, header};
use prost::Message;
use tokio::net::UnixStream;

use super::{CONTENT_TYPE, Code, Status, frame, status};

/// Makes one call, on a connection of its own. `method` is `/PACKAGE.SERVICE/METHOD`.
pub async fn call<A: Message + Default>(socket: &Path, method: &str, request: &impl Message) -> Result<A, Status> {
    let silent =
        |error: &dyn Display| Status::new(Code::Unavailable, format!("{} does not answer: {error}", socket.display()));
    let nonsense = |error: &dyn Display| Status::new(Code::Internal, format!("{method}: {error}"));
    let head = Request::post(format!("http://localhost{method}"))
        .header(header::CONTENT_TYPE, CONTENT_TYPE)
        .header(header::TE, "trailers")
        .body(())
        .map_err(|error| nonsense(&error))?;
    let stream = UnixStream::connect(socket).await.map_err(|error| silent(&error))?;
    let (sender, connection) = h2::client::handshake(stream).await.map_err(|error| silent(&error))?;
    // The connection ends with its last stream. Its errors reach that stream too.
    tokio::spawn(connection);
    let sent = async {
        let (response, mut body) = sender.ready().await?.send_request(head, false)?;
        body.send_data(frame::framed(&request.encode_to_vec()), true)?;
        response.await
    };
    let (head, mut stream) = sent.await.map_err(|error| silent(&error))?.into_parts();
    status::outcome(&head.headers).transpose()?;
    let body = frame::receive(&mut stream).await?;
    let trailers = stream.trailers().await.map_err(|error| silent(&error))?;
    trailers.as_ref().and_then(status::outcome).ok_or_else(|| nonsense(&"the answer has no status"))??;
    A::decode(frame::unframed(&body)?).map_err(|error| nonsense(&error))
}
