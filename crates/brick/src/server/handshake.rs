//! SETVOLUME: identifies the client, finds the brick and directory that it wants, and checks whether it may have them.
//! Order of the checks, texts and error numbers are those of `xlators/protocol/server/src/server-handshake.c`.

use std::sync::Arc;

use mortar_api::access::{Rights, SquashedUsers};
use mortar_logic::guard::{Guard, NOT_LET_IN, Visitor};
use mortar_logic::snapshot::{RESTORER, SHOWN_SUFFIX, SNAPD_SUFFIX, split_view_name, view_id};
use mortar_rpc::server::{Connection, Peer};
use mortar_types::fop::Getxattr;
use mortar_types::keys::{
    COMPOUNDS, COMPOUNDS_VERSION, DISK_SESSION, FILLING, FIRST_ATTRIBUTES, HAS_KEY, LEAD_ASKS_FIRST, LEADS,
    MANY_GROUPS, PATH_ACCUSES, PAUSES, PLACE, PROMISES, ROOT_GFID, TRACES,
};
use mortar_types::{ClientId, Context, Dict, Errno, Fops, Gfid, Pid, Value};
use mortar_wire::handshake::SetvolumeReply;
use mortar_wire::programs::FOP;

use super::Brick;
use super::limits::Limits;
use super::subdir::{Root, WantedFolder};
use crate::auth::{Claim, Origin, Resolved, Rules, Verdict};
use crate::options::ServerOptions;
use crate::store::ViewRights;

/// The most time for resolving addresses, because the client waits.
const RESOLVE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The longest value accepted in SETVOLUME. Some values are stored for as long as the client is connected.
pub(super) const VALUE_BYTES_MAX: usize = 4096;

/// A client that has been admitted.
#[derive(Clone)]
pub(super) struct AdmittedClient {
    pub(super) root: Root,
    /// The snapshot that the client reads instead of the brick, or all that lies below `.snaps`.
    pub(super) view: Option<Arc<dyn Fops>>,
    /// It may use the brick while that is closed to mounts.
    pub(super) enters_closed: bool,
    /// See [`PAUSES`].
    pub(super) pauses: bool,
    /// The client has given the volume's password, and on a secured volume it is a member too.
    pub(super) trusted: bool,
    /// The client is trusted, or has a member's key. A mount on a member has the password only from its own daemon.
    pub(super) is_member: bool,
    /// `None`: the client may do everything.
    pub(super) limits: Option<Arc<Limits>>,
    pub(super) visitor: Visitor,
    /// The client's program can speak TLS.
    pub(super) has_key: bool,
    pub(super) is_glusterfs: bool,
    rights: Rights,
    knows_password: bool,
    pub(super) op_version: u32,
    /// `fuse`, `glustershd`, …
    pub(super) process_name: String,
    pub(super) process_uuid: String,
    identity: Identity,
}

/// A client's credentials, kept to check them again when the rules change.
#[derive(Clone, Debug)]
struct Identity {
    origin: Origin,
    username: Option<String>,
    password: Option<String>,
    certificate_name: Option<String>,
    subdir: String,
}

impl Identity {
    fn claim(&self) -> Claim<'_> {
        Claim {
            origin: self.origin,
            username: self.username.as_deref(),
            password: self.password.as_deref(),
            certificate_name: self.certificate_name.as_deref(),
            subdir: &self.subdir,
        }
    }
}

impl AdmittedClient {
    /// Whether the client would be admitted under these rules.
    pub(super) fn is_admitted(&self, rules: &Rules, resolved: &Resolved) -> bool {
        rules.judge(&self.identity.claim(), resolved) != Verdict::Refused
    }

    /// Whether the client is believed when it gives the name of `old`'s process.
    pub(super) fn may_succeed(&self, old: &Self) -> bool {
        (self.is_member || !old.trusted)
            && (self.visitor.address == old.visitor.address
                || old.visitor.key().is_none_or(|key| self.visitor.keys.contains(&key)))
    }

