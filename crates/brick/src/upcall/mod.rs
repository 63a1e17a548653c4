//! What clients may cache, and how they learn that it has changed.
//!
//! **Promises** to Mortar's own mounts (`keys::PROMISES`): while a mount may cache something of an inode, a change by
//! any other client, Mortar's or GlusterFS's, is answered only when the mount has invalidated its cache
//! ([`Upcall::Recall`]). A mount that does not answer delays other clients by [`recalls::PATIENCE`], once.
//!
//! **Cache invalidation** (`features.cache-invalidation`, GlusterFS `xlators/features/upcall`) tells GlusterFS's
//! clients that another client changed an inode, and the change does not wait for them. Off by default.
//!
//! **The sole client** of the brick, or of an inode, may answer changes before the brick has them ([`sole`], [`claims`]).
//!
//! The order that makes promises hold: a client is noted as a viewer *before* an inode is read for it, and the viewers
//! are looked up *after* the inode was changed. Where the reply alone tells which inode it is about, changes during the
//! call are watched for, and what changed is read again or left out of the reply.
//!
//! A mount that has answered a recall caches nothing that the next write, or the next new name in a directory, could
//! make stale. It gets recalls for such changes again only after it has read the inode again ([`memory::Interest`]).
//!
//! The table of viewers is bounded: when an inode is evicted before its promises have expired, its viewers get a recall
//! first.
//!
//! ```text
//! effects        which inodes a request changes or looks at
//! memory         which clients may still cache something of an inode
//! telling        sends recalls and waits for their answers (recalls is the table of unanswered ones)
//! sole, claims   the only client of the brick; the only client of an inode
//! evictions      clients that are silent or away, and the changes that they may no longer make
//! lost_mounts    the last changes of a mount that is gone, or has missed a power cut
//! orphans        changes that are still running when their client is given up
//! moved_files    tells mounts that an open file has moved to another subvolume
//! removed_files  asks the store to keep removed files that a client may still open
//! tombstones     inodes that were removed while another copy was away
//! ```

mod claims;
mod effects;
mod evictions;
mod lost_mounts;
mod memory;
mod moved_files;
mod orphans;
mod pausing;
mod recalls;
mod removed_files;
mod silence;
mod sole;
mod telling;
mod tombstones;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mortar_logic::changes::{Changes, Watch};
use mortar_logic::locks::MountId;
use mortar_logic::replicate::accounts::Accounts;
use mortar_logic::replicate::recent_changes::RecentChanges;
use mortar_rpc::unbroken::Unbroken;
use mortar_types::fop::{AckReply, LockType, Lookup};
use mortar_types::{
    ClientId, Context, Dict, Errno, Exclusivity, FopKind, Fops, Gfid, Iatt, Outcome, PROMISED_FOR, Pid, Recalled,
    Reply, Request, Upcall, UpcallSink, Value, keys,
};
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use crate::locks::Locks;
use crate::store::HoldsFiles;
use claims::Claims;
use effects::{Effect, Effects};
use evictions::{ClientEviction, Evictions};
pub use lost_mounts::LOST_AFTER;
use memory::{Interest, ViewerTable};
use orphans::Orphans;
use recalls::{RecallId, Recalls};
pub use removed_files::BACK_WITHIN;
pub use sole::RulesChange;
use sole::{Activity, SoleClient, counts};
use tombstones::Tombstones;

/// `UP_*` bits (`libglusterfs/src/glusterfs/upcall-utils.h`).
pub mod flags {
    pub const NLINK: u32 = mortar_types::Recalled::NLINK;
    pub const MODE: u32 = 2;
    pub const OWN: u32 = 4;
    pub const SIZE: u32 = mortar_types::Recalled::SIZE;
    pub const TIMES: u32 = 0x10;
    pub const ATIME: u32 = 0x20;
    pub const PERM: u32 = 0x40;
    pub const RENAME: u32 = 0x80;
    pub const FORGET: u32 = mortar_types::Recalled::FORGET;
    pub const PARENT_TIMES: u32 = 0x200;
    pub const XATTR: u32 = 0x400;
    pub const XATTR_REMOVED: u32 = 0x800;
    pub const EXPLICIT_LOOKUP: u32 = 0x1000;
    pub const ACCUSED: u32 = mortar_types::Recalled::ACCUSED;
}

