//! Fuzz targets for single parsers. Nothing may panic, and what is decoded must be the same after it is encoded and
//! decoded again.

use bytes::{Bytes, BytesMut};
use mortar_logic::guard::Guard;
use mortar_rpc::tls::{keys_in_certificate, proved_keys};
use mortar_types::{Dict, FopKind, Gfid, Outcome, Reply, Request, Value};
use mortar_wire::callback::Callback;
use mortar_wire::fop::{
    RawReply, decode_raw_reply, decode_reply, decode_request, encode_raw_reply, encode_reply, encode_request,
};
use mortar_wire::handshake::{
    CommonReply, DumpReply, DumpRequest, EventNotifyReply, EventNotifyRequest, GetVolumeInfoReply,
    GetVolumeInfoRequest, GetspecReply, GetspecRequest, SetLkVerReply, SetLkVerRequest, SetvolumeReply,
    SetvolumeRequest,
};
use mortar_wire::header::Header;
use mortar_wire::message::Message;
use mortar_wire::portmap::{
    BrickByPortReply, BrickByPortRequest, PortByBrickReply, PortByBrickRequest, SignInRequest, SignOutRequest,
    SignReply, SignUpRequest,
};
use mortar_wire::programs::callback::RECALL;
use mortar_wire::record::Decoder;
use mortar_wire::volfile::Volfile;
use mortar_wire::xdr::{Reader, Writer};
use mortar_wire::{auth, dict, dict_v3};

use crate::line::{self, KEY};
use crate::{messages, ports};

/// The record limit: small, so that the fuzzer also reaches it.
const LIMIT: usize = 4096;

/// A connection's bytes: record marks, RPC headers, credentials.
pub(crate) fn record(data: &[u8]) {
    let mut decoder = Decoder::new(LIMIT);
    let mut buffer = BytesMut::from(data);
    while let Ok(Some(record)) = decoder.decode(&mut buffer) {
        assert!(record.len() <= LIMIT);
        let mut reader = Reader::new(record);
        if let Ok(Header::Call(call)) = Header::decode(&mut reader) {
            let _ = auth::decode(&call.credential);
        }
    }
    let _ = decoder.missing(&buffer);
}

fn check<M: Message + PartialEq + std::fmt::Debug>(body: Bytes) {
    let Ok(message) = M::decode(body) else { return };
    let mut out = Writer::new();
    message.encode(&mut out);
    assert_eq!(M::decode(out.into_inner().freeze()), Ok(message));
}

const CHECKS: &[fn(Bytes)] = &[
    check::<DumpRequest>,
    check::<DumpReply>,
    check::<CommonReply>,
    check::<SetvolumeRequest>,
    check::<SetvolumeReply>,
    check::<GetspecRequest>,
    check::<GetspecReply>,
    check::<SetLkVerRequest>,
    check::<SetLkVerReply>,
    check::<EventNotifyRequest>,
    check::<EventNotifyReply>,
    check::<GetVolumeInfoRequest>,
    check::<GetVolumeInfoReply>,
    check::<PortByBrickRequest>,
    check::<PortByBrickReply>,
    check::<BrickByPortRequest>,
    check::<BrickByPortReply>,
    check::<SignUpRequest>,
    check::<SignInRequest>,
    check::<SignOutRequest>,
    check::<SignReply>,
];

/// Discovery, handshake and portmap bodies: the first byte says which message, the rest is its body.
pub(crate) fn handshake(data: &[u8]) {
    let Some((which, body)) = data.split_first() else { return };
    CHECKS[usize::from(*which) % CHECKS.len()](Bytes::copy_from_slice(body));
}

fn encoded_request(request: &Request) -> Bytes {
    let mut out = Writer::new();
    let payload = encode_request(request, &mut out);
    out.raw(&payload.unwrap_or_default());
    out.into_inner().freeze()
}

/// Fop requests: the first byte is the fop's number, the rest its body.
pub(crate) fn request(data: &[u8]) {
    let Some((number, body)) = data.split_first() else { return };
    let Some(kind) = FopKind::from_number(u32::from(*number)) else { return };
    let Ok(request) = decode_request(kind, Bytes::copy_from_slice(body)) else { return };
    let again = encoded_request(&request);
    let back = decode_request(kind, again.clone()).expect("our own bytes decode");
    assert_eq!(encoded_request(&back), again);
}

fn encoded_reply(kind: FopKind, outcome: &Outcome<Reply>) -> Bytes {
    let mut out = Writer::new();
    let payload = encode_reply(kind, outcome, &mut out);
    out.raw(&payload.unwrap_or_default());
    out.into_inner().freeze()
}

fn encoded_raw(reply: &RawReply) -> Bytes {
    let mut out = Writer::new();
    let payload = encode_raw_reply(reply, &mut out);
    out.raw(&payload.unwrap_or_default());
    out.into_inner().freeze()
}

/// Fop replies: the first byte is the fop's number, the rest the reply's body.
pub(crate) fn reply(data: &[u8]) {
    let Some((number, body)) = data.split_first() else { return };
    let Some(kind) = FopKind::from_number(u32::from(*number)) else { return };
    let body = Bytes::copy_from_slice(body);
    if let Ok(outcome) = decode_reply(kind, body.clone()) {
        let again = encoded_reply(kind, &outcome);
        let back = decode_reply(kind, again.clone()).expect("our own bytes decode");
        assert_eq!(encoded_reply(kind, &back), again);
    }
    if let Ok(reply) = decode_raw_reply(kind, body) {
        let again = encoded_raw(&reply);
        let back = decode_raw_reply(kind, again.clone()).expect("our own bytes decode");
        assert_eq!(encoded_raw(&back), again);
    }
}