    /// The client as this guard is to see it.
    pub(super) fn visitor_for(&self, guard: Option<&Guard>) -> Visitor {
        guard.map_or_else(|| self.visitor.clone(), |guard| guard.carried_over(&self.visitor))
    }

    /// Whether the guard of these options would admit the client as it is admitted now. A client that it would
    /// trust more stays as it is.
    pub(super) async fn is_let_in(&self, options: &ServerOptions, members: &mut Option<Resolved>) -> bool {
        if options.certificates.is_some() != self.identity.certificate_name.is_some() {
            return false;
        }
        let judged =
            pass(options.guard.as_ref(), &self.visitor_for(options.guard.as_ref()), self.knows_password, members).await;
        judged.is_some_and(|(trusted, rights)| (trusted || !self.trusted) && rights == self.rights)
    }
}

/// Whether the guard lets a visitor in: as a trusted process of the pool or not, and with which rights.
///
/// The password may have been overheard, or be that of a former member. So it counts only with a member's key, or from
/// a member's address, as GlusterFS's mounts on the servers come. `members`: those addresses, once they are resolved.
async fn pass(
    guard: Option<&Guard>,
    visitor: &Visitor,
    knows_password: bool,
    members: &mut Option<Resolved>,
) -> Option<(bool, Rights)> {
    let Some(guard) = guard else { return Some((knows_password, Rights::default())) };
    let has_member_key = guard.is_member(visitor);
    if knows_password && !has_member_key && !visitor.is_local() && members.is_none() {
        *members = Some(resolve(guard.member_hosts.iter().map(String::as_str)).await);
    }
    let mut addresses = members.iter().flat_map(Resolved::values).flatten();
    if knows_password
        && (has_member_key || visitor.is_local() || addresses.any(|it| it.to_canonical() == visitor.address))
    {
        return Some((true, Rights::default()));
    }
    guard.judge(visitor).map(|pass| (false, pass.rights()))
}

/// A refusal: error number and text of the reply.
struct Refusal(Errno, String);

impl Refusal {
    fn new(errno: Errno, text: &str) -> Self {
        Self(errno, text.to_owned())
    }
}

/// Answers SETVOLUME. Also returns the client, if it is admitted.
pub(super) async fn setvolume(
    brick: &Brick,
    connection: &Connection,
    params: &Dict,
) -> (SetvolumeReply, Option<AdmittedClient>) {
    let mut reply = Dict::new();
    match admit(brick, connection, params, &mut reply).await {
        Ok(bound) => {
            reply.set("ERROR", Value::str("Success"));
            // Real bricks leave EINVAL in the errno of a success; clients look at op_ret alone.
            (SetvolumeReply { op_ret: 0, op_errno: Errno::EINVAL.0, dict: reply.into() }, Some(bound))
        }
        Err(Refusal(errno, text)) => {
            reply.set("ERROR", Value::str(text));
            (SetvolumeReply { op_ret: -1, op_errno: errno.0, dict: reply.into() }, None)
        }
    }
}

