//! From a host name to a connection on which the brick takes fops: glusterd, portmap, SETVOLUME.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mortar_rpc::client::{CallError, ClientConnection, Events};
use mortar_rpc::tls::Encryption;
use mortar_rpc::{AuthKind, Endpoint, Procedure, client as rpc};
use mortar_types::{Abilities, Context, Dict, DiskSession, Errno, Gfid, Value, keys};
use mortar_wire::handshake::{DUMP_ID, DumpReply, DumpRequest, SetvolumeReply, SetvolumeRequest};
use mortar_wire::message::Message;
use mortar_wire::portmap::{PortByBrickReply, PortByBrickRequest};
use mortar_wire::programs::{self, Program};
use mortar_wire::xdr::{DecodeError, Writer};
use uuid::Uuid;

use crate::options::Options;
use crate::subdir::PathView;

/// The op-version that we tell bricks: GlusterFS 10's.
const OP_VERSION: i64 = 100_000;

/// Why there is no connection to the brick.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("cannot connect to {endpoint}: {reason}")]
    Unreachable { endpoint: String, reason: String, kind: io::ErrorKind },
    #[error("{endpoint} does not answer")]
    Timeout { endpoint: String },
    #[error("brick {host}:{brick} is not running")]
    NotRunning { host: String, brick: String },
    /// The brick does not admit this client. A retry does not help until the volume's options change.
    #[error("brick {host}:{brick} refuses this client: {text}")]
    AuthFailed { host: String, brick: String, text: String },
    #[error("brick {host}:{brick} refuses the connection: {text} ({errno})")]
    Refused { host: String, brick: String, errno: Errno, text: String },
    #[error("brick {host}:{brick} belongs to another volume now ({found} instead of {expected})")]
    OtherVolume { host: String, brick: String, expected: Uuid, found: Uuid },
    #[error("{endpoint} speaks neither the file operations nor the portmap of GlusterFS 4 or later")]
    WrongProgram { endpoint: String },
    #[error("{endpoint} answers nonsense: {reason}")]
    Protocol { endpoint: String, reason: String },
    /// An established connection was closed.
    #[error("the connection to {endpoint} broke: {reason}")]
    Broken { endpoint: String, reason: String },
    /// The brick behind the connection has stopped (GF_CBK_CHILD_DOWN).
    #[error("the brick has stopped serving")]
    ChildDown,
}

impl ConnectError {
    /// Whether the brick's guard does not know this host. A brick learns of a yes a moment after its daemon.
    pub fn is_not_let_in(&self) -> bool {
        matches!(self, Self::AuthFailed { text, .. } if text == mortar_logic::guard::NOT_LET_IN)
    }

    /// Whether the brick's host has not answered, so that the brick may be running.
    pub(super) const fn is_silence(&self) -> bool {
        use io::ErrorKind::{ConnectionRefused, ConnectionReset, UnexpectedEof};
        match self {
            Self::Unreachable { kind, .. } => !matches!(kind, ConnectionRefused | ConnectionReset | UnexpectedEof),
            error => matches!(error, Self::Timeout { .. }),
        }
    }

    /// Whether a connection from a port below 1024 might be admitted instead. With `server.allow-insecure off`, bricks
    /// refuse all other ports with just this message (`server-handshake.c`).
    pub(super) fn may_be_for_the_port(&self) -> bool {
        matches!(self, Self::AuthFailed { text, .. } if text == "Authentication failed")
    }
}

/// A connection that takes fops.
pub(super) struct Ready {
    pub(super) connection: Arc<ClientConnection>,
    pub(super) endpoint: String,
    pub(super) volume_id: Option<Uuid>,
    /// Identifies the brick's process.
    pub(super) process: Option<String>,
    /// Whether the brick serves already. If not, a callback announces when it does.
    pub(super) child_up: bool,
    pub(super) abilities: Abilities,
    /// The brick takes credentials with any number of groups.
    pub(super) many_groups: bool,
    /// The brick reports how long it worked on a traced call.
    pub(super) traces: bool,
    /// [`Options::reconnects`] of the options that the connection was made with.
    pub(super) reconnects: u64,
    /// How many changes the brick had done when it was last in touch with this client.
    pub(super) since: Option<u64>,
    /// Where the brick's directory is.
    pub(super) place: Option<Arc<str>>,
}