/// The numbers of Mortar's own callbacks do not fit into a byte.
const fn callback_procedure(byte: u32) -> u32 {
    if byte < 32 { byte } else { RECALL + byte - 32 }
}

/// Callbacks: the first byte is the procedure, the rest the body.
pub(crate) fn callback(data: &[u8]) {
    let Some((procedure, body)) = data.split_first() else { return };
    let Ok(callback) = Callback::decode(callback_procedure((*procedure).into()), Bytes::copy_from_slice(body)) else {
        return;
    };
    let mut out = Writer::new();
    callback.encode(&mut out);
    assert_eq!(Callback::decode(callback.procedure(), out.into_inner().freeze()), Ok(callback.clone()));
    if let Some(upcall) = callback.into_upcall() {
        let _ = Callback::from(upcall);
    }
}

fn encoded_dict(dict: &Option<Dict>) -> Bytes {
    let mut out = Writer::new();
    dict::encode(dict, &mut out);
    out.into_inner().freeze()
}

/// Dicts of the v4 fops.
pub(crate) fn dict(data: &[u8]) {
    let Ok(dict) = dict::decode(Bytes::copy_from_slice(data)) else { return };
    let again = encoded_dict(&dict);
    let back = dict::decode(again.clone()).expect("our own bytes decode");
    assert_eq!(encoded_dict(&back), again);
}

/// The older dict of handshakes and callbacks.
pub(crate) fn dict_v3(data: &[u8]) {
    let Ok(dict) = dict_v3::decode(Bytes::copy_from_slice(data)) else { return };
    let again = dict_v3::encode(dict.as_ref()).freeze();
    assert_eq!(dict_v3::decode(again), Ok(dict));
}

/// The text of a volfile, and a guard among its options.
pub(crate) fn volfile(data: &[u8]) {
    let Ok(volfile) = Volfile::parse(&String::from_utf8_lossy(data)) else { return };
    if let Ok(printed) = volfile.print() {
        assert_eq!(Volfile::parse(&printed).as_ref(), Ok(&volfile));
    }
    for guard in volfile.volumes.iter().filter_map(|section| Guard::of_options(&section.options).ok()?) {
        assert_eq!(Guard::of_options(&guard.options()), Ok(Some(guard)));
    }
}

/// A lineage, alone or in a certificate. No link that names the stranger's key as an ancestor can be made up.
pub(crate) fn lineage(data: &[u8]) {
    assert!(proved_keys(KEY.public(), data).is_none_or(|keys| !keys[1..].contains(&KEY.public())));
    assert!(!keys_in_certificate(data).iter().skip(1).any(|key| *key == KEY.public()));
}

pub(crate) fn record_seeds() -> Vec<Vec<u8>> {
    messages::of_brick().iter().take(8).map(|row| line::record(row.procedure, &row.body).repeat(2)).collect()
}

/// For a target whose first byte is a number: each number with a well-formed body.
fn numbered_seeds(is_message: impl Fn(u32, Bytes) -> bool) -> Vec<Vec<u8>> {
    let seed = |number: u8| Some([&[number], &messages::zeros(|body| is_message(number.into(), body))?[..]].concat());
    (0..64).filter_map(seed).collect()
}

pub(crate) fn handshake_seeds() -> Vec<Vec<u8>> {
    let mut bodies: Vec<Bytes> = messages::of_volfile_port("").into_iter().map(|row| row.body).collect();
    bodies.extend((0..8).map(|words| Bytes::from(vec![0; 4 * words])));
    let numbers = (0..=u8::MAX).take(CHECKS.len());
    numbers.flat_map(|number| bodies.iter().map(move |body| [&[number], &body[..]].concat())).collect()
}

pub(crate) fn request_seeds() -> Vec<Vec<u8>> {
    numbered_seeds(|number, body| FopKind::from_number(number).is_some_and(|kind| decode_request(kind, body).is_ok()))
}

pub(crate) fn reply_seeds() -> Vec<Vec<u8>> {
    numbered_seeds(|number, body| FopKind::from_number(number).is_some_and(|kind| decode_reply(kind, body).is_ok()))
}

pub(crate) fn callback_seeds() -> Vec<Vec<u8>> {
    numbered_seeds(|number, body| Callback::decode(callback_procedure(number), body).is_ok())
}

fn sample_dict() -> Dict {
    let dict = Dict::new().with("int", Value::Int(-1)).with("text", Value::str("text"));
    dict.with("gfid", Value::Gfid(Gfid::ROOT)).with("bytes", Value::ptr(vec![1, 2, 3]))
}

pub(crate) fn dict_seeds() -> Vec<Vec<u8>> {
    vec![encoded_dict(&Some(sample_dict())).into()]
}

pub(crate) fn dict_v3_seeds() -> Vec<Vec<u8>> {
    vec![dict_v3::encode(Some(&sample_dict())).into()]
}

pub(crate) fn volfile_seeds() -> Vec<Vec<u8>> {
    let key = KEY.public();
    let guard = format!(
        "volume s\ntype protocol/server\noption guard.member-keys {key}\noption guard.open-until 9\n\
         option guard.open-to ::1\noption guard.client.10.0.0.1 ro squash=root /a\noption guard.successor.{key} {key}\n\
         end-volume\n"
    );
    vec![include_bytes!("../../wire/tests/fixtures/volfiles/replica2.client.vol").into(), guard.into()]
}

pub(crate) fn lineage_seeds() -> Vec<Vec<u8>> {
    vec![KEY.successor().successor().lineage().to_vec(), ports::certificate_seeds()[0][1..].to_vec()]
}
