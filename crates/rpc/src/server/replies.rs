//! Puts replies into the outbox of a connection, and makes those that need no session handler: refusals, PING and DUMP.

use bytes::BytesMut;
use mortar_wire::handshake::{CommonReply, DumpReply};
use mortar_wire::header::{self, CallHeader, Procedure, ReplyHeader, ReplyStatus};
use mortar_wire::message::Message as _;
use mortar_wire::programs::{self, Program};
use mortar_wire::xdr::Writer;

use crate::dump;
use crate::outbox::TooLong;
use crate::server::connection::Connection;
use crate::server::session::{Response, Session};

impl Connection {
    pub(super) fn push_reply(&self, xid: u32, response: Response) {
        let Some((status, head, payload)) = response.into_parts() else {
            return;
        };
        let start = |status| {
            move |out: &mut BytesMut| -> Result<(), TooLong> {
                ReplyHeader { xid, status }.encode(out);
                Ok(())
            }
        };
        let mut outbox = self.outbox.lock();
        if outbox.push(start(status), head, payload).is_err() {
            // An error reply is never too long.
            let _ = outbox.push(start(ReplyStatus::SystemErr), BytesMut::new(), None);
        }
    }

    pub(super) fn refuse(&self, xid: u32, status: ReplyStatus) {
        let mut outbox = self.outbox.lock();
        // A header alone is never too long.
        let _ = outbox.push(
            |out| {
                ReplyHeader { xid, status }.encode(out);
                Ok::<(), TooLong>(())
            },
            BytesMut::new(),
            None,
        );
    }
}

/// The status with which the call is refused, if its header alone shows that it is not served.
pub(super) fn refusal(session: &dyn Session, call: &CallHeader) -> Option<ReplyStatus> {
    if call.rpc_version != header::RPC_VERSION {
        return Some(ReplyStatus::RpcMismatch { low: header::RPC_VERSION, high: header::RPC_VERSION });
    }
    let Procedure { program, version, .. } = call.procedure;
    let mut served = None;
    let own = (program == dump::PROGRAM).then_some(dump::VERSION);
    for known in session.programs().iter().filter(|known| known.number == program).map(|known| known.version).chain(own)
    {
        if known == version {
            return None;
        }
        let (low, high) = served.unwrap_or((known, known));
        served = Some((known.min(low), known.max(high)));
    }
    match served {
        Some((low, high)) => Some(ReplyStatus::ProgMismatch { low, high }),
        None => Some(ReplyStatus::ProgUnavail),
    }
}

pub(super) fn builtin(session: &dyn Session, procedure: Procedure) -> Response {
    if procedure == dump::PING {
        let mut out = Writer::new();
        CommonReply::default().encode(&mut out);
        return Response::success(out.into_inner());
    }
    if procedure == dump::DUMP {
        return Response::success(dump_answer(session.programs()));
    }
    Response::ProcUnavail
}

/// The reply to DUMP. It lists the DUMP program first, as glusterd does.
fn dump_answer(programs: &[Program]) -> BytesMut {
    let listed: Vec<_> = std::iter::once(programs::DUMP).chain(programs.iter().copied()).collect();
    let mut out = Writer::new();
    DumpReply::of(&listed).encode(&mut out);
    out.into_inner()
}