/// Finds the brick's port, connects and does the handshake. `attempt` numbers this client's attempts, and `volume_id`
/// is the one that earlier connections reported.
pub(super) async fn connect(
    options: &Options,
    attempt: u64,
    volume_id: Option<Uuid>,
    events: Arc<dyn Events>,
) -> Result<Ready, ConnectError> {
    let port = match options.port {
        Some(port) => port,
        None => match find_port(options, &events).await? {
            PortOrBrick::Port(port) => port,
            // A brick, not glusterd, listens on that port.
            PortOrBrick::Brick(step) => return set_volume(options, step, attempt, volume_id).await,
        },
    };
    let step = Step::connect(options, port, options.tls.as_ref(), events).await?;
    let programs = step.dump().await?;
    if !programs.has(programs::FOP) {
        return Err(ConnectError::WrongProgram { endpoint: step.endpoint });
    }
    set_volume(options, step, attempt, volume_id).await
}

enum PortOrBrick {
    Port(u16),
    Brick(Step),
}

async fn find_port(options: &Options, events: &Arc<dyn Events>) -> Result<PortOrBrick, ConnectError> {
    // The end of the portmap connection must not reach `events`. If a brick answers here, it is connected anew with
    // them. The port is no secret, and the brick there proves its key.
    let step = Step::connect(options, options.glusterd_port, None, Arc::new(Silent)).await?;
    let programs = step.dump().await?;
    if programs.has(programs::PORTMAP) {
        let request = PortByBrickRequest { brick: options.subvolume.clone() };
        let procedure = programs::portmap::PORT_BY_BRICK;
        let reply: PortByBrickReply = step.call(programs::PORTMAP, procedure, AuthKind::V2, &request).await?;
        return match u16::try_from(reply.port) {
            Ok(port) if reply.op_ret >= 0 && port != 0 => Ok(PortOrBrick::Port(port)),
            _ => Err(ConnectError::NotRunning { host: options.host.clone(), brick: options.subvolume.clone() }),
        };
    }
    if !programs.has(programs::FOP) {
        return Err(ConnectError::WrongProgram { endpoint: step.endpoint });
    }
    drop(step);
    Ok(PortOrBrick::Brick(
        Step::connect(options, options.glusterd_port, options.tls.as_ref(), Arc::clone(events)).await?,
    ))
}

