//! A message in the body of a call: a byte that says whether it is compressed, its length, and itself.

use bytes::{BufMut as _, Bytes, BytesMut};
use h2::RecvStream;

use super::{Code, Status};

const HEAD_BYTES: usize = 5;

/// The limit that gRPC's own libraries have.
const BODY_BYTES_MAX: usize = 4 << 20;

pub(super) fn framed(message: &[u8]) -> Bytes {
    let mut body = BytesMut::with_capacity(HEAD_BYTES + message.len());
    body.put_u8(0);
    body.put_u32(u32::try_from(message.len()).expect("no message of the driver has 4 GiB"));
    body.put_slice(message);
    body.freeze()
}

/// The one message of a body.
pub(super) fn unframed(body: &Bytes) -> Result<Bytes, Status> {
    match body.split_first_chunk::<HEAD_BYTES>() {
        Some(([0, length @ ..], message)) if u32::try_from(message.len()) == Ok(u32::from_be_bytes(*length)) => {
            Ok(body.slice(HEAD_BYTES..))
        }
        Some(([1, ..], _)) => Err(Status::new(Code::Unimplemented, "the message is compressed; send it as it is")),
        _ => Err(Status::new(Code::Internal, "the call does not hold exactly one message")),
    }
}

/// Reads a body to its end.
pub(super) async fn receive(stream: &mut RecvStream) -> Result<Bytes, Status> {
    let broken = |error: h2::Error| Status::new(Code::Unavailable, format!("the connection broke: {error}"));
    let mut body = BytesMut::new();
    while let Some(chunk) = stream.data().await {
        let chunk = chunk.map_err(broken)?;
        if body.len() + chunk.len() > BODY_BYTES_MAX {
            return Err(Status::new(Code::ResourceExhausted, "the message is larger than 4 MiB"));
        }
        stream.flow_control().release_capacity(chunk.len()).map_err(broken)?;
        body.put(chunk);
    }
    Ok(body.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_holds_exactly_one_plain_message() {
        let read = |body: &[u8]| unframed(&Bytes::copy_from_slice(body)).map_err(|status| status.code);
        assert_eq!(&framed(b"ab")[..], b"\0\0\0\0\x02ab");
        assert_eq!(read(b"\0\0\0\0\x02ab"), Ok(Bytes::from_static(b"ab")));
        assert_eq!(read(b"\x01\0\0\0\x02ab"), Err(Code::Unimplemented));
        for wrong in [&b""[..], b"\0\0\0", b"\0\0\0\0\x03ab", b"\0\0\0\0\x01ab", b"\0\xff\xff\xff\xff"] {
            assert_eq!(read(wrong), Err(Code::Internal), "{wrong:?}");
        }
    }
}