/// IPC's `op` for this layer (`GF_IPC_TARGET_UPCALL`).
const IPC_TARGET_UPCALL: i32 = 2;

/// The layer's switches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UpcallOptions {
    /// `features.cache-invalidation`.
    pub enabled: bool,
    /// `features.cache-invalidation-timeout`: a client that has not looked at an inode for this long is not told of its
    /// changes.
    pub timeout: Duration,
    /// Inodes remembered at most. More than a brick can list in the time for which a mount caches a listing, so that a
    /// walk recalls nothing.
    pub inodes_max: usize,
    /// A client counts as alone when no other client has sent a request for this long.
    pub alone_after: Duration,
    /// A client may claim an inode when no other client has looked at it for this long.
    pub apart_after: Duration,
    /// The brick has other copies, which a lost mount may leave different.
    pub is_replica: bool,
}

impl Default for UpcallOptions {
    fn default() -> Self {
        Self {
            enabled: false,
            timeout: Duration::from_secs(60),
            inodes_max: 1 << 21,
            alone_after: ALONE_AFTER,
            apart_after: APART_AFTER,
            is_replica: false,
        }
    }
}

/// The default of `alone_after`. By then the caches of other clients have expired, unless their mounts have longer
/// timeouts: those get a recall.
const ALONE_AFTER: Duration = PROMISED_FOR.saturating_mul(2).saturating_add(TRAVEL);
/// The default of `apart_after`. Clients that take turns with an inode would spend more time on recalls than claims
/// save.
const APART_AFTER: Duration = Duration::from_secs(2);
/// The longest time for which a promise holds. The number of inodes bounds the memory, so mounts may have long
/// timeouts.
const BELIEVED_MAX: Duration = Duration::from_secs(86_400);
/// How long a reply may take from the brick to a client's cache, where its timeout starts.
const TRAVEL: Duration = Duration::from_secs(1);
/// The most inodes with claims, and the most inodes with locks that clients may keep.
const KEPT_MAX: usize = 131_072;
/// The most attempts of a lookup or listing whose result keeps changing. The last attempt is answered as it is.
const LOOKS_MAX: usize = 8;

#[derive(Clone)]
struct Client {
    sink: Arc<dyn UpcallSink>,
    /// How long the client caches a reply; `None` if it is not promised recalls.
    promised: Option<Duration>,
    /// The id of the client's process, the same at every brick.
    process: Option<Arc<str>>,
    /// The same as a number, if the process is one of Mortar's mounts, leads or movers.
    mount: Option<MountId>,
    drops_missing: bool,
    /// `None` for healers and movers: they do everything under the locks that changes take as well.
    activity: Option<Arc<Activity>>,
    touch: Arc<ClientEviction>,
    /// A healer or mover that answers greetings. It is disconnected if it is silent.
    is_expendable: bool,
}

impl Client {
    /// Whether the brick can go on without the client if it does not answer a greeting.
    fn may_be_given_up(&self) -> bool {
        self.is_expendable || self.touch.is_evictable()
    }
}

/// What a client says about itself when it connects.
#[derive(Clone, Debug, Default)]
pub struct Newcomer {
    /// How long the client caches a reply; `None` if it does not want to be promised recalls.
    pub believes: Option<Duration>,
    /// See [`keys::DROPS_MISSING`].
    pub drops_missing: bool,
    /// The id of its process ([`keys::AUTHOR`], [`keys::SILENT`]).
    pub process: Option<Arc<str>>,
    /// The client heals or moves files.
    pub is_background: bool,
    /// The client is a mover of Mortar. It does not sync all that it changes, so its changes are remembered like a mount's.
    pub is_mover: bool,
    /// See [`keys::ANSWERS_GREETINGS`].
    pub answers_greetings: bool,
    /// The mount's name, the same on all its connections; `None` unless it understands [`Recalled::EVICTED`].
    pub mount: Option<String>,
}