async fn set_volume(
    options: &Options,
    step: Step,
    attempt: u64,
    volume_id: Option<Uuid>,
) -> Result<Ready, ConnectError> {
    let request = SetvolumeRequest { dict: introduction(options, attempt, volume_id).into() };
    let procedure = programs::handshake::SETVOLUME;
    let reply: SetvolumeReply = step.call(programs::HANDSHAKE, procedure, AuthKind::V3, &request).await?;
    let (op_ret, op_errno, dict) = (reply.op_ret, reply.op_errno, reply.dict.into_dict());
    let (host, brick) = (options.host.clone(), options.subvolume.clone());
    let view = PathView::of_handshake(&dict);
    let root_gfid = view.leads_to;
    let mounted = if options.subdir.is_some() { options.mounted_dir.choose(&options.name, view).await } else { None };
    if op_ret < 0 {
        let text = dict.get_str("ERROR").unwrap_or("no reason is given").to_owned();
        return Err(match Errno(op_errno) {
            Errno::EACCES => ConnectError::AuthFailed { host, brick, text },
            // A directory that no brick has will not appear by waiting (`client-handshake.c`, subdir mounts).
            Errno::ENOENT if options.subdir.is_some() && mounted.is_none() && text.contains("subdirectory") => {
                ConnectError::AuthFailed { host, brick, text }
            }
            errno => ConnectError::Refused { host, brick, errno, text },
        });
    }
    let found = dict.get_str("volume-id").and_then(|text| text.parse().ok());
    if let (Some(expected), Some(found)) = (volume_id, found)
        && expected != found
    {
        return Err(ConnectError::OtherVolume { host, brick, expected, found });
    }
    // An older brick goes by the path alone, and so does any brick before the directory is chosen.
    if root_gfid.is_some() && root_gfid != mounted {
        let text = "the mounted path leads to another directory there".to_owned();
        return Err(ConnectError::Refused { host, brick, errno: Errno::ESTALE, text });
    }
    let child_up = dict.get_i64("child_up") != Some(0);
    let promises = options.believes.is_some() && dict.get_i64(keys::PROMISES) == Some(1);
    let many_groups = dict.get_i64(keys::MANY_GROUPS) == Some(1);
    let traces = dict.get_i64(keys::TRACES) == Some(1);
    let since = dict.get_u64(keys::EVICTIONS).filter(|_| promises);
    let abilities = Abilities {
        compounds: dict.get_i64(keys::COMPOUNDS) == Some(keys::COMPOUNDS_VERSION),
        first_attributes: dict.get_i64(keys::FIRST_ATTRIBUTES) == Some(1),
        leads: has_safe_lead(&dict),
        promises,
        was_filling: dict.contains(keys::FILLING),
        disk_session: dict.get_str(keys::DISK_SESSION).map(DiskSession::named),
        root_gfid: root_gfid.unwrap_or(Gfid::ROOT),
    };
    let place = dict.get_str(keys::PLACE).map(Into::into);
    let (connection, endpoint) = (step.connection, step.endpoint);
    Ok(Ready {
        connection,
        endpoint,
        volume_id: found,
        process: dict.get_str("process-uuid").map(str::to_owned),
        child_up,
        abilities,
        many_groups,
        traces,
        reconnects: options.reconnects,
        since,
        place,
    })
}

/// Whether changes may go to the lead of the brick that has sent this reply to SETVOLUME.
fn has_safe_lead(reply: &Dict) -> bool {
    [keys::LEADS, keys::LEAD_ASKS_FIRST].into_iter().all(|key| reply.get_i64(key) == Some(1))
}

/// SETVOLUME's dict (`client-handshake.c: client_setvolume`): what bricks look at or show.
fn introduction(options: &Options, attempt: u64, volume_id: Option<Uuid>) -> Dict {
    let mut dict = Dict::new()
        .with("remote-subvolume", Value::str(options.subvolume.clone()))
        .with("remote-host", Value::str(options.host.clone()))
        .with("process-uuid", Value::str(options.identity.text(&options.name, attempt)))
        .with("process-name", Value::str(options.process_name.clone()))
        .with("fops-version", Value::Int(programs::FOP.number.into()))
        .with("client-version", Value::str(concat!("mortar-", env!("CARGO_PKG_VERSION"))))
        .with("opversion", Value::Int(OP_VERSION))
        .with("clnt-lk-version", Value::Int(1))
        .with("volfile-checksum", Value::Int(0))
        .with("volfile-key", Value::str(options.volfile_key.clone()))
        .with("ping-timeout", Value::Uint(options.ping_timeout.as_secs()))
        .with(keys::HAS_KEY, Value::Int(1))
        .with(keys::ANSWERS_GREETINGS, Value::Int(1))
        .with(keys::PULSE, Value::Int(1));
    if options.takes_locks_over {
        dict.set(keys::TAKES_LOCKS_OVER, Value::Int(1));
    }
    let optional = [
        ("username", &options.username),
        ("password", &options.password),
        ("subdir-mount", &options.subdir),
        (keys::ROSTER, &options.roster),
    ];
    for (key, value) in optional {
        if let Some(value) = value {
            dict.set(key, Value::str(value.clone()));
        }
    }
    if let Some(gfid) = options.mounted_dir.gfid() {
        dict.set(keys::ROOT_GFID, Value::str(gfid.to_string()));
    }
    if let Some(believes) = options.believes {
        dict.set(keys::PROMISES, Value::Uint(u64::try_from(believes.as_millis()).unwrap_or(u64::MAX)));
        dict.set(keys::DROPS_MISSING, Value::Int(1));
        dict.set(keys::EVICTIONS, Value::Int(1));
        dict.set(keys::PAUSES, Value::Int(1));
    }
    if let Some(id) = volume_id {
        dict.set("volume-id", Value::str(id.to_string()));
    }
    dict
}

