//! Requests of rebalance and the command line: new layouts, the location of a name, the volume's free space.

use std::sync::Arc;

use mortar_logic::distribute::assign::{self, needs_fix};
use mortar_logic::distribute::layout::{COMMIT_INVALID, Layout, LayoutSlot, Part};
use mortar_logic::distribute::merge;
use mortar_logic::distribute::space::Usage;
use mortar_logic::quota::LimitedSpace;
use mortar_types::fop::{AckReply, Ipc, Lookup, Setxattr, Statfs, StatfsReply};
use mortar_types::{Context, Dict, Errno, Fops, Gfid, Outcome, Reply, SubvolId, SubvolMap, Value, keys};

use crate::Distribute;
use crate::namespace::directory::{Directories, XATTR_COMMIT_HASH};
use crate::namespace::heal;
use crate::namespace::heal::layout_locks;
use crate::namespace::view::View;
use crate::state::members::Members;
use crate::state::memory::Memories;
use crate::state::subvols::{Replies, failures, worst};
use crate::steps::ask::{look_everywhere, nameless};
use crate::steps::lock::Locker;
use crate::steps::own_requests::{internal, internal_xdata};
use crate::steps::sync::sync_everywhere;

/// Where a name belongs and where its data is.
#[derive(Clone)]
pub struct Located {
    pub gfid: Gfid,
    /// The subvolume where the name belongs. `None` if its hash falls into a hole of the layout.
    pub hashed: Option<Arc<dyn Fops>>,
    /// The subvolume that has the data. `None` for a directory, which is on all subvolumes.
    pub cached: Option<Arc<dyn Fops>>,
}

impl Distribute {
    /// Where `name` belongs in `parent` by its current layout, and where its data is.
    pub async fn locate(&self, ctx: &Context, parent: Gfid, name: &[u8]) -> Outcome<Located> {
        let name = bytes::Bytes::copy_from_slice(name);
        let entry =
            self.dispatch.lookups.find(ctx, &Lookup { parent, name: name.clone(), ..nameless(Gfid::NULL) }).await?;
        let dir = self.directories.get(ctx, parent).await?;
        Ok(Located {
            gfid: entry.reply.stat.gfid,
            hashed: dir.hashed(&name).map(|id| Arc::clone(&dir.set.get(id).fops)),
            cached: entry.cached.map(|cached| Arc::clone(&cached.fops)),
        })
    }

    /// Makes sure that a lookup finds a file at its hashed subvolume, wherever the data is: makes a link file where one
    /// is missing or leads elsewhere. Also works in a settled directory, where a lookup would not search other
    /// subvolumes. ENOENT: there is no such file.
    pub async fn point_to(&self, ctx: &Context, parent: Gfid, name: &bytes::Bytes) -> Outcome<()> {
        match self.dispatch.lookups.find_anywhere(ctx, &(parent, name.clone())).await? {
            Some(_) => Ok(()),
            None => Err(Errno::ENOENT.into()),
        }
    }

    /// The layout of a directory as stored now, in the order of the subvolumes.
    pub async fn layout(&self, ctx: &Context, dir: Gfid) -> Outcome<Layout> {
        Ok(self.directories.read(ctx, dir).await?.layout.clone())
    }

    /// The layout as this client read it last, which is enough right after [`Self::fix_layout`].
    pub async fn known_layout(&self, ctx: &Context, dir: Gfid) -> Outcome<Layout> {
        Ok(self.directories.get(ctx, dir).await?.layout.clone())
    }

    /// Gives a directory the layout that it should have with the current subvolumes, moving as few names as possible.
    /// Returns whether anything was written (`dht-selfheal.c` dht_fix_layout_of_directory). Files stay where they are:
    /// until the directory is settled, names whose place has changed are found by asking every subvolume. ENOTCONN while
    /// a subvolume is away.
    pub async fn fix_layout(&self, ctx: &Context, dir: Gfid) -> Outcome<bool> {
        self.dispatch.admin.fix_layout(ctx, dir).await
    }