/// The layer that keeps promises and claims, evicts silent clients, and sends cache invalidations.
pub struct PromiseLayer {
    /// `locks`, as the next layer.
    inner: Arc<dyn Fops>,
    locks: Arc<Locks>,
    store: Arc<dyn HoldsFiles>,
    /// `features.cache-invalidation`. Copied out of `options`: asked on every fop.
    enabled: AtomicBool,
    options: RwLock<UpcallOptions>,
    memory: Mutex<ViewerTable>,
    /// Ordered, so that a simulation with the same seed tells the clients in the same order.
    clients: RwLock<BTreeMap<ClientId, Client>>,
    recalls: Recalls,
    /// The clients that may keep locks which no process needs.
    sole: SoleClient,
    claims: Claims,
    evictions: Evictions,
    orphans: Orphans,
    tombstones: Tombstones,
    recent: RecentChanges,
    accounts: Mutex<Accounts>,
    changes: Arc<Changes>,
    started: Instant,
    /// This layer, for tasks that are spawned in the background.
    me: Weak<Self>,
}

impl PromiseLayer {
    /// The layer over `locks`, which lie over `store`.
    pub fn new(locks: &Arc<Locks>, store: Arc<dyn HoldsFiles>, options: UpcallOptions) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            inner: Arc::clone(locks) as Arc<dyn Fops>,
            locks: Arc::clone(locks),
            store,
            enabled: AtomicBool::new(options.enabled),
            options: RwLock::new(options),
            memory: Mutex::new(ViewerTable::new(options.inodes_max)),
            clients: RwLock::new(BTreeMap::new()),
            recalls: Recalls::default(),
            tombstones: Tombstones::default(),
            recent: RecentChanges::default(),
            accounts: Mutex::default(),
            sole: SoleClient::default(),
            claims: Claims::new(options.inodes_max.min(KEPT_MAX)),
            evictions: Evictions::default(),
            orphans: Orphans::default(),
            changes: Arc::default(),
            started: Instant::now(),
            me: Weak::clone(me),
        })
    }

    /// Takes changed options. Promises that were made are kept.
    pub fn reconfigure(&self, options: UpcallOptions) {
        *self.options.write() = options;
        self.enabled.store(options.enabled, Ordering::Relaxed);
    }

    /// Admits a client whose upcalls go to `sink`. Returns how many changes the brick had done when it was last in
    /// touch with the mount ([`mortar_types::Belief::since`]).
    pub fn connect(&self, client: ClientId, sink: Arc<dyn UpcallSink>, newcomer: &Newcomer) -> u64 {
        let promised = newcomer.believes.map(|believes| believes.min(BELIEVED_MAX) + TRAVEL);
        let activity = (!newcomer.is_background).then(Arc::default);
        let mount = newcomer.mount.as_ref().filter(|_| promised.is_some() && activity.is_some());
        let name = mount.map_or_else(|| evictions::unnamed(client), |mount| MountId::of(mount));
        let (touch, since) = self.evictions.connect(name, mount.is_some());
        let (drops_missing, touch) = (newcomer.drops_missing, Arc::new(touch));
        let (process, is_expendable) = (newcomer.process.clone(), newcomer.is_background && newcomer.answers_greetings);
        let is_remembered = newcomer.is_mover || newcomer.mount.is_some() && activity.is_some();
        let mount = process.as_deref().filter(|_| is_remembered).map(MountId::of);
        let known = Client { sink, promised, process, mount, drops_missing, activity, touch, is_expendable };
        self.clients.write().insert(client, known);
        since
    }

    /// Admits a client for the lookups of its handshake, until the returned guard is dropped. As for any active client,
    /// sole clients must first send the changes that they have answered early.
    pub fn visit(&self, client: ClientId) -> Visit<'_> {
        let is_new = !self.clients.read().contains_key(&client);
        if is_new {
            self.connect(client, Arc::new(Deaf), &Newcomer::default());
        }
        Visit(is_new.then_some((self, client)))
    }

    /// Forgets a client whose connection has ended. The client revalidates its caches before it uses them again.
    /// Call it before the client's locks pass on.
    pub fn disconnect(&self, client: ClientId) {
        let known = self.clients.read().get(&client).cloned();
        if let Some(known) = known {
            if let Some(mount) = self.remembered_as(client) {
                self.mark_changes_if_lost(mount);
            }
            // Before the removal: requests of other clients that no longer find this client continue without a recall.
            self.evictions.disconnect(&known.touch);
            self.clients.write().remove(&client);
            self.orphans.give_up(client);
            self.memory.lock().forget_client(client);
            self.recalls.give_up(client);
            self.sole.end(client);
            self.claims.forget_client(client);
        }
    }

    /// Inodes of which clients are told when they change.
    pub fn remembered(&self) -> usize {
        self.memory.lock().len()
    }

    /// How long the client may cache a reply; `None` if it is not told of changes.
    fn believes(&self, client: ClientId) -> Option<Duration> {
        let promised = self.clients.read().get(&client)?.promised;
        promised.or_else(|| self.enabled.load(Ordering::Relaxed).then(|| self.options.read().timeout))
    }

    /// Whether this is a replica, and the client a mount that is not Mortar's.
    fn is_foreign(&self, client: ClientId) -> bool {
        self.options.read().is_replica
            && self
                .clients
                .read()
                .get(&client)
                .is_some_and(|client| client.activity.is_some() && client.mount.is_none())
    }

    async fn watched(&self, ctx: &Context, mut request: Request, is_at_work: bool) -> Outcome<Reply> {
        if counts(request.kind()) {
            self.orphans.wait(&mut request).await;
        }
        let by = [ctx.client, self.author(ctx, &mut request).unwrap_or(ctx.client)];
        let believes = self.believes(ctx.client);
        let has_others = self.memory.lock().has_others(ctx.client, self.started.elapsed());
        // Other processes of the same client may just have found the file that a rename replaces.
        let is_rename = matches!(request, Request::Rename(_));
        let victim = if has_others || is_rename { self.victim(&request).await } else { None };
        if let Some(victim) = victim {
            self.tell(by, &[Effect::new(victim, Recalled::NAME_GOES)]).await;
            self.hold_victim(ctx.client, &request, victim).await;
        }
        let effects = Effects::of(&request, victim);
        self.note(ctx.client, &effects.seen, Interest::Caches, believes).await;
        let begun = (request.effect().is_change() || matches!(request, Request::Fsync(_)))
            .then(|| self.recent.begin(self.remembered_as(by[1])?, &request, self.started.elapsed()))
            .flatten();
        if effects.changes.is_empty() {
            return self.look(ctx, request, believes, is_at_work).await;
        }
        let moved = moved_files::leaving(ctx, &request);
        let is_asked = Tombstones::concern(&request);
        let is_buried = is_asked || request.made_and_removed().1.is_some() && self.is_foreign(ctx.client);
        let buried = if is_buried && victim.is_none() { Box::pin(self.victim(&request)).await } else { victim };
        let reply = self.pass(ctx, request).await?;
        if let Some(begun) = begun {
            self.recent.end(begun, &reply, self.started.elapsed());
        }
        self.tombstones.note_made(&reply);
        if let Some(gfid) = buried.filter(|_| is_buried) {
            Box::pin(self.tombstones.leave_if_gone(&*self.inner, gfid, is_asked)).await;
        }
        let effects = effects.completed(&reply);
        if is_at_work && let Some(client) = self.clients.read().get(&ctx.client) {
            self.evictions.note(&client.touch, &effects.changes);
        }
        self.note(ctx.client, &effects.seen, Interest::Caches, believes).await;
        effects.notes().for_each(|change| self.changes.note(change));
        self.tell(by, &effects.changes).await;
        if let Some(gfid) = moved {
            Box::pin(self.tell_of_move(ctx.client, gfid)).await;
        }
        Ok(reply)
    }

    /// Passes a request on, unless its client was given up while it waited for other clients.
    async fn pass(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        // In this order, a change is either refused or known to whoever gives its client up.
        let _running = request.effect().is_change().then(|| self.orphans.begin(ctx.client, &mut request));
        self.check_touch(ctx, &request)?;
        self.inner.call(ctx, request).await
    }

    /// The mount for which a lead makes the change. Only a member of the pool is believed.
    fn author(&self, ctx: &Context, request: &mut Request) -> Option<ClientId> {
        let author = request.xdata_mut().as_mut()?.remove(keys::AUTHOR).filter(|_| !ctx.is_stranger)?;
        let author = author.as_str()?;
        // Only a client that drops missing names needs no recalls of its own changes.
        let is_author = |client: &Client| client.drops_missing && client.process.as_deref() == Some(author);
        self.clients.read().iter().find(|(_, client)| is_author(client)).map(|(id, _)| *id)
    }

    /// Performs a fop that changes nothing. An inode that is found by name is noted only after it was read, so if it
    /// has changed in between, a lookup is repeated and a listing omits its attributes.
    async fn look(
        &self,
        ctx: &Context,
        request: Request,
        believes: Option<Duration>,
        is_at_work: bool,
    ) -> Outcome<Reply> {
        if !matches!(request, Request::Lookup(_) | Request::Readdirp(_)) || believes.is_none() && !is_at_work {
            return self.pass(ctx, request).await;
        }
        let directory = match &request {
            Request::Lookup(lookup) => lookup.parent,
            Request::Readdirp(list) => list.gfid,
            _ => Gfid::NULL,
        };
        for _ in 1..LOOKS_MAX {
            let watch = self.changes.watch();
            let mut reply = self.inner.call(ctx, request.clone()).await?;
            let seen = Effects::default().completed(&reply).seen;
            self.note(ctx.client, &seen, Interest::Caches, believes).await;
            let is_old = is_at_work && self.make_way_at(ctx.client, &seen).await;
            if !is_old && !withhold_changed(&mut reply, directory, &request, &watch) {
                return Ok(reply);
            }
        }
        self.inner.call(ctx, request).await
    }

    async fn note(&self, client: ClientId, seen: &[Gfid], interest: Interest, believes: Option<Duration>) {
        let Some(believes) = believes else { return };
        let now = self.started.elapsed();
        let note = |gfid: &Gfid| self.memory.lock().note(*gfid, client, interest, now, now + believes);
        let viewers = |(gfid, clients): (Gfid, Vec<ClientId>)| clients.into_iter().map(move |client| (client, gfid));
        let forgotten: Vec<(ClientId, Gfid)> = seen.iter().filter_map(note).flat_map(viewers).collect();
        if !forgotten.is_empty() {
            // One recall for a whole listing.
            self.tell_of(&forgotten, flags::FORGET).await;
        }
    }

    /// The inode whose link a fop takes away: its other viewers must hear of it.
    async fn victim(&self, request: &Request) -> Option<Gfid> {
        let (parent, name) = match request {
            Request::Unlink(r) => (r.parent, r.name.clone()),
            Request::Rmdir(r) => (r.parent, r.name.clone()),
            Request::Rename(r) => (r.new_parent, r.new_name.clone()),
            _ => return None,
        };
        self.inode_of(parent, &name).await
    }

    async fn inode_of(&self, parent: Gfid, name: &Bytes) -> Option<Gfid> {
        let lookup = Lookup { gfid: Gfid::NULL, parent, flags: 0, name: name.clone(), xdata: None };
        self.inner.fop(&Context::internal(Pid(0)), lookup).await.ok().map(|reply| reply.stat.gfid)
    }
}

