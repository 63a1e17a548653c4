//! Repairs what the first round of a listing has found out of place, as after a power cut.
//!
//! A directory that its hashed subvolume lacks is made again there after a crash, if it has files, or if it was
//! made on a single subvolume before its parent's layout changed. Any other is the leftover of a removal, and stays hidden.

use std::sync::Arc;

use bytes::Bytes;
use mortar_logic::distribute::crashed::Crashed;
use mortar_types::fop::{Lookup, Setxattr};
use mortar_types::{Context, Errno, Gfid, Outcome, keys};

use super::Listings;
use crate::fops::empty::has_files;
use crate::state::fds::OpenFd;
use crate::state::memory::Dir;
use crate::steps::ask::{ask, gfid_of, nameless};
use crate::steps::own_requests::internal_xdata;
use crate::steps::sync::sync_everywhere;

impl Listings {
    /// Looks up the names that their hashed subvolume lacks, and those that stood for two files. The second round lists
    /// what appears by that.
    pub(super) async fn repair(&self, open: &OpenFd, dir: &Arc<Dir>) {
        let (missing, mut appearing, unlinked, unlisted, is_whole) = {
            let listing = &mut *open.listing.lock();
            let (missing, shared) = (listing.take_missing(), std::mem::take(&mut listing.shared));
            (missing, shared, listing.take_unlinked(), listing.unlisted.clone(), listing.is_whole)
        };
        let root = &Context { only_reads: true, ..Context::internal(Context::default().pid) };
        // During a rebalance, lookups need no link files.
        let needs_links = unlisted.is_empty() && !self.directories.may_be_moving(dir);
        let mut is_sound = is_whole && needs_links;
        for name in missing {
            if dir.hashed(&name).is_some_and(|home| !unlisted.contains(&home)) && is_wanted(root, dir, &name).await {
                appearing.push(name);
            }
        }
        let unlinked = unlinked.into_iter().filter(|_| needs_links).map(|name| (name, false));
        for (name, appears) in appearing.into_iter().map(|name| (name, true)).chain(unlinked) {
            match self.bring_home(root, dir, name).await {
                Ok(is_home) => {
                    is_sound &= is_home;
                    open.listing.lock().again |= appears;
                }
                Err(failure) => is_sound &= failure.errno == Errno::ENOENT,
            }
        }
        is_sound &= !dir.set.spares_repairs(root);
        if is_sound && dir.crashed == Crashed::Healed && dir.generation == self.members.generation() {
            self.forget_crash(root, dir).await;
        }
    }

    /// Looks a name up everywhere. Returns whether its hashed subvolume has it then.
    async fn bring_home(&self, root: &Context, dir: &Arc<Dir>, name: Bytes) -> Outcome<bool> {
        let lookup = Lookup { parent: dir.gfid, name, ..nameless(Gfid::NULL) };
        let found = self.lookups.find_everywhere(root, &lookup, dir, None).await?.reply.stat.gfid;
        self.members.recall(dir.gfid, &lookup.name);
        let home = dir.set.get(dir.home_of(&lookup.name)?);
        Ok(gfid_of(root, home, &(dir.gfid, lookup.name)).await == Ok(Some(found)))
    }

    /// After a failure, the next listing tries again.
    async fn forget_crash(&self, root: &Context, dir: &Dir) {
        let (gfid, dict) = (dir.gfid, Crashed::No.added_to(None));
        if sync_everywhere(root, &dir.set, gfid).await.is_ok() {
            dir.set.broadcast(root, |_| true, &Setxattr { gfid, flags: 0, dict, xdata: internal_xdata() }).await;
            drop(self.directories.read(root, gfid).await);
        }
    }
}

/// Whether a directory that its hashed subvolume lacks is to be made again there.
async fn is_wanted(root: &Context, dir: &Dir, name: &Bytes) -> bool {
    let lookup = Lookup { parent: dir.gfid, name: name.clone(), xdata: ask(None), ..nameless(Gfid::NULL) };
    for (_, subvol) in dir.set.iter() {
        // The usual cause of a failure is that a client has just removed the directory.
        let Ok(found) = subvol.fop(root, lookup.clone()).await else { continue };
        let was_made_here = found.xdata.as_ref().is_some_and(|xdata| xdata.contains(keys::XATTR_DHT_MDS));
        // After a crash a lookup would find it, so the listing shows it too.
        let is_found = dir.crashed != Crashed::No;
        if found.stat.is_dir() && (was_made_here || is_found || has_files(root, &dir.set, found.stat.gfid).await) {
            return true;
        }
    }
    false
}
