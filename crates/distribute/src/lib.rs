//! Distribution: one namespace over several subvolumes, as GlusterFS's DHT does it on the wire and on disk.
//!
//! A name belongs to the subvolume whose range of its directory's layout holds the name's hash. Directories are on all
//! subvolumes. A file is on one, and when that is not where its name belongs, a link file there says which one it is.
//! [`mortar_logic::distribute`] makes the decisions. What is remembered ([`state::memory`]) may be out of date; the operation
//! that uses it notices that and asks again. With one subvolume, requests are handed through as they are.
//!
//! Invariants: a file's data is removed or replaced only under its own name, after looking at what has that name; a name
//! that may be on a subvolume that does not answer is not reported missing; callers see neither link files nor this
//! layer's xattrs; no guard of a blocking mutex is held over an await.
//!
//! The layer is made of parts with few fields, each of which knows only the parts that it uses
//! ([`dispatch::Dispatch::new`] connects them):
//!
//! ```text
//!   dispatch     which part serves a request; single: one subvolume; admin: what rebalance and the command line ask
//!      ▼
//!   fops/        create, remove (old_sources), rename (replaced_files), directory_changes (empty), attributes, list, file (migrating)
//!      ▼
//!   namespace/   lookup: what a name leads to; directory (view): read on all subvolumes; heal: layouts and attributes
//!      ▼
//!   steps/       ask: lookups on subvolumes; links: link files; lock; former_names; own_requests
//!      ▼
//!   state/       subvols and members: the subvolumes; memory: where inodes are; fds (listing): open files
//! ```
#![forbid(unsafe_code)]

mod admin;
mod dispatch;
mod fops;
mod namespace;
mod options;
mod single;
mod state;
mod steps;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use mortar_client::unbroken::Unbroken;
use mortar_types::{Abilities, Context, Effect, Errno, Exclusivity, Fops, Gfid, Outcome, Reply, Request, UpcallSink};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::dispatch::Dispatch;
use crate::namespace::directory::Directories;
use crate::namespace::heal::Layouts;
use crate::state::members::{Events, Members, Upwards};
use crate::state::memory::Memories;
use crate::state::subvols::{Subvol, Subvols};
use crate::steps::lock::Locker;

pub use admin::Located;
pub use options::{Options, OptionsError};
pub use state::fds::FDS_END;

/// A mount that is not absent takes up new subvolumes within this time.
pub const OTHERS_FOLLOW_WITHIN: Duration = Duration::from_millis(1500);

/// A mount that is not absent has stopped using removed subvolumes within this time, also for the calls that were under way.
const OTHERS_LEAVE_WITHIN: Duration = OTHERS_FOLLOW_WITHIN.saturating_add(Duration::from_secs(1));

/// The distribute layer.
pub struct Distribute {
    name: String,
    members: Arc<Members>,
    memories: Arc<Memories>,
    directories: Arc<Directories>,
    events: Arc<Events>,
    dispatch: Arc<Dispatch>,
    /// Until when other mounts may use subvolumes that were removed under this one. They would find a removed directory
    /// there, and make it again on the others.
    shrinks_until: Mutex<Option<Instant>>,
    runtime: tokio::runtime::Handle,
}

impl Distribute {
    /// A layer over `subvolumes` (at least one), in the volfile's order; link files contain their names. Must be called within a
    /// tokio runtime: work that must outlive its caller runs in tasks there.
    pub fn new(name: impl Into<String>, subvolumes: Vec<Arc<dyn Fops>>, options: Options) -> Arc<Self> {
        let (name, runtime) = (name.into(), tokio::runtime::Handle::current());
        let all: Vec<Arc<Subvol>> = subvolumes.into_iter().map(Subvol::new).collect();
        let members = Arc::new(Members::new(Subvols::new(all.clone(), options)));
        let upwards = Arc::new(Upwards::new(Arc::clone(&members)));
        let events = Arc::new(Events { members: Arc::clone(&members), upwards });
        let (memories, locker) = (Arc::new(Memories::default()), Arc::new(Locker::new(runtime.clone())));
        let directories = Arc::new(Directories {
            members: Arc::clone(&members),
            memories: Arc::clone(&memories),
            locker: Arc::clone(&locker),
            layouts: Layouts { memories: Arc::clone(&memories) },
        });
        let dispatch = Arc::new(Dispatch::new(&name, &directories, &runtime));
        for subvol in &all {
            events.follow(subvol);
        }
        Arc::new(Self {
            name,
            members,
            memories,
            directories,
            events,
            dispatch,
            shrinks_until: Mutex::default(),
            runtime,
        })
    }

    /// Takes over from the layer that this one replaces: its unsynced names, the removals that it has not completed,
    /// where its removed open files are, and which subvolumes are new. Nothing is put on those for [`OTHERS_FOLLOW_WITHIN`].
    /// If subvolumes have left, RMDIR waits for the other mounts.
    pub fn inherit(&self, before: &Self) {
        let old = before.members.set();
        for (id, subvol) in self.members.set().iter() {
            let added = || Some(Instant::now() + OTHERS_FOLLOW_WITHIN);
            let until = if id.0 < old.len() { old.get(id).new_until.get().copied() } else { added() };
            if let Some(until) = until {
                subvol.new_until.get_or_init(|| until);
            }
        }
        let set = self.members.set();
        let shrunk = (set.len() < old.len()).then(|| Instant::now() + OTHERS_LEAVE_WITHIN);
        *self.shrinks_until.lock() = shrunk.or_else(|| *before.shrinks_until.lock());
        for (gfid, home) in before.dispatch.files.fds.nameless() {
            if let Some(home) = set.by_name(&home.name) {
                self.memories.inodes.insert(gfid, state::memory::Location::File(Arc::clone(set.get(home))));
            }
        }
        self.dispatch.paths.inherit(&before.dispatch.paths);
        self.dispatch.removals.old_sources.inherit(&before.dispatch.removals.old_sources);
    }

