//! The table "Ports and messages" of `docs/security.md` for RPC: what a stranger gets for each procedure. A procedure
//! that has no row here must be unavailable, so a new one fails the test until it has its row.

use bytes::Bytes;
use mortar_types::{Dict, Errno, FopKind, Value, keys};
use mortar_wire::fop::decode_request;
use mortar_wire::handshake::{
    DUMP_ID, DumpRequest, EventNotifyRequest, GetVolumeInfoRequest, GetspecRequest, SetLkVerRequest, SetvolumeRequest,
};
use mortar_wire::header::Procedure;
use mortar_wire::message::Message;
use mortar_wire::portmap::{BrickByPortRequest, PortByBrickRequest, SignInRequest, SignOutRequest};
use mortar_wire::programs::{DUMP, FOP, HANDSHAKE, MIRROR, PORTMAP, Program, dump, handshake, mirror, portmap};
use mortar_wire::xdr::Writer;

use crate::site::{BRICK, VOLUME};

/// What a stranger gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Gets {
    /// A reply that everybody may have.
    Reply,
    /// A reply with this error.
    Refusal(Errno),
    GarbageArguments,
    Silence,
}

#[derive(Clone, Debug)]
pub struct Row {
    pub procedure: Procedure,
    pub body: Bytes,
    pub gets: Gets,
}

fn row(program: Program, number: u32, request: &impl Message, gets: Gets) -> Row {
    let mut body = Writer::new();
    request.encode(&mut body);
    Row { body: body.into_inner().freeze(), ..bare(program, number, gets) }
}

const fn bare(program: Program, number: u32, gets: Gets) -> Row {
    Row { procedure: Procedure::new(program.number, program.version, number), body: Bytes::new(), gets }
}

pub(crate) fn getspec(key: &str, xdata: Dict, errno: Errno) -> Row {
    let request = GetspecRequest { flags: 1, key: key.replace("VOLUME", VOLUME), xdata: xdata.into() };
    row(HANDSHAKE, handshake::GETSPEC, &request, Gets::Refusal(errno))
}

fn of_every_port() -> [Row; 3] {
    [
        row(DUMP, dump::DUMP, &DumpRequest { gfs_id: DUMP_ID }, Gets::Reply),
        bare(DUMP, dump::PING, Gets::Reply),
        bare(HANDSHAKE, handshake::PING, Gets::Reply),
    ]
}

/// The rows of 24007, whose volume has a brick with the volfile `brick_key`.
pub fn of_volfile_port(brick_key: &str) -> Vec<Row> {
    let guarded = ["VOLUME", "/VOLUME", "VOLUME.tcp", "shd/VOLUME", "rebalance/VOLUME", "witness/VOLUME"];
    let of_witness = ["witness/VOLUME/fence/VOLUME-client-0", "witness/VOLUME/lift/VOLUME-client-0/1"];
    let named = Dict::new().with(keys::HAS_KEY, Value::Int(1)).with(keys::HOST_NAME, Value::str("stranger"));
    let volume = Dict::new().with("volname", Value::str(VOLUME));
    let brick = || BRICK.to_owned();
    let others = [
        getspec("VOLUME", named, Errno::EACCES),
        getspec(brick_key, Dict::new(), Errno::EPERM),
        row(HANDSHAKE, handshake::EVENT_NOTIFY, &EventNotifyRequest::default(), Gets::Reply),
        row(HANDSHAKE, handshake::GET_VOLUME_INFO, &GetVolumeInfoRequest { dict: volume.into() }, Gets::Reply),
        row(PORTMAP, portmap::SIGN_IN, &SignInRequest { brick: brick(), port: 9, pid: 9 }, Gets::Refusal(Errno::EPERM)),
        // These two show that the sign-in has had no effect.
        row(PORTMAP, portmap::PORT_BY_BRICK, &PortByBrickRequest { brick: brick() }, Gets::Refusal(Errno::ENOENT)),
        row(PORTMAP, portmap::BRICK_BY_PORT, &BrickByPortRequest { port: 9 }, Gets::Refusal(Errno::ENOENT)),
        row(PORTMAP, portmap::SIGN_OUT, &SignOutRequest { brick: brick(), port: 9, rdma_port: 0 }, Gets::Reply),
    ];
    let of_mirror = [mirror::INTRODUCE, mirror::GREET, mirror::OFFER, mirror::ANSWER];
    let others = others.into_iter().chain(of_mirror.map(|number| bare(MIRROR, number, Gets::GarbageArguments)));
    let volfiles = guarded.iter().chain(&of_witness).map(|key| getspec(key, Dict::new(), Errno::EACCES));
    of_every_port().into_iter().chain(volfiles).chain(others).collect()
}