async fn admit(
    brick: &Brick,
    connection: &Connection,
    params: &Dict,
    reply: &mut Dict,
) -> Result<AdmittedClient, Refusal> {
    let visitor = connection.visitor();
    let text = |key: &str| params.get_str(key).map(str::to_owned);
    if params.iter().any(|(_, value)| value.as_bytes().is_some_and(|bytes| bytes.len() > VALUE_BYTES_MAX)) {
        return Err(Refusal::new(Errno::EINVAL, "Internal error: failed to unserialize request dictionary"));
    }
    let wanted = params
        .get_str("remote-subvolume")
        .ok_or_else(|| Refusal::new(Errno::EINVAL, "No remote-subvolume option specified"))?;
    reply.set("child_up", Value::Int(1));
    let process_uuid = text("process-uuid").ok_or_else(|| Refusal::new(Errno::EINVAL, "UUID not specified"))?;
    // GlusterFS's brick reports a wrong brick name only after the other checks, and compares no volume-id in that case.
    let is_shown = wanted.ends_with(SHOWN_SUFFIX);
    let (wanted, snapshot) = split_view_name(wanted);
    let (wanted, is_snapd) = wanted.strip_suffix(SNAPD_SUFFIX).map_or((wanted, false), |brick| (brick, true));
    let is_ours = wanted == brick.name;
    if is_ours {
        let volume_id =
            snapshot.filter(|_| !is_shown).map_or(brick.volume_id, |number| view_id(brick.volume_id, number));
        check_volume_id(volume_id, params)?;
        reply.set("volume-id", Value::str(volume_id.to_string()));
    }
    check_version(params)?;
    if !is_ours {
        return Err(Refusal::new(Errno::ENOENT, "Brick not found"));
    }
    let folder = WantedFolder {
        path: text("subdir-mount").unwrap_or_else(|| "/".to_owned()),
        gfid: params.get_str(ROOT_GFID).and_then(|text| text.parse().ok()),
    };
    let mut identity = Identity {
        origin: origin(connection.peer()),
        username: text("username"),
        password: text("password"),
        certificate_name: connection.certificate_name().map(str::to_owned),
        subdir: folder.path.clone(),
    };
    let rules = brick.options();
    let mut admission = judge(brick, &rules, connection, &identity, &process_uuid).await?;
    let process_name = text("process-name").unwrap_or_else(|| "unknown".to_owned());
    let is_of_pool = admission.trusted && super::session::is_of_pool(&process_name);
    let enters_closed = is_of_pool || admission.trusted && process_name == RESTORER;
    describe_brick(brick, reply);
    if snapshot.is_none() && !is_snapd {
        if brick.stack.store.is_closed() && !enters_closed {
            // GlusterFS's clients would end after EACCES.
            return Err(Refusal::new(
                Errno::EAGAIN,
                "The volume is being restored from a snapshot, or waits for a mirror's first copy",
            ));
        }
        describe_tree(brick, &folder, reply).await;
    }
    let (mut root, path) = match snapshot {
        Some(number) => find_old_root(brick, connection.id(), &folder, number).await?,
        None => find_root(brick, connection.id(), &folder).await?,
    };
    if path != folder.path {
        // Rights go by paths, and a client may name any gfid.
        identity.subdir = path;
        admission = judge(brick, &rules, connection, &identity, &process_uuid).await?;
    }
    let Admission { knows_password, trusted, rights } = admission;
    if !root.is_whole() {
        reply.set(ROOT_GFID, Value::str(root.gfid().to_string()));
    }
    let mut view = match snapshot {
        Some(number) => Some(find_view(brick, connection.id(), number, &rights, is_of_pool).await?),
        None => None,
    };
    if is_snapd {
        // Its own connections are those of the pool, which no brick would hold to a folder.
        let source = brick.other_bricks.get().filter(|_| rights.folder.is_none());
        let source = source.ok_or_else(|| Refusal::new(Errno::ENOENT, "This host gets no .snaps"))?;
        let gfid = Some(std::mem::replace(&mut root, Root::WHOLE).gfid()).filter(|gfid| !gfid.is_root());
        view = Some(source.snapd(WantedFolder { path: identity.subdir.clone(), gfid }));
    }
    Ok(AdmittedClient {
        root,
        view,
        enters_closed,
        pauses: params.contains(PAUSES),
        trusted,
        is_member: trusted || rules.guard.as_ref().is_some_and(|guard| guard.is_member(&visitor)),
        limits: Limits::of(&rights, root.gfid()).map(Arc::new),
        visitor,
        has_key: params.contains(HAS_KEY),
        is_glusterfs: params.get_str("client-version").is_some_and(|version| !version.starts_with("mortar")),
        rights,
        knows_password,
        op_version: params.get_u64("opversion").and_then(|version| version.try_into().ok()).unwrap_or(0),
        process_name,
        process_uuid,
        identity,
    })
}

/// What a client's credentials are worth for the directory that it asks for.
struct Admission {
    knows_password: bool,
    trusted: bool,
    rights: Rights,
}