    /// The layout that [`Self::fix_layout`] would leave; nothing is changed.
    pub async fn planned_layout(&self, ctx: &Context, dir: Gfid) -> Outcome<Layout> {
        let (set, root) = (self.members.set(), internal(ctx));
        let replies = look_everywhere(&root, &set, &nameless(dir), None).await;
        let Some(view) = View::new(replies, None) else { return Err(Errno::ESTALE.into()) };
        let members = heal::members(&set).await;
        let terms = self.directories.layouts.terms(&set, dir, COMMIT_INVALID);
        if !needs_fix(&view.layout, &members, &terms) {
            return Ok(view.layout);
        }
        Ok(Layout::new(assign::fix(&view.layout, &members, &terms).map(|_, part| LayoutSlot::Part(*part))))
    }

    /// Marks a directory with the volume's commit hash, because all of its files are where their names belong. From now
    /// on a name that its hashed subvolume does not have counts as missing.
    pub async fn settle(&self, ctx: &Context, dir: Gfid, commit_hash: u32) -> Outcome<()> {
        self.dispatch.admin.settle(ctx, dir, commit_hash).await
    }

    /// The free space of a subvolume, cached for up to a second. `None` if the subvolume has never reported it.
    pub async fn usage(&self, at: SubvolId) -> Option<Usage> {
        let set = self.members.set();
        let subvol = set.iter().find(|(id, _)| *id == at).map(|(_, subvol)| Arc::clone(subvol))?;
        subvol.usage().await
    }

    /// Begins a rebalance: from now on no directory has the volume's commit hash until it is settled. Clients believe a
    /// layout for up to a second after reading it, so layouts may change only after that time.
    pub async fn set_volume_commit(&self, ctx: &Context, commit_hash: u32) -> Outcome<()> {
        let value = Value::ptr(format!("{commit_hash}\0").into_bytes());
        let dict = Some(Dict::new().with(XATTR_COMMIT_HASH, value));
        let set = self.members.set();
        let setxattr = Setxattr { gfid: Gfid::ROOT, flags: 0, dict, xdata: internal_xdata() };
        let replies = set.broadcast(&internal(ctx), |_| true, &setxattr).await;
        *self.memories.volume_commit.lock() = None;
        replies
            .iter()
            .find_map(|(_, reply)| match reply {
                Some(Err(failure)) => Some(Err(failure.clone())),
                _ => None,
            })
            .unwrap_or(Ok(()))
    }
}

/// Serves changes of layouts, and requests that concern the whole volume.
pub(crate) struct Admin {
    pub(crate) members: Arc<Members>,
    pub(crate) memories: Arc<Memories>,
    pub(crate) locker: Arc<Locker>,
    pub(crate) directories: Arc<Directories>,
}

impl Admin {
    async fn fix_layout(&self, ctx: &Context, gfid: Gfid) -> Outcome<bool> {
        let root = internal(ctx);
        // Reading the directory also makes it on subvolumes where it is missing.
        let dir = self.directories.read(&root, gfid).await?;
        let set = Arc::clone(&dir.set);
        if !set.all_up() {
            return Err(Errno::ENOTCONN.into());
        }
        let members = heal::members(&set).await;
        let terms = self.directories.layouts.terms(&set, gfid, COMMIT_INVALID);
        let is_sound = |layout: &Layout| layout.anomalies().is_certain() && layout.anomalies().missing == 0;
        // Usually another node has done it already, and no lock is needed.
        if is_sound(&dir.layout) && !needs_fix(&dir.layout, &members, &terms) {
            return Ok(false);
        }
        let held = self.locker.lock(layout_locks(&set, gfid)).await?;
        let root = held.context(&root);
        let replies = look_everywhere(&root, &set, &nameless(gfid), None).await;
        // The last holder of the lock may have changed what has just been read.
        self.memories.inodes.remove(&gfid);
        let Some(view) = View::new(replies, None) else { return Err(Errno::ESTALE.into()) };
        if !is_sound(&view.layout) {
            return Err(Errno::ENOTCONN.into());
        }
        if !needs_fix(&view.layout, &members, &terms) {
            return Ok(false);
        }
        heal::dress_new_roots(&root, &set, &view).await?;
        let parts = assign::fix(&view.layout, &members, &terms);
        let written = heal::write_parts(&root, &set, gfid, &parts.map(|_, part| Some(*part)), |_| true).await;
        self.memories.inodes.remove(&gfid);
        drop(held);
        written.map(|()| true)
    }