    /// Replaces the subvolumes and options. A subvolume keeps its state if the same `Arc` is passed again. Files that
    /// are open on removed subvolumes stay open there until they are closed. Running requests finish with the old set.
    pub fn reconfigure(&self, subvolumes: Vec<Arc<dyn Fops>>, options: Options) {
        let old = self.members.set();
        let known = |fops: &Arc<dyn Fops>| {
            old.iter().find(|(_, subvol)| Arc::ptr_eq(&subvol.fops, fops)).map(|(_, subvol)| Arc::clone(subvol))
        };
        let mut fresh = Vec::new();
        let all = subvolumes.into_iter().map(|fops| {
            known(&fops).unwrap_or_else(|| {
                let subvol = Subvol::new(fops);
                fresh.push(Arc::clone(&subvol));
                subvol
            })
        });
        let all: Vec<Arc<Subvol>> = all.collect();
        self.members.replace(Subvols::new(all, options));
        *self.memories.volume_commit.lock() = None;
        for subvol in &fresh {
            self.events.follow(subvol);
        }
        self.events.upwards.tell();
    }

    /// The current subvolumes, in the volfile's order.
    pub fn subvolumes(&self) -> Vec<Arc<dyn Fops>> {
        self.members.set().iter().map(|(_, subvol)| Arc::clone(&subvol.fops)).collect()
    }

    /// The current options.
    pub fn options(&self) -> Options {
        self.members.set().options.clone()
    }
}

impl Drop for Distribute {
    fn drop(&mut self) {
        self.members.is_retired.store(true, Ordering::Relaxed);
    }
}

#[async_trait]
impl Fops for Distribute {
    async fn call(&self, ctx: &Context, request: Request) -> Outcome<Reply> {
        let shrinks_until = if matches!(request, Request::Rmdir(_)) { *self.shrinks_until.lock() } else { None };
        if let Some(until) = shrinks_until.filter(|until| Instant::now() < *until) {
            cov_mark::hit!(rmdir_waits_until_all_have_left_removed_bricks);
            tokio::time::sleep_until(until).await;
        }
        let set = self.members.set();
        if let Some(only) = self.members.hands_through(&set, &request) {
            return single::call(only, ctx, request).await;
        }
        drop(set);
        if !ctx.pid.is_internal() && single::changes_layout(&request) {
            return Err(Errno::EPERM.into());
        }
        let reader = only_reads(ctx, &request).then(|| Context { only_reads: true, ..ctx.clone() });
        let ctx = reader.as_ref().unwrap_or(ctx);
        if must_finish(&request) {
            let (dispatch, ctx) = (Arc::clone(&self.dispatch), ctx.clone());
            return Unbroken::new(&self.runtime, async move { dispatch.perform(&ctx, request).await }).await;
        }
        self.dispatch.perform(ctx, request).await
    }

    fn subscribe(&self, sink: Arc<dyn UpcallSink>) {
        self.events.upwards.connect(sink);
    }

    fn is_up(&self) -> bool {
        self.members.set().any_up()
    }

    fn sole(&self) -> Exclusivity {
        // `min` does not stop early: every subvolume must be called, because the call makes it ask its bricks.
        self.members.set().iter().map(|(_, subvol)| subvol.fops.sole()).min().unwrap_or_default()
    }

    async fn claim(&self, inodes: Arc<[Gfid]>) -> Vec<bool> {
        let set = self.members.set();
        let claims = set.iter().map(|(_, subvol)| subvol.fops.claim(Arc::clone(&inodes)));
        Exclusivity::given_by_all(inodes.len(), &join_all(claims).await)
    }

    fn abilities(&self) -> Abilities {
        let mut all = Abilities { promises: true, first_attributes: true, ..Abilities::NONE };
        for one in self.members.set().iter().map(|(_, subvol)| subvol.fops.abilities()) {
            all.promises &= one.promises;
            all.first_attributes &= one.first_attributes;
        }
        all
    }

    fn name(&self) -> &str {
        &self.name
    }
}

/// Whether a request changes several subvolumes in steps, which must be finished even when the caller is gone.
const fn must_finish(request: &Request) -> bool {
    request.effect().changes_names() || matches!(request.effect(), Effect::Attributes | Effect::Xattrs)
}

/// See [`Context::only_reads`].
const fn only_reads(ctx: &Context, request: &Request) -> bool {
    match request {
        Request::Lookup(_) => !ctx.confirms,
        Request::Stat(_) | Request::Access(_) | Request::Getxattr(_) | Request::Statfs(_) => true,
        Request::Fstat(_) | Request::Fgetxattr(_) => true,
        Request::Opendir(_) | Request::Readdir(_) | Request::Readdirp(_) => true,
        _ => false,
    }
}