async fn judge(
    brick: &Brick,
    rules: &ServerOptions,
    connection: &Connection,
    identity: &Identity,
    process_uuid: &str,
) -> Result<Admission, Refusal> {
    let (peer, visitor) = (connection.peer(), connection.visitor());
    if rules.certificates.is_some() && identity.certificate_name.is_none() {
        brick.refusals.note(peer);
        return Err(Refusal::new(Errno::EACCES, "The volume has server.ssl, so its clients need client.ssl"));
    }
    let resolved = resolve(rules.auth.host_names()).await;
    let Verdict::Admitted { trusted: knows_password } = rules.auth.judge(&identity.claim(), &resolved) else {
        tracing::error!(%peer, process_uuid, "refused a client: authentication failed");
        brick.refusals.note(peer);
        return Err(Refusal::new(Errno::EACCES, "Authentication failed"));
    };
    let (trusted, rights) = match pass(rules.guard.as_ref(), &visitor, knows_password, &mut None).await {
        Some((trusted, rights)) if rights.cover(&identity.subdir) => (trusted, rights),
        refused => {
            tracing::error!(%peer, process_uuid, "refused a client: it is not let in");
            brick.refusals.note(peer);
            let folder = refused.and_then(|(_, rights)| rights.folder);
            let only = |folder| format!("This host may mount only the folder {folder}");
            return Err(Refusal(Errno::EACCES, folder.map_or_else(|| NOT_LET_IN.to_owned(), only)));
        }
    };
    brick.refusals.forget(peer);
    Ok(Admission { knows_password, trusted, rights })
}

async fn is_filling(store: &dyn Fops) -> bool {
    let asked = Getxattr { gfid: Gfid::ROOT, name: Some(FILLING.into()), xdata: None };
    store.fop(&Context::internal(Pid(0)), asked).await.is_ok()
}

/// Tells an admitted client which process the brick is.
fn describe_brick(brick: &Brick, reply: &mut Dict) {
    reply.set("process-uuid", Value::str(brick.process_uuid.clone()));
    reply.set("clnt-lk-version", Value::Int(0));
    // A pointer in GlusterFS; clients only print it.
    reply.set("transport-ptr", Value::Uint(1));
    // Keys for Mortar's clients. GlusterFS's clients ignore keys that they do not know.
    reply.set(MANY_GROUPS, Value::Int(1));
}

/// Tells a client what the brick can do, and how it stands. A view has none of this.
async fn describe_tree(brick: &Brick, folder: &WantedFolder, reply: &mut Dict) {
    reply.set(COMPOUNDS, Value::Int(COMPOUNDS_VERSION));
    reply.set(PROMISES, Value::Int(1));
    reply.set(FIRST_ATTRIBUTES, Value::Int(1));
    reply.set(TRACES, Value::Int(1));
    if brick.lead_role.get().is_some() {
        reply.set(LEADS, Value::Int(1));
        reply.set(LEAD_ASKS_FIRST, Value::Int(1));
    }
    if let Some(session) = &brick.disk_session {
        reply.set(DISK_SESSION, Value::str(session.clone()));
    }
    if let Some(place) = brick.place.get() {
        reply.set(PLACE, Value::str(place.to_string()));
    }
    if *brick.began_unfilled.get_or_init(|| is_filling(&*brick.stack.locks)).await {
        reply.set(FILLING, Value::Int(1));
    }
    if let Some(accused) = folder.accused(&*brick.stack.locks).await {
        reply.set(PATH_ACCUSES, Value::str(accused));
    }
}

fn view_of(brick: &Brick, number: u64, rights: ViewRights) -> Result<Arc<dyn Fops>, Refusal> {
    let view = brick.stack.store.view(number, rights);
    view.ok_or_else(|| Refusal::new(Errno::ENOENT, "The brick does not serve this snapshot"))
}

/// The directory that a path led to at a snapshot.
async fn find_then(brick: &Brick, client: ClientId, number: u64, path: &str) -> Result<Option<Root>, Refusal> {
    let whole = view_of(brick, number, ViewRights { is_of_pool: true, ..ViewRights::default() })?;
    Ok(Root::find(&whole, client, path).await.ok())
}

