//! How a call has ended, and the headers that say so.

use std::fmt::Write as _;

use http::{HeaderMap, HeaderValue};

const CODE_HEADER: &str = "grpc-status";
const MESSAGE_HEADER: &str = "grpc-message";

/// Longer messages are cut: they may quote a request, and clients limit the size of headers.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The codes of failures that the driver uses, with gRPC's numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Code {
    Unknown = 2,
    InvalidArgument = 3,
    NotFound = 5,
    AlreadyExists = 6,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
}

impl Code {
    const fn numbered(number: u8) -> Self {
        match number {
            3 => Self::InvalidArgument,
            5 => Self::NotFound,
            6 => Self::AlreadyExists,
            8 => Self::ResourceExhausted,
            9 => Self::FailedPrecondition,
            10 => Self::Aborted,
            11 => Self::OutOfRange,
            12 => Self::Unimplemented,
            13 => Self::Internal,
            14 => Self::Unavailable,
            _ => Self::Unknown,
        }
    }
}

/// A failed call.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Status {
    pub code: Code,
    pub message: String,
}

impl Status {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    pub(super) fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(CODE_HEADER, HeaderValue::from(self.code as u16));
        let message = HeaderValue::try_from(escaped(&self.message)).expect("escaped text is printable ASCII");
        headers.insert(MESSAGE_HEADER, message);
        headers
    }
}

/// The trailers of a call that has succeeded.
pub(super) fn success() -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(CODE_HEADER, HeaderValue::from(0));
    headers
}

/// How the call has ended, if these headers say it.
pub(super) fn outcome(headers: &HeaderMap) -> Option<Result<(), Status>> {
    let number = headers.get(CODE_HEADER)?.to_str().ok()?.parse().ok()?;
    let message = headers.get(MESSAGE_HEADER).map(|text| unescaped(text.as_bytes())).unwrap_or_default();
    Some(if number == 0 { Ok(()) } else { Err(Status::new(Code::numbered(number), message)) })
}

fn escaped(message: &str) -> String {
    let mut text = String::new();
    for byte in message.trim().bytes().take(MESSAGE_BYTES_MAX) {
        if (b' '..=b'~').contains(&byte) && byte != b'%' {
            text.push(byte.into());
        } else {
            let _ = write!(text, "%{byte:02X}");
        }
    }
    // HTTP/2 forbids a blank at the end of a value, where the cut may have left one.
    text.trim_end().to_owned()
}

fn unescaped(mut text: &[u8]) -> String {
    let mut bytes = Vec::new();
    while let Some((first, rest)) = text.split_first() {
        let digits = rest.split_at_checked(2).filter(|_| *first == b'%');
        let decoded =
            digits.and_then(|(digits, rest)| Some((u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?, rest)));
        let byte;
        (byte, text) = decoded.unwrap_or((*first, rest));
        bytes.push(byte);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_with_any_letters_passes_through_headers() {
        let status = Status::new(Code::NotFound, "100% Käse\r\nx: y");
        assert_eq!(status.headers()[MESSAGE_HEADER], "100%25 K%C3%A4se%0D%0Ax: y");
        assert_eq!(outcome(&status.headers()), Some(Err(status)));
        assert_eq!(outcome(&success()), Some(Ok(())));
        assert_eq!(outcome(&HeaderMap::new()), None);
    }

    #[test]
    fn a_long_message_is_cut_and_a_broken_escape_is_kept() {
        assert_eq!(escaped(&"x".repeat(5000)).len(), MESSAGE_BYTES_MAX);
        assert_eq!(unescaped(b"%zz 5%"), "%zz 5%");
    }
}