/// See [`PromiseLayer::visit`].
pub struct Visit<'a>(Option<(&'a PromiseLayer, ClientId)>);

impl Drop for Visit<'_> {
    fn drop(&mut self) {
        if let Some((upcall, client)) = self.0 {
            upcall.disconnect(client);
        }
    }
}

/// The sink of a client during its handshake. It caches nothing, so it need not be told of changes.
struct Deaf;

impl UpcallSink for Deaf {
    fn upcall(&self, _upcall: Upcall) {}
}

/// Removes from a listing the attributes that have changed since `watch` began. Returns true for a lookup that is stale
/// and must be repeated.
fn withhold_changed(reply: &mut Reply, directory: Gfid, request: &Request, watch: &Watch) -> bool {
    let look = watch.look();
    if look.is_quiet() {
        return false;
    }
    match (reply, request) {
        (Reply::LookupReply(reply), Request::Lookup(lookup)) => look.is_stale(directory, &lookup.name, &reply.stat),
        (Reply::ReaddirpReply(reply), _) => {
            for entry in &mut reply.entries {
                if look.is_stale(directory, &entry.entry.name, &entry.stat) {
                    // Without identity and attributes: a client that needs them looks the name up.
                    entry.stat = Iatt::default();
                }
            }
            false
        }
        _ => false,
    }
}