/// A mount of a snapshot names a directory by its path of then. The `.snaps` of a mount names that mount's root.
async fn find_old_root(
    brick: &Brick,
    client: ClientId,
    folder: &WantedFolder,
    number: u64,
) -> Result<(Root, String), Refusal> {
    match (find_then(brick, client, number, &folder.path).await?, folder.gfid) {
        (Some(root), wanted) if wanted.is_none_or(|wanted| wanted == root.gfid()) => Ok((root, folder.path.clone())),
        (_, Some(_)) => find_root(brick, client, folder).await,
        (_, None) => Err(no_folder(&folder.path)),
    }
}

async fn find_view(
    brick: &Brick,
    client: ClientId,
    number: u64,
    rights: &Rights,
    is_of_pool: bool,
) -> Result<Arc<dyn Fops>, Refusal> {
    let mut folder = None;
    if let Some(path) = &rights.folder {
        // Another directory of that path may have been another host's, and so may this one under another path.
        let (now, _) = find_root(brick, client, &WantedFolder { path: path.clone(), gfid: None }).await?;
        let is_same = find_then(brick, client, number, path).await? == Some(now);
        folder = Some(if is_same { now.gfid() } else { Gfid::NULL });
    }
    view_of(brick, number, ViewRights { is_of_pool, folder, is_squashed: rights.squash != SquashedUsers::None })
}

fn no_folder(path: &str) -> Refusal {
    Refusal(Errno::ENOENT, format!("subdirectory for mount \"{path}\" is not found"))
}

fn check_volume_id(own: Gfid, params: &Dict) -> Result<(), Refusal> {
    let Some(asked) = params.get_str("volume-id") else { return Ok(()) };
    if asked.parse::<Gfid>().is_ok_and(|asked| asked == own) {
        return Ok(());
    }
    let text = "Volume-ID different, possible case of same brick re-used in another volume";
    Err(Refusal::new(Errno::EINVAL, text))
}

fn check_version(params: &Dict) -> Result<(), Refusal> {
    let fops = params.get_i64("fops-version").unwrap_or(0);
    if fops == i64::from(FOP.number) {
        return Ok(());
    }
    let management = params.get_i64("mgmt-version").unwrap_or(0);
    Err(Refusal(Errno::EINVAL, format!("version mismatch: client({fops}) - client-mgmt({management})")))
}

async fn find_root(brick: &Brick, client: ClientId, folder: &WantedFolder) -> Result<(Root, String), Refusal> {
    let path = &folder.path;
    let find = async || {
        let _visit = brick.stack.upcall.visit(client);
        folder.find(&brick.stack.top, client, &[&*brick.stack.locks]).await
    };
    let mut found = find().await;
    if let (Err(Errno::ENOENT), Some(source)) = (&found, brick.folders.get()) {
        Arc::clone(source).fetch(folder).await;
        found = find().await;
    }
    found.map_err(|errno| {
        tracing::warn!(path, %errno, "refused a client: the directory it mounts is not there");
        no_folder(path)
    })
}

fn origin(peer: &Peer) -> Origin {
    match peer {
        Peer::Tcp { remote, .. } => Origin::Address(remote.ip().to_canonical(), remote.port()),
        Peer::Unix { .. } => Origin::Unix,
    }
}

/// The addresses of host names. A name that cannot be resolved matches no client.
pub(super) fn resolve<'a>(names: impl Iterator<Item = &'a str>) -> impl Future<Output = Resolved> + 'a {
    resolve_all(names.collect())
}

async fn resolve_all(names: Vec<&str>) -> Resolved {
    let mut resolved = Resolved::new();
    for name in names {
        if resolved.contains_key(name) {
            continue;
        }
        let found = tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host((name, 0))).await;
        let addresses = match found {
            Ok(Ok(addresses)) => addresses.map(|address| address.ip()).collect(),
            Ok(Err(error)) => {
                tracing::warn!(name, %error, "a host name that admits or refuses clients is not known");
                Vec::new()
            }
            Err(_) => {
                tracing::warn!(name, "a host name that admits or refuses clients could not be resolved in time");
                Vec::new()
            }
        };
        resolved.insert(name.to_owned(), addresses);
    }
    resolved
}
