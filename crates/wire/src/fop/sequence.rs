//! Several fops in one message, between Mortar's clients and bricks: requests that travel in the xdata of another one.
//!
//! The value of [`mortar_types::keys::SEQUENCE`]: the number of requests that come before the one that carries them, then each
//! request as its fop's number (32 bits, big-endian, as all numbers here), its length, and the bytes that a call of its own would
//! have.

use bytes::Bytes;
use mortar_types::{FopKind, Request, Value, keys};

use super::{decode_request, encode_request};
use crate::xdr::{DecodeError, Reader, Writer};

/// The most requests in one sequence: a few for each of the files that a heal processes in one batch.
const REQUESTS_MAX: usize = 512;

/// Requests to run right before and right after the request that carries them, in order, until one fails.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Sequence {
    pub before: Vec<Request>,
    pub after: Vec<Request>,
}

impl Sequence {
    pub fn before(requests: Vec<Request>) -> Self {
        Self { before: requests, after: Vec::new() }
    }

    pub fn after(requests: Vec<Request>) -> Self {
        Self { before: Vec::new(), after: requests }
    }

    pub fn encode(&self) -> Value {
        let mut out = Writer::with_capacity(1024);
        out.u32(self.before.len() as u32);
        for request in self.before.iter().chain(&self.after) {
            out.u32(request.kind().number());
            let length_at = out.len();
            out.u32(0);
            let payload = encode_request(request, &mut out);
            out.raw(&payload.unwrap_or_default());
            out.patch_u32(length_at, (out.len() - length_at - 4) as u32);
        }
        Value::ptr(out.into_inner().freeze())
    }

    /// Removes the sequence from a request's xdata and decodes it. `None` if the request has no sequence.
    ///
    /// # Errors
    /// When the value is malformed, or one of its requests carries a sequence itself.
    pub fn take(request: &mut Request) -> Result<Option<Self>, DecodeError> {
        let Some(value) = request.xdata_mut().as_mut().and_then(|xdata| xdata.remove(keys::SEQUENCE)) else {
            return Ok(None);
        };
        let mut from = Reader::new(value.as_bytes().cloned().unwrap_or_default());
        let before = from.u32()? as usize;
        let mut requests = Vec::new();
        while from.remaining() > 0 {
            if requests.len() == REQUESTS_MAX {
                return Err(DecodeError::Length);
            }
            requests.push(take_request(&mut from)?);
        }
        if before > requests.len() {
            return Err(DecodeError::Length);
        }
        let after = requests.split_off(before);
        Ok(Some(Self { before: requests, after }))
    }
}

fn take_request(from: &mut Reader) -> Result<Request, DecodeError> {
    let number = from.u32()?;
    let Some(kind) = FopKind::from_number(number) else {
        return Err(DecodeError::Unknown { field: "fop", value: number.into() });
    };
    let length = from.u32()? as usize;
    let body: Bytes = from.bytes(length)?;
    let mut request = decode_request(kind, body)?;
    let is_nested = request.xdata_mut().as_ref().is_some_and(|xdata| xdata.contains(keys::SEQUENCE));
    if is_nested { Err(DecodeError::Length) } else { Ok(request) }
}

#[cfg(test)]
mod tests {
    use mortar_types::fop::{Fsync, Setattr, Unlink, Write};
    use mortar_types::{Dict, Fd, Gfid, Iatt};
    use proptest::prelude::*;

    use super::*;

    fn unlink(sequence: Option<Value>) -> Request {
        let xdata = sequence.map(|value| Dict::new().with(keys::SEQUENCE, value));
        Unlink { parent: Gfid::ROOT, name: "f".into(), flags: 0, xdata }.into()
    }

    fn sequence() -> Sequence {
        let gfid = Gfid([7; 16]);
        let setattr = Setattr { gfid, stat: Iatt::default(), valid: 1, xdata: None };
        let write = Write::new(gfid, Fd::ANONYMOUS, 0, "hello");
        let fsync = Fsync { gfid, fd: Fd::ANONYMOUS, datasync: 0, xdata: None };
        Sequence { before: vec![setattr.into()], after: vec![write.into(), fsync.into()] }
    }

    #[test]
    fn requests_travel_in_another_one_and_leave_no_trace_in_it() {
        let mut carrier = unlink(Some(sequence().encode()));
        assert_eq!(Sequence::take(&mut carrier), Ok(Some(sequence())));
        assert_eq!(carrier.xdata_mut().take(), Some(Dict::new()));
        assert_eq!(Sequence::take(&mut unlink(None)), Ok(None));
    }

    #[test]
    fn a_sequence_in_a_sequence_is_refused() {
        let inner = Sequence::after(vec![unlink(Some(sequence().encode()))]);
        assert_eq!(Sequence::take(&mut unlink(Some(inner.encode()))), Err(DecodeError::Length));
    }

    #[test]
    fn more_than_anybody_needs_is_refused() {
        let many = Sequence::after(vec![unlink(None); REQUESTS_MAX + 1]);
        assert_eq!(Sequence::take(&mut unlink(Some(many.encode()))), Err(DecodeError::Length));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_panic(bytes: Vec<u8>) {
            let _ = Sequence::take(&mut unlink(Some(Value::ptr(bytes))));
        }
    }
}