/// A connection during the handshake. It turns failures into [`ConnectError`]s.
struct Step {
    connection: Arc<ClientConnection>,
    endpoint: String,
    timeout: Duration,
}

impl Step {
    async fn connect(
        options: &Options,
        port: u16,
        tls: Option<&Encryption>,
        events: Arc<dyn Events>,
    ) -> Result<Self, ConnectError> {
        let endpoint = Endpoint::Host { host: options.host.clone(), port };
        let rpc_options = rpc::ConnectOptions {
            connect_timeout: options.connect_timeout,
            ping_timeout: options.ping_timeout,
            frame_timeout: options.frame_timeout,
            gather: options.gather,
            watched_for: options.believes.unwrap_or_default(),
            // Shows that the brick has lived long enough to commit the last change.
            proven_for: mortar_types::COMMITTED_AFTER * 3 / 2,
            low_port: options.low_port,
            ..rpc::ConnectOptions::default()
        };
        let connected = ClientConnection::connect_with(&endpoint, rpc_options, tls, events).await;
        let endpoint = endpoint.to_string();
        match connected {
            Ok(connection) => Ok(Self { connection, endpoint, timeout: options.step_timeout }),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(ConnectError::Timeout { endpoint }),
            Err(error) => Err(ConnectError::Unreachable { endpoint, reason: error.to_string(), kind: error.kind() }),
        }
    }

    async fn dump(&self) -> Result<DumpReply, ConnectError> {
        let request = DumpRequest { gfs_id: DUMP_ID };
        self.call(programs::DUMP, programs::dump::DUMP, AuthKind::V2, &request).await
    }

    async fn call<Q: Message, A: Message>(
        &self,
        program: Program,
        number: u32,
        kind: AuthKind,
        request: &Q,
    ) -> Result<A, ConnectError> {
        let mut head = Writer::new();
        request.encode(&mut head);
        let procedure = Procedure::new(program.number, program.version, number);
        let answer = self.raw_call(procedure, kind, head.into_inner()).await?;
        A::decode(answer).map_err(|error: DecodeError| ConnectError::Protocol {
            endpoint: self.endpoint.clone(),
            reason: error.to_string(),
        })
    }

    async fn raw_call(&self, procedure: Procedure, kind: AuthKind, head: BytesMut) -> Result<Bytes, ConnectError> {
        let endpoint = || self.endpoint.clone();
        let context = Context::default();
        let call = self.connection.call(procedure, kind, &context, head, None);
        match tokio::time::timeout(self.timeout, call).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(CallError::Disconnected)) => {
                Err(ConnectError::Broken { endpoint: endpoint(), reason: "closed by the server".to_owned() })
            }
            Ok(Err(error)) => Err(ConnectError::Protocol { endpoint: endpoint(), reason: error.to_string() }),
            Err(_) => Err(ConnectError::Timeout { endpoint: endpoint() }),
        }
    }
}

/// Ignores all events of a connection.
struct Silent;

impl Events for Silent {
    fn callback(&self, _procedure: Procedure, _body: Bytes) {}

    fn closed(&self, _reason: &rpc::CloseReason) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lead_of_an_older_brick_is_not_used() {
        let older = Dict::new().with(keys::LEADS, Value::Int(1));
        assert!(!has_safe_lead(&older));
        assert!(has_safe_lead(&older.with(keys::LEAD_ASKS_FIRST, Value::Int(1))));
    }
}
