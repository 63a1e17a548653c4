//! Syncs the names by which a file is found.
//!
//! A lookup believes the hashed subvolume of each name in a path. The sync of a file reaches only the subvolume with its
//! data, so a power cut could hide it by taking its link file or a new directory above it.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use mortar_types::fop::Lookup;
use mortar_types::{Context, Errno, Gfid, Outcome, Reply, Request};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::namespace::lookup::Lookups;
use crate::state::memory::{Location, Memory, Name};
use crate::steps::ask::{gfid_of, nameless};
use crate::steps::own_requests::internal;
use crate::steps::sync::sync_directory;

const SYNCED_AT_ONCE: usize = 16;
/// File systems store a name by themselves within a minute. The rest is for servers that lose power before, and boot.
const REMEMBERED_FOR: Duration = Duration::from_secs(600);

/// A name that this client has made.
#[derive(Clone, Copy, PartialEq, Eq)]
struct MadeName {
    at: Instant,
    /// The hashed subvolume has it on its disks.
    is_synced: bool,
}

type MadeNames = Arc<Mutex<BTreeMap<Name, MadeName>>>;

pub(crate) struct Paths {
    lookups: Arc<Lookups>,
    /// The new names of each inode. Shared with the layers of earlier graphs.
    made: ArcSwap<Memory<Gfid, MadeNames>>,
}

impl Paths {
    pub(crate) fn new(lookups: &Arc<Lookups>) -> Self {
        Self { lookups: Arc::clone(lookups), made: ArcSwap::default() }
    }

    pub(crate) fn inherit(&self, before: &Self) {
        self.made.store(before.made.load_full());
    }

    /// Runs a request by `perform`, notes the name that it makes, and adds the file's paths to what it syncs.
    pub(crate) async fn around<F: Future<Output = Outcome<Reply>>>(
        &self,
        ctx: &Context,
        request: Request,
        perform: impl FnOnce(Request) -> F,
    ) -> Outcome<Reply> {
        // Copies, because a name may be a part of a large buffer.
        let copy = |(parent, name): (Gfid, &Bytes)| (parent, Bytes::copy_from_slice(name));
        let [new, old] = <[_; 2]>::from(request.made_and_removed()).map(|name| name.map(copy));
        let old = old.and_then(|name| Some((self.lookups.memories.names.get(&name)?.gfid, name)));
        let (mut file, is_sync) = (request.gfid(), matches!(request, Request::Fsync(_)));
        let mut reply = perform(request).await?;
        if let Some((gfid, name)) = old
            && let Some(names) = self.made.load().get(&gfid)
        {
            names.lock().remove(&name);
        }
        if let Some((name, gfid)) = new.zip(named_by(&reply)) {
            self.note(gfid, name);
            file = Some(gfid);
        }
        let Some(file) = file else { return Ok(reply) };
        if is_sync {
            Box::pin(self.sync(ctx, file)).await?;
        } else if let Some(is_synced @ true) = reply.is_synced_mut() {
            // After a failure the caller sends the fsync by itself.
            *is_synced = Box::pin(self.sync(ctx, file)).await.is_ok();
        }
        Ok(reply)
    }

    fn note(&self, gfid: Gfid, name: Name) {
        let made = self.made.load();
        let names = made.get(&gfid).unwrap_or_default();
        names.lock().insert(name, MadeName { at: Instant::now(), is_synced: false });
        made.insert(gfid, names);
    }

    /// Syncs the new names on the paths of a file, except those that the file's own sync covers.
    async fn sync(&self, ctx: &Context, file: Gfid) -> Outcome<()> {
        let unsynced = self.unsynced(file);
        if unsynced.is_empty() {
            return Ok(());
        }
        let root = &internal(ctx);
        let syncs = futures::stream::iter(unsynced).map(|(gfid, name, made)| async move {
            if self.sync_name(root, file, gfid, &name).await?
                && let Some(names) = self.made.load().get(&gfid)
                && let Some(same) = names.lock().get_mut(&name).filter(|now| **now == made)
            {
                same.is_synced = true;
            }
            Ok(())
        });
        syncs.buffer_unordered(SYNCED_AT_ONCE).try_collect().await
    }

    fn unsynced(&self, file: Gfid) -> Vec<(Gfid, Name, MadeName)> {
        let (made, mut unsynced) = (self.made.load(), Vec::new());
        // Other clients' moves can close the remembered parents to a circle.
        let (mut next, mut seen) = (vec![file], HashSet::new());
        while let Some(gfid) = next.pop() {
            let Some(names) = made.get(&gfid) else { continue };
            for (name, made) in &*names.lock() {
                if !made.is_synced && made.at.elapsed() < REMEMBERED_FOR {
                    unsynced.push((gfid, name.clone(), *made));
                }
                next.extend(seen.insert(name.0).then_some(name.0));
            }
        }
        unsynced
    }

    /// Syncs one name of the inode `gfid` on its hashed subvolume. Returns false if that is left to the sync of `file`.
    async fn sync_name(&self, root: &Context, file: Gfid, gfid: Gfid, name: &Name) -> Outcome<bool> {
        let synced = async {
            let dir = self.lookups.directories.get(root, name.0).await?;
            let home = dir.set.get(dir.home_of(&name.1)?);
            if matches!(self.lookups.memories.inodes.get(&file), Some(Location::File(at)) if Arc::ptr_eq(&at, home)) {
                return Ok(false);
            }
            sync_directory(root, home, name.0).await?;
            if gfid_of(root, home, name).await? != Some(gfid) {
                // If a power cut has taken the name there, this lookup makes it again.
                let lookup = Lookup { parent: name.0, name: name.1.clone(), ..nameless(Gfid::NULL) };
                let dir = self.lookups.directories.read(root, name.0).await?;
                Box::pin(self.lookups.find_everywhere(root, &lookup, &dir, None)).await?;
                cov_mark::hit!(sync_brings_a_name_home);
                sync_directory(root, home, name.0).await?;
            }
            Outcome::Ok(true)
        };
        match synced.await {
            // The name or its directory has been removed since.
            Err(failure) if matches!(failure.errno, Errno::ENOENT | Errno::ESTALE) => Ok(true),
            synced => synced,
        }
    }
}

/// The inode that has got a name.
const fn named_by(reply: &Reply) -> Option<Gfid> {
    match reply {
        Reply::CreateReply(reply) => Some(reply.stat.gfid),
        Reply::EntryReply(reply) => Some(reply.stat.gfid),
        Reply::RenameReply(reply) => Some(reply.stat.gfid),
        _ => None,
    }
}