/// A SETVOLUME that is right in all but its sender. `more` adds to it.
pub fn setvolume(more: &[(&'static str, &str)], errno: Errno) -> Row {
    let dict = Dict::new()
        .with("remote-subvolume", Value::str(BRICK))
        .with("process-uuid", Value::str("CTX_ID:1-GRAPH_ID:0-PID:1-HOST:stranger-PC_NAME:v-client-0-RECON_NO:-0"))
        .with("fops-version", Value::Int(FOP.number.into()));
    let dict = more.iter().fold(dict, |dict, (key, value)| dict.with(*key, Value::str(*value)));
    row(HANDSHAKE, handshake::SETVOLUME, &SetvolumeRequest { dict: dict.into() }, Gets::Refusal(errno))
}

/// The shortest row of zeros that `is_message`.
pub(crate) fn zeros(is_message: impl Fn(Bytes) -> bool) -> Option<Bytes> {
    (0..1024).map(|length| Bytes::from(vec![0; length])).find(|body| is_message(body.clone()))
}

/// The question for the port of the volume's thin arbiter.
pub fn thin_arbiter_port() -> Row {
    row(PORTMAP, portmap::PORT_BY_BRICK, &PortByBrickRequest { brick: thin_arbiter_name() }, Gets::Reply)
}

fn thin_arbiter_name() -> String {
    format!("thin-arbiter/{VOLUME}")
}

/// The rows of a thin arbiter.
pub fn of_thin_arbiter() -> Vec<Row> {
    let name = thin_arbiter_name();
    let handshakes = [
        setvolume(&[], Errno::ENOENT),
        setvolume(&[("remote-subvolume", &name)], Errno::EPERM),
        setvolume(&[("remote-subvolume", &name), ("username", "u"), ("password", "p")], Errno::EPERM),
    ];
    let fops = [FopKind::Lookup, FopKind::Inodelk, FopKind::Xattrop].map(|kind| fop(kind, Gets::GarbageArguments));
    of_every_port().into_iter().chain(handshakes).chain(fops).collect()
}

/// A request that is well-formed, because the refusal of another would prove nothing.
fn fop(kind: FopKind, gets: Gets) -> Row {
    let body = zeros(|body| decode_request(kind, body).is_ok()).expect("zeros are a request of every kind");
    Row { body, ..bare(FOP, kind.number(), gets) }
}

/// The rows of a brick.
pub fn of_brick() -> Vec<Row> {
    /// The number of GlusterFS's COMPOUND, which it has given up.
    const COMPOUND: u32 = 49;
    let handshakes = [
        setvolume(&[], Errno::EACCES),
        setvolume(
            &[("username", "u"), ("password", "p"), ("process-name", "glustershd"), ("subdir-mount", "/a")],
            Errno::EACCES,
        ),
        getspec("VOLUME", Dict::new(), Errno::ENOSYS),
        row(HANDSHAKE, handshake::SET_LK_VER, &SetLkVerRequest::default(), Gets::Reply),
        bare(FOP, 0, Gets::Reply),
        bare(FOP, COMPOUND, Gets::GarbageArguments),
    ];
    let fops = FopKind::ALL.iter().map(|kind| {
        let gets =
            if matches!(kind, FopKind::Release | FopKind::Releasedir) { Gets::Silence } else { Gets::GarbageArguments };
        fop(*kind, gets)
    });
    of_every_port().into_iter().chain(handshakes).chain(fops).collect()
}