    async fn settle(&self, ctx: &Context, gfid: Gfid, commit_hash: u32) -> Outcome<()> {
        let root = internal(ctx);
        let set = self.members.set();
        // Otherwise a power cut could bring back the source of a move, which no removal in a settled directory looks for.
        sync_everywhere(&root, &set, gfid).await?;
        let held = self.locker.lock(layout_locks(&set, gfid)).await?;
        let root = held.context(&root);
        let replies = look_everywhere(&root, &set, &nameless(gfid), None).await;
        let Some(view) = View::new(replies, None) else { return Err(Errno::ESTALE.into()) };
        if !view.layout.anomalies().none() {
            return Err(Errno::EBUSY.into());
        }
        heal::hand_on_times(&root, &set, &view).await;
        let parts: SubvolMap<Option<Part>> =
            view.layout.slots().map(|_, slot| slot.part().map(|part| Part { commit_hash, ..*part }));
        let written = heal::write_parts(&root, &set, gfid, &parts, |_| true).await;
        self.memories.inodes.remove(&gfid);
        drop(held);
        written
    }

    /// Sums the space of all subvolumes. One that is down counts with its last known size, so the volume does not
    /// shrink. A limit above the inode takes the place of the sum.
    pub(super) async fn statfs(&self, ctx: &Context, request: &Statfs) -> Outcome<Reply> {
        let set = self.members.set();
        // Only the root is sure to be everywhere.
        let about =
            |gfid| Statfs { gfid: Gfid::ROOT, xdata: Some(Dict::new().with(keys::LIMITED_SPACE, Value::Gfid(gfid))) };
        let limits = |replies: &Replies<StatfsReply>| {
            let told = replies.iter().filter_map(|(_, reply)| reply.as_ref()?.as_ref().ok());
            told.map(|reply| LimitedSpace::of(reply.xdata.as_ref())).collect::<Vec<_>>()
        };
        let mut replies = set.broadcast(ctx, |_| true, &about(request.gfid)).await;
        let told = limits(&replies);
        if let Some(space) = told.iter().flatten().next().filter(|_| told.contains(&None)) {
            // Only one subvolume has a file.
            replies = set.broadcast(ctx, |_| true, &about(space.folder)).await;
        }
        if !replies.iter().any(|(_, reply)| matches!(reply, Some(Ok(_)))) {
            return Err(worst(failures(&replies)));
        }
        let parts = replies.iter().filter_map(|(id, reply)| match reply {
            Some(Ok(reply)) => Some(set.get(id).note_space(reply.statfs)),
            _ => set.get(id).space_while_away(),
        });
        let mut statfs = merge::statfs(parts).ok_or(Errno::EIO)?;
        if let Some(space) = limits(&replies).into_iter().flatten().reduce(LimitedSpace::beside) {
            space.deem(&mut statfs);
        }
        Ok(StatfsReply { statfs, xdata: None }.into())
    }

    /// The request goes to every subvolume. One success is enough.
    pub(super) async fn ipc(&self, ctx: &Context, request: &Ipc) -> Outcome<Reply> {
        let replies = self.members.set().broadcast(ctx, |_| true, request).await;
        if replies.iter().any(|(_, reply)| matches!(reply, Some(Ok(_)))) {
            return Ok(AckReply::join(replies.iter().filter_map(|(_, reply)| reply.as_ref()?.as_ref().ok())).into());
        }
        Err(worst(failures(&replies)))
    }
}

/// Shows the subvolumes by their names.
impl std::fmt::Debug for Located {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = |fops: &Option<Arc<dyn Fops>>| fops.as_ref().map(|fops| fops.name().to_owned());
        f.debug_struct("Located")
            .field("gfid", &self.gfid)
            .field("hashed", &name(&self.hashed))
            .field("cached", &name(&self.cached))
            .finish()
    }
}
