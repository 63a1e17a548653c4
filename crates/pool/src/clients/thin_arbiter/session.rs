//! One client's connection to the thin arbiter.
//!
//! To the client the thin arbiter is a brick with one file for each pair. It looks the file up, locks it, and reads or
//! raises the changelogs on it. Nothing is stored here: the changelogs are the pool's fences, and every lock is granted,
//! because the pool's log puts the clients in order.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use mortar_logic::pool::Volume;
use mortar_logic::replicate::changelog::Changelog;
use mortar_rpc::server::{Connection, IncomingCall, Program, Response, Session};
use mortar_types::fop::{AckReply, DictReply, LockType, LookupReply};
use mortar_types::{Dict, Errno, FopKind, Gfid, Iatt, Outcome, Reply, Request, Value, keys};
use mortar_wire::fop;
use mortar_wire::handshake::{CommonReply, SetvolumeReply, SetvolumeRequest};
use mortar_wire::message::Message as _;
use mortar_wire::programs::{FOP, HANDSHAKE, handshake};
use mortar_wire::xdr::Writer;

use super::verdict::{self, Believer, FILE, NOTIFY_DOMAIN};
use crate::clients::volfile_server::{reply, trust};
use crate::clients::witness;
use crate::members::node::Node;
use crate::volgen::{THIN_ARBITER_PREFIX, Trust};

const PROGRAMS: &[Program] = &[
    Program { name: FOP.name, number: FOP.number, version: FOP.version },
    Program { name: HANDSHAKE.name, number: HANDSHAKE.number, version: HANDSHAKE.version },
];

/// What the client has said in SETVOLUME.
struct Login {
    volume: String,
    password: Option<String>,
}

pub(super) struct ArbiterSession {
    node: Arc<Node>,
    connection: Arc<Connection>,
    login: OnceLock<Login>,
    believer: Believer,
}

impl ArbiterSession {
    pub(super) fn new(node: Arc<Node>, connection: Arc<Connection>) -> Self {
        let believer = Believer::new(Arc::clone(&node), Arc::clone(&connection));
        Self { node, connection, login: OnceLock::new(), believer }
    }

    /// A refusal is never EACCES, which would end a mount that the bricks serve.
    async fn setvolume(&self, params: &Dict) -> Result<(), Errno> {
        let wanted = params.get_str("remote-subvolume").and_then(|name| name.strip_prefix(THIN_ARBITER_PREFIX));
        let volume = wanted.ok_or(Errno::ENOENT)?.to_owned();
        let login = Login { volume, password: params.get_str("password").map(str::to_owned) };
        self.admit(&login).await?;
        self.login.set(login).map_err(|_| Errno::EINVAL)
    }

    /// Admits the hosts that may change the volume, as its bricks do.
    async fn admit(&self, login: &Login) -> Result<(), Errno> {
        let (view, peer) = (self.node.view(), self.connection.peer());
        let volume: &Volume = view.state.volumes.get(&login.volume).ok_or(Errno::ENOENT)?;
        let has_password = login.password == Some(volume.password.to_string());
        if trust(peer) == Trust::Trusted || has_password && witness::is_member(&self.node, peer).await {
            return Ok(());
        }
        let may_write = view
            .state
            .guard(volume)
            .is_none_or(|guard| guard.judge(&self.connection.visitor()).is_some_and(|pass| !pass.rights().read_only));
        if may_write && witness::may_use(&self.node, &volume.name, peer).await { Ok(()) } else { Err(Errno::EPERM) }
    }

    async fn fop(&self, call: IncomingCall) -> Response {
        let served = |kind: &FopKind| matches!(kind, FopKind::Lookup | FopKind::Inodelk | FopKind::Xattrop);
        let Some(kind) = FopKind::from_number(call.procedure.number).filter(served) else {
            return Response::ProcUnavail;
        };
        let (Some(login), Ok(request)) = (self.login.get(), fop::decode_request(kind, call.body)) else {
            return Response::GarbageArgs;
        };
        let outcome = self.perform(login, request).await;
        let mut head = Writer::new();
        let payload = fop::encode_reply(kind, &outcome, &mut head);
        Response::Success { head: head.into_inner(), payload }
    }

    async fn perform(&self, login: &Login, request: Request) -> Outcome<Reply> {
        match request {
            Request::Lookup(_) => {
                let stat = Iatt { gfid: FILE, ino: FILE.ino(), nlink: 1, mode: 0o100_664, ..Iatt::default() };
                let postparent = Iatt { gfid: Gfid::ROOT, mode: 0o040_755, ..Iatt::default() };
                Ok(LookupReply { stat, postparent, xdata: None }.into())
            }
            Request::Inodelk(lock) => {
                if lock.domain == NOTIFY_DOMAIN && lock.flock.kind == LockType::Unlock {
                    self.believer.has_forgotten();
                }
                Ok(AckReply { xdata: None }.into())
            }
            Request::Xattrop(request) => {
                let changelogs = self.xattrop(login, &request.dict.unwrap_or_default()).await?;
                Ok(DictReply { len: 0, dict: Some(changelogs), xdata: None }.into())
            }
            _ => Err(Errno::ENOSYS.into()),
        }
    }

    /// Accuses a brick of a change that it has missed, or only reads the changelogs.
    async fn xattrop(&self, login: &Login, added: &Dict) -> Result<Dict, Errno> {
        let Some(brick) = accused(added) else { return verdict::changelogs(&self.node, &login.volume).await };
        let may_fence = self.admit(login).await.is_ok();
        self.believer.work_without(&login.volume, brick, may_fence).await.map(|()| added.clone())
    }
}

/// The brick whose changelog an XATTROP raises.
fn accused(added: &Dict) -> Option<&str> {
    let is_raised = |value: &Value| {
        value.as_bytes().and_then(|bytes| Changelog::from_bytes(bytes)).is_some_and(|added| added != Changelog::CLEAN)
    };
    added.iter().filter(|(_, value)| is_raised(value)).find_map(|(key, _)| key.strip_prefix(keys::XATTR_AFR_PREFIX))
}

#[async_trait]
impl Session for ArbiterSession {
    fn programs(&self) -> &[Program] {
        PROGRAMS
    }

    fn is_admitted(&self) -> bool {
        self.login.get().is_some()
    }

    async fn handle(&self, call: IncomingCall) -> Response {
        if call.procedure.program == FOP.number {
            return self.fop(call).await;
        }
        match call.procedure.number {
            handshake::PING => reply(&CommonReply::default()),
            handshake::SETVOLUME => {
                let Ok(request) = SetvolumeRequest::decode(call.body) else { return Response::GarbageArgs };
                let (op_ret, op_errno, text) = match self.setvolume(&request.dict.into_dict()).await {
                    Ok(()) => (0, 0, "Success"),
                    Err(errno) => (-1, errno.0, "The thin arbiter serves only hosts that may change the volume"),
                };
                let dict = Dict::new()
                    .with("ERROR", Value::str(text))
                    .with("process-uuid", Value::str(self.node.uuid().to_string()))
                    .with("child_up", Value::Int(1));
                reply(&SetvolumeReply { op_ret, op_errno, dict: dict.into() })
            }
            _ => Response::ProcUnavail,
        }
    }

    fn disconnected(&self) {
        self.believer.is_gone();
    }
}