/// Whether a request may wait for a lock that another client keeps for itself: it takes such a lock, or removes or
/// replaces an inode, which waits until the inode is unlocked.
fn may_wait_for_locks(request: &Request) -> bool {
    use FopKind as K;
    matches!(request.kind(), K::Inodelk | K::Finodelk | K::Entrylk | K::Fentrylk)
        || request.made_and_removed().1.is_some()
}

#[async_trait]
impl Fops for PromiseLayer {
    async fn call(&self, ctx: &Context, mut request: Request) -> Outcome<Reply> {
        self.check_belief(ctx, &request).await?;
        let working = if counts(request.kind()) { self.make_way(ctx.client).await } else { None };
        if working.is_some() {
            self.come(ctx.client, &mut request).await;
        }
        match request {
            Request::Ipc(ipc) if ipc.op == keys::IPC_SOLE => {
                let answer = match self.standing(ctx.client).await {
                    Exclusivity::Nowhere => 0,
                    Exclusivity::Everywhere => 1,
                    Exclusivity::Claimed => 2,
                };
                Ok(AckReply { xdata: Some(Dict::new().with(keys::SOLE, Value::Int(answer))) }.into())
            }
            Request::Ipc(ipc) if ipc.op == keys::IPC_CLAIM => {
                let gfids =
                    ipc.xdata.as_ref().and_then(|xdata| xdata.get(keys::CLAIM)?.as_bytes()).ok_or(Errno::EINVAL)?;
                let inodes: Vec<Gfid> = gfids.as_chunks().0.iter().map(|gfid| Gfid(*gfid)).collect();
                let given: Vec<u8> = self.claim(ctx.client, &inodes).await.into_iter().map(u8::from).collect();
                Ok(AckReply { xdata: Some(Dict::new().with(keys::CLAIM, Value::Ptr(given.into()))) }.into())
            }
            Request::Ipc(ipc) if ipc.op == keys::IPC_RECALLED => {
                let id = ipc.xdata.as_ref().and_then(|xdata| xdata.get_i64(keys::RECALLED));
                if let Some(id) = id {
                    self.recalls.answered(ctx.client, RecallId(id.cast_unsigned()));
                }
                Ok(AckReply { xdata: None }.into())
            }
            Request::Ipc(ipc) if ipc.op == keys::IPC_SILENT => {
                let process = ipc.xdata.as_ref().and_then(|xdata| xdata.get(keys::SILENT)?.as_bytes());
                self.heed_report(Bytes::copy_from_slice(process.ok_or(Errno::EINVAL)?)).await;
                Ok(AckReply { xdata: None }.into())
            }
            Request::Ipc(ipc) if matches!(ipc.op, keys::IPC_HANDED_OVER..=keys::IPC_LAST_CHANGES) => {
                self.answer_about_mounts(ctx.client, ipc)
            }
            // A client registers the xattrs that it caches. Changes of all xattrs are reported, so there is nothing to
            // remember.
            Request::Ipc(ipc) if ipc.op == IPC_TARGET_UPCALL => Ok(AckReply { xdata: None }.into()),
            Request::Lookup(Lookup { gfid, .. }) if Tombstones::concern(&request) => {
                let found = Box::pin(self.watched(ctx, request, working.is_some())).await;
                found.map_err(|failure| self.tombstones.explain(gfid, failure))
            }
            Request::Lk(ref lk) if lk.kind != LockType::Unlock => {
                self.probing(ctx, self.inner.call(ctx, request)).await
            }
            request if working.is_some() && may_wait_for_locks(&request) => self.lock_inode(ctx, request).await,
            // The store goes on with it in a thread when the connection ends, so its end must be seen and recalled.
            request if request.effect() == mortar_types::Effect::Contents => {
                let (layer, ctx) = (self.me.upgrade().ok_or(Errno::ENOTCONN)?, ctx.clone());
                let change = async move { layer.watched(&ctx, request, working.is_some()).await };
                Unbroken::new(&tokio::runtime::Handle::current(), change).await
            }
            request => self.watched(ctx, request, working.is_some()).await,
        }
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.inner.subscribe(sink);
    }

    fn is_up(&self) -> bool {
        self.inner.is_up()
    }

    fn name(&self) -> &str {
        self.inner.name()
    }
}
